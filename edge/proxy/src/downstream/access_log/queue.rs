//! Per-core queues between the serving threads and the writer thread.
//!
//! # Invariants
//! - A serving thread only ever waits for the writer to swap the batch of its core.
//! - Entries that do not fit are dropped and counted.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::downstream::access_log::entry::{EntryBatch, LogEntry};

/// State that all queues share with the writer.
#[derive(Debug, Default)]
pub(super) struct QueueShared {
    /// Lines that were not written.
    pub(super) dropped: AtomicU64,
    /// Max bytes of entries in one queue.
    pub(super) capacity: AtomicUsize,
    /// No more entries will arrive.
    pub(super) is_stopping: AtomicBool,
    /// Cancelled when the writer has written everything.
    pub(super) finished: CancellationToken,
    /// The writer has found nothing to do, and sleeps until it is woken.
    is_asleep: AtomicBool,
    writer: OnceLock<Thread>,
}

impl QueueShared {
    /// Registers the current thread as the writer.
    pub(super) fn register_writer(&self) {
        let _set_once = self.writer.set(thread::current());
    }

    pub(super) fn wake(&self) {
        if let Some(writer) = self.writer.get() {
            writer.unpark();
        }
    }

    /// Sleeps until there is something to do.
    pub(super) fn sleep(&self, queues: &[Arc<CoreQueue>]) {
        // A thread that adds an entry after the check below sees this flag, because both take the
        // queue's lock.
        self.is_asleep.store(true, Ordering::SeqCst);
        if queues.iter().all(|queue| queue.is_empty()) && !self.is_stopping.load(Ordering::SeqCst) {
            thread::park();
        }
        self.is_asleep.store(false, Ordering::SeqCst);
    }

    pub(super) fn count_dropped(&self, lines: u64) {
        self.dropped.fetch_add(lines, Ordering::Relaxed);
    }
}

/// The queued entries of one core. Aligned to avoid false sharing.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct CoreQueue {
    batch: Mutex<EntryBatch>,
    shared: Arc<QueueShared>,
}

impl CoreQueue {
    pub(super) fn new(shared: &Arc<QueueShared>) -> Arc<Self> {
        Arc::new(Self { batch: Mutex::default(), shared: Arc::clone(shared) })
    }

    fn is_empty(&self) -> bool {
        self.batch.lock().is_empty()
    }

    /// Adds an entry, or drops it if the queue is full.
    pub(super) fn push(&self, entry: LogEntry, texts: &[u8]) {
        let capacity = self.shared.capacity.load(Ordering::Relaxed);
        let filled = {
            let mut batch = self.batch.lock();
            let filled = batch.size() + size_of::<LogEntry>() + texts.len();
            if filled <= capacity {
                batch.push(entry, texts);
            }
            filled
        };
        if filled > capacity {
            self.shared.count_dropped(1);
        }
        let is_asleep = self.shared.is_asleep.load(Ordering::Relaxed);
        if is_asleep && self.shared.is_asleep.swap(false, Ordering::SeqCst) || filled > capacity / 2
        {
            self.shared.wake();
        }
    }

    /// Swaps the queued entries with the batch `empty`.
    pub(super) fn swap_batch(&self, empty: &mut EntryBatch) {
        let mut batch = self.batch.lock();
        std::mem::swap(&mut *batch, empty);
    }
}
