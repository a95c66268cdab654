//! What an unsafe request invalidates (§4.4), and when its response may be stored for GET (RFC 9110
//! §9.3.3).

use std::fmt::Write as _;

use http::header::{CONTENT_ENCODING, CONTENT_LOCATION, HeaderMap, LOCATION};
use http::{Method, StatusCode, Uri};

use crate::exchange::ResponseView;
use crate::list;

/// Whether a response with `status` to `method` invalidates stored responses: the method is not
/// known to be safe, and the status is not an error.
pub fn invalidates(method: &Method, status: StatusCode) -> bool {
    !is_safe(method) && (status.is_success() || status.is_redirection())
}

/// Safe methods of RFC 9110 §9.2.1 and of the method registry; names are case-sensitive.
fn is_safe(method: &Method) -> bool {
    matches!(
        method.as_str(),
        "GET" | "HEAD" | "OPTIONS" | "TRACE" | "PROPFIND" | "REPORT" | "SEARCH" | "QUERY" | "PRI"
    )
}

/// The URIs to invalidate: the target, and those in `Location` and `Content-Location` with the same
/// origin. Without scheme and authority in `target`, only the target itself.
pub fn invalidated_uris(target: &Uri, response: &HeaderMap) -> Vec<Uri> {
    let mut uris = vec![target.clone()];
    for name in [LOCATION, CONTENT_LOCATION] {
        let Some(line) = list::single_value(response, &name) else { continue };
        // Browsers escape the reference; other clients send it as it is.
        let escaped = escape_reference(line.as_bytes());
        let references = [escaped.as_str()].into_iter().chain(str::from_utf8(line.as_bytes()).ok());
        for uri in references.filter_map(|reference| resolve(target, reference)) {
            if is_same_origin(&uri, target) && !uris.contains(&uri) {
                uris.push(uri);
            }
        }
    }
    uris
}

/// Percent-encodes the bytes that browsers encode in both path and query.
fn escape_reference(reference: &[u8]) -> String {
    let mut escaped = String::with_capacity(reference.len());
    for byte in reference.trim_ascii() {
        if byte.is_ascii_graphic() && !b"\"<>".contains(byte) {
            escaped.push(char::from(*byte));
        } else {
            write!(escaped, "%{byte:02X}").expect("a String accepts all text");
        }
    }
    escaped
}

/// Whether the response to a POST declares that a GET of `target` would return the same (RFC 9110
/// §9.3.3). It may then be stored for GET if it has an explicit lifetime.
///
/// Only for status 200, as other statuses describe the POST itself, and only in codings that `Vary`
/// distinguishes.
pub fn is_cacheable_as_get(target: &Uri, response: &ResponseView<'_>) -> bool {
    let location =
        list::single_value(response.headers, &CONTENT_LOCATION).and_then(|line| line.to_str().ok());
    let location = location.and_then(|reference| resolve(target, reference));
    let is_target = location.is_some_and(|uri| {
        is_same_origin(&uri, target) && uri.path() == target.path() && uri.query() == target.query()
    });
    let coding = response.headers.get(CONTENT_ENCODING);
    let is_keyed = coding.is_none_or(|coding| {
        let known = [&b"gzip"[..], b"br", b"zstd", b"identity"];
        known.iter().any(|known| coding.as_bytes().eq_ignore_ascii_case(known))
    });
    response.status == StatusCode::OK && is_target && is_keyed
}

/// Whether scheme, host and port are equal (RFC 9110 §4.3.1).
fn is_same_origin(one: &Uri, other: &Uri) -> bool {
    let scheme = one.scheme_str().unwrap_or_default();
    let host = one.host().unwrap_or_default();
    !host.is_empty()
        && scheme.eq_ignore_ascii_case(other.scheme_str().unwrap_or_default())
        && host.eq_ignore_ascii_case(other.host().unwrap_or_default())
        && port(one) == port(other)
}

fn port(uri: &Uri) -> Option<u16> {
    uri.port_u16().or(match uri.scheme_str() {
        Some("http") => Some(80),
        Some("https") => Some(443),
        Some(_) | None => None,
    })
}

/// Resolves a reference against `base` (RFC 3986 §5.2). `None` if the result is not a valid URI.
fn resolve(base: &Uri, reference: &str) -> Option<Uri> {
    let reference = reference.split('#').next().unwrap_or_default().trim();
    let scheme = base.scheme_str()?;
    let authority = base.authority()?;
    let absolute = if has_scheme(reference) {
        reference.to_owned()
    } else if reference.starts_with("//") {
        format!("{scheme}:{reference}")
    } else {
        let path = match reference.as_bytes().first() {
            None => base.path_and_query()?.as_str().to_owned(),
            Some(b'/') => reference.to_owned(),
            Some(b'?') => format!("{}{reference}", base.path()),
            Some(_) => {
                let dir = base.path().rsplit_once('/').map_or("", |(dir, _)| dir);
                format!("{dir}/{reference}")
            }
        };
        format!("{scheme}://{authority}{path}")
    };
    let parsed: Uri = absolute.parse().ok()?;
    let path = remove_dot_segments(parsed.path());
    let path = match parsed.query() {
        Some(query) => format!("{path}?{query}"),
        None => path,
    };
    let mut parts = parsed.into_parts();
    parts.path_and_query = Some(path.parse().ok()?);
    Uri::from_parts(parts).ok()
}

