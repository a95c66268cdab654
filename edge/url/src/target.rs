//! Normalises paths and queries, so that equivalent ones have one spelling (RFC 3986 §6.2.2).
//!
//! Rules and purges use this spelling. An origin gets the client's own escapes, which it may have
//! signed, so a cache key also has those that differ ([`list_odd_escapes`]).
//!
//! - Percent-encodings of unreserved characters are decoded, others are written in upper case;
//!   non-ASCII text is encoded (RFC 3987 §3.1), and so is `"`, which some routes to an edge escape
//!   already.
//! - `.` and `..` segments are resolved, even if they were encoded.
//! - Everything else is unchanged: encoded and plain reserved characters, empty segments, an empty
//!   query, and incomplete encodings.

use std::fmt::Write as _;

use memchr::{memchr_iter, memchr2};

/// Appends `path` with `query` to `out`.
pub fn write_target(out: &mut String, path: &str, query: Option<&str>) {
    write_path(out, path);
    if let Some(query) = query {
        out.push('?');
        normalise(out, query);
    }
}

/// Appends `path` to `out`, which need not be empty.
pub fn write_path(out: &mut String, path: &str) {
    let start = out.len();
    normalise(out, path);
    let written = out.get(start..).unwrap_or_default();
    if has_dot_at_segment(written)
        && let Some(resolved) = remove_dot_segments(written)
    {
        out.truncate(start);
        out.push_str(&resolved);
    }
}

/// Whether a segment begins with a dot and may have to be resolved.
fn has_dot_at_segment(path: &str) -> bool {
    let before = |dot: usize| path.as_bytes().get(dot.checked_sub(1)?);
    memchr_iter(b'.', path.as_bytes()).any(|dot| before(dot) == Some(&b'/'))
}

/// `path` without dot segments (RFC 3986 §5.2.4); `None` if it has none.
fn remove_dot_segments(path: &str) -> Option<String> {
    let segments = path.strip_prefix('/')?;
    if !segments.split('/').any(|segment| matches!(segment, "." | "..")) {
        return None;
    }
    let mut stack: Vec<&str> = Vec::new();
    let mut ends_in_slash = false;
    for segment in segments.split('/') {
        ends_in_slash = matches!(segment, "." | "..");
        match segment {
            "." => {}
            ".." => {
                stack.pop();
            }
            _ => stack.push(segment),
        }
    }
    if ends_in_slash {
        stack.push("");
    }
    Some(format!("/{}", stack.join("/")))
}

/// Appends `text` with normalised percent-encodings (RFC 3986 §6.2.2.1-2).
pub fn normalise(out: &mut String, text: &str) {
    let mut rest = text;
    // Position of a percent sign that begins no encoding: decoding the characters after it must not
    // turn it into one.
    let mut stray: Option<usize> = None;
    while let Some(at) = memchr2(b'%', b'"', rest.as_bytes())
        && let (Some(before), Some(after)) = (rest.get(..at), rest.get(at + 1..))
    {
        push_escaped(out, before);
        let may_decode = stray.is_none_or(|at| out.len() - at > 2);
        match after.get(..2).and_then(decode_hex) {
            _ if rest.as_bytes().get(at) == Some(&b'"') => {
                out.push_str("%22");
                rest = after;
            }
            Some(byte) if may_decode && is_unreserved(byte) => {
                out.push(char::from(byte));
                rest = after.get(2..).unwrap_or_default();
            }
            Some(byte) => {
                // Writing to a String cannot fail.
                let _written = write!(out, "%{byte:02X}");
                rest = after.get(2..).unwrap_or_default();
            }
            None => {
                stray = Some(out.len());
                out.push('%');
                rest = after;
            }
        }
    }
    push_escaped(out, rest);
}

/// The escapes in `text` that are in lower case or needless, as the offset of each and its two digits.
pub fn list_odd_escapes(text: &str) -> impl Iterator<Item = (usize, &str)> {
    memchr_iter(b'%', text.as_bytes()).filter_map(|at| {
        let digits = text.get(at + 1..at + 3)?;
        let is_odd = is_unreserved(decode_hex(digits)?) || digits.contains(char::is_lowercase);
        is_odd.then_some((at, digits))
    })
}

