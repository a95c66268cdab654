//! From the store to the disk: a queue of what is worth keeping, and the thread that makes records of it.
//!
//! # Invariants
//! - Whatever was forgotten never comes back: an offer is withdrawn as long as its record is not written, and
//!   the disk gets records and drops in the order of the changes in the store.
//! - A response is looked at while the store still has it, so that no purge is forgotten before. Later purges
//!   have higher numbers than the record, which is why their selectors are held until it is written.
//! - Bounded: beyond [`MAX_WAITING`] responses are refused. Their keys are kept for a retry.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::purge::epochs::Stamp;
use crate::store::Stored;
use crate::store::behind::Copied;

/// Memory of responses that wait to be written. A larger one waits alone.
const MAX_WAITING: u64 = 64 << 20;
/// Their number.
const MAX_OFFERS: usize = 16_384;
/// Memory of the variants of one URL, unless there is only one: they are written together.
const MAX_TOGETHER: u64 = MAX_WAITING;
/// How long an offer waits for compressed forms that are being made.
const PATIENCE: Duration = Duration::from_secs(1);
/// How often it looks for them.
const LOOK: Duration = Duration::from_millis(50);

/// The variants of a URL, none of them purged: the newest, if all are too large together.
#[derive(Debug)]
pub(super) struct Offer {
    pub(super) variants: Vec<Stored>,
    /// The newest purge that was known. Held, so that later ones are not forgotten.
    pub(super) stamp: Stamp,
    since: Instant,
    weight: u64,
    /// What the disk has is stale, but right: it stays if this is not written.
    pub(super) can_stay: bool,
}

impl Offer {
    pub(super) fn new(mut variants: Vec<Stored>, stamp: Stamp, since: Instant) -> Self {
        // What is on disk is read before it is written again.
        let weight = |stored: &Stored| u64::from(stored.weight()).max(stored.body().stored_bytes());
        let mut sum = 0;
        let fits = |stored: &&Stored| {
            sum += weight(stored);
            sum <= MAX_TOGETHER
        };
        let most = variants.iter().rev().take_while(fits).count().max(1);
        for left_out in variants.drain(..variants.len().saturating_sub(most)) {
            left_out.set_copied(Copied::Yes); // else all would be written again and again
        }
        let weight = variants.iter().map(weight).sum();
        Self { variants, stamp, since, weight, can_stay: false }
    }

    fn set_copied(&self, copied: Copied) {
        self.variants.iter().for_each(|stored| stored.set_copied(copied));
    }

    /// Whether a compressed form of it will be there soon.
    fn is_growing(&self, now: Instant) -> bool {
        let is_busy =
            |stored: &Stored| stored.forms().is_some_and(|forms| forms.bodies().is_busy());
        now.saturating_duration_since(self.since) < PATIENCE && self.variants.iter().any(is_busy)
    }
}

#[derive(Debug, Default)]
struct State {
    /// Keys in the order of their offers. Those that are not in `offers` were withdrawn.
    order: VecDeque<Arc<str>>,
    offers: HashMap<Arc<str>, Offer>,
    /// Keys that wait for compressed forms. They return to `order` at `next_look`.
    deferred: Vec<Arc<str>>,
    next_look: Option<Instant>,
    bytes: u64,
    /// The key whose record is being made, unless it was withdrawn.
    making: Option<Arc<str>>,
    /// Bytes of that record.
    made: u64,
    /// See [`Offer::can_stay`], for that record.
    can_stay: bool,
    /// Keys to offer again, the oldest first.
    refused: VecDeque<Arc<str>>,
    is_closed: bool,
}

impl State {
    fn takes_offers(&self) -> bool {
        !self.is_closed
            && self.offers.len() < MAX_OFFERS
            && self.order.len() + self.deferred.len() < 2 * MAX_OFFERS
    }

    fn add_refused(&mut self, key: Arc<str>) {
        if self.refused.len() >= MAX_OFFERS {
            self.refused.pop_front();
        }
        self.refused.push_back(key);
    }

    fn withdraw(&mut self, key: &str) -> Option<Offer> {
        let offer = self.offers.remove(key)?;
        self.bytes -= offer.weight;
        Some(offer)
    }
}

/// Gives a record to the disk.
pub(super) type Write = Box<dyn FnOnce() -> Outcome>;

/// The result of a [`Write`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Accepted,
    /// The queue is full, the write budget is spent, or the disk has failed.
    Refused,
    /// A retry would not help.
    Unfit,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Keeper {
    state: Mutex<State>,
    more: Condvar,
}

