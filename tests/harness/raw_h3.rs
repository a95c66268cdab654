//! HTTP/3 frames with arbitrary content, and the fate of their streams.
//!
//! Writes every field as a literal without Huffman coding (RFC 9204 §4.5.6). Of answers it reads only what tests
//! need: statuses of the static table, and data.

use quinn::{Connection, ConnectionError, Endpoint, ReadError, RecvStream, SendStream, VarInt};
use tokio::time::timeout;

use crate::http3::connect;
use crate::wait::{PATIENCE, scaled};

/// More than any answer has that is read here.
const MAX_RESPONSE: usize = 1 << 20;

/// The fate of a request, or of its connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fate {
    /// Status and body.
    Answered(u16, Vec<u8>),
    /// The stream was reset with this code.
    Reset(u64),
    /// The connection was closed with this code.
    Closed(u64),
}

/// A raw connection over HTTP/3.
#[derive(Debug)]
pub struct RawH3 {
    /// The connection below HTTP.
    pub quic: Connection,
    _endpoint: Endpoint,
    _control: Option<SendStream>,
}

/// A number of QUIC (RFC 9000 §16), in four bytes.
pub fn number(number: u32) -> [u8; 4] {
    (number | 0x8000_0000).to_be_bytes()
}

/// A frame.
pub fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    [&[kind][..], &number(u32::try_from(payload.len()).unwrap()), payload].concat()
}

/// The encoded fields of a head. Names and values must be shorter than 127 bytes.
pub fn section(fields: &[(&[u8], &[u8])]) -> Vec<u8> {
    let mut section = vec![0, 0];
    for (name, value) in fields {
        let length = |text: &[u8]| u8::try_from(text.len()).ok().filter(|length| *length < 127);
        match length(name).unwrap() {
            short @ 0..7 => section.push(0x20 | short),
            long => section.extend([0x27, long - 7]),
        }
        section.extend(*name);
        section.push(length(value).unwrap());
        section.extend(*value);
    }
    section
}

impl RawH3 {
    /// Connects, and opens the control stream with empty settings.
    pub async fn connect(url: &str, name: &str) -> Self {
        let mut client = Self::silent(url, name).await;
        let mut control = client.quic.open_uni().await.unwrap();
        control.write_all(&[0, 4, 0]).await.unwrap();
        client._control = Some(control);
        client
    }

    /// Connects, and sends nothing.
    pub async fn silent(url: &str, name: &str) -> Self {
        let (endpoint, quic) = connect(url, name).await.unwrap();
        Self { quic, _endpoint: endpoint, _control: None }
    }

    /// Sends a request with any fields, and waits for its fate.
    pub async fn request(&self, fields: &[(&[u8], &[u8])], data: Option<&[u8]>) -> Fate {
        let mut bytes = frame(1, &section(fields));
        if let Some(data) = data {
            bytes.extend(frame(0, data));
        }
        self.exchange(&bytes, true).await
    }

    /// Sends these bytes on a new stream, with its end if it `ends`, and waits for its fate.
    pub async fn exchange(&self, bytes: &[u8], ends: bool) -> Fate {
        let (mut to, mut from) = self.quic.open_bi().await.unwrap();
        drop(to.write_all(bytes).await); // the edge may have refused it
        if ends {
            drop(to.finish());
        }
        self.fate(&mut from).await
    }

    /// Waits for the end of an answer.
    pub async fn fate(&self, from: &mut RecvStream) -> Fate {
        let mut answer = Vec::new();
        let read = async {
            while let Some(chunk) = from.read_chunk(MAX_RESPONSE, true).await? {
                answer.extend_from_slice(&chunk.bytes);
            }
            Ok(())
        };
        match timeout(scaled(PATIENCE), read).await.expect("an answer, a reset or an end") {
            Ok(()) => answered(&answer),
            Err(ReadError::Reset(code)) => Fate::Reset(code.into_inner()),
            Err(_) => self.end().await,
        }
    }

    /// Waits for the end of the connection.
    pub async fn end(&self) -> Fate {
        match timeout(scaled(PATIENCE), self.quic.closed())
            .await
            .expect("the end of the connection")
        {
            ConnectionError::ApplicationClosed(close) => {
                Fate::Closed(VarInt::into_inner(close.error_code))
            }
            other => panic!("not an end as HTTP/3 has it: {other:?}"),
        }
    }
}

/// Status and content of an answer.
fn answered(mut answer: &[u8]) -> Fate {
    let (mut status, mut body) = (0, Vec::new());
    while let [kind, rest @ ..] = answer {
        let length = 1 << (rest.first().unwrap() >> 6);
        let (size, rest) = rest.split_at(length);
        let size = size.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
        let (payload, rest) = rest.split_at(size & (usize::MAX >> (66 - 8 * length)));
        match kind {
            1 if status == 0 => status = known(payload.get(2..).unwrap()),
            0 => body.extend_from_slice(payload),
            _ => {}
        }
        answer = rest;
    }
    Fate::Answered(status, body)
}

/// The status in the first line of a head (RFC 9204, Appendix A), or 0.
fn known(line: &[u8]) -> u16 {
    let rest = match line {
        [0xff, rest, ..] => rest,
        [0x5f, 9, 3, digits @ ..] => {
            return digits
                .get(..3)
                .and_then(|text| str::from_utf8(text).ok()?.parse().ok())
                .unwrap();
        }
        [0x5f, 9, 0x83, 0x69, 0x90, 0xff, ..] => return 431, // in Huffman code
        [0xd9, ..] => return 200,
        [0xda, ..] => return 304,
        [0xdb, ..] => return 404,
        [0xdc, ..] => return 503,
        _ => return 0,
    };
    *[100, 204, 206, 302, 400, 403, 421, 425, 500].get(usize::from(*rest)).unwrap_or(&0)
}
