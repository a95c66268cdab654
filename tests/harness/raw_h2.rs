//! HTTP/2 frames with arbitrary fields, and the fate of their streams.
//!
//! Of answers [`RawH2::outcome`] reads only what most tests need: indexed statuses, data and resets.
//! [`RawH2::read_response`] reads all of them, in the form that [`RawClient`](crate::raw_client::RawClient) has.

use std::time::Duration;

use meridian_control_tls::config::H2;
use tokio::io::{AsyncReadExt, AsyncWriteExt, split};
use tokio::time::timeout;

use crate::hpack;
use crate::raw_client::{RawEvent, RawResponse};
use crate::tls::{self, Stream};
use crate::wait::{WAIT_TIMEOUT, scaled};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const ACK: u8 = 1;
/// `PROTOCOL_ERROR` (RFC 9113 §7).
const PROTOCOL_ERROR: u32 = 1;

/// How a stream ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum H2Outcome {
    /// Status and body; statuses outside HPACK's static table are 0.
    Response(u16, Vec<u8>),
    /// It was reset.
    Reset,
    /// The connection ended.
    Closed,
}

/// What came on a stream until its end.
#[derive(Debug, Default)]
struct Came {
    /// Encoded heads: the final one may follow interim ones, and trailers may follow it.
    heads: Vec<Vec<u8>>,
    body: Vec<u8>,
}

/// How a stream has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Whole,
    /// It was reset with this code.
    Reset(u32),
    /// The connection ended, with this code if the server sent one.
    Gone(Option<u32>),
}

/// A received frame.
#[derive(Debug)]
pub struct Frame {
    /// Its type.
    pub kind: u8,
    /// Its flags.
    pub flags: u8,
    /// Its stream ID.
    pub id: u32,
    /// Its payload.
    pub payload: Vec<u8>,
}

/// A raw connection over HTTP/2.
#[derive(Debug)]
pub struct RawH2 {
    stream: Box<dyn Stream>,
}

impl RawH2 {
    /// Connects with prior knowledge, and sends `settings` unchanged (RFC 9113 §6.5.1).
    pub async fn connect(url: &str, settings: &[u8]) -> Self {
        let mut stream = tls::connect(url, &[H2]).await.unwrap();
        stream.write_all(PREFACE).await.unwrap();
        let mut client = Self { stream };
        client.send_frame(SETTINGS, 0, 0, settings).await;
        client
    }

    /// Sends a frame; the server may have closed the connection.
    pub async fn send_frame(&mut self, kind: u8, flags: u8, id: u32, payload: &[u8]) {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        let mut bytes = length.get(1..).unwrap().to_vec();
        bytes.extend([kind, flags]);
        bytes.extend(id.to_be_bytes());
        bytes.extend(payload);
        drop(self.stream.write_all(&bytes).await);
        drop(self.stream.flush().await);
    }

    /// Reads the next frame; `None` if the connection has ended.
    pub async fn read_frame(&mut self) -> Option<Frame> {
        let mut head = [0; 9];
        self.stream.read_exact(&mut head).await.ok()?;
        let [a, b, c, kind, flags, w, x, y, z] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.stream.read_exact(&mut payload).await.ok()?;
        Some(Frame { kind, flags, id: u32::from_be_bytes([w, x, y, z]), payload })
    }

    /// Opens a stream with arbitrary headers, which must fit into one frame.
    pub async fn open_stream(&mut self, id: u32, fields: &[(&[u8], &[u8])], ends: bool) {
        let mut block = Vec::new();
        for (name, value) in fields {
            hpack::encode_header(&mut block, name, value);
        }
        let flags = if ends { END_HEADERS | END_STREAM } else { END_HEADERS };
        self.send_frame(HEADERS, flags, id, &block).await;
    }

    /// Sends data on a stream.
    pub async fn send_data(&mut self, id: u32, bytes: &[u8], ends: bool) {
        self.send_frame(DATA, if ends { END_STREAM } else { 0 }, id, bytes).await;
    }

    /// Cancels a stream without an error (RFC 9113 §8.1).
    pub async fn reset(&mut self, id: u32) {
        self.send_frame(RST_STREAM, 0, id, &[0; 4]).await;
    }

    /// Sends a ping (RFC 9113 §6.7).
    pub async fn ping(&mut self) {
        self.send_frame(PING, 0, 0, &[0; 8]).await;
    }

