//! Applies the Raft log to the state machine, and makes and installs snapshots.
//!
//! # Invariants
//! - The last applied index and the members are stored together with the changed rows. After a
//!   crash the machine is in the state after some entry, and the log replays the rest.
//! - Effects of an entry are on disk before the log may drop it.
//! - A snapshot file gets its name when it is completely on disk. It is installed in one
//!   transaction, after its checksum was verified.
//! - While the disk is full, work is repeated until there is room: openraft would stop for good at
//!   an error. What the machine loses with an error is applied again from the log.

use std::fs;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::{FutureExt, Stream, StreamExt};
use meridian_control_node::sys;
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::errors::Fatal;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, RaftState};
use parking_lot::{Mutex, MutexGuard};
use redb::Durability;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::error::StoreError;
use crate::replication::command::{Batch, Outcome};
use crate::replication::disk::room::{Room, is_passing};
use crate::replication::machine::Machine;
use crate::replication::machine::tables::Notes;
use crate::replication::raft::log::Entries;
use crate::replication::raft::snapshot::SnapshotFile;
use crate::replication::raft::types::TypeConfig;

/// openraft with this state machine.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// Reads from the state of openraft. Unlike `Raft::with_raft_state` and `Raft::is_initialized`, it
/// logs no error if the caller is cancelled.
pub(crate) async fn read_raft_state<V: Send + 'static>(
    raft: &Raft,
    read: impl FnOnce(&RaftState<TypeConfig>) -> V + Send + 'static,
) -> Result<V, Fatal<TypeConfig>> {
    let (sender, receiver) = oneshot::channel();
    raft.external_request(move |state| drop(sender.send(read(state)))).await?;
    receiver.await.map_err(|_closed| Fatal::Stopped)
}

/// Whether this replica has voted or has a log, as `Raft::is_initialized` reports it.
pub(crate) async fn is_initialized(raft: &Raft) -> Result<bool, Fatal<TypeConfig>> {
    read_raft_state(raft, |state| {
        state.log_ids.last().is_some() || state.vote_ref().leader_id.term != 0
    })
    .await
}

type LogId = LogIdOf<TypeConfig>;
type Membership = StoredMembershipOf<TypeConfig>;
type Meta = SnapshotMetaOf<TypeConfig>;

/// Limit of entries in one transaction.
const AT_ONCE: usize = 64;

/// Entries between two syncs, which limits the replay after a restart.
const SYNC_AFTER: usize = 4_096;

/// Up to this many commands are applied on the async thread, as each takes about ten microseconds.
const QUICK: usize = 8;

/// Name of the snapshot file.
const SNAPSHOT: &str = "snapshot";

/// Name of the note with the last applied index.
const APPLIED: &str = "applied";

/// Position of the state machine.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Applied {
    last: Option<LogId>,
    membership: Membership,
}

impl Applied {
    fn meta(&self) -> Meta {
        Meta { last_log_id: self.last, last_membership: self.membership.clone() }
    }

    /// The index of the next entry.
    fn next(&self) -> u64 {
        self.last.map_or(0, |last| last.index.saturating_add(1))
    }

    /// Moves on by `step`, and returns its batch.
    fn follow(&mut self, step: Step) -> Option<Batch> {
        self.last = Some(step.id);
        if let Some(membership) = step.membership {
            self.membership = membership;
        }
        step.batch
    }

    fn notes(&self) -> io::Result<Notes> {
        Ok(vec![(APPLIED.to_owned(), serde_json::to_vec(self)?)])
    }
}

/// The state machine and its latest snapshot. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct StateMachine(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    machine: Arc<Machine>,
    log: Entries,
    room: Room,
    folder: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    applied: Applied,
    /// Entries since the last sync.
    unsynced: usize,
    snapshot: Option<(Meta, SnapshotFile)>,
}

fn failed(error: StoreError) -> io::Error {
    io::Error::other(error)
}

