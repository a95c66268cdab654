//! The public interface to the responses that an edge stores on disk.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use tracing::{debug, warn};

use crate::cache_dir::{CacheDir, OpenError, Options, io_error};
use crate::index::Location;
use crate::loading::load_index;
use crate::queue::WriteQueue;
use crate::readers::ReaderPool;
use crate::record::{Record, RecordHeader};
use crate::segment_set::{RangeHolder, SegmentSet, increment};
use crate::stored_record::{RecordBody, StoredRecord, build_record};
use crate::writer::{Writer, max_record_len};

/// Max queued record reads. With a longer queue, fetching from the origin is faster.
const MAX_LOOKUPS: usize = 1024;
const MAX_READERS: usize = 256;
/// `write_rate` is averaged over this many seconds.
const HOUR: u64 = 3600;
/// Interval between the writer's ticks.
const TICK: Duration = Duration::from_secs(1);
/// How long closing waits for the threads.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The responses stored on disk. Dropping it flushes queued writes and stops its threads.
#[derive(Debug)]
pub struct DiskStore {
    segments: Arc<SegmentSet>,
    queue: Arc<WriteQueue>,
    readers: Arc<ReaderPool>,
    write_rate: u64,
    /// Disconnected when the last thread has ended.
    threads: Mutex<Receiver<!>>,
    /// Disconnected when the threads that write have ended.
    writers: Mutex<Receiver<!>>,
}

/// Whether the disk cache serves and accepts records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskState {
    /// The index of existing records is still loading.
    Loading,
    /// Reads and writes work.
    On,
    /// Writes are suspended for this reason. Reads still work.
    Off(String),
}

/// Statistics for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskStats {
    /// Records that can be read.
    pub objects: u64,
    /// Bytes of all segments and their lists.
    pub bytes: u64,
    /// Memory used by the index, in bytes.
    pub memory: u64,
    /// Bytes of records written since the process started, including rewrites during eviction.
    pub written: u64,
    /// Bytes of records read since the process started, without large bodies.
    pub read: u64,
    /// Records that were offered but not written since the process started.
    pub dropped: u64,
    /// Failed operations and corrupt records since the process started.
    pub errors: u64,
    /// Bytes that are queued or being written.
    pub queue: u64,
    /// The current state.
    pub state: DiskState,
}

impl DiskStore {
    /// Opens the store and returns immediately: a thread loads the segment lists.
    pub fn open(dir: &CacheDir, options: &Options) -> Result<Self, OpenError> {
        Self::start(dir, options, Some(TICK))
    }

    /// Without a tick interval, time passes for the writer only when a test advances it.
    pub(crate) fn start(
        dir: &CacheDir,
        options: &Options,
        tick: Option<Duration>,
    ) -> Result<Self, OpenError> {
        if !dir.is_locked() {
            return Err(OpenError::InUse(dir.path().to_owned()));
        }
        let segments =
            SegmentSet::open(dir, options.capacity).map_err(io_error("list", dir.path()))?;
        let (alive, threads) = channel();
        let (writing, writers) = channel();
        let store = Self {
            segments: Arc::new(segments),
            queue: Arc::default(),
            readers: Arc::default(),
            write_rate: options.write_rate,
            threads: Mutex::new(threads),
            writers: Mutex::new(writers),
        };
        // If a thread cannot start, dropping the store stops the others.
        let spawned = store.spawn(options, tick, alive, writing);
        spawned.map_err(io_error("start the threads for", dir.path()))?;
        Ok(store)
    }

