//! The newest log entries in memory, as frames for edges.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::store::RecentFrames;

/// Limits of the cached frames: their number and their bytes.
const MAX_FRAMES: usize = 4_096;
const MAX_BYTES: usize = 8 << 20;

/// Max frames returned by one call.
const MAX_PAGE: usize = 1_000;

/// The newest encoded frames with their entry numbers, oldest first.
#[derive(Debug, Default)]
pub(crate) struct FrameCache {
    frames: VecDeque<(u64, Bytes)>,
    bytes: usize,
}

impl FrameCache {
    /// Adds the next frames.
    pub(crate) fn extend(&mut self, frames: Vec<(u64, Bytes)>) {
        for (seq, frame) in frames {
            self.bytes += frame.len();
            self.frames.push_back((seq, frame));
        }
        while self.frames.len() > MAX_FRAMES || self.bytes > MAX_BYTES {
            let Some((_, frame)) = self.frames.pop_front() else { break };
            self.bytes -= frame.len();
        }
    }

    /// The frames after `after`, in a log that ends at `last`.
    pub(crate) fn frames_after(&self, after: u64, last: u64) -> RecentFrames {
        if after >= last {
            return RecentFrames::UpToDate;
        }
        let first = self.frames.front().map_or(u64::MAX, |(seq, _)| *seq);
        let Some(skipped) = after.saturating_add(1).checked_sub(first) else {
            return RecentFrames::Older;
        };
        let skipped = usize::try_from(skipped).unwrap_or(usize::MAX);
        let mut at = after;
        let mut frames = Vec::new();
        for (seq, frame) in self.frames.iter().skip(skipped).take(MAX_PAGE) {
            at = *seq;
            frames.push(frame.clone());
        }
        RecentFrames::Frames(frames, at)
    }
}
