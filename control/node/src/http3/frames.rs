//! The frames of a stream (RFC 9114 §7), before h3 sees them.
//!
//! h3 0.0.8 keeps what comes until a frame is whole, however long that is. It takes an empty DATA frame for the end
//! of the content, panics at the trailers of a stream that ends within DATA, and waits forever for the rest of a
//! control frame that is too short. So it gets only whole frames within the limit, and none that it would not
//! understand.
//!
//! # Invariants
//! - Content passes as it comes. Of anything else at most `most` bytes are in memory.

use bytes::{Buf, Bytes};
use h3::error::Code;
use meridian_edge_http2::priority::Priority;

use crate::http3::fault::Fault;
use crate::http3::field_section;

const DATA: u64 = 0x0;
const HEADERS: u64 = 0x1;
const CANCEL_PUSH: u64 = 0x3;
const SETTINGS: u64 = 0x4;
const GOAWAY: u64 = 0x7;
/// The last of those that HTTP/2 has, too.
const LAST_OF_HTTP2: u64 = 0x9;
const MAX_PUSH_ID: u64 = 0xd;

/// The types of streams in one direction (RFC 9114 §6.2).
const CONTROL: u64 = 0;
const PUSH: u64 = 1;

/// Which frames may come next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Head,
    Content,
    /// After the trailers.
    End,
    Control,
}

#[derive(Debug, Clone, Copy)]
enum State {
    /// In the type of a stream in one direction.
    Type,
    /// The stream has no frames.
    Unframed,
    /// In the type and length of a frame.
    Between,
    /// In content, with so many bytes to come.
    Data(u64),
    /// In a frame that means nothing here.
    Ignored(u64),
    /// In a frame whose payload starts at `from` in `begun`, and ends at `until`.
    Gathered { kind: u64, from: usize, until: usize },
}

/// See the module.
#[derive(Debug)]
pub(super) struct Frames {
    place: Place,
    state: State,
    begun: Vec<u8>,
    most: usize,
    /// If the head of the request states one.
    pub(super) priority: Option<Priority>,
}

impl Frames {
    /// Of a request.
    pub(super) const fn of_request(most: usize) -> Self {
        Self { place: Place::Head, state: State::Between, begun: Vec::new(), most, priority: None }
    }

    /// Of a stream in one direction.
    pub(super) const fn of_client(most: usize) -> Self {
        Self { place: Place::Control, state: State::Type, begun: Vec::new(), most, priority: None }
    }

    /// Reads `came` up to the next bytes for h3. `None`: it needs more.
    pub(super) fn next(&mut self, came: &mut Bytes) -> Result<Option<Bytes>, Fault> {
        while !came.is_empty() {
            let passed = match self.state {
                State::Unframed => Some(std::mem::take(came)),
                State::Type => self.begin_stream(came.get_u8())?,
                State::Between => self.begin_frame(came.get_u8())?,
                State::Data(left) => {
                    let part = came.split_to(within(left, came));
                    self.state = after(left - part.len() as u64, State::Data);
                    Some(part)
                }
                State::Ignored(left) => {
                    let ignored = within(left, came);
                    came.advance(ignored);
                    self.state = after(left - ignored as u64, State::Ignored);
                    None
                }
                State::Gathered { kind, from, until } => {
                    let part = came.split_to(came.len().min(until - self.begun.len()));
                    self.begun.extend_from_slice(&part);
                    if self.begun.len() == until { self.finish(kind, from)? } else { None }
                }
            };
            if passed.is_some() {
                return Ok(passed);
            }
        }
        Ok(None)
    }

    /// Whether the stream may end here.
    pub(super) fn end(&self) -> Result<(), Fault> {
        match self.state {
            State::Type | State::Unframed => Ok(()),
            State::Between if self.begun.is_empty() => Ok(()),
            _ => Err(Fault::Connection(Code::H3_FRAME_ERROR, "a stream ended within a frame")),
        }
    }

