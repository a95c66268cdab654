//! The body of an upstream request: empty, the client's body as it arrives, or the client's body in
//! memory, which can be sent again. Trailers are forwarded without those that clients may not set.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::{self, HeaderName, HeaderValue};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::server::rate::ConnectionRate;
use meridian_edge_semantics::trailers::remove_forbidden;

use crate::error::BodyError;
use crate::message::request_body_memory::{BodyMemory, BodyReservation};
use crate::message::upload_rate::UploadRate;

/// A request body.
#[derive(Debug)]
pub enum RequestBody {
    /// No body.
    Empty,
    /// The complete body in memory; it can be sent again.
    Buffered(Bytes, BodyReservation),
    /// The client's body as it arrives, up to `remaining` more bytes.
    Client {
        /// The body.
        body: ClientBody,
        /// Number of bytes that may still arrive.
        remaining: u64,
        /// The limit (`accept.body_size`), for the error message.
        limit: u64,
        /// Measures the time in which the edge waits for the client.
        rate: Arc<UploadRate>,
        /// Set if the body ends with an error.
        has_failed: Arc<AtomicBool>,
    },
}

impl RequestBody {
    /// Wraps the client's body, if there is one.
    pub fn new(body: ClientBody, limit: u64, rate: &Arc<ConnectionRate>) -> Self {
        if let ClientBody::None = body {
            return Self::Empty;
        }
        Self::Client {
            body,
            remaining: limit,
            limit,
            rate: UploadRate::new(rate),
            has_failed: Arc::default(),
        }
    }

    /// Reads the body into memory, so that upstream does not wait for the client and the request
    /// can be repeated. This happens only if its announced length is at most `max` and there is
    /// memory for it.
    pub async fn buffer(self, max: u64, memory: &BodyMemory) -> Result<Self, BodyError> {
        if !self.is_streaming() {
            return Ok(self);
        }
        let length = self.size_hint().upper().filter(|length| *length <= max);
        let Some(reserved) = length.and_then(|length| memory.try_reserve(length)) else {
            return Ok(self);
        };
        Ok(Self::Buffered(self.collect().await?.to_bytes(), reserved))
    }

    /// Whether it is forwarded as it arrives from the client.
    pub fn is_streaming(&self) -> bool {
        matches!(self, Self::Client { .. })
    }

    /// The rate meter, if the body is still arriving and has no announced length: it may be one
    /// half of a bidirectional stream.
    #[inline]
    pub fn open_ended_rate(&self) -> Option<Arc<UploadRate>> {
        let Self::Client { body, rate, .. } = self else { return None };
        body.size_hint().exact().is_none().then(|| Arc::clone(rate))
    }

    /// If the body is still arriving: a flag that is set when it ends incomplete.
    pub fn watch_failure(&self) -> Option<Arc<AtomicBool>> {
        let Self::Client { has_failed, .. } = self else { return None };
        Some(Arc::clone(has_failed))
    }

    /// A copy, if the body is in memory or empty.
    #[inline]
    pub fn try_clone(&self) -> Option<Self> {
        match self {
            Self::Empty => Some(Self::Empty),
            Self::Buffered(bytes, reserved) => {
                Some(Self::Buffered(bytes.clone(), reserved.clone()))
            }
            Self::Client { .. } => None,
        }
    }

    /// The framing header: `Content-Length` if the length is known, else chunked, for any method.
    /// A request without a body has `Content-Length` only if the client sent one (`had_length`).
    #[inline]
    pub fn framing_header(&self, had_length: bool) -> Option<(HeaderName, HeaderValue)> {
        match self.size_hint().exact() {
            Some(0) if !had_length && !matches!(self, Self::Buffered(..)) => None,
            Some(length) => Some((header::CONTENT_LENGTH, HeaderValue::from(length))),
            None => Some((header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"))),
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        let (body, remaining, limit, rate, has_failed) = match this {
            Self::Empty => return Poll::Ready(None),
            Self::Buffered(bytes, _) => {
                let bytes = std::mem::take(bytes);
                *this = Self::Empty;
                return Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(bytes))));
            }
            Self::Client { body, remaining, limit, rate, has_failed } => {
                (body, remaining, limit, rate, has_failed)
            }
        };
        let polled = Pin::new(&mut *body).poll_frame(context);
        rate.set_waiting(polled.is_pending());
        let next = match ready!(polled) {
            Some(Ok(mut frame)) => {
                if let Some(trailers) = frame.trailers_mut() {
                    remove_forbidden(trailers);
                }
                let n = frame.data_ref().map_or(0, |data| data.len() as u64);
                rate.record_bytes(frame.data_ref().map_or(0, Bytes::len));
                match remaining.checked_sub(n) {
                    Some(rest) => {
                        *remaining = rest;
                        Some(Ok(frame))
                    }
                    None => Some(Err(BodyError::TooLarge(*limit))),
                }
            }
            Some(Err(_gone)) => Some(Err(BodyError::ClientGone)),
            None => None,
        };
        if let Some(Err(_)) = next {
            has_failed.store(true, Ordering::Relaxed);
        }
        if next.is_none() || body.is_end_stream() {
            *this = Self::Empty;
        }
        Poll::Ready(next)
    }

    #[inline]
    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Buffered(bytes, _) => bytes.is_empty(),
            Self::Client { body, .. } => body.is_end_stream(),
        }
    }

    #[inline]
    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Buffered(bytes, _) => SizeHint::with_exact(bytes.len() as u64),
            Self::Client { body, .. } => body.size_hint(),
        }
    }
}
