//! Counters over a sliding window: a ring of slots that expire one by one.
//!
//! # Invariants
//! - A count is remembered for at least nine tenths of the window, and at most for all of it.
//! - Time and memory do not depend on the number of counts.

use std::time::{Duration, Instant};

/// Slots of a window.
const SLOTS: usize = 10;

/// `K` counters over the window.
#[derive(Debug, Clone)]
pub(crate) struct SlidingWindow<const K: usize> {
    started_at: Instant,
    /// The duration of one slot, in microseconds.
    width: u64,
    slots: [Slot<K>; SLOTS],
}

#[derive(Debug, Clone, Copy)]
struct Slot<const K: usize> {
    /// The number of the time interval that the slot covers.
    period: u64,
    counts: [u32; K],
}

impl<const K: usize> SlidingWindow<K> {
    pub(crate) fn new(span: Duration, now: Instant) -> Self {
        let slots = u32::try_from(SLOTS).unwrap_or(u32::MAX);
        let width = to_micros(span / slots).max(1_000);
        Self { started_at: now, width, slots: [Slot { period: 0, counts: [0; K] }; SLOTS] }
    }

    fn period_at(&self, now: Instant) -> u64 {
        to_micros(now.saturating_duration_since(self.started_at)) / self.width
    }

    /// Adds `n` to the counter `kind`.
    pub(crate) fn increment(&mut self, kind: usize, n: u32, now: Instant) {
        let period = self.period_at(now);
        let index = usize::try_from(period % SLOTS as u64).unwrap_or_default();
        let Some(slot) = self.slots.get_mut(index) else { return };
        if slot.period != period {
            *slot = Slot { period, counts: [0; K] };
        }
        if let Some(count) = slot.counts.get_mut(kind) {
            *count = count.saturating_add(n);
        }
    }

    /// The sums over the window.
    pub(crate) fn sums(&self, now: Instant) -> [u32; K] {
        let newest = self.period_at(now);
        let mut sums = [0; K];
        let is_live = |slot: &&Slot<K>| newest.saturating_sub(slot.period) < SLOTS as u64;
        for slot in self.slots.iter().filter(is_live) {
            for (sum, count) in sums.iter_mut().zip(slot.counts) {
                *sum = u32::saturating_add(*sum, count);
            }
        }
        sums
    }
}

fn to_micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any start time is fine")]
mod tests {
    use super::*;

    #[test]
    fn counts_expire_after_the_window() {
        let began = Instant::now();
        let at = |millis| began + Duration::from_millis(millis);
        let mut window = SlidingWindow::<2>::new(Duration::from_secs(10), began);
        window.increment(0, 3, at(0));
        window.increment(1, 1, at(5_500));
        let rows = [
            (5_500, [3, 1]),
            (9_999, [3, 1]),
            (10_000, [0, 1]),
            (14_999, [0, 1]),
            (15_000, [0, 0]),
            (1_000_000, [0, 0]),
        ];
        for (millis, want) in rows {
            assert_eq!(window.sums(at(millis)), want, "{millis}");
        }
        window.increment(0, 1, at(10_000)); // reuses the slot of second 0
        assert_eq!(window.sums(at(10_000)), [1, 1]);
        window.increment(0, u32::MAX, at(10_000));
        assert_eq!(window.sums(at(10_000))[0], u32::MAX, "it saturates");
    }
}
