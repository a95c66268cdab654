//! Request input that is not part of the cache key but can change an origin's answer: protection
//! against web cache poisoning.
//!
//! Fields that override the target, host or method are removed if the answer may be shared, in
//! every spelling that a gateway folds into the same variable. Fields in which proxies describe the
//! client are always removed, as the edge sets them itself, from what it sees or a trusted proxy
//! reports. An answer that allows one web origin is shared only with requests of that origin.
//! Answers to ambiguous paths are not stored.
//!
//! Not covered: fields that many applications need, and that only `Vary` can declare (`Cookie`,
//! `Accept-Language`, `User-Agent`, custom fields).

use http::header::{self, HeaderMap, HeaderValue};

/// Fields that are left out when a request is echoed (RFC 9110 §9.3.8).
pub(crate) const SENSITIVE: [header::HeaderName; 3] =
    [header::AUTHORIZATION, header::COOKIE, header::PROXY_AUTHORIZATION];

/// Fields in which proxies describe a client and its connection. A client that sends them could
/// impersonate another.
const CLAIMS: [&str; 21] = [
    "client-ip",
    "front-end-https",
    "proxy", // CGI exposes it as HTTP_PROXY
    "true-client-ip",
    "x-client-ip",
    "x-cluster-client-ip",
    "x-forwarded",
    "x-forwarded-by",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-method",
    "x-forwarded-path",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-forwarded-scheme",
    "x-forwarded-server",
    "x-forwarded-ssl",
    "x-forwarded-uri",
    "x-real-ip",
    "x-url-scheme",
];

/// Fields that override the target, host or method.
const OVERRIDES: [&str; 12] = [
    "base-url",
    "x-backend-host",
    "x-host",
    "x-http-host-override",
    "x-http-method",
    "x-http-method-override",
    "x-method-override",
    "x-original-host",
    "x-original-method",
    "x-original-uri",
    "x-original-url",
    "x-rewrite-url",
];

/// Whether a field describes the client or its connection. `_` counts as `-`, as in CGI variables.
pub(crate) fn is_claim(name: &str) -> bool {
    let begins = matches!(name.as_bytes().first(), Some(b'x' | b'c' | b'f' | b'p' | b't'));
    begins && is_among(&CLAIMS, name)
}

/// Whether a field overrides a part of the cache key.
#[inline]
pub(crate) fn is_override(name: &str) -> bool {
    matches!(name.as_bytes().first(), Some(b'x' | b'b')) && is_among(&OVERRIDES, name)
}

/// The parts of a request that one of its fields may replace at the origin.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Replaced {
    pub(crate) method: bool,
    pub(crate) host: bool,
    pub(crate) path: bool,
}

impl Replaced {
    pub(crate) fn by(fields: &HeaderMap) -> Self {
        let mut replaced = Self::default();
        for name in fields.keys().map(header::HeaderName::as_str).filter(|name| is_override(name)) {
            match name {
                name if overrides_path(name) => replaced.path = true,
                name if name.contains("method") => replaced.method = true,
                _ => replaced.host = true,
            }
        }
        replaced
    }
}

fn overrides_path(name: &str) -> bool {
    is_override(name) && !name.contains("method") && !name.contains("host")
}

/// Removes the headers by which an origin may serve another path.
pub(crate) fn remove_path_overrides(headers: &mut HeaderMap) {
    while let Some(name) = headers.keys().find(|name| overrides_path(name.as_str())).cloned() {
        headers.remove(name);
    }
}

/// Whether an origin may serve another path or host because of this header.
pub(crate) fn overrides_url(name: &str) -> bool {
    is_override(name) && !name.contains("method")
}

/// Removes all such headers.
pub(crate) fn remove_url_overrides(headers: &mut HeaderMap) {
    while let Some(name) = headers.keys().find(|name| overrides_url(name.as_str())).cloned() {
        headers.remove(name);
    }
}

