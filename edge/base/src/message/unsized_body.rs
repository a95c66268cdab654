//! Gives a small request body without a length one. WSGI and CGI applications read only
//! `Content-Length` bytes, so a chunked body reaches them empty.
//!
//! Such a body may also be a stream, whose client waits for the response before it continues. Only
//! its headers and its timing distinguish the two.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};
use http_body_util::BodyExt as _;
use meridian_edge_http::client_body::expects_continue;
use meridian_edge_http::trailers::is_rpc_stream;
use tokio::task::coop::consume_budget;
use tokio::time::sleep;

use crate::error::BodyError;
use crate::message::request_body::RequestBody;
use crate::message::request_body_memory::{BodyMemory, BodyReservation};

/// For a body that is rarely a stream: several round trips, or a retransmission.
const LONG_WAIT: Duration = Duration::from_secs(2);
/// For any other: enough for a client that writes its body without a pause.
const SHORT_WAIT: Duration = Duration::from_millis(200);
/// Waits have steps, so that a stall of the edge does not use up the client's time.
const WAIT_STEPS: u32 = 10;
/// Max memory that is reserved ahead of a body.
const MAX_STEP: usize = 256 << 10;

/// How long to wait for the end of the body. `None`: it is forwarded at once.
pub fn choose_wait(headers: &HeaderMap, buffer_uploads: bool) -> Option<Duration> {
    let value = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    let media_type = value.split(|byte| *byte == b';').next().unwrap_or_default();
    let media_type = &*media_type.trim_ascii().to_ascii_lowercase();
    let is_stream = is_rpc_stream(media_type) || media_type == b"text/event-stream";
    // Trailers need chunks.
    if is_stream || headers.contains_key(header::TRAILER) {
        return None;
    }
    if buffer_uploads
        || matches!(media_type, b"application/x-www-form-urlencoded" | b"multipart/form-data")
    {
        return Some(Duration::MAX); // `accept.min_rate` limits it, as for a body with a length
    }
    let endings = ["/json", "+json", "/xml", "+xml"];
    let is_document = endings.iter().any(|ending| media_type.ends_with(ending.as_bytes()));
    Some(if is_document || expects_continue(headers) { LONG_WAIT } else { SHORT_WAIT })
}

#[derive(Debug, PartialEq, Eq)]
pub enum Buffering {
    Complete,
    /// The body is too large or too slow.
    Streamed,
    /// It is streamed because `accept.body_memory` is used up.
    OutOfMemory,
}

/// The bytes so far, with their memory.
#[derive(Default)]
struct Received {
    bytes: Vec<u8>,
    reserved: usize,
    reservations: Vec<BodyReservation>,
}

impl Received {
    /// Makes room for `length` bytes in all, if there is memory.
    fn try_grow(&mut self, length: usize, memory: &BodyMemory) -> bool {
        if length <= self.reserved {
            return true;
        }
        // The buffer doubles, but its unused pages take no memory.
        let wanted = length.next_power_of_two().min(length.next_multiple_of(MAX_STEP));
        let wanted = wanted.min(usize::try_from(memory.limit()).unwrap_or(usize::MAX)).max(length);
        let Some(reserved) = memory.try_reserve((wanted - self.reserved) as u64) else {
            return false;
        };
        self.reservations.push(reserved);
        self.reserved = wanted;
        self.bytes.reserve_exact(length.next_power_of_two() - self.bytes.len());
        true
    }
}

impl AsRef<[u8]> for Received {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Buffers `request` if it ends within `max` bytes and `wait`. Otherwise it stays a stream, with
/// all its bytes.
pub async fn buffer_unsized(
    request: &mut RequestBody,
    max: u64,
    wait: Duration,
    memory: &BodyMemory,
) -> Result<Buffering, BodyError> {
    let RequestBody::Client { body, limit, rate, .. } = request else {
        return Ok(Buffering::Complete);
    };
    let mut received = Received::default();
    let mut timer = pin!(sleep_in_steps(wait));
    rate.set_waiting(true);
    let outcome = loop {
        let frame = tokio::select! {
            biased;
            () = &mut timer => break Buffering::Streamed,
            frame = body.frame() => frame.transpose().map_err(|_gone| BodyError::ClientGone)?,
        };
        let Some(frame) = frame else { break Buffering::Complete };
        let data = frame.into_data().unwrap_or_default(); // unannounced trailers are never forwarded
        rate.record_bytes(data.len());
        let length = received.bytes.len() + data.len();
        if length as u64 > *limit {
            return Err(BodyError::TooLarge(*limit));
        }
        if length as u64 > max {
            body.unread(data);
            break Buffering::Streamed;
        }
        if !received.try_grow(length, memory) {
            body.unread(data);
            break Buffering::OutOfMemory;
        }
        received.bytes.extend_from_slice(&data);
        consume_budget().await;
    };
    rate.set_waiting(false);
    let bytes = Bytes::from_owner(received);
    if outcome == Buffering::Complete {
        *request = RequestBody::Buffered(bytes, BodyReservation::default());
    } else {
        body.unread(bytes);
    }
    Ok(outcome)
}

async fn sleep_in_steps(time: Duration) {
    if time == Duration::MAX {
        return pending().await;
    }
    for _ in 0..WAIT_STEPS {
        sleep(time / WAIT_STEPS).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_streams_do_not_wait() {
        for (name, value, want) in [
            (header::CONTENT_TYPE, "application/grpc+json", None),
            (header::CONTENT_TYPE, "application/connect+json", None),
            (header::TRAILER, "x-sum", None),
            (header::CONTENT_TYPE, "application/x-ndjson", Some(SHORT_WAIT)),
            (header::CONTENT_TYPE, "Application/JSON; charset=utf-8", Some(LONG_WAIT)),
            (header::EXPECT, "100-continue", Some(LONG_WAIT)),
            (header::CONTENT_TYPE, "multipart/form-data; boundary=a", Some(Duration::MAX)),
        ] {
            let headers = HeaderMap::from_iter([(name, HeaderValue::from_static(value))]);
            assert_eq!(choose_wait(&headers, false), want, "{value}");
            assert_eq!(choose_wait(&headers, true), want.and(Some(Duration::MAX)), "{value}");
        }
    }
}
