//! Request input that is not part of the cache key but can change an origin's response: protection
//! against web cache poisoning.
//!
//! Headers that override the target, host or method are removed if the response may be shared, in
//! every spelling that a gateway maps to the same variable. Those in which proxies describe the
//! client are in [`meridian_edge_semantics::claims`].
//! A response that allows one web origin is shared only with requests of that origin.
//! Responses for ambiguous paths are not stored.
//!
//! Not covered: headers that many applications need, and that only `Vary` can declare (`Cookie`,
//! `Accept-Language`, `User-Agent`, custom headers).

use http::header::{self, HeaderMap, HeaderValue};
use meridian_edge_http::overrides::{OVERRIDES, contains_name, fold_separator};

/// Headers that are omitted when a request is echoed (RFC 9110 §9.3.8).
pub const SENSITIVE: [header::HeaderName; 3] =
    [header::AUTHORIZATION, header::COOKIE, header::PROXY_AUTHORIZATION];

/// Whether a header overrides a part of the cache key.
#[inline]
pub fn is_override(name: &str) -> bool {
    matches!(name.as_bytes().first(), Some(b'x' | b'b')) && contains_name(&OVERRIDES, name)
}

/// The parts of a request that one of its headers may override at the origin.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OverriddenParts {
    pub method: bool,
    pub host: bool,
    pub path: bool,
}

impl OverriddenParts {
    pub fn from_headers(headers: &HeaderMap) -> Self {
        let mut parts = Self::default();
        for name in headers.keys().map(header::HeaderName::as_str).filter(|name| is_override(name))
        {
            match name {
                name if overrides_path(name) => parts.path = true,
                name if name.contains("method") => parts.method = true,
                _ => parts.host = true,
            }
        }
        parts
    }
}

fn overrides_path(name: &str) -> bool {
    is_override(name) && !name.contains("method") && !name.contains("host")
}

/// Removes the headers by which an origin may serve another path.
pub fn remove_path_overrides(headers: &mut HeaderMap) {
    while let Some(name) = headers.keys().find(|name| overrides_path(name.as_str())).cloned() {
        headers.remove(name);
    }
}

/// Whether an origin may serve another path or host because of this header.
pub fn overrides_url(name: &str) -> bool {
    is_override(name) && !name.contains("method")
}

/// Removes the headers that override the path or host.
pub fn remove_url_overrides(headers: &mut HeaderMap) {
    while let Some(name) = headers.keys().find(|name| overrides_url(name.as_str())).cloned() {
        headers.remove(name);
    }
}

/// The values of the headers by which an origin may use another method.
pub fn list_method_overrides(headers: &HeaderMap) -> impl Iterator<Item = &HeaderValue> {
    let overrides = headers
        .iter()
        .filter(|(name, _)| is_override(name.as_str()) && !overrides_url(name.as_str()));
    overrides.map(|(_, value)| value)
}

#[inline]
/// Whether `name` is another spelling of `other` with `_`, which CGI, PHP, WSGI and Rack read as the same header.
pub fn is_underscore_alias(name: &str, other: &str) -> bool {
    name != other && name.contains('_') && is_same_name(name.as_bytes(), other.as_bytes())
}

/// Whether a gateway may read two header names as one.
#[inline]
pub fn is_same_name(one: &[u8], other: &[u8]) -> bool {
    let fold = |byte: &u8| fold_separator(byte.to_ascii_lowercase());
    one.len() == other.len() && one.iter().map(fold).eq(other.iter().map(fold))
}

/// Adds `Vary: Origin` to a response that allows a single web origin. Otherwise an origin that
/// echoes the header would let one client decide for all.
pub fn vary_by_origin(response: &mut HeaderMap) {
    let allowed = response.get(header::ACCESS_CONTROL_ALLOW_ORIGIN).map(HeaderValue::as_bytes);
    if allowed.is_none_or(|allowed| allowed.trim_ascii() == b"*") {
        return;
    }
    let lines = response.get_all(header::VARY).iter();
    let mut members = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let covers_origin = |member: &[u8]| {
        let member = member.trim_ascii();
        member == b"*" || member.eq_ignore_ascii_case(b"origin")
    };
    if !members.any(covers_origin) {
        response.append(header::VARY, HeaderValue::from_static("Origin"));
    }
}

