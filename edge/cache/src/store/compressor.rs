//! Compresses stored bodies in a few background threads, from a bounded queue.
//!
//! # Invariants
//! - No request waits for compression: until the encoded body exists, the client gets the original,
//!   or a gzip stream of it.
//! - The queue does not keep bodies alive: a response that was evicted meanwhile is not compressed.
//! - A job that ends without a result can be scheduled again, unless compression would not save
//!   enough.

mod delta;

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use meridian_config::edge::compression::Compressor as Config;
use meridian_control_node::sys::platform;
use meridian_edge_base::sys::memory_file::CHUNK_SIZE;
use meridian_edge_semantics::coding::Coding;
use parking_lot::{Condvar, Mutex, MutexGuard};
use sha2::{Digest, Sha256};
use tracing::warn;

use crate::store::Store;
use crate::store::body::{Rope, StoredBody};
use crate::store::deltas::{BodyHash, DeltaStatus};
use crate::store::encoder::{CompressionLevels, EncodeError, encode};
use crate::store::encodings::{EncodedBodies, EncodedBody};
use crate::store::memory::MemoryTracker;

/// Memory of an encoder at typical levels, in addition to its input and output.
const ENCODER_MEMORY: u64 = 4 << 20;

/// The queue of compression jobs, and its counters.
#[derive(Debug)]
pub struct Compressor {
    queue: Mutex<VecDeque<Job>>,
    not_empty: Condvar,
    /// Length of the queue, readable without the lock.
    length: AtomicUsize,
    max_queue: usize,
    closed: AtomicBool,
    /// Memory of the running jobs and the streams, and its limit.
    memory_used: Arc<AtomicU64>,
    memory_limit: AtomicU64,
    tracker: Arc<MemoryTracker>,
    pub counters: Counters,
}

/// The memory of one encoder. It is released on drop.
#[derive(Debug)]
pub struct EncoderMemory {
    used: Arc<AtomicU64>,
    bytes: u64,
}

impl Drop for EncoderMemory {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
pub struct Counters {
    /// Compressed bodies, by [`Coding::index`].
    pub compressed: [AtomicU64; Coding::ALL.len()],
    /// Total size of the compressed bodies before compression.
    pub bytes_in: AtomicU64,
    pub bytes_out: AtomicU64,
    pub no_saving: AtomicU64,
    /// Jobs rejected because the queue was full, or for lack of memory.
    pub shed: AtomicU64,
    pub failed: AtomicU64,
    pub deltas: AtomicU64,
    /// Hits of clients with a dictionary, by [`DeltaStatus`].
    pub delta_requests: [AtomicU64; DeltaStatus::ALL.len()],
    /// Bytes saved by serving deltas.
    pub delta_saved: AtomicU64,
}

#[derive(Debug)]
enum Job {
    Coding(CodingJob),
    Delta(DeltaJob),
}

/// Compresses one response with one coding.
#[derive(Debug)]
struct CodingJob {
    bodies: Weak<EncodedBodies<StoredBody>>,
    coding: Coding,
    levels: CompressionLevels,
    done: bool,
}

impl Drop for CodingJob {
    fn drop(&mut self) {
        if !self.done
            && let Some(bodies) = self.bodies.upgrade()
        {
            bodies.release(self.coding);
        }
    }
}

/// Compresses one response with another one as the dictionary.
#[derive(Debug)]
struct DeltaJob {
    bodies: Weak<EncodedBodies<StoredBody>>,
    dictionary: Weak<EncodedBodies<StoredBody>>,
    /// The hash of the dictionary, as claimed by the client.
    hash: BodyHash,
    levels: CompressionLevels,
}

impl Drop for DeltaJob {
    fn drop(&mut self) {
        if let Some(bodies) = self.bodies.upgrade() {
            bodies.deltas().release();
        }
    }
}

impl Compressor {
    pub fn new(config: &Config, tracker: Arc<MemoryTracker>) -> Self {
        Self {
            queue: Mutex::default(),
            not_empty: Condvar::new(),
            length: AtomicUsize::new(0),
            max_queue: usize::try_from(config.queue.get()).unwrap_or(usize::MAX),
            closed: AtomicBool::new(false),
            memory_used: Arc::default(),
            memory_limit: AtomicU64::new(u64::MAX),
            tracker,
            counters: Counters::default(),
        }
    }

