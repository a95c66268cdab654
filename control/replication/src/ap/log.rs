//! The state of an AP replica, on disk and in memory: its operations in the order of arrival, and
//! everything derived from them.
//!
//! `exchange` deals with other replicas.
//!
//! # Invariants
//! - Memory is updated after the disk, and before responses are sent: later reads always see an
//!   acknowledged change.
//! - A cursor is a vector, so that it is valid on every replica, whatever its order.
//! - After a disk error the file is reopened, which shows whether the write had an effect.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use meridian_control_node::sys::{self, millis};
use meridian_control_wire::cursor::{Cursor, CursorData, CursorPosition};
use meridian_control_wire::lineage::Lineage;
use parking_lot::{Mutex, MutexGuard};
use redb::Durability;
use serde_json::Value;
use tokio::sync::watch;

use crate::ap::arrivals::Arrivals;
use crate::ap::draft::{ApplyError, BatchParams, ChangeResult, Draft, LocalChange};
use crate::ap::join::{self, RemoteState};
use crate::ap::merge::{MergeRules, effective_value};
use crate::ap::operation::{LogRecord, Mutation, parse_key_part, parse_plain_id};
use crate::ap::registers::Registers;
use crate::ap::rows::{self, LogEntry, Mismatch, ReplicaData};
use crate::ap::siblings::Register;
use crate::ap::vector::{Dot, Vector, replica_disk_id};
use crate::command::{EdgeRecord, StateLimits};
use crate::disk::space::DiskSpace;
use crate::disk::write_error::{WriteEffect, WriteError};
use crate::disk::{Disk, MemoryDisk};
use crate::edge_observer::{EdgeEvent, EdgeWatcher};
use crate::error::StoreError;
use crate::incarnations::Incarnations;
use crate::log_retention::LogSize;
use crate::machine::engine::Engine;
use crate::machine::frame_cache::FrameCache;
use crate::machine::saved::read_incarnations;
use crate::machine::tables::Tables;
use crate::machine::watermarks::Watermarks;
use crate::machine::{build_frame, copy};
use crate::steady_clock::SteadyClock;
use crate::store::{
    CursorState, Entry, EntryChange, LogRow, OperationError, RecentFrames, Snapshot, StoreState,
    check_page_start, is_sent_to_edges,
};

/// Byte limit of one read.
const PAGE_BYTES: usize = 2 << 20;

/// Cursors need no cluster id, since the replica ids in the vector identify the log.
const NO_CLUSTER: [u8; 16] = [0; 16];

/// Limits of the log, and merge rules.
#[derive(Debug, Clone)]
pub(crate) struct Limits {
    pub(crate) bounds: StateLimits,
    /// How much log is retained beyond `bounds` for an absent replica.
    pub(crate) absent: LogSize,
    pub(crate) rules: Arc<MergeRules>,
}

#[derive(Debug)]
pub struct Log {
    tables: Arc<Tables>,
    state: Mutex<State>,
    /// Allows one writer at a time.
    writer: Mutex<()>,
    last: watch::Sender<u64>,
    is_healthy: AtomicBool,
    watcher: Arc<dyn EdgeWatcher>,
    limits: Limits,
    pub(crate) space: DiskSpace,
    /// The starts of a single replica. Several replicas have no common order, and so none.
    incarnations: Option<Incarnations>,
}

#[derive(Debug)]
struct State {
    data: ReplicaData,
    arrivals: Arrivals,
    recent: FrameCache,
    /// Generation of the entry numbers, like a seqlock: incremented when a copy replaces all
    /// entries, and again when memory has been reloaded. While it is odd, disk and memory differ.
    numbering: u64,
    /// The operations that all replicas have; `None` for a single replica.
    common: Option<Vector>,
    clock: SteadyClock,
}

