//! The writer's queue: records, tombstones and other commands.
//!
//! # Invariants
//! - The last operation on a key wins: a record that is removed or replaced while it is queued or
//!   being written never enters the index.
//! - If a record cannot be written, the older record of its key is removed, too.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::mpsc::Sender;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::index::{Index, Location};
use crate::list::Entry;
use crate::record::Record;

/// Max bytes of queued records. A larger record is accepted only into an empty queue.
const MAX_QUEUED_BYTES: u64 = 64 << 20;
/// Max queued tombstones. Beyond that the writer clears the entire store.
const MAX_TOMBSTONES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct QueuedRecord {
    pub(crate) hash: u64,
    pub(crate) ticket: u64,
    pub(crate) record: Record,
    cost: u64,
}

/// The origin of a written record.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RecordSource {
    /// From the write queue, with the ticket (sequence number) of the write.
    Queued(u64),
    /// Copied from this location in an older segment.
    Moved(Location),
}

/// A record whose bytes are in a segment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WrittenRecord {
    pub(crate) entry: Entry,
    pub(crate) source: RecordSource,
}

/// A command for the writer thread.
#[derive(Debug)]
pub(crate) enum WriterCommand {
    Write(QueuedRecord),
    /// Hashes of removed keys, for the list file.
    Tombstones(Vec<u64>),
    /// The queue is empty: make the written records readable.
    Commit,
    /// Make everything so far durable, and report whether it is.
    Sync(Sender<bool>),
    /// Remove everything, and report the result.
    Clear(Option<Sender<io::Result<()>>>),
    /// The total number of ticks so far.
    Tick(u64),
    Stop,
}

#[derive(Debug, Default)]
pub(crate) struct WriteQueue {
    state: Mutex<State>,
    wake: Condvar,
    stop: Condvar,
}

/// A queued or uncommitted record, which is not in the index yet. The index has no older record of
/// its key.
#[derive(Debug, Clone, Copy)]
struct Pending {
    ticket: u64,
    /// A list file has an older record of the key.
    replaces: bool,
}

#[derive(Debug, Default)]
struct State {
    records: VecDeque<QueuedRecord>,
    /// Total bytes of `records`.
    cost: u64,
    /// Total bytes of the records that the writer has taken, but not committed.
    uncommitted_cost: u64,
    /// The newest record of each key that is not in the index yet.
    pending: HashMap<u64, Pending>,
    last_ticket: u64,
    /// The lowest stamp of the queued and uncommitted records.
    min_stamp: Option<u64>,
    tombstones: Vec<u64>,
    clears: Vec<Option<Sender<io::Result<()>>>>,
    /// Each sender is dropped once the index is loaded and all earlier writes are committed.
    flushes: Vec<Sender<()>>,
    syncs: Vec<Sender<bool>>,
    ticks: u64,
    delivered_ticks: u64,
    is_loaded: bool,
    is_stopping: bool,
    /// The writer has exited.
    is_closed: bool,
}

impl State {
    /// Removes a key from the pending records and the index. Returns whether a list file may
    /// contain the key, which then needs a tombstone.
    fn forget_key(&mut self, hash: u64, index: &Index) -> bool {
        let has_replaced = self.pending.remove(&hash).is_some_and(|pending| pending.replaces);
        if self.is_loaded {
            return index.remove(hash) || has_replaced;
        }
        // The index is still loading: the tombstone keeps the loader from adding an older record.
        index.insert(hash, Location::TOMBSTONE);
        true
    }

    /// Whether the record with this ticket is still the latest operation on its key.
    fn is_pending(&self, hash: u64, ticket: u64) -> bool {
        self.pending.get(&hash).is_some_and(|pending| pending.ticket == ticket)
    }

    fn push_tombstone(&mut self, hash: u64) {
        if self.tombstones.len() < MAX_TOMBSTONES {
            self.tombstones.push(hash);
        } else if self.clears.is_empty() {
            self.clears.push(None);
        }
    }
}

impl WriteQueue {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Queues a record unless the queue is full. This invalidates the older record of its key.
    pub(crate) fn try_push(&self, hash: u64, record: Record, cost: u64, index: &Index) -> bool {
        let mut state = self.lock();
        let is_full = state.cost > 0 && state.cost.saturating_add(cost) > MAX_QUEUED_BYTES;
        if is_full || state.is_stopping {
            return false;
        }
        state.cost += cost;
        state.last_ticket += 1;
        let ticket = state.last_ticket;
        let replaces = state.forget_key(hash, index);
        state.pending.insert(hash, Pending { ticket, replaces });
        state.min_stamp = Some(state.min_stamp.map_or(record.stamp, |min| min.min(record.stamp)));
        state.records.push_back(QueuedRecord { hash, ticket, record, cost });
        drop(state);
        self.wake.notify_one();
        true
    }

    /// Removes a key, whether it is queued or stored.
    pub(crate) fn remove_key(&self, hash: u64, index: &Index) {
        let mut state = self.lock();
        if state.forget_key(hash, index) {
            state.push_tombstone(hash);
            drop(state);
            self.wake.notify_one();
        }
    }

    /// Removes a record, unless it was replaced in the meantime.
    pub(crate) fn remove_at(&self, hash: u64, location: Location, index: &Index) {
        let mut state = self.lock();
        if state.is_loaded && index.remove_if_at(hash, location)
            || !state.is_loaded && index.replace(hash, location, Location::TOMBSTONE)
        {
            state.push_tombstone(hash);
        }
        drop(state);
        self.wake.notify_one();
    }

