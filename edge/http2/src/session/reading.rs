//! What the frames of a client mean (RFC 9113 §5, §6).
//!
//! # Invariants
//! - Each header block is decoded, also that of a refused request: later ones refer to it.
//! - A client cannot cancel requests for ever, nor make the server keep or decode more than a few heads for one.

use std::iter;

use http::{HeaderMap, Request, StatusCode};

use crate::decoder::{TOO_LARGE, decode};
use crate::frame::{self, Code, Fault, Frame};
use crate::priority::Priority;
use crate::request::Fields;
use crate::session::{End, Expects, LAST_PING, Session, Stream, Unfinished};
use crate::window::Window;

/// Requests that a client may waste beyond its streams. Then its connection takes no more; at twice as many it ends.
pub(super) const WASTED: u32 = 1_000;
/// A head that is too large gets 431 up to this size, or up to twice its limit.
const MAX_REFUSED: usize = 128 << 10;

const NO_PREFACE: Fault = Fault::new(Code::Protocol, "invalid HTTP/2 connection preface");
const OUT_OF_PLACE: Fault = Fault::new(Code::Protocol, "unexpected frame");
const WRONG_NUMBER: Fault = Fault::new(Code::Protocol, "a frame has an invalid value");
const CLOSED: Fault = Fault::new(Code::Closed, "a request on a closed stream");
const OVERFLOW: Fault =
    Fault::new(Code::FlowControl, "a flow control window is exceeded, or too large");
const WASTEFUL: Fault = Fault::new(Code::Calm, "too many requests were cancelled or refused");

/// What the caller has to act on.
#[derive(Debug)]
pub enum Event<'b> {
    /// A new stream.
    Request(u32, Request<()>, Opened),
    /// Content of a request, to be [`Session::consumed`]; and whether it is the last.
    Data(u32, &'b [u8], bool),
    /// The end of a request.
    Trailers(u32, HeaderMap),
    /// The stream is gone: the client has cancelled it, or has broken a rule.
    Reset(u32),
    /// The window of this stream has grown.
    Room(u32),
    /// Those of all streams have.
    RoomForAll,
    /// The client has changed the priority of a stream.
    Priority(u32, Priority),
}

/// What is known of a new stream, apart from its request.
#[derive(Debug, Clone, Copy)]
pub struct Opened {
    /// What follows.
    pub content: Content,
    /// If the client states one.
    pub priority: Option<Priority>,
    /// Roughly the memory of the request, which may be a thousand times its encoded size.
    pub weight: usize,
}

/// What follows the head of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content {
    /// Nothing.
    None,
    /// Content, with its length if that is announced. Any other length resets the stream.
    Follows(Option<u64>),
}

type Read<'b> = Result<Option<Event<'b>>, Fault>;

