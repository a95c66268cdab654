//! Serves the [plain requests](crate::plain_request) of an HTTP/1.1 connection without hyper, as an
//! edge does. hyper takes over at the first other request.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::UNIX_EPOCH;

use bytes::{Bytes, BytesMut};
use http::{Request, Response};
use hyper::body::Body;
use meridian_control_node::sys;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio_util::sync::CancellationToken;

use crate::client_body::ClientBody;
use crate::http1::limits::HeadLimits;
use crate::http1::writer::{MessageWriter, SendError};
use crate::listener::connection::Connection;
use crate::listener::in_flight::{ResponseFuture, dispatch};
use crate::listener::service::HttpService;
use crate::listener::socket::Socket;
use crate::plain_request::{READ_SIZE, parse_request};
use crate::plain_response::{begin_head, find_length, finish_head, has_close};

/// Why no plain request follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PlainEnd {
    /// The next request is back in the socket's buffer.
    NeedsHyper,
    Closed,
}

pub(super) struct PlainConnection<'a, S> {
    pub(super) socket: &'a mut Socket,
    pub(super) connection: &'a Arc<Connection>,
    pub(super) service: &'a S,
    pub(super) limits: HeadLimits,
    /// Cancelled when the listener stops: the next response is the last.
    pub(super) stop: &'a CancellationToken,
}

impl<S: HttpService> PlainConnection<'_, S> {
    /// Serves requests until one is not plain, or the connection ends.
    pub(super) async fn serve(mut self) -> io::Result<PlainEnd> {
        let connection = self.connection;
        loop {
            let future = match poll_fn(|context| self.poll_request(context)).await? {
                Ok(request) => {
                    dispatch(self.service, request, connection, Some(&connection.interims.open()))
                }
                Err(PlainEnd::NeedsHyper) => return Ok(PlainEnd::NeedsHyper),
                Err(PlainEnd::Closed) => break,
            };
            if !self.respond(future).await? {
                break;
            }
        }
        self.socket.shutdown().await?;
        Ok(PlainEnd::Closed)
    }

    fn poll_request(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Result<Request<ClientBody>, PlainEnd>>> {
        let mut storage = [const { MaybeUninit::uninit() }; READ_SIZE];
        let mut buf = ReadBuf::uninit(&mut storage);
        let read = Pin::new(&mut *self.socket).poll_read(context, &mut buf)?;
        if read.is_pending() && !self.connection.is_draining() {
            return Poll::Pending;
        }
        if buf.filled().is_empty() {
            return Poll::Ready(Ok(Err(PlainEnd::Closed)));
        }
        let request = parse_request(buf.filled(), self.limits).ok_or_else(|| {
            self.socket.unread(BytesMut::from(buf.filled()));
            PlainEnd::NeedsHyper
        });
        Poll::Ready(Ok(request))
    }

    /// Sends the interim responses and the final one. Returns whether another request may follow.
    async fn respond(&mut self, future: ResponseFuture<S::Body>) -> io::Result<bool> {
        let mut future = pin!(self.connection.interims.await_response(future));
        let waiting = poll_fn(|context| match future.as_mut().poll(context) {
            Poll::Ready(response) => Poll::Ready(Ok(response)),
            Poll::Pending => self.poll_client(context).map(Err),
        });
        let response = waiting.await?;
        let is_last = has_close(response.headers())
            || self.stop.is_cancelled()
            || self.connection.is_draining();
        let (mut writer, size) = start_response(response, is_last);
        let sending = poll_fn(|context| match writer.poll_write(self.socket, context) {
            Poll::Ready(Ok(())) => Poll::Ready(Ok(())),
            Poll::Ready(Err(SendError::Io(error))) => Poll::Ready(Err(error)),
            Poll::Ready(Err(SendError::Body(error))) => Poll::Ready(Err(io::Error::other(error))),
            Poll::Pending => self.poll_client(context).map(Err),
        });
        sending.await?;
        if size.is_some_and(|size| size != writer.written()) {
            return Err(io::ErrorKind::InvalidData.into()); // the body has another length than announced
        }
        drop(writer); // ends the request, so that the flush makes the connection idle
        self.socket.flush().await?;
        Ok(!is_last)
    }

    /// Sends what is buffered, and resolves if the client disconnects.
    fn poll_client(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        if let Poll::Ready(Err(error)) = Pin::new(&mut *self.socket).poll_flush(context) {
            return Poll::Ready(error);
        }
        self.socket.poll_disconnect(context)
    }
}

/// The writer for `response`, and the size of the whole message if it is known.
fn start_response<B: Body<Data = Bytes> + Unpin>(
    mut response: Response<B>,
    is_last: bool,
) -> (MessageWriter<B>, Option<u64>) {
    let write_date = |lines: &mut Vec<u8>| {
        lines.extend_from_slice(httpdate::fmt_http_date(UNIX_EPOCH + sys::wall()).as_bytes());
    };
    let length = find_length(response.body());
    let mut head = begin_head(&mut response, length, write_date);
    finish_head(&mut head, response.headers_mut(), is_last);
    let size = length.map(|length| length + head.len() as u64);
    (MessageWriter::new(head, response.into_body(), length.is_none().then(Vec::new)), size)
}