    /// Sends pings as fast as the server reads them, and returns how many it acknowledges: the
    /// first `min`, and those in `time` after them.
    pub async fn ping_for(&mut self, min: usize, time: Duration) -> usize {
        let (mut answers, mut pings) = split(&mut self.stream);
        let ping = [0, 0, 8, PING, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];
        let (many, mut answered) = (ping.repeat(1_000), 0);
        let mut some = vec![0; many.len()];
        let reading = async {
            let mut first = vec![0; min * ping.len()];
            let read = timeout(scaled(WAIT_TIMEOUT), answers.read_exact(&mut first)).await;
            answered = read.expect("answers to pings").expect("an open connection");
            let more = async {
                while let Ok(read @ 1..) = answers.read(&mut some).await {
                    answered += read;
                }
            };
            drop(timeout(time, more).await);
        };
        let pinging = async { while pings.write_all(&many).await.is_ok() {} };
        tokio::select! {
            () = reading => {}
            () = pinging => {}
        }
        answered / ping.len()
    }

    /// Waits for the head of a response.
    pub async fn wait_for_head(&mut self, id: u32) {
        let begun = async {
            loop {
                let frame = self.read_frame().await.expect("an open connection");
                if frame.kind == HEADERS && frame.id == id {
                    return;
                }
            }
        };
        timeout(scaled(WAIT_TIMEOUT), begun).await.expect("the head of an answer");
    }

    /// Waits for the end of a stream.
    pub async fn outcome(&mut self, id: u32) -> H2Outcome {
        let (came, end) = self.whole(id).await;
        let first = came.heads.last().and_then(|head| head.first()).copied();
        match end {
            End::Whole => H2Outcome::Response(known(first.unwrap_or_default()), came.body),
            End::Reset(_) => H2Outcome::Reset,
            End::Gone(_) => H2Outcome::Closed,
        }
    }

    /// Reads the response on a stream; the connection must have sent [`hpack::NO_DYNAMIC_TABLE`]. A
    /// malformed request is reset, or ends the connection (RFC 9113 §8.1.1): that is returned as a
    /// 400, as in HTTP/1.1.
    pub async fn read_response(&mut self, id: u32) -> RawEvent {
        let (came, end) = self.whole(id).await;
        let heads = came.heads.iter().map(|head| hpack::decode_headers(head));
        let answered = heads.map(|fields| {
            let (_, status) = fields.first().filter(|field| field.0 == ":status").unwrap();
            let lines = fields.iter().skip(1).map(|(name, value)| format!("{name}: {value}\r\n"));
            let head = format!("HTTP/2 {status}\r\n{}\r\n", lines.collect::<String>());
            (status.parse::<u16>().unwrap(), head)
        });
        let answered = answered.into_iter().find(|(status, _)| *status >= 200);
        match (answered, end) {
            (Some((status, head)), End::Whole) => {
                RawEvent::Response(RawResponse { status, head, body: came.body })
            }
            (None, End::Reset(PROTOCOL_ERROR) | End::Gone(Some(PROTOCOL_ERROR))) => {
                RawEvent::Response(RawResponse {
                    status: 400,
                    head: String::new(),
                    body: Vec::new(),
                })
            }
            (answered, _) => {
                let head = answered.map(|(_, head)| head).unwrap_or_default();
                RawEvent::End([head.as_bytes(), &came.body].concat())
            }
        }
    }

    async fn whole(&mut self, id: u32) -> (Came, End) {
        let mut came = Came::default();
        let end = timeout(scaled(WAIT_TIMEOUT), self.read(id, &mut came)).await;
        (came, end.expect("an answer, a reset or an end"))
    }

    async fn read(&mut self, id: u32, came: &mut Came) -> End {
        loop {
            let Some(Frame { kind, flags, id: stream, payload }) = self.read_frame().await else {
                return End::Gone(None);
            };
            let code = |from| payload.get(from..from + 4).map(|code| code.try_into().unwrap());
            let code = |from| code(from).map(u32::from_be_bytes);
            let is_own = stream == id;
            match kind {
                SETTINGS if flags & ACK == 0 => self.send_frame(SETTINGS, ACK, 0, &[]).await,
                GOAWAY if code(4) != Some(0) => return End::Gone(code(4)),
                RST_STREAM if is_own => return End::Reset(code(0).unwrap_or_default()),
                HEADERS if is_own => came.heads.push(payload),
                DATA if is_own => came.body.extend(payload),
                _ => {}
            }
            if is_own && matches!(kind, HEADERS | DATA) && flags & END_STREAM != 0 {
                return End::Whole;
            }
        }
    }
}

/// The status of an indexed field (RFC 7541, Appendix A), or 0.
const fn known(byte: u8) -> u16 {
    match byte {
        0x88 => 200,
        0x89 => 204,
        0x8a => 206,
        0x8b => 304,
        0x8c => 400,
        0x8d => 404,
        0x8e => 500,
        _ => 0,
    }
}
