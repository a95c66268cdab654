//! Messages between an edge and the process of a function, over a socket pair.
//!
//! The edge sends one [`ToWorker`], and the process answers with one [`Turn`]: all that happened until the script waits.

use std::fmt;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::de::{DeserializeOwned, Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::call::{CallBody, FetchOptions};

/// Bytes of the length in front of each message.
pub(crate) const HEAD: usize = 4;

/// The number that the edge has given to a request.
pub(crate) type Ticket = u32;
/// The number that the process has given to something that a script waits for.
pub(crate) type AskId = u32;

/// From the edge.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToWorker {
    /// The first message.
    Load(Box<Load>),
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
    pub(crate) start: Duration,
    pub(crate) memory: usize,
    pub(crate) body: usize,
}

/// What a script gets.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Given {
    Reply { status: u16, fields: Vec<Field>, body: Payload },
    Body(Blob),
    Time,
}

/// A request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Asked {
    pub(crate) method: String,
    pub(crate) url: String,
    pub(crate) fields: Vec<Field>,
    pub(crate) body: Payload,
    pub(crate) country: Option<String>,
    pub(crate) options: FetchOptions,
}

/// A header field.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Field(pub(crate) String, pub(crate) Blob);

/// See [`CallBody`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Payload {
    Empty,
    Bytes(Blob),
    Passed(u32),
}

/// From the process: what happened since the last message of the edge.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Turn {
    /// The processor time of this turn.
    pub(crate) took: Duration,
    /// That of the process since its start.
    pub(crate) total: Duration,
    /// The process should not get further requests: it has stopped a script, or its memory grows.
    pub(crate) is_spent: bool,
    pub(crate) events: Vec<Event>,
}

/// Something that a script has done.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Event {
    /// The code is loaded, or cannot be.
    Loaded(Result<(), Thrown>),
    /// A line of the log; the levels are in the order of [`crate::call::Level`].
    Log { ticket: Ticket, level: u8, text: String },
    /// A script waits for something.
    Ask { ticket: Ticket, ask: AskId, want: Want },
    /// It does not any more.
    Withdraw { ticket: Ticket, ask: AskId },
    /// The response to a request.
    Answer { ticket: Ticket, status: u16, fields: Vec<Field>, body: Payload },
    /// There is none.
    Fail { ticket: Ticket, fault: Fault },
}

/// An error in the code.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Thrown {
    pub(crate) message: String,
    pub(crate) place: Option<(u32, u32)>,
}

/// What a script can wait for.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Want {
    Fetch(Asked),
    Body(u32),
    Sleep(Duration),
}

/// Why there is no response.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Fault {
    Threw(String),
    Stopped,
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

impl From<CallBody> for Payload {
    fn from(body: CallBody) -> Self {
        match body {
            CallBody::Empty => Self::Empty,
            CallBody::Bytes(bytes) => Self::Bytes(Blob(bytes)),
            CallBody::Passed(number) => Self::Passed(number),
        }
    }
}

impl From<Payload> for CallBody {
    fn from(body: Payload) -> Self {
        match body {
            Payload::Empty => Self::Empty,
            Payload::Bytes(Blob(bytes)) => Self::Bytes(bytes),
            Payload::Passed(number) => Self::Passed(number),
        }
    }
}

/// `headers` as they cross the border.
pub(crate) fn fields(headers: &HeaderMap) -> Vec<Field> {
    let blob = |value: &HeaderValue| Blob(Bytes::copy_from_slice(value.as_bytes()));
    headers.iter().map(|(name, value)| Field(name.as_str().to_owned(), blob(value))).collect()
}

/// `None`: these are no fields of HTTP.
pub(crate) fn headers(fields: Vec<Field>) -> Option<HeaderMap> {
    let mut headers = HeaderMap::with_capacity(fields.len());
    for Field(name, Blob(value)) in fields {
        let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
        headers.try_append(name, HeaderValue::from_maybe_shared(value).ok()?).ok()?;
    }
    Some(headers)
}

/// A message with its length in front.
///
/// # Errors
/// If it has more than 4 GiB.
pub(crate) fn framed(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut frame = postcard::to_extend(message, vec![0; HEAD]).map_err(io::Error::other)?;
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
        let fields = vec![Field("x-a".to_owned(), Blob("é".into()))];
        let answer = Event::Answer {
            ticket: 7,
            status: 200,
            fields,
            body: Payload::Bytes(Blob("a".into())),
        };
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
    fn only_fields_of_http_become_headers() {
        let one =
            |name: &str, value: &'static str| vec![Field(name.to_owned(), Blob(value.into()))];
        assert_eq!(headers(one("x-a", "b")).unwrap()["x-a"], "b");
        assert!(headers(one("x a", "b")).is_none() && headers(one("x-a", "b\r\nc: d")).is_none());
    }
}
