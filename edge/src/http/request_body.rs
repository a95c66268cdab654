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
use meridian_control_node::client_body::ClientBody;
use meridian_edge_rules::trailers::remove_forbidden;

use crate::error::BodyError;
use crate::http::least_rate::{Paced, UploadPace};
use crate::http::request_body_memory::{BodyMemory, Reserved};

/// A request body.
#[derive(Debug)]
pub(crate) enum RequestBody {
    /// No body.
    Empty,
    /// The complete body in memory; it can be sent again.
    Whole(Bytes, Reserved),
    /// The client's body as it arrives, up to `left` more bytes.
    Client {
        /// The body.
        body: ClientBody,
        /// Number of bytes that may still arrive.
        left: u64,
        /// The limit (`accept.body_size`), for the error message.
        limit: u64,
        /// Measures the time in which the edge waits for the client.
        pace: Arc<UploadPace>,
        /// Set if it ends incomplete.
        has_failed: Arc<AtomicBool>,
    },
}

impl RequestBody {
    /// The client's body, or none.
    pub(crate) fn of(body: ClientBody, limit: u64, paced: &Arc<Paced>) -> Self {
        if let ClientBody::None = body {
            return Self::Empty;
        }
        Self::Client {
            body,
            left: limit,
            limit,
            pace: UploadPace::new(paced),
            has_failed: Arc::default(),
        }
    }

    /// Reads the body into memory, so that upstream does not wait for the client and the request
    /// can be repeated. This happens only if its announced length is at most `most` and there is
    /// memory for it.
    pub(crate) async fn gathered(self, most: u64, memory: &BodyMemory) -> Result<Self, BodyError> {
        if !self.is_of_client() {
            return Ok(self);
        }
        let length = self.size_hint().upper().filter(|length| *length <= most);
        let Some(held) = length.and_then(|length| memory.take(length)) else { return Ok(self) };
        Ok(Self::Whole(self.collect().await?.to_bytes(), held))
    }

    /// Whether it is forwarded as it arrives from the client.
    pub(crate) fn is_of_client(&self) -> bool {
        matches!(self, Self::Client { .. })
    }

    /// Its pace, if it still arrives and has no announced length: it may be one half of a stream in both directions.
    pub(crate) fn open_ended(&self) -> Option<Arc<UploadPace>> {
        let Self::Client { body, pace, .. } = self else { return None };
        body.size_hint().exact().is_none().then(|| Arc::clone(pace))
    }

    /// If it still arrives: a flag that is set when it ends incomplete.
    pub(crate) fn watch_failure(&self) -> Option<Arc<AtomicBool>> {
        let Self::Client { has_failed, .. } = self else { return None };
        Some(Arc::clone(has_failed))
    }

    /// A copy, if the body is in memory or empty.
    pub(crate) fn again(&self) -> Option<Self> {
        match self {
            Self::Empty => Some(Self::Empty),
            Self::Whole(bytes, held) => Some(Self::Whole(bytes.clone(), held.clone())),
            Self::Client { .. } => None,
        }
    }

    /// The framing field: a plain number if the length is known, else chunked, for any method. An
    /// empty body has `Content-Length` only if its client `said` one.
    pub(crate) fn announced(&self, said: bool) -> Option<(HeaderName, HeaderValue)> {
        match self.size_hint().exact() {
            Some(0) if !said => None,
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
        let (body, left, limit, pace, has_failed) = match this {
            Self::Empty => return Poll::Ready(None),
            Self::Whole(bytes, _) => {
                let bytes = std::mem::take(bytes);
                *this = Self::Empty;
                return Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(bytes))));
            }
            Self::Client { body, left, limit, pace, has_failed } => {
                (body, left, limit, pace, has_failed)
            }
        };
        let polled = Pin::new(&mut *body).poll_frame(context);
        pace.set_waiting(polled.is_pending());
        let next = match ready!(polled) {
            Some(Ok(mut frame)) => {
                if let Some(trailers) = frame.trailers_mut() {
                    remove_forbidden(trailers);
                }
                let n = frame.data_ref().map_or(0, |data| data.len() as u64);
                pace.count(frame.data_ref().map_or(0, Bytes::len));
                match left.checked_sub(n) {
                    Some(less) => {
                        *left = less;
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

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Whole(bytes, _) => bytes.is_empty(),
            Self::Client { body, .. } => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Whole(bytes, _) => SizeHint::with_exact(bytes.len() as u64),
            Self::Client { body, .. } => body.size_hint(),
        }
    }
}
