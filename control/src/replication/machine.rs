//! The state of a replica, and how batches of commands change it: the same in every engine.
//!
//! - `machine/tables.rs`: the tables on redb; `machine/engine.rs`: their owner; `machine/marks.rs`:
//!   positions; `machine/saved.rs`: what is read at the start. `machine/draft.rs`: applies batches;
//!   `machine/edges.rs`: commands about edges. `machine/recent.rs`: the newest frames. This file:
//!   the state in memory
//!
//! Engines decide the order of batches, and when they become durable.
//!
//! # Invariants
//! - Deterministic: machines that applied the same batches in the same order have the same rows,
//!   however batches were grouped into transactions. No clock, no randomness, no configuration.
//! - Memory is updated after the disk, and before commands are answered: later reads always see an
//!   acknowledged change.
//! - After an error the disk decides what has happened: memory follows it. What an engine keeps in
//!   its own log is applied again first.

pub(crate) mod copy;
mod draft;
mod edges;
pub(crate) mod engine;
pub(crate) mod marks;
pub(crate) mod recent;
mod saved;
pub(crate) mod tables;
#[cfg(test)]
pub(crate) mod tests;

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use meridian_control_node::sys;
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::frame::Frame;
use parking_lot::{Mutex, MutexGuard};
use redb::Durability;
use serde_json::Value;
use tokio::sync::watch;

use crate::error::StoreError;
use crate::replication::command::{Batch, Outcome, Revision};
use crate::replication::config_registers::Registers;
use crate::replication::disk::Disk;
use crate::replication::disk::unwritten::{Effect, Unwritten};
use crate::replication::edge_observer::EdgeWatcher;
use crate::replication::folded_purges::Folded;
use crate::replication::incarnations::Incarnations;
use crate::replication::machine::draft::Draft;
use crate::replication::machine::engine::Engine;
use crate::replication::machine::marks::Marks;
use crate::replication::machine::recent::Recent;
use crate::replication::machine::saved::Saved;
use crate::replication::machine::tables::{Notes, Tables};
use crate::replication::store::{
    CursorState, Denied, Entry, Recent as RecentFrames, Snapshot, StoreState, What, is_site,
};

/// The state machine of a replica.
#[derive(Debug)]
pub(crate) struct Machine {
    tables: Arc<Tables>,
    state: Mutex<State>,
    /// Allows one writer at a time.
    writer: Mutex<()>,
    last: watch::Sender<u64>,
    sound: AtomicBool,
    watcher: Arc<dyn EdgeWatcher>,
}

/// The state in memory.
#[derive(Debug)]
struct State {
    marks: Marks,
    lives: Arc<Incarnations>,
    registers: Registers,
    folded: Arc<Folded>,
    log_bytes: u64,
    /// The engine's notes of the last change.
    notes: Notes,
    recent: Recent,
}

impl State {
    fn restored(saved: Saved, notes: Notes) -> Self {
        let Saved { lives, marks, log_bytes, folded, registers, edges: _ } = saved;
        let mut known = Registers::default();
        for (key, revision) in registers {
            known.put(key, revision);
        }
        Self {
            marks,
            lives: Arc::new(lives),
            registers: known,
            folded: Arc::new(Folded::restored(folded, marks.floor)),
            log_bytes,
            notes,
            recent: Recent::default(),
        }
    }

    fn draft(&self) -> Draft {
        Draft {
            marks: self.marks,
            lives: Arc::clone(&self.lives),
            registers: self.registers.clone(),
            folded: Arc::clone(&self.folded),
            log_bytes: self.log_bytes,
            entries: Vec::new(),
            events: Vec::new(),
            changed: false,
        }
    }
}

impl Machine {
    /// Opens or creates the machine on `disk`, and reports its edges to `watcher`. Blocks.
    pub(crate) fn open(
        disk: &dyn Disk,
        engine: Engine,
        watcher: Arc<dyn EdgeWatcher>,
    ) -> Result<Self, StoreError> {
        let tables = Tables::open(disk, engine)?;
        let (mut saved, notes) = (tables.reading(Saved::read)?, tables.notes()?);
        watcher.restored(std::mem::take(&mut saved.edges));
        let state = State::restored(saved, notes);
        Ok(Self {
            tables: Arc::new(tables),
            last: watch::Sender::new(state.marks.last),
            state: Mutex::new(state),
            writer: Mutex::new(()),
            sound: AtomicBool::new(true),
            watcher,
        })
    }

