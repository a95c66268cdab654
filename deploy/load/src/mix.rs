//! Special requests in a generated workload.
//!
//! # Invariants
//! - Without them, the stream has only the Zipf distribution.

use rand::RngExt;
use rand::rngs::ChaCha8Rng;

/// Shares of all requests, each from 0 to 1, with a sum of at most 1.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Mix {
    /// Requests that are never repeated: an object with a unique query.
    pub once: f64,
    /// A scan through all objects in order.
    pub scan: f64,
    /// `/private/1` to `/private/100`, which must not be stored.
    pub private: f64,
    /// `/missing/1` to `/missing/1000`, which do not exist: 404 is correct.
    pub missing: f64,
    /// In the middle fifth of the run, requests for a single new object.
    pub flash_crowd: f64,
}

/// Number of private paths.
pub const PRIVATE: u64 = 100;

/// Number of missing paths.
const MISSING: u64 = 1_000;

/// Kind of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    /// An object chosen by popularity.
    Popular,
    /// The same with this number as its query.
    Once(u64),
    /// The object with this number, counted from 0.
    Scan(u64),
    /// This private path.
    Private(u64),
    /// This missing path.
    Missing(u64),
    /// The object of the flash crowd.
    Flash,
}

/// Chooses the kind of each request.
pub(crate) struct Chooser {
    mix: Mix,
    objects: u64,
    requests: u64,
    number: u64,
    scanned: u64,
}

impl Mix {
    /// Checks the shares.
    pub(crate) fn check(&self) -> Result<(), String> {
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

impl Chooser {
    /// For a run with this many `requests` and `objects`.
    pub(crate) fn new(mix: Mix, objects: u64, requests: u64) -> Self {
        Self { mix, objects, requests, number: 0, scanned: 0 }
    }

    pub(crate) fn choose(&mut self, random: &mut ChaCha8Rng) -> Choice {
        self.number += 1;
        if self.mix == Mix::default() {
            return Choice::Popular;
        }
        let Mix { once, scan, private, missing, flash_crowd } = self.mix;
        let mut left = random.random::<f64>();
        let mut is = |share: f64| {
            left -= share;
            left < 0.0
        };
        if is(once) {
            Choice::Once(self.number)
        } else if is(scan) {
            self.scanned += 1;
            Choice::Scan((self.scanned - 1) % self.objects.max(1))
        } else if is(private) {
            Choice::Private(random.random_range(1..=PRIVATE))
        } else if is(missing) {
            Choice::Missing(random.random_range(1..=MISSING))
        } else if is(flash_crowd) && self.is_middle() {
            Choice::Flash
        } else {
            Choice::Popular
        }
    }

    fn is_middle(&self) -> bool {
        let at = self.number as f64 / self.requests as f64;
        (0.4..0.6).contains(&at)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::ChaCha8Rng;

    use super::{Choice, Chooser, Mix};

    #[test]
    fn kinds_get_their_shares() {
        let mix = Mix { once: 0.1, scan: 0.2, private: 0.05, missing: 0.01, flash_crowd: 0.5 };
        let mut chooser = Chooser::new(mix, 50, 100_000);
        let mut random = ChaCha8Rng::seed_from_u64(1);
        let (mut found, mut scanned) = ([0_u32; 6], Vec::new());
        for _ in 0..100_000 {
            let kind = match chooser.choose(&mut random) {
                Choice::Popular => 0,
                Choice::Once(_) => 1,
                Choice::Scan(number) => {
                    scanned.push(number);
                    2
                }
                Choice::Private(_) => 3,
                Choice::Missing(_) => 4,
                Choice::Flash => 5,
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
        assert!(Mix { once: 0.5, scan: 0.5, ..Mix::default() }.check().is_ok());
        assert!(Mix { once: 0.6, scan: 0.5, ..Mix::default() }.check().is_err());
        assert!(Mix { once: -0.1, ..Mix::default() }.check().is_err());
    }
}
