//! The latency of an origin's response heads: quantiles of recent samples, and an adaptive
//! deadline.
//!
//! A histogram with logarithmic buckets and exponentially decaying weights. New samples get larger
//! weights instead of reducing the old ones, so a sample costs one addition.
//!
//! # Invariants
//! - A quantile exceeds the true one of the weighted samples by at most a bucket's width (a tenth).
//! - With too few samples there is no result.

use std::time::{Duration, Instant};

/// The lower end of the first bucket, in seconds.
const MIN_SECONDS: f64 = 100e-6;
/// The ratio of a bucket's end to its start.
const GROWTH: f64 = 1.1;
/// Number of buckets, enough for slightly more than 100 s.
const BUCKETS: usize = 146;
/// Weights are rescaled before they lose precision.
const MAX_WEIGHT: f64 = 1e12;

#[derive(Debug)]
pub(crate) struct LatencyHistogram {
    half_life: Duration,
    /// The time at which a sample has the weight 1.
    since: Instant,
    weights: [f64; BUCKETS],
    total: f64,
}

impl LatencyHistogram {
    pub(crate) fn new(half_life: Duration, now: Instant) -> Self {
        Self { half_life, since: now, weights: [0.0; BUCKETS], total: 0.0 }
    }

    /// The weight of a sample taken now.
    fn sample_weight(&self, now: Instant) -> f64 {
        let elapsed = now.saturating_duration_since(self.since).as_secs_f64();
        (elapsed / self.half_life.as_secs_f64().max(1e-3)).min(1_000.0).exp2()
    }

    pub(crate) fn record(&mut self, latency: Duration, now: Instant) {
        let mut unit = self.sample_weight(now);
        if unit > MAX_WEIGHT {
            for weight in &mut self.weights {
                *weight /= unit;
            }
            self.total /= unit;
            self.since = now;
            unit = 1.0;
        }
        if let Some(weight) = self.weights.get_mut(bucket_index(latency)) {
            *weight += unit;
            self.total += unit;
        }
    }

    /// The effective number of samples at `now`, after decay.
    pub(crate) fn samples(&self, now: Instant) -> f64 {
        self.total / self.sample_weight(now)
    }

    /// The latency that this share of samples, from 0 to 1, does not exceed. `None`: no samples.
    pub(crate) fn quantile(&self, share: f64) -> Option<Duration> {
        let target = self.total * share;
        let mut sum = 0.0;
        let mut last = None;
        for (index, weight) in self.weights.iter().enumerate().filter(|(_, weight)| **weight > 0.0)
        {
            sum += weight;
            last = Some(bucket_end(index));
            if sum >= target {
                break;
            }
        }
        last
    }
}

fn bucket_index(latency: Duration) -> usize {
    let exponent = (latency.as_secs_f64() / MIN_SECONDS).max(1.0).log(GROWTH);
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "held between 0 and the last bucket"
    )]
    let index = exponent.clamp(0.0, BUCKETS as f64 - 1.0) as usize;
    index
}

/// The upper end of a bucket.
fn bucket_end(index: usize) -> Duration {
    let exponent = i32::try_from(index).unwrap_or(i32::MAX).saturating_add(1);
    Duration::from_secs_f64(MIN_SECONDS * GROWTH.powi(exponent))
}

/// A deadline that follows the measured latency.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct AdaptiveTimeout {
    pub(crate) quantile: f64,
    pub(crate) factor: f64,
    pub(crate) floor: Duration,
    pub(crate) ceiling: Duration,
    /// With fewer samples, `ceiling` applies.
    pub(crate) min_samples: f64,
}

impl AdaptiveTimeout {
    /// The current deadline.
    pub(crate) fn deadline(&self, latency: &LatencyHistogram, now: Instant) -> Duration {
        if latency.samples(now) < self.min_samples {
            return self.ceiling;
        }
        let measured = latency.quantile(self.quantile);
        measured.map_or(self.ceiling, |measured| {
            measured.mul_f64(self.factor).clamp(self.floor, self.ceiling.max(self.floor))
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[expect(clippy::disallowed_methods, reason = "any start time is fine")]
    fn began() -> Instant {
        Instant::now()
    }

    fn millis(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    const ADAPTIVE: AdaptiveTimeout = AdaptiveTimeout {
        quantile: 0.99,
        factor: 2.0,
        floor: Duration::from_millis(50),
        ceiling: Duration::from_secs(15),
        min_samples: 100.0,
    };

    #[test]
    fn the_deadline_follows_the_quantile_within_limits() {
        let rows: [(&[(u64, usize)], u64); 6] = [
            (&[], 15_000),
            (&[(10, 99)], 15_000), // too few
            (&[(10, 100)], 50),    // the minimum
            (&[(100, 200)], 200),
            (&[(100, 980), (400, 20)], 800),
            (&[(100, 100), (20_000, 100)], 15_000), // the maximum
        ];
        for (samples, want) in rows {
            let now = began();
            let mut latency = LatencyHistogram::new(Duration::from_secs(60), now);
            for (took, times) in samples {
                (0..*times).for_each(|_| latency.record(millis(*took), now));
            }
            let (got, want) = (ADAPTIVE.deadline(&latency, now), millis(want));
            assert!(got >= want && got <= want.mul_f64(1.11), "{samples:?}: {got:?}");
        }
    }

    #[test]
    fn forgets_old_samples() {
        let now = began();
        let mut latency = LatencyHistogram::new(Duration::from_secs(1), now);
        (0..1_000).for_each(|_| latency.record(millis(1_000), now));
        let later = now + Duration::from_secs(20);
        (0..1_000).for_each(|_| latency.record(millis(100), later));
        let got = ADAPTIVE.deadline(&latency, later);
        assert!(got < millis(250), "{got:?}");
        let much_later = later + Duration::from_secs(20);
        assert_eq!(ADAPTIVE.deadline(&latency, much_later), ADAPTIVE.ceiling);
    }

    #[test]
    fn works_after_years() {
        let mut now = began();
        let mut latency = LatencyHistogram::new(Duration::from_secs(1), now);
        for _ in 0..1_000 {
            now += Duration::from_hours(24);
            (0..200).for_each(|_| latency.record(millis(100), now));
            let samples = latency.samples(now);
            assert!((199.9..200.1).contains(&samples), "{samples}");
        }
    }

    proptest! {
        #[test]
        fn quantiles_are_within_a_tenth(
            mut took in proptest::collection::vec(1_u64..90_000, 1..300),
            share in 0.01_f64..1.0,
        ) {
            let now = began();
            let mut latency = LatencyHistogram::new(Duration::from_secs(60), now);
            took.iter().for_each(|took| latency.record(millis(*took), now));
            took.sort_unstable();
            let wanted = took.len() as f64 * share;
            let rank = (1..took.len()).find(|rank| *rank as f64 >= wanted);
            let exact = millis(took[rank.unwrap_or(took.len()) - 1]);
            let got = latency.quantile(share).unwrap();
            prop_assert!(got >= exact && got <= exact.mul_f64(1.11), "{got:?} for {exact:?}");
        }
    }
}
