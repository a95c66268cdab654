//! The Raft log of a replica and its vote, on redb. The newest entries are in a separate file,
//! which makes appends cheaper.
//!
//! # Invariants
//! - One task writes, in order: no later write is on disk before an earlier one. All queued writes
//!   share one sync.
//! - Votes are on disk before they are sent, and entries before they are acknowledged.
//! - Each transaction is complete on disk before it takes effect, so damage is an error and never
//!   brings back an older state. After a crash the file opens immediately.
//! - Entries can be read from memory as soon as they are handed over.
//! - While the disk is full, a write is retried until there is space, and later ones wait: openraft
//!   would stop permanently at an error. Each write can be retried, whatever has reached the disk.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use meridian_control_node::sys;
use openraft::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use parking_lot::{Mutex, MutexGuard};
use redb::{ReadableTable as _, WriteTransaction};
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};

use crate::disk::Disk;
use crate::disk::reopenable::ReopenableDb;
use crate::disk::space::{DiskSpace, RETRY_DELAY};
use crate::error::StoreError;
use crate::raft::copy_marker::CopyMarker;
use crate::raft::log_jobs::{Job, WriteBatch};
use crate::raft::log_memory::{LOG, META, MemoryState, create_tables, load_state};
use crate::raft::log_meta::{LogMeta, begin_epoch, db_error, put_marker};
use crate::raft::types::TypeConfig;
use crate::raft::wal::{Wal, WalRow};

const FILE: &str = "raft.redb";
const WAL_FILE: &str = "raft.wal";
const FORMAT: u64 = 5;

/// Max queued writes.
const QUEUE_SIZE: usize = 1_024;

/// Max entries in one sync.
const MAX_BATCH: usize = 1_024;

/// Max entries that are only in the write-ahead log, which bounds the latency of moving them to the
/// database.
const MAX_WAL_ENTRIES: usize = 1_024;

type Entry = EntryOf<TypeConfig>;
type LogId = LogIdOf<TypeConfig>;
type Vote = VoteOf<TypeConfig>;

/// A handle to the Raft log. Clones share it.
#[derive(Debug, Clone)]
pub struct RaftLog {
    shared: Arc<Shared>,
    jobs: mpsc::Sender<Job>,
}

/// The log's writer task; `run` starts it.
#[derive(Debug)]
pub struct LogWriter {
    shared: Arc<Shared>,
    jobs: mpsc::Receiver<Job>,
    wal: Wal,
    /// Entries that are not in the database yet.
    wal_rows: Vec<WalRow>,
    space: DiskSpace,
    /// The last transaction failed: the database must be reopened, and the valid WAL epoch is
    /// unknown until a transaction succeeds.
    broken: bool,
    /// The creation time of the `CopyMarker` file made at this startup.
    marker: u64,
}

/// A read-only handle to the log. Unlike `RaftLog`, it does not keep the writer running.
#[derive(Debug, Clone)]
pub(crate) struct EntryReader(Arc<Shared>);

impl EntryReader {
    /// The entries in `from..to`.
    pub(crate) fn read(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        self.0.entries(from, to)
    }

    /// The last entry to remove, so that the rest take at most `bytes`; `None` if the log is
    /// already within that.
    pub(crate) fn purge_point(&self, bytes: u64) -> Option<u64> {
        self.0.lock_state().sizes.purge_point(bytes)
    }
}

#[derive(Debug)]
struct Shared {
    database: ReopenableDb,
    file: PathBuf,
    node: u64,
    /// The directory was restored from a copy: see `recovery`.
    is_copy: bool,
    /// A write is running or waiting for disk space. After a failed write, redb rejects reads until
    /// the retry succeeds.
    is_writing: AtomicBool,
    state: Mutex<MemoryState>,
}

fn to_json(value: &impl Serialize) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(value)?)
}

