//! Validates the frames of a stream (RFC 9114 §7) before h3 sees them.
//!
//! h3 0.0.8 buffers a frame until it is complete, however long it is. It treats an empty DATA frame
//! as the end of the body, panics at the trailers of a stream that ends within DATA, and waits
//! forever for the rest of a control frame that is too short. So it gets only complete frames
//! within the limit, and none that it would not understand.
//!
//! # Invariants
//! - Body data is forwarded as it arrives. Other frames use at most `max_len` bytes of memory.

use bytes::{Buf, Bytes};
use h3::error::Code;
use meridian_edge_http2::priority::Priority;

use crate::http3::error::ProtocolError;
use crate::http3::field_section;

const DATA: u64 = 0x0;
const HEADERS: u64 = 0x1;
const CANCEL_PUSH: u64 = 0x3;
const SETTINGS: u64 = 0x4;
const GOAWAY: u64 = 0x7;
/// The highest frame type that HTTP/2 also has.
const LAST_HTTP2_TYPE: u64 = 0x9;
const MAX_PUSH_ID: u64 = 0xd;

/// The types of unidirectional streams (RFC 9114 §6.2).
const CONTROL: u64 = 0;
const PUSH: u64 = 1;

/// Which frames may come next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Head,
    Content,
    /// After the trailers.
    End,
    Control,
}

#[derive(Debug, Clone, Copy)]
enum State {
    /// In the type of a unidirectional stream.
    StreamType,
    /// A unidirectional stream other than the control stream; its bytes are passed on unchecked.
    Unframed,
    /// In the type and length of a frame.
    FrameHeader,
    /// In a DATA frame, with this many bytes left.
    Data(u64),
    /// In a frame of an unknown type, which is skipped.
    Ignored(u64),
    /// In a frame whose payload starts at `from` in `buffer`, and ends at `until`.
    Buffering { kind: u64, from: usize, until: usize },
}

#[derive(Debug)]
pub(super) struct FrameFilter {
    phase: Phase,
    state: State,
    buffer: Vec<u8>,
    max_len: usize,
    /// The priority in the request's headers, if any.
    pub(super) priority: Option<Priority>,
}

impl FrameFilter {
    pub(super) const fn for_request(max_len: usize) -> Self {
        Self {
            phase: Phase::Head,
            state: State::FrameHeader,
            buffer: Vec::new(),
            max_len,
            priority: None,
        }
    }

    pub(super) const fn for_uni_stream(max_len: usize) -> Self {
        Self {
            phase: Phase::Control,
            state: State::StreamType,
            buffer: Vec::new(),
            max_len,
            priority: None,
        }
    }

    /// Consumes `input` until there are bytes to pass to h3. `None` if more input is needed.
    pub(super) fn next_bytes(&mut self, input: &mut Bytes) -> Result<Option<Bytes>, ProtocolError> {
        while !input.is_empty() {
            let passed = match self.state {
                State::Unframed => Some(std::mem::take(input)),
                State::StreamType => self.read_stream_type(input.get_u8())?,
                State::FrameHeader => self.read_frame_header(input.get_u8())?,
                State::Data(left) => {
                    let part = input.split_to(available_len(left, input));
                    self.state = next_state(left - part.len() as u64, State::Data);
                    Some(part)
                }
                State::Ignored(left) => {
                    let ignored = available_len(left, input);
                    input.advance(ignored);
                    self.state = next_state(left - ignored as u64, State::Ignored);
                    None
                }
                State::Buffering { kind, from, until } => {
                    let part = input.split_to(input.len().min(until - self.buffer.len()));
                    self.buffer.extend_from_slice(&part);
                    if self.buffer.len() == until { self.finish_frame(kind, from)? } else { None }
                }
            };
            if passed.is_some() {
                return Ok(passed);
            }
        }
        Ok(None)
    }

    /// Whether the stream may end here.
    pub(super) fn check_end(&self) -> Result<(), ProtocolError> {
        match self.state {
            State::StreamType | State::Unframed => Ok(()),
            State::FrameHeader if self.buffer.is_empty() => Ok(()),
            _ => Err(ProtocolError::Connection(
                Code::H3_FRAME_ERROR,
                "a stream ended within a frame",
            )),
        }
    }

    fn read_stream_type(&mut self, byte: u8) -> Result<Option<Bytes>, ProtocolError> {
        self.buffer.push(byte);
        let Some(kind) = decode_varint(&mut self.buffer.as_slice()) else { return Ok(None) };
        if kind == PUSH {
            let reason = "clients push nothing";
            return Err(ProtocolError::Connection(Code::H3_STREAM_CREATION_ERROR, reason));
        }
        self.state = if kind == CONTROL { State::FrameHeader } else { State::Unframed };
        Ok(Some(std::mem::take(&mut self.buffer).into()))
    }