impl StateMachine {
    /// Opens the machine, which follows `log`, with its snapshots in `folder`. Blocks.
    pub(crate) fn open(
        machine: Arc<Machine>,
        log: Entries,
        room: Room,
        folder: &Path,
    ) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        let applied = match machine.note(APPLIED) {
            Some(bytes) => serde_json::from_slice(&bytes)?,
            None => Applied::default(),
        };
        let state = State { applied, unsynced: 0, snapshot: None };
        let folder = folder.to_owned();
        let shared = Shared { machine, log, room, folder, state: Mutex::new(state) };
        let found = shared.found()?;
        shared.state().snapshot = found;
        Ok(Self(Arc::new(shared)))
    }

    /// Runs `work` on another thread, again and again as long as the disk is full.
    async fn patiently<T: Send + 'static>(
        &self,
        work: impl Fn(&Shared) -> io::Result<T> + Clone + Send + 'static,
    ) -> io::Result<T> {
        loop {
            let (shared, work) = (Arc::clone(&self.0), work.clone());
            let done = blocking(move || {
                shared.restore()?;
                work(&shared)
            });
            match done.await {
                Err(error) if self.0.room.repeats(&error, sys::now()) => self.0.room.wait().await,
                done => return done,
            }
        }
    }
}

impl StateMachine {
    /// The last entry that it has applied, or that a newer snapshot includes.
    pub(crate) fn last(&self) -> Option<LogId> {
        let state = self.0.state();
        let snapshot = state.snapshot.as_ref().and_then(|(meta, _)| meta.last_log_id);
        state.applied.last.max(snapshot)
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        // Each change is complete before the lock is released, so a panic leaves it consistent.
        self.state.lock()
    }

    fn path(&self) -> PathBuf {
        self.folder.join(SNAPSHOT)
    }

