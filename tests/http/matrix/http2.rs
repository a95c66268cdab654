//! An HTTP/2 client with one stream at a time, which obeys flow control and sends any target.

use std::collections::VecDeque;

use meridian_tests::hpack;
use meridian_tests::raw_h2::{Frame, RawH2};

use crate::matrix::exchange::{Event, Failure, Message, borrow_bytes, encode_values};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
const DEFAULT_WINDOW: i64 = 65_535;
const MAX_FRAME: usize = 16_384;
/// More than a connection ever receives.
const RECEIVE_WINDOW: [u8; 4] = (1_u32 << 30).to_be_bytes();

#[derive(Debug)]
pub(super) struct Http2 {
    raw: RawH2,
    scheme: &'static str,
    id: u32,
    connection_window: i64,
    initial_window: i64,
    /// The window of the stream, relative to `initial_window`.
    stream_credit: i64,
    /// Received, but not yet read.
    events: VecDeque<Result<Event, Failure>>,
    has_ended: bool,
}

fn read_number(bytes: &[u8]) -> i64 {
    u32::from_be_bytes(bytes[..4].try_into().unwrap()).into()
}

impl Http2 {
    pub(super) async fn connect(url: &str) -> Self {
        let settings =
            [hpack::NO_DYNAMIC_TABLE, &INITIAL_WINDOW_SIZE[..], &RECEIVE_WINDOW[..]].concat();
        let mut raw = RawH2::connect(url, &settings).await;
        raw.send_frame(WINDOW_UPDATE, 0, 0, &RECEIVE_WINDOW).await;
        Self {
            raw,
            scheme: if url.starts_with("https:") { "https" } else { "http" },
            id: 0,
            connection_window: DEFAULT_WINDOW,
            initial_window: DEFAULT_WINDOW,
            stream_credit: 0,
            events: VecDeque::new(),
            has_ended: false,
        }
    }

    pub(super) async fn write_head(&mut self, request: &Message) {
        self.id += if self.id == 0 { 1 } else { 2 };
        (self.stream_credit, self.has_ended) = (0, false);
        let fields = request.list_request_fields(self.scheme);
        let fields = encode_values(&fields);
        self.raw.open_stream(self.id, &borrow_bytes(&fields), !request.has_content()).await;
    }

    /// Stops early if the response has ended (RFC 9113 §8.1).
    pub(super) async fn write_data(&mut self, mut data: &[u8]) {
        while !data.is_empty() && !self.has_ended {
            let window = self.connection_window.min(self.initial_window + self.stream_credit);
            let length = usize::try_from(window).unwrap_or(0).min(data.len()).min(MAX_FRAME);
            if length == 0 {
                self.receive_frame().await;
                continue;
            }
            self.raw.send_data(self.id, &data[..length], false).await;
            data = &data[length..];
            self.connection_window -= i64::try_from(length).unwrap();
            self.stream_credit -= i64::try_from(length).unwrap();
        }
    }

    pub(super) async fn write_end(&mut self, trailers: &[(String, String)]) {
        if self.has_ended {
            return;
        }
        if trailers.is_empty() {
            self.raw.send_data(self.id, &[], true).await;
        } else {
            self.raw.open_stream(self.id, &borrow_bytes(trailers), true).await;
        }
    }

    pub(super) async fn read_event(&mut self) -> Result<Event, Failure> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return event;
            }
            self.receive_frame().await;
        }
    }

    fn end_stream(&mut self, end: Result<Event, Failure>) {
        self.events.push_back(end);
        self.has_ended = true;
    }

    async fn receive_frame(&mut self) {
        let Some(Frame { kind, flags, id, payload }) = self.raw.read_frame().await else {
            return self.end_stream(Err("connection closed".into()));
        };
        let is_own = id == self.id;
        match kind {
            SETTINGS if flags & ACK == 0 => {
                if let Some(size) = payload.chunks(6).find(|one| one[..2] == INITIAL_WINDOW_SIZE) {
                    self.initial_window = read_number(&size[2..]);
                }
                self.raw.send_frame(SETTINGS, ACK, 0, &[]).await;
            }
            PING if flags & ACK == 0 => self.raw.send_frame(PING, ACK, 0, &payload).await,
            WINDOW_UPDATE if id == 0 => self.connection_window += read_number(&payload),
            WINDOW_UPDATE if is_own => self.stream_credit += read_number(&payload),
            GOAWAY if read_number(&payload[4..]) != 0 => {
                self.end_stream(Err(format!("GOAWAY {}", read_number(&payload[4..])).into()));
            }
            RST_STREAM if is_own => {
                self.end_stream(Err(format!("reset {:#x}", read_number(&payload)).into()));
            }
            HEADERS if is_own => {
                self.events.push_back(Ok(Event::Headers(hpack::decode_headers(&payload))))
            }
            DATA if is_own => self.events.push_back(Ok(Event::Data(payload))),
            _ => {}
        }
        if is_own && matches!(kind, HEADERS | DATA) && flags & END_STREAM != 0 {
            self.end_stream(Ok(Event::End));
        }
    }
}
