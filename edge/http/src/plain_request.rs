//! Parses plain requests at the socket, for edges and front doors. hyper would cost more than the
//! rest of a hit.
//!
//! A plain request is an HTTP/1.1 GET for a path, without a body or connection options. A POST that
//! arrives in one read is parsed here, too. All other requests go to hyper.
//!
//! # Invariants
//! - hyper uses the same parser, and the only framing accepted here is one `Content-Length` in
//!   plain digits that ends where the read ends. So both always agree on where the next request
//!   starts.

use std::cell::RefCell;
use std::mem::MaybeUninit;

use bytes::BytesMut;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Uri, Version};
use httparse::Status;

use crate::client_body::ClientBody;
use crate::header_pool::take_map;
use crate::http1::limits::HeadLimits;
use crate::http1::writer::has_content_length;

/// Size of a read between requests: most heads are smaller.
pub const READ_SIZE: usize = 4096;

thread_local! {
    /// Shared buffer that request heads are copied into consecutively. It is reused when no request
    /// refers to it any more.
    static HEADS: RefCell<BytesMut> = RefCell::new(BytesMut::with_capacity(1 << 14));
}

/// The max number of headers in a plain request.
const MAX_HEADERS: usize = 64;

/// Whether a request over HTTP/2 is plain.
#[inline]
pub fn is_plain_http2(request: &Request<ClientBody>) -> bool {
    request.version() == Version::HTTP_2
        && *request.method() == Method::GET
        && matches!(request.body(), ClientBody::None)
        && !request.headers().iter().any(|(name, value)| needs_hyper(name, value.as_bytes()))
}

/// Whether a request may get less than the whole response: a 304 or a range.
#[inline]
pub fn has_condition_or_range(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| {
        matches!(*name, header::IF_MODIFIED_SINCE | header::IF_NONE_MATCH | header::RANGE)
    })
}

/// Parses `message` if it is exactly one plain request, or one POST that is plain except for its
/// body. The parser accepts a bare LF as a line ending, but such requests are left to hyper.
#[inline]
pub fn parse_request(message: &[u8], limits: HeadLimits) -> Option<Request<ClientBody>> {
    let is_post = !message.starts_with(b"GET ");
    if is_post && !message.starts_with(b"POST ") {
        return None;
    }
    // Copy the message once, so that the URI and the header values can share its bytes.
    let message = HEADS.with_borrow_mut(|heads| {
        heads.extend_from_slice(message);
        heads.split().freeze()
    });
    let mut headers = [const { MaybeUninit::uninit() }; MAX_HEADERS];
    let mut parsed = httparse::Request::new(&mut []);
    let Ok(Status::Complete(length)) = parsed.parse_with_uninit_headers(&message, &mut headers)
    else {
        return None;
    };
    let (head, body) = message.split_at_checked(length)?;
    let is_complete = head.ends_with(b"\r\n\r\n") && (is_post || body.is_empty());
    let is_within_limits = head.len() <= limits.bytes && parsed.headers.len() <= limits.headers;
    let target = parsed.path.filter(|target| target.starts_with('/') && target.is_ascii())?;
    if !is_complete || !is_within_limits || parsed.version != Some(1) {
        return None;
    }
    let mut request = Request::new(ClientBody::None);
    *request.uri_mut() = Uri::from_maybe_shared(message.slice_ref(target.as_bytes())).ok()?;
    *request.headers_mut() = take_map(parsed.headers.len());
    for line in parsed.headers.iter() {
        let name = HeaderName::from_bytes(line.name.as_bytes()).ok()?;
        let start = line.name.as_ptr().addr() - head.as_ptr().addr();
        if needs_hyper(&name, line.value) && !(is_post && name == header::CONTENT_LENGTH)
            || !head.get(..start)?.ends_with(b"\r\n")
        {
            return None;
        }
        let value = HeaderValue::from_maybe_shared(message.slice_ref(line.value)).ok()?;
        request.headers_mut().append(name, value);
    }
    if is_post {
        if !has_content_length(request.headers(), body.len() as u64) {
            return None;
        }
        *request.method_mut() = Method::POST;
        *request.body_mut() = ClientBody::from_bytes(message.slice_ref(body));
    }
    Some(request)
}

/// Whether a request with this header is not plain.
#[inline]
fn needs_hyper(name: &HeaderName, value: &[u8]) -> bool {
    match *name {
        header::CONNECTION => !value.eq_ignore_ascii_case(b"keep-alive"),
        header::CONTENT_LENGTH
        | header::EXPECT
        | header::TE
        | header::TRAILER
        | header::TRANSFER_ENCODING
        | header::UPGRADE => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test]
    async fn reads_a_body_only_if_its_end_is_certain() {
        let rows = [
            ("POST", "Content-Length: 2\r\n\r\nhi", Some("hi")),
            ("POST", "Content-Length: 0\r\n\r\n", Some("")),
            ("POST", "Content-Length: 4\r\n\r\n\r\n\r\n", Some("\r\n\r\n")),
            ("POST", "Content-Length: 3\r\n\r\nhi", None),
            ("POST", "Content-Length: 1\r\n\r\nhi", None),
            ("POST", "Content-Length: 02\r\n\r\nhi", None),
            ("POST", "Content-Length: +2\r\n\r\nhi", None),
            ("POST", "Content-Length: 2\n\r\nhi", None),
            ("POST", "Content-Length: 2\r\nContent-Length: 2\r\n\r\nhi", None),
            ("POST", "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", None),
            ("POST", "Content-Length: 2\r\nExpect: 100-continue\r\n\r\nhi", None),
            ("POST", "\r\nhi", None),
            ("GET", "Content-Length: 2\r\n\r\nhi", None),
            ("GET", "\r\nGET / HTTP/1.1\r\n\r\n", None),
            ("GET", "\r\n", Some("")),
        ];
        for (method, rest, want) in rows {
            let message = format!("{method} / HTTP/1.1\r\nHost: h\r\n{rest}");
            let request = parse_request(message.as_bytes(), HeadLimits { headers: 9, bytes: 999 });
            assert_eq!(request.is_some(), want.is_some(), "{message:?}");
            if let Some((request, want)) = request.zip(want) {
                assert_eq!(request.method(), method);
                assert_eq!(request.into_body().collect().await.unwrap().to_bytes(), want);
            }
        }
    }
}