/// One item of a batched write.
#[derive(Debug)]
pub(crate) enum Work {
    /// A change requested from this replica.
    LocalChange(Box<LocalChange>),
    /// Operations of another replica, in its order.
    Remote(Vec<Bytes>),
}

/// The result of a work item.
#[derive(Debug)]
pub(crate) enum WorkResult {
    Applied(ChangeResult),
    /// `Ok` if all operations were applied. Otherwise only those before the first error were.
    Remote(Result<(), ApplyError>),
}

impl Log {
    /// Opens or creates the log of an `engine` on `disk`, and reports the edges to `watcher`. A
    /// disk without an id, or with that of another replica, gets `id`. Blocks.
    pub(crate) fn open(
        disk: &dyn Disk,
        engine: Engine,
        id: &str,
        is_own_id: impl Fn(&str) -> bool,
        limits: Limits,
        watcher: Arc<dyn EdgeWatcher>,
    ) -> Result<Self, StoreError> {
        let tables = Tables::open(disk, engine)?;
        let space = DiskSpace::new(disk);
        let (mut data, arrivals) = tables.read(rows::load)?;
        if !is_own_id(&data.id) {
            tables.write(Durability::Immediate, |disk| Ok((disk.put_replica_id(id)?, true)))?;
            data.id = id.to_owned();
        }
        watcher.on_restore(data.edges_snapshot());
        let last = watch::Sender::new(data.marks.last);
        let recent = FrameCache::default();
        let common = Some(Vector::default());
        let expiry = limits.bounds.key_expiry_ms;
        let Watermarks { clock_ms, date_ms, .. } = data.marks;
        let clock = SteadyClock::resume(clock_ms, date_ms, expiry, sys::now());
        let state = State { data, arrivals, recent, numbering: 0, common, clock };
        let state = Mutex::new(state);
        let writer = Mutex::new(());
        let is_healthy = AtomicBool::new(true);
        Ok(Self {
            tables: Arc::new(tables),
            state,
            writer,
            last,
            is_healthy,
            watcher,
            limits,
            space,
            incarnations: None,
        })
    }

    /// Begins an incarnation of a single replica. Its files may be an old copy, and it has no peer
    /// that could report which sequence numbers are already used. Blocks.
    pub(crate) fn begin_incarnation(&mut self) -> Result<(), StoreError> {
        let mut incarnations = self.tables.read(read_incarnations)?;
        let count = CursorPosition::Vv(self.vector().0).count_entries();
        if incarnations.cluster().is_none() && count > 0 {
            incarnations.begin(NO_CLUSTER, 0, 0); // keeps the earlier cursors valid
        }
        let step = 1 + (sys::random_u64() >> 24); // leaves room for millions of starts
        incarnations.begin(NO_CLUSTER, count, incarnations.current().saturating_add(step));
        self.tables.write(Durability::Immediate, |disk| {
            Ok((disk.put_incarnations(&incarnations)?, true))
        })?;
        self.incarnations = Some(incarnations);
        Ok(())
    }

    pub(crate) fn lineage(&self) -> Option<Lineage> {
        self.incarnations.as_ref()?.lineage()
    }

    fn encode_cursor(&self, vector: Vector) -> Cursor {
        let incarnation = self.incarnations.as_ref().map_or(0, Incarnations::current);
        CursorData { cluster: NO_CLUSTER, incarnation, at: CursorPosition::Vv(vector.0) }.encode()
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        // Each change is complete before the lock is released, so a panic leaves it consistent.
        self.state.lock()
    }

