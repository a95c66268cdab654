//! Checks purges against concurrent lookups in every interleaving that the memory model allows.
//! Compiles the edge's own source with loom's primitives.
//!
//! Each test is a claim about two threads; loom runs all their interleavings.

#![expect(unused, unreachable_pub, reason = "the edge uses what is not used here")]
#![expect(clippy::unwrap_used, reason = "a panic is a test's verdict")]

#[path = "../src/purge/epochs.rs"]
mod epochs;
#[path = "../src/purge/prefix_lengths.rs"]
mod prefix_lengths;
#[path = "../src/purge/selector.rs"]
mod selector;
#[path = "../src/purge/selector_hashes.rs"]
mod selector_hashes;
#[path = "../src/purge/selector_table.rs"]
mod selector_table;

/// The same module names as in the edge.
mod purge {
    pub(crate) use crate::{epochs, prefix_lengths, selector, selector_hashes, selector_table};

    pub(crate) mod sync {
        pub(crate) use loom::sync::atomic::{AtomicU64, Ordering};
        use loom::sync::{MutexGuard, RwLockReadGuard, RwLockWriteGuard};

        /// The mutex of loom with the interface of `parking_lot`.
        #[derive(Debug, Default)]
        pub(crate) struct Mutex<T>(loom::sync::Mutex<T>);

        impl<T> Mutex<T> {
            pub(crate) fn new(value: T) -> Self {
                Self(loom::sync::Mutex::new(value))
            }

            pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
                self.0.lock().expect("a panic ends the model")
            }
        }

        /// The read-write lock of loom with the interface of `parking_lot`.
        #[derive(Debug, Default)]
        pub(crate) struct RwLock<T>(loom::sync::RwLock<T>);

        impl<T> RwLock<T> {
            pub(crate) fn new(value: T) -> Self {
                Self(loom::sync::RwLock::new(value))
            }

            pub(crate) fn read(&self) -> RwLockReadGuard<'_, T> {
                self.0.read().expect("a panic ends the model")
            }

            pub(crate) fn write(&self) -> RwLockWriteGuard<'_, T> {
                self.0.write().expect("a panic ends the model")
            }
        }
    }
}

use std::sync::Arc;

use loom::sync::atomic::{AtomicBool, Ordering};
use loom::thread;

use crate::epochs::{EpochLimits, Epochs, PurgeMark, PurgeState, Tags};
use crate::selector::{PurgeStrength, Resource, Selector};

const RESOURCE: Resource<'static> = Resource { site: "s", host: "", target: "/a" };
const PREFIX: Selector<'static> = Selector::Prefix { site: Some("s"), path: "/" };

fn epochs() -> Arc<Epochs> {
    Epochs::new(EpochLimits { selectors: 8, shards: 1 }, 3)
}

/// Runs `test` in all interleavings with at most two preemptions, or three at full size: few bugs
/// need more, and more would take hours.
fn in_every_order(test: impl Fn() + Sync + Send + 'static) {
    let mut model = loom::model::Builder::new();
    let is_full_size = std::env::var_os("MERIDIAN_TEST_FULL_SIZE").is_some();
    model.preemption_bound = Some(if is_full_size { 3 } else { 2 });
    model.check(test);
}

#[test]
fn purged_responses_are_never_current_after_the_purge() {
    for selector in [Selector::All, Selector::Url(RESOURCE), PREFIX] {
        in_every_order(move || {
            let (epochs, reported) = (epochs(), Arc::new(AtomicBool::new(false)));
            let mark = Arc::new(PurgeMark::new(epochs.stamp().epoch(), Tags::default()));
            let (applying, tells) = (Arc::clone(&epochs), Arc::clone(&reported));
            let purge = thread::spawn(move || {
                applying.apply([selector], PurgeStrength::Hard);
                tells.store(true, Ordering::Release);
            });
            for _ in 0..2 {
                let knows = reported.load(Ordering::Acquire);
                let standing = epochs.purge_state(&mark, || RESOURCE);
                assert!(!knows || standing == PurgeState::Purged, "{selector:?}");
            }
            purge.join().unwrap();
            assert_eq!(epochs.purge_state(&mark, || RESOURCE), PurgeState::Purged);
        });
    }
}

