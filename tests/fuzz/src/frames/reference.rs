//! h2's server, which gets each frame after ours and must deliver the same parts.
//!
//! The comparison ends when only one of them refuses a frame, as their states differ from then on.

use std::task::{Context, Poll};

use bytes::{Bytes};
use h2::frame::{Frame};
use h2::server::{Builder, Connection, SendResponse};
use h2::{Reason, RecvStream};

use crate::finding::{Checked, Finding, require, require_equal};
use crate::frames::rules::{Part, check_head, trim_values};
use crate::http_message::encode_frame;
use crate::pipe::{FrameReader, Pipe, poll_once, poll_until_idle};

const HEADERS: u8 = 1;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

pub(super) struct Reference {
    /// Dropping a handle would reset its stream.
    streams: Vec<Stream>,
    connection: Connection<Pipe, Bytes>,
    is_over: bool,
    pipe: Pipe,
    output: FrameReader,
    /// A `HEADERS` frame that waits for its `CONTINUATION`.
    unfinished: Option<Vec<u8>>,
}

struct Stream {
    body: RecvStream,
    response: SendResponse<Bytes>,
    is_over: bool,
}

impl Reference {
    pub(super) fn new(opening: &[u8], max_head_size: u32) -> Self {
        let (pipe, mut builder) = (Pipe::default(), Builder::new());
        builder.initial_window_size(1 << 30).initial_connection_window_size(1 << 30);
        builder.max_header_list_size(max_head_size);
        pipe.push_bytes(opening);
        let connection = poll_once(builder.handshake(pipe.clone())).unwrap().unwrap();
        let (streams, output) = (Vec::new(), FrameReader::new());
        let mut reference =
            Self { streams, connection, is_over: false, pipe, output, unfinished: None };
        reference.poll_parts();
        reference
    }

    /// `ours`, `has_refused`: what our server did with `frame`. Returns whether the comparison can go on.
    pub(super) fn compare_frame(
        &mut self,
        frame: Vec<u8>,
        ours: &[Part],
        has_refused: bool,
    ) -> Result<bool, Finding> {
        if let Some(first) = &self.unfinished
            && (frame[3] != CONTINUATION || frame[5..9] != first[5..9])
        {
            return require(has_refused, "header block interrupted", frame[3]).map(|()| false);
        }
        let Some(frame) = self.join_continuation(frame) else { return Ok(!has_refused) };
        if frame[3] == GOAWAY || depends_on_itself(&frame) {
            return Ok(false);
        }
        self.pipe.push_bytes(&frame);
        let parts = self.poll_parts();
        let output = self.output.read_frames(&self.pipe.take_written()).unwrap();
        // Each server has its own limits for floods and for the size of a head.
        let is_limit = |frame: &Frame| match frame {
            Frame::GoAway(away) => away.reason() == Reason::ENHANCE_YOUR_CALM,
            other => matches!(other, Frame::Headers(_)),
        };
        if output.iter().any(is_limit) {
            return Ok(false);
        }
        // h2 drops a fragment unchecked. We refuse in it what HTTP/1.1 refuses, so a stream error is right.
        if ours.is_empty() && has_refused && may_have_fragment(&frame) {
            return Ok(false);
        }
        compare_parts(ours, &parts)?;
        let is_reset = output.iter().any(|frame| matches!(frame, Frame::Reset(_)));
        let is_over = self.is_over || output.iter().any(|frame| matches!(frame, Frame::GoAway(_)));
        Ok(!is_over && is_reset == has_refused && ours == parts)
    }

    /// h2 checks each fragment of a header block on its own, and misses some errors that way.
    fn join_continuation(&mut self, mut frame: Vec<u8>) -> Option<Vec<u8>> {
        if let Some(mut first) = self.unfinished.take() {
            let end = first.len() - if first[4] & PADDED == 0 { 0 } else { first[9].into() };
            first.splice(end..end, frame[9..].iter().copied());
            frame = encode_frame(
                HEADERS,
                first[4] | frame[4] & END_HEADERS,
                first[8].into(),
                &first[9..],
            );
        }
        if frame[3] == HEADERS && frame[4] & END_HEADERS == 0 {
            self.unfinished = Some(frame);
            return None;
        }
        Some(frame)
    }

    fn poll_parts(&mut self) -> Vec<Part> {
        let mut parts = Vec::new();
        poll_until_idle(|context| {
            while !self.is_over
                && let Poll::Ready(accepted) = self.connection.poll_accept(context)
            {
                let Some(Ok((request, response))) = accepted else { return self.is_over = true };
                parts.push(Part::from_request(response.stream_id().into(), &request));
                self.streams.push(Stream { body: request.into_body(), response, is_over: false });
            }
            for stream in self.streams.iter_mut().filter(|stream| !stream.is_over) {
                stream.is_over = stream.poll_body(context, &mut parts).is_ready();
            }
        });
        parts
    }
}

impl Stream {
    fn poll_body(
        &mut self,
        context: &mut Context,
        parts: &mut Vec<Part>,
    ) -> Poll<Result<(), h2::Error>> {
        let id = self.response.stream_id().into();
        while let Some(data) = std::task::ready!(self.body.poll_data(context)) {
            parts.extend(Part::from_data(id, &data?));
        }
        let trailers = std::task::ready!(self.body.poll_trailers(context))?;
        parts.extend(trailers.map(|trailers| Part::Trailers(id, trim_values(&trailers))));
        parts.push(Part::End(id));
        Poll::Ready(Ok(()))
    }
}

/// h2 resets such a stream without decoding its headers. RFC 9113 has dropped the rule.
fn depends_on_itself(frame: &[u8]) -> bool {
    let start = 9 + usize::from(frame[4] & PADDED != 0);
    let parent =
        frame.get(start..start + 4).filter(|_| frame[3] == HEADERS && frame[4] & PRIORITY != 0);
    parent.is_some_and(|parent| parent[0] & 0x7f == 0 && parent[1..] == frame[6..9])
}

/// Whether a header block has a `#`, plain or in Huffman code.
fn may_have_fragment(frame: &[u8]) -> bool {
    let has_code = |bytes: &[u8]| {
        let bits = u32::from_be_bytes([0, bytes[0], bytes[1], bytes.get(2).copied().unwrap_or(0)]);
        (5..=12).any(|shift| bits >> shift & 0xfff == 0xffa)
    };
    frame[3] == HEADERS
        && (frame[9..].contains(&b'#') || (9..frame.len() - 1).any(|at| has_code(&frame[at..])))
}

fn compare_parts(ours: &[Part], reference: &[Part]) -> Checked {
    match (ours, reference) {
        ([Part::Head(_, head), ..], []) if head.is_beyond_h2() => Ok(()),
        ([Part::Head(..), ..], []) => {
            require_equal(ours, reference, "request accepted, h2 rejects")
        }
        ([_, ..], []) => require_equal(ours, reference, "body accepted, h2 rejects"),
        ([], [Part::Head(_, head), ..]) => {
            require(check_head(head).is_err(), "valid request rejected", head)
        }
        // h2 drops pseudo-headers from trailers, so it cannot show whether they were valid.
        ([], [Part::Trailers(..), ..]) => Ok(()),
        ([], [_, ..]) => require_equal(ours, reference, "body rejected, h2 accepts"),
        _ => require_equal(ours, reference, "request differs"),
    }
}