/// Whether an origin could interpret the path differently. Such a request bypasses the cache, so
/// that no path rule can be evaded. Plain dot segments are not ambiguous: the edge resolves them.
pub fn is_ambiguous(path: &str) -> bool {
    let mut last = 0;
    let is_suspect = path.bytes().any(|byte| {
        let previous = std::mem::replace(&mut last, byte);
        matches!((previous, byte), (_, b'%' | b'\\') | (b'.', b'.'))
    });
    if !is_suspect {
        return false;
    }
    let is_dot_dot = |segment: &&[u8]| decode_percent(segment) == b"..";
    let segments =
        path.as_bytes().split(|byte| *byte == b'/').filter(|segment| !is_dot_dot(segment));
    let mut text = segments.collect::<Vec<_>>().join(&b'/');
    // Origins and proxies may percent-decode more than once, so check each level.
    for _ in 0..3 {
        if has_unsafe_syntax(&text) {
            return true;
        }
        let decoded = decode_percent(&text);
        if decoded == text {
            return false;
        }
        text = decoded;
    }
    has_unsafe_syntax(&text)
}

fn decode_percent(text: &[u8]) -> Vec<u8> {
    percent_encoding::percent_decode(text).collect()
}

/// Whether `text` has `..` segments, backslashes or control characters.
fn has_unsafe_syntax(text: &[u8]) -> bool {
    let is_dot_dot = |segment: &[u8]| segment.split(|byte| *byte == b';').next() == Some(b"..");
    text.iter().any(|byte| *byte < b' ' || matches!(byte, b'\\' | 0x7f))
        || text.split(|byte| *byte == b'/').any(is_dot_dot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognises_overriding_fields_in_every_spelling() {
        for name in OVERRIDES {
            assert!(is_override(name) && is_override(&name.replace('-', "_")), "{name}");
        }
        for name in ["x", "x-forwarded-host", "accept", "cookie", "xhost"] {
            assert!(!is_override(name), "{name}");
        }
    }

    #[test]
    fn tells_what_a_field_may_replace() {
        let parts = |name: &'static str| {
            let fields = HeaderMap::from_iter([
                (header::HOST, HeaderValue::from_static("a")),
                (header::HeaderName::from_static(name), HeaderValue::from_static("b")),
            ]);
            let OverriddenParts { method, host, path } = OverriddenParts::from_headers(&fields);
            [method, host, path]
        };
        for name in OVERRIDES {
            assert_eq!(parts(name).iter().filter(|part| **part).count(), 1, "{name}");
        }
        assert_eq!(parts("x_http_method_override"), [true, false, false]);
        assert_eq!(parts("x-original-host"), [false, true, false]);
        assert_eq!(parts("x-rewrite-url"), [false, false, true]);
        assert_eq!(parts("x-requested-with"), [false; 3]);
    }

    #[test]
    fn answers_for_one_origin_vary_by_it() {
        let rows = [
            (None, None, ""),
            (Some("*"), None, ""),
            (Some("http://a"), None, "Origin"),
            (Some("null"), None, "Origin"),
            (Some("http://a"), Some("origin"), "origin"),
            (Some("http://a"), Some("Accept,\tORIGIN"), "Accept,\tORIGIN"),
            (Some("http://a"), Some("*"), "*"),
            (Some("http://a"), Some("Accept"), "Accept,Origin"),
        ];
        for (allowed, vary, want) in rows {
            let mut answer = HeaderMap::new();
            if let Some(allowed) = allowed {
                let allowed = HeaderValue::from_static(allowed);
                answer.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
            }
            if let Some(vary) = vary {
                answer.insert(header::VARY, HeaderValue::from_static(vary));
            }
            vary_by_origin(&mut answer);
            let lines: Vec<_> =
                answer.get_all(header::VARY).iter().map(|line| line.to_str().unwrap()).collect();
            assert_eq!(lines.join(","), want, "{allowed:?} {vary:?}");
        }
    }

    #[test]
    fn detects_ambiguous_paths() {
        let rows = [
            ("/a/b.css", false),
            ("/a%2Fb", false),
            ("/a..b/c", false),
            ("/...", false),
            ("/a;x=..", false),
            ("/a%20b", false),
            ("/100%", false),
            ("/a/../b", false),
            ("/..", false),
            ("/a/..;x/b", true),
            ("/a/%2e%2E/b", false),
            ("/a/..%2fb", true),
            ("/a%2f..%2fb", true),
            ("/a/%252e%252e%252fb", true),
            ("/a\\b", true),
            ("/a%5cb", true),
            ("/a%00b", true),
            ("/a%250ab", true),
        ];
        for (path, want) in rows {
            assert_eq!(is_ambiguous(path), want, "{path}");
        }
    }
}