    fn spawn(
        &self,
        options: &Options,
        tick: Option<Duration>,
        alive: Sender<!>,
        writing: Sender<!>,
    ) -> io::Result<()> {
        let spawn = |name: &str, work: Box<dyn FnOnce() + Send>| {
            let alive = alive.clone();
            let run = move || {
                work();
                drop(alive);
            };
            thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
        };
        // Register the writer first: the last writer to finish unlocks the directory.
        let writer = Writer::new(Arc::clone(&self.segments), Arc::clone(&self.queue), options);
        let segments = Arc::clone(&self.segments);
        let queue = Arc::clone(&self.queue);
        let seconds = Arc::clone(&self.readers.clock);
        segments.dir.begin_writing();
        let loading = writing.clone();
        let load_and_tick = move || {
            load_index(&segments, &queue);
            segments.dir.end_writing(true);
            drop((segments, loading));
            while tick.is_some_and(|tick| queue.sleep(tick)) {
                seconds.fetch_add(1, Ordering::Relaxed);
                queue.tick();
            }
        };
        spawn("disk-lists", Box::new(load_and_tick))?;
        let write = move || {
            writer.run();
            drop(writing);
        };
        spawn("disk-writer", Box::new(write))?;
        (0..options.readers.clamp(1, MAX_READERS)).try_for_each(|_| {
            let readers = Arc::clone(&self.readers);
            spawn("disk-reader", Box::new(move || readers.run()))
        })
    }

    /// Registers `holder`, which is notified after each eviction. Only the first call has an
    /// effect.
    pub fn set_holder(&self, holder: Arc<dyn RangeHolder>) {
        let _first = self.segments.holder.set(holder);
    }

    /// Whether the index of existing records is fully loaded.
    pub fn is_loaded(&self) -> bool {
        self.queue.is_loaded()
    }

    fn hash(&self, key: &[u8]) -> u64 {
        self.segments.dir.checksums().compute(key)
    }

    /// Whether the key has a stored or queued record. Checks only memory, so a hash collision gives
    /// a false positive.
    pub fn contains(&self, key: &[u8]) -> bool {
        let hash = self.hash(key);
        self.segments.index.get(hash).is_some() || self.queue.contains(hash, &self.segments.index)
    }

    /// Marks the record as used, as [`read`](Self::read) does, so that it survives the eviction of
    /// its segment. Call it occasionally for memory hits.
    pub fn touch(&self, key: &[u8]) {
        self.segments.index.get_and_touch(self.hash(key));
    }

    /// Reads a small record from the page cache, on this thread. `None` if the record is large, not
    /// in the page cache, corrupt or missing.
    pub fn try_read_cached(&self, key: &[u8]) -> Option<StoredRecord> {
        let hash = self.hash(key);
        let location = self.segments.index.get(hash)?;
        let segment = self.segments.segment(location)?;
        let (header, bodies) = segment.try_read_cached(location.offset(), location.units())?;
        if header.key != key {
            return None;
        }
        increment(&self.segments.counters.read, header.record_len());
        self.segments.index.get_and_touch(hash);
        let bodies = bodies.into_iter().map(RecordBody::Memory).collect();
        let RecordHeader { stamp, key, meta, .. } = header;
        Some(StoredRecord { key, stamp, meta, bodies, segment: segment.number })
    }

    /// Reads a record on a reader thread and passes it to `callback`: `None` if it is missing or
    /// corrupt, or the read queue is full.
    pub fn read(&self, key: &[u8], callback: impl FnOnce(Option<StoredRecord>) + Send + 'static) {
        let hash = self.hash(key);
        if self.segments.index.get(hash).is_none() {
            return callback(None);
        }
        let segments = Arc::clone(&self.segments);
        let queue = Arc::clone(&self.queue);
        let readers = Arc::clone(&self.readers);
        let key = key.to_vec();
        let job = move |may_read: bool| {
            let found = may_read.then(|| read_record(&segments, &queue, &readers, hash)).flatten();
            drop((segments, queue));
            callback(found.filter(|record| record.key == key));
        };
        self.readers.submit(MAX_LOOKUPS, Box::new(job));
    }

    /// Queues a record for writing; it replaces an older one with the same key. Returns `false` if
    /// it is not accepted. The older record is then dropped, because it is superseded.
    pub fn write(&self, record: Record) -> bool {
        let hash = self.hash(&record.key);
        let is_accepted = self.enqueue(hash, record);
        if !is_accepted {
            self.queue.remove_key(hash, &self.segments.index);
        }
        is_accepted
    }

    /// Like `write`, for a record whose older version is still valid: that version is kept if this
    /// returns `false`.
    pub fn rewrite(&self, record: Record) -> bool {
        self.enqueue(self.hash(&record.key), record)
    }