    fn begin_stream(&mut self, byte: u8) -> Result<Option<Bytes>, Fault> {
        self.begun.push(byte);
        let Some(kind) = number(&mut self.begun.as_slice()) else { return Ok(None) };
        if kind == PUSH {
            let reason = "clients push nothing";
            return Err(Fault::Connection(Code::H3_STREAM_CREATION_ERROR, reason));
        }
        self.state = if kind == CONTROL { State::Between } else { State::Unframed };
        Ok(Some(std::mem::take(&mut self.begun).into()))
    }

    fn begin_frame(&mut self, byte: u8) -> Result<Option<Bytes>, Fault> {
        self.begun.push(byte);
        let mut head = self.begun.as_slice();
        let (Some(kind), Some(length)) = (number(&mut head), number(&mut head)) else {
            return Ok(None);
        };
        match (kind, self.place) {
            (DATA, Place::Content) => {
                let head = std::mem::take(&mut self.begun);
                self.state = after(length, State::Data);
                Ok((length > 0).then(|| head.into()))
            }
            (HEADERS, Place::Head | Place::Content)
            | (CANCEL_PUSH | SETTINGS | GOAWAY | MAX_PUSH_ID, Place::Control) => {
                let length = self.limited(kind, length)?;
                let from = self.begun.len();
                self.state = State::Gathered { kind, from, until: from + length };
                if length == 0 { self.finish(kind, from) } else { Ok(None) }
            }
            (0..=LAST_OF_HTTP2 | MAX_PUSH_ID, _) => {
                let reason = "this frame is not allowed here";
                Err(Fault::Connection(Code::H3_FRAME_UNEXPECTED, reason))
            }
            _ => {
                self.limited(kind, length)?;
                self.begun.clear();
                self.state = after(length, State::Ignored);
                Ok(None)
            }
        }
    }

    /// The length of a frame that is no content, if it is within the limit.
    fn limited(&self, kind: u64, length: u64) -> Result<usize, Fault> {
        let within = usize::try_from(length).ok().filter(|length| *length <= self.most);
        within.ok_or(match (kind, self.place) {
            (HEADERS, Place::Head) => Fault::TooLong,
            _ => Fault::Connection(Code::H3_EXCESSIVE_LOAD, "a frame is longer than the limit"),
        })
    }

    /// A whole frame.
    fn finish(&mut self, kind: u64, from: usize) -> Result<Option<Bytes>, Fault> {
        let frame = Bytes::from(std::mem::take(&mut self.begun));
        let mut payload = frame.get(from..).unwrap_or_default();
        self.state = State::Between;
        match kind {
            HEADERS => {
                let checked = field_section::check(payload, self.place == Place::Head)?;
                self.place = if self.place == Place::Head { Place::Content } else { Place::End };
                self.priority = self.priority.or(checked.priority);
                if let Some(section) = checked.escaped {
                    return Ok(Some(encode_headers(&section)));
                }
            }
            SETTINGS => {}
            _ if number(&mut payload).is_some() && payload.is_empty() => {}
            _ => {
                let reason = "this frame consists of one number";
                return Err(Fault::Connection(Code::H3_FRAME_ERROR, reason));
            }
        }
        Ok(Some(frame))
    }
}

/// A `HEADERS` frame, with its length in eight bytes.
fn encode_headers(section: &[u8]) -> Bytes {
    let length = 0b11 << 62 | section.len() as u64;
    [&[0x1][..], &length.to_be_bytes(), section].concat().into()
}

/// The state with so many bytes `left` of a frame.
fn after(left: u64, of_frame: fn(u64) -> State) -> State {
    if left == 0 { State::Between } else { of_frame(left) }
}

/// How much of `came` belongs to a frame with so many bytes `left`.
fn within(left: u64, came: &Bytes) -> usize {
    came.len().min(usize::try_from(left).unwrap_or(usize::MAX))
}

