//! Responses to [plain requests](meridian_edge_http::plain_request) other than hits, written without
//! hyper, which would need buffers and a parser for each connection.

use std::future::poll_fn;
use std::io;
use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::UNIX_EPOCH;

use http::Response;
use meridian_edge_base::message::header_value_cache;
use meridian_edge_base::sys::net::{HAS_SENDFILE, Socket};
use meridian_edge_http::http1::writer::{MAX_COPY, MessageWriter, SendError};
use meridian_edge_http::plain_response::{begin_head, find_length, finish_head, has_close};
use tokio::io::AsyncWrite;
use tokio::task::yield_now;

use crate::downstream::body::Body;
use crate::downstream::connection::Connection;
use crate::downstream::http1_socket::{
    DirectWrite, FastPathHandler, Http1Socket, PendingResponse, UnsentBody,
};

/// Waits for a response, and sends interim responses meanwhile. A small response is sent like a
/// hit, and `None` is returned. Any other is returned boxed, so that idle connections need no
/// memory for it.
///
/// # Errors
/// If the client has left.
pub(crate) fn poll_response<S: Socket, A: FastPathHandler>(
    socket: &mut Http1Socket<S, A>,
    connection: &Connection,
    pending: &mut PendingResponse,
    context: &mut Context<'_>,
) -> Poll<io::Result<Option<Box<Response<Body>>>>> {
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
pub(crate) async fn send_response<S: Socket, A: FastPathHandler>(
    socket: &mut Http1Socket<S, A>,
    connection: &Connection,
    mut response: Box<Response<Body>>,
) -> io::Result<bool> {
    let is_last = ends_connection(&response, connection);
    let (mut head, mut length) = write_head(&mut response, connection, is_last);
    if HAS_SENDFILE && !connection.is_tls() && socket.can_send_direct() {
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
pub(crate) fn is_small(response: &Response<Body>, connection: &Connection) -> bool {
    response.body().as_slice().is_some_and(|body| body.len() <= MAX_COPY)
        && !ends_connection(response, connection)
}

/// Serializes a small response like a hit. Takes the record and the permits of its body.
pub(crate) fn write_small(response: &mut Response<Body>, connection: &Connection) -> DirectWrite {
    let (mut bytes, length) = write_head(response, connection, false);
    let body = response.body_mut();
    bytes.extend_from_slice(body.as_slice().unwrap_or_default());
    let record = body.record.take().map(|record| *record).unwrap_or_default();
    DirectWrite::new(bytes, UnsentBody::default())
        .with_record(record, length.unwrap_or_default())
        .with_permits(body.take_permits())
}

fn ends_connection(response: &Response<Body>, connection: &Connection) -> bool {
    connection.is_closing() || has_close(response.headers())
}

/// Serializes the head. Also returns the body length, or `None` if the body is chunked.
fn write_head(
    response: &mut Response<Body>,
    connection: &Connection,
    is_last: bool,
) -> (Vec<u8>, Option<u64>) {
    let write_date = |lines: &mut Vec<u8>| {
        let now = connection.date().duration_since(UNIX_EPOCH).unwrap_or_default();
        header_value_cache::write_date(lines, now.as_secs());
    };
    let length = find_length(response.body());
    let serialized = response.body_mut().take_head();
    let mut lines = serialized.unwrap_or_else(|| begin_head(response, length, write_date));
    finish_head(&mut lines, response.headers_mut(), is_last);
    (lines, length)
}
