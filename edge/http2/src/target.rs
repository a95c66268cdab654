//! Escapes bytes that clients leave unescaped in a request target, although the `http` crate
//! rejects them.

/// The escaped form of `byte`, if it needs one in the path, or in the query.
pub const fn escape_byte(byte: u8, is_in_query: bool) -> Option<&'static [u8]> {
    match byte {
        b'"' => Some(b"%22"),
        b'<' => Some(b"%3C"),
        b'>' => Some(b"%3E"),
        b'`' if !is_in_query => Some(b"%60"),
        _ => None,
    }
}

/// Whether this `:path` would be a valid HTTP/1.1 request target. The `http` crate would add a
/// missing slash, and drop a fragment unchecked.
pub fn is_path(value: &[u8]) -> bool {
    let is_text = || {
        str::from_utf8(value).is_ok() && !value.iter().any(|byte| matches!(byte, 0..=b' ' | 0x7f))
    };
    matches!(value, [b'/', ..] | b"*") && (value.iter().all(u8::is_ascii_graphic) || is_text())
}

/// Escapes the bytes of `target` that need it. `None` if there are none.
pub fn escape_target(target: &[u8]) -> Option<Vec<u8>> {
    let mut escaped = Vec::with_capacity(target.len());
    let mut is_in_query = false;
    for byte in target {
        is_in_query |= *byte == b'?';
        let escape = escape_byte(*byte, is_in_query);
        escaped.extend_from_slice(escape.unwrap_or(std::slice::from_ref(byte)));
    }
    (escaped.len() > target.len()).then_some(escaped)
}

#[cfg(test)]
mod tests {
    use http::uri::PathAndQuery;

    use super::*;

    #[test]
    fn makes_every_visible_byte_acceptable() {
        for byte in b'!'..=b'~' {
            let target = [b'/', byte, b'?', byte];
            let escaped = escape_target(&target).unwrap_or(target.into());
            assert!(PathAndQuery::try_from(escaped).is_ok(), "{}", char::from(byte));
        }
    }

    #[test]
    fn a_fragment_is_checked_like_the_rest() {
        assert!(is_path("/ä#ä".as_bytes()));
        assert!(
            ![&b"/#\xff"[..], b"/#\r\n", b"/# ", b"/#\x7f", b"#", b"?a", b""]
                .into_iter()
                .any(is_path)
        );
    }

    #[test]
    fn leaves_the_rest_unchanged() {
        assert_eq!(escape_target(b"/`?f={\"a\":`}").unwrap(), b"/%60?f={%22a%22:`}");
        assert_eq!(escape_target(b"/a%22{|}?`^"), None);
    }
}
