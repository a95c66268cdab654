//! The queue of responses to write to disk, and the thread that encodes them as records.
//!
//! # Invariants
//! - An invalidated response never comes back: a write can be cancelled until its record is
//!   submitted, and the disk receives writes and removals in the order of the changes in the store.
//! - A response is checked for purges while it is still in the store, so no matching selector has
//!   been forgotten yet. Later purges have higher numbers than the record, which is why their
//!   selectors are retained until it is written.
//! - Bounded: beyond [`MAX_QUEUED_BYTES`], responses are rejected. Their keys are queued for a
//!   retry.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::purge::epochs::Stamp;
use crate::store::CacheObject;
use crate::store::lower_tier::CopyState;

/// Max memory of queued responses. A larger response is accepted only into an empty queue.
const MAX_QUEUED_BYTES: u64 = 64 << 20;
/// Max number of queued writes.
const MAX_QUEUED_KEYS: usize = 16_384;
/// Max memory of the variants of one URL, which are written together. A single variant may be
/// larger.
const MAX_RECORD_BYTES: u64 = MAX_QUEUED_BYTES;
/// How long a write waits for running compression jobs.
const COMPRESSION_TIMEOUT: Duration = Duration::from_secs(1);
/// How often deferred writes are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A queued write of the unpurged variants of a URL; only the newest ones if they are too large
/// together.
#[derive(Debug)]
pub(super) struct PendingWrite {
    pub(super) variants: Vec<CacheObject>,
    /// The newest purge applied when the write was queued. Held, so that later selectors are
    /// retained.
    pub(super) stamp: Stamp,
    queued_at: Instant,
    weight: u64,
    /// The record on disk is stale but valid: it stays if this write is dropped.
    pub(super) keep_old: bool,
}

impl PendingWrite {
    pub(super) fn new(mut variants: Vec<CacheObject>, stamp: Stamp, queued_at: Instant) -> Self {
        // A body on disk is read into memory before it is rewritten.
        let weight =
            |stored: &CacheObject| u64::from(stored.weight()).max(stored.body().stored_bytes());
        let mut sum = 0;
        let fits = |stored: &&CacheObject| {
            sum += weight(stored);
            sum <= MAX_RECORD_BYTES
        };
        let count = variants.iter().rev().take_while(fits).count().max(1);
        for skipped in variants.drain(..variants.len().saturating_sub(count)) {
            skipped.set_copy_state(CopyState::Current); // otherwise the URL would be rewritten again and again
        }
        let weight = variants.iter().map(weight).sum();
        Self { variants, stamp, queued_at, weight, keep_old: false }
    }

    fn set_copy_state(&self, state: CopyState) {
        self.variants.iter().for_each(|stored| stored.set_copy_state(state));
    }

    /// Whether to wait for a running compression job.
    fn is_compressing(&self, now: Instant) -> bool {
        let is_busy = |stored: &CacheObject| {
            stored.encodings().is_some_and(|encodings| encodings.bodies().is_compressing())
        };
        now.saturating_duration_since(self.queued_at) < COMPRESSION_TIMEOUT
            && self.variants.iter().any(is_busy)
    }
}

#[derive(Debug, Default)]
struct State {
    /// Keys in queue order. A key that is missing from `pending` was cancelled.
    order: VecDeque<Arc<str>>,
    pending: HashMap<Arc<str>, PendingWrite>,
    /// Keys that wait for compression. They return to `order` at `next_poll`.
    deferred: Vec<Arc<str>>,
    next_poll: Option<Instant>,
    bytes: u64,
    /// The key whose record is being encoded, unless it was cancelled.
    encoding_key: Option<Arc<str>>,
    /// Size of the record being encoded, in bytes.
    encoding_bytes: u64,
    /// See [`PendingWrite::keep_old`]. Applies to the record being encoded.
    keep_old: bool,
    /// Keys of rejected writes, oldest first.
    retries: VecDeque<Arc<str>>,
    is_closed: bool,
}

impl State {
    fn can_accept(&self) -> bool {
        !self.is_closed
            && self.pending.len() < MAX_QUEUED_KEYS
            && self.order.len() + self.deferred.len() < 2 * MAX_QUEUED_KEYS
    }

    fn push_retry(&mut self, key: Arc<str>) {
        if self.retries.len() >= MAX_QUEUED_KEYS {
            self.retries.pop_front();
        }
        self.retries.push_back(key);
    }

    fn remove(&mut self, key: &str) -> Option<PendingWrite> {
        let pending = self.pending.remove(key)?;
        self.bytes -= pending.weight;
        Some(pending)
    }
}

/// Submits a record to the disk.
pub(super) type WriteFn = Box<dyn FnOnce() -> WriteOutcome>;

/// The result of a [`WriteFn`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    Accepted,
    /// The queue is full, the write budget is spent, or the disk has failed.
    Rejected,
    /// A retry would not help.
    Unwritable,
}

