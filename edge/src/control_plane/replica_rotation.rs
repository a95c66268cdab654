//! Chooses the next control replica and the pause before it. Pure.
//!
//! An edge starts at a random replica and stays there while it answers. After a failure it moves to
//! the next replica in the ring, after a pause with full jitter: the edges that lost one replica do
//! not reach the next one all at once.
//!
//! # Invariants
//! - A pause is never longer than the current limit plus the pause that a replica requested. The
//!   limit doubles with each consecutive failure, up to the last.
//! - Every replica is tried once before any is tried again, unless a replica names another one.

use std::time::Duration;

use meridian_control_node::backoff::Backoff;
use rand::{Rng, RngExt};

/// See the module.
#[derive(Debug)]
pub(crate) struct Ring {
    at: usize,
    len: usize,
    backoff: Backoff,
    /// Consecutive failures.
    failures: usize,
}

impl Ring {
    /// A ring of `len` replicas that starts at a random one.
    pub(crate) fn new(len: usize, backoff: Backoff, rng: &mut impl Rng) -> Self {
        let at = if len > 1 { rng.random_range(0..len) } else { 0 };
        Self { at, len, backoff, failures: 0 }
    }

    /// Index of the current replica.
    pub(crate) fn at(&self) -> usize {
        self.at
    }

    /// Whether every replica has failed since the last success.
    pub(crate) fn has_failed_whole(&self) -> bool {
        self.failures >= self.len
    }

    /// Whether the pause has reached its upper limit.
    pub(crate) fn is_patient(&self) -> bool {
        self.backoff.is_at_max()
    }

    /// Records a success: the pauses are short again.
    pub(crate) fn answered(&mut self) {
        self.backoff.reset();
        self.failures = 0;
    }

    /// Records a failure and moves to the next replica. Returns the pause before it.
    pub(crate) fn failed(&mut self, rng: &mut impl Rng) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.at = (self.at + 1) % self.len.max(1);
        self.pause(rng)
    }

    /// Moves to `next`, as the replica requested. Returns the pause before it, without the
    /// requested one.
    pub(crate) fn sent_away(&mut self, next: usize, rng: &mut impl Rng) -> Duration {
        self.at = next % self.len.max(1);
        self.pause(rng)
    }

    /// Index of the next replica in the ring.
    pub(crate) fn next(&self) -> usize {
        (self.at + 1) % self.len.max(1)
    }

    fn pause(&mut self, rng: &mut impl Rng) -> Duration {
        rng.random_range(Duration::ZERO..=self.backoff.next_delay())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert, prop_assert_eq, proptest};
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    const MIN_PAUSE: Duration = Duration::from_millis(25);
    const MAX_PAUSE: Duration = Duration::from_millis(1_000);
    const BACKOFF: Backoff = Backoff::new(MIN_PAUSE, MAX_PAUSE);

    #[test]
    fn edges_start_at_random_replicas() {
        let mut begun = [0; 3];
        for seed in 0..300 {
            begun[Ring::new(3, BACKOFF, &mut StdRng::seed_from_u64(seed)).at()] += 1;
        }
        assert!(begun.iter().all(|count| *count > 50), "{begun:?}");
    }

    #[test]
    fn has_failed_whole_after_each_replica_failed() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut ring = Ring::new(3, BACKOFF, &mut rng);
        let mut whole = |ring: &mut Ring| {
            ring.failed(&mut rng);
            ring.has_failed_whole()
        };
        assert_eq!([whole(&mut ring), whole(&mut ring)], [false; 2]);
        ring.answered();
        let three = [whole(&mut ring), whole(&mut ring), whole(&mut ring)];
        assert_eq!(three, [false, false, true]);
        assert!(!ring.is_patient());
        assert!((0..3).all(|_| whole(&mut ring)) && ring.is_patient());
        ring.answered();
        assert!(!ring.has_failed_whole() && !ring.is_patient());
    }

    proptest! {
        #[test]
        fn tries_every_replica_with_doubling_pauses(
            seed in 0_u64..10_000, len in 1_usize..6, failures in 1_usize..40,
        ) {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut ring = Ring::new(len, BACKOFF, &mut rng);
            let mut turns = vec![0_usize; len];
            for n in 0..failures {
                turns[ring.at()] += 1;
                let limit = MIN_PAUSE.saturating_mul(1 << n.min(16)).min(MAX_PAUSE);
                prop_assert!(ring.failed(&mut rng) <= limit);
            }
            let (least, most) = (turns.iter().min(), turns.iter().max());
            prop_assert!(most.unwrap() - least.unwrap() <= 1, "{:?}", turns);
            ring.answered();
            let stays = ring.at();
            prop_assert!(ring.sent_away(stays, &mut rng) <= MIN_PAUSE);
            prop_assert_eq!(ring.at(), stays);
        }
    }
}
