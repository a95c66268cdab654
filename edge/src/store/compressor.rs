//! Compresses stored bodies in a few background threads, from a bounded queue.
//!
//! # Invariants
//! - No request waits for compression: until the coded body exists, the client gets the unencoded
//!   one.
//! - The queue does not keep bodies alive: a response that was evicted meanwhile is not compressed.
//! - A job that ends without a result can be ordered again, unless compression would not save
//!   enough.

mod delta;

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use meridian_config::edge::compression::Compressor as Config;
use meridian_control_node::sys::platform;
use meridian_edge_rules::coding::Coding;
use parking_lot::{Condvar, Mutex, MutexGuard};
use sha2::{Digest, Sha256};
use tracing::warn;

use crate::store::Store;
use crate::store::body::{Rope, StoredBody};
use crate::store::deltas::{BodyHash, DeltaStatus};
use crate::store::encoder::{EncodeError, Levels, encode};
use crate::store::encodings::{Bodies, Coded};
use crate::store::memory::Memory;
use crate::sys::memory_file::PIECE;

/// Memory of an encoder at usual levels, in addition to its input and output.
const ENCODER: u64 = 4 << 20;

/// The queue and its counters.
#[derive(Debug)]
pub(crate) struct Compressor {
    waiting: Mutex<VecDeque<Job>>,
    more: Condvar,
    /// Length of the queue, readable without the lock.
    length: AtomicUsize,
    most: usize,
    closed: AtomicBool,
    /// Memory of the running jobs, and its limit.
    used: AtomicU64,
    room: AtomicU64,
    bodies: Arc<Memory>,
    pub(crate) counters: Counters,
}

/// What is counted.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Compressed bodies, by [`Coding::index`].
    pub(crate) made: [AtomicU64; Coding::ALL.len()],
    /// Their bytes before compression.
    pub(crate) bytes_in: AtomicU64,
    pub(crate) bytes_out: AtomicU64,
    pub(crate) useless: AtomicU64,
    /// Jobs rejected because the queue was full, or for lack of memory.
    pub(crate) shed: AtomicU64,
    pub(crate) failed: AtomicU64,
    pub(crate) deltas_made: AtomicU64,
    /// Hits of clients with a dictionary, by [`DeltaStatus`].
    pub(crate) delta_requests: [AtomicU64; DeltaStatus::ALL.len()],
    /// Bytes that deltas have saved them.
    pub(crate) delta_saved: AtomicU64,
}

#[derive(Debug)]
enum Job {
    Coding(CodingJob),
    Delta(DeltaJob),
}

/// Compresses one response with one coding.
#[derive(Debug)]
struct CodingJob {
    bodies: Weak<Bodies<StoredBody>>,
    coding: Coding,
    levels: Levels,
    done: bool,
}

impl Drop for CodingJob {
    fn drop(&mut self) {
        if !self.done
            && let Some(bodies) = self.bodies.upgrade()
        {
            bodies.give_back(self.coding);
        }
    }
}

/// Compresses one response with another one as the dictionary.
#[derive(Debug)]
struct DeltaJob {
    bodies: Weak<Bodies<StoredBody>>,
    dictionary: Weak<Bodies<StoredBody>>,
    /// What the client claims of the dictionary.
    hash: BodyHash,
    levels: Levels,
}

impl Drop for DeltaJob {
    fn drop(&mut self) {
        if let Some(bodies) = self.bodies.upgrade() {
            bodies.deltas().release();
        }
    }
}

impl Compressor {
    pub(crate) fn new(config: &Config, bodies: Arc<Memory>) -> Self {
        Self {
            waiting: Mutex::default(),
            more: Condvar::new(),
            length: AtomicUsize::new(0),
            most: usize::try_from(config.queue.get()).unwrap_or(usize::MAX),
            closed: AtomicBool::new(false),
            used: AtomicU64::new(0),
            room: AtomicU64::new(u64::MAX),
            bodies,
            counters: Counters::default(),
        }
    }

