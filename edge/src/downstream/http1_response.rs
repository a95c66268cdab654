//! Responses to plain requests ([`crate::request::fast_path`]) that are not ready at once, written
//! without hyper, which would need buffers and a parser for each connection.
//!
//! They have the same fields as hyper's responses.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Poll, ready};

use http::header::{self, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use http_body::Body as _;
use hyper::ext::ReasonPhrase;
use meridian_control_node::http1::writer::{
    self, Outgoing, SMALL, Unsent, set_content_length, write_field,
};
use tokio::io::AsyncWrite;

use crate::downstream::body::Body;
use crate::downstream::connection::Connection;
use crate::downstream::socket::{AtOnce, Watched};
use crate::http::header_value_cache;
use crate::sys::net::Socket;

/// Room for additional fields.
const MORE: usize = 128;

/// Sends the response when it is ready, and interim responses before it. `false`: it was the last
/// one of its connection.
///
/// # Errors
/// If the client has left, or the response broke off. The connection is unusable then.
pub(crate) async fn answer<S: Socket, A: AtOnce>(
    watched: &mut Watched<S, A>,
    connection: &Connection,
    mut answer: Box<A::Answer>,
) -> io::Result<bool> {
    let response = poll_fn(|context| {
        if let Poll::Ready(response) = Pin::new(&mut answer).poll(context) {
            return Poll::Ready(Ok(response));
        }
        ready!(Pin::new(&mut *watched).poll_flush(context))?;
        watched.poll_leaving(context).map(Err)
    });
    let response = response.await?;
    drop(answer);
    let (mut outgoing, length, is_last) = written(response, connection);
    poll_fn(|context| match outgoing.poll_write(watched, context) {
        Poll::Ready(sent) => Poll::Ready(sent.map_err(|unsent| match unsent {
            Unsent::Refused(error) => error,
            Unsent::Body(error) => io::Error::other(error),
        })),
        Poll::Pending => match watched.poll_drain(context) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            _ => watched.poll_leaving(context).map(Err),
        },
    })
    .await?;
    if length.is_some_and(|length| length != outgoing.written()) {
        return Err(io::ErrorKind::InvalidData.into()); // the length of the body is not the announced one
    }
    drop(outgoing); // the request is over
    poll_fn(|context| {
        ready!(Pin::new(&mut *watched).poll_flush(context))?;
        if is_last { Pin::new(&mut *watched).poll_shutdown(context) } else { Poll::Ready(Ok(())) }
    })
    .await?;
    Ok(!is_last)
}

/// The response to an HTTP/1.1 GET without `TE`, as it is sent (RFC 9112 §6.3). Also returns its
/// length, if known, and whether the connection closes after it.
fn written(
    response: Response<Body>,
    connection: &Connection,
) -> (Outgoing<Body>, Option<u64>, bool) {
    let (mut head, mut body) = response.into_parts();
    if let Some(lines) = body.take_head() {
        return ended(lines, &head.headers, body, connection);
    }
    let (status, fields) = (head.status, &mut head.headers);
    let closes = fields.get(header::CONNECTION).is_some_and(|said| said == "close");
    let is_last = closes || connection.is_retiring();
    if is_last && !closes {
        fields.insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    let length = if body.is_end_stream() { Some(0) } else { body.size_hint().exact() };
    match length {
        None => {
            fields.remove(header::CONTENT_LENGTH);
            fields.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        Some(_) if matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) => {}
        Some(length) => set_content_length(fields, length),
    }
    fields.entry(header::DATE).or_insert_with(|| header_value_cache::date(connection.date()));
    let small = length.filter(|length| *length <= SMALL as u64).unwrap_or_default();
    let room = writer::length(fields) + MORE + usize::try_from(small).unwrap_or_default();
    let mut lines = Vec::with_capacity(room);
    let reason = head.extensions.get::<ReasonPhrase>().map(ReasonPhrase::as_bytes);
    let reason = reason.or(status.canonical_reason().map(str::as_bytes)).unwrap_or_default();
    for part in [b"HTTP/1.1 ", status.as_str().as_bytes(), b" ", reason, b"\r\n"] {
        lines.extend_from_slice(part);
    }
    for (name, value) in &head.headers {
        write_field(&mut lines, name, value);
    }
    lines.extend_from_slice(b"\r\n");
    let (whole, chunks) = (length.map(|length| length + lines.len() as u64), length.is_none());
    (Outgoing::new(lines, body, chunks.then(Vec::new)), whole, is_last)
}

/// The same for a head that is written except for `more` fields and its end. Its body has a length.
fn ended(
    mut lines: Vec<u8>,
    more: &HeaderMap,
    body: Body,
    connection: &Connection,
) -> (Outgoing<Body>, Option<u64>, bool) {
    more.iter().for_each(|(name, value)| write_field(&mut lines, name, value));
    let is_last = connection.is_retiring();
    if is_last {
        write_field(&mut lines, &header::CONNECTION, &HeaderValue::from_static("close"));
    }
    lines.extend_from_slice(b"\r\n");
    let whole = body.size_hint().exact().map(|length| length + lines.len() as u64);
    (Outgoing::new(lines, body, None), whole, is_last)
}
