//! The client's side of a connection: it opens the streams, and reads responses.

use http::StatusCode;
use http::header::CONTENT_LENGTH;

use crate::decoder::decode_block;
use crate::frame::{self, Code, Frame};
use crate::request::{HeaderLimits, is_connection_header, is_trailers, parse_decimal};
use crate::response::ResponseBlock;
use crate::session::receive::{BodyInfo, Event, ReadResult, UNEXPECTED_FRAME};
use crate::session::{Expected, Head, Limits, Session, Shutdown, Stream};
use crate::table::HeaderPair;
use crate::window::{DEFAULT_WINDOW, RecvWindow};

/// More than the windows of all streams, so that stalled ones block no other.
const CONNECTION_WINDOW: u32 = 3 << 29;

impl Session {
    /// Max concurrent requests of a client, even if the server allows more.
    pub const MAX_CLIENT_STREAMS: u32 = 100;

    /// The client's side of a new connection. `headers` limits each response.
    pub fn for_client(headers: HeaderLimits) -> Self {
        let mut session = Self {
            output: frame::PREFACE.to_vec(),
            expected: Expected::Settings,
            recv_window: RecvWindow::new(CONNECTION_WINDOW),
            is_client: true,
            ..Self::with_limits(Limits { streams: Self::MAX_CLIENT_STREAMS, headers })
        };
        let max_head = u32::try_from(headers.size).unwrap_or(u32::MAX);
        session.send_settings([(frame::ENABLE_PUSH, 0), (frame::MAX_HEADER_LIST_SIZE, max_head)]);
        session
    }

    /// Max concurrent requests, once the server's SETTINGS have arrived.
    pub fn stream_limit(&self) -> Option<u32> {
        (!matches!(self.expected, Expected::Settings)).then_some(self.limits.streams)
    }

    /// Whether more requests may be sent, now or later.
    pub fn is_open(&self) -> bool {
        self.shutdown == Shutdown::NotStarted && self.last_id < frame::MAX_U31
    }

    pub fn has_free_stream(&self) -> bool {
        self.streams.len() < self.limits.streams as usize
    }

    /// The bytes of a response that may be queued at the server. Without a length, that is any
    /// number once the reader falls behind.
    pub fn estimate_backlog(&self, id: u32) -> u64 {
        let Some(stream) = self.streams.get(&id).filter(|stream| stream.is_receiving) else {
            return 0;
        };
        let is_behind = stream.recv_window.buffered() > stream.recv_window.target() / 2;
        stream.left.unwrap_or(if is_behind { u64::MAX } else { 0 })
    }

    /// The ID of the latest request.
    pub const fn last_id(&self) -> u32 {
        self.last_id
    }

    /// Opens a stream if possible, and returns its ID. `headers` begin with the pseudo-headers;
    /// those that HTTP/2 does not allow are left out.
    pub fn send_request<'f>(
        &mut self,
        headers: impl Iterator<Item = HeaderPair<'f>>,
        is_last: bool,
    ) -> Option<u32> {
        if !self.is_open() || !self.has_free_stream() {
            return None;
        }
        let id = (self.last_id + 1) | 1;
        self.last_id = id;
        let start = self.output.len();
        self.output.extend_from_slice(&[0; frame::HEADER_LEN]);
        self.encoder.start_block(&mut self.output, None);
        let mut head = Head::Expected;
        for (name, value) in headers {
            if name == b":method" && value == b"HEAD" {
                head = Head::ExpectedWithoutBody;
            }
            if !is_connection_header(name) {
                self.encoder.encode_request_header(&mut self.output, name, value);
            } else if name == b"te" && is_trailers(value) {
                self.encoder.encode_header(&mut self.output, name, b"trailers");
            }
        }
        let stream = Stream {
            send_window: self.initial_window,
            recv_window: RecvWindow::new(DEFAULT_WINDOW),
            left: None,
            is_receiving: true,
            is_sending: true,
            head,
        };
        self.streams.insert(id, stream);
        self.finish_header_block(id, start, is_last);
        Some(id)
    }

    pub(super) fn handle_response<'b>(
        &mut self,
        id: u32,
        block: &[u8],
        is_last: bool,
    ) -> ReadResult<'b> {
        if id > self.last_id {
            return Err(UNEXPECTED_FRAME);
        }
        let mut headers = ResponseBlock::new(self.limits.headers);
        let max = self.max_block_size();
        decode_block(&mut self.table, block, max, |name, value| headers.push(name, value))?;
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(None) }; // it was cancelled
        let Some(response) = headers.into_response() else {
            return self.reject_stream(id, Code::Protocol);
        };
        if response.status().is_informational() {
            return if is_last { self.reject_stream(id, Code::Protocol) } else { Ok(None) };
        }
        let has_body = stream.head == Head::Expected
            && !matches!(response.status(), StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        stream.head = Head::Received;
        if has_body && let Some(length) = response.headers().get(CONTENT_LENGTH) {
            stream.left = parse_decimal(length);
            if stream.left.is_none_or(|left| is_last && left > 0) {
                return self.reject_stream(id, Code::Protocol);
            }
        }
        if !is_last {
            return Ok(Some(Event::Response(id, response, BodyInfo::Expected(stream.left))));
        }
        self.close_recv(id);
        Ok(Some(Event::Response(id, response, BodyInfo::None)))
    }

    pub(super) fn handle_goaway<'b>(&mut self, frame: Frame<'_>) -> ReadResult<'b> {
        let (&[a, b, c, d, w, x, y, z], _) = frame.split_payload::<8>()?;
        let last_id = u32::from_be_bytes([a, b, c, d]) & frame::MAX_U31;
        self.shutdown = Shutdown::After(last_id);
        self.streams.retain(|id, _| *id <= last_id);
        Ok(Some(Event::GoAway(last_id, u32::from_be_bytes([w, x, y, z]))))
    }
}
