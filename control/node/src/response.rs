//! Responses of an API: JSON, text, or a stream.
//!
//! # Invariants
//! - Every response forbids storing, as it describes only the current state.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{self, Poll};

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderValue, Response, StatusCode};
use http_body_util::Full;
use hyper::body::{Frame, SizeHint};
use serde::Serialize;
use tokio::sync::mpsc;

/// The body of a response: complete or streamed.
#[derive(Debug)]
pub enum Body {
    /// The complete body.
    Complete(Full<Bytes>),
    /// Streams the chunks from the channel. When it closes, the bytes in the `OnceLock`, if any,
    /// are sent last.
    Stream(mpsc::Receiver<Bytes>, Arc<OnceLock<Bytes>>),
}

impl Default for Body {
    fn default() -> Self {
        Self::Complete(Full::default())
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        Self::Complete(Full::new(bytes))
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        match self.get_mut() {
            Self::Complete(full) => Pin::new(full).poll_frame(context),
            Self::Stream(chunks, last) => chunks.poll_recv(context).map(|chunk| {
                let last = || Arc::get_mut(last).and_then(OnceLock::take);
                chunk.or_else(last).map(|chunk| Ok(Frame::data(chunk)))
            }),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Complete(full) => full.is_end_stream(),
            Self::Stream(..) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Complete(full) => full.size_hint(),
            Self::Stream(..) => SizeHint::default(),
        }
    }
}

/// A response of an API.
pub type ApiResponse = Response<Body>;

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

/// `value` as JSON.
pub fn json<T: Serialize>(status: StatusCode, value: &T) -> ApiResponse {
    match serde_json::to_vec(value) {
        Ok(bytes) => from_bytes(status, JSON, bytes.into()),
        Err(error) => {
            tracing::error!(%error, "could not serialise a response as JSON");
            empty(StatusCode::INTERNAL_SERVER_ERROR)
        }
    }
}

/// `bytes` with the media type `content_type`.
pub fn from_bytes(status: StatusCode, content_type: HeaderValue, bytes: Bytes) -> ApiResponse {
    let mut response = empty(status);
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    *response.body_mut() = bytes.into();
    response
}

/// A plain-text response, for people and probes.
pub fn text(status: StatusCode, text: &'static str) -> ApiResponse {
    let content_type = HeaderValue::from_static("text/plain; charset=utf-8");
    from_bytes(status, content_type, Bytes::from_static(text.as_bytes()))
}

/// A response without a body.
pub fn empty(status: StatusCode) -> ApiResponse {
    let mut response = Response::new(Body::default());
    *response.status_mut() = status;
    response.headers_mut().insert(CACHE_CONTROL, NO_STORE);
    response
}

/// The response to HEAD: the same head without a body (RFC 9110 §9.3.2).
pub fn without_body<B: hyper::body::Body + From<Bytes>>(mut response: Response<B>) -> Response<B> {
    if let Some(length) = response.body().size_hint().exact() {
        response.headers_mut().insert(CONTENT_LENGTH, length.into());
    }
    *response.body_mut() = B::from(Bytes::new());
    response
}