/// A number (RFC 9000 §16), if it is complete: its first two bits are its length.
fn number(from: &mut &[u8]) -> Option<u64> {
    let length = 1 << (from.first()? >> 6);
    let (bytes, rest) = from.split_at_checked(length)?;
    *from = rest;
    let all = bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
    Some(all & (u64::MAX >> (66 - 8 * length)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_LENGTH: usize = 1_000;
    /// `GET https://` with the path `/`.
    const HEAD: &[u8] = &[1, 5, 0, 0, 0xd1, 0xd7, 0xc1];

    /// What h3 gets of a stream that comes in parts of this size, with its end.
    fn passed(mut frames: Frames, stream: &[u8], each: usize) -> Result<Vec<u8>, Fault> {
        let mut passed = Vec::new();
        for part in stream.chunks(each) {
            let mut part = Bytes::copy_from_slice(part);
            while let Some(bytes) = frames.next(&mut part)? {
                passed.extend_from_slice(&bytes);
            }
            assert!(part.is_empty() && frames.begun.len() <= MAX_LENGTH + 16);
        }
        frames.end().map(|()| passed)
    }

    fn fails(stream: &[u8], with: Code) {
        for each in [1, 3, 7_000] {
            match passed(Frames::of_request(MAX_LENGTH), stream, each) {
                Err(Fault::Connection(code, _)) if code == with => {}
                other => panic!("{stream:?}: {other:?}"),
            }
        }
    }

    #[test]
    fn h3_gets_only_whole_frames_that_it_understands() {
        let (content, empty) = ([&[0, 0x7f, 0xff][..], &[9; 16_383]].concat(), [0, 0]);
        let ignored = [0x21, 3, 1, 2, 3];
        let trailers = [1, 3, 0, 0, 0xc2];
        let stream = [&ignored, HEAD, &empty, &content, &ignored, &content, &trailers].concat();
        let want = [HEAD, &content, &content, &trailers].concat();
        for each in [1, 2, 5, 5_000, stream.len()] {
            assert_eq!(passed(Frames::of_request(MAX_LENGTH), &stream, each).unwrap(), want);
        }
    }

    #[test]
    fn bad_frames_end_the_connection() {
        let after_head = |frame: &[u8]| [HEAD, frame].concat();
        fails(&[0, 1, 9], Code::H3_FRAME_UNEXPECTED);
        for kind in [2, 3, 4, 5, 6, 7, 8, 9, 0xd] {
            fails(&after_head(&[kind, 0]), Code::H3_FRAME_UNEXPECTED);
        }
        fails(&after_head(&[1, 2, 0, 0, 0, 1, 9]), Code::H3_FRAME_UNEXPECTED);
        fails(&after_head(&[0, 9, 1]), Code::H3_FRAME_ERROR);
        fails(&after_head(&[0]), Code::H3_FRAME_ERROR);
        fails(&HEAD[..4], Code::H3_FRAME_ERROR);
        fails(&after_head(&[0x40, 33, 0x80, 1, 0, 0]), Code::H3_EXCESSIVE_LOAD);
        let long = [1, 0x80, 1, 0, 0, 0];
        assert_eq!(passed(Frames::of_request(MAX_LENGTH), &long, 1), Err(Fault::TooLong));
    }

    #[test]
    fn streams_in_one_direction_have_a_type() {
        let settings = [4, 2, 6, 9];
        for (kind, rest, want) in [
            (&[0][..], &settings[..], Ok(())),
            (&[0x40, 0], &settings, Ok(())), // the same type in two bytes
            (&[0x40, 0], &[4, 0x80, 1, 0, 0], Err(Code::H3_EXCESSIVE_LOAD)),
            (&[0], &[7, 0], Err(Code::H3_FRAME_ERROR)),
            (&[0], &[7, 2, 0, 0], Err(Code::H3_FRAME_ERROR)),
            (&[0], &[7, 1, 0], Ok(())),
            (&[0], &[1, 2, 0, 0], Err(Code::H3_FRAME_UNEXPECTED)),
            (&[1], &[0], Err(Code::H3_STREAM_CREATION_ERROR)),
            (&[2], &[0x20], Ok(())),
            (&[0x54], &[9; 99], Ok(())),
        ] {
            let stream = [kind, rest].concat();
            for each in [1, 100] {
                let passed = passed(Frames::of_client(MAX_LENGTH), &stream, each);
                let found = passed.map(drop).map_err(|fault| match fault {
                    Fault::Connection(code, _) => code,
                    other => panic!("{other:?}"),
                });
                assert_eq!(found, want, "{stream:?}");
            }
        }
    }
}
