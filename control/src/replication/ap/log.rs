//! The state of an AP replica, on disk and in memory: its operations in the order of arrival, and
//! everything derived from them.
//!
//! `exchange` deals with other replicas.
//!
//! # Invariants
//! - Memory is updated after the disk, and before requests are answered: later reads always see an
//!   acknowledged change.
//! - A cursor is a vector, so that it is valid on every replica, whatever its order.
//! - After an error of the disk the file is opened anew, which shows whether the write had an effect.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use meridian_control_node::sys;
use meridian_control_node::sys::millis;
use meridian_control_wire::cursor::{At, Cursor, Point};
use parking_lot::{Mutex, MutexGuard};
use redb::Durability;
use serde_json::Value;
use tokio::sync::watch;

use crate::error::StoreError;
use crate::replication::ap::arrivals::Arrivals;
use crate::replication::ap::draft::{Applied, Draft, Gap, LocalChange, Terms};
use crate::replication::ap::join::{self, Copied};
use crate::replication::ap::merge::{Rules, counting};
use crate::replication::ap::operation::{Done, Logged, key_in, place_in};
use crate::replication::ap::registers::Registers;
use crate::replication::ap::rows::{self, Arrival, Known, Mismatch};
use crate::replication::ap::siblings::Register;
use crate::replication::ap::vector::{Dot, Vector, life_of};
use crate::replication::command::{Bounds, EdgeRecord};
use crate::replication::disk::room::Room;
use crate::replication::disk::unwritten::{Effect, Unwritten};
use crate::replication::disk::{Disk, Memory};
use crate::replication::edge_observer::{EdgeEvent, EdgeWatcher};
use crate::replication::log_extent::Extent;
use crate::replication::machine::copy;
use crate::replication::machine::engine::Engine;
use crate::replication::machine::frame_of;
use crate::replication::machine::marks::Marks;
use crate::replication::machine::recent::Recent;
use crate::replication::machine::tables::Tables;
use crate::replication::steady_clock::SteadyClock;
use crate::replication::store::{
    CursorState, Denied, Entry, Recent as RecentFrames, Row, Snapshot, StoreState, What, is_site,
};

/// Byte limit of one read.
const PAGE_BYTES: usize = 2 << 20;

/// Limits of the log, and merge rules.
#[derive(Debug, Clone)]
pub(crate) struct Limits {
    pub(crate) bounds: Bounds,
    /// Kept beyond `bounds` for an absent replica.
    pub(crate) absent: Extent,
    pub(crate) rules: Arc<Rules>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Log {
    tables: Arc<Tables>,
    state: Mutex<State>,
    /// Allows one writer at a time.
    writer: Mutex<()>,
    last: watch::Sender<u64>,
    sound: AtomicBool,
    watcher: Arc<dyn EdgeWatcher>,
    limits: Limits,
    pub(crate) room: Room,
}

#[derive(Debug)]
struct State {
    known: Known,
    arrivals: Arrivals,
    recent: Recent,
    /// Changes when a copy replaces all entries, and again when memory has followed. While it is
    /// odd, disk and memory differ.
    numbering: u64,
    /// What all replicas have; `None` for a single one.
    common: Option<Vector>,
    clock: SteadyClock,
}

/// Work that shares a write.
#[derive(Debug)]
pub(crate) enum Work {
    /// A change requested from this replica.
    LocalChange(Box<LocalChange>),
    /// Operations of another replica, in its order.
    News(Vec<Bytes>),
}

/// The result.
#[derive(Debug)]
pub(crate) enum Outcome {
    Applied(Applied),
    /// All are known now, or only those before the first gap.
    Taken(Result<(), Gap>),
}

impl Log {
    /// Opens or creates the log of an `engine` on `disk`, and reports the edges to `watcher`. A
    /// disk without an id, or with that of another replica, gets `id`. Blocks.
    pub(crate) fn open(
        disk: &dyn Disk,
        engine: Engine,
        id: &str,
        belongs: impl Fn(&str) -> bool,
        limits: Limits,
        watcher: Arc<dyn EdgeWatcher>,
    ) -> Result<Self, StoreError> {
        let (tables, room) = (Tables::open(disk, engine)?, Room::of(disk));
        let (mut known, arrivals) = tables.reading(rows::read)?;
        if !belongs(&known.id) {
            tables.write(Durability::Immediate, |disk| Ok((disk.put_self(id)?, true)))?;
            known.id = id.to_owned();
        }
        watcher.restored(known.edges_saved());
        let (last, recent) = (watch::Sender::new(known.marks.last), Recent::default());
        let common = Some(Vector::default());
        let expiry = limits.bounds.key_expiry_ms;
        let Marks { clock_ms, date_ms, .. } = known.marks;
        let clock = SteadyClock::after(clock_ms, date_ms, expiry, sys::now());
        let state = State { known, arrivals, recent, numbering: 0, common, clock };
        let state = Mutex::new(state);
        let (writer, sound) = (Mutex::new(()), AtomicBool::new(true));
        Ok(Self { tables: Arc::new(tables), state, writer, last, sound, watcher, limits, room })
    }

