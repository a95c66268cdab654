//! Applies the Raft log to the state machine, and makes and installs snapshots.
//!
//! # Invariants
//! - The last applied index and the members are stored together with the changed rows. After a
//!   crash the machine is in the state after some entry, and the log replays the rest.
//! - Effects of an entry are on disk before the log may drop it.
//! - A snapshot file gets its final name when it is completely on disk. It is installed in one
//!   transaction, after its checksum was verified.
//! - A snapshot never replaces a newer one: the log may have dropped the entries between them.
//! - While the disk is full, work is retried until there is space: openraft would stop permanently
//!   at an error. What the machine loses in an error is replayed from the log.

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

use crate::command::{Batch, Outcome};
use crate::disk::space::{DiskSpace, is_transient};
use crate::error::StoreError;
use crate::machine::Machine;
use crate::machine::tables::EngineNotes;
use crate::raft::log::EntryReader;
use crate::raft::snapshot::SnapshotFile;
use crate::raft::types::TypeConfig;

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

/// Max entries in one transaction.
const MAX_BATCH: usize = 64;

/// Entries between two syncs, which limits the replay after a restart.
const SYNC_AFTER: usize = 4_096;

/// Up to this many commands are applied on the async thread, as each takes about ten microseconds.
const MAX_INLINE_COMMANDS: usize = 8;

/// Name of the snapshot file.
const SNAPSHOT: &str = "snapshot";

/// Key of the `AppliedState` in the `EngineNotes`.
const APPLIED: &str = "applied";

/// The last applied entry and the membership of the state machine.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct AppliedState {
    last: Option<LogId>,
    membership: Membership,
}

impl AppliedState {
    fn meta(&self) -> Meta {
        Meta { last_log_id: self.last, last_membership: self.membership.clone() }
    }

    /// The index of the next entry.
    fn next_index(&self) -> u64 {
        self.last.map_or(0, |last| last.index.saturating_add(1))
    }

    /// Advances past an entry, and returns its batch.
    fn advance(&mut self, content: EntryContent) -> Option<Batch> {
        self.last = Some(content.id);
        if let Some(membership) = content.membership {
            self.membership = membership;
        }
        content.batch
    }

    fn to_notes(&self) -> io::Result<EngineNotes> {
        Ok(vec![(APPLIED.to_owned(), serde_json::to_vec(self)?)])
    }
}

/// The state machine and its latest snapshot. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct StateMachine(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    machine: Arc<Machine>,
    log: EntryReader,
    space: DiskSpace,
    dir: PathBuf,
    state: Mutex<State>,
    /// Held while the snapshot is replaced: openraft builds and installs concurrently.
    replacing: Mutex<()>,
}

#[derive(Debug)]
struct State {
    applied: AppliedState,
    /// Entries since the last sync.
    unsynced: usize,
    snapshot: Option<(Meta, SnapshotFile)>,
}

fn to_io_error(error: StoreError) -> io::Error {
    io::Error::other(error)
}

impl StateMachine {
    /// Opens the machine, which follows `log`, with its snapshots in `dir`. Blocks.
    pub(crate) fn open(
        machine: Arc<Machine>,
        log: EntryReader,
        space: DiskSpace,
        dir: &Path,
    ) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let applied = match machine.get_note(APPLIED) {
            Some(bytes) => serde_json::from_slice(&bytes)?,
            None => AppliedState::default(),
        };
        let state = State { applied, unsynced: 0, snapshot: None };
        let dir = dir.to_owned();
        let shared = Shared {
            machine,
            log,
            space,
            dir,
            state: Mutex::new(state),
            replacing: Mutex::new(()),
        };
        let found = shared.load_snapshot()?;
        shared.state().snapshot = found;
        Ok(Self(Arc::new(shared)))
    }

    /// Runs `work` on another thread, and retries it as long as the disk is full.
    async fn retry_while_full<T: Send + 'static>(
        &self,
        work: impl Fn(&Shared) -> io::Result<T> + Clone + Send + 'static,
    ) -> io::Result<T> {
        loop {
            let shared = Arc::clone(&self.0);
            let work = work.clone();
            let result = run_blocking(move || {
                shared.restore()?;
                work(&shared)
            });
            match result.await {
                Err(error) if self.0.space.should_retry(&error, sys::now()) => {
                    self.0.space.wait_for_space().await
                }
                result => return result,
            }
        }
    }
}

