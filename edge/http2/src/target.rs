//! Escapes bytes that clients leave unescaped in a request target, although the `http` crate
//! rejects them.

/// The escaped form of `byte`, if it needs one in the path, or in the query. That includes all bytes
/// beyond ASCII: they need not be UTF-8, and cache keys have them escaped anyway.
#[inline]
pub fn escape_byte(byte: u8, is_in_query: bool) -> Option<[u8; 3]> {
    let to_hex = |digit: u8| if digit < 10 { b'0' + digit } else { b'A' + digit - 10 };
    let needs_escape = matches!(byte, b'"' | b'<' | b'>' | 0x80..) || byte == b'`' && !is_in_query;
    needs_escape.then(|| [b'%', to_hex(byte >> 4), to_hex(byte & 0xf)])
}

/// Whether this `:path` would be a valid HTTP/1.1 request target, once it is escaped. The `http`
/// crate would add a missing slash, and drop a fragment unchecked.
pub fn is_path(value: &[u8]) -> bool {
    matches!(value, [b'/', ..] | b"*") && !value.iter().any(|byte| matches!(byte, 0..=b' ' | 0x7f))
}

/// Escapes the bytes of `target` that need it. `None` if there are none.
pub fn escape_target(target: &[u8]) -> Option<Vec<u8>> {
    let mut escaped = Vec::with_capacity(target.len());
    let mut is_in_query = false;
    for byte in target {
        is_in_query |= *byte == b'?';
        match escape_byte(*byte, is_in_query) {
            Some(escape) => escaped.extend(escape),
            None => escaped.push(*byte),
        }
    }
    (escaped.len() > target.len()).then_some(escaped)
}

#[cfg(test)]
mod tests {
    use http::uri::PathAndQuery;

    use super::*;

    #[test]
    fn makes_every_visible_byte_acceptable() {
        for byte in (b'!'..=b'~').chain(0x80..=0xff) {
            let target = [b'/', byte, b'?', byte];
            let escaped = escape_target(&target).unwrap_or(target.into());
            assert!(PathAndQuery::try_from(escaped).is_ok(), "{}", char::from(byte));
        }
    }

    #[test]
    fn a_fragment_is_checked_like_the_rest() {
        assert!(is_path("/ä#ä".as_bytes()));
        assert!(![&b"/#\r\n"[..], b"/# ", b"/#\x7f", b"#", b"?a", b""].into_iter().any(is_path));
    }

    #[test]
    fn leaves_the_rest_unchanged() {
        assert_eq!(escape_target(b"/`?f={\"a\":`}").unwrap(), b"/%60?f={%22a%22:`}");
        assert_eq!(escape_target(b"/\xe9?%\x80\xff").unwrap(), b"/%E9?%%80%FF");
        assert_eq!(escape_target(b"/a%22{|}?`^"), None);
    }
}