    fn state_of(&self) -> MutexGuard<'_, State> {
        // Each change is complete before the lock is released, so a panic leaves it consistent.
        self.state.lock()
    }

    fn one_at_a_time(&self) -> MutexGuard<'_, ()> {
        self.writer.lock()
    }

    /// The current state, and the parameters for changes.
    fn terms(&self) -> (Known, Terms) {
        let (wall_ms, now) = (millis(sys::wall()), sys::now());
        let mut state = self.state_of();
        let known_ms = state.known.marks.clock_ms;
        let now_ms = state.clock.read(known_ms, wall_ms, now);
        let shared = state.common.as_ref().map(|common| state.arrivals.place(common));
        let terms = Terms {
            bounds: self.limits.bounds,
            absent: self.limits.absent,
            now_ms,
            date_ms: wall_ms,
            common: state.common.clone(),
            shared: shared.map_or(u64::MAX, Option::unwrap_or_default),
            rules: Arc::clone(&self.limits.rules),
        };
        (state.known.clone(), terms)
    }

    /// Executes `work` in one write, and returns the results. It is on disk when this returns, or the
    /// error tells whether it had an effect. Blocks.
    pub(crate) fn write(&self, work: Vec<Work>) -> Result<Vec<Outcome>, Unwritten> {
        let _one = self.one_at_a_time();
        self.heal().map_err(Unwritten::at_all)?;
        let (before, terms) = self.terms();
        let mut draft = Draft::of(before.clone());
        let mut outcomes = Vec::with_capacity(work.len());
        let written = self.tables.write(Durability::Immediate, |disk| {
            for work in work {
                outcomes.push(match work {
                    Work::LocalChange(wish) => Outcome::Applied(draft.accept(disk, &terms, *wish)?),
                    Work::News(lines) => {
                        let mut taken = Ok(());
                        for line in lines {
                            taken = draft.take_over(disk, &terms, line)?;
                            if taken.is_err() {
                                break;
                            }
                        }
                        Outcome::Taken(taken)
                    }
                });
            }
            Ok(((), draft.finish(disk, &terms, &before)?))
        });
        self.sound.store(written.is_ok(), Ordering::Relaxed);
        let Err(source) = written else {
            self.publish(draft);
            return Ok(outcomes);
        };
        let now = self.follow_disk().ok();
        match Effect::of(&before.marks, &draft.known.marks, now.as_ref()) {
            Effect::Everything => Ok(outcomes),
            effect => Err(Unwritten { source, is_without_effect: effect == Effect::Nothing }),
        }
    }

    /// Opens the file anew if an error has occurred. The caller is the only writer.
    fn heal(&self) -> Result<(), StoreError> {
        if self.tables.is_broken() { self.follow_disk().map(drop) } else { Ok(()) }
    }

    /// Opens the file anew, and returns its positions. If it does not hold what memory does, memory
    /// follows.
    fn follow_disk(&self) -> Result<Marks, StoreError> {
        self.tables.reopen()?;
        let (id, marks) = self.tables.reading(rows::head)?;
        let is_same = {
            let state = self.state_of();
            state.known.id == id && state.known.marks == marks && holds(state.numbering, &state)
        };
        if !is_same {
            self.renumber(|| Ok(()))?;
        }
        Ok(marks)
    }

    /// Whether the next start after a crash would have to read the whole file, or an error occurred.
    pub(crate) fn is_unsettled(&self) -> bool {
        self.tables.is_unsettled() || self.tables.is_broken()
    }

    /// Changes that. Blocks.
    pub(crate) fn settle(&self) -> Result<(), StoreError> {
        let _one = self.one_at_a_time();
        self.heal()?;
        let synced = self.tables.sync();
        self.sound.store(synced.is_ok(), Ordering::Relaxed);
        synced
    }

    fn publish(&self, draft: Draft) {
        let Draft { known, arrived, events } = draft;
        let (last, position) = (known.marks.last, known.marks.position);
        {
            let mut state = self.state_of();
            for (number, source) in known.sources.iter().enumerate() {
                let number = u16::try_from(number).unwrap_or(u16::MAX);
                state.arrivals.introduce(number, &source.id);
            }
            let mut frames = Vec::with_capacity(arrived.len());
            for (source, what) in arrived {
                state.arrivals.arrive(source);
                let entry =
                    Entry { seq: state.arrivals.last(), row: Row { by: String::new(), what } };
                let cursor = cursor_of(state.arrivals.head());
                frames.push((entry.seq, frame_of(entry, cursor).to_bytes().into()));
            }
            state.recent.extend(frames);
            state.arrivals.forget(known.marks.low_water);
            state.known = known;
        }
        if !events.is_empty() {
            self.watcher.happened(events, position);
        }
        if *self.last.borrow() != last {
            self.last.send_replace(last);
        }
    }

    /// The id of this replica.
    pub(crate) fn id(&self) -> String {
        self.state_of().known.id.clone()
    }

    /// Changes the id of this replica, because others use its old dots. Blocks.
    pub(crate) fn rename(&self, id: &str) -> Result<(), StoreError> {
        let _one = self.one_at_a_time();
        self.heal()?;
        self.tables.write(Durability::Immediate, |disk| Ok((disk.put_self(id)?, true)))?;
        self.state_of().known.id = id.to_owned();
        Ok(())
    }

    /// The version that all replicas read, and the one that the operations need.
    pub(crate) fn versions(&self) -> (u64, u64) {
        let marks = self.state_of().known.marks;
        (marks.agreed, marks.needed)
    }

    /// Records that all replicas read `version`. Blocks.
    pub(crate) fn agree(&self, version: u64) -> Result<(), StoreError> {
        let _one = self.one_at_a_time();
        self.heal()?;
        let marks = Marks { agreed: version, ..self.state_of().known.marks };
        self.tables.write(Durability::Immediate, |disk| Ok((disk.mark(marks)?, true)))?;
        self.state_of().known.marks = marks;
        Ok(())
    }

    /// The current knowledge.
    pub(crate) fn vector(&self) -> Vector {
        self.state_of().arrivals.head()
    }

    /// The version vector at `seq`.
    pub(crate) fn vector_at(&self, seq: u64) -> Vector {
        self.state_of().arrivals.at(seq)
    }

    /// Records states of edges, only in memory: each replica receives heartbeats itself.
    pub(crate) fn record(&self, states: Vec<EdgeRecord>) {
        let position = self.state_of().known.marks.position;
        let recorded = |one: EdgeRecord| EdgeEvent::Recorded { name: one.name, state: one.state };
        self.watcher.happened(states.into_iter().map(recorded).collect(), position);
    }

    /// The current knowledge, with a short hash of each replica's operations.
    pub(crate) fn chains(&self) -> Vec<(String, u64, String)> {
        let state = self.state_of();
        let sources = state.known.sources.iter().filter(|source| source.n > 0);
        sources.map(|source| (source.id.clone(), source.n, source.chain.short())).collect()
    }

    /// Sets what all replicas have; `None` for a single one.
    pub(crate) fn share(&self, common: Option<Vector>) {
        self.state_of().common = common;
    }

    /// The operations that `theirs` lacks, in the order of arrival: at most `size` bytes, and
    /// whether that is everything. `None` if some have left the log. Blocks.
    pub(crate) fn lacking(
        &self,
        theirs: &Vector,
        size: usize,
    ) -> Result<Option<(Vec<Bytes>, bool)>, StoreError> {
        let (place, last, counts, numbering) = {
            let state = self.state_of();
            let counts: Vec<u64> =
                state.known.sources.iter().map(|source| theirs.of(&source.id)).collect();
            (state.arrivals.place(theirs), state.known.marks.last, counts, state.numbering)
        };
        let Some(place) = place else { return Ok(None) };
        if place == last {
            return Ok(Some((Vec::new(), true)));
        }
        // Operations of a replica that became known meanwhile count as missing.
        let lacks = |source: u16, n| counts.get(usize::from(source)).is_none_or(|has| *has < n);
        let (entries, end) =
            self.tables.reading(|rows| rows::entries(rows, place, usize::MAX, size, lacks))?;
        // Checked after reading: entries may have been removed meanwhile.
        let state = self.state_of();
        if place < state.known.marks.low_water || !holds(numbering, &state) {
            return Ok(Some((Vec::new(), false)));
        }
        drop(state);
        Ok(Some((entries.into_iter().map(|(_, arrival)| arrival.line).collect(), end >= last)))
    }

    /// Writes a consistent copy of all rows to `out`. Blocks.
    pub(crate) fn copy(&self, out: impl Write) -> io::Result<()> {
        copy::write(&self.tables.view().map_err(io::Error::other)?, out)
    }

    /// Installs another replica's verified copy, if it includes everything known here. Blocks.
    pub(crate) fn install(&self, input: impl Read) -> Result<(), StoreError> {
        let _one = self.one_at_a_time();
        self.heal()?;
        let (id, here) = {
            let state = self.state_of();
            (state.known.id.clone(), state.arrivals.head())
        };
        self.renumber(|| {
            self.tables.replace(|transaction| {
                copy::install(transaction, input)?;
                let there = rows::adopt(transaction, &id).map_err(|_fault| {
                    io::Error::new(io::ErrorKind::InvalidData, "cannot read the copy")
                })?;
                if there.covers(&here) {
                    return Ok(());
                }
                Err(io::Error::new(io::ErrorKind::InvalidData, "the copy lacks local operations"))
            })
        })
    }

    /// Joins the local state with another replica's verified copy. Afterwards the log is empty:
    /// readers get the folded state. Blocks.
    pub(crate) fn join(&self, input: impl Read) -> Result<(), StoreError> {
        let _one = self.one_at_a_time();
        self.heal()?;
        let copied = Tables::open(&Memory::default(), Engine::Ap)?;
        copied.replace(|transaction| copy::install(transaction, input))?;
        let there = copied.reading(Copied::read)?;
        let (here, terms) = self.terms();
        self.renumber(|| {
            self.tables.write(Durability::Immediate, |disk| {
                join::join(disk, &terms, here, there)?;
                Ok(((), true))
            })
        })
    }

    /// Runs a change that renumbers entries, and then reloads everything.
    fn renumber(&self, change: impl FnOnce() -> Result<(), StoreError>) -> Result<(), StoreError> {
        let turn = || {
            let mut state = self.state_of();
            state.numbering = state.numbering.wrapping_add(1);
        };
        let held = self.numbering().is_multiple_of(2); // else an earlier change could not be read
        if held {
            turn();
        }
        self.watcher.renumbered(); // until memory has followed, no edge counts as up to date
        if let Err(error) = change() {
            if held {
                turn(); // nothing changed
            }
            return Err(error);
        }
        let (known, arrivals) = self.tables.reading(rows::read)?;
        let (last, edges) = (known.marks.last, known.edges_saved());
        {
            let mut state = self.state_of();
            (state.known, state.arrivals, state.recent) = (known, arrivals, Recent::default());
            state.numbering = state.numbering.wrapping_add(1);
        }
        self.watcher.renumbered();
        self.watcher.restored(edges);
        self.last.send_replace(last);
        Ok(())
    }

    /// The register, if it is known.
    pub(crate) fn register(&self, key: &str) -> Option<Arc<Register>> {
        self.state_of().known.registers.get(key).cloned()
    }

    /// All registers, including deleted ones.
    pub(crate) fn all_registers(&self) -> Registers {
        self.state_of().known.registers.clone()
    }

    /// The existing registers.
    pub(crate) fn registers(&self) -> Vec<(String, Arc<Register>)> {
        let registers = self.all_registers();
        let there = registers.iter().filter(|(_, one)| one.is_there());
        there.map(|(key, one)| (key.clone(), Arc::clone(one))).collect()
    }

    /// The entry of its last change; 0 if that has left the log.
    pub(crate) fn revision(&self, register: &Register) -> u64 {
        let state = self.state_of();
        let places = register.siblings().iter().filter_map(|one| state.arrivals.place_of(&one.dot));
        places.max().unwrap_or_default()
    }

    /// The value that edges use.
    pub(crate) fn counting(&self, key: &str, register: &Register) -> Option<Value> {
        counting(key, register, &self.limits.rules)
    }

    /// Registers with conflicting siblings.
    pub(crate) fn conflicts(&self) -> Vec<(String, Arc<Register>)> {
        let registers = self.all_registers();
        let differ = registers.iter().filter(|(_, one)| one.is_in_conflict());
        differ.map(|(key, one)| (key.clone(), Arc::clone(one))).collect()
    }

    /// Keys that were used with two requests.
    pub(crate) fn mismatches(&self) -> Arc<Vec<Mismatch>> {
        Arc::clone(&self.state_of().known.mismatches)
    }

    /// The log position of the purge `id`.
    pub(crate) async fn place_of(&self, id: &str) -> Result<Option<u64>, Denied> {
        if key_in(id).is_some() {
            let (tables, id) = (Arc::clone(&self.tables), id.to_owned());
            let read = move || tables.reading(|rows| rows::keyed(rows, &id));
            return unreadable(sys::blocking(read).await);
        }
        let Some((n, life)) = place_in(id) else { return Ok(None) };
        let state = self.state_of();
        let source = state.known.sources.iter().find(|source| life_of(&source.id) == life);
        Ok(source.and_then(|source| state.arrivals.place_of(&Dot { at: source.id.clone(), n })))
    }

    /// At most `most` entries after `after`.
    pub(crate) async fn entries(&self, after: u64, most: usize) -> Result<Vec<Entry>, Denied> {
        let (tables, numbering) = (Arc::clone(&self.tables), self.numbering());
        let read = move || {
            tables.reading(|rows| rows::entries(rows, after, most, PAGE_BYTES, |_, _| true))
        };
        let (entries, _) = unreadable(sys::blocking(read).await)?;
        let (low_water, registers, holds) = {
            let state = self.state_of();
            let registers = state.known.registers.clone();
            (state.known.marks.low_water, registers, holds(numbering, &state))
        };
        // Checked after reading: entries may have been removed or renumbered meanwhile.
        if after < low_water || !holds {
            return Err(Denied::Compacted { low_water });
        }
        let entry = |(seq, arrival): (u64, Arrival)| {
            let logged = Logged::read(&arrival.line);
            let logged = logged.map_err(|error| {
                tracing::error!(%error, seq, "cannot read the log");
                Denied::Unreadable
            })?;
            let what = match logged.what {
                Done::Purge(operation) if !arrival.again => What::Purge(operation),
                Done::Write { key, .. } if is_site(&key) => {
                    // The current value: edges do not need earlier ones.
                    let register = registers.get(&key);
                    let value = register.and_then(|one| counting(&key, one, &self.limits.rules));
                    What::Config { key, value }
                }
                _ => What::Other,
            };
            Ok(Entry { seq, row: Row { by: logged.by, what } })
        };
        entries.into_iter().map(entry).collect()
    }

    /// Frames after `after`.
    pub(crate) fn recent(&self, after: u64) -> RecentFrames {
        let state = self.state_of();
        state.recent.after(after, state.known.marks.last)
    }

    /// Replaces removed entries, for a reader that knows everything up to `after`.
    pub(crate) fn snapshot(&self, after: u64) -> Snapshot {
        let state = self.state_of();
        let (at, folded) = (state.known.marks.low_water, Arc::clone(&state.known.folded));
        drop(state);
        Snapshot { at, items: folded.after(after) }
    }

    /// The registers for edges, including deleted ones.
    pub(crate) fn sites(&self) -> Vec<(String, Option<Value>)> {
        let registers = self.all_registers();
        let sites = registers.iter().filter(|(key, _)| is_site(key));
        sites.map(|(key, one)| (key.clone(), self.counting(key, one))).collect()
    }

    /// Judges a cursor. If it names no known replica, it belongs to another cluster.
    pub(crate) fn cursor_state(&self, cursor: &Cursor) -> CursorState {
        let Some(Point { at: At::Vv(known), .. }) = cursor.point() else {
            return CursorState::Foreign;
        };
        let (known, state) = (Vector(known), self.state_of());
        if !known.0.is_empty() && !state.arrivals.knows_any(&known) {
            return CursorState::Foreign;
        }
        // A reader that lacks removed entries gets the folded state, from the beginning.
        CursorState::Known(state.arrivals.place(&known).unwrap_or_default())
    }

    /// The knowledge of a reader that has everything up to an entry. For a forgotten entry the
    /// cursor is empty, which leads to the folded state.
    pub(crate) fn cursor(&self, seq: u64) -> Cursor {
        let state = self.state_of();
        let is_there = seq >= state.known.marks.low_water;
        cursor_of(if is_there { state.arrivals.at(seq) } else { Vector::default() })
    }

    /// How many times entries were renumbered.
    pub(crate) fn numbering(&self) -> u64 {
        self.state_of().numbering
    }

    /// The current status.
    pub(crate) fn state(&self) -> StoreState {
        let marks = self.state_of().known.marks;
        let sound = self.sound.load(Ordering::Relaxed) && !self.room.is_refusing();
        StoreState { incarnation: 0, last: marks.last, low_water: marks.low_water, sound }
    }

    /// Watches the number of the last entry.
    pub(crate) fn last(&self) -> watch::Receiver<u64> {
        self.last.subscribe()
    }
}

/// Whether entry numbers read from disk are still valid.
fn holds(numbering: u64, state: &State) -> bool {
    numbering.is_multiple_of(2) && numbering == state.numbering
}

/// A vector identifies its log by itself.
fn cursor_of(known: Vector) -> Cursor {
    Point { cluster: [0; 16], incarnation: 0, at: At::Vv(known.0) }.cursor()
}

fn unreadable<T>(read: Result<Result<T, StoreError>, tokio::task::JoinError>) -> Result<T, Denied> {
    let broke = |error: &dyn std::fmt::Display| {
        tracing::error!(%error, "cannot read the log");
        Denied::Unreadable
    };
    read.map_err(|error| broke(&error))?.map_err(|error| broke(&error))
}