    fn read_frame_header(&mut self, byte: u8) -> Result<Option<Bytes>, ProtocolError> {
        self.buffer.push(byte);
        let mut head = self.buffer.as_slice();
        let (Some(kind), Some(length)) = (decode_varint(&mut head), decode_varint(&mut head))
        else {
            return Ok(None);
        };
        match (kind, self.phase) {
            (DATA, Phase::Content) => {
                let head = std::mem::take(&mut self.buffer);
                self.state = next_state(length, State::Data);
                Ok((length > 0).then(|| head.into()))
            }
            (HEADERS, Phase::Head | Phase::Content)
            | (CANCEL_PUSH | SETTINGS | GOAWAY | MAX_PUSH_ID, Phase::Control) => {
                let length = self.check_length(kind, length)?;
                let from = self.buffer.len();
                self.state = State::Buffering { kind, from, until: from + length };
                if length == 0 { self.finish_frame(kind, from) } else { Ok(None) }
            }
            (0..=LAST_HTTP2_TYPE | MAX_PUSH_ID, _) => {
                let reason = "this frame is not allowed here";
                Err(ProtocolError::Connection(Code::H3_FRAME_UNEXPECTED, reason))
            }
            _ => {
                self.check_length(kind, length)?;
                self.buffer.clear();
                self.state = next_state(length, State::Ignored);
                Ok(None)
            }
        }
    }

    /// The length of a frame other than DATA, if it is within the limit.
    fn check_length(&self, kind: u64, length: u64) -> Result<usize, ProtocolError> {
        let allowed = usize::try_from(length).ok().filter(|length| *length <= self.max_len);
        allowed.ok_or(match (kind, self.phase) {
            (HEADERS, Phase::Head) => ProtocolError::HeadTooLarge,
            _ => ProtocolError::Connection(
                Code::H3_EXCESSIVE_LOAD,
                "a frame is longer than the limit",
            ),
        })
    }

    /// Validates a completely buffered frame.
    fn finish_frame(&mut self, kind: u64, from: usize) -> Result<Option<Bytes>, ProtocolError> {
        let frame = Bytes::from(std::mem::take(&mut self.buffer));
        let mut payload = frame.get(from..).unwrap_or_default();
        self.state = State::FrameHeader;
        match kind {
            HEADERS => {
                let checked = field_section::check_section(payload, self.phase == Phase::Head)?;
                self.phase = if self.phase == Phase::Head { Phase::Content } else { Phase::End };
                self.priority = self.priority.or(checked.priority);
                if let Some(section) = checked.escaped {
                    return Ok(Some(encode_headers(&section)));
                }
            }
            SETTINGS => {}
            _ if decode_varint(&mut payload).is_some() && payload.is_empty() => {}
            _ => {
                let reason = "this frame consists of one number";
                return Err(ProtocolError::Connection(Code::H3_FRAME_ERROR, reason));
            }
        }
        Ok(Some(frame))
    }
}

/// Encodes a `HEADERS` frame, with its length as an eight-byte varint.
fn encode_headers(section: &[u8]) -> Bytes {
    let length = 0b11 << 62 | section.len() as u64;
    [&[0x1][..], &length.to_be_bytes(), section].concat().into()
}

/// The state when `left` bytes of a frame remain.
fn next_state(left: u64, in_frame: fn(u64) -> State) -> State {
    if left == 0 { State::FrameHeader } else { in_frame(left) }
}

/// How much of `input` belongs to a frame with `left` bytes remaining.
fn available_len(left: u64, input: &Bytes) -> usize {
    input.len().min(usize::try_from(left).unwrap_or(usize::MAX))
}

/// Decodes a variable-length integer (RFC 9000 §16), if it is complete: its first two bits give its
/// length.
fn decode_varint(from: &mut &[u8]) -> Option<u64> {
    let length = 1 << (from.first()? >> 6);
    let (bytes, rest) = from.split_at_checked(length)?;
    *from = rest;
    let value = bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
    Some(value & (u64::MAX >> (66 - 8 * length)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_LENGTH: usize = 1_000;
    /// `GET https://` with the path `/`.
    const HEAD: &[u8] = &[1, 5, 0, 0, 0xd1, 0xd7, 0xc1];

    /// What h3 gets of a stream that comes in parts of this size, with its end.
    fn passed(
        mut frames: FrameFilter,
        stream: &[u8],
        each: usize,
    ) -> Result<Vec<u8>, ProtocolError> {
        let mut passed = Vec::new();
        for part in stream.chunks(each) {
            let mut part = Bytes::copy_from_slice(part);
            while let Some(bytes) = frames.next_bytes(&mut part)? {
                passed.extend_from_slice(&bytes);
            }
            assert!(part.is_empty() && frames.buffer.len() <= MAX_LENGTH + 16);
        }
        frames.check_end().map(|()| passed)
    }

    fn fails(stream: &[u8], with: Code) {
        for each in [1, 3, 7_000] {
            match passed(FrameFilter::for_request(MAX_LENGTH), stream, each) {
                Err(ProtocolError::Connection(code, _)) if code == with => {}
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
            assert_eq!(passed(FrameFilter::for_request(MAX_LENGTH), &stream, each).unwrap(), want);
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
        assert_eq!(
            passed(FrameFilter::for_request(MAX_LENGTH), &long, 1),
            Err(ProtocolError::HeadTooLarge)
        );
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
                let passed = passed(FrameFilter::for_uni_stream(MAX_LENGTH), &stream, each);
                let found = passed.map(drop).map_err(|fault| match fault {
                    ProtocolError::Connection(code, _) => code,
                    other => panic!("{other:?}"),
                });
                assert_eq!(found, want, "{stream:?}");
            }
        }
    }
}