    fn lock_writer(&self) -> MutexGuard<'_, ()> {
        self.writer.lock()
    }

    /// The current state, and the parameters for changes.
    fn batch_params(&self) -> (ReplicaData, BatchParams) {
        let wall_ms = millis(sys::wall());
        let now = sys::now();
        let mut state = self.lock_state();
        let state_ms = state.data.marks.clock_ms;
        let now_ms = state.clock.read(state_ms, wall_ms, now);
        let replicated = state.common.as_ref().map(|common| state.arrivals.position_for(common));
        let params = BatchParams {
            bounds: self.limits.bounds,
            absent: self.limits.absent,
            now_ms,
            date_ms: wall_ms,
            common: state.common.clone(),
            replicated_upto: replicated.map_or(u64::MAX, Option::unwrap_or_default),
            rules: Arc::clone(&self.limits.rules),
        };
        (state.data.clone(), params)
    }

    /// Executes `work` in one transaction, and returns the results once it is on disk. An error
    /// tells whether the write may have had an effect. Blocks.
    pub(crate) fn write(&self, work: Vec<Work>) -> Result<Vec<WorkResult>, WriteError> {
        let _guard = self.lock_writer();
        self.reopen_if_broken().map_err(WriteError::before_start)?;
        let (before, params) = self.batch_params();
        let mut draft = Draft::new(before.clone());
        let mut outcomes = Vec::with_capacity(work.len());
        let written = self.tables.write(Durability::Immediate, |disk| {
            for work in work {
                outcomes.push(match work {
                    Work::LocalChange(change) => {
                        WorkResult::Applied(draft.apply_local(disk, &params, *change)?)
                    }
                    Work::Remote(lines) => {
                        let mut result = Ok(());
                        for line in lines {
                            result = draft.apply_remote(disk, &params, line)?;
                            if result.is_err() {
                                break;
                            }
                        }
                        WorkResult::Remote(result)
                    }
                });
            }
            Ok(((), draft.finish(disk, &params, &before)?))
        });
        self.is_healthy.store(written.is_ok(), Ordering::Relaxed);
        let Err(source) = written else {
            self.publish(draft);
            return Ok(outcomes);
        };
        let now = self.reload_from_disk().ok();
        match WriteEffect::infer(&before.marks, &draft.data.marks, now.as_ref()) {
            WriteEffect::Applied => Ok(outcomes),
            effect => {
                Err(WriteError { source, is_without_effect: effect == WriteEffect::NotApplied })
            }
        }
    }

    /// Reopens the file if an error has occurred. The caller holds the writer lock.
    fn reopen_if_broken(&self) -> Result<(), StoreError> {
        if self.tables.is_broken() { self.reload_from_disk().map(drop) } else { Ok(()) }
    }

    /// Reopens the file, and returns its watermarks. If it differs from memory, memory is reloaded.
    fn reload_from_disk(&self) -> Result<Watermarks, StoreError> {
        self.tables.reopen()?;
        let (id, marks) = self.tables.read(rows::read_id_and_marks)?;
        let is_same = {
            let state = self.lock_state();
            state.data.id == id
                && state.data.marks == marks
                && is_numbering_valid(state.numbering, &state)
        };
        if !is_same {
            self.renumber(|| Ok(()))?;
        }
        Ok(marks)
    }

    /// Whether a restart after a crash would have to scan the whole file, or an error occurred.
    pub(crate) fn needs_checkpoint(&self) -> bool {
        self.tables.needs_checkpoint() || self.tables.is_broken()
    }

    /// Syncs the file so that a restart after a crash is quick. Blocks.
    pub(crate) fn checkpoint(&self) -> Result<(), StoreError> {
        let _guard = self.lock_writer();
        self.reopen_if_broken()?;
        let synced = self.tables.sync();
        self.is_healthy.store(synced.is_ok(), Ordering::Relaxed);
        synced
    }

    fn publish(&self, draft: Draft) {
        let Draft { data, appended, events } = draft;
        let last = data.marks.last;
        let position = data.marks.position;
        {
            let mut state = self.lock_state();
            for (index, source) in data.sources.iter().enumerate() {
                let index = u16::try_from(index).unwrap_or(u16::MAX);
                state.arrivals.add_replica(index, &source.id);
            }
            let mut frames = Vec::with_capacity(appended.len());
            for (source, what) in appended {
                state.arrivals.push(source);
                let entry =
                    Entry { seq: state.arrivals.last(), row: LogRow { by: String::new(), what } };
                let cursor = self.encode_cursor(state.arrivals.head());
                frames.push((entry.seq, build_frame(entry, cursor).to_bytes().into()));
            }
            state.recent.extend(frames);
            state.arrivals.truncate_front(data.marks.low_water);
            state.data = data;
        }
        if !events.is_empty() {
            self.watcher.on_events(events, position);
        }
        if *self.last.borrow() != last {
            self.last.send_replace(last);
        }
    }

    /// The id of this replica.
    pub(crate) fn id(&self) -> String {
        self.lock_state().data.id.clone()
    }

    /// Changes the id of this replica, because peers already have operations under the sequence
    /// numbers it would use next. Blocks.
    pub(crate) fn set_id(&self, id: &str) -> Result<(), StoreError> {
        let _guard = self.lock_writer();
        self.reopen_if_broken()?;
        self.tables.write(Durability::Immediate, |disk| Ok((disk.put_replica_id(id)?, true)))?;
        self.lock_state().data.id = id.to_owned();
        Ok(())
    }

    /// The format version that all replicas can read, and the version that the stored operations
    /// require.
    pub(crate) fn versions(&self) -> (u64, u64) {
        let marks = self.lock_state().data.marks;
        (marks.agreed_version, marks.required_version)
    }

    /// Records that all replicas can read `version`. Blocks.
    pub(crate) fn set_agreed_version(&self, version: u64) -> Result<(), StoreError> {
        let _guard = self.lock_writer();
        self.reopen_if_broken()?;
        let marks = Watermarks { agreed_version: version, ..self.lock_state().data.marks };
        self.tables.write(Durability::Immediate, |disk| Ok((disk.put_marks(marks)?, true)))?;
        self.lock_state().data.marks = marks;
        Ok(())
    }

    /// The current version vector.
    pub(crate) fn vector(&self) -> Vector {
        self.lock_state().arrivals.head()
    }

    /// The version vector at `seq`.
    pub(crate) fn vector_at(&self, seq: u64) -> Vector {
        self.lock_state().arrivals.vector_at(seq)
    }

    /// Records edge health states, in memory only: each replica receives heartbeats itself.
    pub(crate) fn record_edge_states(&self, states: Vec<EdgeRecord>) {
        let position = self.lock_state().data.marks.position;
        let recorded =
            |one: EdgeRecord| EdgeEvent::StateChanged { name: one.name, state: one.state };
        self.watcher.on_events(states.into_iter().map(recorded).collect(), position);
    }

    /// The current version vector, with a short hash of each replica's operations.
    pub(crate) fn chains(&self) -> Vec<(String, u64, String)> {
        let state = self.lock_state();
        let sources = state.data.sources.iter().filter(|source| source.n > 0);
        sources.map(|source| (source.id.clone(), source.n, source.chain.to_short_hex())).collect()
    }

    /// Sets the operations that all replicas have; `None` for a single replica.
    pub(crate) fn set_common_vector(&self, common: Option<Vector>) {
        self.lock_state().common = common;
    }

    /// The operations that a peer with this version vector is missing, in arrival order and up to
    /// `size` bytes, and whether that is all of them. `None` if some have been compacted. Blocks.
    pub(crate) fn read_missing(
        &self,
        peer_vector: &Vector,
        size: usize,
    ) -> Result<Option<(Vec<Bytes>, bool)>, StoreError> {
        let (position, last, counts, numbering) = {
            let state = self.lock_state();
            let counts: Vec<u64> =
                state.data.sources.iter().map(|source| peer_vector.get(&source.id)).collect();
            (
                state.arrivals.position_for(peer_vector),
                state.data.marks.last,
                counts,
                state.numbering,
            )
        };
        let Some(position) = position else { return Ok(None) };
        if position == last {
            return Ok(Some((Vec::new(), true)));
        }
        // Operations of a replica that was added meanwhile are treated as missing.
        let is_missing =
            |source: u16, n| counts.get(usize::from(source)).is_none_or(|count| *count < n);
        let ((entries, end), (_, marks)) = self.tables.read(|rows| {
            let page = rows::read_entries(rows, position, usize::MAX, size, is_missing)?;
            Ok((page, rows::read_id_and_marks(rows)?))
        })?;
        // Entries may have been removed meanwhile, and the file knows that before memory does.
        if position < marks.low_water || !is_numbering_valid(numbering, &self.lock_state()) {
            return Ok(Some((Vec::new(), false)));
        }
        Ok(Some((entries.into_iter().map(|(_, arrival)| arrival.line).collect(), end >= last)))
    }

    /// Writes a consistent copy of all rows to `out`. Blocks.
    pub fn write_copy(&self, out: impl Write) -> io::Result<()> {
        copy::write(&self.tables.snapshot().map_err(io::Error::other)?, out)
    }

    /// Installs another replica's verified copy, if it includes all local operations. Blocks.
    pub(crate) fn install_copy(&self, input: impl Read) -> Result<(), StoreError> {
        let _guard = self.lock_writer();
        self.reopen_if_broken()?;
        let (id, local) = {
            let state = self.lock_state();
            (state.data.id.clone(), state.arrivals.head())
        };
        self.renumber(|| {
            self.tables.replace(|transaction| {
                copy::install(transaction, input)?;
                let remote = rows::adopt_copy(transaction, &id).map_err(|_fault| {
                    io::Error::new(io::ErrorKind::InvalidData, "cannot read the copy")
                })?;
                if remote.covers(&local) {
                    return Ok(());
                }
                Err(io::Error::new(io::ErrorKind::InvalidData, "the copy lacks local operations"))
            })
        })
    }

    /// Merges the local state with another replica's verified copy. Afterwards the log is empty,
    /// and readers get a snapshot of the folded purges. Blocks.
    pub(crate) fn merge_copy(&self, input: impl Read) -> Result<(), StoreError> {
        let _guard = self.lock_writer();
        self.reopen_if_broken()?;
        let copied = Tables::open(&MemoryDisk::default(), Engine::Ap)?;
        copied.replace(|transaction| copy::install(transaction, input))?;
        let remote = copied.read(RemoteState::read)?;
        let (local, params) = self.batch_params();
        self.renumber(|| {
            self.tables.write(Durability::Immediate, |disk| {
                join::merge_states(disk, &params, local, remote)?;
                Ok(((), true))
            })
        })
    }

    /// Runs a change that renumbers entries, and then reloads everything.
    fn renumber(&self, change: impl FnOnce() -> Result<(), StoreError>) -> Result<(), StoreError> {
        let bump = || {
            let mut state = self.lock_state();
            state.numbering = state.numbering.wrapping_add(1);
        };
        let was_valid = self.numbering().is_multiple_of(2); // odd: the reload after an earlier change failed
        if was_valid {
            bump();
        }
        self.watcher.on_renumber(); // until memory is reloaded, no edge is considered up to date
        if let Err(error) = change() {
            if was_valid {
                bump(); // nothing changed
            }
            return Err(error);
        }
        let (data, arrivals) = self.tables.read(rows::load)?;
        let last = data.marks.last;
        let edges = data.edges_snapshot();
        {
            let mut state = self.lock_state();
            (state.data, state.arrivals, state.recent) = (data, arrivals, FrameCache::default());
            state.numbering = state.numbering.wrapping_add(1);
        }
        self.watcher.on_renumber();
        self.watcher.on_restore(edges);
        self.last.send_replace(last);
        Ok(())
    }

    /// The register, if it exists or has a tombstone.
    pub fn register(&self, key: &str) -> Option<Arc<Register>> {
        self.lock_state().data.registers.get(key).cloned()
    }

    /// All registers, including deleted ones.
    pub fn all_registers(&self) -> Registers {
        self.lock_state().data.registers.clone()
    }

    /// The existing registers.
    pub fn registers(&self) -> Vec<(String, Arc<Register>)> {
        let registers = self.all_registers();
        let existing = registers.iter().filter(|(_, one)| one.exists());
        existing.map(|(key, one)| (key.clone(), Arc::clone(one))).collect()
    }

    /// The log position of the last write to `register`; 0 if that has been compacted.
    pub fn revision(&self, register: &Register) -> u64 {
        let state = self.lock_state();
        let positions =
            register.siblings().iter().filter_map(|one| state.arrivals.position_of(&one.dot));
        positions.max().unwrap_or_default()
    }

    /// The value that edges use.
    pub fn effective_value(&self, key: &str, register: &Register) -> Option<Value> {
        effective_value(key, register, &self.limits.rules)
    }

    /// Registers with conflicting siblings.
    pub fn conflicts(&self) -> Vec<(String, Arc<Register>)> {
        let registers = self.all_registers();
        let conflicting = registers.iter().filter(|(_, one)| one.is_in_conflict());
        conflicting.map(|(key, one)| (key.clone(), Arc::clone(one))).collect()
    }

    /// Idempotency keys that were used with two different requests.
    pub fn mismatches(&self) -> Arc<Vec<Mismatch>> {
        Arc::clone(&self.lock_state().data.mismatches)
    }

    /// The log position of the purge `id`.
    pub(crate) async fn purge_position(&self, id: &str) -> Result<Option<u64>, OperationError> {
        if parse_key_part(id).is_some() {
            let tables = Arc::clone(&self.tables);
            let id = id.to_owned();
            let read = move || tables.read(|rows| rows::keyed_position(rows, &id));
            return map_read_error(sys::blocking(read).await);
        }
        let Some((n, disk_id)) = parse_plain_id(id) else { return Ok(None) };
        let state = self.lock_state();
        let source =
            state.data.sources.iter().find(|source| replica_disk_id(&source.id) == disk_id);
        Ok(source.and_then(|source| state.arrivals.position_of(&Dot { at: source.id.clone(), n })))
    }

    /// At most `max` entries after `after`.
    pub(crate) async fn entries(
        &self,
        after: u64,
        max: usize,
    ) -> Result<Vec<Entry>, OperationError> {
        let tables = Arc::clone(&self.tables);
        let numbering = self.numbering();
        let last = self.lock_state().data.marks.last;
        let read = move || {
            tables.read(|rows| rows::read_entries(rows, after, max, PAGE_BYTES, |_, _| true))
        };
        let (entries, _) = map_read_error(sys::blocking(read).await)?;
        let (low_water, registers, is_valid) = {
            let state = self.lock_state();
            let registers = state.data.registers.clone();
            (state.data.marks.low_water, registers, is_numbering_valid(numbering, &state))
        };
        // Checked after reading: entries may have been removed or renumbered meanwhile.
        if after < low_water || !is_valid {
            return Err(OperationError::Compacted { low_water });
        }
        check_page_start(after, entries.first().map(|(seq, _)| *seq), last)?;
        let entry = |(seq, arrival): (u64, LogEntry)| {
            let record = LogRecord::parse(&arrival.line);
            let record = record.map_err(|error| {
                tracing::error!(%error, seq, "cannot read the log");
                OperationError::Unreadable
            })?;
            let what = match record.what {
                Mutation::Purge(operation) if arrival.is_duplicate => {
                    EntryChange::RepeatedPurge(operation)
                }
                Mutation::Purge(operation) => EntryChange::Purge(operation),
                Mutation::Write { key, .. } if is_sent_to_edges(&key) => {
                    // The current value: edges do not need earlier ones.
                    let register = registers.get(&key);
                    let value =
                        register.and_then(|one| effective_value(&key, one, &self.limits.rules));
                    EntryChange::Config { key, value }
                }
                _ => EntryChange::Other,
            };
            Ok(Entry { seq, row: LogRow { by: record.by, what } })
        };
        entries.into_iter().map(entry).collect()
    }

    /// The cached frames of the entries after `after`.
    pub(crate) fn recent(&self, after: u64) -> RecentFrames {
        let state = self.lock_state();
        state.recent.frames_after(after, state.data.marks.last)
    }

    /// A snapshot in place of compacted entries, for a reader that has everything up to `after`.
    pub(crate) fn snapshot(&self, after: u64) -> Snapshot {
        let state = self.lock_state();
        let at = state.data.marks.low_water;
        let folded = Arc::clone(&state.data.folded);
        drop(state);
        Snapshot { at, items: folded.purged_after(after) }
    }

    /// The registers for edges, including deleted ones.
    pub(crate) fn sites(&self) -> Vec<(String, Option<Value>)> {
        let registers = self.all_registers();
        let sites = registers.iter().filter(|(key, _)| is_sent_to_edges(key));
        sites.map(|(key, one)| (key.clone(), self.effective_value(key, one))).collect()
    }

    /// Resolves a cursor to a local position. A cursor that names no known replica belongs to
    /// another cluster.
    pub fn cursor_state(&self, cursor: &Cursor) -> CursorState {
        let Some(CursorData { incarnation, at, .. }) = cursor.decode() else {
            return CursorState::Foreign;
        };
        if let Some(incarnations) = &self.incarnations {
            let last = CursorPosition::Vv(self.vector().0).count_entries();
            if !incarnations.has_entry(incarnation, at.count_entries(), last) {
                return CursorState::Foreign;
            }
        }
        let CursorPosition::Vv(vector) = at else { return CursorState::Foreign };
        let vector = Vector(vector);
        let state = self.lock_state();
        if !vector.0.is_empty() && !state.arrivals.has_any_replica(&vector) {
            return CursorState::Foreign;
        }
        // A reader that is missing compacted entries restarts at 0, and gets a snapshot.
        CursorState::Known(state.arrivals.position_for(&vector).unwrap_or_default())
    }

    /// The cursor of a reader that has everything up to entry `seq`. For a compacted entry it is
    /// the empty vector, which leads to a snapshot.
    pub fn cursor(&self, seq: u64) -> Cursor {
        let state = self.lock_state();
        let is_retained = seq >= state.data.marks.low_water;
        self.encode_cursor(if is_retained {
            state.arrivals.vector_at(seq)
        } else {
            Vector::default()
        })
    }

    /// The generation of the entry numbers. Changes whenever entries are renumbered.
    pub fn numbering(&self) -> u64 {
        self.lock_state().numbering
    }

    /// The current status.
    pub(crate) fn state(&self) -> StoreState {
        let marks = self.lock_state().data.marks;
        let is_healthy = self.is_healthy.load(Ordering::Relaxed) && !self.space.is_rejecting();
        StoreState { incarnation: 0, last: marks.last, low_water: marks.low_water, is_healthy }
    }

    /// Watches the number of the last entry.
    pub fn watch_last(&self) -> watch::Receiver<u64> {
        self.last.subscribe()
    }
}

/// Whether entry numbers read from disk are still valid.
fn is_numbering_valid(numbering: u64, state: &State) -> bool {
    numbering.is_multiple_of(2) && numbering == state.numbering
}

fn map_read_error<T>(
    read: Result<Result<T, StoreError>, tokio::task::JoinError>,
) -> Result<T, OperationError> {
    let log_error = |error: &dyn std::fmt::Display| {
        tracing::error!(%error, "cannot read the log");
        OperationError::Unreadable
    };
    read.map_err(|error| log_error(&error))?.map_err(|error| log_error(&error))
}

#[cfg(test)]
mod tests;
