//! One connection: its streams and windows, and what the server sends. [`reading`] has what the client sends.
//!
//! # Invariants
//! - A stream is here while one of its directions is open, and at most [`Limits::streams`] are.
//! - No content is sent beyond the windows of the client.
//! - Each byte of content that has come goes back to the window of the connection, at the latest with its stream.

pub(crate) mod reading;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, VecDeque};

use foldhash::fast::RandomState;
use http::StatusCode;

use crate::encoder::Encoder;
use crate::frame::{self, Code, Frame};
use crate::request::{HeaderLimits, is_of_connection};
use crate::table::{Field, Table};
use crate::window::{CONNECTION_WINDOW, STREAM_WINDOW, Window};

/// Each window before the first settings.
const FIRST_WINDOW: u32 = 65_535;
/// The ping that follows the first `GOAWAY`.
const LAST_PING: [u8; 8] = *b"goodbye!";

/// What a client is told that it may do.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Requests at a time.
    pub streams: u32,
    /// Those of each request.
    pub headers: HeaderLimits,
}

/// See the module.
#[derive(Debug)]
pub struct Session {
    limits: Limits,
    output: Vec<u8>,
    expects: Expects,
    /// That of the client's header blocks.
    table: Table,
    encoder: Encoder,
    streams: HashMap<u32, Stream, RandomState>,
    /// The highest number of a stream so far.
    last: u32,
    /// Content that the server may send on the connection, and on a new stream.
    room: i64,
    first_room: i64,
    window: Window<CONNECTION_WINDOW>,
    /// The last streams that the server reset: what was under way is ignored (§5.1).
    interrupted: VecDeque<u32>,
    end: End,
    /// Requests that were cancelled or refused, less those that were answered since.
    wasted: u32,
}

#[derive(Debug)]
struct Stream {
    /// Content that the server may send. Settings can make it negative.
    room: i64,
    window: Window<STREAM_WINDOW>,
    /// Announced content that has not come yet.
    left: Option<u64>,
    receives: bool,
    sends: bool,
}

/// What has to come next.
#[derive(Debug)]
enum Expects {
    Preface,
    Settings,
    Anything,
    Continuation(Box<Unfinished>),
}

/// A header block in several frames.
#[derive(Debug)]
struct Unfinished {
    id: u32,
    is_last: bool,
    block: Vec<u8>,
    /// With the heads of its frames, which may be empty.
    size: usize,
}

/// How far the end of the connection is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Far,
    /// The client is told; requests that are under way are still taken.
    Announced,
    /// Streams above this number are ignored.
    After(u32),
}

impl Session {
    /// A connection that has not read its preface yet.
    pub fn new(limits: Limits) -> Self {
        let mut session = Self {
            limits,
            output: Vec::new(),
            expects: Expects::Preface,
            table: Table::new(),
            encoder: Encoder::new(),
            streams: HashMap::default(),
            last: 0,
            room: FIRST_WINDOW.into(),
            first_room: FIRST_WINDOW.into(),
            window: Window::new(),
            interrupted: VecDeque::new(),
            end: End::Far,
            wasted: 0,
        };
        let settings = [
            (frame::MAX_CONCURRENT_STREAMS, limits.streams),
            (frame::INITIAL_WINDOW_SIZE, STREAM_WINDOW),
            (frame::MAX_HEADER_LIST_SIZE, u32::try_from(limits.headers.size).unwrap_or(u32::MAX)),
            (frame::NO_RFC7540_PRIORITIES, 1),
        ];
        let settings = settings.map(|(name, value)| {
            let ([a, b], [w, x, y, z]) = (name.to_be_bytes(), value.to_be_bytes());
            [a, b, w, x, y, z]
        });
        session.write(frame::SETTINGS, 0, 0, settings.as_flattened());
        session.enlarge(0, Some(CONNECTION_WINDOW - FIRST_WINDOW));
        session
    }

    /// The frames for the client. The caller removes what it has sent, and may lend a buffer while there are none.
    pub const fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    fn write(&mut self, kind: u8, flags: u8, id: u32, payload: &[u8]) {
        Frame { kind, flags, id, payload }.write(&mut self.output);
    }

