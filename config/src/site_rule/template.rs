//! URL templates of rules, with variables from the request: `https://store.example/$1`.

use crate::site_rule::when::When;

/// A part of a template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TemplatePart {
    /// Literal text.
    Text(String),
    /// `$1` to `$9`: the text that a `*` of the path pattern matches, indexed from 0.
    Capture(usize),
    /// `$host`: host and port.
    Host,
    /// `$path`.
    Path,
    /// `$query`, without its question mark.
    Query,
}

/// Parses `text` into its parts.
///
/// # Errors
/// If an unknown variable follows a `$`, or a character is not allowed in URLs.
pub fn parse_template(text: &str) -> Result<Vec<TemplatePart>, String> {
    if text.chars().any(|c| c.is_whitespace() || c.is_control()) {
        return Err("must be URL-encoded: write a space as %20".to_owned());
    }
    let mut segments = text.split('$');
    let mut parts = Vec::new();
    push_text(&mut parts, segments.next().unwrap_or_default());
    while let Some(segment) = segments.next() {
        let name_len = segment.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(segment.len());
        let capture = segment.bytes().next().filter(|digit| (b'1'..=b'9').contains(digit));
        let (part, length) = match (segment.get(..name_len).unwrap_or_default(), capture) {
            ("host", _) => (TemplatePart::Host, name_len),
            ("path", _) => (TemplatePart::Path, name_len),
            ("query", _) => (TemplatePart::Query, name_len),
            ("", Some(digit)) => (TemplatePart::Capture(usize::from(digit - b'1')), 1),
            ("", None) if segment.is_empty() && segments.clone().next().is_some() => {
                push_text(&mut parts, "$");
                push_text(&mut parts, segments.next().unwrap_or_default());
                continue;
            }
            ("request" | "uri" | "args" | "is", _) => {
                let rule = "has an unknown variable after $: write $path for $uri or $request_uri; \
                            the query is appended by itself";
                return Err(rule.to_owned());
            }
            _ => {
                let known = "$1 to $9, $host, $path, $query, and $$ for a dollar sign";
                return Err(format!("has an unknown variable after $: expected {known}"));
            }
        };
        parts.push(part);
        push_text(&mut parts, segment.get(length..).unwrap_or_default());
    }
    Ok(parts)
}

fn push_text(parts: &mut Vec<TemplatePart>, text: &str) {
    match parts.last_mut() {
        _ if text.is_empty() => {}
        Some(TemplatePart::Text(before)) => before.push_str(text),
        _ => parts.push(TemplatePart::Text(text.to_owned())),
    }
}

/// An error message if `parts` use a capture that the conditions of their rule do not provide.
pub(crate) fn find_capture_error(parts: &[TemplatePart], when: &When) -> Option<String> {
    let captures = parts.iter().filter_map(|part| match part {
        TemplatePart::Capture(index) => Some(index + 1),
        TemplatePart::Text(_) | TemplatePart::Host | TemplatePart::Path | TemplatePart::Query => {
            None
        }
    });
    let max = captures.max()?;
    if let Some(short) = when.path_regex.iter().find(|regex| regex.groups() < max) {
        return Some(format!(
            "has ${max}, but the path_regex {short} has {} groups",
            short.groups()
        ));
    }
    if !when.has_path() {
        return Some(format!("has ${max}, but the rule has no path with a star"));
    }
    let short = when.path.iter().find(|path| path.wildcard_count() < max)?;
    Some(format!("has ${max}, but the path {short} has {} stars", short.wildcard_count()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_split_at_references() {
        let text = |text: &str| TemplatePart::Text(text.to_owned());
        let rows = [
            ("", vec![]),
            ("/a", vec![text("/a")]),
            ("$path", vec![TemplatePart::Path]),
            (
                "/$1-$9",
                vec![text("/"), TemplatePart::Capture(0), text("-"), TemplatePart::Capture(8)],
            ),
            ("/$10", vec![text("/"), TemplatePart::Capture(0), text("0")]),
            (
                "https://www.$host/?$query",
                vec![text("https://www."), TemplatePart::Host, text("/?"), TemplatePart::Query],
            ),
            ("/a$$b$$", vec![text("/a$b$")]),
            ("/$$1", vec![text("/$1")]),
        ];
        for (from, want) in rows {
            assert_eq!(parse_template(from), Ok(want), "{from}");
        }
        for wrong in ["$", "/$", "$0", "$hosts", "/$-", "/a b", "/a\n"] {
            assert!(parse_template(wrong).is_err(), "{wrong}");
        }
    }
}
