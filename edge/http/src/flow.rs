//! Sizes the flow-control windows of HTTP/2 and HTTP/3, as the kernel does for TCP.
//!
//! A window is a promise to buffer that many bytes. It follows what its reader consumes in a round
//! trip, so it is large only for a fast reader on a long link.
//!
//! # Invariants
//! - Whatever a window has above its base size is reserved in the [`WindowBudget`].
//! - A window shrinks by at most the bytes just read, since credit cannot be taken back.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// The largest window: about 1 Gbit/s at 100 ms.
pub(crate) const MAX_WINDOW: u32 = 16 << 20;
/// Keeps the window of a connection within the 31 bits of HTTP/2.
const MAX_BUDGET: u32 = 1 << 30;
/// A window covers this many round trips: in slow start, the rate doubles twice before new credit
/// has an effect.
const GAIN: u128 = 4;
/// Buffers on the way to a slow client take about this much at once, so it shows no speed.
const MIN_READ_TO_GROW: u64 = 256 << 10;

/// The budget of this process, which also has the large read buffers of HTTP/1.1. Nodes with a memory limit set its size.
pub static WINDOW_BUDGET: WindowBudget = WindowBudget::new(64 << 20);

#[derive(Debug)]
pub struct WindowBudget {
    limit: AtomicU32,
    used: AtomicU32,
}

impl WindowBudget {
    const fn new(limit: u32) -> Self {
        Self { limit: AtomicU32::new(limit), used: AtomicU32::new(0) }
    }

    /// Windows that exceed a lower limit shrink as they are read.
    pub fn set_limit(&self, bytes: u64) {
        self.limit.store(u32::try_from(bytes).unwrap_or(u32::MAX).min(MAX_BUDGET), Relaxed);
    }

    fn is_exceeded(&self) -> bool {
        self.used.load(Relaxed) > self.limit.load(Relaxed)
    }
}

/// How much of the budget may be in use after a reservation.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Share {
    All = 1,
    Half = 2,
    Quarter = 4,
}

/// A part of a budget, released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: &'static WindowBudget,
    bytes: u32,
}

impl Default for Reservation {
    fn default() -> Self {
        Self { budget: &WINDOW_BUDGET, bytes: 0 }
    }
}

impl Reservation {
    pub(crate) const fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Gets as close to `wanted` as the budget allows, and returns the new size. It grows only
    /// while it leaves as much to others as it has.
    pub(crate) fn resize(&mut self, wanted: u32, share: Share) -> u32 {
        if wanted <= self.bytes {
            self.set(wanted);
            return wanted;
        }
        let limit = self.budget.limit.load(Relaxed) / share as u32;
        let before = self.bytes;
        let _always_updated = self.budget.used.try_update(Relaxed, Relaxed, |used| {
            let others = used - before;
            self.bytes = (limit.saturating_sub(others) / 2).clamp(before, wanted);
            Some(others + self.bytes)
        });
        self.bytes
    }

    /// Like [`Self::resize`], but never shrinks.
    pub(crate) fn grow(&mut self, wanted: u32, share: Share) -> u32 {
        self.resize(wanted.max(self.bytes), share)
    }

    /// Ignores the limit: for credit that was already granted.
    #[inline]
    pub(crate) fn set(&mut self, bytes: u32) {
        if bytes > self.bytes {
            self.budget.used.fetch_add(bytes - self.bytes, Relaxed);
        } else if bytes < self.bytes {
            self.budget.used.fetch_sub(self.bytes - bytes, Relaxed);
        }
        self.bytes = bytes;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// One read from the buffer behind a window.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Read {
    pub(crate) bytes: usize,
    /// Nothing more is buffered, so the reader is not what limits the rate.
    pub(crate) is_caught_up: bool,
    /// The bytes that follow, if their number is known.
    pub(crate) left: Option<u64>,
}

/// The size of a receive window.
#[derive(Debug)]
pub(crate) struct Window {
    base: u32,
    growth: Reservation,
    /// The size that a larger window shrinks to.
    target: u32,
    total_read: u64,
    /// The start of the current round trip, and the bytes read since.
    round: Option<(Instant, u64)>,
}

impl Window {
    pub(crate) fn new(base: u32) -> Self {
        Self { base, growth: Reservation::default(), target: base, total_read: 0, round: None }
    }

