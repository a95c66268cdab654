//! Messages between an edge and the process of a function, over a socket pair.
//!
//! The edge sends one [`ToWorker`], and the process replies with one [`Turn`], which contains all
//! events since its previous reply.
//!
//! Headers are one string of `\nname:value` lines, with one character per byte. Scripts search and
//! edit that string directly.

use std::fmt;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::de::{DeserializeOwned, Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::call::{FetchOptions, FunctionBody, FunctionRequest, FunctionResponse};

/// Bytes of the length prefix of each message.
pub(crate) const PREFIX_LEN: usize = 4;
/// Max bytes in a chunk of a stream.
pub(crate) const MAX_CHUNK: usize = 64 << 10;
/// A `Turn` is sent early once its events exceed this many bytes.
pub(crate) const MAX_TURN_BYTES: usize = 1 << 20;
/// How much larger than `functions.body` an event may be.
pub(crate) const MAX_HEAD_BYTES: usize = 4 << 20;
/// An upper bound of the bytes for numbers and lengths in any task or event.
const FIXED_BYTES: usize = 128;

/// The id that the edge has assigned to a request.
pub(crate) type Ticket = u32;
/// The id that the process has assigned to an operation that a script waits for.
pub(crate) type OpId = u32;

/// A message from the edge.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToWorker {
    /// The first message.
    Load(Box<Load>),
    /// The process runs these tasks in order until its time slice is over, and drops the rest.
    Run(Vec<Task>),
    /// Gives the paused task another time slice.
    Resume,
    /// The paused task has reached a limit and must stop.
    Stop,
}

/// An input that runs a script until it waits again.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Task {
    /// A request for the function.
    Begin { ticket: Ticket, request: WireRequest },
    /// The result of an operation that a script waits for.
    Settle { ticket: Ticket, op_id: OpId, result: Result<OpOutput, String> },
    /// Runs the callbacks that were held back for this request.
    Resume { ticket: Ticket },
}

/// The code, environment and limits of the function to load.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) file: String,
    pub(crate) source: String,
    pub(crate) env: Vec<(String, String)>,
    pub(crate) limits: WorkerLimits,
}

/// The limits that the process enforces itself.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct WorkerLimits {
    pub(crate) turn: Duration,
    pub(crate) memory: usize,
    pub(crate) body: usize,
    pub(crate) lines: usize,
}

/// The result of an operation.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum OpOutput {
    Reply(WireResponse),
    Text(Blob),
    Bytes { data: Blob, is_last: bool },
    Nothing,
}

/// A request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WireRequest {
    pub(crate) method: String,
    pub(crate) url: String,
    pub(crate) headers: String,
    pub(crate) body: Payload,
    pub(crate) cf: Option<String>,
    pub(crate) options: FetchOptions,
}

/// A response.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WireResponse {
    pub(crate) status: u16,
    pub(crate) headers: String,
    pub(crate) body: Payload,
}

/// See [`crate::call::CacheCall`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WireCacheCall {
    pub(crate) name: Option<String>,
    pub(crate) url: String,
    pub(crate) headers: String,
    pub(crate) response: Option<WireResponse>,
    pub(crate) is_delete: bool,
}

/// See [`FunctionBody`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Payload {
    Empty,
    Bytes(Blob),
    Passed(u32),
    /// A streamed body, identified by the [`Operation::Stream`] that opened it.
    Stream(OpId),
}

/// A message from the process: the events since the edge's last message.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Turn {
    /// CPU time used since the previous `Turn`.
    pub(crate) cpu_time: Duration,
    /// The CPU time of the process since its start.
    pub(crate) total_cpu_time: Duration,
    /// The last task has not ended.
    pub(crate) is_paused: bool,
    /// The process should not get further requests: it has stopped a script, or its memory use has
    /// grown too much.
    pub(crate) is_retiring: bool,
    pub(crate) events: Vec<Event>,
}

/// An event in the worker process, reported to the edge.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Event {
    /// The result of loading the code.
    Loaded(Result<(), ThrownError>),
    /// A task ran for this wall-clock time. Its events follow.
    Task { ticket: Ticket, elapsed: Duration },
    /// A line of the log; the levels are in the order of [`crate::call::LogLevel`].
    Log { level: u8, text: String },
    /// A script has started an operation.
    StartOp { ticket: Ticket, op_id: OpId, operation: Operation },
    /// A script has cancelled an operation.
    CancelOp { ticket: Ticket, op_id: OpId },
    /// Another request has settled a promise that this one awaits. The answer is a [`Task::Resume`].
    Resume { ticket: Ticket },
    /// A script has cloned a body that the edge holds.
    ShareBody { ticket: Ticket, number: u32 },
    /// A script needs no more chunks from this reader.
    CloseReader { ticket: Ticket, reader: u32 },
    /// The response to a request.
    Respond { ticket: Ticket, response: WireResponse },
    /// The request has failed without a response.
    Fail { ticket: Ticket, fault: Fault },
}

