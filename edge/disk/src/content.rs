//! The stored responses of an edge: what callers see of the disk.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use tracing::{debug, warn};

use crate::folder::{Folder, OpenError, Options, failed};
use crate::kept::{Kept, KeptBody, kept};
use crate::loading::load;
use crate::queue::Queue;
use crate::readers::Readers;
use crate::record::{Front, Record};
use crate::stock::{RangeHolder, Stock, add};
use crate::writer::{Writer, most_record};

/// Records that may wait to be read. Beyond that an origin answers sooner.
const MAX_LOOKUPS: usize = 1024;
const MAX_READERS: usize = 256;
/// `write_rate` is an average over so many seconds.
const HOUR: u64 = 3600;
/// Time between two beats of the writer.
const BEAT: Duration = Duration::from_secs(1);
/// How long the end waits for the threads.
const CLOSING: Duration = Duration::from_secs(10);

/// The stored responses on disk. Dropping it writes what waits, and ends its threads.
#[derive(Debug)]
pub struct Content {
    stock: Arc<Stock>,
    queue: Arc<Queue>,
    readers: Arc<Readers>,
    write_rate: u64,
    /// Disconnected when the last thread has ended.
    threads: Mutex<Receiver<Infallible>>,
}

/// Whether the disk serves and takes records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// What earlier lives stored is not all known yet.
    Loading,
    /// All is well.
    On,
    /// Nothing is written at present, and why. What is there can be read.
    Off(String),
}

/// Numbers for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Totals {
    /// Records that can be read.
    pub objects: u64,
    /// Bytes of all segments and their lists.
    pub bytes: u64,
    /// Bytes of memory that the index takes.
    pub memory: u64,
    /// Bytes of records written since the process started, copies included.
    pub written: u64,
    /// Bytes of records read since then, without large bodies.
    pub read: u64,
    /// Records that were offered since then and not written.
    pub dropped: u64,
    /// Failed operations and damaged records since then.
    pub errors: u64,
    /// Bytes that wait to be written.
    pub queue: u64,
    /// Whether it works.
    pub state: State,
}

impl Content {
    /// Opens what is in the folder, and returns at once: a thread reads the lists.
    pub fn open(folder: &Folder, options: &Options) -> Result<Self, OpenError> {
        Self::start(folder, options, Some(BEAT))
    }

    /// Without a `beat`, time passes for the writer only when a test says so.
    pub(crate) fn start(
        folder: &Folder,
        options: &Options,
        beat: Option<Duration>,
    ) -> Result<Self, OpenError> {
        if !folder.is_held() {
            return Err(OpenError::InUse(folder.path().to_owned()));
        }
        let stock = Stock::open(folder, options.capacity).map_err(failed("list", folder.path()))?;
        let (alive, threads) = channel();
        let content = Self {
            stock: Arc::new(stock),
            queue: Arc::default(),
            readers: Arc::default(),
            write_rate: options.write_rate,
            threads: Mutex::new(threads),
        };
        // If one cannot be started, the others end with `content`.
        let spawned = content.spawn(options, beat, alive);
        spawned.map_err(failed("start the threads for", folder.path()))?;
        Ok(content)
    }

    fn spawn(
        &self,
        options: &Options,
        beat: Option<Duration>,
        alive: Sender<Infallible>,
    ) -> io::Result<()> {
        let spawn = |name: &str, work: Box<dyn FnOnce() + Send>| {
            let alive = alive.clone();
            let run = move || {
                work();
                drop(alive);
            };
            thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
        };
        // Before another part ends, which would give the folder back.
        let writer = Writer::new(Arc::clone(&self.stock), Arc::clone(&self.queue), options);
        let (stock, queue) = (Arc::clone(&self.stock), Arc::clone(&self.queue));
        let seconds = Arc::clone(&self.readers.seconds);
        stock.folder.begin_writing();
        let load_and_beat = move || {
            load(&stock, &queue);
            stock.folder.end_writing(true);
            drop(stock);
            while beat.is_some_and(|beat| queue.rest(beat)) {
                seconds.fetch_add(1, Ordering::Relaxed);
                queue.beat();
            }
        };
        spawn("disk-lists", Box::new(load_and_beat))?;
        spawn("disk-writer", Box::new(move || writer.run()))?;
        (0..options.readers.clamp(1, MAX_READERS)).try_for_each(|_| {
            let readers = Arc::clone(&self.readers);
            spawn("disk-reader", Box::new(move || readers.work()))
        })
    }

