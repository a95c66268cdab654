//! Chooses the next control replica and the backoff before connecting to it. Pure.
//!
//! An edge starts at a random replica and stays there while it responds. After a failure it moves
//! to the next replica in the ring, after a backoff with full jitter, so that the edges of a failed
//! replica do not all reach the next one together.
//!
//! # Invariants
//! - A delay never exceeds the current limit plus the delay that a replica requested. The limit
//!   doubles with each consecutive failure, up to the max.
//! - Every replica is tried once before any is tried again, unless a replica redirects to another
//!   one.

use std::time::Duration;

use meridian_control_node::backoff::Backoff;
use rand::{Rng, RngExt};

#[derive(Debug)]
pub(crate) struct ReplicaRing {
    index: usize,
    len: usize,
    backoff: Backoff,
    /// Consecutive failures.
    failures: usize,
}

impl ReplicaRing {
    /// A ring of `len` replicas that starts at a random one.
    pub(crate) fn new(len: usize, backoff: Backoff, rng: &mut impl Rng) -> Self {
        let index = if len > 1 { rng.random_range(0..len) } else { 0 };
        Self { index, len, backoff, failures: 0 }
    }

    /// Starts at a replica that is known to respond, instead of a random one.
    pub(crate) fn start_at(&mut self, index: usize) {
        self.index = index;
    }

    /// Index of the current replica.
    pub(crate) fn index(&self) -> usize {
        self.index
    }

    /// Whether every replica has failed since the last success.
    pub(crate) fn have_all_failed(&self) -> bool {
        self.failures >= self.len
    }

    /// Whether the backoff has reached its max.
    pub(crate) fn is_at_max_backoff(&self) -> bool {
        self.backoff.is_at_max()
    }

    /// Records a success, which resets the backoff.
    pub(crate) fn record_success(&mut self) {
        self.backoff.reset();
        self.failures = 0;
    }

    /// Records a failure and moves to the next replica. Returns the delay before connecting.
    pub(crate) fn record_failure(&mut self, rng: &mut impl Rng) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.index = (self.index + 1) % self.len.max(1);
        self.next_delay(rng)
    }

    /// Moves to `next`, as the replica requested. Returns the backoff, which excludes the requested
    /// delay.
    pub(crate) fn switch_to(&mut self, next: usize, rng: &mut impl Rng) -> Duration {
        self.index = next % self.len.max(1);
        self.next_delay(rng)
    }

    /// Index of the next replica in the ring.
    pub(crate) fn next_index(&self) -> usize {
        (self.index + 1) % self.len.max(1)
    }

    fn next_delay(&mut self, rng: &mut impl Rng) -> Duration {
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
            begun[ReplicaRing::new(3, BACKOFF, &mut StdRng::seed_from_u64(seed)).index()] += 1;
        }
        assert!(begun.iter().all(|count| *count > 50), "{begun:?}");
    }

    #[test]
    fn has_failed_whole_after_each_replica_failed() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut ring = ReplicaRing::new(3, BACKOFF, &mut rng);
        let mut whole = |ring: &mut ReplicaRing| {
            ring.record_failure(&mut rng);
            ring.have_all_failed()
        };
        assert_eq!([whole(&mut ring), whole(&mut ring)], [false; 2]);
        ring.record_success();
        let three = [whole(&mut ring), whole(&mut ring), whole(&mut ring)];
        assert_eq!(three, [false, false, true]);
        assert!(!ring.is_at_max_backoff());
        assert!((0..3).all(|_| whole(&mut ring)) && ring.is_at_max_backoff());
        ring.record_success();
        assert!(!ring.have_all_failed() && !ring.is_at_max_backoff());
    }

    proptest! {
        #[test]
        fn tries_every_replica_with_doubling_pauses(
            seed in 0_u64..10_000, len in 1_usize..6, failures in 1_usize..40,
        ) {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut ring = ReplicaRing::new(len, BACKOFF, &mut rng);
            let mut turns = vec![0_usize; len];
            for n in 0..failures {
                turns[ring.index()] += 1;
                let limit = MIN_PAUSE.saturating_mul(1 << n.min(16)).min(MAX_PAUSE);
                prop_assert!(ring.record_failure(&mut rng) <= limit);
            }
            let (least, most) = (turns.iter().min(), turns.iter().max());
            prop_assert!(most.unwrap() - least.unwrap() <= 1, "{:?}", turns);
            ring.record_success();
            let stays = ring.index();
            prop_assert!(ring.switch_to(stays, &mut rng) <= MIN_PAUSE);
            prop_assert_eq!(ring.index(), stays);
        }
    }
}
