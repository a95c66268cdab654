//! A rate limit shared by all connections of a link in one direction.
//!
//! # Invariants
//! - Reads no clock. The rate is never exceeded over any period; idle time is not saved up.

use std::num::NonZeroU64;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Paces transfers. Stores the end time of the last reservation.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter(Mutex<Option<Instant>>);

impl RateLimiter {
    /// Reserves transfer time for `bytes` at `rate` bytes per second. Returns when the transfer
    /// ends.
    pub(crate) fn reserve(&self, now: Instant, bytes: usize, rate: NonZeroU64) -> Instant {
        let mut free_at = self.0.lock();
        let begin = free_at.map_or(now, |free_at| free_at.max(now));
        let end = begin + transfer_time(bytes, rate);
        *free_at = Some(end);
        end
    }

    /// Clears reservations after the rate has changed.
    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }
}

fn transfer_time(bytes: usize, rate: NonZeroU64) -> Duration {
    let bytes = u128::try_from(bytes).unwrap_or(u128::MAX);
    let nanos = bytes.saturating_mul(1_000_000_000) / u128::from(rate.get());
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX / 4))
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;
    use std::time::Duration;

    use tokio::time::Instant;

    use super::RateLimiter;

    #[test]
    fn bytes_pass_one_after_the_other() {
        let (pace, now) = (RateLimiter::default(), Instant::now());
        let rate = NonZeroU64::new(1_000).unwrap();
        let at = |millis| now + Duration::from_millis(millis);
        assert_eq!(pace.reserve(now, 100, rate), at(100));
        assert_eq!(pace.reserve(now, 50, rate), at(150), "of another connection");
        assert_eq!(pace.reserve(at(400), 100, rate), at(500), "no credit for 250 ms of silence");
        pace.clear();
        assert_eq!(pace.reserve(at(400), 10, rate), at(410));
    }
}