/// An error in the code.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ThrownError {
    pub(crate) message: String,
    pub(crate) position: Option<(u32, u32)>,
}

/// An asynchronous operation that a script can wait for.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// A subrequest. With `is_response`, its result goes straight to the client instead of the
    /// script.
    Fetch {
        request: Box<WireRequest>,
        is_response: bool,
    },
    Cache(Box<WireCacheCall>),
    /// Reads an entire body that the edge holds.
    Body {
        number: u32,
        is_text: bool,
    },
    /// Reads the next chunk of a body that the edge holds. A new reader begins at the start.
    Chunk {
        number: u32,
        reader: u32,
    },
    /// Opens a body for [`Self::Write`]. Completes when the receiver is dropped; cancelling the
    /// operation closes the body.
    Stream,
    Write {
        stream: OpId,
        data: Blob,
        is_last: bool,
    },
    /// A timer. A weak one does not keep its request running after the response.
    Sleep {
        time: Duration,
        is_weak: bool,
    },
}

/// Why there is no response.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Fault {
    Threw(String),
    Memory,
}

/// Bytes that are serialised as one block.
#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) struct Blob(pub(crate) Bytes);

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct BlobVisitor;
        impl Visitor<'_> for BlobVisitor {
            type Value = Blob;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Blob, E> {
                Ok(Blob(Bytes::copy_from_slice(bytes)))
            }
        }
        deserializer.deserialize_bytes(BlobVisitor)
    }
}

impl Payload {
    fn from_body(body: &FunctionBody) -> Self {
        match body {
            FunctionBody::Empty => Self::Empty,
            FunctionBody::Bytes(bytes) => Self::Bytes(Blob(bytes.clone())),
            FunctionBody::Handle(number) => Self::Passed(*number),
            FunctionBody::Stream(_) => Self::Passed(u32::MAX), // no host sends one: using it fails
        }
    }

    fn size(&self) -> usize {
        if let Self::Bytes(Blob(bytes)) = self { bytes.len() } else { 0 }
    }
}

impl WireRequest {
    pub(crate) fn from_request(call: &FunctionRequest) -> Self {
        Self {
            method: call.method.as_str().to_owned(),
            url: call.url.clone(),
            headers: format_headers(&call.headers),
            body: Payload::from_body(&call.body),
            cf: call.cf.clone(),
            options: FetchOptions::default(),
        }
    }

    fn size(&self) -> usize {
        let FetchOptions { assigned_headers, cache, .. } = &self.options;
        let texts = [&self.method, &self.url, &self.headers].into_iter();
        let texts = texts.chain(&self.cf).chain(cache).chain(assigned_headers);
        texts.map(|text| text.len() + PREFIX_LEN).sum::<usize>() + self.body.size()
    }
}

impl WireResponse {
    pub(crate) fn from_response(reply: &FunctionResponse) -> Self {
        let headers = format_headers(&reply.headers);
        let body = Payload::from_body(&reply.body);
        Self { status: reply.status.as_u16(), headers, body }
    }

    fn size(&self) -> usize {
        self.headers.len() + self.body.size()
    }
}

impl Task {
    pub(crate) const fn ticket(&self) -> Ticket {
        let (Self::Begin { ticket, .. } | Self::Settle { ticket, .. } | Self::Resume { ticket }) =
            self;
        *ticket
    }

    pub(crate) fn estimate_size(&self) -> usize {
        let size = match self {
            Self::Begin { request, .. } => request.size(),
            Self::Resume { .. } => 0,
            Self::Settle { result, .. } => match result {
                Ok(OpOutput::Reply(response)) => response.size(),
                Ok(OpOutput::Text(data) | OpOutput::Bytes { data, .. }) => data.0.len(),
                Ok(OpOutput::Nothing) | Err(_) => 0,
            },
        };
        size + FIXED_BYTES
    }
}

impl Turn {
    pub(crate) fn list_task_times(&self) -> impl Iterator<Item = Duration> {
        self.events.iter().filter_map(|event| match event {
            Event::Task { elapsed, .. } => Some(*elapsed),
            _ => None,
        })
    }

    pub(crate) fn count_tasks(&self) -> usize {
        self.list_task_times().count()
    }
}

impl Event {
    pub(crate) const fn ticket(&self) -> Option<Ticket> {
        match self {
            Self::Loaded(_) | Self::Log { .. } => None,
            Self::Task { ticket, .. }
            | Self::StartOp { ticket, .. }
            | Self::CancelOp { ticket, .. }
            | Self::Resume { ticket }
            | Self::ShareBody { ticket, .. }
            | Self::CloseReader { ticket, .. }
            | Self::Respond { ticket, .. }
            | Self::Fail { ticket, .. } => Some(*ticket),
        }
    }

