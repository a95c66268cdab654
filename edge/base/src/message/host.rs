//! The host of a request.

use std::borrow::Cow;
use std::cell::RefCell;

use http::{HeaderMap, HeaderValue, Method, Request, Uri, Version, header};
use meridian_edge_semantics::authority::is_authority;

/// The requested host without its port: the authority of the target, or else the `Host` header (RFC
/// 9110 §7.2, RFC 9112 §3.2.2).
pub fn host<'a>(target: &'a Uri, headers: &'a HeaderMap) -> Option<&'a str> {
    match target.authority() {
        Some(authority) => Some(authority.host()),
        None => without_port(read_header(headers)?),
    }
}

/// Reads `Host`. Checks the first header before the hashed lookup, since most clients send `Host`
/// first.
fn read_header(headers: &HeaderMap) -> Option<&str> {
    let first = headers.iter().next().filter(|(name, _)| **name == header::HOST);
    first.map(|(_, value)| value).or_else(|| headers.get(header::HOST))?.to_str().ok()
}

/// The host with its port, as the client wrote it.
#[inline]
pub fn authority<'a>(target: &'a Uri, headers: &'a HeaderMap) -> Option<&'a str> {
    match target.authority() {
        Some(authority) => Some(authority.as_str()),
        None => read_header(headers),
    }
}

/// The rule that the request's target breaks, if any. Every target except that of `OPTIONS *` has a
/// path (RFC 9112 §3.2). `CONNECT` is not checked.
pub fn find_target_violation<B>(request: &Request<B>) -> Option<&'static str> {
    let path = request.uri().path();
    if request.uri().scheme_str().is_some_and(|scheme| !matches!(scheme, "http" | "https")) {
        return Some("the target's scheme must be http or https");
    }
    let is_asterisk_form = path == "*" && *request.method() == Method::OPTIONS;
    let is_valid = path.starts_with('/') || is_asterisk_form;
    (!is_valid).then_some("the target must be a path, or a URL with a path")
}

/// Normalises a host with its port: lower case, no dot at the end, no default port (RFC 9110
/// §4.2.3).
pub fn normalize_authority(authority: &str) -> Cow<'_, str> {
    let host = without_port(authority).unwrap_or_default();
    let port = authority.get(host.len()..).unwrap_or_default();
    let has_default = matches!(port, ":" | ":80");
    let is_normalized = !has_default && !host.ends_with('.');
    if is_normalized && !authority.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return authority.into();
    }
    let mut normalized = [host.trim_end_matches('.'), if has_default { "" } else { port }].concat();
    normalized.make_ascii_lowercase();
    normalized.into()
}

/// Normalises the authority of an `https` URL, whose default port is 443.
pub fn normalize_https_authority(authority: &str) -> Cow<'_, str> {
    match authority.strip_suffix(":443") {
        Some(host) => normalize_authority(host),
        None if authority.ends_with(":80") => authority.to_ascii_lowercase().into(),
        None => normalize_authority(authority),
    }
}

/// The rule that the request's host violates, if any. HTTP/1.1 requires exactly one `Host` header
/// (RFC 9112 §3.2), every host must be valid, and from HTTP/2 on `Host` and `:authority` must agree
/// (RFC 9113 §8.3.1).
pub fn find_host_violation<B>(request: &Request<B>) -> Option<&'static str> {
    let mut values = request.headers().get_all(header::HOST).iter();
    let value = values.next();
    let authority = request.uri().authority();
    if values.next().is_some() {
        return Some("a request must have only one Host header");
    }
    if value.is_none() && request.version() == Version::HTTP_11 {
        return Some("an HTTP/1.1 request must have a Host header");
    }
    if authority.is_some_and(|authority| !is_valid_host(authority.as_str().as_bytes())) {
        return Some("the authority must be a host with an optional port");
    }
    // An empty header is valid: it belongs to a target without an authority.
    if value.is_some_and(|value| !value.is_empty() && !is_valid_host(value.as_bytes())) {
        return Some("the Host header must be a host with an optional port");
    }
    if request.version() < Version::HTTP_2 {
        return None; // in HTTP/1 the target's own authority wins (RFC 9112 §3.2.2)
    }
    match (value.map(HeaderValue::to_str), authority) {
        (None, None) => Some("a request must name its host"),
        (Some(Ok(value)), Some(authority))
            if normalize_authority(value) != normalize_authority(authority.as_str()) =>
        {
            Some("the Host header and :authority must name the same host")
        }
        (None | Some(_), None | Some(_)) => None,
    }
}

/// Whether these bytes are a valid host. The last valid host is cached per thread, as consecutive
/// requests often share it.
fn is_valid_host(bytes: &[u8]) -> bool {
    thread_local! {
        static LAST_VALID: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    }
    LAST_VALID.with_borrow_mut(|last_valid| {
        let is_valid = *last_valid == bytes || is_authority(bytes);
        if is_valid && *last_valid != bytes {
            bytes.clone_into(last_valid);
        }
        is_valid
    })
}

#[inline]
pub fn without_port(host: &str) -> Option<&str> {
    let end = match host.strip_prefix('[') {
        Some(inner) => inner.find(']')? + 2,
        None => host.bytes().position(|byte| byte == b':').unwrap_or(host.len()),
    };
    host.get(..end).filter(|host| !host.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_hosts_are_equal() {
        let rows = [
            ("Shop.Example", "shop.example"),
            ("shop.example.", "shop.example"),
            ("SHOP.example.:8080", "shop.example:8080"),
            ("shop.example:80", "shop.example"),
            ("shop.example.:", "shop.example"),
            ("shop.example:800", "shop.example:800"),
            ("[A::B", "[a::b"), // not a valid host, but still in lower case
            ("[::1]:80", "[::1]"),
            ("[2001:DB8::1]:8080", "[2001:db8::1]:8080"),
            ("", ""),
        ];
        for (authority, want) in rows {
            assert_eq!(normalize_authority(authority), want, "{authority}");
        }
        for (authority, want) in [("A:443", "a"), ("A:80", "a:80"), ("A:81", "a:81"), ("A.", "a")] {
            assert_eq!(normalize_https_authority(authority), want, "https {authority}");
        }
    }

    #[test]
    fn target_host_overrides_the_host_field() {
        let rows = [
            ("/a", Some("shop.example"), Some("shop.example")),
            ("/a", Some("shop.example:8080"), Some("shop.example")),
            ("/a", Some("[::1]:8080"), Some("[::1]")),
            ("/a", Some(""), None),
            ("/a", None, None),
            ("http://abs.example:81/a", Some("field.example"), Some("abs.example")),
        ];
        for (target, field, want) in rows {
            let mut headers = HeaderMap::new();
            if let Some(field) = field {
                headers.insert(header::HOST, field.parse().unwrap());
            }
            let target: Uri = target.parse().unwrap();
            assert_eq!(host(&target, &headers), want, "{target} {field:?}");
        }
    }
}
