//! What waits for the writer: records, keys that were dropped, and what else it has to do.
//!
//! # Invariants
//! - The last word on a key counts: a record that was dropped or replaced while it waited, or while
//!   it was being written, never gets into the index.
//! - A record that cannot be written takes the older one of its key with it.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::mpsc::Sender;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::index::{Index, Place};
use crate::list::Entry;
use crate::record::Record;

/// Bytes of records that wait. A greater record waits alone.
const MAX_WAITING: u64 = 64 << 20;
/// Notes of dropped keys that wait. With more of them the writer drops everything.
const MAX_DROPS: usize = 1 << 20;

/// A record on its way to the disk.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) hash: u64,
    pub(crate) ticket: u64,
    pub(crate) record: Record,
    cost: u64,
}

/// Where a record came from that was written.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Origin {
    /// The queue, with its ticket.
    Told(u64),
    /// An older segment.
    Moved(Place),
}

/// A record whose bytes are in a segment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Written {
    pub(crate) entry: Entry,
    pub(crate) origin: Origin,
}

/// What the writer does next.
#[derive(Debug)]
pub(crate) enum Step {
    Write(Waiting),
    /// Keys that were dropped, for the list.
    Drop(Vec<u64>),
    /// Nothing waits: what was written should be read from now on.
    Commit,
    /// Drop everything, and say whether it is gone.
    Clear(Option<Sender<io::Result<()>>>),
    /// So many beats have passed in all.
    Beat(u64),
    End,
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    wake: Condvar,
    end: Condvar,
}

/// A record that is not in the index yet. The index has no older one of its key.
#[derive(Debug, Clone, Copy)]
struct Pending {
    ticket: u64,
    /// A list has an older one.
    replaces: bool,
}

#[derive(Debug, Default)]
struct State {
    records: VecDeque<Waiting>,
    /// Bytes of these records.
    cost: u64,
    /// The newest record of each key that is not in the index yet.
    pending: HashMap<u64, Pending>,
    last_ticket: u64,
    /// The least stamp of all these records.
    least_stamp: Option<u64>,
    drops: Vec<u64>,
    clears: Vec<Option<Sender<io::Result<()>>>>,
    /// Each is dropped when the lists are read and all that came before is committed.
    flushes: Vec<Sender<()>>,
    beats: u64,
    told: u64,
    is_loaded: bool,
    is_ending: bool,
    /// The writer has gone.
    is_closed: bool,
}

impl State {
    /// Drops what there is of a key. Returns whether a list has it.
    fn take_key(&mut self, hash: u64, index: &Index) -> bool {
        let has_replaced = self.pending.remove(&hash).is_some_and(|pending| pending.replaces);
        if self.is_loaded {
            return index.remove(hash) || has_replaced;
        }
        index.insert(hash, Place::DROPPED);
        true
    }

    /// Whether the record with this ticket is the last word on its key.
    fn is_pending(&self, hash: u64, ticket: u64) -> bool {
        self.pending.get(&hash).is_some_and(|pending| pending.ticket == ticket)
    }

    fn note_drop(&mut self, hash: u64) {
        if self.drops.len() < MAX_DROPS {
            self.drops.push(hash);
        } else if self.clears.is_empty() {
            self.clears.push(None);
        }
    }
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Leaves a record to the writer, unless too much waits. From now on the older one of its key does
    /// not count.
    pub(crate) fn offer(&self, hash: u64, record: Record, cost: u64, index: &Index) -> bool {
        let mut state = self.lock();
        let is_full = state.cost > 0 && state.cost.saturating_add(cost) > MAX_WAITING;
        if is_full || state.is_ending {
            return false;
        }
        state.cost += cost;
        state.last_ticket += 1;
        let ticket = state.last_ticket;
        let replaces = state.take_key(hash, index);
        state.pending.insert(hash, Pending { ticket, replaces });
        state.least_stamp =
            Some(state.least_stamp.map_or(record.stamp, |least| least.min(record.stamp)));
        state.records.push_back(Waiting { hash, ticket, record, cost });
        drop(state);
        self.wake.notify_one();
        true
    }

    /// Drops a key, wherever it is.
    pub(crate) fn drop_key(&self, hash: u64, index: &Index) {
        let mut state = self.lock();
        if state.take_key(hash, index) {
            state.note_drop(hash);
            drop(state);
            self.wake.notify_one();
        }
    }

    /// A record cannot be read, unless it was replaced meanwhile.
    pub(crate) fn drop_damaged(&self, hash: u64, place: Place, index: &Index) {
        let mut state = self.lock();
        if state.is_loaded && index.remove_from(hash, place)
            || !state.is_loaded && index.replace(hash, place, Place::DROPPED)
        {
            state.note_drop(hash);
        }
        drop(state);
        self.wake.notify_one();
    }