impl Keeper {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Bytes that the disk does not have yet.
    pub(super) fn waiting(&self) -> u64 {
        let state = self.state();
        state.bytes + state.made
    }

    /// Whether an offer for `key` waits, or is being written.
    pub(super) fn has(&self, key: &str) -> bool {
        let state = self.state();
        state.offers.contains_key(key) || state.making.as_deref() == Some(key)
    }

    /// Whether what waits to be written makes wrong what the disk has for `key`.
    pub(super) fn supersedes(&self, key: &str) -> bool {
        let state = self.state();
        state.offers.get(key).is_some_and(|offer| !offer.can_stay)
            || !state.can_stay && state.making.as_deref() == Some(key)
    }

    /// Queues an offer, in place of an earlier one for `key`. `false`: there is no room.
    pub(super) fn put(&self, key: &str, offer: Offer) -> bool {
        let mut state = self.state();
        let _before = state.withdraw(key);
        if state.making.as_deref() == Some(key) {
            state.making = None; // an older version
        }
        if !state.takes_offers() || state.bytes > 0 && state.bytes + offer.weight > MAX_WAITING {
            state.add_refused(key.into());
            return false;
        }
        offer.set_copied(Copied::Yes);
        let key: Arc<str> = key.into();
        state.bytes += offer.weight;
        state.order.push_back(Arc::clone(&key));
        state.offers.insert(key, offer);
        drop(state);
        self.more.notify_one();
        true
    }

    /// The number of keys that wait for a retry.
    pub(super) fn count_refused(&self) -> usize {
        self.state().refused.len()
    }

    /// The next key to offer again.
    pub(super) fn take_refused(&self) -> Option<Arc<str>> {
        self.state().refused.pop_front()
    }

    /// Withdraws what is offered for `key`, and calls `drop_it` before anything else can be written.
    pub(super) fn withdraw(&self, key: &str, drop_it: impl FnOnce()) {
        let mut state = self.state();
        let _offer = state.withdraw(key);
        if state.making.as_deref() == Some(key) {
            state.making = None;
        }
        drop_it();
    }

    /// Makes a record of each offer, until [`Keeper::close`] and nothing is left. What `make` returns writes
    /// it; that happens only if the offer was not withdrawn meanwhile.
    pub(super) fn work(
        &self,
        now: impl Fn() -> Instant,
        make: impl Fn(&str, &Offer) -> Option<Write>,
    ) {
        while let Some((key, offer)) = self.next(&now) {
            let write = make(&key, &offer);
            let mut state = self.state();
            let counts = state.making.take().is_some();
            match write.filter(|_| counts).map_or(Outcome::Unfit, |write| write()) {
                Outcome::Accepted => {}
                Outcome::Refused => {
                    offer.set_copied(if offer.can_stay { Copied::Older } else { Copied::No });
                    state.add_refused(key);
                }
                Outcome::Unfit => offer.set_copied(Copied::No),
            }
            state.made = 0;
        }
    }

    /// The next offer. `None`: it is closed, and nothing is left.
    fn next(&self, now: &impl Fn() -> Instant) -> Option<(Arc<str>, Offer)> {
        let mut state = self.state();
        loop {
            if state.is_closed || state.next_look.is_some_and(|at| at <= now()) {
                let State { order, deferred, next_look, .. } = &mut *state;
                order.extend(deferred.drain(..));
                *next_look = None;
            }
            while let Some(key) = state.order.pop_front() {
                let Some(offer) = state.offers.get(&key) else { continue };
                if !state.is_closed && offer.is_growing(now()) {
                    state.deferred.push(key);
                    state.next_look.get_or_insert_with(|| now() + LOOK);
                    continue;
                }
                state.making = Some(Arc::clone(&key));
                let offer = state.withdraw(&key)?;
                (state.made, state.can_stay) = (offer.weight, offer.can_stay);
                return Some((key, offer));
            }
            if state.is_closed {
                return None;
            }
            if state.next_look.is_some() {
                self.more.wait_for(&mut state, LOOK);
            } else {
                self.more.wait(&mut state);
            }
        }
    }

