//! Entries on their way from the serving threads to the thread that writes them.
//!
//! # Invariants
//! - A serving thread waits for nothing but the moment in which the writer takes the entries of its core.
//! - What does not fit is counted.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::downstream::access_log::entry::{Batch, Entry};

/// What all lanes share with the writer.
#[derive(Debug, Default)]
pub(super) struct Shared {
    /// Lines that were not written.
    pub(super) lost: AtomicU64,
    /// Memory for the entries of one lane.
    pub(super) room: AtomicUsize,
    /// Nothing more will come.
    pub(super) is_ending: AtomicBool,
    /// Cancelled when the writer has written everything.
    pub(super) ended: CancellationToken,
    /// The writer has found nothing to do, and sleeps until it is woken.
    is_asleep: AtomicBool,
    writer: OnceLock<Thread>,
}

impl Shared {
    /// This thread is the writer.
    pub(super) fn is_written_here(&self) {
        let _set_once = self.writer.set(thread::current());
    }

    pub(super) fn wake(&self) {
        if let Some(writer) = self.writer.get() {
            writer.unpark();
        }
    }

    /// Sleeps until there is something to do.
    pub(super) fn sleep(&self, lanes: &[Arc<Lane>]) {
        // A thread that adds an entry after this look sees that the writer sleeps: both take the lock of the lane.
        self.is_asleep.store(true, Ordering::SeqCst);
        if lanes.iter().all(|lane| lane.is_empty()) && !self.is_ending.load(Ordering::SeqCst) {
            thread::park();
        }
        self.is_asleep.store(false, Ordering::SeqCst);
    }

    pub(super) fn lose(&self, lines: u64) {
        self.lost.fetch_add(lines, Ordering::Relaxed);
    }
}

/// The entries of one core. Has its own cache lines.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct Lane {
    batch: Mutex<Batch>,
    shared: Arc<Shared>,
}

impl Lane {
    pub(super) fn new(shared: &Arc<Shared>) -> Arc<Self> {
        Arc::new(Self { batch: Mutex::default(), shared: Arc::clone(shared) })
    }

    fn is_empty(&self) -> bool {
        self.batch.lock().is_empty()
    }

    /// Adds an entry, if there is room.
    pub(super) fn push(&self, entry: Entry, texts: &[u8]) {
        let room = self.shared.room.load(Ordering::Relaxed);
        let filled = {
            let mut batch = self.batch.lock();
            let filled = batch.size() + size_of::<Entry>() + texts.len();
            if filled <= room {
                batch.push(entry, texts);
            }
            filled
        };
        if filled > room {
            self.shared.lose(1);
        }
        let is_asleep = self.shared.is_asleep.load(Ordering::Relaxed);
        if is_asleep && self.shared.is_asleep.swap(false, Ordering::SeqCst) || filled > room / 2 {
            self.shared.wake();
        }
    }

    /// Exchanges its entries for an empty batch.
    pub(super) fn take(&self, empty: &mut Batch) {
        let mut batch = self.batch.lock();
        std::mem::swap(&mut *batch, empty);
    }
}