    fn enqueue(&self, hash: u64, record: Record) -> bool {
        let counters = &self.segments.counters;
        let cost = record.cost().filter(|_| self.is_writable() && self.fits(&record));
        let is_accepted =
            cost.is_some_and(|cost| self.queue.try_push(hash, record, cost, &self.segments.index));
        increment(&counters.dropped, u64::from(!is_accepted));
        is_accepted
    }

    /// Whether the disk is not full yet, and at least half of the hourly write budget is left.
    pub fn has_spare_capacity(&self) -> bool {
        let spent = self.segments.counters.spent.load(Ordering::Relaxed);
        self.has_room(0) && spent <= self.write_rate.saturating_mul(HOUR / 2)
    }

    /// Whether `size` more bytes stay within the capacity and `keep_free`. Beyond either, a write
    /// evicts.
    pub fn has_room(&self, size: u64) -> bool {
        let capacity = self.segments.capacity.load(Ordering::Relaxed);
        // A full disk evicts one segment (at most 1/64 of the capacity) at a time, so a margin of
        // 1/32 tells it from one that is still filling.
        self.segments.total_bytes().load(Ordering::Relaxed) + size < capacity - capacity / 32
            && size < self.segments.counters.spare.load(Ordering::Relaxed)
    }

    /// Whether records are accepted now, unless the queue is full.
    pub fn is_writable(&self) -> bool {
        let counters = &self.segments.counters;
        let has_budget = self.write_rate == 0
            || counters.spent.load(Ordering::Relaxed) < self.write_rate.saturating_mul(HOUR);
        has_budget && !counters.is_off.load(Ordering::Relaxed)
    }

    /// Whether the record is within the size limit, which is 1/16 of the capacity.
    pub fn fits(&self, record: &Record) -> bool {
        let capacity = self.segments.capacity.load(Ordering::Relaxed);
        record.cost().is_some_and(|cost| cost <= max_record_len(capacity))
    }

    /// The keys of the readable records in one of 256 shards. Blocks, and counts as no use.
    pub fn list_keys(&self, shard: u8) -> Vec<Vec<u8>> {
        let read_key = |location| Some(self.read_metadata(location)?.key.to_vec());
        self.segments.index.list_locations(shard).into_iter().filter_map(read_key).collect()
    }

    /// Bytes queued for writing.
    pub fn queued_bytes(&self) -> u64 {
        self.queue.cost()
    }

    /// Whether the record of a key was accepted, but cannot be read yet.
    pub fn is_queued(&self, key: &[u8]) -> bool {
        self.contains(key) && self.segments.index.get(self.hash(key)).is_none()
    }

    /// Changes the capacity. Shrinking takes effect within a few seconds.
    pub fn resize(&self, capacity: u64) {
        self.segments.capacity.store(capacity, Ordering::Relaxed);
    }

    /// Removes the record of a key. Only a power failure within the next few seconds can bring it
    /// back.
    pub fn remove(&self, key: &[u8]) {
        self.queue.remove_key(self.hash(key), &self.segments.index);
    }

    /// Removes a record by the hash of its key: see [`Waiting::hash`](crate::StandbyDir::hash).
    pub fn remove_hashed(&self, hash: u64) {
        self.queue.remove_key(hash, &self.segments.index);
    }

    /// Reads all records without their bodies, and removes those that `keep` rejects. Blocks. Returns
    /// whether it has seen every record written before the call, and the removals are durable.
    pub fn retain(&self, mut keep: impl FnMut(&StoredRecord) -> bool) -> bool {
        if !self.sync() {
            return false;
        }
        let index = &self.segments.index;
        for hash in index.list_hashes() {
            if self.queue.is_stopping() {
                return false;
            }
            // Repeated if an eviction moves the record meanwhile.
            while let Some(location) = index.get(hash) {
                if self.read_metadata(location).is_some_and(|record| keep(&record)) {
                    break;
                }
                self.queue.remove_at(hash, location, index);
            }
        }
        self.sync()
    }

    fn read_metadata(&self, location: Location) -> Option<StoredRecord> {
        let segment = self.segments.segment(location)?;
        let (header, _) = segment.read_header(location.offset(), location.units()).ok()?;
        let RecordHeader { stamp, key, meta, .. } = header;
        Some(StoredRecord { key, stamp, meta, bodies: Vec::new(), segment: segment.number })
    }

