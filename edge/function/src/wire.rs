//! Messages between an edge and the process of a function, over a socket pair.
//!
//! The edge sends one [`ToWorker`], and the process answers with one [`Turn`]: all that has happened since.
//!
//! Headers are one string of `\nname:value` lines, whose characters are their bytes. Scripts search and edit it as it is.

use std::fmt;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::de::{DeserializeOwned, Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::call::{Call, CallBody, FetchOptions, Reply};

/// Bytes of the length in front of each message.
pub(crate) const HEAD: usize = 4;
/// Max bytes in a chunk of a stream.
pub(crate) const MAX_CHUNK: usize = 64 << 10;
/// A turn ends after the event that makes it larger than this.
pub(crate) const MAX_TURN_BYTES: usize = 1 << 20;
/// How much larger than `functions.body` an event may be.
pub(crate) const MAX_HEAD_BYTES: usize = 4 << 20;
/// More than the numbers and lengths in any task or event.
const FIXED_BYTES: usize = 128;

/// The number that the edge has given to a request.
pub(crate) type Ticket = u32;
/// The number that the process has given to something that a script waits for.
pub(crate) type AskId = u32;

/// From the edge.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToWorker {
    /// The first message.
    Load(Box<Load>),
    /// The process runs these in order until its turn is over, and drops the rest.
    Run(Vec<Task>),
    /// The paused task gets another turn.
    Resume,
    /// It has reached a limit.
    Stop,
}

/// Something that lets a script run until it waits again.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Task {
    /// A request for the function.
    Begin { ticket: Ticket, request: Asked },
    /// What a script waited for.
    Settle { ticket: Ticket, ask: AskId, result: Result<Given, String> },
}

/// What a process needs to load a function.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) file: String,
    pub(crate) source: String,
    pub(crate) env: Vec<(String, String)>,
    pub(crate) limits: WorkerLimits,
}

/// The limits that the process itself observes.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct WorkerLimits {
    pub(crate) turn: Duration,
    pub(crate) memory: usize,
    pub(crate) body: usize,
    pub(crate) lines: usize,
}

/// What a script gets.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Given {
    Reply(Answer),
    Text(Blob),
    Bytes { data: Blob, is_last: bool },
    Nothing,
}

/// A request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Asked {
    pub(crate) method: String,
    pub(crate) url: String,
    pub(crate) headers: String,
    pub(crate) body: Payload,
    pub(crate) cf: Option<String>,
    pub(crate) options: FetchOptions,
}

/// A response.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: String,
    pub(crate) body: Payload,
}

/// See [`crate::call::CacheCall`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CacheWant {
    pub(crate) name: Option<String>,
    pub(crate) url: String,
    pub(crate) headers: String,
    pub(crate) response: Option<Answer>,
    pub(crate) is_delete: bool,
}

/// See [`CallBody`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Payload {
    Empty,
    Bytes(Blob),
    Passed(u32),
    /// Opened by this [`Want::Stream`].
    Stream(AskId),
}

/// From the process: what happened since the last message of the edge.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Turn {
    /// The processor time of this turn.
    pub(crate) took: Duration,
    /// That of the process since its start.
    pub(crate) total: Duration,
    /// The last task has not ended.
    pub(crate) is_paused: bool,
    /// The process should not get further requests: it has stopped a script, or its memory grows.
    pub(crate) is_spent: bool,
    pub(crate) events: Vec<Event>,
}

/// Something that a script has done.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Event {
    /// The code is loaded, or cannot be.
    Loaded(Result<(), Thrown>),
    /// The next task has run for this wall-clock time. Its events follow.
    Task { ticket: Ticket, elapsed: Duration },
    /// A line of the log; the levels are in the order of [`crate::call::Level`].
    Log { level: u8, text: String },
    /// A script waits for something.
    Ask { ticket: Ticket, ask: AskId, want: Want },
    /// It does not any more.
    Withdraw { ticket: Ticket, ask: AskId },
    /// It has cloned a body of the edge.
    ShareBody { ticket: Ticket, number: u32 },
    /// It needs no more chunks from this reader.
    CloseReader { ticket: Ticket, reader: u32 },
    /// The response to a request.
    Answer { ticket: Ticket, answer: Answer },
    /// There is none.
    Fail { ticket: Ticket, fault: Fault },
}

/// An error in the code.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Thrown {
    pub(crate) message: String,
    pub(crate) place: Option<(u32, u32)>,
}

/// What a script can wait for.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Want {
    /// `is_response`: the result goes to the client, and not to the script.
    Fetch {
        request: Box<Asked>,
        is_response: bool,
    },
    Cache(Box<CacheWant>),
    /// All of a body of the edge.
    Body {
        number: u32,
        is_text: bool,
    },
    /// Its next chunk. A new reader begins at the start.
    Chunk {
        number: u32,
        reader: u32,
    },
    /// Opens a body for [`Self::Write`]. The wait ends when its receiver is gone; withdrawing it closes the body.
    Stream,
    Write {
        stream: AskId,
        data: Blob,
        is_last: bool,
    },
    /// A weak timer does not keep its request running after the response.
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

