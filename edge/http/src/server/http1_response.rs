//! Responses to [plain requests](crate::plain_request), written without hyper, which would need
//! buffers and a parser for each connection.

use std::future::poll_fn;
use std::io;
use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::UNIX_EPOCH;

use http::Response;
use tokio::io::AsyncWrite;
use tokio::task::yield_now;

use crate::head::with_date;
use crate::http1::writer::{MAX_COPY, MessageWriter, SendError};
use crate::http2::service::Transport;
use crate::plain_response::{begin_head, find_length, finish_head, has_close};
use crate::server::connection::Connection;
use crate::server::direct_write::DirectWrite;
use crate::server::handler::{Handler, PendingResponse, ResponseBody};
use crate::server::http1_socket::Http1Socket;
use crate::server::socket::can_send_files;

/// Boxed, so that idle connections need no memory for it.
type BoxedResponse<B> = Box<Response<B>>;

/// Waits for a response, and sends interim responses meanwhile. A small response is sent like a
/// hit, and `None` is returned.
///
/// # Errors
/// If the client has left.
pub(super) fn poll_response<S: Transport, H: Handler>(
    socket: &mut Http1Socket<S, H>,
    connection: &Connection,
    pending: &mut PendingResponse<H::Body>,
    context: &mut Context<'_>,
) -> Poll<io::Result<Option<BoxedResponse<H::Body>>>> {
    let Poll::Ready(mut response) = pending.as_mut().poll(context) else {
        ready!(Pin::new(&mut *socket).poll_flush(context))?;
        return socket.poll_disconnect(context).map(Err);
    };
    if !is_small(&response, connection) || !socket.can_send_direct() {
        return Poll::Ready(Ok(Some(Box::new(response))));
    }
    socket.send_direct(write_small(&mut response, connection));
    drop(response); // the request is over
    connection.record_flush();
    Poll::Ready(Ok(None))
}

/// Sends a response. `false`: it was the last one of its connection.
///
/// # Errors
/// If the client has left, or the body failed. The connection is unusable then.
pub(super) async fn send_response<S: Transport, H: Handler>(
    socket: &mut Http1Socket<S, H>,
    connection: &Connection,
    mut response: BoxedResponse<H::Body>,
) -> io::Result<bool> {
    let is_last = ends_connection(&response, connection);
    let (mut head, mut length) = write_head(&mut response, connection, is_last);
    if can_send_files::<S>() && socket.can_send_direct() {
        while let Some(rest) = &mut length
            && let Some(part) = response.body_mut().take_file_part()
        {
            *rest -= part.length();
            socket.send_file_part(take(&mut head), part).await?;
            yield_now().await; // a fast client never blocks
        }
    }
    let length = length.map(|length| length + head.len() as u64);
    let mut writer =
        MessageWriter::new(head, response.into_body(), length.is_none().then(Vec::new));
    poll_fn(|context| match writer.poll_write(socket, context) {
        Poll::Ready(sent) => Poll::Ready(sent.map_err(|failure| match failure {
            SendError::Io(error) => error,
            SendError::Body(error) => io::Error::other(error),
        })),
        Poll::Pending => match socket.poll_drain(context) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            _ => socket.poll_disconnect(context).map(Err),
        },
    })
    .await?;
    if length.is_some_and(|length| length != writer.written()) {
        return Err(io::ErrorKind::InvalidData.into()); // the length of the body is not the announced one
    }
    drop(writer); // the request is over
    poll_fn(|context| {
        ready!(Pin::new(&mut *socket).poll_flush(context))?;
        if is_last { Pin::new(&mut *socket).poll_shutdown(context) } else { Poll::Ready(Ok(())) }
    })
    .await?;
    Ok(!is_last)
}

/// Whether [`write_small`] can write the response.
pub fn is_small(response: &Response<impl ResponseBody>, connection: &Connection) -> bool {
    response.body().as_slice().is_some_and(|body| body.len() <= MAX_COPY)
        && !ends_connection(response, connection)
}

/// Serializes a small response like a hit.
pub fn write_small<B: ResponseBody>(
    response: &mut Response<B>,
    connection: &Connection,
) -> DirectWrite<B::Unsent> {
    let (mut bytes, _length) = write_head(response, connection, false);
    let body = response.body_mut();
    bytes.extend_from_slice(body.as_slice().unwrap_or_default());
    DirectWrite::new(bytes, body.take_unsent())
}

fn ends_connection(response: &Response<impl ResponseBody>, connection: &Connection) -> bool {
    connection.must_announce_close() || has_close(response.headers())
}

/// Serializes the head. Also returns the body length, or `None` if the body is chunked.
fn write_head(
    response: &mut Response<impl ResponseBody>,
    connection: &Connection,
    is_last: bool,
) -> (Vec<u8>, Option<u64>) {
    let add_date = |lines: &mut Vec<u8>| {
        let now = connection.date().duration_since(UNIX_EPOCH).unwrap_or_default();
        with_date(now, |date| lines.extend_from_slice(date.as_bytes()));
    };
    let length = find_length(response.body());
    let serialized = response.body_mut().take_head();
    let mut lines = serialized.unwrap_or_else(|| begin_head(response, length, add_date));
    finish_head(&mut lines, response.headers_mut(), is_last);
    (lines, length)
}