    /// Sends the head of a response, interim or final, without the fields that HTTP/2 does not allow. Names are in lower case.
    pub fn head<'f>(
        &mut self,
        id: u32,
        status: StatusCode,
        fields: impl Iterator<Item = Field<'f>>,
        is_last: bool,
    ) {
        self.block(id, Some(status), fields, is_last);
    }

    /// Ends a response with these fields.
    pub fn trailers<'f>(&mut self, id: u32, fields: impl Iterator<Item = Field<'f>>) {
        self.block(id, None, fields, true);
    }

    fn block<'f>(
        &mut self,
        id: u32,
        status: Option<StatusCode>,
        fields: impl Iterator<Item = Field<'f>>,
        is_last: bool,
    ) {
        if !self.streams.get(&id).is_some_and(|stream| stream.sends) {
            return;
        }
        let start = self.output.len();
        self.output.extend_from_slice(&[0; frame::HEAD]);
        self.encoder.begin(&mut self.output, status);
        for (name, value) in fields.filter(|(name, _)| !is_of_connection(name)) {
            self.encoder.field(&mut self.output, name, value);
        }
        let further =
            self.output.split_off(self.output.len().min(start + frame::HEAD + frame::MAX_SENT));
        let ends = |is_so, flag| if is_so { flag } else { 0 };
        let flags = ends(is_last, frame::END_STREAM) | ends(further.is_empty(), frame::END_HEADERS);
        if let Some((head, payload)) =
            self.output.get_mut(start..).and_then(<[u8]>::split_first_chunk_mut)
        {
            *head = Frame { kind: frame::HEADERS, flags, id, payload }.head();
        }
        let mut further = further.chunks(frame::MAX_SENT).peekable();
        while let Some(part) = further.next() {
            self.write(
                frame::CONTINUATION,
                ends(further.peek().is_none(), frame::END_HEADERS),
                id,
                part,
            );
        }
        if is_last {
            self.has_sent(id);
        }
    }

    /// Sends one frame with the first of these bytes, and returns their number: 0 if a window is closed. `is_last`:
    /// the response ends with the last of them.
    pub fn data(&mut self, id: u32, bytes: &[u8], is_last: bool) -> usize {
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.sends) else {
            return 0;
        };
        let room = usize::try_from(stream.room.min(self.room)).unwrap_or_default();
        let (now, later) = bytes.split_at(bytes.len().min(room).min(frame::MAX_SENT));
        let length = now.len() as i64;
        (stream.room, self.room) = (stream.room - length, self.room - length);
        if is_last && later.is_empty() {
            self.write(frame::DATA, frame::END_STREAM, id, now);
            self.has_sent(id);
        } else if !now.is_empty() {
            self.write(frame::DATA, 0, id, now);
        }
        now.len()
    }

    /// Whether the window of the connection is open.
    pub const fn has_room(&self) -> bool {
        self.room > 0
    }

    fn has_sent(&mut self, id: u32) {
        self.wasted = self.wasted.saturating_sub(1);
        match self.streams.get_mut(&id) {
            Some(stream) if stream.receives => stream.sends = false,
            _ => drop(self.close(id)),
        }
    }

    /// Whether the client has not sent all of this request yet.
    pub fn receives(&self, id: u32) -> bool {
        self.streams.get(&id).is_some_and(|stream| stream.receives)
    }

    /// Ends a stream, if it is still open.
    pub fn reset(&mut self, id: u32, code: Code) {
        if self.close(id) {
            self.ignore_content(id);
            self.write(frame::RST_STREAM, 0, id, &(code as u32).to_be_bytes());
        }
    }

    fn ignore_content(&mut self, id: u32) {
        self.interrupted.truncate(self.limits.streams as usize);
        self.interrupted.push_front(id);
    }

    /// Forgets a stream, and returns whether it was open.
    fn close(&mut self, id: u32) -> bool {
        let Some(stream) = self.streams.remove(&id) else { return false };
        self.give_back(stream.window.held());
        true
    }

    /// Frees the room for streams that have ended.
    pub fn trim(&mut self) {
        self.streams.shrink_to_fit();
    }

    /// So many bytes of a request's content have left the memory: the client may send more.
    pub fn consumed(&mut self, id: u32, bytes: usize) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(stream.window.held());
        let increment = stream.window.give(bytes).filter(|_| stream.receives);
        self.enlarge(id, increment);
        self.give_back(bytes);
    }

    fn give_back(&mut self, bytes: u32) {
        let increment = self.window.give(bytes);
        self.enlarge(0, increment);
    }

    fn enlarge(&mut self, id: u32, increment: Option<u32>) {
        if let Some(increment) = increment {
            self.write(frame::WINDOW_UPDATE, 0, id, &increment.to_be_bytes());
        }
    }

    /// Tells the client to send no further requests. Those that it sends before it knows are still taken: its answer to
    /// a ping shows when that is (§6.8).
    pub fn end_gracefully(&mut self) {
        if self.end == End::Far {
            self.go_away(frame::LARGEST, Code::Done);
            self.write(frame::PING, 0, 0, &LAST_PING);
            self.end = End::Announced;
        }
    }

    /// Takes no further request.
    fn end_now(&mut self, code: Code) {
        let last = if let End::After(last) = self.end { last } else { self.last };
        self.go_away(last, code);
        self.end = End::After(last);
    }

    fn go_away(&mut self, last: u32, code: Code) {
        self.write(frame::GOAWAY, 0, 0, [last, code as u32].map(u32::to_be_bytes).as_flattened());
    }

    /// Whether no stream is open, and none will be.
    pub fn is_over(&self) -> bool {
        matches!(self.end, End::After(_)) && self.streams.is_empty()
    }
}