/// Bytes that are copied in one piece.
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
        struct Copied;
        impl Visitor<'_> for Copied {
            type Value = Blob;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Blob, E> {
                Ok(Blob(Bytes::copy_from_slice(bytes)))
            }
        }
        deserializer.deserialize_bytes(Copied)
    }
}

impl Payload {
    fn of(body: &CallBody) -> Self {
        match body {
            CallBody::Empty => Self::Empty,
            CallBody::Bytes(bytes) => Self::Bytes(Blob(bytes.clone())),
            CallBody::Passed(number) => Self::Passed(*number),
            CallBody::Stream(_) => Self::Passed(u32::MAX), // no host sends one: using it fails
        }
    }

    fn size(&self) -> usize {
        if let Self::Bytes(Blob(bytes)) = self { bytes.len() } else { 0 }
    }
}

impl Asked {
    pub(crate) fn of(call: &Call) -> Self {
        Self {
            method: call.method.as_str().to_owned(),
            url: call.url.clone(),
            headers: format_headers(&call.headers),
            body: Payload::of(&call.body),
            cf: call.cf.clone(),
            options: FetchOptions::default(),
        }
    }

    fn size(&self) -> usize {
        let FetchOptions { assigned_headers, cache, .. } = &self.options;
        let texts = [&self.method, &self.url, &self.headers].into_iter();
        let texts = texts.chain(&self.cf).chain(cache).chain(assigned_headers);
        texts.map(|text| text.len() + HEAD).sum::<usize>() + self.body.size()
    }
}

impl Answer {
    pub(crate) fn of(reply: &Reply) -> Self {
        let (headers, body) = (format_headers(&reply.headers), Payload::of(&reply.body));
        Self { status: reply.status.as_u16(), headers, body }
    }

    fn size(&self) -> usize {
        self.headers.len() + self.body.size()
    }
}

impl Task {
    pub(crate) const fn ticket(&self) -> Ticket {
        let (Self::Begin { ticket, .. } | Self::Settle { ticket, .. }) = self;
        *ticket
    }

    pub(crate) fn estimate_size(&self) -> usize {
        let size = match self {
            Self::Begin { request, .. } => request.size(),
            Self::Settle { result, .. } => match result {
                Ok(Given::Reply(answer)) => answer.size(),
                Ok(Given::Text(data) | Given::Bytes { data, .. }) => data.0.len(),
                Ok(Given::Nothing) | Err(_) => 0,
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
            | Self::Ask { ticket, .. }
            | Self::Withdraw { ticket, .. }
            | Self::ShareBody { ticket, .. }
            | Self::CloseReader { ticket, .. }
            | Self::Answer { ticket, .. }
            | Self::Fail { ticket, .. } => Some(*ticket),
        }
    }

    pub(crate) fn estimate_size(&self) -> usize {
        let size = match self {
            Self::Log { text, .. } | Self::Fail { fault: Fault::Threw(text), .. } => text.len(),
            Self::Answer { answer, .. } => answer.size(),
            Self::Ask { want: Want::Fetch { request, .. }, .. } => request.size(),
            Self::Ask { want: Want::Write { data, .. }, .. } => data.0.len(),
            Self::Ask { want: Want::Cache(want), .. } => {
                let texts = [&want.url, &want.headers].into_iter().chain(&want.name);
                texts.map(String::len).chain(want.response.as_ref().map(Answer::size)).sum()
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

/// # Errors
/// If HTTP does not allow one of them.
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

/// A message with its length in front.
///
/// # Errors
/// If it has more than 4 GiB.
pub(crate) fn framed(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut frame = Vec::with_capacity(16 << 10);
    frame.resize(HEAD, 0);
    let mut frame = postcard::to_extend(message, frame).map_err(io::Error::other)?;
    let length = u32::try_from(frame.len() - HEAD).map_err(io::Error::other)?;
    if let Some(head) = frame.first_chunk_mut::<HEAD>() {
        *head = length.to_le_bytes();
    }
    Ok(frame)
}

/// The message in a frame, without its length.
///
/// # Errors
/// If it is no such message.
pub(crate) fn message<T: DeserializeOwned>(frame: &[u8]) -> io::Result<T> {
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
        let answer = Event::Answer { ticket: 7, answer: Answer { status: 200, headers, body } };
        let turn = Turn { events: vec![answer], ..Turn::default() };
        let frame = framed(&turn).unwrap();
        let (head, rest) = frame.split_first_chunk::<HEAD>().unwrap();
        assert_eq!(u32::from_le_bytes(*head) as usize, rest.len());
        let back: Turn = message(rest).unwrap();
        assert_eq!(format!("{back:?}"), format!("{turn:?}"));
        for cut in 0..rest.len() {
            assert!(message::<Turn>(&rest[..cut]).is_err(), "{cut}");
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
