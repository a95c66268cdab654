//! How much of a core a function may use: what it saves up within a second, it may use at once.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// See the module.
pub(super) struct Share {
    /// Seconds of work in a second.
    share: f64,
    saved: Mutex<Saved>,
}

struct Saved {
    seconds: f64,
    at: Instant,
}

impl Share {
    pub(super) fn new(share: f64, now: Instant) -> Self {
        Self { share, saved: Mutex::new(Saved { seconds: share, at: now }) }
    }

    fn change(&self, now: Instant, used: Duration) -> f64 {
        let mut saved = self.saved.lock();
        let more = now.saturating_duration_since(saved.at).as_secs_f64() * self.share;
        saved.seconds = (saved.seconds + more).min(self.share) - used.as_secs_f64();
        saved.at = now;
        saved.seconds
    }

    /// The function has worked.
    pub(super) fn use_up(&self, now: Instant, used: Duration) {
        self.change(now, used);
    }

    /// How long it has to wait, if at all.
    pub(super) fn find_delay(&self, now: Instant) -> Option<Duration> {
        let debt = -self.change(now, Duration::ZERO);
        (debt > 0.0)
            .then(|| Duration::try_from_secs_f64(debt / self.share).unwrap_or(Duration::MAX))
    }

    /// Whether a new one would be the same.
    pub(super) fn is_unused(&self, now: Instant) -> bool {
        self.change(now, Duration::ZERO) >= self.share
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_a_core_is_half_of_a_second_a_second() {
        let begin = Instant::now();
        let share = Share::new(0.5, begin);
        let at = |ms| begin + Duration::from_millis(ms);
        share.use_up(at(0), Duration::from_millis(499));
        assert_eq!(share.find_delay(at(0)), None);
        share.use_up(at(0), Duration::from_millis(51));
        assert!((9..=10).contains(&share.find_delay(at(90)).unwrap().as_millis()));
        assert_eq!(share.find_delay(at(110)), None);
        assert!(!share.is_unused(at(1_000)) && share.is_unused(at(1_200)));
    }
}