/// Whether `reference` starts with a valid scheme and a `:`.
fn has_scheme(reference: &str) -> bool {
    reference.split_once(':').is_some_and(|(scheme, _)| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
    })
}

/// Removes `.` and `..` segments (RFC 3986 §5.2.4) from a path that starts with `/`.
fn remove_dot_segments(path: &str) -> String {
    let mut resolved: Vec<&str> = Vec::new();
    let mut segments = path.strip_prefix('/').unwrap_or(path).split('/').peekable();
    while let Some(segment) = segments.next() {
        let last = segments.peek().is_none();
        match segment {
            "." | ".." => {
                if segment == ".." {
                    resolved.pop();
                }
                if last {
                    resolved.push("");
                }
            }
            _ => resolved.push(segment),
        }
    }
    format!("/{}", resolved.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::headers;

    #[test]
    fn successful_unsafe_methods_invalidate() {
        let rows = [
            ("POST", 200, true),
            ("PUT", 204, true),
            ("DELETE", 302, true),
            ("PATCH", 399, true),
            ("FOO", 200, true), // §4.4: safety unknown
            ("get", 200, true), // another method than GET
            ("POST", 400, false),
            ("POST", 500, false),
            ("POST", 100, false),
            ("GET", 200, false),
            ("HEAD", 200, false),
            ("OPTIONS", 200, false),
            ("TRACE", 200, false),
            ("PROPFIND", 207, false),
        ];
        for (method, status, want) in rows {
            let parsed = Method::from_bytes(method.as_bytes()).unwrap();
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(invalidates(&parsed, status), want, "{method} {status}");
        }
    }

    #[test]
    fn invalidates_locations_of_the_same_origin() {
        let target: Uri = "http://example.org/a/b?q".parse().unwrap();
        let rows: [(&str, &[&str]); 22] = [
            ("", &[]),
            ("Location: /c", &["http://example.org/c"]),
            ("Location: /é", &["http://example.org/%C3%A9", "http://example.org/é"]),
            ("Content-Location: /c d?<", &["http://example.org/c%20d?%3C"]),
            ("Location: c?x#y", &["http://example.org/a/c?x"]),
            ("Location: ../c", &["http://example.org/c"]),
            ("Location: ../../../c/./d/..", &["http://example.org/c/"]),
            ("Location: ?z", &["http://example.org/a/b?z"]),
            ("Location: .", &["http://example.org/a/"]),
            ("Location: a:b", &[]), // a scheme, not a path
            ("Location: /a:b", &["http://example.org/a:b"]),
            ("Location: http://EXAMPLE.org:80/c", &["http://EXAMPLE.org:80/c"]),
            ("Location: //example.org/c", &["http://example.org/c"]),
            ("Location: http://example.org", &["http://example.org/"]),
            ("Content-Location: /d", &["http://example.org/d"]),
            (
                "Location: /c\nContent-Location: /d",
                &["http://example.org/c", "http://example.org/d"],
            ),
            ("Location: /a/b?q", &[]),
            ("Location: http://other.org/c", &[]),
            ("Location: https://example.org/c", &[]),
            ("Location: http://example.org:81/c", &[]),
            ("Location: /c\nLocation: /d", &[]),
            ("Location: http://exa mple/", &[]),
        ];
        for (response, more) in rows {
            let got = invalidated_uris(&target, &headers(response));
            let got = got.iter().map(Uri::to_string).collect::<Vec<_>>();
            assert_eq!(got.first().map(String::as_str), Some("http://example.org/a/b?q"));
            assert_eq!(got[1..], *more, "{response:?}");
        }
    }

    #[test]
    fn post_answers_for_get_need_a_matching_location() {
        let target: Uri = "http://example.org/a/b?q".parse().unwrap();
        let rows = [
            (200, "Content-Location: /a/b?q", true),
            (200, "Content-Location: b?q", true),
            (200, "Content-Location: http://EXAMPLE.org:80/a/b?q", true),
            (200, "Content-Location:", true), // the empty reference is the target itself
            (200, "Content-Location: /a/b?q\nContent-Encoding: GZIP", true),
            (200, "Content-Location: /a/b?q\nContent-Encoding: deflate", false),
            (200, "Content-Location: /a/b", false),
            (200, "Content-Location: /a/c?q", false),
            (200, "Content-Location: https://example.org/a/b?q", false),
            (200, "Content-Location: http://other.org/a/b?q", false),
            (200, "Content-Location: /a/b?q\nContent-Location: /a/b?q", false),
            (200, "", false),
            (201, "Content-Location: /a/b?q", false),
            (303, "Content-Location: /a/b?q", false),
            (500, "Content-Location: /a/b?q", false),
        ];
        for (status, response, want) in rows {
            let (status, headers) = (StatusCode::from_u16(status).unwrap(), headers(response));
            let view = ResponseView { status, headers: &headers };
            assert_eq!(is_cacheable_as_get(&target, &view), want, "{status} {response:?}");
        }
    }
}
