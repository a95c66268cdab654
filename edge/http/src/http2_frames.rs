//! Finds the bytes of an HTTP/2 connection that belong to messages: headers, trailers and body data
//! (RFC 9113 §6.1, §6.2). A client that only exchanges settings, pings and window updates makes no
//! progress. Such control frames are acknowledged as fast as they arrive, so [`FrameMeter`]
//! throttles reads when there are too many (§10.5).
//!
//! Tracks frames by their lengths, across reads of any size. It does not validate them.

use std::io::IoSlice;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

/// Size of a frame header (RFC 9113 §4.1).
const FRAME_HEADER_LEN: usize = 9;
/// Size of the client's preface (RFC 9113 §3.4).
const PREFACE_LEN: usize = 24;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;

/// Max burst of control frames, such as pings, that a client may send.
const MAX_BUDGET: u32 = 1_000;

/// Any transfer of message bytes restores `REFILL` frames of budget, plus one per
/// `BYTES_PER_REFILL` body bytes: clients react to body data with window updates and measure with
/// pings.
const REFILL: u32 = 10;
const BYTES_PER_REFILL: usize = 512;

/// Delay for each control frame beyond the budget. A client that pings every few seconds never
/// notices it.
const PAUSE: Duration = Duration::from_millis(10);

/// The progress that a read or write has made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IoProgress {
    /// Some of the bytes belong to a message.
    pub has_message: bool,
    /// Number of body bytes.
    pub body_bytes: usize,
}

impl IoProgress {
    /// Progress for `bytes` bytes that all count as body data.
    pub const fn from_len(bytes: usize) -> Self {
        Self { has_message: bytes > 0, body_bytes: bytes }
    }
}

/// Tracks the frames of a server-side connection in both directions, and throttles control frames.
#[derive(Debug)]
pub struct FrameMeter {
    inbound: FrameScanner,
    outbound: FrameScanner,
    /// Control frames that the client may still send before it is throttled.
    budget: u32,
    /// How long the server must wait before its next read.
    delay: Duration,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Default for FrameMeter {
    fn default() -> Self {
        let inbound = FrameScanner::for_client();
        let outbound = FrameScanner::default();
        Self { inbound, outbound, budget: MAX_BUDGET, delay: Duration::ZERO, pause: None }
    }
}

impl FrameMeter {
    /// Examines bytes from the client.
    pub fn record_read(&mut self, bytes: &[u8]) -> IoProgress {
        let progress = self.inbound.scan(bytes);
        self.refill_budget(progress);
        let control_frames = std::mem::take(&mut self.inbound.control_frames);
        self.delay += PAUSE.saturating_mul(control_frames.saturating_sub(self.budget));
        self.budget = self.budget.saturating_sub(control_frames);
        progress
    }