impl RaftLog {
    /// Opens or creates the log on `disk`. A new one belongs to the member `node`. Blocks.
    pub(crate) fn open(disk: &dyn Disk, node: u64) -> Result<(Self, LogWriter), StoreError> {
        let database = ReopenableDb::open(disk, FILE)?;
        let file = database.file().to_owned();
        let file_error = |source| StoreError::File { file: file.clone(), source };
        let wal_file = file.with_file_name(WAL_FILE);
        // The WAL is created before the first transaction, so for an existing log it can only be
        // missing if it was removed.
        let wal_existed = disk.metadata(WAL_FILE).is_some();
        let wal = disk.open_raw(WAL_FILE)?;
        let meta = LogMeta::read(&database, FORMAT, node, create_tables).map_err(file_error)?;
        let LogMeta { format, node, epoch, marker } = meta;
        if format.unwrap_or(FORMAT) != FORMAT {
            let found = format.unwrap_or_default();
            return Err(StoreError::Format { file, found, known: FORMAT });
        }
        if format.is_some() && !wal_existed {
            return Err(StoreError::Corrupt { file: wal_file, reason: "missing".to_owned() });
        }
        let damaged = |source| StoreError::File { file: wal_file, source };
        let (wal, wal_rows) = Wal::open(wal, epoch).map_err(damaged)?;
        let marker = CopyMarker::create(disk, marker).map_err(file_error)?;
        let is_copy = marker.is_copy;
        #[cfg(feature = "simulation")]
        let is_copy = is_copy
            && !crate::fault_injection::is_active(
                crate::fault_injection::InjectedFault::VoteWithoutRecovery,
            );
        let (state, is_writing) = Default::default();
        let shared =
            Arc::new(Shared { database, file: file.clone(), node, is_copy, is_writing, state });
        let (sender, jobs) = mpsc::channel(QUEUE_SIZE);
        let writer_shared = Arc::clone(&shared);
        let space = DiskSpace::new(disk);
        let created_ns = marker.created_ns;
        let mut writer = LogWriter {
            shared: writer_shared,
            jobs,
            wal,
            wal_rows,
            space,
            broken: false,
            marker: created_ns,
        };
        if is_copy {
            writer.write(|_| Ok(())).map_err(file_error)?;
        } else {
            writer.mark_recovered().map_err(file_error)?;
            marker.remove_previous(disk).map_err(file_error)?;
        }
        *shared.lock_state() = load_state(&shared.database).map_err(file_error)?;
        Ok((Self { shared, jobs: sender }, writer))
    }

    /// A reader of its entries.
    pub(crate) fn reader(&self) -> EntryReader {
        EntryReader(Arc::clone(&self.shared))
    }

    /// The member that owns the log.
    pub(crate) fn node(&self) -> u64 {
        self.shared.node
    }

    /// Whether this member has ever voted or followed a leader.
    pub(crate) fn has_voted(&self) -> bool {
        self.shared.lock_state().vote.is_some()
    }

    /// Whether its directory was restored from a copy, and may be missing entries that this member
    /// acknowledged.
    pub(crate) fn is_copy(&self) -> bool {
        self.shared.is_copy
    }

    /// The last entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.shared.lock_state().last
    }

    /// Records that the directory again has all acknowledged entries.
    pub(crate) async fn mark_recovered(&self) -> io::Result<()> {
        self.submit(Job::MarkRecovered).await
    }

    async fn submit(
        &self,
        job: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Job,
    ) -> io::Result<()> {
        let (reply, result) = oneshot::channel();
        self.jobs.send(job(reply)).await.map_err(closed_error)?;
        result.await.map_err(closed_error)?
    }
}

fn closed_error<E: std::error::Error + Send + Sync + 'static>(error: E) -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, error)
}

impl Shared {
    fn lock_state(&self) -> MutexGuard<'_, MemoryState> {
        // Each change is complete before the lock is released, so a panic leaves it consistent.
        self.state.lock()
    }

    fn entries(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        if from >= to {
            return Ok(Vec::new());
        }
        let (transaction, newest, from_memory) = {
            let state = self.lock_state();
            // Begun under the lock, so that no entry leaves memory between the two reads.
            let transaction = self.database.begin_read().map_err(db_error)?;
            let first = state.cached.keys().next().copied().unwrap_or(u64::MAX);
            let newest: Vec<Entry> =
                state.cached.range(from..to).map(|(_, (entry, _))| entry.clone()).collect();
            (transaction, newest, first)
        };
        let mut entries = Vec::new();
        if from < from_memory {
            let log = transaction.open_table(LOG).map_err(db_error)?;
            for row in log.range(from..to.min(from_memory)).map_err(db_error)? {
                let (_, row) = row.map_err(db_error)?;
                entries.push(serde_json::from_slice(row.value().1)?);
            }
        }
        entries.extend(newest);
        Ok(entries)
    }
}

impl LogWriter {
    /// Writes until all senders are gone. Blocks.
    #[cfg(not(feature = "simulation"))]
    pub fn run(mut self) {
        let mut next = None;
        while let Some(job) = next.take().or_else(|| self.jobs.blocking_recv()) {
            let (work, following) = self.gather_batch(job);
            let mut result = self.perform(&work);
            while self.should_retry(&result) {
                std::thread::sleep(self.retry_delay());
                result = self.perform(&work);
            }
            work.complete(result);
            next = following;
        }
        tracing::debug!(file = %self.shared.file.display(), "raft log closed");
    }

