//! Interprets single URLs as users type them on the command line or in the console.

use meridian_control_wire::typed_selector::list_readings;

/// Whether `text` is a prefix pattern: it ends with `*` and has no query.
pub fn is_prefix(text: &str) -> bool {
    text.trim().strip_suffix('*').is_some_and(|start| !start.contains('?'))
}

/// One URL for `explain` and `seed`: a path, or a URL with scheme and host.
pub fn parse_url(text: &str) -> Result<String, String> {
    let first = list_readings(text)?.into_iter().next().unwrap_or_default();
    let is_absolute = first.starts_with('/') || first.contains("://");
    Ok(if is_absolute { first } else { format!("http://{first}") })
}

#[cfg(test)]
mod tests {
    use super::parse_url;

    #[test]
    fn single_urls_have_a_path_or_a_scheme() {
        let rows = [
            ("index.html", "/index.html"),
            ("web/a", "/web/a"),
            ("shop.example/a", "http://shop.example/a"),
            ("https://shop.example/a", "https://shop.example/a"),
            ("/über uns.html", "/%C3%BCber%20uns.html"),
        ];
        for (text, want) in rows {
            assert_eq!(parse_url(text).unwrap(), want);
        }
    }
}
