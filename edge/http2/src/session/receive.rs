//! Handles the frames received from the peer (RFC 9113 §5, §6).
//!
//! # Invariants
//! - Each header block is decoded, even that of a rejected request: later ones refer to it.
//! - A client cannot cancel requests indefinitely, nor make the server buffer or decode more than a
//!   few heads for one request.

use std::iter;

use http::{HeaderMap, Request, Response, StatusCode};

use crate::decoder::{TOO_LARGE, decode_block};
use crate::frame::{self, Code, Frame, ProtocolError};
use crate::priority::Priority;
use crate::request::HeaderBlock;
use crate::session::{Expected, Head, PartialBlock, SHUTDOWN_PING, Session, Shutdown, Stream};
use crate::window::{RecvWindow, STREAM_WINDOW};

/// Cancelled or rejected requests allowed beyond the stream limit. Then the connection accepts no
/// more; at twice as many it is closed.
pub(super) const MAX_WASTED: u32 = 1_000;
/// A head that is too large gets 431 up to this size, or up to twice its limit.
const MAX_REJECTED_HEAD: usize = 128 << 10;

const NO_PREFACE: ProtocolError =
    ProtocolError::new(Code::Protocol, "invalid HTTP/2 connection preface");
pub(super) const UNEXPECTED_FRAME: ProtocolError =
    ProtocolError::new(Code::Protocol, "unexpected frame");
const INVALID_VALUE: ProtocolError =
    ProtocolError::new(Code::Protocol, "a frame has an invalid value");
const CLOSED: ProtocolError = ProtocolError::new(Code::Closed, "a request on a closed stream");
const OVERFLOW: ProtocolError =
    ProtocolError::new(Code::FlowControl, "a flow control window is exceeded, or too large");
const TOO_MANY_RESETS: ProtocolError =
    ProtocolError::new(Code::EnhanceYourCalm, "too many requests were cancelled or refused");

/// An event that the caller must handle.
#[derive(Debug)]
pub enum Event<'b> {
    /// A new stream.
    Request(u32, Request<()>, StreamInfo),
    /// Body data, to be released with [`Session::release_capacity`]; and whether it is the
    /// last.
    Data(u32, &'b [u8], bool),
    /// The end of a body.
    Trailers(u32, HeaderMap),
    /// The stream is closed: a client has cancelled it, or the peer has violated the protocol.
    Reset(u32),
    /// The window of this stream has grown.
    WindowUpdate(u32),
    /// The windows of all streams have grown.
    WindowUpdateAll,
    /// The client has changed the priority of a stream.
    Priority(u32, Priority),
    /// The final head of a response.
    Response(u32, Response<()>, BodyInfo),
    /// The server has reset a stream, with this error code.
    Aborted(u32, u32),
    /// The server will not process streams above this ID; and its error code.
    GoAway(u32, u32),
}

/// Metadata of a new stream, apart from its request.
#[derive(Debug, Clone, Copy)]
pub struct StreamInfo {
    /// Whether a body follows.
    pub body: BodyInfo,
    /// The priority sent by the client, if any.
    pub priority: Option<Priority>,
    /// Approximate memory use of the request, which may be a thousand times its encoded size.
    pub memory_size: usize,
}

/// Whether a body follows the head of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyInfo {
    /// No body.
    None,
    /// A body, with its declared length, if any. Any other length resets the stream.
    Expected(Option<u64>),
}

pub(super) type ReadResult<'b> = Result<Option<Event<'b>>, ProtocolError>;

