//! The host of a request.

use std::borrow::Cow;
use std::cell::RefCell;

use http::{HeaderMap, HeaderValue, Method, Request, Uri, Version, header};
use meridian_edge_rules::authority::is_authority;

/// The requested host without its port: the authority of the target, or else the `Host` field (RFC
/// 9110 §7.2, RFC 9112 §3.2.2).
pub(crate) fn host<'a>(target: &'a Uri, headers: &'a HeaderMap) -> Option<&'a str> {
    match target.authority() {
        Some(authority) => Some(authority.host()),
        None => without_port(read_header(headers)?),
    }
}

/// Most clients send `Host` first, where it is found without hashing.
fn read_header(headers: &HeaderMap) -> Option<&str> {
    let first = headers.iter().next().filter(|(name, _)| **name == header::HOST);
    first.map(|(_, value)| value).or_else(|| headers.get(header::HOST))?.to_str().ok()
}

/// The host with its port, as the client wrote it.
pub(crate) fn authority<'a>(target: &'a Uri, headers: &'a HeaderMap) -> Option<&'a str> {
    match target.authority() {
        Some(authority) => Some(authority.as_str()),
        None => read_header(headers),
    }
}

/// The rule that the request's target breaks, if any. Every target except that of `OPTIONS *` has a
/// path (RFC 9112 §3.2). `CONNECT` is not checked.
pub(crate) fn broken_target<B>(request: &Request<B>) -> Option<&'static str> {
    let path = request.uri().path();
    if request.uri().scheme_str().is_some_and(|scheme| !matches!(scheme, "http" | "https")) {
        return Some("the target's scheme must be http or https");
    }
    let of_server = path == "*" && *request.method() == Method::OPTIONS;
    let is_sound = path.starts_with('/') || of_server;
    (!is_sound).then_some("the target must be a path, or a URL with a path")
}

/// Normalises a host with its port: lower case, no dot at the end, no default port (RFC 9110
/// §4.2.3).
pub(crate) fn folded(authority: &str) -> Cow<'_, str> {
    let host = without_port(authority).unwrap_or_default();
    let port = authority.get(host.len()..).unwrap_or_default();
    let has_default = matches!(port, ":" | ":80");
    let is_folded = !has_default && !host.ends_with('.');
    if is_folded && !authority.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return authority.into();
    }
    let mut folded = [host.trim_end_matches('.'), if has_default { "" } else { port }].concat();
    folded.make_ascii_lowercase();
    folded.into()
}

/// The same for a URL of `https`, whose default port is 443.
pub(crate) fn folded_https(authority: &str) -> Cow<'_, str> {
    match authority.strip_suffix(":443") {
        Some(host) => folded(host),
        None if authority.ends_with(":80") => authority.to_ascii_lowercase().into(),
        None => folded(authority),
    }
}

/// The rule that the request's host breaks, if any. HTTP/1.1 requires exactly one `Host` field (RFC
/// 9112 §3.2), every host must be valid, and from HTTP/2 on `Host` and `:authority` must agree (RFC 9113
/// §8.3.1).
pub(crate) fn broken_host<B>(request: &Request<B>) -> Option<&'static str> {
    let mut fields = request.headers().get_all(header::HOST).iter();
    let (field, authority) = (fields.next(), request.uri().authority());
    if fields.next().is_some() {
        return Some("a request must have only one Host header");
    }
    if field.is_none() && request.version() == Version::HTTP_11 {
        return Some("an HTTP/1.1 request must have a Host header");
    }
    if authority.is_some_and(|authority| !is_host(authority.as_str().as_bytes())) {
        return Some("the authority must be a host with an optional port");
    }
    // An empty field is valid: it belongs to a target without an authority.
    if field.is_some_and(|field| !field.is_empty() && !is_host(field.as_bytes())) {
        return Some("the Host header must be a host with an optional port");
    }
    if request.version() < Version::HTTP_2 {
        return None; // in HTTP/1 the target's own authority wins (RFC 9112 §3.2.2)
    }
    match (field.map(HeaderValue::to_str), authority) {
        (None, None) => Some("a request must name its host"),
        (Some(Ok(field)), Some(authority)) if folded(field) != folded(authority.as_str()) => {
            Some("the Host header and :authority must name the same host")
        }
        (None | Some(_), None | Some(_)) => None,
    }
}

/// Whether these bytes are a valid host. The last one is cached, as consecutive requests often
/// share it.
fn is_host(bytes: &[u8]) -> bool {
    thread_local! {
        static SOUND: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    }
    SOUND.with_borrow_mut(|sound| {
        let is_sound = *sound == bytes || is_authority(bytes);
        if is_sound && *sound != bytes {
            bytes.clone_into(sound);
        }
        is_sound
    })
}

pub(crate) fn without_port(host: &str) -> Option<&str> {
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
            assert_eq!(folded(authority), want, "{authority}");
        }
        for (authority, want) in [("A:443", "a"), ("A:80", "a:80"), ("A:81", "a:81"), ("A.", "a")] {
            assert_eq!(folded_https(authority), want, "https {authority}");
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