    fn state_of(&self) -> MutexGuard<'_, State> {
        // Each change is complete before the lock is released, so a panic leaves it consistent.
        self.state.lock()
    }

    fn one_at_a_time(&self) -> MutexGuard<'_, ()> {
        self.writer.lock()
    }

    /// Applies `batches` in one transaction, with the engine's notes, and returns their results.
    /// After an error call [`Self::restore`] before applying more. Blocks.
    pub(crate) fn apply(
        &self,
        batches: Vec<Batch>,
        notes: &Notes,
        durability: Durability,
    ) -> Result<Vec<Vec<Outcome>>, StoreError> {
        let _one = self.one_at_a_time();
        let (mut draft, mut outcomes) = (self.state_of().draft(), Vec::new());
        let written = self.write(&mut draft, &mut outcomes, batches, notes, durability);
        self.sound.store(written.is_ok(), Ordering::Relaxed);
        written?;
        self.publish(draft, notes);
        Ok(outcomes)
    }

    /// Applies `batch` for an engine without another log. It is on disk when this returns, or the
    /// error tells whether it had an effect. Blocks.
    pub(crate) fn commit(&self, batch: Batch) -> Result<Vec<Outcome>, Unwritten> {
        let _one = self.one_at_a_time();
        if self.tables.is_broken() {
            self.follow_disk().map_err(Unwritten::at_all)?;
        }
        let (mut draft, mut outcomes) = (self.state_of().draft(), Vec::new());
        let (before, notes) = (draft.marks, Notes::new());
        let written =
            self.write(&mut draft, &mut outcomes, vec![batch], &notes, Durability::Immediate);
        self.sound.store(written.is_ok(), Ordering::Relaxed);
        let Err(source) = written else {
            self.publish(draft, &notes);
            return Ok(outcomes.pop().unwrap_or_default());
        };
        let now = self.follow_disk().ok();
        match Effect::of(&before, &draft.marks, now.as_ref()) {
            Effect::Everything => Ok(outcomes.pop().unwrap_or_default()),
            effect => Err(Unwritten { source, is_without_effect: effect == Effect::Nothing }),
        }
    }

    /// Applies `batches` to `draft` and to the tables.
    fn write(
        &self,
        draft: &mut Draft,
        outcomes: &mut Vec<Vec<Outcome>>,
        batches: Vec<Batch>,
        notes: &Notes,
        durability: Durability,
    ) -> Result<(), StoreError> {
        let before = draft.marks;
        self.tables.write(durability, |disk| {
            for batch in batches {
                outcomes.push(draft.apply(disk, batch)?);
            }
            if draft.marks != before {
                disk.mark(draft.marks)?;
            }
            if !notes.is_empty() {
                disk.note(notes)?;
            }
            Ok(((), draft.changed || !notes.is_empty()))
        })
    }

    /// Opens the file anew after an error, and returns its positions. If they are not those of
    /// memory, memory follows.
    fn follow_disk(&self) -> Result<Marks, StoreError> {
        self.tables.reopen()?;
        let saved = self.tables.reading(Saved::read)?;
        let marks = saved.marks;
        if marks != self.state_of().marks {
            self.follow(saved)?;
        }
        Ok(marks)
    }

    /// Replaces the state in memory.
    fn follow(&self, mut saved: Saved) -> Result<(), StoreError> {
        let (edges, last) = (std::mem::take(&mut saved.edges), saved.marks.last);
        let state = State::restored(saved, self.tables.notes()?);
        *self.state_of() = state;
        self.watcher.restored(edges);
        self.last.send_replace(last);
        Ok(())
    }

    /// Whether an error occurred, after which [`Self::restore`] is needed.
    pub(crate) fn is_broken(&self) -> bool {
        self.tables.is_broken()
    }

    /// Opens the file anew after an error, and applies again what it has lost since the last sync:
    /// `lost` gives that from the engine's log, between the notes on disk and those of the last
    /// change. Blocks.
    pub(crate) fn restore<L>(
        &self,
        lost: impl FnOnce(&Notes, &Notes) -> io::Result<L>,
    ) -> io::Result<()>
    where
        L: IntoIterator<Item = io::Result<(Vec<Batch>, Notes)>>,
    {
        let _one = self.one_at_a_time();
        if !self.tables.is_broken() {
            return Ok(()); // another task has done it
        }
        self.tables.reopen().map_err(io::Error::other)?;
        let restored = self.repeat(lost);
        if restored.is_err() {
            self.tables.set_broken(); // the file lacks changes that memory has
        }
        restored
    }

    /// Applies again what the file has lost.
    fn repeat<L>(&self, lost: impl FnOnce(&Notes, &Notes) -> io::Result<L>) -> io::Result<()>
    where
        L: IntoIterator<Item = io::Result<(Vec<Batch>, Notes)>>,
    {
        let saved = self.tables.reading(Saved::read).map_err(io::Error::other)?;
        let on_disk = self.tables.notes().map_err(io::Error::other)?;
        let last_notes = self.state_of().notes.clone();
        let mut draft = State::restored(saved, Notes::new()).draft();
        for step in lost(&on_disk, &last_notes)? {
            let (batches, notes) = step?;
            let written =
                self.write(&mut draft, &mut Vec::new(), batches, &notes, Durability::None);
            written.map_err(io::Error::other)?;
            // Memory has these already.
            draft.entries.clear();
            draft.events.clear();
        }
        if draft.marks != self.state_of().marks {
            // The last write is on disk, although the disk reported an error.
            let saved = self.tables.reading(Saved::read).map_err(io::Error::other)?;
            self.follow(saved).map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn publish(&self, draft: Draft, notes: &Notes) {
        let Draft { marks, lives, registers, folded, log_bytes, entries, events, changed: _ } =
            draft;
        let frames: Vec<(u64, Bytes)> = entries
            .into_iter()
            .map(|entry| {
                let seq = entry.seq;
                (seq, frame_of(entry, lives.cursor(seq)).to_bytes().into())
            })
            .collect();
        {
            let mut state = self.state_of();
            (state.marks, state.lives, state.registers) = (marks, lives, registers);
            (state.folded, state.log_bytes) = (folded, log_bytes);
            if !notes.is_empty() {
                state.notes.clone_from(notes);
            }
            state.recent.extend(frames);
        }
        if !events.is_empty() {
            self.watcher.happened(events, marks.position);
        }
        if *self.last.borrow() != marks.last {
            self.last.send_replace(marks.last);
        }
    }

    /// Whether no writer is using it now.
    pub(crate) fn is_idle(&self) -> bool {
        self.writer.try_lock().is_some()
    }

    /// Waits until everything applied is on disk. Blocks.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        let _one = self.one_at_a_time();
        let synced = self.tables.sync();
        self.sound.store(synced.is_ok(), Ordering::Relaxed);
        synced
    }

    /// Opens the file anew if an error occurred. Memory then has what is on disk. Blocks.
    pub(crate) fn heal(&self) -> Result<(), StoreError> {
        let _one = self.one_at_a_time();
        if self.tables.is_broken() { self.follow_disk().map(drop) } else { Ok(()) }
    }

    /// Like [`Self::sync`], for an engine without another log: also after an error. Blocks.
    pub(crate) fn settle(&self) -> Result<(), StoreError> {
        self.heal()?;
        self.sync()
    }

    /// Whether the next start after a crash would have to read the whole file, or an error
    /// occurred. [`Self::settle`] changes that.
    pub(crate) fn is_unsettled(&self) -> bool {
        self.tables.is_unsettled() || self.tables.is_broken()
    }

    /// The engine's last note under `name`.
    pub(crate) fn note(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.state_of();
        state.notes.iter().find(|(one, _)| one == name).map(|(_, note)| note.clone())
    }

    /// Writes a consistent copy of all rows to `out`, and returns its notes. Blocks.
    pub(crate) fn copy(&self, out: impl Write) -> io::Result<Notes> {
        let view = self.tables.view().map_err(io::Error::other)?;
        copy::write(&view, out)?;
        copy::notes(&view)
    }

    /// Verifies a copy, and returns its notes. Blocks.
    pub(crate) fn check(input: impl Read) -> io::Result<Notes> {
        copy::check(input)
    }

    /// Replaces all rows by those of a verified copy. Blocks.
    pub(crate) fn install(&self, input: impl Read) -> Result<(), StoreError> {
        let _one = self.one_at_a_time();
        let installed = self.tables.replace(|transaction| copy::install(transaction, input));
        self.sound.store(installed.is_ok(), Ordering::Relaxed);
        installed?;
        self.follow(self.tables.reading(Saved::read)?)
    }

    /// The cluster's id, once it has one.
    pub(crate) fn cluster(&self) -> Option<[u8; 16]> {
        self.state_of().lives.cluster()
    }

    /// The version that all members read, and the one that the rows need.
    pub(crate) fn versions(&self) -> (u64, u64) {
        let marks = self.state_of().marks;
        (marks.agreed, marks.needed)
    }

    /// The value of a register; `None` if there is none.
    pub(crate) fn register(&self, key: &str) -> Option<Arc<Revision>> {
        self.state_of().registers.live(key).cloned()
    }

    /// At most `most` entries after `after`.
    pub(crate) async fn entries(&self, after: u64, most: usize) -> Result<Vec<Entry>, Denied> {
        let tables = Arc::clone(&self.tables);
        let read = sys::blocking(move || tables.entries(after, most)).await;
        // Checked after reading: entries may have been removed meanwhile.
        let low_water = self.state_of().marks.low_water;
        if after < low_water {
            return Err(Denied::Compacted { low_water });
        }
        let entries = read.map_err(|error| {
            tracing::error!(%error, "reading the log broke");
            Denied::Unreadable
        })?;
        entries.map_err(|error| {
            tracing::error!(%error, "cannot read the log");
            Denied::Unreadable
        })
    }

    /// Frames after `after`.
    pub(crate) fn recent(&self, after: u64) -> RecentFrames {
        let state = self.state_of();
        state.recent.after(after, state.marks.last)
    }

    /// A snapshot instead of removed entries, for a reader that knows everything up to `after`.
    pub(crate) fn snapshot(&self, after: u64) -> Snapshot {
        let (at, folded) = {
            let state = self.state_of();
            (state.marks.low_water, Arc::clone(&state.folded))
        };
        Snapshot { at, items: folded.after(after) }
    }

    /// The registers for edges whose last change is at or before `upto`, including deleted ones.
    pub(crate) fn sites(&self, upto: u64) -> Vec<(String, Option<Value>)> {
        let registers = self.state_of().registers.clone();
        let sites = registers.sites(upto);
        sites.map(|(key, revision)| (key.clone(), revision.value.clone())).collect()
    }

    /// Existing registers with this key prefix.
    pub(crate) fn registers(&self, prefix: &str) -> Vec<(String, Arc<Revision>)> {
        let registers = self.state_of().registers.clone();
        registers.under(prefix).map(|(key, held)| (key.clone(), Arc::clone(held))).collect()
    }

    /// The time by which keys expire.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.state_of().marks.clock_ms
    }

    /// The date from which `steady_clock` continues; 0 if there is none.
    pub(crate) fn date_ms(&self) -> u64 {
        self.state_of().marks.date_ms
    }

    /// Judges a cursor by local knowledge.
    pub(crate) fn cursor_state(&self, cursor: &Cursor) -> CursorState {
        let state = self.state_of();
        state.lives.cursor_state(cursor, state.marks.last)
    }

    /// The cursor of an entry.
    pub(crate) fn cursor(&self, seq: u64) -> Cursor {
        self.state_of().lives.cursor(seq)
    }

    /// The current state.
    pub(crate) fn state(&self) -> StoreState {
        let state = self.state_of();
        StoreState {
            incarnation: state.lives.current(),
            last: state.marks.last,
            low_water: state.marks.low_water,
            sound: self.sound.load(Ordering::Relaxed),
        }
    }

    /// Watches the number of the last entry.
    pub(crate) fn last(&self) -> watch::Receiver<u64> {
        self.last.subscribe()
    }
}

/// The frame for an edge. Every entry has one, so that edges learn its cursor.
pub(crate) fn frame_of(entry: Entry, cursor: Cursor) -> Frame {
    match entry.row.what {
        What::Purge(operation) => Frame::Op { cursor, operation },
        What::Config { key, value } if is_site(&key) => Frame::Config { cursor, key, value },
        What::Config { .. } | What::Other => Frame::Bookmark { cursor },
    }
}
