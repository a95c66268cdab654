//! Texts of rules with references to the request: `https://store.example/$1`.

use crate::site_rule::when::When;

/// A part of such a text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece {
    /// As it is written.
    Text(String),
    /// `$1` to `$9`: what a star of the path pattern matches, counted from 0.
    Star(usize),
    /// `$host`: host and port.
    Host,
    /// `$path`.
    Path,
    /// `$query`, without its question mark.
    Query,
}

/// The parts of `text`.
///
/// # Errors
/// If something else follows a `$`, or there is a character that no URL has.
pub fn pieces(text: &str) -> Result<Vec<Piece>, String> {
    if text.chars().any(|letter| letter.is_whitespace() || letter.is_control()) {
        return Err("must be URL-encoded: write a space as %20".to_owned());
    }
    let mut parts = text.split('$');
    let mut pieces = Vec::new();
    push(&mut pieces, parts.next().unwrap_or_default());
    while let Some(part) = parts.next() {
        let named = part.find(|letter: char| !letter.is_ascii_alphabetic()).unwrap_or(part.len());
        let star = part.bytes().next().filter(|digit| (b'1'..=b'9').contains(digit));
        let (piece, length) = match (part.get(..named).unwrap_or_default(), star) {
            ("host", _) => (Piece::Host, named),
            ("path", _) => (Piece::Path, named),
            ("query", _) => (Piece::Query, named),
            ("", Some(digit)) => (Piece::Star(usize::from(digit - b'1')), 1),
            ("", None) if part.is_empty() && parts.clone().next().is_some() => {
                push(&mut pieces, "$");
                push(&mut pieces, parts.next().unwrap_or_default());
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
        pieces.push(piece);
        push(&mut pieces, part.get(length..).unwrap_or_default());
    }
    Ok(pieces)
}

fn push(pieces: &mut Vec<Piece>, text: &str) {
    match pieces.last_mut() {
        _ if text.is_empty() => {}
        Some(Piece::Text(before)) => before.push_str(text),
        _ => pieces.push(Piece::Text(text.to_owned())),
    }
}

/// What is wrong with the stars that `pieces` name, given the conditions of their rule.
pub(crate) fn missing_star(pieces: &[Piece], when: &When) -> Option<String> {
    let stars = pieces.iter().filter_map(|piece| match piece {
        Piece::Star(index) => Some(index + 1),
        Piece::Text(_) | Piece::Host | Piece::Path | Piece::Query => None,
    });
    let max = stars.max()?;
    if let Some(short) = when.path_regex.iter().find(|regex| regex.groups() < max) {
        return Some(format!(
            "has ${max}, but the path_regex {short} has {} groups",
            short.groups()
        ));
    }
    if !when.has_path() {
        return Some(format!("has ${max}, but the rule has no path with a star"));
    }
    let short = when.path.iter().find(|path| path.stars() < max)?;
    Some(format!("has ${max}, but the path {short} has {} stars", short.stars()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_split_at_references() {
        let text = |text: &str| Piece::Text(text.to_owned());
        let rows = [
            ("", vec![]),
            ("/a", vec![text("/a")]),
            ("$path", vec![Piece::Path]),
            ("/$1-$9", vec![text("/"), Piece::Star(0), text("-"), Piece::Star(8)]),
            ("/$10", vec![text("/"), Piece::Star(0), text("0")]),
            (
                "https://www.$host/?$query",
                vec![text("https://www."), Piece::Host, text("/?"), Piece::Query],
            ),
            ("/a$$b$$", vec![text("/a$b$")]),
            ("/$$1", vec![text("/$1")]),
        ];
        for (from, want) in rows {
            assert_eq!(pieces(from), Ok(want), "{from}");
        }
        for wrong in ["$", "/$", "$0", "$hosts", "/$-", "/a b", "/a\n"] {
            assert!(pieces(wrong).is_err(), "{wrong}");
        }
    }
}
