//! Sizes the reads of a long body.
//!
//! Each read and each write has a fixed cost in the kernel, so a fast transfer is cheapest in large
//! parts. But a slow client keeps its part in memory, and a slow server would fill none.

use std::time::{Duration, Instant};

/// The first read, and those of a slow transfer.
pub(super) const MIN_READ: usize = 128 << 10;
const MAX_READ: usize = 1 << 20;

/// A transfer is fast while a read follows the last within this time.
const MAX_PAUSE: Duration = Duration::from_millis(10);

/// A read takes at most this fraction of the bytes since the last pause: buffers on the way to a slow
/// client accept the first hundreds of KiB at once.
const FRACTION: usize = 4;

#[derive(Debug, Default)]
pub(super) struct ReadSize {
    last_read_at: Option<Instant>,
    /// The bytes that were read since the last pause.
    streak: usize,
    /// The size of the next read, if it comes without a pause.
    size: usize,
}

impl ReadSize {
    /// The size of a read that starts `now`.
    pub(super) fn choose(&self, now: Instant) -> usize {
        if self.has_paused(now) { MIN_READ } else { self.max() }
    }

    /// The largest size that the next read can have.
    pub(super) fn max(&self) -> usize {
        self.size.clamp(MIN_READ, MAX_READ)
    }

    /// Records that a read has returned `bytes`.
    pub(super) fn record_read(&mut self, bytes: usize, now: Instant) {
        self.streak = if self.has_paused(now) { bytes } else { self.streak.saturating_add(bytes) };
        self.size = (self.streak / FRACTION).min(2 * bytes);
        self.last_read_at = Some(now);
    }

    fn has_paused(&self, now: Instant) -> bool {
        self.last_read_at.is_none_or(|at| now.saturating_duration_since(at) > MAX_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_node::sys;

    use super::*;

    /// The sizes in KiB, if each read finds up to `available` bytes after `pause`.
    fn list_sizes(
        reads: &mut ReadSize,
        now: &mut Instant,
        available: usize,
        pause: u64,
    ) -> [usize; 16] {
        [(); 16].map(|()| {
            *now += Duration::from_millis(pause);
            let size = reads.choose(*now);
            reads.record_read(size.min(available), *now);
            size >> 10
        })
    }

    #[test]
    fn only_a_fast_transfer_has_large_reads() {
        let now = &mut sys::now();
        let reads = &mut ReadSize::default();
        let fast = list_sizes(reads, now, usize::MAX, 1);
        assert_eq!((&fast[..5], fast[15]), (&[128; 5][..], 1_024), "{fast:?}");
        assert_eq!(list_sizes(reads, now, 1_460, 1)[1..], [128; 15], "the server has slowed down");
        assert_eq!(list_sizes(reads, now, usize::MAX, 1)[15], 1_024);
        assert_eq!(list_sizes(reads, now, usize::MAX, 50), [128; 16], "the client has slowed down");
    }
}