    pub(crate) fn estimate_size(&self) -> usize {
        let size = match self {
            Self::Log { text, .. } | Self::Fail { fault: Fault::Threw(text), .. } => text.len(),
            Self::Respond { response, .. } => response.size(),
            Self::StartOp { operation: Operation::Fetch { request, .. }, .. } => request.size(),
            Self::StartOp { operation: Operation::Write { data, .. }, .. } => data.0.len(),
            Self::StartOp { operation: Operation::Cache(operation), .. } => {
                let texts = [&operation.url, &operation.headers].into_iter().chain(&operation.name);
                texts
                    .map(String::len)
                    .chain(operation.response.as_ref().map(WireResponse::size))
                    .sum()
            }
            _ => 0,
        };
        size + FIXED_BYTES
    }
}

fn format_headers(headers: &HeaderMap) -> String {
    let mut bytes = Vec::with_capacity(headers.len() * 48);
    for (name, value) in headers {
        bytes.push(b'\n');
        bytes.extend_from_slice(name.as_ref());
        bytes.push(b':');
        bytes.extend_from_slice(value.as_bytes());
    }
    match bytes.is_ascii() {
        true => String::from_utf8(bytes).unwrap_or_default(),
        false => bytes.into_iter().map(char::from).collect(),
    }
}

/// Parses headers from their `\nname:value` wire format.
///
/// # Errors
/// If a header is invalid in HTTP.
pub(crate) fn parse_headers(text: String) -> Result<HeaderMap, String> {
    let bytes: Bytes = match text.is_ascii() {
        true => text.into(),
        false => text.chars().map(|one| u8::try_from(one).unwrap_or(0)).collect(),
    };
    let mut headers = HeaderMap::with_capacity(12);
    let mut starts = memchr::memchr_iter(b'\n', &bytes).peekable();
    while let Some(start) = starts.next() {
        let line = bytes.get(start + 1..starts.peek().map_or(bytes.len(), |end| *end));
        let mut parts = line.unwrap_or_default().splitn(2, |byte| *byte == b':');
        let name = HeaderName::from_bytes(parts.next().unwrap_or_default());
        let name = name.map_err(|error| error.to_string())?;
        let value = bytes.slice_ref(parts.next().unwrap_or_default());
        let value = HeaderValue::from_maybe_shared(value)
            .map_err(|_invalid| format!("the header {name} contains a control character"))?;
        headers.try_append(name, value).map_err(|_full| "there are too many headers")?;
    }
    Ok(headers)
}

/// Encodes a message with its length prefix.
///
/// # Errors
/// If it is larger than 4 GiB.
pub(crate) fn encode_frame(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut frame = Vec::with_capacity(16 << 10);
    frame.resize(PREFIX_LEN, 0);
    postcard::to_extend(message, &mut frame).map_err(io::Error::other)?;
    let length = u32::try_from(frame.len() - PREFIX_LEN).map_err(io::Error::other)?;
    if let Some(prefix) = frame.first_chunk_mut::<PREFIX_LEN>() {
        *prefix = length.to_le_bytes();
    }
    Ok(frame)
}

/// Decodes a frame without its length prefix.
///
/// # Errors
/// If it is not a valid message of this type.
pub(crate) fn decode_frame<T: DeserializeOwned>(frame: &[u8]) -> io::Result<T> {
    match postcard::take_from_bytes(frame) {
        Ok((message, [])) => Ok(message),
        Ok(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "message too large")),
        Err(error) => Err(io::Error::new(io::ErrorKind::InvalidData, error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_come_back() {
        let (headers, body) = ("\nx-a:é".to_owned(), Payload::Bytes(Blob("a".into())));
        let answer =
            Event::Respond { ticket: 7, response: WireResponse { status: 200, headers, body } };
        let turn = Turn { events: vec![answer], ..Turn::default() };
        let frame = encode_frame(&turn).unwrap();
        let (head, rest) = frame.split_first_chunk::<PREFIX_LEN>().unwrap();
        assert_eq!(u32::from_le_bytes(*head) as usize, rest.len());
        let back: Turn = decode_frame(rest).unwrap();
        assert_eq!(format!("{back:?}"), format!("{turn:?}"));
        for cut in 0..rest.len() {
            assert!(decode_frame::<Turn>(&rest[..cut]).is_err(), "{cut}");
        }
    }

    #[test]
    fn header_values_keep_their_bytes() {
        let values = [&b"a: b"[..], b"", "é€".as_bytes(), &[0x80, 0xff, b'x']];
        let headers = values.map(|value| (http::header::LINK, value.try_into().unwrap()));
        let headers = HeaderMap::from_iter(headers);
        assert_eq!(parse_headers(format_headers(&headers)), Ok(headers));
    }

    #[test]
    fn invalid_headers_are_rejected() {
        for text in ["\nx a:b", "\nx-a:b\r", "\nx-a:€", "\n\nx-a:b"] {
            assert!(parse_headers(text.to_owned()).is_err(), "{text:?}");
        }
    }
}
