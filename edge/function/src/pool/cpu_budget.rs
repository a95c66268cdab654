//! The CPU budget of a function: a token bucket that holds one second of its share of a core.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

pub(super) struct CpuBudget {
    /// CPU seconds per second.
    share: f64,
    balance: Mutex<Balance>,
}

struct Balance {
    seconds: f64,
    updated_at: Instant,
}

impl CpuBudget {
    pub(super) fn new(share: f64, now: Instant) -> Self {
        Self { share, balance: Mutex::new(Balance { seconds: share, updated_at: now }) }
    }

    fn update(&self, now: Instant, used: Duration) -> f64 {
        let mut balance = self.balance.lock();
        let refill = now.saturating_duration_since(balance.updated_at).as_secs_f64() * self.share;
        balance.seconds = (balance.seconds + refill).min(self.share) - used.as_secs_f64();
        balance.updated_at = now;
        balance.seconds
    }

    /// Charges CPU time that the function has used.
    pub(super) fn consume(&self, now: Instant, used: Duration) {
        self.update(now, used);
    }

    /// How long the function must wait until its budget is positive, if at all.
    pub(super) fn find_delay(&self, now: Instant) -> Option<Duration> {
        let debt = -self.update(now, Duration::ZERO);
        (debt > 0.0)
            .then(|| Duration::try_from_secs_f64(debt / self.share).unwrap_or(Duration::MAX))
    }

    /// Whether the bucket is full, so that it equals a new one.
    pub(super) fn is_full(&self, now: Instant) -> bool {
        self.update(now, Duration::ZERO) >= self.share
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_a_core_is_half_of_a_second_a_second() {
        let begin = Instant::now();
        let share = CpuBudget::new(0.5, begin);
        let at = |ms| begin + Duration::from_millis(ms);
        share.consume(at(0), Duration::from_millis(499));
        assert_eq!(share.find_delay(at(0)), None);
        share.consume(at(0), Duration::from_millis(51));
        assert!((9..=10).contains(&share.find_delay(at(90)).unwrap().as_millis()));
        assert_eq!(share.find_delay(at(110)), None);
        assert!(!share.is_full(at(1_000)) && share.is_full(at(1_200)));
    }
}