/// Appends `text` with its own percent-encodings, and encodes only what [`normalise`] encodes.
pub fn write_literal(out: &mut String, text: &str) {
    push_escaped(out, &text.replace('"', "%22"));
}

fn push_escaped(out: &mut String, text: &str) {
    if text.is_ascii() {
        return out.push_str(text);
    }
    for byte in text.bytes() {
        if byte.is_ascii() {
            out.push(char::from(byte));
        } else {
            let _written = write!(out, "%{byte:02X}");
        }
    }
}

const fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~')
}

/// The byte that two hexadecimal digits stand for.
fn decode_hex(hex: &str) -> Option<u8> {
    // `from_str_radix` would accept a sign.
    let digits = hex.bytes().all(|byte| byte.is_ascii_hexdigit());
    digits.then(|| u8::from_str_radix(hex, 16).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn target(path: &str, query: Option<&str>) -> String {
        let mut into = String::from("before");
        write_target(&mut into, path, query);
        into.strip_prefix("before").unwrap().to_owned()
    }

    #[test]
    fn equivalent_paths_have_one_spelling() {
        let rows = [
            ("/", "/"),
            ("*", "*"),
            ("/%61", "/a"),
            ("/a%2fb", "/a%2Fb"),
            ("/café/%c3%a9/%", "/caf%C3%A9/%C3%A9/%"),
            ("/a%zz%", "/a%zz%"),
            ("/a%+1", "/a%+1"),
            ("/a/./b", "/a/b"),
            ("/a/../b", "/b"),
            ("/a/%2e%2E/b", "/b"),
            ("/../../a", "/a"),
            ("/..", "/"),
            ("/a/..", "/"),
            ("/a/.", "/a/"),
            ("/a/b/..", "/a/"),
            ("/a//../b", "/a/b"), // an empty segment is one
            ("//a", "//a"),
            ("/a//b", "/a//b"),
            ("/.well-known/x", "/.well-known/x"),
            ("/a/..b/.c/...", "/a/..b/.c/..."),
            ("/a/..%2Fb", "/a/..%2Fb"), // an encoded slash does not end a segment
            ("/a/..;x/b", "/a/..;x/b"),
            ("/a\\..\\b", "/a\\..\\b"),
            ("/%2%65/a", "/%2%65/a"), // not decoded into an encoding
            ("/%%32e", "/%%32e"),
            ("/%2%2%65", "/%2%2%65"),
            ("/%zzz%65", "/%zzze"),
            ("/%252e%252e/a", "/%252e%252e/a"), // decoded only once
        ];
        for (path, want) in rows {
            assert_eq!(target(path, None), want, "{path}");
        }
    }

    #[test]
    fn queries_keep_dots_and_may_be_empty() {
        assert_eq!(target("/a", Some("x=/../%2e")), "/a?x=/../.");
        assert_eq!(target("/a", Some("")), "/a?");
        assert_eq!(target("/a", None), "/a");
    }

    proptest! {
        #[test]
        fn normalised_targets_do_not_change(path in "/[a-c./%2eE561-]{0,24}") {
            let once = target(&path, None);
            prop_assert_eq!(target(&once, None), once.clone());
            prop_assert!(once.starts_with('/'));
            prop_assert!(!once.split('/').any(|segment| matches!(segment, "." | "..")));
        }

        #[test]
        fn normalising_is_idempotent_and_bounded(
            text in r#"(%|%2[eEfF5]|%3[41]|%41|[./?"0-9a-f]|/\.\.?|\PC|[\x00-\x20]){0,30}"#,
        ) {
            let normalize = |text: &str| match text.split_once('?') {
                Some((path, query)) => target(path, Some(query)),
                None => target(text, None),
            };
            let once = normalize(&format!("/{text}"));
            let widths = text.bytes().map(|byte| if byte.is_ascii() && byte != b'"' { 1 } else { 3 });
            prop_assert!(once.len() <= 1 + widths.sum::<usize>());
            prop_assert_eq!(&normalize(&once), &once);
            let path = once.split('?').next().unwrap();
            prop_assert!(!path.split('/').any(|segment| matches!(segment, "." | "..")), "{}", once);
        }
    }
}
