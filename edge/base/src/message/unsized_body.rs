//! Gives a request body without a length one, as nginx does. WSGI and CGI applications read only
//! `Content-Length` bytes, so a chunked body reaches them empty.
//!
//! The body collects in memory, which is moved to a file whenever it is full.
//!
//! # Invariants
//! - A body that does not fit is refused, since such an application would store it empty.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};
use http_body_util::BodyExt as _;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::trailers::is_rpc_stream;
use tokio::task::coop::consume_budget;

use crate::error::{BodyError, UploadLimit};
use crate::message::request_body::RequestBody;
use crate::message::request_body_file::{BodyDisk, BodyFile, FileThenRest};
use crate::message::request_body_memory::{BodyMemory, BodyReservation};

/// Max memory that is reserved ahead of a body, and that it takes before it goes to a file.
const MAX_STEP: usize = 256 << 10;

/// Whether the body is forwarded as it arrives: its client may wait for the response before it
/// continues, or it has trailers, which need chunks.
pub fn is_stream(headers: &HeaderMap) -> bool {
    let value = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    let media_type = value.split(|byte| *byte == b';').next().unwrap_or_default();
    let media_type = &*media_type.trim_ascii().to_ascii_lowercase();
    is_rpc_stream(media_type)
        || media_type == b"text/event-stream"
        || headers.contains_key(header::TRAILER)
}

#[derive(Debug, Clone, Copy)]
pub struct BufferLimits<'a> {
    /// A body up to this size can be sent again.
    pub retry_buffer: u64,
    pub memory: &'a BodyMemory,
    pub disk: &'a BodyDisk,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Buffering {
    Complete,
    /// It fits neither into a file nor into memory.
    Refused(UploadLimit),
}

/// Bytes in memory, with their reservations.
#[derive(Default)]
struct Received {
    bytes: Vec<u8>,
    reserved: usize,
    reservations: Vec<BodyReservation>,
}

impl Received {
    /// Appends `data`, if there is memory.
    fn try_append(&mut self, data: &[u8], memory: &BodyMemory) -> bool {
        let length = self.bytes.len() + data.len();
        if length > self.reserved {
            // The buffer doubles, but its unused pages take no memory.
            let wanted = length.next_power_of_two().min(length.next_multiple_of(MAX_STEP));
            let wanted =
                wanted.min(usize::try_from(memory.limit()).unwrap_or(usize::MAX)).max(length);
            let Some(reserved) = memory.try_reserve((wanted - self.reserved) as u64) else {
                return false;
            };
            self.reservations.push(reserved);
            self.reserved = wanted;
            self.bytes.reserve_exact(length.next_power_of_two() - self.bytes.len());
        }
        self.bytes.extend_from_slice(data);
        true
    }
}

impl AsRef<[u8]> for Received {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The body so far: `file`, then `tail`.
#[derive(Default)]
struct Spool {
    file: BodyFile,
    tail: Received,
    /// Why the file takes no more. The rest stays in memory.
    file_limit: Option<UploadLimit>,
}

impl Spool {
    fn length(&self) -> u64 {
        self.file.length() + self.tail.bytes.len() as u64
    }

    async fn append(&mut self, data: &[u8], limits: BufferLimits<'_>) -> Result<(), UploadLimit> {
        let in_memory = (self.tail.bytes.len() + data.len()) as u64;
        if self.file_limit.is_none() {
            if in_memory <= limits.retry_buffer.max(MAX_STEP as u64)
                && self.tail.try_append(data, limits.memory)
            {
                return Ok(());
            }
            let bytes = [&self.tail.bytes, data].concat().into();
            self.file_limit = self.file.append(bytes, limits.disk).await.err();
        }
        match self.file_limit {
            None => self.tail = Received::default(),
            Some(_) if self.tail.try_append(data, limits.memory) => {}
            // Blame the total if the body would fit with the memory to itself.
            Some(UploadLimit::Share) if in_memory <= limits.memory.limit() => {
                return Err(UploadLimit::Total);
            }
            Some(limit) => return Err(limit),
        }
        Ok(())
    }
}

/// Waits for the end of `request`, for as long as `accept.min_rate` allows.
pub async fn buffer_unsized(
    request: &mut RequestBody,
    limits: BufferLimits<'_>,
) -> Result<Buffering, BodyError> {
    let RequestBody::Client { body, limit, rate, .. } = request else {
        return Ok(Buffering::Complete);
    };
    let mut spool = Spool::default();
    loop {
        rate.set_waiting(true);
        let frame = body.frame().await.transpose().map_err(|_gone| BodyError::ClientGone)?;
        let Some(frame) = frame else { break };
        let data = frame.into_data().unwrap_or_default(); // unannounced trailers are never forwarded
        rate.record_bytes(data.len());
        rate.set_waiting(false);
        if spool.length() + data.len() as u64 > *limit {
            return Err(BodyError::TooLarge(*limit));
        }
        if let Err(limit) = spool.append(&data, limits).await {
            return Ok(Buffering::Refused(limit));
        }
        consume_budget().await;
    }
    rate.set_waiting(false);
    let is_repeatable = spool.file.length() == 0 && spool.length() <= limits.retry_buffer;
    let tail = Bytes::from_owner(spool.tail);
    if is_repeatable {
        *request = RequestBody::Buffered(tail, BodyReservation::default());
    } else {
        rate.mark_as_stream(); // the client is silent while the origin reads
        let whole = FileThenRest::new(spool.file, ClientBody::from_bytes(tail));
        *body = ClientBody::Streamed(whole.boxed());
    }
    Ok(Buffering::Complete)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_streams_are_exempt() {
        for (name, value, want) in [
            (header::CONTENT_TYPE, "application/grpc+json", true),
            (header::CONTENT_TYPE, "application/connect+json", true),
            (header::CONTENT_TYPE, "Text/Event-Stream; charset=utf-8", true),
            (header::TRAILER, "x-sum", true),
            (header::CONTENT_TYPE, "application/x-ndjson", false),
            (header::EXPECT, "100-continue", false),
        ] {
            let headers = HeaderMap::from_iter([(name, HeaderValue::from_static(value))]);
            assert_eq!(is_stream(&headers), want, "{value}");
        }
    }
}