    /// Examines the first `bytes` of these slices, which were sent to the client.
    pub fn record_write(&mut self, slices: &[IoSlice<'_>], bytes: usize) -> IoProgress {
        let progress = self.outbound.scan_slices(slices, bytes);
        self.refill_budget(progress);
        progress
    }

    fn refill_budget(&mut self, progress: IoProgress) {
        if progress.has_message {
            let more = u32::try_from(progress.body_bytes / BYTES_PER_REFILL).unwrap_or(MAX_BUDGET);
            let budget = self.budget.saturating_add(REFILL).saturating_add(more);
            self.budget = budget.min(MAX_BUDGET);
        }
    }

    /// Ready when the server may read again.
    pub fn poll_pause(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if !self.delay.is_zero() {
            self.pause = Some(Box::pin(sleep(std::mem::take(&mut self.delay))));
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        Poll::Ready(())
    }
}

/// Tracks frame boundaries in one direction of a connection.
#[derive(Debug, Default)]
struct FrameScanner {
    /// Bytes left before the next frame header.
    left: usize,
    kind: u8,
    head: [u8; FRAME_HEADER_LEN],
    /// Bytes of the next header that have arrived.
    header_len: usize,
    /// Control frames and empty frames not yet charged to the budget.
    control_frames: u32,
}

impl FrameScanner {
    /// A scanner for the client's direction, which begins with the preface.
    fn for_client() -> Self {
        Self { left: PREFACE_LEN, kind: u8::MAX, ..Self::default() }
    }

    /// Examines the first `bytes` of these slices.
    fn scan_slices(&mut self, slices: &[IoSlice<'_>], mut bytes: usize) -> IoProgress {
        let mut total = IoProgress::from_len(0);
        for slice in slices {
            let chunk = slice.get(..bytes.min(slice.len())).unwrap_or_default();
            let IoProgress { has_message, body_bytes } = self.scan(chunk);
            total = IoProgress {
                has_message: total.has_message | has_message,
                body_bytes: total.body_bytes + body_bytes,
            };
            bytes -= chunk.len();
        }
        total
    }

    fn scan(&mut self, mut bytes: &[u8]) -> IoProgress {
        let mut total = IoProgress::from_len(0);
        while !bytes.is_empty() {
            let is_head = self.left == 0;
            let wanted = if is_head { FRAME_HEADER_LEN - self.header_len } else { self.left };
            let (chunk, rest) = bytes.split_at(wanted.min(bytes.len()));
            if is_head {
                self.scan_header(chunk);
            } else {
                self.left -= chunk.len();
                total.has_message |= self.is_message_frame();
                total.body_bytes += if self.kind == DATA { chunk.len() } else { 0 };
            }
            bytes = rest;
        }
        total
    }

    /// Reads bytes of a frame header.
    fn scan_header(&mut self, bytes: &[u8]) {
        match bytes.try_into() {
            Ok(complete) => self.head = complete, // the usual case
            Err(_) => {
                for (slot, byte) in self.head.iter_mut().skip(self.header_len).zip(bytes) {
                    *slot = *byte;
                }
            }
        }
        self.header_len += bytes.len();
        if self.header_len >= FRAME_HEADER_LEN {
            let [a, b, c, kind, ..] = self.head;
            self.left = u32::from_be_bytes([0, a, b, c]) as usize;
            (self.kind, self.header_len) = (kind, 0);
            if !self.is_message_frame() || self.left == 0 {
                self.control_frames = self.control_frames.saturating_add(1);
            }
        }
    }

    fn is_message_frame(&self) -> bool {
        [DATA, HEADERS, CONTINUATION].contains(&self.kind)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PING: u8 = 6;
    const SETTINGS: u8 = 4;
    const PREFACE_LEN: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

    fn frame(kind: u8, length: usize) -> Vec<u8> {
        let mut bytes = u32::try_from(length).unwrap().to_be_bytes()[1..].to_vec();
        bytes.extend([kind, 0, 0, 0, 0, 1]);
        bytes.resize(FRAME_HEADER_LEN + length, DATA); // the payload must not be parsed
        bytes
    }

    fn of(frames: &mut FrameScanner, pieces: &[&[u8]]) -> IoProgress {
        let slices: Vec<_> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
        frames.scan_slices(&slices, pieces.iter().map(|piece| piece.len()).sum())
    }

    #[test]
    fn only_headers_and_content_count() {
        let rows = [
            (vec![frame(PING, 8), frame(PING, 8)], false, 0),
            (vec![frame(SETTINGS, 0), frame(8, 4)], false, 0), // a window update
            (vec![frame(PING, 8), frame(HEADERS, 5)], true, 0),
            (vec![frame(DATA, 0)], false, 0),
            (vec![frame(DATA, 100), frame(PING, 8), frame(DATA, 1)], true, 101),
        ];
        for (sent, has_message, body_bytes) in rows {
            let bytes = sent.concat();
            let want = IoProgress { has_message, body_bytes };
            assert_eq!(of(&mut FrameScanner::default(), &[&bytes]), want, "{sent:?}");
            let mut client = FrameScanner::for_client();
            assert_eq!(of(&mut client, &[PREFACE_LEN]), IoProgress::from_len(0));
            assert_eq!(of(&mut client, &[&bytes]), want, "{sent:?}");
        }
    }

    /// The pauses of a client that sends `frames` 100,000 times, and gets `content` after each.
    fn pauses(frames: &[u8], content: usize) -> Duration {
        let (mut traffic, answer) = (FrameMeter::default(), frame(DATA, content));
        traffic.record_read(PREFACE_LEN);
        for _ in 0..100_000 {
            traffic.record_read(frames);
            if content > 0 {
                traffic.record_write(&[IoSlice::new(&answer)], answer.len());
            }
        }
        traffic.delay
    }

    #[test]
    fn only_frames_without_messages_cause_pauses() {
        let beyond = PAUSE * (100_000 - MAX_BUDGET);
        assert_eq!(pauses(&frame(PING, 8), 0), beyond);
        assert_eq!(pauses(&frame(SETTINGS, 0), 0), beyond);
        assert_eq!(pauses(&frame(DATA, 0), 0), beyond);
        assert_eq!(pauses(&frame(HEADERS, 5), 0), Duration::ZERO);
        // A client that measures, and enlarges both windows, after each piece of content.
        let updates = [frame(8, 4), frame(8, 4), frame(PING, 8)].concat();
        assert_eq!(pauses(&updates, 1), Duration::ZERO);
        assert_eq!(pauses(&updates.repeat(16), 1 << 16), Duration::ZERO);
    }

    #[test]
    fn counts_only_bytes_that_were_written() {
        let (head, content) = (frame(DATA, 10), [0; 10]);
        let slices = [IoSlice::new(&head[..FRAME_HEADER_LEN]), IoSlice::new(&content)];
        let mut frames = FrameScanner::default();
        assert_eq!(
            frames.scan_slices(&slices, FRAME_HEADER_LEN + 4),
            IoProgress { has_message: true, body_bytes: 4 }
        );
        let rest = [IoSlice::new(&content[4..])];
        assert_eq!(frames.scan_slices(&rest, 6).body_bytes, 6);
        assert_eq!(frames.scan_slices(&[], 0), IoProgress::from_len(0));
    }

    proptest! {
        #[test]
        fn splitting_does_not_change_the_motion(
            sent in proptest::collection::vec((0_u8..10, 0_usize..40), 0..20),
            cuts in proptest::collection::vec(1_usize..30, 1..20),
        ) {
            let bytes = sent.iter().flat_map(|(kind, length)| frame(*kind, *length));
            let bytes: Vec<u8> = bytes.collect();
            let mut frames = FrameScanner::default();
            let (mut rest, mut content) = (bytes.as_slice(), 0);
            for cut in cuts.iter().cycle() {
                let (now, after) = rest.split_at((*cut).min(rest.len()));
                content += frames.scan(now).body_bytes;
                rest = after;
                if rest.is_empty() { break; }
            }
            let data = sent.iter().filter(|(kind, _)| *kind == DATA);
            prop_assert_eq!(content, data.map(|(_, length)| length).sum::<usize>());
        }
    }
}
