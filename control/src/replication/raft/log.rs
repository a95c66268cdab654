//! The Raft log of a replica and its vote, on redb. The newest entries are in a separate file,
//! which makes appends cheaper.
//!
//! # Invariants
//! - One task writes, in order: no later write is on disk before an earlier one. All waiting writes
//!   share one sync.
//! - Votes are on disk before they are sent, and entries before they are acknowledged.
//! - Each transaction is complete before it counts, so damage is an error and never brings back an
//!   older state. After a crash the file opens at once.
//! - Entries can be read from memory as soon as they are handed over.
//! - While the disk is full, a write is repeated until there is room, and later ones wait: openraft
//!   would stop for good at an error. Each write can be repeated, whatever has reached the disk.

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
use redb::WriteTransaction;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};

use crate::error::StoreError;
use crate::replication::disk::Disk;
use crate::replication::disk::reopening::Reopening;
use crate::replication::disk::room::{AGAIN, Room};
use crate::replication::raft::log_jobs::{Job, Work};
use crate::replication::raft::log_memory::{Known, LOG, META, known_of, make_tables};
use crate::replication::raft::log_numbers::{Numbers, begin_epoch, broken, put_mark};
use crate::replication::raft::mark::Mark;
use crate::replication::raft::types::TypeConfig;
use crate::replication::raft::wal::{Row, Wal};

const FILE: &str = "raft.redb";
const AHEAD: &str = "raft.wal";
const FORMAT: u64 = 5;

/// Limit of waiting writes.
const QUEUE: usize = 1_024;

/// Limit of entries in one sync.
const MAX_AT_ONCE: usize = 1_024;

/// Limit of entries that are only in the write-ahead log, which bounds the wait of the next one.
const MAX_AHEAD: usize = 1_024;

type Entry = EntryOf<TypeConfig>;
type LogId = LogIdOf<TypeConfig>;
type Vote = VoteOf<TypeConfig>;

/// The log. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct RaftLog {
    shared: Arc<Shared>,
    jobs: mpsc::Sender<Job>,
}

/// The writing task, before it runs.
#[derive(Debug)]
pub(crate) struct LogWriter {
    shared: Arc<Shared>,
    jobs: mpsc::Receiver<Job>,
    wal: Wal,
    /// Entries that are not in the database yet.
    ahead: Vec<Row>,
    room: Room,
    /// The last transaction failed: the database has to be opened anew, and the valid epoch is
    /// known only after the next one.
    broken: bool,
    /// The mark of this start.
    mark: u64,
}

/// Reads entries. Unlike the log, it does not keep the writer running.
#[derive(Debug, Clone)]
pub(crate) struct Entries(Arc<Shared>);

impl Entries {
    /// The entries from `from` to before `to`.
    pub(crate) fn read(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        self.0.entries(from, to)
    }

    /// The last entry to remove, so that the others have at most `bytes`; `None` if they do.
    pub(crate) fn surplus(&self, bytes: u64) -> Option<u64> {
        self.0.known().sizes.surplus(bytes)
    }
}

#[derive(Debug)]
struct Shared {
    database: Reopening,
    file: PathBuf,
    node: u64,
    /// The folder is a copy that was put back: see `recall`.
    is_copy: bool,
    /// A write is running or waits for room. After it has failed, redb refuses reads until it succeeds.
    is_writing: AtomicBool,
    known: Mutex<Known>,
}

fn json(value: &impl Serialize) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(value)?)
}