impl Session {
    /// Consumes complete frames from `bytes` until one yields an event. `None`: the rest is an
    /// incomplete frame.
    ///
    /// # Errors
    /// If the connection must close. [`Session::output`] then has a GOAWAY with the reason.
    pub fn read_event<'b>(&mut self, bytes: &mut &'b [u8]) -> ReadResult<'b> {
        let read = self.next_event(bytes);
        if let Err(error) = &read {
            self.stop_accepting(error.code);
        }
        read
    }

    fn next_event<'b>(&mut self, bytes: &mut &'b [u8]) -> ReadResult<'b> {
        if let Expected::Preface = self.expected {
            match bytes.strip_prefix(frame::PREFACE) {
                Some(rest) => (*bytes, self.expected) = (rest, Expected::Settings),
                None if frame::PREFACE.starts_with(bytes) => return Ok(None),
                None => return Err(NO_PREFACE),
            }
        }
        while let Some(frame) = Frame::parse(bytes)? {
            if let event @ Some(_) = self.handle_frame(frame)? {
                return Ok(event);
            }
        }
        Ok(None)
    }

    fn handle_frame<'b>(&mut self, frame: Frame<'b>) -> ReadResult<'b> {
        match std::mem::replace(&mut self.expected, Expected::Anything) {
            Expected::Continuation(partial) => return self.handle_continuation(partial, frame),
            Expected::Settings if frame.kind != frame::SETTINGS => return Err(NO_PREFACE),
            Expected::Preface | Expected::Settings | Expected::Anything => {}
        }
        let was_opened = frame.id % 2 == 1 && frame.id <= self.last_id;
        match (frame.kind, frame.id) {
            (frame::HEADERS, id) if id % 2 == 1 => self.handle_headers(frame),
            (frame::DATA, _) if was_opened => self.handle_data(frame),
            (frame::RST_STREAM, id) if was_opened && self.is_client => {
                let code = u32::from_be_bytes(frame.fixed_payload()?);
                Ok(self.close(id).then_some(Event::Aborted(id, code)))
            }
            (frame::RST_STREAM, id) if was_opened => {
                frame.fixed_payload::<4>()?;
                let was_open = self.close(id);
                self.report_reset(id, was_open)
            }
            (frame::WINDOW_UPDATE, id) if was_opened || id == 0 => self.handle_window_update(frame),
            (frame::PRIORITY, 1..) => {
                check_dependency(frame.id, &frame.fixed_payload::<5>()?).map(|()| None)
            }
            (frame::PRIORITY_UPDATE, 0) => {
                let (id, value) = frame.split_payload()?;
                let id = u32::from_be_bytes(*id) & frame::MAX_U31;
                Ok(Some(Event::Priority(id, Priority::parse(value))))
            }
            (frame::SETTINGS, 0) if frame.has_flag(frame::ACK) => {
                self.is_acknowledged = true;
                frame.fixed_payload::<0>().map(|_| None)
            }
            (frame::SETTINGS, 0) => self.handle_settings(frame),
            (frame::PING, 0) => self.handle_ping(frame),
            (frame::GOAWAY, 0) if self.is_client => self.handle_goaway(frame),
            // A client's GOAWAY forbids new streams to the server, not to the client itself (§6.8).
            (frame::GOAWAY, 0) => {
                frame.split_payload::<8>()?;
                self.graceful_shutdown();
                Ok(None)
            }
            (..=frame::CONTINUATION | frame::PRIORITY_UPDATE, _) => Err(UNEXPECTED_FRAME),
            _ => Ok(None), // an extension (§5.5)
        }
    }

    fn handle_headers<'b>(&mut self, frame: Frame<'_>) -> ReadResult<'b> {
        let block =
            frame.unpadded_payload(if frame.has_flag(frame::HAS_PRIORITY) { 5 } else { 0 })?;
        if frame.has_flag(frame::HAS_PRIORITY) {
            check_dependency(frame.id, frame.unpadded_payload(0)?)?;
        }
        let id = frame.id;
        let is_last = frame.has_flag(frame::END_STREAM);
        if frame.has_flag(frame::END_HEADERS) {
            return self.handle_header_block(id, block, is_last);
        }
        let partial = PartialBlock { id, is_last, block: block.to_vec(), size: block.len() };
        self.expected = Expected::Continuation(Box::new(partial));
        Ok(None)
    }

    fn handle_continuation<'b>(
        &mut self,
        mut partial: Box<PartialBlock>,
        frame: Frame<'_>,
    ) -> ReadResult<'b> {
        if (frame.kind, frame.id) != (frame::CONTINUATION, partial.id) {
            return Err(UNEXPECTED_FRAME);
        }
        partial.size += frame::HEADER_LEN + frame.payload.len();
        if partial.size > self.max_block_size() {
            return Err(TOO_LARGE);
        }
        partial.block.extend_from_slice(frame.payload);
        if frame.has_flag(frame::END_HEADERS) {
            return self.handle_header_block(partial.id, &partial.block, partial.is_last);
        }
        self.expected = Expected::Continuation(partial);
        Ok(None)
    }

    pub(super) fn max_block_size(&self) -> usize {
        self.limits.headers.size.saturating_mul(2).max(MAX_REJECTED_HEAD)
    }

    /// Handles a complete header block.
    fn handle_header_block<'b>(&mut self, id: u32, block: &[u8], is_last: bool) -> ReadResult<'b> {
        if self.is_client
            && self.streams.get(&id).is_none_or(|stream| stream.head != Head::Received)
        {
            return self.handle_response(id, block, is_last);
        }
        let mut headers = HeaderBlock::new(self.limits.headers);
        let max = self.max_block_size();
        decode_block(&mut self.table, block, max, |name, value| headers.push(name, value))?;
        if id > self.last_id {
            self.last_id = id;
            return self.open_stream(id, headers, is_last);
        }
        let Some(stream) = self.streams.get_mut(&id) else {
            // Trailers may have been in flight when the server ended their stream.
            let error = if id == self.last_id { CLOSED } else { INVALID_VALUE };
            return if headers.has_pseudo { Err(error) } else { self.count_wasted() };
        };
        if !stream.is_receiving {
            return self.reject_stream(id, Code::Closed);
        }
        let is_complete = is_last && stream.left.is_none_or(|left| left == 0);
        let Some(trailers) = headers.into_trailers().filter(|_| is_complete) else {
            return self.reject_stream(id, Code::Protocol);
        };
        self.close_recv(id);
        Ok(Some(Event::Trailers(id, trailers)))
    }

    fn open_stream<'b>(&mut self, id: u32, headers: HeaderBlock, is_last: bool) -> ReadResult<'b> {
        if let Shutdown::After(_) = self.shutdown {
            return self.count_wasted();
        }
        let is_full = self.streams.len() >= self.limits.streams as usize;
        let send_window = self.initial_window;
        let recv_window = RecvWindow::new(STREAM_WINDOW);
        let stream = Stream {
            send_window,
            recv_window,
            left: None,
            is_receiving: !is_last,
            is_sending: true,
            head: Head::Received,
        };
        let stream = self.streams.entry(id).or_insert(stream);
        let code = if is_full {
            Code::Refused
        } else if headers.is_too_large() {
            let wasted = self.wasted;
            self.send_head(id, StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, iter::empty(), true);
            self.wasted = wasted; // this response does not offset a wasted request
            Code::NoError
        } else {
            let priority = headers.priority;
            let memory_size = headers.memory_size();
            let info = |body| StreamInfo { body, priority, memory_size };
            match headers.into_request() {
                Some((request, None | Some(0))) if is_last => {
                    return Ok(Some(Event::Request(id, request, info(BodyInfo::None))));
                }
                Some((request, length)) if !is_last => {
                    stream.left = length;
                    return Ok(Some(Event::Request(id, request, info(BodyInfo::Expected(length)))));
                }
                Some(_) | None => Code::Protocol,
            }
        };
        self.reset(id, code);
        self.count_wasted()
    }

    fn handle_data<'b>(&mut self, frame: Frame<'b>) -> ReadResult<'b> {
        let id = frame.id;
        let bytes = frame.unpadded_payload(0)?;
        let is_last = frame.has_flag(frame::END_STREAM);
        let length = u32::try_from(frame.payload.len()).unwrap_or(u32::MAX);
        if !self.recv_window.consume(length) {
            return Err(OVERFLOW);
        }
        let Some(stream) = self.streams.get_mut(&id) else {
            self.release_connection_capacity(length);
            let is_ignored = matches!(self.shutdown, Shutdown::After(last) if id > last);
            if !is_ignored && !self.recently_reset.contains(&id) {
                self.record_reset(id);
                self.write_frame(frame::RST_STREAM, 0, id, &(Code::Closed as u32).to_be_bytes());
            }
            return Ok(None);
        };
        if !stream.recv_window.consume(length) {
            self.release_connection_capacity(length);
            return self.reject_stream(id, Code::FlowControl);
        }
        if !stream.is_receiving {
            return self.reject_stream(id, Code::Closed);
        }
        if stream.head != Head::Received {
            return self.reject_stream(id, Code::Protocol);
        }
        if let Some(left) = stream.left {
            stream.left = left.checked_sub(bytes.len() as u64);
            if stream.left.is_none_or(|left| is_last && left > 0) {
                return self.reject_stream(id, Code::Protocol);
            }
        }
        self.release_capacity(id, frame.payload.len() - bytes.len()); // the padding
        if is_last {
            self.close_recv(id);
        }
        Ok(Some(Event::Data(id, bytes, is_last)))
    }

    pub(super) fn close_recv(&mut self, id: u32) {
        match self.streams.get_mut(&id) {
            Some(stream) if stream.is_sending => stream.is_receiving = false,
            _ => drop(self.close(id)),
        }
    }

    fn handle_window_update<'b>(&mut self, frame: Frame<'_>) -> ReadResult<'b> {
        let id = frame.id;
        let increment = u32::from_be_bytes(frame.fixed_payload()?) & frame::MAX_U31;
        let send_window = match self.streams.get_mut(&id) {
            Some(stream) => &mut stream.send_window,
            None if id == 0 => &mut self.send_window,
            None => return Ok(None),
        };
        *send_window += i64::from(increment);
        let error = match increment {
            0 => INVALID_VALUE,
            _ if *send_window > frame::MAX_U31.into() => OVERFLOW,
            _ => return Ok((id != 0).then_some(Event::WindowUpdate(id))),
        };
        if id == 0 { Err(error) } else { self.reject_stream(id, error.code) }
    }

    fn handle_settings<'b>(&mut self, frame: Frame<'_>) -> ReadResult<'b> {
        let before = self.initial_window;
        for (name, value) in frame.settings()? {
            match (name, value) {
                (frame::HEADER_TABLE_SIZE, _) => self.encoder.resize(value as usize),
                (frame::MAX_CONCURRENT_STREAMS, _) if self.is_client => {
                    self.limits.streams = value.clamp(1, Self::MAX_CLIENT_STREAMS);
                }
                (frame::INITIAL_WINDOW_SIZE, ..=frame::MAX_U31) => {
                    self.initial_window = value.into()
                }
                (frame::INITIAL_WINDOW_SIZE, _) => return Err(OVERFLOW),
                (frame::ENABLE_PUSH, 2..) | (frame::MAX_FRAME_SIZE, ..0x4000 | 0x100_0000..) => {
                    return Err(INVALID_VALUE);
                }
                _ => {}
            }
        }
        let change = self.initial_window - before;
        for stream in self.streams.values_mut() {
            stream.send_window += change;
            if stream.send_window > frame::MAX_U31.into() {
                return Err(OVERFLOW);
            }
        }
        self.write_frame(frame::SETTINGS, frame::ACK, 0, &[]);
        Ok((change > 0).then_some(Event::WindowUpdateAll))
    }

    fn handle_ping<'b>(&mut self, frame: Frame<'_>) -> ReadResult<'b> {
        let payload = frame.fixed_payload()?;
        if !frame.has_flag(frame::ACK) {
            self.write_frame(frame::PING, frame::ACK, 0, &payload);
        } else if payload == SHUTDOWN_PING && self.shutdown == Shutdown::Announced {
            self.stop_accepting(Code::NoError);
        }
        Ok(None)
    }

    /// Resets an open stream whose peer has violated the protocol.
    pub(super) fn reject_stream<'b>(&mut self, id: u32, code: Code) -> ReadResult<'b> {
        self.reset(id, code);
        self.report_reset(id, true)
    }

    fn report_reset<'b>(&mut self, id: u32, was_open: bool) -> ReadResult<'b> {
        if !was_open {
            return Ok(None);
        }
        if !self.is_client {
            self.count_wasted()?;
        }
        Ok(Some(Event::Reset(id)))
    }

    /// Counts a request that has cost work but gets no response. Such streams do not count against
    /// the stream limit, so a client could open any number of them (CVE-2023-44487).
    fn count_wasted<'b>(&mut self) -> ReadResult<'b> {
        self.wasted += 1;
        let max = MAX_WASTED.saturating_add(self.limits.streams);
        if self.wasted / 2 > max {
            return Err(TOO_MANY_RESETS);
        }
        if self.wasted > max && !matches!(self.shutdown, Shutdown::After(_)) {
            self.stop_accepting(Code::NoError);
        }
        Ok(None)
    }
}

/// The priority tree is ignored, but a stream that depends on itself is an error (RFC 7540 §5.3.1).
fn check_dependency(id: u32, priority: &[u8]) -> Result<(), ProtocolError> {
    let parent = priority.first_chunk().map(|parent| u32::from_be_bytes(*parent) & frame::MAX_U31);
    if parent == Some(id) { Err(INVALID_VALUE) } else { Ok(()) }
}