impl StateMachine {
    /// The last entry that the machine has applied, or that a newer snapshot includes.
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
        self.dir.join(SNAPSHOT)
    }

    /// The snapshot of an earlier run, if it is valid.
    fn load_snapshot(&self) -> io::Result<Option<(Meta, SnapshotFile)>> {
        let path = self.path();
        if !path.try_exists()? {
            return Ok(None);
        }
        let file = SnapshotFile::open(&path)?;
        match Machine::verify_copy(file.reader()) {
            Ok(notes) => Ok(parse_applied(&notes)?.map(|applied| (applied.meta(), file))),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                let saved = self.quarantine_snapshot()?;
                tracing::error!(
                    file = %path.display(), %error, kept = %saved.display(),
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
    fn quarantine_snapshot(&self) -> io::Result<PathBuf> {
        let mut number = 1_u32;
        loop {
            let path = self.dir.join(format!("{SNAPSHOT}.unread-{number}"));
            if !path.try_exists()? {
                fs::rename(self.path(), &path)?;
                return Ok(path);
            }
            number = number.saturating_add(1);
        }
    }

    /// Whether applying the entries in `run` needs no disk access and is quicker than switching
    /// threads.
    fn can_apply_inline(&self, run: &[PendingEntry]) -> bool {
        let commands = run.iter().filter_map(|(content, _)| content.batch.as_ref());
        let commands: usize = commands.map(|batch| batch.orders.len()).sum();
        let synced = self.state().unsynced + run.len() >= SYNC_AFTER;
        commands <= MAX_INLINE_COMMANDS && !synced && self.machine.is_idle()
    }

    /// Applies `batches`, which come from `entries` log entries, in one transaction. `after` is the
    /// resulting position.
    fn apply(
        &self,
        batches: Vec<Batch>,
        entries: usize,
        after: AppliedState,
    ) -> io::Result<Vec<Vec<Outcome>>> {
        let unsynced = self.state().unsynced.saturating_add(entries);
        let synced = unsynced >= SYNC_AFTER && !self.space.is_full(sys::now());
        let durability = if synced { Durability::Immediate } else { Durability::None };
        let outcomes =
            self.machine.apply(batches, &after.to_notes()?, durability).map_err(to_io_error)?;
        let mut state = self.state();
        (state.applied, state.unsynced) = (after, if synced { 0 } else { unsynced });
        Ok(outcomes)
    }

    /// Retries a failed apply by re-reading the entries from `first` on from the log. `after` is
    /// the resulting position.
    fn apply_logged(&self, first: u64, after: &AppliedState) -> io::Result<Vec<Vec<Outcome>>> {
        if load_applied(&self.machine)?.next_index() >= after.next_index() {
            self.state().applied = after.clone();
            return Ok(Vec::new()); // the failed attempt took effect after all; its results are lost
        }
        let contents = self.read_entries(first, after.next_index())?;
        let entries = contents.len();
        self.apply(
            contents.into_iter().filter_map(|content| content.batch).collect(),
            entries,
            after.clone(),
        )
    }

    /// The entries in `first..end`.
    fn read_entries(&self, first: u64, end: u64) -> io::Result<Vec<EntryContent>> {
        let entries = self.log.read(first, end)?;
        if u64::try_from(entries.len()).ok() != end.checked_sub(first) {
            let text = format!("the log lacks entries from {first} to {end}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(entries.into_iter().map(EntryContent::from_entry).collect())
    }

    /// After an error of the machine's disk, replays the entries lost since its last sync.
    fn restore(&self) -> io::Result<()> {
        if !self.machine.is_broken() {
            return Ok(());
        }
        self.machine.restore(|on_disk, last| {
            let mut at = parse_applied(on_disk)?.unwrap_or_default();
            let end = parse_applied(last)?.unwrap_or_default().next_index();
            tracing::info!(
                from = at.next_index(),
                end,
                "applying entries again after a disk error"
            );
            let firsts = (at.next_index()..end).step_by(MAX_BATCH);
            Ok(firsts.map(move |first| {
                let max = u64::try_from(MAX_BATCH).unwrap_or(u64::MAX);
                let contents = self.read_entries(first, first.saturating_add(max).min(end))?;
                let batches =
                    contents.into_iter().filter_map(|content| at.advance(content)).collect();
                Ok((batches, at.to_notes()?))
            }))
        })
    }

    /// Makes a snapshot of the current state. Blocks.
    fn create_snapshot(&self) -> io::Result<(Meta, SnapshotFile)> {
        self.machine.sync().map_err(to_io_error)?; // the log may drop the entries that the snapshot covers
        let file = SnapshotFile::create(&self.dir, "building")?;
        let built = self.write_snapshot(&file);
        if built.is_err() {
            drop(fs::remove_file(file.path())); // frees the space that other writes wait for
        }
        built
    }

    /// Writes the current state to `file`.
    fn write_snapshot(&self, file: &SnapshotFile) -> io::Result<(Meta, SnapshotFile)> {
        let mut out = BufWriter::with_capacity(256 << 10, file.writer());
        let notes = self.machine.write_copy(&mut out)?;
        out.flush()?;
        drop(out);
        let applied = parse_applied(&notes)?.unwrap_or_default();
        Ok((applied.meta(), self.persist_snapshot(&applied, file)?))
    }

    /// Syncs `file`, and makes it the current snapshot, unless that is newer. The result is
    /// readable in both cases.
    fn persist_snapshot(
        &self,
        applied: &AppliedState,
        file: &SnapshotFile,
    ) -> io::Result<SnapshotFile> {
        file.sync()?;
        let _guard = self.replacing.lock();
        let current = self.state().snapshot.as_ref().and_then(|(meta, _)| meta.last_log_id);
        if current > applied.last {
            fs::remove_file(file.path())?;
            return Ok(file.clone());
        }
        let path = self.path();
        fs::rename(file.path(), &path)?;
        fs::File::open(&self.dir)?.sync_all()?;
        let saved = SnapshotFile::open(&path)?;
        self.state().snapshot = Some((applied.meta(), saved.clone()));
        Ok(saved)
    }

    /// Verifies `file`, and renames it to the snapshot's final name. Blocks.
    fn verify_snapshot(&self, file: &SnapshotFile) -> io::Result<(AppliedState, SnapshotFile)> {
        let notes = Machine::verify_copy(file.reader())?;
        let applied = parse_applied(&notes)?.unwrap_or_default();
        // Renamed before installing: after a crash in between, the installation is repeated.
        let saved = if file.path() == self.path() {
            file.clone()
        } else {
            self.persist_snapshot(&applied, file)?
        };
        Ok((applied, saved))
    }

    /// Installs a verified snapshot. Blocks.
    fn install(&self, applied: &AppliedState, saved: &SnapshotFile) -> io::Result<()> {
        self.machine.install_copy(saved.reader()).map_err(to_io_error)?;
        let mut state = self.state();
        (state.applied, state.unsynced) = (applied.clone(), 0);
        Ok(())
    }
}

fn parse_applied(notes: &[(String, Vec<u8>)]) -> io::Result<Option<AppliedState>> {
    let note = notes.iter().find(|(name, _)| name == APPLIED);
    Ok(note.map(|(_, bytes)| serde_json::from_slice(bytes)).transpose()?)
}

/// The position of the machine.
fn load_applied(machine: &Machine) -> io::Result<AppliedState> {
    let note = machine.get_note(APPLIED);
    Ok(note.map(|note| serde_json::from_slice(&note)).transpose()?.unwrap_or_default())
}

/// An entry, and the responder for its result.
type PendingEntry = (EntryContent, Option<ApplyResponder<TypeConfig>>);

/// The content of an entry.
struct EntryContent {
    id: LogId,
    batch: Option<Batch>,
    membership: Option<Membership>,
}

impl EntryContent {
    fn from_entry(entry: EntryOf<TypeConfig>) -> Self {
        let id = entry.log_id;
        let (batch, membership) = match entry.payload {
            EntryPayload::Blank => (None, None),
            EntryPayload::Normal(batch) => (Some(batch), None),
            EntryPayload::Membership(members) => (None, Some(Membership::new(Some(id), members))),
        };
        Self { id, batch, membership }
    }
}

fn to_pending(next: EntryResponder<TypeConfig>) -> PendingEntry {
    let (entry, responder) = next;
    (EntryContent::from_entry(entry), responder)
}

/// Reports the result of each batch.
fn send_results(
    responders: Vec<(bool, Option<ApplyResponder<TypeConfig>>)>,
    outcomes: Vec<Vec<Outcome>>,
) {
    let mut outcomes = outcomes.into_iter();
    for (has_batch, responder) in responders {
        let outcome = if has_batch { outcomes.next().unwrap_or_default() } else { Vec::new() };
        if let Some(responder) = responder {
            responder.send(outcome); // always, or the proposer would wait forever
        }
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    sys::blocking(work).await.map_err(io::Error::other)?
}

impl StateMachine {
    /// Applies the consecutive entries in `run` in one transaction, and reports the results.
    async fn apply_run(&self, run: Vec<PendingEntry>) -> io::Result<()> {
        let is_quick = self.0.can_apply_inline(&run);
        let entries = run.len();
        let mut after = self.0.state().applied.clone();
        let first = after.next_index();
        let mut batches = Vec::new();
        let mut responders = Vec::new();
        for (content, responder) in run {
            responders.push((content.batch.is_some(), responder));
            batches.extend(after.advance(content));
        }
        let shared = Arc::clone(&self.0);
        let position = after.clone();
        let apply = move || shared.apply(batches, entries, position);
        let outcomes = match if is_quick { apply() } else { run_blocking(apply).await } {
            Err(error) if is_transient(&error) => {
                tracing::warn!(%error, "could not apply entries; retrying");
                self.retry_while_full(move |shared| shared.apply_logged(first, &after)).await?
            }
            outcomes => outcomes?,
        };
        send_results(responders, outcomes);
        Ok(())
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, SnapshotFile>> {
        let (meta, snapshot) = self.retry_while_full(Shared::create_snapshot).await?;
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
            let mut run = vec![to_pending(first?)];
            while run.len() < MAX_BATCH
                && let Some(Some(next)) = entries.next().now_or_never()
            {
                run.push(to_pending(next?));
            }
            self.apply_run(run).await?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _meta: &Meta, snapshot: SnapshotFile) -> io::Result<()> {
        let (applied, saved) =
            self.retry_while_full(move |shared| shared.verify_snapshot(&snapshot)).await?;
        self.retry_while_full(move |shared| shared.install(&applied, &saved)).await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<TypeConfig, SnapshotFile>>> {
        let snapshot = self.0.state().snapshot.clone();
        Ok(snapshot
            .map(|(meta, snapshot)| SnapshotOf::<TypeConfig, SnapshotFile> { meta, snapshot }))
    }
}

#[cfg(test)]
mod tests {
    use openraft::RaftSnapshotBuilder;
    use openraft::storage::RaftStateMachine;

    use crate::raft::tests::{apply, entry, id, state_in};

    #[tokio::test]
    async fn a_late_build_does_not_replace_a_newer_snapshot() {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [mut leader, mut follower] = folders.each_ref().map(|folder| state_in(folder.path()));
        apply(&mut leader, (1..=5).map(|index| entry(1, index)).collect()).await;
        apply(&mut follower, vec![entry(1, 1)]).await;
        let newer = leader.build_snapshot().await.unwrap();

        // The two halves of `install_snapshot`, with a build between them.
        let (applied, saved) = follower.0.verify_snapshot(&newer.snapshot).unwrap();
        assert_eq!(follower.build_snapshot().await.unwrap().meta.last_log_id, Some(id(1, 1)));
        follower.0.install(&applied, &saved).unwrap();

        assert_eq!(follower.get_current_snapshot().await.unwrap().unwrap().meta, newer.meta);
        assert_eq!(follower.0.load_snapshot().unwrap().unwrap().0, newer.meta, "on disk");
    }
}
