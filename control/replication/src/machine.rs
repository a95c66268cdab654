//! The state of a replica, and how batches of commands change it: the same in every engine.
//!
//! - `machine/tables.rs`: the tables on redb; `machine/engine.rs`: their owner;
//!   `machine/watermarks.rs`: log positions and counters; `machine/saved.rs`: the state loaded at
//!   startup. `machine/draft.rs`: applies batches; `machine/edges.rs`: commands about edges.
//!   `machine/frame_cache.rs`: the newest frames. This file: the state in memory
//!
//! Engines decide the order of batches, and when they become durable.
//!
//! # Invariants
//! - Deterministic: machines that applied the same batches in the same order have the same rows,
//!   however batches were grouped into transactions. No clock, no randomness, no configuration.
//! - Memory is updated after the disk, and before commands get their results: later reads always
//!   see an acknowledged change.
//! - After an error the disk is the source of truth, and memory is reloaded from it. Entries in an
//!   engine's own log are replayed first.

pub(crate) mod copy;
mod draft;
mod edges;
pub(crate) mod engine;
pub(crate) mod frame_cache;
pub(crate) mod saved;
pub(crate) mod tables;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod watermarks;

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use meridian_control_node::sys;
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::frame::Frame;
use meridian_control_wire::lineage::Lineage;
use parking_lot::{Mutex, MutexGuard};
use redb::Durability;
use serde_json::Value;
use tokio::sync::watch;

use crate::command::{Batch, Outcome, Revision};
use crate::config_registers::Registers;
use crate::disk::Disk;
use crate::disk::write_error::{WriteEffect, WriteError};
use crate::edge_observer::EdgeWatcher;
use crate::error::StoreError;
use crate::folded_purges::FoldedPurges;
use crate::incarnations::Incarnations;
use crate::machine::draft::Draft;
use crate::machine::engine::Engine;
use crate::machine::frame_cache::FrameCache;
use crate::machine::saved::SavedState;
use crate::machine::tables::{EngineNotes, Tables};
use crate::machine::watermarks::Watermarks;
use crate::store::{
    CursorState, Entry, EntryChange, OperationError, RecentFrames, Snapshot, StoreState,
    check_page_start, is_sent_to_edges,
};

/// The state machine of a replica.
#[derive(Debug)]
pub(crate) struct Machine {
    tables: Arc<Tables>,
    state: Mutex<State>,
    /// Allows one writer at a time.
    writer: Mutex<()>,
    last: watch::Sender<u64>,
    is_healthy: AtomicBool,
    watcher: Arc<dyn EdgeWatcher>,
}

/// The state in memory.
#[derive(Debug)]
struct State {
    marks: Watermarks,
    incarnations: Arc<Incarnations>,
    registers: Registers,
    folded: Arc<FoldedPurges>,
    log_bytes: u64,
    /// The `EngineNotes` stored with the last change, such as the engine's log position.
    notes: EngineNotes,
    recent: FrameCache,
}

impl State {
    fn from_saved(saved: SavedState, notes: EngineNotes) -> Self {
        let SavedState { incarnations, marks, log_bytes, folded, registers, edges: _ } = saved;
        let mut map = Registers::default();
        for (key, revision) in registers {
            map.put(key, revision);
        }
        Self {
            marks,
            incarnations: Arc::new(incarnations),
            registers: map,
            folded: Arc::new(FoldedPurges::from_rows(folded, marks.floor)),
            log_bytes,
            notes,
            recent: FrameCache::default(),
        }
    }

    fn draft(&self) -> Draft {
        Draft {
            marks: self.marks,
            incarnations: Arc::clone(&self.incarnations),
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
        let mut saved = tables.read(SavedState::read)?;
        let notes = tables.notes()?;
        watcher.on_restore(std::mem::take(&mut saved.edges));
        let state = State::from_saved(saved, notes);
        Ok(Self {
            tables: Arc::new(tables),
            last: watch::Sender::new(state.marks.last),
            state: Mutex::new(state),
            writer: Mutex::new(()),
            is_healthy: AtomicBool::new(true),
            watcher,
        })
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        // Each change is complete before the lock is released, so a panic leaves it consistent.
        self.state.lock()
    }

    fn lock_writer(&self) -> MutexGuard<'_, ()> {
        self.writer.lock()
    }

