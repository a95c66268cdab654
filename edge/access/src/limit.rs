//! Rate limiting with the generic cell rate algorithm (GCRA).
//!
//! [`decide`] applies the limits of a rule to a request; [`counters`] has a [`Counter`] for each
//! client; [`in_flight`] counts concurrent requests; [`headers`] builds the response headers.
//!
//! A counter is a single number: the time at which its full burst is available again. Each request
//! advances that time by the rate's interval, and is rejected if the time would then be more than
//! one burst ahead. So there is no timer, and no window boundary at which twice the rate passes.
//!
//! # Invariants
//! - In any time `t`, at most `burst + t / interval` requests pass, regardless of the number of
//!   threads.
//! - A client that stays within the rate is never rejected.
//! - A rejected request uses no quota.

pub mod counters;
pub mod decide;
pub mod headers;
pub mod in_flight;

#[cfg(test)]
mod laws;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Max number of bursts that requests reported by other edges can charge to a counter. It then
/// takes this many times as long to refill.
const MAX_DEBT: u64 = 4;

/// A rate with a burst.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quota {
    /// Nanoseconds between two requests at the sustained rate.
    interval: u64,
    burst: u32,
}

/// The unused part of a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Remaining {
    /// Requests that would pass now.
    pub requests: u32,
    /// Time until one more request would pass.
    pub refill_in: Duration,
}

impl Quota {
    /// Allows `requests` per period, with bursts of up to `burst`.
    pub fn new(requests: u32, period: Duration, burst: u32) -> Self {
        // Rounded up: the rate is never exceeded.
        let interval = to_nanos(period).div_ceil(u64::from(requests.max(1))).max(1);
        Self { interval, burst: burst.max(1) }
    }

    /// Multiplies the rate and the burst.
    #[must_use]
    pub fn scaled(self, factor: u32) -> Self {
        let interval = (self.interval / u64::from(factor.max(1))).max(1);
        Self { interval, burst: self.burst.saturating_mul(factor.max(1)) }
    }

    /// Max requests in a burst.
    pub const fn burst(&self) -> u32 {
        self.burst
    }

    /// The time to refill the full burst, in nanoseconds.
    const fn burst_nanos(&self) -> u64 {
        self.interval.saturating_mul(self.burst as u64)
    }

    /// The idle time after which a counter has fully refilled. `in_region` is true if other edges
    /// also charge the counter.
    pub const fn idle_timeout(&self, in_region: bool) -> Duration {
        let factor = if in_region { MAX_DEBT } else { 1 };
        Duration::from_nanos(self.burst_nanos().saturating_mul(factor))
    }

    /// The remaining quota if `used` nanoseconds of the burst are spent.
    fn remaining(&self, used: u64) -> Remaining {
        let requests = self.burst_nanos().saturating_sub(used) / self.interval;
        let next = (requests + 1).saturating_mul(self.interval);
        let wait = if next > self.burst_nanos() {
            0
        } else {
            (used + next).saturating_sub(self.burst_nanos())
        };
        let requests = u32::try_from(requests).unwrap_or(u32::MAX);
        Remaining { requests, refill_in: Duration::from_nanos(wait) }
    }
}

/// The GCRA state of one key. Times are relative to a fixed start.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Counts a request.
    ///
    /// # Errors
    /// The time to wait, if the quota is used up.
    pub fn take(&self, quota: &Quota, now: Duration) -> Result<Remaining, Duration> {
        let now = to_nanos(now);
        let mut full_at = self.0.load(Ordering::Relaxed);
        loop {
            let next = full_at.max(now).saturating_add(quota.interval);
            let used = next - now;
            if used > quota.burst_nanos() {
                return Err(Duration::from_nanos(used - quota.burst_nanos()));
            }
            match self.0.compare_exchange_weak(full_at, next, Ordering::Relaxed, Ordering::Relaxed)
            {
                Ok(_) => return Ok(quota.remaining(used)),
                Err(other) => full_at = other,
            }
        }
    }

    /// Refunds a request that [`Self::take`] has counted.
    pub fn refund(&self, quota: &Quota) {
        self.update(|full_at| full_at.saturating_sub(quota.interval));
    }

    /// Adds requests that other edges have admitted.
    pub fn add(&self, quota: &Quota, now: Duration, requests: u32) {
        let now = to_nanos(now);
        let max = now.saturating_add(quota.burst_nanos().saturating_mul(MAX_DEBT));
        let cost = quota.interval.saturating_mul(u64::from(requests));
        // Not `min` alone: used quota stays used if the quota has shrunk.
        self.update(|full_at| full_at.max(full_at.max(now).saturating_add(cost).min(max)));
    }

    /// The remaining quota at `now`.
    pub fn remaining(&self, quota: &Quota, now: Duration) -> Remaining {
        quota.remaining(self.0.load(Ordering::Relaxed).saturating_sub(to_nanos(now)))
    }

    fn update(&self, to: impl Fn(u64) -> u64) {
        let changed =
            self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |full_at| Some(to(full_at)));
        debug_assert!(changed.is_ok(), "the function always returns a value");
    }
}

fn to_nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