#[test]
fn fetches_that_start_after_a_purge_survive_it() {
    in_every_order(|| {
        let (epochs, reported) = (epochs(), Arc::new(AtomicBool::new(false)));
        let (applying, tells) = (Arc::clone(&epochs), Arc::clone(&reported));
        let purge = thread::spawn(move || {
            applying.apply([PREFIX], PurgeStrength::Hard);
            tells.store(true, Ordering::Release);
        });
        let knows = reported.load(Ordering::Acquire);
        let stamp = epochs.stamp();
        let mark = PurgeMark::new(stamp.epoch(), Tags::default());
        purge.join().unwrap();
        let standing = epochs.purge_state(&mark, || RESOURCE);
        assert!(!knows || standing == PurgeState::Current);
        assert_eq!(standing == PurgeState::Current, stamp.epoch() == 1);
    });
}

#[test]
fn a_response_survives_its_own_purge_and_unrelated_ones_only() {
    let other = Selector::Url(Resource { target: "/b", ..RESOURCE });
    for (selector, survives) in [(other, true), (Selector::Url(RESOURCE), false), (PREFIX, false)] {
        in_every_order(move || {
            let epochs = epochs();
            let sent = epochs.stamp();
            let applying = Arc::clone(&epochs);
            let purge = thread::spawn(move || applying.apply([selector], PurgeStrength::Hard));
            let own = [Selector::Url(RESOURCE)];
            let stamp = epochs.apply_and_restamp(own, &sent, &RESOURCE, &Tags::default());
            purge.join().unwrap();
            let mark = stamp.map(|stamp| PurgeMark::new(stamp.epoch(), Tags::default()));
            let state = mark.map(|mark| epochs.purge_state(&mark, || RESOURCE));
            assert_eq!(state == Some(PurgeState::Current), survives, "{selector:?}");
        });
    }
}

#[test]
fn sweeps_hide_no_purge_from_concurrent_checks() {
    for (strength, want) in
        [(PurgeStrength::Hard, PurgeState::Purged), (PurgeStrength::Soft, PurgeState::Outdated)]
    {
        in_every_order(move || {
            let epochs = epochs();
            let mark = Arc::new(PurgeMark::new(epochs.stamp().epoch(), Tags::default()));
            epochs.apply([PREFIX], strength);
            let (sweeping, stored) = (Arc::clone(&epochs), Arc::clone(&mark));
            let sweep = thread::spawn(move || {
                let sweep = sweeping.begin_sweep();
                sweeping.update_mark(&stored, || RESOURCE);
                assert_eq!(sweeping.end_sweep(sweep, None), 1);
            });
            assert_eq!(epochs.purge_state(&mark, || RESOURCE), want);
            sweep.join().unwrap();
            assert_eq!(epochs.purge_state(&mark, || RESOURCE), want);
        });
    }
}

#[test]
fn sweeps_keep_purges_for_running_fetches() {
    in_every_order(|| {
        let epochs = epochs();
        let stamp = epochs.stamp();
        epochs.apply([PREFIX], PurgeStrength::Hard);
        let sweeping = Arc::clone(&epochs);
        let sweep = thread::spawn(move || {
            // An empty store: the sweep has nothing to mark.
            sweeping.end_sweep(sweeping.begin_sweep(), None);
        });
        let mark = PurgeMark::new(stamp.epoch(), Tags::default());
        assert_eq!(epochs.purge_state(&mark, || RESOURCE), PurgeState::Purged);
        sweep.join().unwrap();
        assert_eq!(epochs.purge_state(&mark, || RESOURCE), PurgeState::Purged);
        drop(stamp);
    });
}

#[test]
fn folding_hides_no_purge_from_concurrent_checks() {
    // These are folded into the selector of their site, but a tag into that of everything.
    let site_tag = Selector::SiteTag { site: "s", tag: "a" };
    for purged in [Selector::Url(RESOURCE), PREFIX, site_tag, Selector::Tag("a")] {
        check_while_folding(purged);
    }
}

fn check_while_folding(purged: Selector<'static>) {
    in_every_order(move || {
        let epochs = Epochs::new(EpochLimits { selectors: 2, shards: 1 }, 3);
        let mark = PurgeMark::new(epochs.stamp().epoch(), epochs.hash_tags(["a"].into_iter()));
        epochs.apply([purged], PurgeStrength::Hard);
        let applying = Arc::clone(&epochs);
        let fold = thread::spawn(move || {
            applying.apply([Selector::Tag("b"), Selector::Tag("c")], PurgeStrength::Hard);
            assert!(applying.folded_count() > 0);
        });
        assert_eq!(epochs.purge_state(&mark, || RESOURCE), PurgeState::Purged);
        fold.join().unwrap();
        assert_eq!(epochs.purge_state(&mark, || RESOURCE), PurgeState::Purged);
    });
}