    /// The snapshot of an earlier run, if it is valid.
    fn found(&self) -> io::Result<Option<(Meta, SnapshotFile)>> {
        let path = self.path();
        if !path.try_exists()? {
            return Ok(None);
        }
        let file = SnapshotFile::open(&path)?;
        match Machine::check(file.reader()) {
            Ok(notes) => Ok(applied_of(&notes)?.map(|applied| (applied.meta(), file))),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                let kept = self.put_aside()?;
                tracing::error!(
                    file = %path.display(), %error, kept = %kept.display(),
                    "cannot read a snapshot; kept it under another name"
                );
                Ok(None)
            }
            Err(error) => {
                // A new one is made on demand, as the machine has all rows.
                tracing::warn!(file = %path.display(), %error, "ignoring a damaged snapshot");
                fs::remove_file(&path)?;
                Ok(None)
            }
        }
    }

    /// Renames the snapshot, so that the next one does not replace it. Returns its new path.
    fn put_aside(&self) -> io::Result<PathBuf> {
        let mut number = 1_u32;
        loop {
            let path = self.folder.join(format!("{SNAPSHOT}.unread-{number}"));
            if !path.try_exists()? {
                fs::rename(self.path(), &path)?;
                return Ok(path);
            }
            number = number.saturating_add(1);
        }
    }

    /// Whether applying `run` needs no disk access and is quicker than switching threads.
    fn is_quick(&self, run: &[Applying]) -> bool {
        let orders = run.iter().filter_map(|(step, _)| step.batch.as_ref());
        let orders: usize = orders.map(|batch| batch.orders.len()).sum();
        let synced = self.state().unsynced + run.len() >= SYNC_AFTER;
        orders <= QUICK && !synced && self.machine.is_idle()
    }

    /// Applies `batches` in one transaction, after `entries` of the log. Then the position is
    /// `after`.
    fn apply(
        &self,
        batches: Vec<Batch>,
        entries: usize,
        after: Applied,
    ) -> io::Result<Vec<Vec<Outcome>>> {
        let unsynced = self.state().unsynced.saturating_add(entries);
        let synced = unsynced >= SYNC_AFTER && !self.room.is_full(sys::now());
        let durability = if synced { Durability::Immediate } else { Durability::None };
        let outcomes = self.machine.apply(batches, &after.notes()?, durability).map_err(failed)?;
        let mut state = self.state();
        (state.applied, state.unsynced) = (after, if synced { 0 } else { unsynced });
        Ok(outcomes)
    }

    /// Applies the entries of the log from `first` on, after which the position is `after`. An
    /// earlier try failed.
    fn apply_logged(&self, first: u64, after: &Applied) -> io::Result<Vec<Vec<Outcome>>> {
        if noted(&self.machine)?.next() >= after.next() {
            self.state().applied = after.clone();
            return Ok(Vec::new()); // it had succeeded, and the results are lost
        }
        let steps = self.steps(first, after.next())?;
        let entries = steps.len();
        self.apply(
            steps.into_iter().filter_map(|step| step.batch).collect(),
            entries,
            after.clone(),
        )
    }

    /// The entries from `first` to before `end`.
    fn steps(&self, first: u64, end: u64) -> io::Result<Vec<Step>> {
        let entries = self.log.read(first, end)?;
        if u64::try_from(entries.len()).ok() != end.checked_sub(first) {
            let text = format!("the log lacks entries from {first} to {end}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(entries.into_iter().map(Step::of).collect())
    }

    /// After an error of the machine's disk, applies again what it has lost since its last sync.
    fn restore(&self) -> io::Result<()> {
        if !self.machine.is_broken() {
            return Ok(());
        }
        self.machine.restore(|on_disk, last| {
            let mut at = applied_of(on_disk)?.unwrap_or_default();
            let end = applied_of(last)?.unwrap_or_default().next();
            tracing::info!(from = at.next(), end, "applying entries again after a disk error");
            let firsts = (at.next()..end).step_by(AT_ONCE);
            Ok(firsts.map(move |first| {
                let most = u64::try_from(AT_ONCE).unwrap_or(u64::MAX);
                let steps = self.steps(first, first.saturating_add(most).min(end))?;
                let batches = steps.into_iter().filter_map(|step| at.follow(step)).collect();
                Ok((batches, at.notes()?))
            }))
        })
    }

    /// Makes a snapshot of the current state. Blocks.
    fn build(&self) -> io::Result<(Meta, SnapshotFile)> {
        self.machine.sync().map_err(failed)?; // the log may drop the entries that the snapshot covers
        let file = SnapshotFile::create(&self.folder, "building")?;
        let built = self.fill(&file);
        if built.is_err() {
            drop(fs::remove_file(file.path())); // it takes the room that others wait for
        }
        built
    }

    /// Writes the current state to `file`.
    fn fill(&self, file: &SnapshotFile) -> io::Result<(Meta, SnapshotFile)> {
        let mut out = BufWriter::with_capacity(256 << 10, file.writer());
        let notes = self.machine.copy(&mut out)?;
        out.flush()?;
        drop(out);
        let applied = applied_of(&notes)?.unwrap_or_default();
        let file = self.named(file)?;
        Ok(self.kept(applied.meta(), file))
    }

    /// Gives `file` the name of the snapshot, after syncing it.
    fn named(&self, file: &SnapshotFile) -> io::Result<SnapshotFile> {
        file.sync()?;
        let path = self.path();
        fs::rename(file.path(), &path)?;
        fs::File::open(&self.folder)?.sync_all()?;
        SnapshotFile::open(&path)
    }

    fn kept(&self, meta: Meta, file: SnapshotFile) -> (Meta, SnapshotFile) {
        self.state().snapshot = Some((meta.clone(), file.clone()));
        (meta, file)
    }

    /// Verifies `file`, and gives it the name of the snapshot. Blocks.
    fn checked(&self, file: &SnapshotFile) -> io::Result<(Applied, SnapshotFile)> {
        let notes = Machine::check(file.reader())?;
        let applied = applied_of(&notes)?.unwrap_or_default();
        // Named before installing: a crash in between repeats the installation.
        let kept = if file.path() == self.path() { file.clone() } else { self.named(file)? };
        Ok((applied, kept))
    }

    /// Installs a verified snapshot. Blocks.
    fn install(&self, applied: &Applied, kept: &SnapshotFile) -> io::Result<()> {
        self.machine.install(kept.reader()).map_err(failed)?;
        let mut state = self.state();
        state.snapshot = Some((applied.meta(), kept.clone()));
        (state.applied, state.unsynced) = (applied.clone(), 0);
        Ok(())
    }
}

fn applied_of(notes: &[(String, Vec<u8>)]) -> io::Result<Option<Applied>> {
    let note = notes.iter().find(|(name, _)| name == APPLIED);
    Ok(note.map(|(_, bytes)| serde_json::from_slice(bytes)).transpose()?)
}

/// The position of the machine.
fn noted(machine: &Machine) -> io::Result<Applied> {
    let note = machine.note(APPLIED);
    Ok(note.map(|note| serde_json::from_slice(&note)).transpose()?.unwrap_or_default())
}

/// An entry, and who waits for its result.
type Applying = (Step, Option<ApplyResponder<TypeConfig>>);

/// The content of an entry.
struct Step {
    id: LogId,
    batch: Option<Batch>,
    membership: Option<Membership>,
}

impl Step {
    fn of(entry: EntryOf<TypeConfig>) -> Self {
        let id = entry.log_id;
        let (batch, membership) = match entry.payload {
            EntryPayload::Blank => (None, None),
            EntryPayload::Normal(batch) => (Some(batch), None),
            EntryPayload::Membership(members) => (None, Some(Membership::new(Some(id), members))),
        };
        Self { id, batch, membership }
    }
}

fn applying(next: EntryResponder<TypeConfig>) -> Applying {
    let (entry, responder) = next;
    (Step::of(entry), responder)
}

/// Reports the result of each batch.
fn answer(answers: Vec<(bool, Option<ApplyResponder<TypeConfig>>)>, outcomes: Vec<Vec<Outcome>>) {
    let mut outcomes = outcomes.into_iter();
    for (there, responder) in answers {
        let outcome = if there { outcomes.next().unwrap_or_default() } else { Vec::new() };
        if let Some(responder) = responder {
            responder.send(outcome); // always, or the proposer would wait forever
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    sys::blocking(work).await.map_err(io::Error::other)?
}

impl StateMachine {
    /// Applies `run` in one transaction, and reports the results.
    async fn apply_run(&self, run: Vec<Applying>) -> io::Result<()> {
        let (is_quick, entries) = (self.0.is_quick(&run), run.len());
        let mut after = self.0.state().applied.clone();
        let (first, mut batches, mut answers) = (after.next(), Vec::new(), Vec::new());
        for (step, responder) in run {
            answers.push((step.batch.is_some(), responder));
            batches.extend(after.follow(step));
        }
        let (shared, position) = (Arc::clone(&self.0), after.clone());
        let apply = move || shared.apply(batches, entries, position);
        let outcomes = match if is_quick { apply() } else { blocking(apply).await } {
            Err(error) if is_passing(&error) => {
                tracing::warn!(%error, "could not apply entries; retrying");
                self.patiently(move |shared| shared.apply_logged(first, &after)).await?
            }
            outcomes => outcomes?,
        };
        answer(answers, outcomes);
        Ok(())
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, SnapshotFile>> {
        let (meta, snapshot) = self.patiently(Shared::build).await?;
        Ok(SnapshotOf::<TypeConfig, SnapshotFile> { meta, snapshot })
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        let state = self.0.state();
        Ok((state.applied.last, state.applied.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some(first) = entries.next().await {
            let mut run = vec![applying(first?)];
            while run.len() < AT_ONCE
                && let Some(Some(next)) = entries.next().now_or_never()
            {
                run.push(applying(next?));
            }
            self.apply_run(run).await?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _meta: &Meta, snapshot: SnapshotFile) -> io::Result<()> {
        let (applied, kept) = self.patiently(move |shared| shared.checked(&snapshot)).await?;
        self.patiently(move |shared| shared.install(&applied, &kept)).await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<TypeConfig, SnapshotFile>>> {
        let snapshot = self.0.state().snapshot.clone();
        Ok(snapshot
            .map(|(meta, snapshot)| SnapshotOf::<TypeConfig, SnapshotFile> { meta, snapshot }))
    }
}
