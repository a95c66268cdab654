//! Builds the handler's request from an HTTP/3 stream: the header checks that h3 omits, and the
//! body.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use h3::server::RequestStream;
use http::Request;
use http_body::{Body, Frame, SizeHint};
use meridian_edge_http2::request::{HeaderLimits, RequestError, check_request};

use crate::client_body::{ClientBody, ClientGone};
use crate::flow::Read;
use crate::http3::streams::RecvHalf;
use crate::http3::windows::{UploadWindow, Windows};
use crate::interim::Interims;

/// Validates the head, and attaches the body.
pub(super) async fn build_request(
    mut head: Request<()>,
    stream: RequestStream<RecvHalf, Bytes>,
    limits: HeaderLimits,
    interims: &Arc<Interims>,
    windows: &Arc<Windows>,
) -> Result<(Request<ClientBody>, Weak<UploadWindow>), RequestError> {
    let left = check_request(&mut head, limits)?;
    let mut reader = RequestBody { stream, left, peeked: None, part: Part::Data, window: None };
    let mut upload = Weak::new();
    // The end of the stream usually arrives with the headers. If not, `client_body::detect_body` waits for it.
    let has_ended = poll_fn(|context| Poll::Ready(reader.poll_peek(context) == Poll::Ready(true)));
    let body = if !has_ended.await {
        upload = Arc::downgrade(reader.window.insert(windows.track_upload(left)));
        ClientBody::from_stream(reader, head.headers(), interims)
    } else if left.is_some_and(|left| left > 0) {
        return Err(RequestError::Malformed);
    } else {
        ClientBody::None
    };
    Ok((head.map(|()| body), upload))
}

/// The body of a request, and its trailers.
struct RequestBody {
    stream: RequestStream<RecvHalf, Bytes>,
    /// Declared bytes that have not been received yet.
    left: Option<u64>,
    /// The frame that was read to find out whether there is a body.
    peeked: Option<FrameResult>,
    part: Part,
    window: Option<Arc<UploadWindow>>,
}

type FrameResult = Result<Frame<Bytes>, ClientGone>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Data,
    Trailers,
    End,
}

impl RequestBody {
    /// Reads until a frame arrives or the stream ends, and returns whether it has ended.
    fn poll_peek(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        self.peeked = ready!(self.poll_next(context));
        Poll::Ready(self.peeked.is_none())
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<FrameResult>> {
        if self.part == Part::Data {
            let polled = self.stream.poll_recv_data(context);
            if let Some(window) = &self.window {
                let bytes =
                    if let Poll::Ready(Ok(Some(data))) = &polled { data.remaining() } else { 0 };
                let read = Read { bytes, is_caught_up: polled.is_pending(), left: self.left };
                window.record_read(read, context.waker());
            }
            match ready!(polled) {
                Ok(Some(mut data)) => {
                    let data = data.copy_to_bytes(data.remaining());
                    return Poll::Ready(Some(self.check_length(data)));
                }
                Ok(None) if self.left.is_some_and(|left| left > 0) => return self.fail(),
                Ok(None) => self.part = Part::Trailers,
                Err(_) => return self.fail(),
            }
        }
        if self.part == Part::Trailers {
            self.window = None;
            let trailers = ready!(self.stream.poll_recv_trailers(context));
            self.part = Part::End;
            return Poll::Ready(match trailers {
                Ok(trailers) => trailers.map(|headers| Ok(Frame::trailers(headers))),
                Err(_) => Some(Err(ClientGone)),
            });
        }
        Poll::Ready(None)
    }

    fn check_length(&mut self, data: Bytes) -> FrameResult {
        if let Some(left) = &mut self.left {
            match left.checked_sub(data.len() as u64) {
                Some(rest) => *left = rest,
                None => {
                    self.part = Part::End;
                    return Err(ClientGone);
                }
            }
        }
        Ok(Frame::data(data))
    }

    fn fail(&mut self) -> Poll<Option<FrameResult>> {
        self.part = Part::End;
        Poll::Ready(Some(Err(ClientGone)))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = ClientGone;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ClientGone>>> {
        match self.peeked.take() {
            Some(next) => Poll::Ready(Some(next)),
            None => self.poll_next(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.peeked.is_none() && self.part == Part::End
    }

    fn size_hint(&self) -> SizeHint {
        let Some(left) = self.left else { return SizeHint::new() };
        let peeked = self.peeked.as_ref().and_then(|next| next.as_ref().ok()?.data_ref());
        SizeHint::with_exact(left + peeked.map_or(0, |data| data.len() as u64))
    }
}