    /// Applies `batches` in one transaction, with the engine's notes, and returns their results.
    /// After an error call [`Self::restore`] before applying more. Blocks.
    pub(crate) fn apply(
        &self,
        batches: Vec<Batch>,
        notes: &EngineNotes,
        durability: Durability,
    ) -> Result<Vec<Vec<Outcome>>, StoreError> {
        let _guard = self.lock_writer();
        let mut draft = self.lock_state().draft();
        let mut outcomes = Vec::new();
        let written = self.write(&mut draft, &mut outcomes, batches, notes, durability);
        self.is_healthy.store(written.is_ok(), Ordering::Relaxed);
        written?;
        self.publish(draft, notes);
        Ok(outcomes)
    }

    /// Applies `batch` for an engine that has no log of its own, and returns once it is on disk. An
    /// error tells whether it may have had an effect. Blocks.
    pub(crate) fn commit(&self, batch: Batch) -> Result<Vec<Outcome>, WriteError> {
        let _guard = self.lock_writer();
        if self.tables.is_broken() {
            self.reload_from_disk().map_err(WriteError::before_start)?;
        }
        let mut draft = self.lock_state().draft();
        let mut outcomes = Vec::new();
        let before = draft.marks;
        let notes = EngineNotes::new();
        let written =
            self.write(&mut draft, &mut outcomes, vec![batch], &notes, Durability::Immediate);
        self.is_healthy.store(written.is_ok(), Ordering::Relaxed);
        let Err(source) = written else {
            self.publish(draft, &notes);
            return Ok(outcomes.pop().unwrap_or_default());
        };
        let now = self.reload_from_disk().ok();
        match WriteEffect::infer(&before, &draft.marks, now.as_ref()) {
            WriteEffect::Applied => Ok(outcomes.pop().unwrap_or_default()),
            effect => {
                Err(WriteError { source, is_without_effect: effect == WriteEffect::NotApplied })
            }
        }
    }

    /// Applies `batches` to `draft` and to the tables.
    fn write(
        &self,
        draft: &mut Draft,
        outcomes: &mut Vec<Vec<Outcome>>,
        batches: Vec<Batch>,
        notes: &EngineNotes,
        durability: Durability,
    ) -> Result<(), StoreError> {
        let before = draft.marks;
        self.tables.write(durability, |disk| {
            for batch in batches {
                outcomes.push(draft.apply(disk, batch)?);
            }
            if draft.marks != before {
                disk.put_marks(draft.marks)?;
            }
            if !notes.is_empty() {
                disk.put_notes(notes)?;
            }
            Ok(((), draft.changed || !notes.is_empty()))
        })
    }

    /// Reopens the file after an error, and returns its watermarks. If they differ from those in
    /// memory, memory is reloaded.
    fn reload_from_disk(&self) -> Result<Watermarks, StoreError> {
        self.tables.reopen()?;
        let saved = self.tables.read(SavedState::read)?;
        let marks = saved.marks;
        if marks != self.lock_state().marks {
            self.replace_state(saved)?;
        }
        Ok(marks)
    }

    /// Replaces the state in memory.
    fn replace_state(&self, mut saved: SavedState) -> Result<(), StoreError> {
        let edges = std::mem::take(&mut saved.edges);
        let last = saved.marks.last;
        let state = State::from_saved(saved, self.tables.notes()?);
        *self.lock_state() = state;
        self.watcher.on_restore(edges);
        self.last.send_replace(last);
        Ok(())
    }

    /// Whether an error occurred, after which [`Self::restore`] is needed.
    pub(crate) fn is_broken(&self) -> bool {
        self.tables.is_broken()
    }

    /// Reopens the file after an error, and replays the batches lost since the last sync.
    /// `read_lost` reads them from the engine's log, between the notes on disk and those of the
    /// last change. Blocks.
    pub(crate) fn restore<L>(
        &self,
        read_lost: impl FnOnce(&EngineNotes, &EngineNotes) -> io::Result<L>,
    ) -> io::Result<()>
    where
        L: IntoIterator<Item = io::Result<(Vec<Batch>, EngineNotes)>>,
    {
        let _guard = self.lock_writer();
        if !self.tables.is_broken() {
            return Ok(()); // another task has already restored it
        }
        self.tables.reopen().map_err(io::Error::other)?;
        let restored = self.replay(read_lost);
        if restored.is_err() {
            self.tables.set_broken(); // the file is missing changes that memory has
        }
        restored
    }