impl RaftLog {
    /// Opens or creates the log on `disk`. A new one belongs to the member `node`. Blocks.
    pub(crate) fn open(disk: &dyn Disk, node: u64) -> Result<(Self, LogWriter), StoreError> {
        let database = Reopening::open(disk, FILE)?;
        let file = database.file().to_owned();
        let broken = |source| StoreError::File { file: file.clone(), source };
        let ahead_file = file.with_file_name(AHEAD);
        // Made before the first transaction: later it can only be missing if it was removed.
        let (was_there, wal) = (disk.facts(AHEAD).is_some(), disk.bytes(AHEAD)?);
        let numbers = Numbers::read(&database, FORMAT, node, make_tables).map_err(broken)?;
        let Numbers { format, node, epoch, mark } = numbers;
        if format.unwrap_or(FORMAT) != FORMAT {
            let found = format.unwrap_or_default();
            return Err(StoreError::Format { file, found, known: FORMAT });
        }
        if format.is_some() && !was_there {
            return Err(StoreError::Damaged { file: ahead_file, why: "missing".to_owned() });
        }
        let damaged = |source| StoreError::File { file: ahead_file, source };
        let (wal, ahead) = Wal::open(wal, epoch).map_err(damaged)?;
        let mark = Mark::make(disk, mark).map_err(broken)?;
        let is_copy = mark.is_copy;
        #[cfg(feature = "simulation")]
        let is_copy = is_copy
            && !crate::replication::fault_injection::is(
                crate::replication::fault_injection::Broken::VoteAtOnce,
            );
        let (known, is_writing) = Default::default();
        let shared =
            Arc::new(Shared { database, file: file.clone(), node, is_copy, is_writing, known });
        let (inbox, jobs) = mpsc::channel(QUEUE);
        let (to, room) = (Arc::clone(&shared), Room::of(disk));
        let made = mark.made;
        let mut writer =
            LogWriter { shared: to, jobs, wal, ahead, room, broken: false, mark: made };
        if is_copy {
            writer.write(|_| Ok(())).map_err(broken)?;
        } else {
            writer.settle().map_err(broken)?;
            mark.replace_last(disk).map_err(broken)?;
        }
        *shared.known() = known_of(&shared.database).map_err(broken)?;
        Ok((Self { shared, jobs: inbox }, writer))
    }

    /// A reader of its entries.
    pub(crate) fn reader(&self) -> Entries {
        Entries(Arc::clone(&self.shared))
    }

    /// The member that owns the log.
    pub(crate) fn node(&self) -> u64 {
        self.shared.node
    }

    /// Whether this member has ever voted or followed a leader.
    pub(crate) fn has_voted(&self) -> bool {
        self.shared.known().vote.is_some()
    }

    /// Whether its folder is a copy that was put back, and may lack what this member acknowledged.
    pub(crate) fn is_copy(&self) -> bool {
        self.shared.is_copy
    }

    /// The last entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.shared.known().last
    }

    /// Notes that the folder has again all that was acknowledged.
    pub(crate) async fn settle(&self) -> io::Result<()> {
        self.run(Job::Settle).await
    }

    async fn run(
        &self,
        job: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Job,
    ) -> io::Result<()> {
        let (to, done) = oneshot::channel();
        self.jobs.send(job(to)).await.map_err(ended)?;
        done.await.map_err(ended)?
    }
}

fn ended<E: std::error::Error + Send + Sync + 'static>(error: E) -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, error)
}