#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    state: Mutex<State>,
    not_empty: Condvar,
}

impl WriteQueue {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Bytes that are queued or being encoded.
    pub(super) fn queued_bytes(&self) -> u64 {
        let state = self.state();
        state.bytes + state.encoding_bytes
    }

    /// Whether a write for `key` is queued or being encoded.
    pub(super) fn contains(&self, key: &str) -> bool {
        let state = self.state();
        state.pending.contains_key(key) || state.encoding_key.as_deref() == Some(key)
    }

    /// Whether a pending write invalidates the record on disk for `key`.
    pub(super) fn supersedes(&self, key: &str) -> bool {
        let state = self.state();
        state.pending.get(key).is_some_and(|pending| !pending.keep_old)
            || !state.keep_old && state.encoding_key.as_deref() == Some(key)
    }

    /// Queues a write, replacing an earlier one for `key`. `false`: the queue is full.
    pub(super) fn push(&self, key: &str, pending: PendingWrite) -> bool {
        let mut state = self.state();
        let _previous = state.remove(key);
        if state.encoding_key.as_deref() == Some(key) {
            state.encoding_key = None; // cancels the older version that is being encoded
        }
        if !state.can_accept() || state.bytes > 0 && state.bytes + pending.weight > MAX_QUEUED_BYTES
        {
            state.push_retry(key.into());
            return false;
        }
        pending.set_copy_state(CopyState::Current);
        let key: Arc<str> = key.into();
        state.bytes += pending.weight;
        state.order.push_back(Arc::clone(&key));
        state.pending.insert(key, pending);
        drop(state);
        self.not_empty.notify_one();
        true
    }

    pub(super) fn retry_count(&self) -> usize {
        self.state().retries.len()
    }

    pub(super) fn pop_retry(&self) -> Option<Arc<str>> {
        self.state().retries.pop_front()
    }

    /// Cancels the pending write for `key`, and calls `remove_record` before anything else can be
    /// written.
    pub(super) fn cancel(&self, key: &str, remove_record: impl FnOnce()) {
        let mut state = self.state();
        let _pending = state.remove(key);
        if state.encoding_key.as_deref() == Some(key) {
            state.encoding_key = None;
        }
        remove_record();
    }

    /// Encodes each queued write until [`WriteQueue::close`] is called and the queue is empty. The
    /// closure that `encode` returns submits the record; it is called only if the write was not
    /// cancelled meanwhile.
    pub(super) fn run(
        &self,
        now: impl Fn() -> Instant,
        encode: impl Fn(&str, &PendingWrite) -> Option<WriteFn>,
    ) {
        while let Some((key, pending)) = self.wait_for_next(&now) {
            let write = encode(&key, &pending);
            let mut state = self.state();
            let is_current = state.encoding_key.take().is_some();
            match write.filter(|_| is_current).map_or(WriteOutcome::Unwritable, |write| write()) {
                WriteOutcome::Accepted => {}
                WriteOutcome::Rejected => {
                    pending.set_copy_state(if pending.keep_old {
                        CopyState::Stale
                    } else {
                        CopyState::Missing
                    });
                    state.push_retry(key);
                }
                WriteOutcome::Unwritable => pending.set_copy_state(CopyState::Missing),
            }
            state.encoding_bytes = 0;
        }
    }

    /// Blocks until the next write is ready. `None`: the queue is closed and empty.
    fn wait_for_next(&self, now: &impl Fn() -> Instant) -> Option<(Arc<str>, PendingWrite)> {
        let mut state = self.state();
        loop {
            if state.is_closed || state.next_poll.is_some_and(|at| at <= now()) {
                let State { order, deferred, next_poll, .. } = &mut *state;
                order.extend(deferred.drain(..));
                *next_poll = None;
            }
            while let Some(key) = state.order.pop_front() {
                let Some(pending) = state.pending.get(&key) else { continue };
                if !state.is_closed && pending.is_compressing(now()) {
                    state.deferred.push(key);
                    state.next_poll.get_or_insert_with(|| now() + POLL_INTERVAL);
                    continue;
                }
                state.encoding_key = Some(Arc::clone(&key));
                let pending = state.remove(&key)?;
                (state.encoding_bytes, state.keep_old) = (pending.weight, pending.keep_old);
                return Some((key, pending));
            }
            if state.is_closed {
                return None;
            }
            if state.next_poll.is_some() {
                self.not_empty.wait_for(&mut state, POLL_INTERVAL);
            } else {
                self.not_empty.wait(&mut state);
            }
        }
    }

    /// Accepts no more writes. The thread ends after the last one.
    pub(super) fn close(&self) {
        self.state().is_closed = true;
        self.not_empty.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use bytes::Bytes;
    use meridian_edge_base::sys::clock::Clock;
    use meridian_edge_http::clock::SystemClock;

    use super::*;
    use crate::disk::record::tests::stored;
    use crate::purge::epochs::{EpochLimits, Epochs};
    use crate::store::body::StoredBody;

    fn offer(body: Bytes) -> PendingWrite {
        let (epochs, now) =
            (Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 1), SystemClock.now());
        PendingWrite::new(
            vec![stored(&epochs, StoredBody::One(body), now)],
            epochs.stamp(),
            now.mono,
        )
    }