    /// Forgets a record that could not be written.
    pub(crate) fn cancel_write(&self, hash: u64, ticket: u64) {
        let mut state = self.lock();
        if state.is_pending(hash, ticket)
            && state.pending.remove(&hash).is_some_and(|pending| pending.replaces)
        {
            state.push_tombstone(hash);
        }
    }

    /// Removes everything. The writer reports the result through `done`.
    pub(crate) fn clear(&self, index: &Index, done: Sender<io::Result<()>>) {
        let mut state = self.lock();
        state.records.clear();
        state.cost = 0;
        state.pending.clear();
        state.tombstones.clear();
        index.clear();
        if !state.is_closed {
            state.clears.push(Some(done));
        }
        drop(state);
        self.wake.notify_one();
    }

    /// `done` is dropped once the index is loaded and all earlier writes are committed.
    pub(crate) fn flush(&self, done: Sender<()>) {
        let mut state = self.lock();
        if !state.is_closed {
            state.flushes.push(done);
            drop(state);
            self.wake.notify_one();
        }
    }

    /// Like [`Self::flush`], and reports whether all earlier writes and removals are durable.
    pub(crate) fn sync(&self, done: Sender<bool>) {
        let mut state = self.lock();
        if !state.is_closed {
            state.syncs.push(done);
            drop(state);
            self.wake.notify_one();
        }
    }

    /// Inserts the written records of `segment` into the index, except those that were replaced or
    /// removed in the meantime. Returns their entries for the list file.
    pub(crate) fn commit(
        &self,
        segment: u32,
        written: &[WrittenRecord],
        index: &Index,
    ) -> Vec<Entry> {
        let mut state = self.lock();
        let mut entries = Vec::with_capacity(written.len());
        for &WrittenRecord { entry, source } in written {
            let location = Location::new(segment, entry.offset, entry.units);
            let is_wanted = match source {
                RecordSource::Moved(from) => index.replace(entry.hash, from, location),
                RecordSource::Queued(ticket) => state.is_pending(entry.hash, ticket),
            };
            if !is_wanted {
                continue;
            }
            if let RecordSource::Queued(_) = source {
                state.pending.remove(&entry.hash);
                index.insert(entry.hash, location);
            }
            entries.push(entry);
        }
        entries
    }

    /// Waits for the writer's next command. `is_committed` means that the writer has nothing to
    /// commit.
    pub(crate) fn next_command(&self, is_committed: bool) -> WriterCommand {
        let mut state = self.lock();
        if is_committed {
            state.uncommitted_cost = 0;
        }
        loop {
            if !state.clears.is_empty() {
                if state.records.is_empty() {
                    state.min_stamp = None;
                }
                return WriterCommand::Clear(state.clears.swap_remove(0));
            }
            if state.delivered_ticks < state.ticks {
                state.delivered_ticks = state.ticks;
                return WriterCommand::Tick(state.delivered_ticks);
            }
            if !state.tombstones.is_empty() {
                return WriterCommand::Tombstones(std::mem::take(&mut state.tombstones));
            }
            if let Some(queued) = state.records.pop_front() {
                state.cost -= queued.cost;
                if state.is_pending(queued.hash, queued.ticket) {
                    state.uncommitted_cost += queued.cost;
                    return WriterCommand::Write(queued);
                }
                continue;
            }
            if !is_committed {
                return WriterCommand::Commit;
            }
            state.min_stamp = None;
            if state.is_loaded {
                state.flushes.clear();
                if let Some(done) = state.syncs.pop() {
                    return WriterCommand::Sync(done);
                }
            }
            if state.is_stopping {
                return WriterCommand::Stop;
            }
            self.wake.wait(&mut state);
        }
    }

    /// Whether the key is pending or in the index. Keys move between the two under this lock.
    pub(crate) fn contains(&self, hash: u64, index: &Index) -> bool {
        let state = self.lock();
        state.pending.contains_key(&hash) || index.get(hash).is_some()
    }

    /// The lowest stamp of the records that are not in a segment yet.
    pub(crate) fn min_stamp(&self) -> Option<u64> {
        self.lock().min_stamp
    }

    /// Bytes of queued records.
    pub(crate) fn cost(&self) -> u64 {
        self.lock().cost
    }

    /// Bytes of the records that a crash would lose: those in the queue, and those being written.
    pub(crate) fn unwritten_cost(&self) -> u64 {
        let state = self.lock();
        state.cost + state.uncommitted_cost
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.lock().is_loaded
    }

    /// Whether the writer has exited.
    pub(crate) fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// Marks the index as loaded: a key that is not in it is not on disk.
    pub(crate) fn set_loaded(&self) {
        self.lock().is_loaded = true;
        self.wake.notify_one();
    }

    /// Advances the writer's clock by one tick.
    pub(crate) fn tick(&self) {
        self.lock().ticks += 1;
        self.wake.notify_one();
    }

    /// Sleeps for `time`. Returns `false` early if the queue is stopping.
    pub(crate) fn sleep(&self, time: Duration) -> bool {
        let mut state = self.lock();
        self.stop.wait_while_for(&mut state, |state| !state.is_stopping, time);
        !state.is_stopping
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.lock().is_stopping
    }

    /// Makes the writer exit once the queue is empty.
    pub(crate) fn stop(&self) {
        self.lock().is_stopping = true;
        self.wake.notify_all();
        self.stop.notify_all();
    }

    /// Called when the writer has exited. Releases all callers that wait for it.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        (state.is_stopping, state.is_closed) = (true, true);
        state.flushes.clear();
        state.clears.clear();
        state.syncs.clear();
    }
}