    /// Queues `bodies` for `coding`, unless that has happened before or the queue is full.
    pub(crate) fn order(&self, bodies: &Arc<Bodies<StoredBody>>, coding: Coding, levels: Levels) {
        if self.length.load(Ordering::Relaxed) >= self.most {
            // The next hit tries again, and must not wait for the lock.
            self.counters.shed.fetch_add(1, Ordering::Relaxed);
            return;
        }
        if !bodies.order(coding) {
            return;
        }
        let job = CodingJob { bodies: Arc::downgrade(bodies), coding, levels, done: false };
        self.enqueue(Job::Coding(job));
    }

    fn enqueue(&self, job: Job) {
        let mut waiting = self.waiting();
        if waiting.len() < self.most {
            waiting.push_back(job);
            self.length.store(waiting.len(), Ordering::Relaxed);
            self.more.notify_one();
        } else {
            self.counters.shed.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Memory of the running jobs, estimated.
    pub(crate) fn memory(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Limits that memory. Jobs beyond it are dropped, and a later hit orders them again.
    pub(crate) fn set_room(&self, room: u64) {
        self.room.store(room, Ordering::Relaxed);
    }

    /// Number of queued jobs.
    pub(crate) fn length(&self) -> u64 {
        self.length.load(Ordering::Relaxed) as u64
    }

    /// Stops the threads: cancels running jobs and drops queued ones.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        self.waiting().clear();
        self.more.notify_all();
    }

    /// Runs jobs until [`Compressor::close`], on a thread of its own.
    pub(crate) fn work(&self, store: &Store) {
        while let Some(job) = self.next() {
            self.make(job, store);
        }
    }

    fn next(&self) -> Option<Job> {
        let mut waiting = self.waiting();
        loop {
            if self.is_closed() {
                return None;
            }
            if let Some(job) = waiting.pop_front() {
                self.length.store(waiting.len(), Ordering::Relaxed);
                return Some(job);
            }
            self.more.wait(&mut waiting);
        }
    }

    fn make(&self, job: Job, store: &Store) {
        let job = match job {
            Job::Coding(job) => job,
            Job::Delta(job) => return self.make_delta(&job, store),
        };
        let Some(bodies) = job.bodies.upgrade() else { return };
        let needed = ENCODER + bodies.identity.len(); // the output is no longer than the input
        self.run_within_memory(needed, || self.compress(job, &bodies, store));
    }

    fn run_within_memory(&self, needed: u64, work: impl FnOnce()) {
        let used = self.used.fetch_add(needed, Ordering::Relaxed) + needed;
        if used <= self.room.load(Ordering::Relaxed) {
            work();
        } else {
            self.counters.shed.fetch_add(1, Ordering::Relaxed);
        }
        self.used.fetch_sub(needed, Ordering::Relaxed);
    }

    fn compress(&self, mut job: CodingJob, bodies: &Arc<Bodies<StoredBody>>, store: &Store) {
        let Some(pieces) = bodies.identity.load() else { return };
        let work = || encode(job.coding, job.levels, &pieces, || !self.is_closed());
        // A panic in an encoder must not end the edge.
        let outcome = catch_unwind(AssertUnwindSafe(work));
        job.done = !matches!(outcome, Ok(Err(EncodeError::GivenUp)));
        let count = |counter: &AtomicU64, by: u64| {
            counter.fetch_add(by, Ordering::Relaxed);
        };
        match outcome {
            Ok(Ok(bytes)) => {
                let coded = coded(&bytes, &self.bodies);
                count(&self.counters.bytes_in, bodies.identity.len());
                count(&self.counters.bytes_out, coded.length);
                bodies.put(job.coding, coded);
                store.weigh_again(bodies);
                if let Some(made) = self.counters.made.get(job.coding.index()) {
                    count(made, 1);
                }
            }
            Ok(Err(EncodeError::Useless)) => count(&self.counters.useless, 1),
            Ok(Err(EncodeError::GivenUp)) => {}
            failed => self.record_failure(job.coding.token(), failed.ok().and_then(Result::err)),
        }
    }

    /// Without an `error`, the encoder has panicked.
    fn record_failure(&self, coding: &str, error: Option<EncodeError>) {
        match error {
            Some(error) => warn!(%error, coding, "could not compress a response"),
            None => warn!(coding, "encoder panicked"),
        }
        self.counters.failed.fetch_add(1, Ordering::Relaxed);
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    fn waiting(&self) -> MutexGuard<'_, VecDeque<Job>> {
        self.waiting.lock()
    }
}

fn coded(bytes: &[u8], memory: &Arc<Memory>) -> Coded<StoredBody> {
    let hash = Sha256::digest(bytes);
    let digest = hash.first_chunk().map_or(0, |first| u64::from_be_bytes(*first));
    // Copies to exactly the memory that it needs.
    let pieces = bytes.chunks(PIECE).map(Bytes::copy_from_slice).collect();
    let body = StoredBody::whole(Rope::of(pieces).tracked(memory));
    Coded { length: bytes.len() as u64, body, digest }
}

/// Lowers the priority of the calling thread below that of the serving threads.
pub(crate) fn step_back() {
    if let Err(error) = platform::lower_thread_priority() {
        warn!(%error, "could not lower the priority of the compression threads");
    }
}

#[cfg(test)]
mod tests {
    use meridian_config::edge::Cache;

    use super::*;
    use crate::purge::epochs::{Epochs, Limits};
    use crate::store::encodings::Forms;
    use crate::store::key::CacheKey;

    const LEVELS: Levels = Levels { gzip: 6, br: 5, zstd: 7 };

    fn compressor(queue: u32) -> Compressor {
        let config = Config { queue: queue.try_into().unwrap(), ..Config::default() };
        Compressor::new(&config, Memory::new(0))
    }

    fn forms() -> Forms<StoredBody> {
        let text = Bytes::from("some text\n".repeat(200));
        Forms::new(CacheKey::from("s http  /k"), StoredBody::One(text))
    }

    fn store() -> Store {
        Store::new(&Cache::default(), 0, Epochs::new(Limits { selectors: 100, shards: 1 }, 0))
    }

    fn shed(compressor: &Compressor) -> u64 {
        compressor.counters.shed.load(Ordering::Relaxed)
    }

    #[test]
    fn rejects_jobs_while_the_queue_is_full() {
        let (compressor, store, first, second) = (compressor(1), store(), forms(), forms());
        compressor.order(first.bodies(), Coding::Gzip, LEVELS);
        compressor.order(first.bodies(), Coding::Gzip, LEVELS); // already queued, but the queue is full
        compressor.order(second.bodies(), Coding::Gzip, LEVELS);
        assert_eq!((compressor.length(), shed(&compressor)), (1, 2));
        compressor.make(compressor.next().unwrap(), &store);
        compressor.order(first.bodies(), Coding::Gzip, LEVELS);
        assert_eq!(compressor.length(), 0, "it is made");
        compressor.order(second.bodies(), Coding::Gzip, LEVELS);
        compressor.make(compressor.next().unwrap(), &store);
        assert!(first.bodies().coded(Coding::Gzip).is_some());
        assert!(second.bodies().coded(Coding::Gzip).is_some());
    }

    #[test]
    fn jobs_without_memory_are_left_to_a_later_hit() {
        let (compressor, store, forms) = (compressor(1), store(), forms());
        for (room, is_made) in [(ENCODER + 1_999, false), (ENCODER + 2_000, true)] {
            compressor.set_room(room);
            compressor.order(forms.bodies(), Coding::Gzip, LEVELS);
            compressor.make(compressor.next().unwrap(), &store);
            assert_eq!(forms.bodies().coded(Coding::Gzip).is_some(), is_made);
        }
        assert_eq!((shed(&compressor), compressor.memory()), (1, 0));
    }

    #[test]
    fn cancelled_jobs_can_be_ordered_again() {
        let (compressor, store, kept) = (compressor(10), store(), forms());
        let gone = forms();
        compressor.order(gone.bodies(), Coding::Br, LEVELS);
        compressor.order(kept.bodies(), Coding::Br, LEVELS);
        drop(gone);
        compressor.make(compressor.next().unwrap(), &store);
        assert_eq!(compressor.counters.bytes_in.load(Ordering::Relaxed), 0);
        drop(compressor.next().unwrap());
        assert!(kept.bodies().order(Coding::Br), "given back");
        compressor.close();
        assert!(compressor.next().is_none());
    }
}
