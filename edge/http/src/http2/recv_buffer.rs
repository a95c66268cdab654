//! The received data of a stream, and the window that limits it.
//!
//! Frames are joined into parts: tiny ones cost no extra memory, and the reader needs few writes.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use meridian_control_node::sys;

use crate::flow::{Read, Window};

const MIN_PART: usize = 16 << 10;
const MAX_PART: usize = 128 << 10;

#[derive(Debug)]
pub(super) struct RecvBuffer {
    full_parts: VecDeque<Bytes>,
    last_part: BytesMut,
    received: u64,
    read: u64,
    /// The declared length of the body.
    pub(super) length: Option<u64>,
    pub(super) window: Window,
}

impl RecvBuffer {
    pub(super) fn new(window: u32, length: Option<u64>) -> Self {
        Self {
            full_parts: VecDeque::new(),
            last_part: BytesMut::new(),
            received: 0,
            read: 0,
            length,
            window: Window::new(window),
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.received == self.read
    }

    pub(super) fn is_contiguous(&self) -> bool {
        self.full_parts.is_empty()
    }

    /// Declared bytes that were not read yet.
    pub(super) fn left(&self) -> Option<u64> {
        self.length.map(|length| length.saturating_sub(self.read))
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        let room = self.last_part.capacity() - self.last_part.len();
        let (fitting, rest) = bytes.split_at(room.min(bytes.len()));
        self.last_part.extend_from_slice(fitting);
        self.received += fitting.len() as u64;
        if rest.is_empty() {
            return;
        }
        // Memory follows the data: a declared length or an idle stream must not occupy much.
        let expected = match self.length {
            Some(length) => {
                length.saturating_sub(self.received).min(16 * (self.received + rest.len() as u64))
            }
            None => 4 * (self.received - self.read),
        };
        // A part that was read is outside the window, so it must be small in comparison.
        let max = (self.window.size() as usize / 4).clamp(MIN_PART, MAX_PART);
        let size = usize::try_from(expected).unwrap_or(max).min(max).max(rest.len());
        let full = std::mem::replace(&mut self.last_part, BytesMut::with_capacity(size));
        if !full.is_empty() {
            self.full_parts.push_back(full.freeze());
        }
        self.last_part.extend_from_slice(rest);
        self.received += rest.len() as u64;
    }

    /// Takes the next part, and adjusts the window.
    pub(super) fn pop(&mut self, round_trip: Duration) -> Option<Bytes> {
        if self.is_empty() {
            return None;
        }
        let part = self.full_parts.pop_front().unwrap_or_else(|| self.last_part.split().freeze());
        self.read += part.len() as u64;
        let read = Read { bytes: part.len(), is_caught_up: self.is_empty(), left: self.left() };
        self.window.record_read(read, round_trip, sys::now());
        Some(part)
    }

    /// Drops the buffered bytes, and returns their number.
    pub(super) fn clear(&mut self) -> usize {
        let parts: usize = self.full_parts.drain(..).map(|part| part.len()).sum();
        let dropped = parts + std::mem::take(&mut self.last_part).len();
        self.received = self.read;
        dropped
    }
}
