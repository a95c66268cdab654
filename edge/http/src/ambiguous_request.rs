//! Detects requests that two parsers could read differently (RFC 9112 §11.2). They are rejected,
//! and their HTTP/1 connection is closed.
//!
//! hyper rejects most malformed requests itself; this module finds the rest.

use http::header::{self, HeaderMap, HeaderValue};
use http::{Request, StatusCode, Version};
use http_body::Body;

/// Why a request is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ambiguity {
    /// 400, or 501.
    pub status: StatusCode,
    /// The `code` of the problem+json response.
    pub code: &'static str,
    /// The rule that the request violates.
    pub rule: &'static str,
}

const fn malformed(rule: &'static str) -> Ambiguity {
    Ambiguity { status: StatusCode::BAD_REQUEST, code: "bad_request", rule }
}

/// Returns why `request` must be rejected, if it is ambiguous. `has_bare_lf` means that a line of
/// its head ended without CR.
#[inline]
pub fn find_ambiguity<B: Body>(request: &Request<B>, has_bare_lf: bool) -> Option<Ambiguity> {
    if has_bare_lf {
        return Some(malformed("each header line must end with CRLF"));
    }
    let found = if request.body().is_end_stream() {
        None
    } else {
        check_transfer_coding(request.headers())
    };
    found.or_else(|| check_host(request))
}

/// `chunked` must be the only transfer coding. hyper only looks for `chunked` at the end of the
/// list, and would ignore other codings (RFC 9112 §6.1).
fn check_transfer_coding(headers: &HeaderMap) -> Option<Ambiguity> {
    let lines = headers.get_all(header::TRANSFER_ENCODING);
    let mut values = lines.iter();
    let first = values.next()?;
    if values.next().is_none() && first.as_bytes().eq_ignore_ascii_case(b"chunked") {
        return None;
    }
    let mut members = lines.iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let is_other = |member: &[u8]| !member.is_empty() && !member.eq_ignore_ascii_case(b"chunked");
    Some(if members.any(|member| is_other(member.trim_ascii())) {
        let rule = "the only allowed transfer coding is chunked";
        Ambiguity { status: StatusCode::NOT_IMPLEMENTED, code: "not_offered", rule }
    } else {
        malformed("chunked must appear only once")
    })
}

/// `Host` and the target must name the same host, with a numeric port.
fn check_host<B>(request: &Request<B>) -> Option<Ambiguity> {
    let uri = request.uri();
    let host = request.headers().get(header::HOST).map(HeaderValue::as_bytes);
    if let Some(authority) = uri.authority() {
        if authority.as_str().contains('@') {
            return Some(malformed("a target must not contain user information"));
        }
        if !matches!(uri.scheme_str(), None | Some("http" | "https")) {
            return Some(malformed("the target's scheme must be http or https"));
        }
        let is_http2 = request.version() >= Version::HTTP_2;
        let differs = |host: &[u8]| !host.eq_ignore_ascii_case(authority.as_str().as_bytes());
        if is_http2 && host.is_some_and(differs) {
            return Some(malformed("Host and :authority must be the same"));
        }
        if !has_valid_port(authority.as_str().as_bytes()) {
            return Some(malformed("a port must be a number"));
        }
    }
    let is_valid = host.is_none_or(has_valid_port);
    (!is_valid).then_some(malformed("a port must be a number"))
}

/// Whether the text after the host is empty or a port.
#[inline]
fn has_valid_port(authority: &[u8]) -> bool {
    let host_end = match authority {
        [b'[', ..] => authority.iter().position(|byte| *byte == b']').map(|at| at + 1),
        _ => authority.iter().position(|byte| *byte == b':').or(Some(authority.len())),
    };
    match host_end.and_then(|end| authority.get(end..)) {
        Some([]) => true,
        Some([b':', port @ ..]) => port.len() <= 5 && port.iter().all(u8::is_ascii_digit),
        Some(_) | None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_a_single_chunked_coding() {
        let rows: [(&[&str], Option<u16>); 8] = [
            (&["chunked"], None),
            (&["CHUNKED"], None),
            (&["chunked, chunked"], Some(400)),
            (&["chunked", "chunked"], Some(400)),
            (&[", chunked"], Some(400)),
            (&["gzip, chunked"], Some(501)),
            (&["identity", "chunked"], Some(501)),
            (&["chunked", "x"], Some(501)),
        ];
        for (lines, want) in rows {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.append(header::TRANSFER_ENCODING, HeaderValue::from_static(line));
            }
            assert_eq!(
                check_transfer_coding(&headers).map(|found| found.status.as_u16()),
                want,
                "{lines:?}"
            );
        }
    }

    #[test]
    fn requires_a_single_host() {
        let rows = [
            ("/a", "h", Version::HTTP_11, true),
            ("/a", "h:80", Version::HTTP_11, true),
            ("/a", "h:", Version::HTTP_11, true),
            ("/a", "[::1]:80", Version::HTTP_11, true),
            ("/a", "[::1]", Version::HTTP_11, true),
            ("/a", "", Version::HTTP_11, true),
            ("/a", "h:80:80", Version::HTTP_11, false),
            ("/a", "h:x", Version::HTTP_11, false),
            ("/a", "h:+80", Version::HTTP_11, false),
            ("/a", "h:800000", Version::HTTP_11, false),
            ("/a", "[::1", Version::HTTP_11, false),
            ("/a", "[::1]80", Version::HTTP_11, false),
            ("http://h/a", "evil", Version::HTTP_11, true), // RFC 9112 §3.2.2: the target wins
            ("http://h/a", "evil", Version::HTTP_2, false),
            ("http://h/a", "H", Version::HTTP_2, true),
            ("http://u@h/a", "h", Version::HTTP_11, false),
            ("ftp://h/a", "h", Version::HTTP_11, false),
        ];
        for (target, field, version, is_sound) in rows {
            let request = Request::get(target).header(header::HOST, field).version(version);
            let found = check_host(&request.body(()).unwrap());
            assert_eq!(found.is_none(), is_sound, "{target} {field}: {found:?}");
        }
    }
}
