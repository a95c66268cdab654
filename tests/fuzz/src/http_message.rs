//! An HTTP message in a form that can be compared, and helpers for the bytes of inputs.

use std::pin::{Pin};
use std::task::{Context, Poll};

use bytes::{Bytes};
use http::{HeaderMap, Request, Response};
use http_body::{Body, Frame};
use hyper::body::{Incoming};

/// Separates the records of an input. Unlike a length prefix, it survives insertions.
const SEPARATOR: &[u8] = b"|||";

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Message {
    /// The request line or status line.
    pub(crate) line: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
    pub(crate) trailers: HeaderMap,
    pub(crate) end: End,
}

#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub(crate) enum End {
    #[default]
    Incomplete,
    Complete,
    Invalid,
}

impl Message {
    pub(crate) fn from_request<B>(request: &Request<B>) -> Self {
        let line = format!("{} {} {:?}", request.method(), request.uri(), request.version());
        Self { line, headers: request.headers().clone(), ..Self::default() }
    }

    pub(crate) fn from_response<B>(response: &Response<B>) -> Self {
        let line = format!("{:?} {}", response.version(), response.status().as_str());
        Self { line, headers: response.headers().clone(), ..Self::default() }
    }

    pub(crate) fn add_frame(&mut self, frame: Frame<Bytes>) {
        match frame.into_data() {
            Ok(data) => self.body.extend_from_slice(&data),
            Err(frame) => self.trailers = frame.into_trailers().unwrap(),
        }
    }

    /// Adds what hyper has parsed of the body so far.
    pub(crate) fn poll_body(&mut self, body: &mut Incoming, context: &mut Context) {
        while self.end == End::Incomplete {
            match Pin::new(&mut *body).poll_frame(context) {
                Poll::Ready(Some(Ok(frame))) => self.add_frame(frame),
                Poll::Ready(Some(Err(_))) => self.end = End::Invalid,
                Poll::Ready(None) => self.end = End::Complete,
                Poll::Pending => return,
            }
        }
    }
}

pub(crate) fn has_bare_lf(bytes: &[u8]) -> bool {
    memchr::memchr_iter(b'\n', bytes).any(|at| !bytes[..at].ends_with(b"\r"))
}

pub(crate) fn has_bare_cr(bytes: &[u8]) -> bool {
    memchr::memchr_iter(b'\r', bytes).any(|at| !bytes[at..].starts_with(b"\r\n"))
}

pub(crate) fn is_number(text: &[u8]) -> bool {
    (1..20).contains(&text.len()) && text.iter().all(u8::is_ascii_digit)
}

pub(crate) fn split_records(input: &[u8]) -> Vec<&[u8]> {
    let (mut records, mut start) = (Vec::new(), 0);
    for end in memchr::memmem::find_iter(input, SEPARATOR).chain([input.len()]) {
        records.push(&input[start..end]);
        start = end + SEPARATOR.len();
    }
    records
}

/// An HTTP/2 frame.
pub(crate) fn encode_frame(kind: u8, flags: u8, id: u32, payload: &[u8]) -> Vec<u8> {
    let [.., a, b, c] = payload.len().to_be_bytes();
    [&[a, b, c, kind, flags][..], &id.to_be_bytes(), payload].concat()
}
