//! The body of a client's request, in every HTTP version.

use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, header};
use http_body::{Body, Frame, SizeHint};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use tokio::task::coop::consume_budget;
use tokio::time::timeout;

use crate::ambiguous_request::find_ambiguity;
use crate::early_response::{BodyWatch, WatchedBody};
use crate::interim::Interims;

/// Max wait for the end of a request, or the first byte of its body: long enough for a
/// retransmission. Timing out is not an error, because a client may keep a GET open until it has
/// the response.
const BODY_START_TIMEOUT: Duration = Duration::from_secs(2);

/// The client closed the connection mid-request, or its body does not match the declared framing.
#[derive(Debug, thiserror::Error)]
#[error("the client sent an incomplete request")]
pub struct ClientGone;

#[derive(Debug, Default)]
pub enum ClientBody {
    /// The request has no body.
    #[default]
    None,
    /// Over HTTP/1, read by hyper.
    Http1(Box<WatchedBody>),
    /// Over HTTP/2 or HTTP/3, or in memory.
    Streamed(BoxBody<Bytes, ClientGone>),
}

impl ClientBody {
    /// The body of a request over HTTP/1.
    #[inline]
    pub fn from_http1(body: Incoming) -> Self {
        if body.is_end_stream() {
            Self::None
        } else {
            Self::Http1(Box::new(WatchedBody::new(body)))
        }
    }

    /// Set if hyper reads this body.
    #[inline]
    pub fn watch(&self) -> Option<BodyWatch> {
        let Self::Http1(body) = self else { return None };
        Some(body.watch())
    }

    /// A body in memory.
    pub fn from_bytes(bytes: Bytes) -> Self {
        if bytes.is_empty() {
            return Self::None;
        }
        Self::Streamed(Full::new(bytes).map_err(|never| match never {}).boxed())
    }

    /// Puts back the `start` that was read from a body of unknown length.
    pub fn unread(&mut self, start: Bytes) {
        if !start.is_empty() {
            let peeked = Peeked { first: Some(Ok(start)), rest: take(self) };
            *self = Self::Streamed(BoxBody::new(peeked));
        }
    }

    /// The body of a request over HTTP/2 or HTTP/3. As with hyper, a client that expects
    /// `100 Continue` gets it when the body is first read, so a request that is rejected for its
    /// headers is not uploaded (RFC 9110 §10.1.1).
    pub(crate) fn from_stream<B>(body: B, headers: &HeaderMap, interims: &Arc<Interims>) -> Self
    where
        B: Body<Data = Bytes, Error = ClientGone> + Send + Sync + Unpin + 'static,
    {
        let interims = expects_continue(headers).then(|| Arc::clone(interims));
        Self::Streamed(BoxBody::new(ContinueOnRead { body, interims }))
    }
}

/// Whether the client waits for `100 Continue` before it sends its body.
pub fn expects_continue(headers: &HeaderMap) -> bool {
    headers
        .get(header::EXPECT)
        .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}

/// Whether [`detect_body`] must run before the request is handled: its method rarely has a body,
/// but its headers do not rule one out. Requests with other methods are never delayed, since they
/// may stream in both directions.
#[inline]
pub fn needs_body_detection(request: &Request<ClientBody>) -> bool {
    !matches!(request.body(), ClientBody::None)
        && matches!(*request.method(), Method::GET | Method::HEAD | Method::TRACE)
        && request.body().size_hint().lower() == 0
        // Reading would send `100 Continue` before the access rules have run.
        && !expects_continue(request.headers())
        // A request with invalid framing must keep the headers that get it rejected.
        && find_ambiguity(request, false).is_none()
}

/// Waits until it is known whether `request` has a body. An empty body is removed, along with its
/// trailers (RFC 9110 §6.5.1). Only requests without a body can use the cache.
pub async fn detect_body(request: &mut Request<ClientBody>) {
    let mut rest = take(request.body_mut());
    let first = match timeout(BODY_START_TIMEOUT, read_first_bytes(&mut rest)).await {
        Ok(Some(first)) => Some(first),
        Err(_elapsed) if rest.size_hint().exact() != Some(0) => None,
        Ok(None) | Err(_) => {
            request.headers_mut().remove(header::TRANSFER_ENCODING);
            request.headers_mut().remove(header::TRAILER);
            return;
        }
    };
    *request.body_mut() = ClientBody::Streamed(BoxBody::new(Peeked { first, rest }));
}

/// Reads the first non-empty chunk. `None` if the body ended without data.
async fn read_first_bytes(body: &mut ClientBody) -> Option<Result<Bytes, ClientGone>> {
    loop {
        match body.frame().await?.map(|frame| frame.into_data().unwrap_or_default()) {
            Ok(bytes) if bytes.is_empty() => consume_budget().await, // lets the timeout fire
            first => return Some(first),
        }
    }
}

/// A body of unknown length, whose first chunk may already have been read.
struct Peeked {
    first: Option<Result<Bytes, ClientGone>>,
    rest: ClientBody,
}

impl Body for Peeked {
    type Data = Bytes;
    type Error = ClientGone;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ClientGone>>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(first.map(Frame::data))),
            None => Pin::new(&mut self.rest).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.is_end_stream()
    }
}

impl Body for ClientBody {
    type Data = Bytes;
    type Error = ClientGone;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ClientGone>>> {
        match &mut *self {
            Self::None => Poll::Ready(None),
            Self::Http1(body) => Pin::new(body).poll_frame(context).map_err(|_error| ClientGone),
            Self::Streamed(body) => Pin::new(body).poll_frame(context),
        }
    }

    #[inline]
    fn is_end_stream(&self) -> bool {
        match self {
            Self::None => true,
            Self::Http1(body) => body.is_end_stream(),
            Self::Streamed(body) => body.is_end_stream(),
        }
    }

    #[inline]
    fn size_hint(&self) -> SizeHint {
        match self {
            Self::None => SizeHint::with_exact(0),
            Self::Http1(body) => body.size_hint(),
            Self::Streamed(body) => body.size_hint(),
        }
    }
}

struct ContinueOnRead<B> {
    body: B,
    /// Set until `100 Continue` is sent.
    interims: Option<Arc<Interims>>,
}

impl<B: Body + Unpin> Body for ContinueOnRead<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        if let Some(interims) = self.interims.take() {
            interims.send_continue();
        }
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
