//! One connection: its streams and windows, and the frames that this side sends. [`receive`]
//! handles the peer's frames, and [`client`] has what differs for a client.
//!
//! # Invariants
//! - A stream is tracked while one of its directions is open, and at most [`Limits::streams`] are.
//! - No body data is sent beyond the peer's windows.
//! - Each received body byte is returned to the connection's window, at the latest when its stream
//!   closes.

mod client;
pub(crate) mod receive;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, VecDeque};

use foldhash::fast::RandomState;
use http::StatusCode;

use crate::encoder::Encoder;
use crate::frame::{self, Code, Frame};
use crate::request::{HeaderLimits, is_connection_header};
use crate::table::{HeaderPair, Table};
use crate::window::{CONNECTION_WINDOW, DEFAULT_WINDOW, RecvWindow, STREAM_WINDOW};

/// The ping that follows the first `GOAWAY`.
const SHUTDOWN_PING: [u8; 8] = *b"goodbye!";

/// The limits that are advertised to the client.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Max concurrent requests.
    pub streams: u32,
    /// Limits of each request's headers.
    pub headers: HeaderLimits,
}

/// The protocol state of one HTTP/2 connection.
#[derive(Debug)]
pub struct Session {
    limits: Limits,
    output: Vec<u8>,
    expected: Expected,
    /// The HPACK table for decoding the client's header blocks.
    table: Table,
    encoder: Encoder,
    streams: HashMap<u32, Stream, RandomState>,
    /// The highest stream ID so far.
    last_id: u32,
    /// The send window of the connection, and the initial one of a new stream.
    send_window: i64,
    initial_window: i64,
    recv_window: RecvWindow,
    /// The streams that the server reset most recently: their frames in flight are ignored (§5.1).
    recently_reset: VecDeque<u32>,
    shutdown: Shutdown,
    /// Requests that were cancelled or rejected, minus the responses completed since.
    wasted: u32,
    is_client: bool,
    /// Whether the peer has acknowledged the SETTINGS of this side.
    is_acknowledged: bool,
}

#[derive(Debug)]
struct Stream {
    /// Bytes that the server may send. SETTINGS can make it negative.
    send_window: i64,
    recv_window: RecvWindow,
    /// Declared body bytes that have not been received yet.
    left: Option<u64>,
    is_receiving: bool,
    is_sending: bool,
    head: Head,
}

/// The state of the head that the peer sends on a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Head {
    Received,
    Expected,
    /// The response to a HEAD request.
    ExpectedWithoutBody,
}

/// The input that must come next.
#[derive(Debug)]
enum Expected {
    Preface,
    Settings,
    Anything,
    Continuation(Box<PartialBlock>),
}

/// A header block in several frames.
#[derive(Debug)]
struct PartialBlock {
    id: u32,
    is_last: bool,
    block: Vec<u8>,
    /// Bytes received so far, including frame headers, so that empty frames count against the limit
    /// too.
    size: usize,
}

/// The state of a graceful shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    NotStarted,
    /// The first GOAWAY was sent; requests in flight are still accepted.
    Announced,
    /// Streams above this ID are ignored.
    After(u32),
}

impl Session {
    fn with_limits(limits: Limits) -> Self {
        Self {
            limits,
            output: Vec::new(),
            expected: Expected::Preface,
            table: Table::new(),
            encoder: Encoder::new(),
            streams: HashMap::default(),
            last_id: 0,
            send_window: DEFAULT_WINDOW.into(),
            initial_window: DEFAULT_WINDOW.into(),
            recv_window: RecvWindow::new(CONNECTION_WINDOW),
            recently_reset: VecDeque::new(),
            shutdown: Shutdown::NotStarted,
            wasted: 0,
            is_client: false,
            is_acknowledged: false,
        }
    }

    /// The server's side of a connection that has not read its preface yet.
    pub fn new(limits: Limits) -> Self {
        let mut session = Self::with_limits(limits);
        session.send_settings([
            (frame::MAX_CONCURRENT_STREAMS, limits.streams),
            (frame::INITIAL_WINDOW_SIZE, STREAM_WINDOW),
            (frame::MAX_HEADER_LIST_SIZE, u32::try_from(limits.headers.size).unwrap_or(u32::MAX)),
            (frame::NO_RFC7540_PRIORITIES, 1),
        ]);
        session
    }