    pub(crate) const fn size(&self) -> u32 {
        self.base + self.growth.bytes
    }

    /// Grows towards `size`, as far as the budget allows.
    pub(crate) fn grow(&mut self, size: u32, share: Share) {
        self.target = self.target.max(size);
        if size > self.size() {
            self.growth.resize(size - self.base, share);
        }
    }

    pub(crate) fn record_read(&mut self, read: Read, round_trip: Duration, now: Instant) {
        // A peer can feign any round trip.
        let round_trip = round_trip.clamp(Duration::from_micros(1), Duration::from_secs(1));
        let (started_at, bytes) = self.round.get_or_insert((now, 0));
        *bytes += read.bytes as u64;
        self.total_read += read.bytes as u64;
        let elapsed = now.saturating_duration_since(*started_at);
        // A short burst says little about a whole round trip.
        let period = elapsed.max(round_trip / 4);
        let wanted = GAIN * u128::from(*bytes) * round_trip.as_nanos() / period.as_nanos();
        let wanted = clamp_to_u32(wanted).min(MAX_WINDOW);
        if elapsed >= round_trip {
            self.round = Some((now, 0));
            self.target = 2 * wanted; // twice, so that it does not follow every dip
        }
        let max = if self.growth.budget.is_exceeded() {
            0
        } else {
            read.left.map_or(u32::MAX, clamp_to_u32)
        };
        if read.is_caught_up && self.total_read >= MIN_READ_TO_GROW {
            self.grow(wanted.min(max), Share::All);
        }
        let excess = self.size().saturating_sub(self.target.min(max).max(self.base));
        self.growth.set(self.growth.bytes - excess.min(clamp_to_u32(read.bytes)));
    }
}

pub(crate) fn clamp_to_u32(number: impl TryInto<u32>) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use meridian_control_node::sys;

    use super::*;

    const BASE: u32 = 256 << 10;
    const PART: u32 = 16 << 10;
    const ROUND_TRIP: Duration = Duration::from_millis(100);

    fn create_window(budget: &'static WindowBudget) -> Window {
        Window { growth: Reservation { budget, bytes: 0 }, ..Window::new(BASE) }
    }

    /// In each round trip, a full window arrives and up to `rate` bytes are read. Returns the sizes
    /// of the window, one for each round trip.
    fn transfer(window: &mut Window, length: u32, rate: u32, now: &mut Instant) -> Vec<u32> {
        let mut sizes = Vec::new();
        let mut left = length / PART;
        while left > 0 {
            let size = window.size();
            sizes.push(size);
            for _ in 0..left.min(size.min(rate) / PART) {
                let read = Read { bytes: PART as usize, is_caught_up: rate >= size, left: None };
                window.record_read(read, ROUND_TRIP, *now);
                left -= 1;
            }
            *now += ROUND_TRIP;
        }
        sizes
    }

    #[test]
    fn follows_its_reader() {
        static BUDGET: WindowBudget = WindowBudget::new(64 << 20);
        let now = &mut sys::now();
        assert_eq!(transfer(&mut create_window(&BUDGET), 4 << 20, 2 * PART, now), [BASE; 128]);
        let mut window = create_window(&BUDGET);
        assert_eq!(transfer(&mut window, 15 << 20, u32::MAX, now), [BASE, 4 << 20, MAX_WINDOW]);
        transfer(&mut window, 2 * MAX_WINDOW, PART, now);
        assert_eq!((window.size(), BUDGET.used.load(Relaxed)), (BASE, 0));
    }

    #[test]
    fn windows_share_the_budget_and_shrink_with_it() {
        static BUDGET: WindowBudget = WindowBudget::new(8 << 20);
        let now = &mut sys::now();
        let mut windows: Vec<_> = (0..1_000).map(|_| create_window(&BUDGET)).collect();
        for window in &mut windows {
            transfer(window, 1 << 20, u32::MAX, now);
        }
        assert!(windows.iter().map(|window| window.size() - BASE).sum::<u32>() <= 8 << 20);
        assert_eq!(windows[1].size(), BASE + (2 << 20));
        BUDGET.set_limit(0);
        transfer(&mut windows[0], 4 << 20, u32::MAX, now);
        assert_eq!(windows[0].size(), BASE);
        drop(windows);
        assert_eq!(BUDGET.used.load(Relaxed), 0);
    }
}