    /// Replays the batches that the file has lost.
    fn replay<L>(
        &self,
        read_lost: impl FnOnce(&EngineNotes, &EngineNotes) -> io::Result<L>,
    ) -> io::Result<()>
    where
        L: IntoIterator<Item = io::Result<(Vec<Batch>, EngineNotes)>>,
    {
        let saved = self.tables.read(SavedState::read).map_err(io::Error::other)?;
        let on_disk = self.tables.notes().map_err(io::Error::other)?;
        let last_notes = self.lock_state().notes.clone();
        let mut draft = State::from_saved(saved, EngineNotes::new()).draft();
        for step in read_lost(&on_disk, &last_notes)? {
            let (batches, notes) = step?;
            let written =
                self.write(&mut draft, &mut Vec::new(), batches, &notes, Durability::None);
            written.map_err(io::Error::other)?;
            // These were published when the batches were first applied.
            draft.entries.clear();
            draft.events.clear();
        }
        if draft.marks != self.lock_state().marks {
            // The last write is on disk, although the disk reported an error.
            let saved = self.tables.read(SavedState::read).map_err(io::Error::other)?;
            self.replace_state(saved).map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn publish(&self, draft: Draft, notes: &EngineNotes) {
        let Draft {
            marks,
            incarnations,
            registers,
            folded,
            log_bytes,
            entries,
            events,
            changed: _,
        } = draft;
        let frames: Vec<(u64, Bytes)> = entries
            .into_iter()
            .map(|entry| {
                let seq = entry.seq;
                (seq, build_frame(entry, incarnations.cursor(seq)).to_bytes().into())
            })
            .collect();
        {
            let mut state = self.lock_state();
            (state.marks, state.incarnations, state.registers) = (marks, incarnations, registers);
            (state.folded, state.log_bytes) = (folded, log_bytes);
            if !notes.is_empty() {
                state.notes.clone_from(notes);
            }
            state.recent.extend(frames);
        }
        if !events.is_empty() {
            self.watcher.on_events(events, marks.position);
        }
        if *self.last.borrow() != marks.last {
            self.last.send_replace(marks.last);
        }
    }

    /// Whether no write is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.writer.try_lock().is_some()
    }

    /// Waits until everything applied is on disk. Blocks.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        let _guard = self.lock_writer();
        let synced = self.tables.sync();
        self.is_healthy.store(synced.is_ok(), Ordering::Relaxed);
        synced
    }

    /// Reopens the file if an error occurred. Memory then matches the disk. Blocks.
    pub(crate) fn reopen_if_broken(&self) -> Result<(), StoreError> {
        let _guard = self.lock_writer();
        if self.tables.is_broken() { self.reload_from_disk().map(drop) } else { Ok(()) }
    }

    /// Like [`Self::sync`], but first reopens the file after an error. For engines without a log of
    /// their own. Blocks.
    pub(crate) fn checkpoint(&self) -> Result<(), StoreError> {
        self.reopen_if_broken()?;
        self.sync()
    }

    /// Whether a restart after a crash would have to scan the whole file, or an error occurred.
    /// [`Self::checkpoint`] clears that.
    pub(crate) fn needs_checkpoint(&self) -> bool {
        self.tables.needs_checkpoint() || self.tables.is_broken()
    }

    /// The engine's last note under `name`.
    pub(crate) fn get_note(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.lock_state();
        state.notes.iter().find(|(one, _)| one == name).map(|(_, note)| note.clone())
    }

    /// Writes a consistent copy of all rows to `out`, and returns its notes. Blocks.
    pub(crate) fn write_copy(&self, out: impl Write) -> io::Result<EngineNotes> {
        let view = self.tables.snapshot().map_err(io::Error::other)?;
        copy::write(&view, out)?;
        copy::read_notes(&view)
    }

    /// Verifies a copy, and returns its notes. Blocks.
    pub(crate) fn verify_copy(input: impl Read) -> io::Result<EngineNotes> {
        copy::verify(input)
    }

    /// Replaces all rows by those of a verified copy. Blocks.
    pub(crate) fn install_copy(&self, input: impl Read) -> Result<(), StoreError> {
        let _guard = self.lock_writer();
        let installed = self.tables.replace(|transaction| copy::install(transaction, input));
        self.is_healthy.store(installed.is_ok(), Ordering::Relaxed);
        installed?;
        self.replace_state(self.tables.read(SavedState::read)?)
    }

    /// The cluster's id, once it has one.
    pub(crate) fn cluster(&self) -> Option<[u8; 16]> {
        self.lock_state().incarnations.cluster()
    }