    fn sync(&self) -> bool {
        let (done, synced) = channel();
        self.queue.sync(done);
        synced.recv().unwrap_or(false)
    }

    /// Removes all records, and blocks until that is durable. After an error, some may reappear at
    /// the next start.
    pub fn clear(&self) -> io::Result<()> {
        let (done, gone) = channel();
        self.queue.clear(&self.segments.index, done);
        let closed = |_| io::Error::new(ErrorKind::BrokenPipe, "the disk cache has stopped");
        gone.recv().map_err(closed)?
    }

    /// Blocks until the index is loaded and all earlier writes are readable.
    pub fn flush(&self) {
        let (done, committed) = channel();
        self.queue.flush(done);
        committed.recv().ok(); // the sender is dropped without sending
    }

    /// Flushes queued writes and stops the threads; later reads fail. Another process can lock the
    /// directory once the journal is closed, too. Blocks for at most ten seconds, so that a hanging
    /// disk cannot prevent shutdown.
    pub fn close(&self) {
        self.queue.stop();
        self.readers.close();
        self.wait_for_threads(&self.threads.lock());
    }

    /// Like [`Self::close`], but reads continue. That is safe while another process has the directory,
    /// because segments are only appended to or unlinked.
    pub fn stop_writing(&self) {
        self.queue.stop();
        self.wait_for_threads(&self.writers.lock());
    }

    fn wait_for_threads(&self, threads: &Receiver<!>) {
        if threads.recv_timeout(CLOSE_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            let folder = self.segments.dir.path().display();
            warn!(%folder, "stopped the disk cache before all writes finished: the disk does not respond");
        }
    }

    /// The lowest stamp that any segment file or queued record may have. `None` if there are no
    /// records.
    pub fn oldest_stamp(&self) -> Option<u64> {
        // Check the queue first: records move from there to a segment.
        let waiting = self.queue.min_stamp();
        let stored = self.segments.min_stamp();
        waiting.into_iter().chain(stored).min()
    }

    /// Current sizes and counters.
    pub fn stats(&self) -> DiskStats {
        let counters = &self.segments.counters;
        let error = counters.write_error().clone();
        DiskStats {
            objects: self.segments.index.len(),
            bytes: self.segments.bytes().0,
            memory: self.segments.index.memory(),
            written: counters.written.load(Ordering::Relaxed),
            read: counters.read.load(Ordering::Relaxed),
            dropped: counters.dropped.load(Ordering::Relaxed),
            errors: counters.errors.load(Ordering::Relaxed),
            queue: self.queue.unwritten_cost(),
            state: match error {
                Some(why) => DiskState::Off(why),
                None if self.queue.is_closed() => DiskState::Off("it has stopped".to_owned()),
                None if self.is_loaded() => DiskState::On,
                None => DiskState::Loading,
            },
        }
    }

    /// Lets a second pass for the writer.
    #[cfg(test)]
    pub(crate) fn beat(&self) {
        self.readers.clock.fetch_add(1, Ordering::Relaxed);
        self.queue.tick();
        self.flush();
    }
}

/// Reads a record. Runs on a reader thread.
fn read_record(
    segments: &SegmentSet,
    queue: &WriteQueue,
    readers: &Arc<ReaderPool>,
    hash: u64,
) -> Option<StoredRecord> {
    let location = segments.index.get_and_touch(hash)?;
    let segment = segments.segment(location)?;
    let read =
        segment.read_header(location.offset(), location.units()).and_then(|(header, read)| {
            increment(&segments.counters.read, read.len() as u64);
            build_record(&segment, location.offset(), header, &read, readers)
        });
    match read {
        Ok(record) => Some(record),
        Err(error) => {
            debug!(%error, segment = segment.number, "dropped a record that cannot be read");
            increment(&segments.counters.errors, 1);
            segment.count_error();
            queue.remove_at(hash, location, &segments.index);
            None
        }
    }
}

impl Drop for DiskStore {
    fn drop(&mut self) {
        self.close();
    }
}