    /// Queues `bodies` for `coding`, unless that has happened before or the queue is full.
    pub fn schedule(
        &self,
        bodies: &Arc<EncodedBodies<StoredBody>>,
        coding: Coding,
        levels: CompressionLevels,
    ) {
        if self.length.load(Ordering::Relaxed) >= self.max_queue {
            // The next hit tries again, and must not wait for the lock.
            self.counters.shed.fetch_add(1, Ordering::Relaxed);
            return;
        }
        if !bodies.claim(coding) {
            return;
        }
        let job = CodingJob { bodies: Arc::downgrade(bodies), coding, levels, done: false };
        self.enqueue(Job::Coding(job));
    }

    fn enqueue(&self, job: Job) {
        let mut queue = self.lock_queue();
        if queue.len() < self.max_queue {
            queue.push_back(job);
            self.length.store(queue.len(), Ordering::Relaxed);
            self.not_empty.notify_one();
        } else {
            self.counters.shed.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Reserves memory to compress a body while it is sent. Slow clients can hold it for long, so
    /// half of the limit stays free for jobs.
    pub fn reserve_stream(&self, bytes: u64) -> Option<EncoderMemory> {
        self.reserve_memory(bytes, self.memory_limit.load(Ordering::Relaxed) / 2)
    }

    fn reserve_memory(&self, bytes: u64, limit: u64) -> Option<EncoderMemory> {
        let used = self.memory_used.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let memory = EncoderMemory { used: Arc::clone(&self.memory_used), bytes };
        if used > limit {
            self.counters.shed.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        Some(memory)
    }

    /// Memory of the running jobs and the streams, estimated.
    pub fn memory_used(&self) -> u64 {
        self.memory_used.load(Ordering::Relaxed)
    }

    /// Limits the memory of running jobs. Jobs beyond it are dropped, and a later hit schedules
    /// them again.
    pub fn set_memory_limit(&self, memory_limit: u64) {
        self.memory_limit.store(memory_limit, Ordering::Relaxed);
    }

    pub fn queue_len(&self) -> u64 {
        self.length.load(Ordering::Relaxed) as u64
    }

    /// Stops the threads: cancels running jobs and drops queued ones.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        self.lock_queue().clear();
        self.not_empty.notify_all();
    }

    /// Runs jobs until [`Compressor::close`], on a thread of its own.
    pub fn run(&self, store: &Store) {
        while let Some(job) = self.wait_for_job() {
            self.run_job(job, store);
        }
    }

    fn wait_for_job(&self) -> Option<Job> {
        let mut queue = self.lock_queue();
        loop {
            if self.is_closed() {
                return None;
            }
            if let Some(job) = queue.pop_front() {
                self.length.store(queue.len(), Ordering::Relaxed);
                return Some(job);
            }
            self.not_empty.wait(&mut queue);
        }
    }

    fn run_job(&self, job: Job, store: &Store) {
        let job = match job {
            Job::Coding(job) => job,
            Job::Delta(job) => return self.run_delta_job(&job, store),
        };
        let Some(bodies) = job.bodies.upgrade() else { return };
        let needed = ENCODER_MEMORY + bodies.identity.len(); // the output is no longer than the input
        self.run_within_memory(needed, || self.compress(job, &bodies, store));
    }

    fn run_within_memory(&self, needed: u64, work: impl FnOnce()) {
        let limit = self.memory_limit.load(Ordering::Relaxed);
        if let Some(_memory) = self.reserve_memory(needed, limit) {
            work();
        }
    }

    fn compress(&self, mut job: CodingJob, bodies: &Arc<EncodedBodies<StoredBody>>, store: &Store) {
        let Some(chunks) = bodies.identity.load() else { return };
        let work = || encode(job.coding, job.levels, &chunks, || !self.is_closed());
        // A panic in an encoder must not end the edge.
        let outcome = catch_unwind(AssertUnwindSafe(work));
        job.done = !matches!(outcome, Ok(Err(EncodeError::Cancelled)));
        let count = |counter: &AtomicU64, amount: u64| {
            counter.fetch_add(amount, Ordering::Relaxed);
        };
        match outcome {
            Ok(Ok(bytes)) => {
                let encoded = build_encoded_body(&bytes, &self.tracker);
                count(&self.counters.bytes_in, bodies.identity.len());
                count(&self.counters.bytes_out, encoded.length);
                bodies.insert(job.coding, encoded);
                store.update_weight(bodies);
                if let Some(compressed) = self.counters.compressed.get(job.coding.index()) {
                    count(compressed, 1);
                }
            }
            Ok(Err(EncodeError::NoSaving)) => {
                bodies.mark_incompressible();
                count(&self.counters.no_saving, 1);
            }
            Ok(Err(EncodeError::Cancelled)) => {}
            failed => self.record_failure(job.coding.token(), failed.ok().and_then(Result::err)),
        }
    }

    /// Logs and counts a failed job. `error` is `None` if the encoder panicked.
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

    fn lock_queue(&self) -> MutexGuard<'_, VecDeque<Job>> {
        self.queue.lock()
    }
}

fn build_encoded_body(bytes: &[u8], memory: &Arc<MemoryTracker>) -> EncodedBody<StoredBody> {
    let hash = Sha256::digest(bytes);
    let digest = hash.first_chunk().map_or(0, |first| u64::from_be_bytes(*first));
    // Copy into exactly sized buffers.
    let chunks = bytes.chunks(CHUNK_SIZE).map(Bytes::copy_from_slice).collect();
    let body = StoredBody::from_rope(Rope::new(chunks).track(memory));
    EncodedBody { length: bytes.len() as u64, body, digest }
}

/// Lowers the priority of the calling thread below that of the serving threads.
pub fn lower_priority() {
    if let Err(error) = platform::lower_thread_priority() {
        warn!(%error, "could not lower the priority of the compression threads");
    }
}

#[cfg(test)]
mod tests {
    use meridian_config::edge::Cache;

