//! Interprets single URLs as users type them on the command line or in the console.

use http::uri::{Authority, Uri};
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

/// Checks the value of a `Host` header.
///
/// # Errors
/// What to write instead.
pub fn check_host(host: &str) -> Result<(), String> {
    if host.parse::<Authority>().is_ok() && !host.contains('@') {
        return Ok(());
    }
    let named = host.parse::<Uri>().ok().and_then(|url| Some(url.host()?.to_owned()));
    let example = named.unwrap_or_else(|| "shop.example".to_owned());
    Err(format!("the host must be a name such as {example}, without a scheme or a path"))
}

#[cfg(test)]
mod tests {
    use super::*;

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

    #[test]
    fn a_url_is_no_host() {
        assert_eq!(["shop.example", "[::1]:8080"].map(check_host), [Ok(()), Ok(())]);
        assert!(check_host("https://a.example/").unwrap_err().contains("such as a.example,"));
        assert!(check_host("a.example/b").is_err() && check_host("a@b").is_err());
    }
}