    /// Also opens the window of the connection.
    fn send_settings<const N: usize>(&mut self, settings: [(u16, u32); N]) {
        let settings = settings.map(|(name, value)| {
            let [a, b] = name.to_be_bytes();
            let [w, x, y, z] = value.to_be_bytes();
            [a, b, w, x, y, z]
        });
        self.write_frame(frame::SETTINGS, 0, 0, settings.as_flattened());
        self.send_window_update(0, Some(self.recv_window.target() - DEFAULT_WINDOW));
    }

    /// Whether the peer has acknowledged the first output, which takes one round trip.
    pub const fn is_acknowledged(&self) -> bool {
        self.is_acknowledged
    }

    /// The encoded frames to send. The caller removes the bytes that it has sent, and may swap in a
    /// spare buffer while this one is empty.
    pub const fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    fn write_frame(&mut self, kind: u8, flags: u8, id: u32, payload: &[u8]) {
        Frame { kind, flags, id, payload }.write(&mut self.output);
    }

    /// Sends the head of a response, interim or final, without the headers that HTTP/2 does not
    /// allow. Names are in lower case.
    pub fn send_head<'f>(
        &mut self,
        id: u32,
        status: StatusCode,
        headers: impl Iterator<Item = HeaderPair<'f>>,
        is_last: bool,
    ) {
        self.send_header_block(id, Some(status), headers, is_last);
    }

    /// Ends a message with these trailers.
    pub fn send_trailers<'f>(&mut self, id: u32, headers: impl Iterator<Item = HeaderPair<'f>>) {
        self.send_header_block(id, None, headers, true);
    }

    fn send_header_block<'f>(
        &mut self,
        id: u32,
        status: Option<StatusCode>,
        headers: impl Iterator<Item = HeaderPair<'f>>,
        is_last: bool,
    ) {
        if !self.is_sending(id) {
            return;
        }
        let start = self.output.len();
        self.output.extend_from_slice(&[0; frame::HEADER_LEN]);
        self.encoder.start_block(&mut self.output, status);
        for (name, value) in headers.filter(|(name, _)| !is_connection_header(name)) {
            self.encoder.encode_header(&mut self.output, name, value);
        }
        self.finish_header_block(id, start, is_last);
    }

    /// Frames the block at the end of the output. It has room for a frame header at `start`.
    #[inline]
    fn finish_header_block(&mut self, id: u32, start: usize, is_last: bool) {
        let overflow = self
            .output
            .split_off(self.output.len().min(start + frame::HEADER_LEN + frame::MAX_SENT));
        let flag_if = |is_set, flag| if is_set { flag } else { 0 };
        let flags =
            flag_if(is_last, frame::END_STREAM) | flag_if(overflow.is_empty(), frame::END_HEADERS);
        if let Some((head, payload)) =
            self.output.get_mut(start..).and_then(<[u8]>::split_first_chunk_mut)
        {
            *head = Frame { kind: frame::HEADERS, flags, id, payload }.encode_header();
        }
        let mut overflow = overflow.chunks(frame::MAX_SENT).peekable();
        while let Some(part) = overflow.next() {
            self.write_frame(
                frame::CONTINUATION,
                flag_if(overflow.peek().is_none(), frame::END_HEADERS),
                id,
                part,
            );
        }
        if is_last {
            self.close_send(id);
        }
    }

    /// Sends one DATA frame with as many of `bytes` as fit, and returns their number: 0 if a window
    /// is closed. With `is_last`, the stream ends once all of `bytes` are sent.
    pub fn send_data(&mut self, id: u32, bytes: &[u8], is_last: bool) -> usize {
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.is_sending) else {
            return 0;
        };
        let send_window =
            usize::try_from(stream.send_window.min(self.send_window)).unwrap_or_default();
        let (chunk, rest) = bytes.split_at(bytes.len().min(send_window).min(frame::MAX_SENT));
        let length = chunk.len() as i64;
        (stream.send_window, self.send_window) =
            (stream.send_window - length, self.send_window - length);
        if is_last && rest.is_empty() {
            self.write_frame(frame::DATA, frame::END_STREAM, id, chunk);
            self.close_send(id);
        } else if !chunk.is_empty() {
            self.write_frame(frame::DATA, 0, id, chunk);
        }
        chunk.len()
    }

    /// Whether the window of the connection is open.
    pub const fn has_send_window(&self) -> bool {
        self.send_window > 0
    }

    fn close_send(&mut self, id: u32) {
        self.wasted = self.wasted.saturating_sub(1);
        match self.streams.get_mut(&id) {
            Some(stream) if stream.is_receiving => stream.is_sending = false,
            _ => drop(self.close(id)),
        }
    }

    /// Whether this side may still send on a stream.
    #[inline]
    pub fn is_sending(&self, id: u32) -> bool {
        self.streams.get(&id).is_some_and(|stream| stream.is_sending)
    }

    /// Whether the client is still sending this request.
    pub fn is_receiving(&self, id: u32) -> bool {
        self.streams.get(&id).is_some_and(|stream| stream.is_receiving)
    }

    /// Ends a stream, if it is still open.
    pub fn reset(&mut self, id: u32, code: Code) {
        if self.close(id) {
            self.record_reset(id);
            self.write_frame(frame::RST_STREAM, 0, id, &(code as u32).to_be_bytes());
        }
    }

    fn record_reset(&mut self, id: u32) {
        self.recently_reset.truncate(self.limits.streams as usize);
        self.recently_reset.push_front(id);
    }

    /// Forgets a stream, and returns whether it was open.
    fn close(&mut self, id: u32) -> bool {
        let Some(stream) = self.streams.remove(&id) else { return false };
        self.resize_connection_window(stream.recv_window.target(), STREAM_WINDOW);
        self.release_connection_capacity(stream.recv_window.buffered());
        true
    }

    /// Frees the memory of closed streams.
    pub fn trim(&mut self) {
        self.streams.shrink_to_fit();
    }

    /// Changes the receive window of a stream, with the next [`Self::release_capacity`]. No window
    /// may fall below its initial size, and all together may grow by 1 GiB.
    pub fn resize_window(&mut self, id: u32, size: u32) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let before = stream.recv_window.target();
        stream.recv_window.resize(size);
        self.resize_connection_window(before, size);
    }

    /// Follows the window of a stream, so that its growth takes nothing from the others.
    fn resize_connection_window(&mut self, before: u32, after: u32) {
        if before != after && !self.is_client {
            self.recv_window.resize(self.recv_window.target() + after - before);
        }
    }

    /// The growth of closed streams that the client can still use for others.
    pub const fn surplus_window(&self) -> u32 {
        self.recv_window.surplus()
    }

    /// Records that this many bytes of a body were consumed, so that the peer may send more.
    pub fn release_capacity(&mut self, id: u32, bytes: usize) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(stream.recv_window.buffered());
        let increment = stream.recv_window.release(bytes).filter(|_| stream.is_receiving);
        self.send_window_update(id, increment);
        self.release_connection_capacity(bytes);
    }

    fn release_connection_capacity(&mut self, bytes: u32) {
        let increment = self.recv_window.release(bytes);
        self.send_window_update(0, increment);
    }

    fn send_window_update(&mut self, id: u32, increment: Option<u32>) {
        if let Some(increment) = increment {
            self.write_frame(frame::WINDOW_UPDATE, 0, id, &increment.to_be_bytes());
        }
    }

    /// Asks the client to send no further requests. Requests that it sent before receiving the
    /// GOAWAY are still accepted: its acknowledgement of a ping marks that point (§6.8).
    pub fn graceful_shutdown(&mut self) {
        if self.shutdown == Shutdown::NotStarted {
            self.send_goaway(frame::MAX_U31, Code::NoError);
            self.write_frame(frame::PING, 0, 0, &SHUTDOWN_PING);
            self.shutdown = Shutdown::Announced;
        }
    }

    /// Sends the final GOAWAY: no further request is accepted.
    fn stop_accepting(&mut self, code: Code) {
        let last_id =
            if let Shutdown::After(last_id) = self.shutdown { last_id } else { self.last_id };
        self.send_goaway(if self.is_client { 0 } else { last_id }, code);
        self.shutdown = Shutdown::After(last_id);
    }

    fn send_goaway(&mut self, last_id: u32, code: Code) {
        self.write_frame(
            frame::GOAWAY,
            0,
            0,
            [last_id, code as u32].map(u32::to_be_bytes).as_flattened(),
        );
    }

    /// Whether no stream is open and no new one will be accepted.
    pub fn is_finished(&self) -> bool {
        matches!(self.shutdown, Shutdown::After(_)) && self.streams.is_empty()
    }
}
