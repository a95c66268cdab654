//! Special requests in a generated workload.
//!
//! # Invariants
//! - Without special requests, the stream is a pure Zipf distribution.

use rand::RngExt;
use rand::rngs::ChaCha8Rng;

/// Shares of all requests, each from 0 to 1, with a sum of at most 1.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct RequestMix {
    /// Requests that are never repeated: an object with a unique query.
    pub once: f64,
    /// A scan through all objects in order.
    pub scan: f64,
    /// `/private/1` to `/private/100`, which must not be cached.
    pub private: f64,
    /// `/missing/1` to `/missing/1000`, which do not exist: 404 is correct.
    pub missing: f64,
    /// In the middle fifth of the run, requests for a single new object.
    pub flash_crowd: f64,
}

/// Number of private paths.
pub const PRIVATE_PATHS: u64 = 100;

/// Number of missing paths.
const MISSING_PATHS: u64 = 1_000;

/// Kind of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestChoice {
    /// An object chosen by popularity.
    Popular,
    /// A popular object, with this number as a unique query.
    Once(u64),
    /// The object with this number, counted from 0.
    Scan(u64),
    /// The private path with this number.
    Private(u64),
    /// The missing path with this number.
    Missing(u64),
    /// The object of the flash crowd.
    FlashCrowd,
}

/// Chooses the kind of each request.
pub(crate) struct MixSampler {
    mix: RequestMix,
    objects: u64,
    requests: u64,
    number: u64,
    scanned: u64,
}

impl RequestMix {
    /// Checks the shares.
    pub(crate) fn validate(&self) -> Result<(), String> {
        let Self { once, scan, private, missing, flash_crowd } = *self;
        let shares = [once, scan, private, missing, flash_crowd];
        let sum: f64 = shares.iter().sum();
        if shares.iter().all(|share| *share >= 0.0) && sum <= 1.0 {
            return Ok(());
        }
        let percent = sum * 100.0;
        Err(format!("the shares of special requests add up to {percent}%, which is more than 100%"))
    }
}

impl MixSampler {
    /// For a run with this many `requests` and `objects`.
    pub(crate) fn new(mix: RequestMix, objects: u64, requests: u64) -> Self {
        Self { mix, objects, requests, number: 0, scanned: 0 }
    }

    pub(crate) fn choose(&mut self, random: &mut ChaCha8Rng) -> RequestChoice {
        self.number += 1;
        if self.mix == RequestMix::default() {
            return RequestChoice::Popular;
        }
        let RequestMix { once, scan, private, missing, flash_crowd } = self.mix;
        let mut remaining = random.random::<f64>();
        let mut falls_in = |share: f64| {
            remaining -= share;
            remaining < 0.0
        };
        if falls_in(once) {
            RequestChoice::Once(self.number)
        } else if falls_in(scan) {
            self.scanned += 1;
            RequestChoice::Scan((self.scanned - 1) % self.objects.max(1))
        } else if falls_in(private) {
            RequestChoice::Private(random.random_range(1..=PRIVATE_PATHS))
        } else if falls_in(missing) {
            RequestChoice::Missing(random.random_range(1..=MISSING_PATHS))
        } else if falls_in(flash_crowd) && self.is_in_middle_fifth() {
            RequestChoice::FlashCrowd
        } else {
            RequestChoice::Popular
        }
    }

    fn is_in_middle_fifth(&self) -> bool {
        let progress = self.number as f64 / self.requests as f64;
        (0.4..0.6).contains(&progress)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::ChaCha8Rng;

    use super::{MixSampler, RequestChoice, RequestMix};

    #[test]
    fn kinds_get_their_shares() {
        let mix =
            RequestMix { once: 0.1, scan: 0.2, private: 0.05, missing: 0.01, flash_crowd: 0.5 };
        let mut chooser = MixSampler::new(mix, 50, 100_000);
        let mut random = ChaCha8Rng::seed_from_u64(1);
        let (mut found, mut scanned) = ([0_u32; 6], Vec::new());
        for _ in 0..100_000 {
            let kind = match chooser.choose(&mut random) {
                RequestChoice::Popular => 0,
                RequestChoice::Once(_) => 1,
                RequestChoice::Scan(number) => {
                    scanned.push(number);
                    2
                }
                RequestChoice::Private(_) => 3,
                RequestChoice::Missing(_) => 4,
                RequestChoice::FlashCrowd => 5,
            };
            found[kind] += 1;
        }
        let want = [54_000_u32, 10_000, 20_000, 5_000, 1_000, 10_000];
        assert!(
            found.iter().zip(want).all(|(found, want)| found.abs_diff(want) < 500),
            "{found:?}"
        );
        assert!(scanned.iter().zip(0..).all(|(found, at)| *found == at % 50));
    }

    #[test]
    fn shares_add_up_to_at_most_one() {
        assert!(RequestMix { once: 0.5, scan: 0.5, ..RequestMix::default() }.validate().is_ok());
        assert!(RequestMix { once: 0.6, scan: 0.5, ..RequestMix::default() }.validate().is_err());
        assert!(RequestMix { once: -0.1, ..RequestMix::default() }.validate().is_err());
    }
}