    /// Writes on the simulation's only thread, until all senders are gone.
    #[cfg(feature = "simulation")]
    pub async fn run(mut self) {
        let mut next = None;
        loop {
            let job = match next.take() {
                Some(job) => Some(job),
                None => self.jobs.recv().await,
            };
            let Some(job) = job else { break };
            let (work, following) = self.gather_batch(job);
            let mut result = self.perform(&work);
            while self.should_retry(&result) {
                tokio::time::sleep(self.retry_delay()).await;
                result = self.perform(&work);
            }
            work.complete(result);
            next = following;
        }
        tracing::debug!(file = %self.shared.file.display(), "raft log closed");
    }

    /// Whether a write with this result failed for lack of space, and should be retried.
    fn should_retry(&self, result: &io::Result<()>) -> bool {
        let Err(error) = result else {
            self.space.record_success();
            return false;
        };
        let should_retry = self.space.should_retry(error, sys::now());
        self.shared.is_writing.fetch_and(should_retry, Ordering::SeqCst);
        should_retry
    }

    /// How long to wait for disk space. Reopening a database may mean reading all of it.
    fn retry_delay(&self) -> Duration {
        if self.broken { RETRY_DELAY * 4 } else { RETRY_DELAY }
    }

    /// Runs `job` in one transaction, together with the entries that only the write-ahead log had.
    /// It is on disk when this returns.
    fn write(&mut self, job: impl FnOnce(&WriteTransaction) -> io::Result<()>) -> io::Result<()> {
        if self.broken {
            self.shared.database.reopen().map_err(io::Error::other)?;
        }
        self.broken = true; // reset on success
        self.shared.is_writing.store(true, Ordering::SeqCst);
        self.transact(job)?;
        self.broken = false;
        self.shared.is_writing.store(false, Ordering::SeqCst);
        Ok(())
    }

    fn transact(
        &mut self,
        job: impl FnOnce(&WriteTransaction) -> io::Result<()>,
    ) -> io::Result<()> {
        let epoch = self.wal.epoch().wrapping_add(1);
        let mut transaction = self.shared.database.begin_write().map_err(db_error)?;
        transaction.set_quick_repair(true);
        {
            let mut log = transaction.open_table(LOG).map_err(db_error)?;
            for WalRow { index, commit_end, bytes } in &self.wal_rows {
                log.insert(index, (*commit_end, bytes.as_slice())).map_err(db_error)?;
            }
        }
        begin_epoch(&transaction, epoch)?;
        job(&transaction)?;
        transaction.commit().map_err(db_error)?;
        self.wal.restart(epoch);
        let last = self.wal_rows.drain(..).next_back();
        let mut state = self.shared.lock_state();
        state.stored = last.map(|row| row.index).or(state.stored);
        state.evict();
        Ok(())
    }

    /// Adds `rows` to those that the database does not have yet. Returns the offset of the first.
    fn buffer_rows(&mut self, rows: Vec<(u64, Vec<u8>)>) -> usize {
        let commit_end =
            self.shared.lock_state().committed.map_or(0, |id| id.index.saturating_add(1));
        let before = self.wal_rows.len();
        self.wal_rows.extend(rows.into_iter().map(|(index, bytes)| {
            // The committed index must not exceed the entries that survive a crash.
            WalRow { index, commit_end: commit_end.min(index.saturating_add(1)), bytes }
        }));
        before
    }

    /// Writes the buffered rows from the offset `new` on.
    fn append(&mut self, new: usize) -> io::Result<()> {
        let rows = self.wal_rows.get(new..).unwrap_or_default();
        if !self.broken && self.wal_rows.len() <= MAX_WAL_ENTRIES && self.wal.append(rows)? {
            return Ok(());
        }
        self.write(|_| Ok(()))
    }

    fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        #[cfg(feature = "simulation")]
        if crate::fault_injection::is_active(crate::fault_injection::InjectedFault::VoteInMemory) {
            self.shared.lock_state().vote = Some(*vote);
            return Ok(());
        }
        let bytes = to_json(vote)?;
        self.write(|transaction| {
            let mut meta = transaction.open_table(META).map_err(db_error)?;
            meta.insert("vote", bytes.as_slice()).map_err(db_error)?;
            Ok(())
        })?;
        self.shared.lock_state().vote = Some(*vote);
        Ok(())
    }

    /// Stores the `CopyMarker` of this startup, which records that the directory has all
    /// acknowledged entries.
    fn mark_recovered(&mut self) -> io::Result<()> {
        let marker = self.marker;
        self.write(|transaction| put_marker(transaction, marker))
    }

    /// Drops all entries, so that the log continues after `upto`, which the state machine already
    /// has. Call only before [`Self::run`].
    pub(crate) fn skip_to(&mut self, upto: LogId) -> io::Result<()> {
        self.purge(&upto)?;
        *self.shared.lock_state() = load_state(&self.shared.database)?;
        Ok(())
    }

    fn truncate(&mut self, after: Option<u64>) -> io::Result<()> {
        let from = after.map_or(0, |last| last.saturating_add(1));
        self.write(|transaction| {
            let mut log = transaction.open_table(LOG).map_err(db_error)?;
            log.retain_in(from.., |_, _| false).map_err(db_error)
        })
    }

    fn purge(&mut self, upto: &LogId) -> io::Result<()> {
        let bytes = to_json(upto)?;
        self.write(|transaction| {
            let mut meta = transaction.open_table(META).map_err(db_error)?;
            meta.insert("purged", bytes.as_slice()).map_err(db_error)?;
            let mut log = transaction.open_table(LOG).map_err(db_error)?;
            log.retain_in(..=upto.index, |_, _| false).map_err(db_error)
        })
    }

    /// Batches `job` with the queued jobs that fit. Also returns the next job, if it took one from
    /// the queue.
    fn gather_batch(&mut self, job: Job) -> (WriteBatch, Option<Job>) {
        let (mut rows, flushed) = match job {
            Job::Append(rows, flushed) => (rows, flushed),
            Job::Vote(vote, reply) => return (WriteBatch::Vote(vote, reply), None),
            Job::Truncate(after, reply) => return (WriteBatch::Truncate(after, reply), None),
            Job::Purge(upto, reply) => return (WriteBatch::Purge(upto, reply), None),
            Job::MarkRecovered(reply) => return (WriteBatch::MarkRecovered(reply), None),
        };
        let mut callbacks = vec![flushed];
        let mut next = None;
        while rows.len() < MAX_BATCH {
            match self.jobs.try_recv() {
                Ok(Job::Append(more, flushed)) => {
                    rows.extend(more);
                    callbacks.push(flushed);
                }
                Ok(other) => {
                    next = Some(other);
                    break;
                }
                Err(_empty) => break,
            }
        }
        (WriteBatch::Append(self.buffer_rows(rows), callbacks), next)
    }

    /// Executes `work`. Safe to repeat after an error.
    fn perform(&mut self, work: &WriteBatch) -> io::Result<()> {
        match work {
            WriteBatch::Append(new, _) => self.append(*new),
            WriteBatch::Vote(vote, _) => self.save_vote(vote),
            WriteBatch::Truncate(after, _) => self.truncate(*after),
            WriteBatch::Purge(upto, _) => self.purge(upto),
            WriteBatch::MarkRecovered(_) => self.mark_recovered(),
        }
    }
}

impl RaftLogReader<TypeConfig> for RaftLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let from = match range.start_bound() {
            Bound::Included(first) => *first,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        // An error would stop raft permanently, so a read waits for disk space like the write.
        let is_writing = || self.shared.is_writing.load(Ordering::SeqCst) && !self.jobs.is_closed();
        loop {
            match (is_writing(), self.shared.entries(from, to)) {
                (was_writing, Err(_)) if was_writing || is_writing() => {
                    tokio::time::sleep(RETRY_DELAY).await
                }
                (_, read) => return read,
            }
        }
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.lock_state().vote)
    }
}

impl RaftLogStorage<TypeConfig> for RaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.shared.lock_state();
        Ok(LogState { last_log_id: state.last, last_purged_log_id: state.purged })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = *vote;
        self.submit(|reply| Job::Vote(vote, reply)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // Persisted together with the next appended entries.
        self.shared.lock_state().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.lock_state().committed)
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut rows = Vec::new();
        {
            let mut state = self.shared.lock_state();
            for entry in entries {
                let bytes = to_json(&entry)?;
                state.last = Some(entry.log_id());
                state.sizes.push(entry.index(), bytes.len());
                rows.push((entry.index(), bytes));
                state.cache(entry, rows.last().map_or(0, |(_, bytes)| bytes.len()));
            }
        }
        self.jobs.send(Job::Append(rows, flushed)).await.map_err(closed_error)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.submit(|reply| Job::Truncate(last.map(|last| last.index), reply)).await?;
        let mut state = self.shared.lock_state();
        let from = last.map_or(0, |last| last.index.saturating_add(1));
        state.retain(..from);
        state.last = state.last.min(last);
        state.stored = state.stored.min(last.map(|last| last.index));
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        {
            let mut state = self.shared.lock_state();
            state.retain(upto.index.saturating_add(1)..);
            state.purged = Some(upto);
            state.last = state.last.max(Some(upto));
        }
        self.submit(|reply| Job::Purge(upto, reply)).await
    }
}
