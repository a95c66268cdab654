//! Exponential backoff between retries. Callers add their own jitter.

use std::time::Duration;

/// A delay that doubles with each use, up to a maximum.
#[derive(Debug, Clone)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    current: Duration,
}

impl Backoff {
    /// The first delay is `initial`, which should not exceed `max`.
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self { initial, max, current: initial }
    }

    /// Returns the delay before the next retry, and doubles it for the one after.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.current;
        self.current = delay.saturating_mul(2).min(self.max);
        delay
    }

    /// Whether the delay has stopped growing.
    pub fn is_at_max(&self) -> bool {
        self.current >= self.max
    }

    /// Returns to the initial delay, after a success.
    pub const fn reset(&mut self) {
        self.current = self.initial;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_up_to_the_max_until_it_is_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!([(); 5].map(|()| backoff.next_delay().as_secs()), [1, 2, 4, 5, 5]);
        assert!(backoff.is_at_max());
        backoff.reset();
        assert!(!backoff.is_at_max());
        assert_eq!(backoff.next_delay(), Duration::from_secs(1));
    }
}