    fn text(offer: &PendingWrite) -> String {
        String::from_utf8(offer.variants[0].body().chunks().concat()).unwrap()
    }

    /// What is written until nothing waits. `meanwhile` is called while each record is made.
    fn written(keeper: &WriteQueue, meanwhile: impl Fn(&str)) -> Vec<String> {
        let all = Arc::new(Mutex::new(Vec::new()));
        keeper.close();
        let clock = SystemClock;
        keeper.run(
            || clock.now().mono,
            |key, offer| {
                meanwhile(key);
                let (all, record) = (Arc::clone(&all), format!("{key}={}", text(offer)));
                Some(Box::new(move || {
                    all.lock().push(record);
                    WriteOutcome::Accepted
                }))
            },
        );
        let all = all.lock();
        all.clone()
    }

    #[test]
    fn only_the_newest_offer_is_written() {
        let keeper = WriteQueue::default();
        for (key, body) in [("a", "old"), ("b", "1"), ("a", "new"), ("c", "2")] {
            assert!(keeper.push(key, offer(body.into())));
        }
        let drops = RefCell::new(0);
        keeper.cancel("b", || *drops.borrow_mut() += 1);
        keeper.cancel("unknown", || *drops.borrow_mut() += 1);
        assert!(keeper.contains("a") && !keeper.contains("b"));
        assert_eq!(written(&keeper, |_| {}), ["a=new", "c=2"]);
        assert_eq!(drops.into_inner(), 2, "the disk may have an earlier record");
    }

    #[test]
    fn a_record_that_is_withdrawn_while_it_is_made_is_not_written() {
        let keeper = WriteQueue::default();
        let gone = offer("1".into());
        let stored = gone.variants[0].clone();
        assert!(keeper.push("a", gone) && keeper.push("b", offer("2".into())));
        assert_eq!(stored.copy_state(), CopyState::Current);
        let withdraw = |key: &str| {
            if key == "a" {
                keeper.cancel("a", || {});
            }
        };
        assert_eq!(written(&keeper, withdraw), ["b=2"]);
        assert_eq!(stored.copy_state(), CopyState::Missing, "it may be offered again");
    }

    #[test]
    fn the_newest_variants_are_kept_if_all_are_too_large() {
        let variant = |mib: usize| offer(Bytes::from(vec![b'x'; mib << 20])).variants.remove(0);
        for (sizes, kept) in [(vec![30, 20, 10], 3), (vec![40, 30, 20], 2), (vec![1, 70], 1)] {
            let all: Vec<CacheObject> = sizes.iter().map(|mib| variant(*mib)).collect();
            let PendingWrite { stamp, queued_at, .. } = offer(Bytes::new());
            let offer = PendingWrite::new(all, stamp, queued_at);
            let lengths: Vec<u64> = offer.variants.iter().map(|kept| kept.body().len()).collect();
            let want: Vec<u64> = sizes.iter().map(|mib| *mib as u64 * (1 << 20)).collect();
            assert_eq!(lengths, want[want.len() - kept..]);
        }
    }

    #[test]
    fn only_temporary_refusals_are_retried() {
        let keeper = WriteQueue::default();
        for key in ["accepted", "refused", "unfit"] {
            assert!(keeper.push(key, offer("1".into())));
        }
        assert!(!keeper.push("no room", offer(vec![b'x'; 64 << 20].into())));
        keeper.close();
        keeper.run(
            || SystemClock.now().mono,
            |key, _| match key {
                "accepted" => Some(Box::new(|| WriteOutcome::Accepted)),
                "refused" => Some(Box::new(|| WriteOutcome::Rejected)),
                _ => Some(Box::new(|| WriteOutcome::Unwritable)),
            },
        );
        let keys: Vec<_> = std::iter::from_fn(|| keeper.pop_retry()).collect();
        assert_eq!(keys, ["no room".into(), "refused".into()]);
    }

    #[test]
    fn offers_beyond_the_limit_are_refused() {
        let keeper = WriteQueue::default();
        let large = Bytes::from(vec![b'x'; 40 << 20]);
        assert!(keeper.push("a", offer(large.clone())));
        assert!(!keeper.push("b", offer(large.clone())));
        assert!(keeper.push("a", offer(large.clone())), "in place of the earlier one");
        keeper.cancel("a", || {});
        assert!(keeper.push("b", offer(large)));
        keeper.cancel("b", || {});
        assert!(keeper.push("d", offer(Bytes::from(vec![b'x'; 65 << 20]))), "alone");
        keeper.close();
        assert!(!keeper.push("c", offer("late".into())));
    }
}
