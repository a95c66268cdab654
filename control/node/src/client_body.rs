//! The body of a client's request, in every HTTP version.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{HeaderMap, header};
use http_body::{Body, Frame, SizeHint};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;

use crate::interim::Interims;

/// The client closed the connection within its request, or sent something other than it announced.
#[derive(Debug, thiserror::Error)]
#[error("the client sent an incomplete request")]
pub struct ClientGone;

/// See the module.
#[derive(Debug, Default)]
pub enum ClientBody {
    /// There is none.
    #[default]
    None,
    /// Over HTTP/1, read by hyper.
    Read(Incoming),
    /// Over HTTP/2 or HTTP/3, or in memory.
    Streamed(BoxBody<Bytes, ClientGone>),
}

impl ClientBody {
    /// The body of a request over HTTP/1.
    #[inline]
    pub fn of_http1(body: Incoming) -> Self {
        if body.is_end_stream() { Self::None } else { Self::Read(body) }
    }

    /// A body in memory.
    pub fn from_bytes(bytes: Bytes) -> Self {
        if bytes.is_empty() {
            return Self::None;
        }
        Self::Streamed(Full::new(bytes).map_err(|never| match never {}).boxed())
    }

    /// The body of a request over HTTP/2 or HTTP/3. As with hyper, a client that expects `100 Continue` gets it when
    /// the body is first read, so a request that is refused by its headers is not uploaded (RFC 9110 §10.1.1).
    pub(crate) fn of_stream<B>(body: B, headers: &HeaderMap, interims: &Arc<Interims>) -> Self
    where
        B: Body<Data = Bytes, Error = ClientGone> + Send + Sync + Unpin + 'static,
    {
        let interims = expects_continue(headers).then(|| Arc::clone(interims));
        Self::Streamed(BoxBody::new(Continuing { body, interims }))
    }
}

/// Whether the client waits for `100 Continue` before it sends its body.
pub fn expects_continue(headers: &HeaderMap) -> bool {
    headers
        .get(header::EXPECT)
        .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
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
            Self::Read(body) => Pin::new(body).poll_frame(context).map_err(|_of_hyper| ClientGone),
            Self::Streamed(body) => Pin::new(body).poll_frame(context),
        }
    }

    #[inline]
    fn is_end_stream(&self) -> bool {
        match self {
            Self::None => true,
            Self::Read(body) => body.is_end_stream(),
            Self::Streamed(body) => body.is_end_stream(),
        }
    }

    #[inline]
    fn size_hint(&self) -> SizeHint {
        match self {
            Self::None => SizeHint::with_exact(0),
            Self::Read(body) => body.size_hint(),
            Self::Streamed(body) => body.size_hint(),
        }
    }
}

struct Continuing<B> {
    body: B,
    /// Set until `100 Continue` is sent.
    interims: Option<Arc<Interims>>,
}

impl<B: Body + Unpin> Body for Continuing<B> {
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