    /// A record could not be written.
    pub(crate) fn give_up(&self, hash: u64, ticket: u64) {
        let mut state = self.lock();
        if state.is_pending(hash, ticket)
            && state.pending.remove(&hash).is_some_and(|pending| pending.replaces)
        {
            state.note_drop(hash);
        }
    }

    /// Drops everything. The writer says through `done` when it is gone.
    pub(crate) fn clear(&self, index: &Index, done: Sender<io::Result<()>>) {
        let mut state = self.lock();
        state.records.clear();
        state.cost = 0;
        state.pending.clear();
        state.drops.clear();
        index.clear();
        if !state.is_closed {
            state.clears.push(Some(done));
        }
        drop(state);
        self.wake.notify_one();
    }

    /// `done` is dropped when the lists are read and all that came before is committed.
    pub(crate) fn flush(&self, done: Sender<()>) {
        let mut state = self.lock();
        if !state.is_closed {
            state.flushes.push(done);
            drop(state);
            self.wake.notify_one();
        }
    }

    /// Puts the records of a segment into the index, and returns those that belong in its list.
    pub(crate) fn commit(&self, segment: u32, written: &[Written], index: &Index) -> Vec<Entry> {
        let mut state = self.lock();
        let mut listed = Vec::with_capacity(written.len());
        for &Written { entry, origin } in written {
            let place = Place::new(segment, entry.offset, entry.units);
            let is_wanted = match origin {
                Origin::Moved(from) => index.replace(entry.hash, from, place),
                Origin::Told(ticket) => state.is_pending(entry.hash, ticket),
            };
            if !is_wanted {
                continue;
            }
            if let Origin::Told(_) = origin {
                state.pending.remove(&entry.hash);
                index.insert(entry.hash, place);
            }
            listed.push(entry);
        }
        listed
    }

    /// Waits for the next thing to do. `is_committed`: nothing that was written is left to commit.
    pub(crate) fn next(&self, is_committed: bool) -> Step {
        let mut state = self.lock();
        loop {
            if !state.clears.is_empty() {
                if state.records.is_empty() {
                    state.least_stamp = None;
                }
                return Step::Clear(state.clears.swap_remove(0));
            }
            if state.told < state.beats {
                state.told = state.beats;
                return Step::Beat(state.told);
            }
            if !state.drops.is_empty() {
                return Step::Drop(std::mem::take(&mut state.drops));
            }
            if let Some(waiting) = state.records.pop_front() {
                state.cost -= waiting.cost;
                if state.is_pending(waiting.hash, waiting.ticket) {
                    return Step::Write(waiting);
                }
                continue;
            }
            if !is_committed {
                return Step::Commit;
            }
            state.least_stamp = None;
            if state.is_loaded {
                state.flushes.clear();
            }
            if state.is_ending {
                return Step::End;
            }
            self.wake.wait(&mut state);
        }
    }

    /// Whether a record of the key will be written, or is. Keys move between the two under this lock.
    pub(crate) fn has(&self, hash: u64, index: &Index) -> bool {
        let state = self.lock();
        state.pending.contains_key(&hash) || index.get(hash).is_some()
    }

    /// The least stamp of the records that are not in a segment yet.
    pub(crate) fn least_stamp(&self) -> Option<u64> {
        self.lock().least_stamp
    }

    /// Bytes that wait.
    pub(crate) fn cost(&self) -> u64 {
        self.lock().cost
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.lock().is_loaded
    }

    /// The writer has ended.
    pub(crate) fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// All lists are read: what is not in the index is not on disk.
    pub(crate) fn set_loaded(&self) {
        self.lock().is_loaded = true;
        self.wake.notify_one();
    }

    /// Time passes for the writer.
    pub(crate) fn beat(&self) {
        self.lock().beats += 1;
        self.wake.notify_one();
    }

    /// Waits for `time`, or until the end; then returns `false`.
    pub(crate) fn rest(&self, time: Duration) -> bool {
        let mut state = self.lock();
        self.end.wait_while_for(&mut state, |state| !state.is_ending, time);
        !state.is_ending
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.lock().is_ending
    }

    /// The writer ends once nothing waits.
    pub(crate) fn end(&self) {
        self.lock().is_ending = true;
        self.wake.notify_all();
        self.end.notify_all();
    }

    /// The writer has ended. Those who wait for it do not wait any longer.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        (state.is_ending, state.is_closed) = (true, true);
        state.flushes.clear();
        state.clears.clear();
    }
}