/// The values of the headers by which an origin may use another method.
pub(crate) fn list_method_overrides(headers: &HeaderMap) -> impl Iterator<Item = &HeaderValue> {
    let overrides = headers
        .iter()
        .filter(|(name, _)| is_override(name.as_str()) && !overrides_url(name.as_str()));
    overrides.map(|(_, value)| value)
}

fn is_among(names: &[&str], name: &str) -> bool {
    names
        .iter()
        .any(|known| known.len() == name.len() && known.bytes().eq(name.bytes().map(hyphened)))
}

/// Whether `name` is another spelling of `other` with `_`, which CGI, PHP, WSGI and Rack read as the same header.
pub(crate) fn is_underscore_twin(name: &str, other: &str) -> bool {
    name.len() == other.len()
        && name != other
        && name.contains('_')
        && name.bytes().map(hyphened).eq(other.bytes().map(hyphened))
}

const fn hyphened(byte: u8) -> u8 {
    if byte == b'_' { b'-' } else { byte }
}

/// Adds `Vary: Origin` to an answer that allows a single web origin. Otherwise an origin that
/// echoes the field would let one client decide for all.
pub(crate) fn vary_by_origin(answer: &mut HeaderMap) {
    let allowed = answer.get(header::ACCESS_CONTROL_ALLOW_ORIGIN).map(HeaderValue::as_bytes);
    if allowed.is_none_or(|allowed| allowed.trim_ascii() == b"*") {
        return;
    }
    let lines = answer.get_all(header::VARY).iter();
    let mut members = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let says = |member: &[u8]| {
        let member = member.trim_ascii();
        member == b"*" || member.eq_ignore_ascii_case(b"origin")
    };
    if !members.any(says) {
        answer.append(header::VARY, HeaderValue::from_static("Origin"));
    }
}

/// Whether an origin could interpret the path differently. Such a request is answered without the
/// store, so that no path rule can be bypassed. Plain dot segments are not ambiguous: the edge
/// resolves them.
pub(crate) fn is_ambiguous(path: &str) -> bool {
    let mut before = 0;
    let may_be = path.bytes().any(|byte| {
        let follows = std::mem::replace(&mut before, byte);
        matches!((follows, byte), (_, b'%' | b'\\') | (b'.', b'.'))
    });
    if !may_be {
        return false;
    }
    let is_step = |segment: &&[u8]| decoded(segment) == b"..";
    let segments = path.as_bytes().split(|byte| *byte == b'/').filter(|segment| !is_step(segment));
    let mut text = segments.collect::<Vec<_>>().join(&b'/');
    for _ in 0..3 {
        if has_freedom(&text) {
            return true;
        }
        let more = decoded(&text);
        if more == text {
            return false;
        }
        text = more;
    }
    has_freedom(&text)
}

fn decoded(text: &[u8]) -> Vec<u8> {
    percent_encoding::percent_decode(text).collect()
}

/// Finds steps up, backslashes and control characters.
fn has_freedom(text: &[u8]) -> bool {
    let up = |segment: &[u8]| segment.split(|byte| *byte == b';').next() == Some(b"..");
    text.iter().any(|byte| *byte < b' ' || matches!(byte, b'\\' | 0x7f))
        || text.split(|byte| *byte == b'/').any(up)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognises_overriding_fields_in_every_spelling() {
        for name in CLAIMS {
            assert!(is_claim(name) && is_claim(&name.replace('-', "_")), "{name}");
            assert!(!is_override(name), "{name}");
        }
        for name in OVERRIDES {
            assert!(is_override(name) && is_override(&name.replace('-', "_")), "{name}");
            assert!(!is_claim(name), "{name}");
        }
        for name in ["x", "x-forwarded-fo", "x-forwarded-for2", "accept", "cookie", "xhost"] {
            assert!(!is_claim(name) && !is_override(name), "{name}");
        }
    }

    #[test]
    fn tells_what_a_field_may_replace() {
        let parts = |name: &'static str| {
            let fields = HeaderMap::from_iter([
                (header::HOST, HeaderValue::from_static("a")),
                (header::HeaderName::from_static(name), HeaderValue::from_static("b")),
            ]);
            let Replaced { method, host, path } = Replaced::by(&fields);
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
