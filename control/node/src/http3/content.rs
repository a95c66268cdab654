//! A request over HTTP/3 as the handler gets it: what h3 does not check of its fields, and its content.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use h3::server::RequestStream;
use http::Request;
use http_body::{Body, Frame, SizeHint};
use meridian_edge_http2::request::{HeaderLimits, RequestError, check_request};

use crate::client_body::{ClientBody, ClientGone};
use crate::http3::connection::Connection;
use crate::http3::streams::Receiving;
use crate::interim::Interims;

/// The request with this head.
pub(super) async fn request<C: Connection>(
    mut head: Request<()>,
    stream: RequestStream<Receiving<C>, Bytes>,
    limits: HeaderLimits,
    interims: &Arc<Interims>,
) -> Result<Request<ClientBody>, RequestError> {
    let left = check_request(&mut head, limits)?;
    let mut content = Content { stream, left, ahead: None, part: Part::Content };
    // The end of the stream usually arrives with the headers. If not, `client_body::detect_body` waits for it.
    let has_ended =
        poll_fn(|context| Poll::Ready(content.poll_ahead(context) == Poll::Ready(true)));
    let body = if !has_ended.await {
        ClientBody::of_stream(content, head.headers(), interims)
    } else if left.is_some_and(|left| left > 0) {
        return Err(RequestError::Malformed);
    } else {
        ClientBody::None
    };
    Ok(head.map(|()| body))
}

/// The content of a request, and the fields after it.
struct Content<C: Connection> {
    stream: RequestStream<Receiving<C>, Bytes>,
    /// Announced bytes that have not come yet.
    left: Option<u64>,
    /// What was read to find out whether there is any.
    ahead: Option<Next>,
    part: Part,
}

type Next = Result<Frame<Bytes>, ClientGone>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Content,
    Trailers,
    End,
}

impl<C: Connection> Content<C> {
    /// Reads until something comes or the stream ends, and tells whether it has ended.
    fn poll_ahead(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        self.ahead = ready!(self.poll_next(context));
        Poll::Ready(self.ahead.is_none())
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Next>> {
        if self.part == Part::Content {
            match ready!(self.stream.poll_recv_data(context)) {
                Ok(Some(mut data)) => {
                    let data = data.copy_to_bytes(data.remaining());
                    return Poll::Ready(Some(self.counted(data)));
                }
                Ok(None) if self.left.is_some_and(|left| left > 0) => return self.fail(),
                Ok(None) => self.part = Part::Trailers,
                Err(_) => return self.fail(),
            }
        }
        if self.part == Part::Trailers {
            let trailers = ready!(self.stream.poll_recv_trailers(context));
            self.part = Part::End;
            return Poll::Ready(match trailers {
                Ok(trailers) => trailers.map(|fields| Ok(Frame::trailers(fields))),
                Err(_) => Some(Err(ClientGone)),
            });
        }
        Poll::Ready(None)
    }

    fn counted(&mut self, data: Bytes) -> Next {
        if let Some(left) = &mut self.left {
            match left.checked_sub(data.len() as u64) {
                Some(less) => *left = less,
                None => {
                    self.part = Part::End;
                    return Err(ClientGone);
                }
            }
        }
        Ok(Frame::data(data))
    }

    fn fail(&mut self) -> Poll<Option<Next>> {
        self.part = Part::End;
        Poll::Ready(Some(Err(ClientGone)))
    }
}

impl<C: Connection> Body for Content<C> {
    type Data = Bytes;
    type Error = ClientGone;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ClientGone>>> {
        match self.ahead.take() {
            Some(next) => Poll::Ready(Some(next)),
            None => self.poll_next(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.ahead.is_none() && self.part == Part::End
    }

    fn size_hint(&self) -> SizeHint {
        let Some(left) = self.left else { return SizeHint::new() };
        let ahead = self.ahead.as_ref().and_then(|next| next.as_ref().ok()?.data_ref());
        SizeHint::with_exact(left + ahead.map_or(0, |data| data.len() as u64))
    }
}