impl Session {
    /// Takes whole frames from `bytes`, until one is an event. `None`: the rest is the beginning of a frame.
    ///
    /// # Errors
    /// If the connection has to end. The [`Session::output`] tells the client why.
    pub fn read<'b>(&mut self, bytes: &mut &'b [u8]) -> Read<'b> {
        let read = self.next(bytes);
        if let Err(fault) = &read {
            self.end_now(fault.code);
        }
        read
    }

    fn next<'b>(&mut self, bytes: &mut &'b [u8]) -> Read<'b> {
        if let Expects::Preface = self.expects {
            match bytes.strip_prefix(frame::PREFACE) {
                Some(rest) => (*bytes, self.expects) = (rest, Expects::Settings),
                None if frame::PREFACE.starts_with(bytes) => return Ok(None),
                None => return Err(NO_PREFACE),
            }
        }
        while let Some(frame) = Frame::take(bytes)? {
            if let event @ Some(_) = self.frame(frame)? {
                return Ok(event);
            }
        }
        Ok(None)
    }

    fn frame<'b>(&mut self, frame: Frame<'b>) -> Read<'b> {
        match std::mem::replace(&mut self.expects, Expects::Anything) {
            Expects::Continuation(unfinished) => return self.continuation(unfinished, frame),
            Expects::Settings if frame.kind != frame::SETTINGS => return Err(NO_PREFACE),
            Expects::Preface | Expects::Settings | Expects::Anything => {}
        }
        let was_opened = frame.id % 2 == 1 && frame.id <= self.last;
        match (frame.kind, frame.id) {
            (frame::HEADERS, id) if id % 2 == 1 => self.headers(frame),
            (frame::DATA, _) if was_opened => self.content(frame),
            (frame::RST_STREAM, id) if was_opened => {
                frame.exactly::<4>()?;
                let was_open = self.close(id);
                self.gone(id, was_open)
            }
            (frame::WINDOW_UPDATE, id) if was_opened || id == 0 => self.window_update(frame),
            (frame::PRIORITY, 1..) => {
                check_dependency(frame.id, &frame.exactly::<5>()?).map(|()| None)
            }
            (frame::PRIORITY_UPDATE, 0) => {
                let (id, value) = frame.payload.split_first_chunk().ok_or(WRONG_NUMBER)?;
                let id = u32::from_be_bytes(*id) & frame::LARGEST;
                Ok(Some(Event::Priority(id, Priority::parse(value))))
            }
            (frame::SETTINGS, 0) if frame.has(frame::ACK) => frame.exactly::<0>().map(|_| None),
            (frame::SETTINGS, 0) => self.settings(frame),
            (frame::PING, 0) => self.ping(frame),
            // It forbids new streams to its receiver, not to its sender (§6.8).
            (frame::GOAWAY, 0) => {
                self.end_gracefully();
                Ok(None)
            }
            (..=frame::CONTINUATION | frame::PRIORITY_UPDATE, _) => Err(OUT_OF_PLACE),
            _ => Ok(None), // an extension (§5.5)
        }
    }

    fn headers<'b>(&mut self, frame: Frame<'_>) -> Read<'b> {
        let block = frame.content(if frame.has(frame::HAS_PRIORITY) { 5 } else { 0 })?;
        if frame.has(frame::HAS_PRIORITY) {
            check_dependency(frame.id, frame.content(0)?)?;
        }
        let (id, is_last) = (frame.id, frame.has(frame::END_STREAM));
        if frame.has(frame::END_HEADERS) {
            return self.fields(id, block, is_last);
        }
        let unfinished = Unfinished { id, is_last, block: block.to_vec(), size: block.len() };
        self.expects = Expects::Continuation(Box::new(unfinished));
        Ok(None)
    }

    fn continuation<'b>(&mut self, mut so_far: Box<Unfinished>, frame: Frame<'_>) -> Read<'b> {
        if (frame.kind, frame.id) != (frame::CONTINUATION, so_far.id) {
            return Err(OUT_OF_PLACE);
        }
        so_far.size += frame::HEAD + frame.payload.len();
        if so_far.size > self.most_refused() {
            return Err(TOO_LARGE);
        }
        so_far.block.extend_from_slice(frame.payload);
        if frame.has(frame::END_HEADERS) {
            return self.fields(so_far.id, &so_far.block, so_far.is_last);
        }
        self.expects = Expects::Continuation(so_far);
        Ok(None)
    }

    fn most_refused(&self) -> usize {
        self.limits.headers.size.saturating_mul(2).max(MAX_REFUSED)
    }

    /// A whole header block.
    fn fields<'b>(&mut self, id: u32, block: &[u8], is_last: bool) -> Read<'b> {
        let (mut fields, most) = (Fields::up_to(self.limits.headers), self.most_refused());
        decode(&mut self.table, block, most, |name, value| fields.add(name, value))?;
        if id > self.last {
            self.last = id;
            return self.open(id, fields, is_last);
        }
        let Some(stream) = self.streams.get_mut(&id) else {
            // Trailers may have been under way when the server ended their stream.
            let fault = if id == self.last { CLOSED } else { WRONG_NUMBER };
            return if fields.is_of_request { Err(fault) } else { self.waste() };
        };
        if !stream.receives {
            return self.refuse(id, Code::Closed);
        }
        let is_whole = is_last && stream.left.is_none_or(|left| left == 0);
        let Some(trailers) = fields.trailers().filter(|_| is_whole) else {
            return self.refuse(id, Code::Protocol);
        };
        self.has_received(id);
        Ok(Some(Event::Trailers(id, trailers)))
    }

    fn open<'b>(&mut self, id: u32, fields: Fields, is_last: bool) -> Read<'b> {
        if let End::After(_) = self.end {
            return self.waste();
        }
        let is_full = self.streams.len() >= self.limits.streams as usize;
        let (room, window) = (self.first_room, Window::new());
        let stream = Stream { room, window, left: None, receives: !is_last, sends: true };
        let stream = self.streams.entry(id).or_insert(stream);
        let code = if is_full {
            Code::Refused
        } else if fields.is_too_large() {
            let wasted = self.wasted;
            self.head(id, StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, iter::empty(), true);
            self.wasted = wasted; // this is no answer that makes up for one
            Code::Done
        } else {
            let (priority, weight) = (fields.priority, fields.weight());
            let opened = |content| Opened { content, priority, weight };
            match fields.request() {
                Some((request, None | Some(0))) if is_last => {
                    return Ok(Some(Event::Request(id, request, opened(Content::None))));
                }
                Some((request, length)) if !is_last => {
                    stream.left = length;
                    return Ok(Some(Event::Request(id, request, opened(Content::Follows(length)))));
                }
                Some(_) | None => Code::Protocol,
            }
        };
        self.reset(id, code);
        self.waste()
    }

    fn content<'b>(&mut self, frame: Frame<'b>) -> Read<'b> {
        let (id, bytes, is_last) = (frame.id, frame.content(0)?, frame.has(frame::END_STREAM));
        let length = u32::try_from(frame.payload.len()).unwrap_or(u32::MAX);
        if !self.window.take(length) {
            return Err(OVERFLOW);
        }
        let Some(stream) = self.streams.get_mut(&id) else {
            self.give_back(length);
            let is_unseen = matches!(self.end, End::After(last) if id > last);
            if !is_unseen && !self.interrupted.contains(&id) {
                self.ignore_content(id);
                self.write(frame::RST_STREAM, 0, id, &(Code::Closed as u32).to_be_bytes());
            }
            return Ok(None);
        };
        if !stream.window.take(length) {
            self.give_back(length);
            return self.refuse(id, Code::FlowControl);
        }
        if !stream.receives {
            return self.refuse(id, Code::Closed);
        }
        if let Some(left) = stream.left {
            stream.left = left.checked_sub(bytes.len() as u64);
            if stream.left.is_none_or(|left| is_last && left > 0) {
                return self.refuse(id, Code::Protocol);
            }
        }
        self.consumed(id, frame.payload.len() - bytes.len()); // the padding
        if is_last {
            self.has_received(id);
        }
        Ok(Some(Event::Data(id, bytes, is_last)))
    }

    fn has_received(&mut self, id: u32) {
        match self.streams.get_mut(&id) {
            Some(stream) if stream.sends => stream.receives = false,
            _ => drop(self.close(id)),
        }
    }

    fn window_update<'b>(&mut self, frame: Frame<'_>) -> Read<'b> {
        let (id, increment) = (frame.id, u32::from_be_bytes(frame.exactly()?) & frame::LARGEST);
        let room = match self.streams.get_mut(&id) {
            Some(stream) => &mut stream.room,
            None if id == 0 => &mut self.room,
            None => return Ok(None),
        };
        *room += i64::from(increment);
        let fault = match increment {
            0 => WRONG_NUMBER,
            _ if *room > frame::LARGEST.into() => OVERFLOW,
            _ => return Ok((id != 0).then_some(Event::Room(id))),
        };
        if id == 0 { Err(fault) } else { self.refuse(id, fault.code) }
    }

    fn settings<'b>(&mut self, frame: Frame<'_>) -> Read<'b> {
        let before = self.first_room;
        for (name, value) in frame.settings()? {
            match (name, value) {
                (frame::HEADER_TABLE_SIZE, _) => self.encoder.resize(value as usize),
                (frame::INITIAL_WINDOW_SIZE, ..=frame::LARGEST) => self.first_room = value.into(),
                (frame::INITIAL_WINDOW_SIZE, _) => return Err(OVERFLOW),
                (frame::ENABLE_PUSH, 2..) | (frame::MAX_FRAME_SIZE, ..0x4000 | 0x100_0000..) => {
                    return Err(WRONG_NUMBER);
                }
                _ => {}
            }
        }
        let change = self.first_room - before;
        for stream in self.streams.values_mut() {
            stream.room += change;
            if stream.room > frame::LARGEST.into() {
                return Err(OVERFLOW);
            }
        }
        self.write(frame::SETTINGS, frame::ACK, 0, &[]);
        Ok((change > 0).then_some(Event::RoomForAll))
    }

    fn ping<'b>(&mut self, frame: Frame<'_>) -> Read<'b> {
        let payload = frame.exactly()?;
        if !frame.has(frame::ACK) {
            self.write(frame::PING, frame::ACK, 0, &payload);
        } else if payload == LAST_PING && self.end == End::Announced {
            self.end_now(Code::Done);
        }
        Ok(None)
    }

    /// Resets an open stream, whose client has broken a rule.
    fn refuse<'b>(&mut self, id: u32, code: Code) -> Read<'b> {
        self.reset(id, code);
        self.gone(id, true)
    }

    fn gone<'b>(&mut self, id: u32, was_open: bool) -> Read<'b> {
        if !was_open {
            return Ok(None);
        }
        self.waste()?;
        Ok(Some(Event::Reset(id)))
    }

    /// Counts a request that has cost work, and is not answered. Such streams do not count against their limit, so a
    /// client could open any number at once (CVE-2023-44487).
    fn waste<'b>(&mut self) -> Read<'b> {
        self.wasted += 1;
        let most = WASTED.saturating_add(self.limits.streams);
        if self.wasted / 2 > most {
            return Err(WASTEFUL);
        }
        if self.wasted > most && !matches!(self.end, End::After(_)) {
            self.end_now(Code::Done);
        }
        Ok(None)
    }
}

/// The priority tree is ignored, but a stream that depends on itself is an error (RFC 7540 §5.3.1).
fn check_dependency(id: u32, priority: &[u8]) -> Result<(), Fault> {
    let parent = priority.first_chunk().map(|parent| u32::from_be_bytes(*parent) & frame::LARGEST);
    if parent == Some(id) { Err(WRONG_NUMBER) } else { Ok(()) }
}