impl Shared {
    fn known(&self) -> MutexGuard<'_, Known> {
        // Each change is complete before the lock is released, so a panic leaves it consistent.
        self.known.lock()
    }

    fn entries(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        if from >= to {
            return Ok(Vec::new());
        }
        let (transaction, newest, from_memory) = {
            let known = self.known();
            // Begun under the lock, so that no entry leaves memory between the two reads.
            let transaction = self.database.begin_read().map_err(broken)?;
            let first = known.cached.keys().next().copied().unwrap_or(u64::MAX);
            let newest: Vec<Entry> =
                known.cached.range(from..to).map(|(_, (entry, _))| entry.clone()).collect();
            (transaction, newest, first)
        };
        let mut entries = Vec::new();
        if from < from_memory {
            let log = transaction.open_table(LOG).map_err(broken)?;
            for row in log.range(from..to.min(from_memory)).map_err(broken)? {
                let (_, row) = row.map_err(broken)?;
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
    pub(crate) fn run(mut self) {
        let mut next = None;
        while let Some(job) = next.take().or_else(|| self.jobs.blocking_recv()) {
            let (work, following) = self.gather(job);
            let mut done = self.perform(&work);
            while self.repeats(&done) {
                std::thread::sleep(self.pause());
                done = self.perform(&work);
            }
            work.answer(done);
            next = following;
        }
        tracing::debug!(file = %self.shared.file.display(), "raft log closed");
    }

    /// Writes on the simulation's only thread, until all senders are gone.
    #[cfg(feature = "simulation")]
    pub(crate) async fn run(mut self) {
        let mut next = None;
        loop {
            let job = match next.take() {
                Some(job) => Some(job),
                None => self.jobs.recv().await,
            };
            let Some(job) = job else { break };
            let (work, following) = self.gather(job);
            let mut done = self.perform(&work);
            while self.repeats(&done) {
                tokio::time::sleep(self.pause()).await;
                done = self.perform(&work);
            }
            work.answer(done);
            next = following;
        }
        tracing::debug!(file = %self.shared.file.display(), "raft log closed");
    }

    /// Whether a write that ended like this found no room, and is repeated.
    fn repeats(&self, done: &io::Result<()>) -> bool {
        let Err(error) = done else {
            self.room.found();
            return false;
        };
        let repeats = self.room.repeats(error, sys::now());
        self.shared.is_writing.fetch_and(repeats, Ordering::SeqCst);
        repeats
    }

    /// How long it waits for room. Opening a database anew may mean to read all of it.
    fn pause(&self) -> Duration {
        if self.broken { AGAIN * 4 } else { AGAIN }
    }

    /// Runs `job` in one transaction, together with the entries that only the write-ahead log had.
    /// It is on disk when this returns.
    fn write(&mut self, job: impl FnOnce(&WriteTransaction) -> io::Result<()>) -> io::Result<()> {
        if self.broken {
            self.shared.database.reopen().map_err(io::Error::other)?;
        }
        self.broken = true; // until it has succeeded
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
        let mut transaction = self.shared.database.begin_write().map_err(broken)?;
        transaction.set_quick_repair(true);
        {
            let mut log = transaction.open_table(LOG).map_err(broken)?;
            for Row { index, agreed, bytes } in &self.ahead {
                log.insert(index, (*agreed, bytes.as_slice())).map_err(broken)?;
            }
        }
        begin_epoch(&transaction, epoch)?;
        job(&transaction)?;
        transaction.commit().map_err(broken)?;
        self.wal.restart(epoch);
        let last = self.ahead.drain(..).next_back();
        let mut known = self.shared.known();
        known.stored = last.map(|row| row.index).or(known.stored);
        known.evict();
        Ok(())
    }

    /// Adds `rows` to those that the database does not have yet. Returns the place of the first.
    fn add(&mut self, rows: Vec<(u64, Vec<u8>)>) -> usize {
        let agreed = self.shared.known().committed.map_or(0, |id| id.index.saturating_add(1));
        let before = self.ahead.len();
        self.ahead.extend(rows.into_iter().map(|(index, bytes)| {
            // The committed index must not exceed the entries that survive a crash.
            Row { index, agreed: agreed.min(index.saturating_add(1)), bytes }
        }));
        before
    }

    /// Writes the rows from the place `new` on.
    fn append(&mut self, new: usize) -> io::Result<()> {
        let rows = self.ahead.get(new..).unwrap_or_default();
        if !self.broken && self.ahead.len() <= MAX_AHEAD && self.wal.append(rows)? {
            return Ok(());
        }
        self.write(|_| Ok(()))
    }

    fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        #[cfg(feature = "simulation")]
        if crate::replication::fault_injection::is(
            crate::replication::fault_injection::Broken::VoteInMemory,
        ) {
            self.shared.known().vote = Some(*vote);
            return Ok(());
        }
        let bytes = json(vote)?;
        self.write(|transaction| {
            let mut meta = transaction.open_table(META).map_err(broken)?;
            meta.insert("vote", bytes.as_slice()).map_err(broken)?;
            Ok(())
        })?;
        self.shared.known().vote = Some(*vote);
        Ok(())
    }

    /// Makes this folder known as the one that has all that was acknowledged.
    fn settle(&mut self) -> io::Result<()> {
        let mark = self.mark;
        self.write(|transaction| put_mark(transaction, mark))
    }

    /// Drops all entries, and begins after `upto`, which the state machine has. Only before
    /// [`Self::run`].
    pub(crate) fn skip_to(&mut self, upto: LogId) -> io::Result<()> {
        self.purge(&upto)?;
        *self.shared.known() = known_of(&self.shared.database)?;
        Ok(())
    }

    fn truncate(&mut self, after: Option<u64>) -> io::Result<()> {
        let from = after.map_or(0, |last| last.saturating_add(1));
        self.write(|transaction| {
            let mut log = transaction.open_table(LOG).map_err(broken)?;
            log.retain_in(from.., |_, _| false).map_err(broken)
        })
    }

    fn purge(&mut self, upto: &LogId) -> io::Result<()> {
        let bytes = json(upto)?;
        self.write(|transaction| {
            let mut meta = transaction.open_table(META).map_err(broken)?;
            meta.insert("purged", bytes.as_slice()).map_err(broken)?;
            let mut log = transaction.open_table(LOG).map_err(broken)?;
            log.retain_in(..=upto.index, |_, _| false).map_err(broken)
        })
    }

    /// The work of `job`, together with waiting jobs that fit; and the next job, if it took one.
    fn gather(&mut self, job: Job) -> (Work, Option<Job>) {
        let (mut rows, flushed) = match job {
            Job::Append(rows, flushed) => (rows, flushed),
            Job::Vote(vote, to) => return (Work::Vote(vote, to), None),
            Job::Truncate(after, to) => return (Work::Truncate(after, to), None),
            Job::Purge(upto, to) => return (Work::Purge(upto, to), None),
            Job::Settle(to) => return (Work::Settle(to), None),
        };
        let (mut waiting, mut next) = (vec![flushed], None);
        while rows.len() < MAX_AT_ONCE {
            match self.jobs.try_recv() {
                Ok(Job::Append(more, flushed)) => {
                    rows.extend(more);
                    waiting.push(flushed);
                }
                Ok(other) => {
                    next = Some(other);
                    break;
                }
                Err(_empty) => break,
            }
        }
        (Work::Append(self.add(rows), waiting), next)
    }

    /// Does `work`, possibly again after an error.
    fn perform(&mut self, work: &Work) -> io::Result<()> {
        match work {
            Work::Append(new, _) => self.append(*new),
            Work::Vote(vote, _) => self.save_vote(vote),
            Work::Truncate(after, _) => self.truncate(*after),
            Work::Purge(upto, _) => self.purge(upto),
            Work::Settle(_) => self.settle(),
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
        // An error would stop raft for good, so a read waits for room like the write.
        let is_writing = || self.shared.is_writing.load(Ordering::SeqCst) && !self.jobs.is_closed();
        loop {
            match (is_writing(), self.shared.entries(from, to)) {
                (was_writing, Err(_)) if was_writing || is_writing() => {
                    tokio::time::sleep(AGAIN).await
                }
                (_, read) => return read,
            }
        }
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.known().vote)
    }
}

impl RaftLogStorage<TypeConfig> for RaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let known = self.shared.known();
        Ok(LogState { last_log_id: known.last, last_purged_log_id: known.purged })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = *vote;
        self.run(|to| Job::Vote(vote, to)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // It is stored with the next entries.
        self.shared.known().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.known().committed)
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut rows = Vec::new();
        {
            let mut known = self.shared.known();
            for entry in entries {
                let bytes = json(&entry)?;
                known.last = Some(entry.log_id());
                known.sizes.add(entry.index(), bytes.len());
                rows.push((entry.index(), bytes));
                known.cache(entry, rows.last().map_or(0, |(_, bytes)| bytes.len()));
            }
        }
        self.jobs.send(Job::Append(rows, flushed)).await.map_err(ended)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.run(|to| Job::Truncate(last.map(|last| last.index), to)).await?;
        let mut known = self.shared.known();
        let from = last.map_or(0, |last| last.index.saturating_add(1));
        known.keep(..from);
        known.last = known.last.min(last);
        known.stored = known.stored.min(last.map(|last| last.index));
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        {
            let mut known = self.shared.known();
            known.keep(upto.index.saturating_add(1)..);
            known.purged = Some(upto);
            known.last = known.last.max(Some(upto));
        }
        self.run(|to| Job::Purge(upto, to)).await
    }
}