    /// Takes no more offers. The thread ends after the last one.
    pub(super) fn close(&self) {
        self.state().is_closed = true;
        self.more.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use bytes::Bytes;

    use super::*;
    use crate::disk::record::tests::stored;
    use crate::purge::epochs::{Epochs, Limits};
    use crate::store::body::StoredBody;
    use crate::sys::clock::{Clock, SystemClock};

    fn offer(body: Bytes) -> Offer {
        let (epochs, now) =
            (Epochs::new(Limits { selectors: 100, shards: 1 }, 1), SystemClock.now());
        Offer::new(vec![stored(&epochs, StoredBody::One(body), now)], epochs.stamp(), now.mono)
    }

    fn text(offer: &Offer) -> String {
        String::from_utf8(offer.variants[0].body().pieces().concat()).unwrap()
    }

    /// What is written until nothing waits. `meanwhile` is called while each record is made.
    fn written(keeper: &Keeper, meanwhile: impl Fn(&str)) -> Vec<String> {
        let all = Arc::new(Mutex::new(Vec::new()));
        keeper.close();
        let clock = SystemClock;
        keeper.work(
            || clock.now().mono,
            |key, offer| {
                meanwhile(key);
                let (all, record) = (Arc::clone(&all), format!("{key}={}", text(offer)));
                Some(Box::new(move || {
                    all.lock().push(record);
                    Outcome::Accepted
                }))
            },
        );
        let all = all.lock();
        all.clone()
    }

    #[test]
    fn only_the_newest_offer_is_written() {
        let keeper = Keeper::default();
        for (key, body) in [("a", "old"), ("b", "1"), ("a", "new"), ("c", "2")] {
            assert!(keeper.put(key, offer(body.into())));
        }
        let drops = RefCell::new(0);
        keeper.withdraw("b", || *drops.borrow_mut() += 1);
        keeper.withdraw("unknown", || *drops.borrow_mut() += 1);
        assert!(keeper.has("a") && !keeper.has("b"));
        assert_eq!(written(&keeper, |_| {}), ["a=new", "c=2"]);
        assert_eq!(drops.into_inner(), 2, "the disk may have an earlier record");
    }

    #[test]
    fn a_record_that_is_withdrawn_while_it_is_made_is_not_written() {
        let keeper = Keeper::default();
        let gone = offer("1".into());
        let stored = gone.variants[0].clone();
        assert!(keeper.put("a", gone) && keeper.put("b", offer("2".into())));
        assert_eq!(stored.copied(), Copied::Yes);
        let withdraw = |key: &str| {
            if key == "a" {
                keeper.withdraw("a", || {});
            }
        };
        assert_eq!(written(&keeper, withdraw), ["b=2"]);
        assert_eq!(stored.copied(), Copied::No, "it may be offered again");
    }

    #[test]
    fn the_newest_variants_are_kept_if_all_are_too_large() {
        let variant = |mib: usize| offer(Bytes::from(vec![b'x'; mib << 20])).variants.remove(0);
        for (sizes, kept) in [(vec![30, 20, 10], 3), (vec![40, 30, 20], 2), (vec![1, 70], 1)] {
            let all: Vec<Stored> = sizes.iter().map(|mib| variant(*mib)).collect();
            let Offer { stamp, since, .. } = offer(Bytes::new());
            let offer = Offer::new(all, stamp, since);
            let lengths: Vec<u64> = offer.variants.iter().map(|kept| kept.body().len()).collect();
            let want: Vec<u64> = sizes.iter().map(|mib| *mib as u64 * (1 << 20)).collect();
            assert_eq!(lengths, want[want.len() - kept..]);
        }
    }

    #[test]
    fn only_temporary_refusals_are_retried() {
        let keeper = Keeper::default();
        for key in ["accepted", "refused", "unfit"] {
            assert!(keeper.put(key, offer("1".into())));
        }
        assert!(!keeper.put("no room", offer(vec![b'x'; 64 << 20].into())));
        keeper.close();
        keeper.work(
            || SystemClock.now().mono,
            |key, _| match key {
                "accepted" => Some(Box::new(|| Outcome::Accepted)),
                "refused" => Some(Box::new(|| Outcome::Refused)),
                _ => Some(Box::new(|| Outcome::Unfit)),
            },
        );
        let keys: Vec<_> = std::iter::from_fn(|| keeper.take_refused()).collect();
        assert_eq!(keys, ["no room".into(), "refused".into()]);
    }

    #[test]
    fn offers_beyond_the_limit_are_refused() {
        let keeper = Keeper::default();
        let large = Bytes::from(vec![b'x'; 40 << 20]);
        assert!(keeper.put("a", offer(large.clone())));
        assert!(!keeper.put("b", offer(large.clone())));
        assert!(keeper.put("a", offer(large.clone())), "in place of the earlier one");
        keeper.withdraw("a", || {});
        assert!(keeper.put("b", offer(large)));
        keeper.withdraw("b", || {});
        assert!(keeper.put("d", offer(Bytes::from(vec![b'x'; 65 << 20]))), "alone");
        keeper.close();
        assert!(!keeper.put("c", offer("late".into())));
    }
}