    use super::*;
    use crate::purge::epochs::{EpochLimits, Epochs};
    use crate::store::encodings::Encodings;
    use crate::store::key::CacheKey;

    const LEVELS: CompressionLevels = CompressionLevels { gzip: 6, br: 5, zstd: 7 };

    fn compressor(queue: u32) -> Compressor {
        let config = Config { queue: queue.try_into().unwrap(), ..Config::default() };
        Compressor::new(&config, MemoryTracker::new(0))
    }

    fn forms() -> Encodings<StoredBody> {
        let text = Bytes::from("some text\n".repeat(200));
        Encodings::new(CacheKey::from("s http  /k"), StoredBody::One(text))
    }

    fn store() -> Store {
        Store::new(&Cache::default(), 0, Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 0))
    }

    fn shed(compressor: &Compressor) -> u64 {
        compressor.counters.shed.load(Ordering::Relaxed)
    }

    #[test]
    fn rejects_jobs_while_the_queue_is_full() {
        let (compressor, store, first, second) = (compressor(1), store(), forms(), forms());
        compressor.schedule(first.bodies(), Coding::Gzip, LEVELS);
        compressor.schedule(first.bodies(), Coding::Gzip, LEVELS); // already queued, but the queue is full
        compressor.schedule(second.bodies(), Coding::Gzip, LEVELS);
        assert_eq!((compressor.queue_len(), shed(&compressor)), (1, 2));
        compressor.run_job(compressor.wait_for_job().unwrap(), &store);
        compressor.schedule(first.bodies(), Coding::Gzip, LEVELS);
        assert_eq!(compressor.queue_len(), 0, "it is made");
        compressor.schedule(second.bodies(), Coding::Gzip, LEVELS);
        compressor.run_job(compressor.wait_for_job().unwrap(), &store);
        assert!(first.bodies().get(Coding::Gzip).is_some());
        assert!(second.bodies().get(Coding::Gzip).is_some());
    }

    #[test]
    fn jobs_without_memory_are_left_to_a_later_hit() {
        let (compressor, store, forms) = (compressor(1), store(), forms());
        for (room, is_made) in [(ENCODER_MEMORY + 1_999, false), (ENCODER_MEMORY + 2_000, true)] {
            compressor.set_memory_limit(room);
            compressor.schedule(forms.bodies(), Coding::Gzip, LEVELS);
            compressor.run_job(compressor.wait_for_job().unwrap(), &store);
            assert_eq!(forms.bodies().get(Coding::Gzip).is_some(), is_made);
        }
        assert_eq!((shed(&compressor), compressor.memory_used()), (1, 0));
    }

    #[test]
    fn cancelled_jobs_can_be_ordered_again() {
        let (compressor, store, kept) = (compressor(10), store(), forms());
        let gone = forms();
        compressor.schedule(gone.bodies(), Coding::Br, LEVELS);
        compressor.schedule(kept.bodies(), Coding::Br, LEVELS);
        drop(gone);
        compressor.run_job(compressor.wait_for_job().unwrap(), &store);
        assert_eq!(compressor.counters.bytes_in.load(Ordering::Relaxed), 0);
        drop(compressor.wait_for_job().unwrap());
        assert!(kept.bodies().claim(Coding::Br), "given back");
        compressor.close();
        assert!(compressor.wait_for_job().is_none());
    }
}
