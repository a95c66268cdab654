//! Finds how many concurrent requests an origin handles without slowing down: a limit that follows
//! the ratio of long-term to current latency (Netflix's "gradient2").
//!
//! # Invariants
//! - The limit is between [`MIN_LIMIT`] and the configured maximum.
//! - It only grows while it is used: an idle origin proves nothing.

use std::time::Duration;

/// Min concurrency limit, even for the slowest origin.
pub(crate) const MIN_LIMIT: u32 = 4;
/// The limit shrinks when the current latency exceeds the long-term one by this factor.
const TOLERANCE: f64 = 1.5;
/// The fraction of a change that is applied per sample.
const SMOOTHING: f64 = 0.2;
/// Weight of a sample in the long-term latency: about the last 600.
const LONG_WEIGHT: f64 = 2.0 / 601.0;
/// Weight of a sample in the current latency: about the last 10.
const SHORT_WEIGHT: f64 = 2.0 / 11.0;

#[derive(Debug)]
pub(crate) struct GradientLimiter {
    max: f64,
    limit: f64,
    long: Option<f64>,
    short: Option<f64>,
}

impl GradientLimiter {
    pub(crate) fn new(max: u32) -> Self {
        let max = f64::from(max.max(MIN_LIMIT));
        Self { max, limit: max, long: None, short: None }
    }

    /// Adds a sample and returns the new limit.
    pub(crate) fn add_sample(&mut self, latency: Duration, in_flight: u32) -> u32 {
        let latency = latency.as_secs_f64().max(1e-6);
        let mix =
            |old: Option<f64>, weight| old.map_or(latency, |old| old + weight * (latency - old));
        let mut long = mix(self.long, LONG_WEIGHT);
        let short = mix(self.short, SHORT_WEIGHT);
        if long > 2.0 * short {
            long *= 0.95; // decay faster after a slow period, whose high baseline would allow too much concurrency
        }
        (self.long, self.short) = (Some(long), Some(short));
        let gradient = (TOLERANCE * long / short).clamp(0.5, 1.0);
        let is_used = f64::from(in_flight) * 2.0 >= self.limit;
        // The square root is headroom that lets the limit grow while latency is stable.
        let target = self.limit * gradient + self.limit.sqrt();
        if is_used || target < self.limit {
            let step = SMOOTHING * (target - self.limit);
            self.limit = (self.limit + step).clamp(f64::from(MIN_LIMIT).min(self.max), self.max);
        }
        self.limit()
    }

    pub(crate) fn limit(&self) -> u32 {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "held between MIN_LIMIT and most, which is a u32"
        )]
        let limit = self.limit as u32;
        limit
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn millis(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn shrinks_with_latency_and_grows_when_used() {
        let mut gradient = GradientLimiter::new(256);
        for _ in 0..1_000 {
            gradient.add_sample(millis(10), 200);
        }
        assert_eq!(gradient.limit(), 256, "steady latency costs nothing");
        for _ in 0..50 {
            gradient.add_sample(millis(200), 256);
        }
        let shrunk = gradient.limit();
        assert!(shrunk < 64, "{shrunk}");
        for _ in 0..20 {
            gradient.add_sample(millis(10), 0);
        }
        let unused = gradient.limit();
        assert!(unused <= shrunk, "unused, it does not grow: {unused}");
        for _ in 0..1_000 {
            gradient.add_sample(millis(10), gradient.limit());
        }
        assert_eq!(gradient.limit(), 256);
    }

    proptest! {
        #[test]
        fn stays_within_its_bounds(
            most in 1_u32..1_000,
            samples in proptest::collection::vec((0_u64..100_000, 0_u32..2_000), 0..500),
        ) {
            let mut gradient = GradientLimiter::new(most);
            for (took, in_flight) in samples {
                let limit = gradient.add_sample(millis(took), in_flight);
                prop_assert!((MIN_LIMIT..=most.max(MIN_LIMIT)).contains(&limit), "{}", limit);
            }
        }
    }
}