    /// The format version that all members can read, and the version that the stored rows require.
    pub(crate) fn versions(&self) -> (u64, u64) {
        let marks = self.lock_state().marks;
        (marks.agreed_version, marks.required_version)
    }

    /// The value of a register; `None` if there is none.
    pub(crate) fn register(&self, key: &str) -> Option<Arc<Revision>> {
        self.lock_state().registers.get_live(key).cloned()
    }

    /// At most `max` entries after `after`; `max` is at least 1.
    pub(crate) async fn entries(
        &self,
        after: u64,
        max: usize,
    ) -> Result<Vec<Entry>, OperationError> {
        let tables = Arc::clone(&self.tables);
        let last = self.lock_state().marks.last;
        let read = sys::blocking(move || tables.entries(after, max)).await;
        // Checked after reading: entries may have been removed meanwhile.
        let low_water = self.lock_state().marks.low_water;
        if after < low_water {
            return Err(OperationError::Compacted { low_water });
        }
        let entries = read.map_err(|error| {
            tracing::error!(%error, "cannot read the log");
            OperationError::Unreadable
        })?;
        let entries = entries.map_err(|error| {
            tracing::error!(%error, "cannot read the log");
            OperationError::Unreadable
        })?;
        check_page_start(after, entries.first().map(|entry| entry.seq), last)?;
        Ok(entries)
    }

    /// The cached frames of the entries after `after`.
    pub(crate) fn recent(&self, after: u64) -> RecentFrames {
        let state = self.lock_state();
        state.recent.frames_after(after, state.marks.last)
    }

    /// A snapshot in place of compacted entries, for a reader that has everything up to `after`.
    pub(crate) fn snapshot(&self, after: u64) -> Snapshot {
        let (at, folded) = {
            let state = self.lock_state();
            (state.marks.low_water, Arc::clone(&state.folded))
        };
        Snapshot { at, items: folded.purged_after(after) }
    }

    /// The registers for edges whose last change is at or before `upto`, including deleted ones.
    pub(crate) fn sites(&self, upto: u64) -> Vec<(String, Option<Value>)> {
        let registers = self.lock_state().registers.clone();
        let sites = registers.sites(upto);
        sites.map(|(key, revision)| (key.clone(), revision.value.clone())).collect()
    }

    /// Existing registers with this key prefix.
    pub(crate) fn registers(&self, prefix: &str) -> Vec<(String, Arc<Revision>)> {
        let registers = self.lock_state().registers.clone();
        registers
            .iter_prefix(prefix)
            .map(|(key, revision)| (key.clone(), Arc::clone(revision)))
            .collect()
    }

    /// The logical time used to expire idempotency keys, in milliseconds.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.lock_state().marks.clock_ms
    }

    /// The stored wall-clock time from which `steady_clock` resumes; 0 if there is none.
    pub(crate) fn date_ms(&self) -> u64 {
        self.lock_state().marks.date_ms
    }

    /// Checks `cursor` against the local history.
    pub(crate) fn cursor_state(&self, cursor: &Cursor) -> CursorState {
        let state = self.lock_state();
        state.incarnations.cursor_state(cursor, state.marks.last)
    }

    pub(crate) fn lineage(&self) -> Option<Lineage> {
        self.lock_state().incarnations.lineage()
    }

    /// The cursor of an entry.
    pub(crate) fn cursor(&self, seq: u64) -> Cursor {
        self.lock_state().incarnations.cursor(seq)
    }

    /// The current state.
    pub(crate) fn state(&self) -> StoreState {
        let state = self.lock_state();
        StoreState {
            incarnation: state.incarnations.current(),
            last: state.marks.last,
            low_water: state.marks.low_water,
            is_healthy: self.is_healthy.load(Ordering::Relaxed),
        }
    }

    /// Watches the number of the last entry.
    pub(crate) fn watch_last(&self) -> watch::Receiver<u64> {
        self.last.subscribe()
    }
}

/// The frame for an edge. Every entry has one, so that edges learn its cursor.
pub fn build_frame(entry: Entry, cursor: Cursor) -> Frame {
    match entry.row.what {
        EntryChange::Purge(operation) | EntryChange::RepeatedPurge(operation) => {
            Frame::Op { cursor, operation }
        }
        EntryChange::Config { key, value } if is_sent_to_edges(&key) => {
            Frame::Config { cursor, key, value }
        }
        EntryChange::Config { .. } | EntryChange::Other => Frame::Bookmark { cursor },
    }
}