    /// Notifies `holder` after each eviction.
    pub fn set_holder(&self, holder: Arc<dyn RangeHolder>) {
        let _first = self.stock.holder.set(holder);
    }

    /// Whether all that earlier lives stored is known.
    pub fn is_loaded(&self) -> bool {
        self.queue.is_loaded()
    }

    fn hash(&self, key: &[u8]) -> u64 {
        self.stock.folder.sums().of(key)
    }

    /// Whether there is a record of the key, or one that waits to be written. Answers from memory;
    /// another key may have its hash.
    pub fn has(&self, key: &[u8]) -> bool {
        let hash = self.hash(key);
        self.stock.index.get(hash).is_some() || self.queue.has(hash, &self.stock.index)
    }

    /// Notes a use of the record, as [`read`](Self::read) does: it survives its segment. For hits in
    /// memory, now and then.
    pub fn touch(&self, key: &[u8]) {
        self.stock.index.take_use(self.hash(key));
    }

    /// Reads a small record that the system has in memory, on this thread. `None`: it is another one,
    /// damaged, or not there.
    pub fn read_now(&self, key: &[u8]) -> Option<Kept> {
        let hash = self.hash(key);
        let place = self.stock.index.get(hash)?;
        let segment = self.stock.segment(place)?;
        let (front, bodies) = segment.ready(place.offset(), place.units())?;
        if front.key != key {
            return None;
        }
        add(&self.stock.counts.read, front.record_len());
        self.stock.index.take_use(hash);
        let bodies = bodies.into_iter().map(KeptBody::Memory).collect();
        let Front { stamp, key, meta, .. } = front;
        Some(Kept { key, stamp, meta, bodies, segment: segment.number })
    }

    /// Reads a record on another thread, and passes it to `then`; `None` if it is not there, damaged, or
    /// too much waits.
    pub fn read(&self, key: &[u8], then: impl FnOnce(Option<Kept>) + Send + 'static) {
        let hash = self.hash(key);
        if self.stock.index.get(hash).is_none() {
            return then(None);
        }
        let (stock, queue) = (Arc::clone(&self.stock), Arc::clone(&self.queue));
        let readers = Arc::clone(&self.readers);
        let key = key.to_vec();
        let job = move |go: bool| {
            let found = go.then(|| look(&stock, &queue, &readers, hash)).flatten();
            drop((stock, queue));
            then(found.filter(|kept| kept.key == key));
        };
        self.readers.put(MAX_LOOKUPS, Box::new(job));
    }

    /// Leaves a record to the writer; it takes the place of an older one with the same key. `false`
    /// if it is not written: then the older one is dropped, as it has been superseded.
    pub fn write(&self, record: Record) -> bool {
        let hash = self.hash(&record.key);
        let is_taken = self.offer(hash, record);
        if !is_taken {
            self.queue.drop_key(hash, &self.stock.index);
        }
        is_taken
    }

    /// The same where the older record is still right: after `false` it stays.
    pub fn renew(&self, record: Record) -> bool {
        self.offer(self.hash(&record.key), record)
    }

    fn offer(&self, hash: u64, record: Record) -> bool {
        let counts = &self.stock.counts;
        let cost = record.cost().filter(|_| self.is_writable() && self.fits(&record));
        let is_taken =
            cost.is_some_and(|cost| self.queue.offer(hash, record, cost, &self.stock.index));
        add(&counts.dropped, u64::from(!is_taken));
        is_taken
    }

    /// Whether a record would evict no other, and leave half of the write budget.
    pub fn has_spare_room(&self) -> bool {
        let capacity = self.stock.capacity.load(Ordering::Relaxed);
        let spent = self.stock.counts.spent.load(Ordering::Relaxed);
        // A full disk frees one segment at a time, at most a 64th.
        self.stock.held().load(Ordering::Relaxed) < capacity - capacity / 32
            && spent <= self.write_rate.saturating_mul(HOUR / 2)
    }

    /// Whether records are accepted now, if the queue has room.
    pub fn is_writable(&self) -> bool {
        let counts = &self.stock.counts;
        let has_budget = self.write_rate == 0
            || counts.spent.load(Ordering::Relaxed) < self.write_rate.saturating_mul(HOUR);
        has_budget && !counts.is_off.load(Ordering::Relaxed)
    }

    /// Whether the disk is large enough for a record.
    pub fn fits(&self, record: &Record) -> bool {
        let capacity = self.stock.capacity.load(Ordering::Relaxed);
        record.cost().is_some_and(|cost| cost <= most_record(capacity))
    }

