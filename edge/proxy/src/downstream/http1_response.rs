//! Responses to plain requests ([`crate::request::fast_path`]) other than hits, written without
//! hyper, which would need buffers and a parser for each connection.
//!
//! They have the same headers as hyper's responses.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::UNIX_EPOCH;

use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use http_body::Body as _;
use hyper::ext::ReasonPhrase;
use meridian_edge_base::message::header_value_cache;
use meridian_edge_base::sys::net::Socket;
use meridian_edge_http::header_pool::recycle_map;
use meridian_edge_http::http1::writer::{
    self, MAX_COPY, MessageWriter, SendError, set_content_length, write_header,
};
use meridian_edge_semantics::lookup::{has_header, list_lines};
use tokio::io::AsyncWrite;

use crate::downstream::body::Body;
use crate::downstream::connection::Connection;
use crate::downstream::http1_socket::{
    DirectWrite, FastPathHandler, Http1Socket, PendingResponse, UnsentBody,
};

/// Spare capacity for additional headers.
const EXTRA_HEAD_CAPACITY: usize = 128;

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
    let (head, length) = write_head(&mut response, connection, is_last);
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
    connection.is_closing()
        || list_lines(response.headers(), &header::CONNECTION)
            .next()
            .is_some_and(|value| value == "close")
}

/// Serializes the head of the response to an HTTP/1.1 GET or POST without `TE` (RFC 9112 §6.3).
/// Also returns the body length, or `None` if the body is chunked.
fn write_head(
    response: &mut Response<Body>,
    connection: &Connection,
    is_last: bool,
) -> (Vec<u8>, Option<u64>) {
    let body = response.body_mut();
    let length = if body.is_end_stream() { Some(0) } else { body.size_hint().exact() };
    let mut lines = body.take_head().unwrap_or_else(|| begin_head(response, connection, length));
    if is_last {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    for (name, value) in response.headers() {
        write_header(&mut lines, name, value);
    }
    recycle_map(response.headers_mut());
    lines.extend_from_slice(b"\r\n");
    (lines, length)
}

/// Writes the status line and a missing `Date`, and sets the framing headers.
fn begin_head(
    response: &mut Response<Body>,
    connection: &Connection,
    length: Option<u64>,
) -> Vec<u8> {
    let status = response.status();
    let headers = response.headers_mut();
    match length {
        None => {
            headers.remove(header::CONTENT_LENGTH);
            headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        Some(_) if matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) => {}
        Some(length) => set_content_length(headers, length),
    }
    let small = length.filter(|length| *length <= MAX_COPY as u64).unwrap_or_default();
    let mut lines = Vec::with_capacity(
        writer::encoded_len(headers)
            + EXTRA_HEAD_CAPACITY
            + usize::try_from(small).unwrap_or_default(),
    );
    let reason = response.extensions().get::<ReasonPhrase>().map(ReasonPhrase::as_bytes);
    let reason = reason.or(status.canonical_reason().map(str::as_bytes)).unwrap_or_default();
    for part in [b"HTTP/1.1 ", status.as_str().as_bytes(), b" ", reason, b"\r\n"] {
        lines.extend_from_slice(part);
    }
    if !has_header(response.headers(), &header::DATE) {
        let now = connection.date().duration_since(UNIX_EPOCH).unwrap_or_default();
        lines.extend_from_slice(b"date: ");
        header_value_cache::write_date(&mut lines, now.as_secs());
        lines.extend_from_slice(b"\r\n");
    }
    lines
}
