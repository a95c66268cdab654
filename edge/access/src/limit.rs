//! How often a client may ask: the generic cell rate algorithm (GCRA).
//!
//! [`decide`] says what the limits of a rule mean for a request; [`counters`] has a [`Counter`] for each
//! client; [`in_flight`] counts requests that are being answered; [`fields`] tells clients.
//!
//! A counter is a single number: the time at which nothing of its burst will be used any more. A
//! request moves that on by the interval of the rate, and is refused if it then was further away than
//! the burst is worth. So there is no window at whose edge twice as much passes, and no timer.
//!
//! # Invariants
//! - In any time `t`, at most `burst + t / interval` requests pass, however many threads take.
//! - A client that keeps to the rate is never refused.
//! - A refused request uses nothing.

pub mod counters;
pub mod decide;
pub mod fields;
pub mod in_flight;

#[cfg(test)]
mod laws;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Bursts that other edges may have used in advance, at most: then a counter is full again after that
/// many times its usual time.
const MAX_DEBT: u64 = 4;

/// A rate with a burst.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quota {
    /// Between two requests at the rate, in nanoseconds.
    interval: u64,
    burst: u32,
}

/// What is left of a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Left {
    /// Requests that would pass now.
    pub requests: u32,
    /// Until it is one more.
    pub more_in: Duration,
}

impl Quota {
    /// `requests` in `time`, of which `burst` may come at once.
    pub fn new(requests: u32, time: Duration, burst: u32) -> Self {
        // Rounded up: the rate is never exceeded.
        let interval = nanoseconds(time).div_ceil(u64::from(requests.max(1))).max(1);
        Self { interval, burst: burst.max(1) }
    }

    /// The same `times` over.
    #[must_use]
    pub fn times(self, times: u32) -> Self {
        let interval = (self.interval / u64::from(times.max(1))).max(1);
        Self { interval, burst: self.burst.saturating_mul(times.max(1)) }
    }

    /// Requests that may come at once.
    pub const fn burst(&self) -> u32 {
        self.burst
    }

    /// What the whole burst is worth, in nanoseconds.
    const fn room(&self) -> u64 {
        self.interval.saturating_mul(self.burst as u64)
    }

    /// After this time without a request, a counter is like a new one. `in_region`: other edges add to it.
    pub const fn forgotten_after(&self, in_region: bool) -> Duration {
        let times = if in_region { MAX_DEBT } else { 1 };
        Duration::from_nanos(self.room().saturating_mul(times))
    }

    /// What is left if the burst is `used` for so many nanoseconds.
    fn left(&self, used: u64) -> Left {
        let requests = self.room().saturating_sub(used) / self.interval;
        let next = (requests + 1).saturating_mul(self.interval);
        let wait = if next > self.room() { 0 } else { (used + next).saturating_sub(self.room()) };
        let requests = u32::try_from(requests).unwrap_or(u32::MAX);
        Left { requests, more_in: Duration::from_nanos(wait) }
    }
}

/// The requests that were counted together. Times are those since a fixed start.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Counts a request.
    ///
    /// # Errors
    /// Until when it has to wait, if the quota is used up.
    pub fn take(&self, quota: &Quota, now: Duration) -> Result<Left, Duration> {
        let now = nanoseconds(now);
        let mut full = self.0.load(Ordering::Relaxed);
        loop {
            let next = full.max(now).saturating_add(quota.interval);
            let used = next - now;
            if used > quota.room() {
                return Err(Duration::from_nanos(used - quota.room()));
            }
            match self.0.compare_exchange_weak(full, next, Ordering::Relaxed, Ordering::Relaxed) {
                Ok(_) => return Ok(quota.left(used)),
                Err(other) => full = other,
            }
        }
    }

    /// Takes back a request that [`Self::take`] has counted.
    pub fn give_back(&self, quota: &Quota) {
        self.change(|full| full.saturating_sub(quota.interval));
    }

    /// Adds requests that passed elsewhere.
    pub fn add(&self, quota: &Quota, now: Duration, requests: u32) {
        let now = nanoseconds(now);
        let most = now.saturating_add(quota.room().saturating_mul(MAX_DEBT));
        let more = quota.interval.saturating_mul(u64::from(requests));
        // Not `min` alone: what was used stays used if the quota has become smaller.
        self.change(|full| full.max(full.max(now).saturating_add(more).min(most)));
    }

    /// What is left now.
    pub fn left(&self, quota: &Quota, now: Duration) -> Left {
        quota.left(self.0.load(Ordering::Relaxed).saturating_sub(nanoseconds(now)))
    }

    fn change(&self, to: impl Fn(u64) -> u64) {
        let changed =
            self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |full| Some(to(full)));
        debug_assert!(changed.is_ok(), "the function always returns a value");
    }
}

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