    /// Bytes that wait to be written.
    pub fn queued_bytes(&self) -> u64 {
        self.queue.cost()
    }

    /// Whether the record of a key was accepted, but cannot be read yet.
    pub fn is_queued(&self, key: &[u8]) -> bool {
        self.has(key) && self.stock.index.get(self.hash(key)).is_none()
    }

    /// Makes it larger, or smaller within a few seconds.
    pub fn resize(&self, capacity: u64) {
        self.stock.capacity.store(capacity, Ordering::Relaxed);
    }

    /// Drops the record of a key. It never comes back, except that a power failure within the next
    /// seconds may bring it back.
    pub fn remove(&self, key: &[u8]) {
        self.queue.drop_key(self.hash(key), &self.stock.index);
    }

    /// The same for a key of which only the hash is known: see [`Waiting::hash`](crate::Waiting::hash).
    pub fn remove_hashed(&self, hash: u64) {
        self.queue.drop_key(hash, &self.stock.index);
    }

    /// Drops everything, and blocks until it is gone for good. After an error some of it may be back
    /// at the next start.
    pub fn clear(&self) -> io::Result<()> {
        let (done, gone) = channel();
        self.queue.clear(&self.stock.index, done);
        let closed = |_| io::Error::new(ErrorKind::BrokenPipe, "the disk cache has stopped");
        gone.recv().map_err(closed)?
    }

    /// Blocks until the lists are read, and all that was written before can be read.
    pub fn flush(&self) {
        let (done, committed) = channel();
        self.queue.flush(done);
        committed.recv().ok(); // it is dropped, never sent
    }

    /// Writes what waits, and ends the threads; nothing can be read from then on. Another process may
    /// have the folder once its journal is closed, too. Blocks for ten seconds at most: a disk that
    /// hangs must not stop a process from ending.
    pub fn close(&self) {
        self.queue.end();
        self.readers.close();
        let threads = self.threads.lock();
        if threads.recv_timeout(CLOSING) == Err(RecvTimeoutError::Timeout) {
            let folder = self.stock.folder.path().display();
            warn!(%folder, "stopped the disk cache before all writes finished: the disk does not respond");
        }
    }

    /// The least stamp that any segment file may have, or a record that waits; `None`: there is none.
    pub fn oldest_stamp(&self) -> Option<u64> {
        // In this order: records go from the queue to a segment.
        let waiting = self.queue.least_stamp();
        let stored = self.stock.least_stamp();
        waiting.into_iter().chain(stored).min()
    }

    /// What is there, and what happened.
    pub fn totals(&self) -> Totals {
        let counts = &self.stock.counts;
        let trouble = counts.trouble().clone();
        Totals {
            objects: self.stock.index.len(),
            bytes: self.stock.bytes().0,
            memory: self.stock.index.memory(),
            written: counts.written.load(Ordering::Relaxed),
            read: counts.read.load(Ordering::Relaxed),
            dropped: counts.dropped.load(Ordering::Relaxed),
            errors: counts.errors.load(Ordering::Relaxed),
            queue: self.queue.cost(),
            state: match trouble {
                Some(why) => State::Off(why),
                None if self.queue.is_closed() => State::Off("it has stopped".to_owned()),
                None if self.is_loaded() => State::On,
                None => State::Loading,
            },
        }
    }

    /// Lets a second pass for the writer.
    #[cfg(test)]
    pub(crate) fn beat(&self) {
        self.readers.seconds.fetch_add(1, Ordering::Relaxed);
        self.queue.beat();
        self.flush();
    }
}

/// Reads a record on a thread of the readers.
fn look(stock: &Stock, queue: &Queue, readers: &Arc<Readers>, hash: u64) -> Option<Kept> {
    let place = stock.index.take_use(hash)?;
    let segment = stock.segment(place)?;
    let read = segment.front(place.offset(), place.units()).and_then(|(front, read)| {
        add(&stock.counts.read, read.len() as u64);
        kept(&segment, place.offset(), front, &read, readers)
    });
    match read {
        Ok(kept) => Some(kept),
        Err(error) => {
            debug!(%error, segment = segment.number, "dropped a record that cannot be read");
            add(&stock.counts.errors, 1);
            segment.count_error();
            queue.drop_damaged(hash, place, &stock.index);
            None
        }
    }
}

impl Drop for Content {
    fn drop(&mut self) {
        self.close();
    }
}
