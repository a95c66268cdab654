//! The journal: an append-only log of the state that the next start needs.
//!
//! Records are opaque to this module. After the file header, each record starts with:
//!
//! | bytes | content |
//! | --- | --- |
//! | 0 to 8 | checksum of the rest of the record |
//! | 8 to 16 | its own offset in the file |
//! | 16 to 20 | length of the payload |
//!
//! The first record holds the number of records in the snapshot that follows it (4 bytes).
//!
//! # Invariants
//! - A record is valid only if all earlier ones are. So it may depend on them, and a crash or power
//!   failure loses only the last records.
//! - One thread writes. Callers append to a queue, which never waits for the disk.
//! - Each process starts a new file, so nothing is appended after a corrupt record.
//! - After a failed write or sync the journal is removed, so that no later start relies on it. A
//!   new one starts with a snapshot as soon as the disk is writable.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::{self, ThreadId};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tracing::{info, warn};

use crate::cache_dir::CacheDir;
use crate::file_system::{read_file, unlink};
use crate::format::{Checksums, FileKind, HEADER_LEN, take_array};

const KIND: FileKind = *b"jour";
/// Bytes in front of each record's payload.
const FRAME_HEADER_LEN: usize = 20;
/// Max size of a journal to read. It is rotated long before that.
const MAX_SIZE: u64 = 4 << 30;
/// Max bytes of unwritten records. Beyond that the journal is treated as failed.
const MAX_QUEUED_BYTES: usize = 8 << 20;
/// The file is synced after this many bytes, even if no caller waits for a sync.
const MAX_UNSYNCED: u64 = 4 << 20;
/// The file is rotated after this many bytes, or the size of its snapshot if that is larger.
const ROTATE_AFTER: u64 = 8 << 20;
/// Interval between attempts to restart after a failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 5 } else { 2_000 });

/// How long closing waits for the thread.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why the journal cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// A file operation failed.
    #[error("could not {what} {}", path.display())]
    Io {
        /// The operation.
        what: &'static str,
        /// Its path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The journal is corrupt, and required records are lost.
    #[error("the journal {} is damaged after {at} bytes", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The offset of the corruption.
        at: u64,
    },
    /// An earlier write or sync failed, or the disk is too slow.
    #[error("cannot write the purge journal")]
    Off,
}

fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> JournalError {
    move |source| JournalError::Io { what, path: path.to_owned(), source }
}

/// The state that a journal persists. Called on the journal's thread.
pub trait JournalSource: Send + 'static {
    /// The current state as records; they supersede all earlier ones. `None` if the process is
    /// shutting down.
    fn snapshot(&self) -> Option<Vec<Vec<u8>>>;

    /// Called when writing the journal fails, and when it works again.
    fn on_status_change(&self, is_writable: bool);
}

/// The journal left by the previous process.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct JournalContents {
    /// The snapshot and the records after it. Empty if there was no journal.
    pub records: Vec<Vec<u8>>,
    /// The offset from which records were lost in a power failure. `None` if nothing is missing, or
    /// only the record that a killed process was writing.
    pub truncated_at: Option<u64>,
}

type SyncCallback = Box<dyn FnOnce(Result<(), JournalError>) + Send>;

#[derive(Default)]
struct Queue {
    records: Vec<Vec<u8>>,
    bytes: usize,
    callbacks: Vec<SyncCallback>,
    is_closing: bool,
    /// While set, new records are discarded; the next snapshot will cover them.
    is_off: bool,
}

impl Queue {
    fn is_urgent(&self) -> bool {
        self.is_closing || !self.callbacks.is_empty()
    }
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }
}

/// A handle for appending to the journal. Dropping it closes the journal.
pub struct Journal {
    shared: Arc<Shared>,
    /// Disconnects once the first snapshot is on disk or has failed.
    started: Mutex<Receiver<!>>,
    /// The writer thread, and a channel that disconnects when it exits.
    thread: Mutex<Option<(ThreadId, Receiver<!>)>>,
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journal").finish_non_exhaustive()
    }
}

/// Decodes a journal file. The error is the offset of the corruption.
fn decode_contents(
    bytes: &[u8],
    checksums: Checksums,
    is_same_boot: bool,
) -> Result<JournalContents, u64> {
    let (records, end) = decode_frames(bytes, checksums);
    let mut records = records.into_iter();
    let count = records.next().and_then(|first| first.try_into().ok()).map(u32::from_le_bytes);
    let records: Vec<_> = records.collect();
    let is_complete = count.is_some_and(|count| records.len() >= count as usize);
    let is_truncated = end < bytes.len();
    // Without a reboot all writes are intact, unless the disk has corrupted them.
    let is_lost = is_truncated && is_same_boot && !is_torn_write(bytes, end);
    let end = end as u64;
    if !is_complete || is_lost {
        return Err(end);
    }
    Ok(JournalContents { records, truncated_at: (is_truncated && !is_same_boot).then_some(end) })
}

impl Journal {
    /// Reads the journal left by the previous process. Blocks.
    ///
    /// # Errors
    /// If the file cannot be read, its snapshot is incomplete, or it is corrupt although the system
    /// has not rebooted.
    pub fn read(dir: &CacheDir) -> Result<JournalContents, JournalError> {
        let Some(number) = list_numbers(dir)?.pop() else { return Ok(JournalContents::default()) };
        let path = journal_path(dir, number);
        let bytes = read_file(&**dir.files(), &path, MAX_SIZE).map_err(io_error("read", &path))?;
        let bytes = bytes.unwrap_or_default();
        let is_same_boot = dir.is_from_this_boot(&bytes, KIND, number);
        let found = is_same_boot
            .ok_or(0)
            .and_then(|recent| decode_contents(&bytes, dir.checksums(), recent));
        found.map_err(|at| JournalError::Damaged { path, at })
    }

    /// Removes the journal, so that no later start relies on it. Returns whether the removal is
    /// durable. Blocks.
    pub fn remove(dir: &CacheDir) -> bool {
        remove_before(dir, u64::MAX)
    }

    /// The number of the newest journal file; 0 if there is none. Blocks.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn last_number(dir: &CacheDir) -> Result<u64, JournalError> {
        Ok(list_numbers(dir)?.pop().unwrap_or(0))
    }

    /// Starts a journal with a snapshot of `source`, replacing the file numbered `last`. Returns
    /// before the snapshot is on disk: see [`Self::wait_for_snapshot`]. A failed write is retried
    /// later.
    ///
    /// # Errors
    /// If the thread cannot be started. The old journal then remains.
    pub fn start(
        dir: &CacheDir,
        last: u64,
        source: impl JournalSource,
    ) -> Result<Self, JournalError> {
        let path = dir.path();
        let number = last;
        let shared = Arc::new(Shared::default());
        let mut writer =
            Writer { dir: dir.clone(), shared: Arc::clone(&shared), source, number, active: None };
        let (starting, started) = channel();
        let (alive, ended) = channel();
        let work = move || {
            writer.rotate_or_fail();
            drop(starting);
            writer.run();
            drop(alive);
        };
        dir.begin_writing();
        let spawned = thread::Builder::new().name("journal".to_owned()).spawn(work);
        let thread = spawned.map_err(io_error("start a thread for", path))?.thread().id();
        Ok(Self { shared, started: Mutex::new(started), thread: Mutex::new(Some((thread, ended))) })
    }

    /// Blocks until the first snapshot is on disk or has failed.
    pub fn wait_for_snapshot(&self) {
        let started = self.started.lock();
        started.recv().ok(); // returns when the sender is dropped
    }

    #[cfg(test)]
    fn begin(folder: &CacheDir, source: impl JournalSource) -> Result<Self, JournalError> {
        let journal = Self::start(folder, Self::last_number(folder)?, source)?;
        journal.wait_for_snapshot();
        Ok(journal)
    }

    /// Adds a record. Never waits for the disk.
    pub fn append(&self, record: Vec<u8>) {
        let mut queue = self.shared.queue();
        if !queue.is_off && !queue.is_closing {
            queue.bytes += record.len() + FRAME_HEADER_LEN;
            queue.records.push(record);
            queue.is_off = queue.bytes > MAX_QUEUED_BYTES;
            self.shared.changed.notify_one();
        }
    }

    /// Calls `callback` once all records appended so far are durable, or with an error if that
    /// fails: no later start then relies on this journal. The callback must not block.
    pub fn on_synced(&self, callback: impl FnOnce(Result<(), JournalError>) + Send + 'static) {
        let mut queue = self.shared.queue();
        if queue.is_off || queue.is_closing {
            drop(queue);
            return callback(Err(JournalError::Off));
        }
        queue.callbacks.push(Box::new(callback));
        self.shared.changed.notify_one();
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.close();
    }
}

impl Journal {
    /// Syncs all records and accepts no more, so that another process can lock the directory.
    /// Blocks for at most ten seconds, so that a hanging disk cannot prevent shutdown.
    pub fn close(&self) {
        self.shared.queue().is_closing = true;
        self.shared.changed.notify_one();
        // The writer thread may hold the last reference to this journal's owner, and must not wait
        // for itself.
        let thread = self.thread.lock().take();
        if let Some((_, ended)) = thread.filter(|(id, _)| *id != thread::current().id())
            && ended.recv_timeout(CLOSE_TIMEOUT) == Err(RecvTimeoutError::Timeout)
        {
            warn!("closed the purge journal before all writes finished: the disk does not respond");
        }
    }
}

/// The file that records are appended to.
struct ActiveFile {
    file: File,
    /// The offset of the next record.
    end: u64,
    /// The offset at which its snapshot ends.
    snapshot_end: u64,
    synced: u64,
}

/// The state of the journal's thread.
struct Writer<S> {
    dir: CacheDir,
    shared: Arc<Shared>,
    source: S,
    /// The number of the newest file.
    number: u64,
    /// `None` after a write failure.
    active: Option<ActiveFile>,
}

impl<S: JournalSource> Writer<S> {
    fn run(mut self) {
        loop {
            let (batch, is_closing) = self.next_batch();
            let Queue { records, callbacks, is_off, .. } = batch;
            let is_synced = !callbacks.is_empty() || is_closing;
            let written = match &mut self.active {
                Some(_) if is_off => Err(io::Error::other("writes are too slow")),
                Some(active) => write_records(&self.dir, active, &records, is_synced),
                None => Ok(false),
            };
            match written {
                Ok(true) => self.rotate_or_fail(),
                Ok(false) => {}
                Err(error) => self.fail(&error),
            }
            let is_writable = self.active.is_some();
            callbacks
                .into_iter()
                .for_each(|callback| callback(is_writable.then_some(()).ok_or(JournalError::Off)));
            if is_closing {
                return self.dir.end_writing(is_writable);
            }
            if !is_writable {
                self.restart();
            }
        }
    }

    /// Waits for work, and takes it from the queue. Also returns whether the journal is closing.
    fn next_batch(&self) -> (Queue, bool) {
        let changed = &self.shared.changed;
        let mut queue = self.shared.queue();
        if self.active.is_some() {
            let is_idle = |queue: &mut Queue| queue.records.is_empty() && !queue.is_urgent();
            changed.wait_while(&mut queue, is_idle);
        } else {
            changed.wait_while_for(&mut queue, |queue| !queue.is_urgent(), RETRY_INTERVAL);
        }
        let is_closing = queue.is_closing;
        let is_off = queue.is_off;
        let rest = Queue { is_closing, is_off, ..Queue::default() };
        (std::mem::replace(&mut queue, rest), is_closing)
    }

    /// Starts the next file with a snapshot, which covers all records taken from the queue.
    fn rotate(&mut self) -> io::Result<()> {
        // After an error the next attempt uses the same number, and overwrites any leftovers.
        let number = self.number + 1;
        let Some(file) = create_file(&self.dir, number, &self.source)? else { return Ok(()) };
        self.active = Some(file);
        self.number = number;
        remove_before(&self.dir, number);
        Ok(())
    }

    fn rotate_or_fail(&mut self) {
        if let Err(error) = self.rotate() {
            self.fail(&error);
        }
    }

    fn fail(&mut self, error: &io::Error) {
        let folder = self.dir.path().display();
        warn!(%error, %folder, "could not save the purge state: the disk cache will be discarded at the next start");
        self.active = None;
        let removed = remove_before(&self.dir, u64::MAX);
        if !removed {
            warn!(%folder, "could not remove the journal either: do not start this edge with this folder again");
        }
        self.shared.queue().is_off = true;
        self.source.on_status_change(false);
    }

    fn restart(&mut self) {
        {
            let mut queue = self.shared.queue();
            queue.is_off = false; // accept records again first: those appended from now on may be missing from the snapshot
            queue.records.clear();
            queue.bytes = 0;
        }
        match self.rotate() {
            Ok(()) if self.active.is_some() => {
                info!(folder = %self.dir.path().display(), "the purge journal is writable again");
                self.source.on_status_change(true);
            }
            _ => {
                self.active = None;
                self.shared.queue().is_off = true;
                // The new file may already have been renamed, and an old one may remain.
                remove_before(&self.dir, u64::MAX);
            }
        }
    }
}

/// Writes `records`, and syncs if `sync` is set. Returns whether the file is due for rotation.
fn write_records(
    dir: &CacheDir,
    active: &mut ActiveFile,
    records: &[Vec<u8>],
    sync: bool,
) -> io::Result<bool> {
    let files = dir.files();
    let mut bytes = Vec::new();
    for record in records {
        encode_frame(record, active.end, &mut bytes, dir.checksums());
    }
    if !bytes.is_empty() {
        files.write_at(&active.file, &bytes, active.end)?;
        active.end += bytes.len() as u64;
    }
    if active.end > active.synced && (sync || active.end - active.synced > MAX_UNSYNCED) {
        files.sync(&active.file)?;
        active.synced = active.end;
    }
    Ok(active.end - active.snapshot_end > active.snapshot_end.max(ROTATE_AFTER))
}

fn journal_path(dir: &CacheDir, number: u64) -> PathBuf {
    dir.path().join(format!("{number}.journal"))
}

/// The numbers of the journal files in the directory, in ascending order.
fn list_numbers(dir: &CacheDir) -> Result<Vec<u64>, JournalError> {
    let path = dir.path();
    let mut numbers = Vec::new();
    for entry in fs::read_dir(path).map_err(io_error("list", path))? {
        let name = entry.map_err(io_error("list", path))?.file_name();
        let stem = name.to_str().and_then(|name| name.strip_suffix(".journal"));
        numbers.extend(stem.and_then(|stem| stem.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Writes the file `number` with a snapshot of `source`, under a temporary name until it is
/// complete. `None` if the process is shutting down.
fn create_file(
    dir: &CacheDir,
    number: u64,
    source: &impl JournalSource,
) -> io::Result<Option<ActiveFile>> {
    let files = dir.files();
    let path = journal_path(dir, number);
    let temp = path.with_extension("journal.new");
    unlink(&**files, &temp)?;
    let file = files.create(&temp)?;
    let mut bytes = dir.encode_header(KIND, number);
    // A snapshot may be large, so first check that the disk accepts the header.
    files.write_at(&file, &bytes, 0)?;
    let Some(records) = source.snapshot() else {
        unlink(&**files, &temp).ok(); // otherwise the next start removes it
        return Ok(None);
    };
    let count = u32::try_from(records.len()).map_err(io::Error::other)?;
    encode_frame(&count.to_le_bytes(), 0, &mut bytes, dir.checksums());
    for record in &records {
        encode_frame(record, 0, &mut bytes, dir.checksums());
    }
    files.write_at(&file, &bytes, 0)?;
    files.sync(&file)?;
    files.rename(&temp, &path)?;
    files.sync_dir(dir.path())?;
    let end = bytes.len() as u64;
    Ok(Some(ActiveFile { file, end, snapshot_end: end, synced: end }))
}

/// Removes the journal files before `number`. Returns whether the removal is durable.
fn remove_before(dir: &CacheDir, number: u64) -> bool {
    let Ok(numbers) = list_numbers(dir) else { return false };
    let files = dir.files();
    let mut removed = true;
    for other in numbers.into_iter().filter(|other| *other < number) {
        removed &= unlink(&**files, &journal_path(dir, other)).is_ok();
    }
    removed && files.sync_dir(dir.path()).is_ok()
}

/// Appends a framed record to `out`. `start` is the file offset of the first byte of `out`.
fn encode_frame(record: &[u8], start: u64, out: &mut Vec<u8>, checksums: Checksums) {
    let at = out.len();
    let len = u32::try_from(record.len()).expect("the record is too large for the queue");
    out.extend_from_slice(&[0; 8]);
    out.extend_from_slice(&(start + at as u64).to_le_bytes());
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(record);
    let checksum = checksums.compute(out.get(at + 8..).unwrap_or_default());
    if let Some(slot) = out.get_mut(at..at + 8) {
        slot.copy_from_slice(&checksum.to_le_bytes());
    }
}

/// The records of a file up to the first corrupt one, and the offset at which they end.
fn decode_frames(bytes: &[u8], checksums: Checksums) -> (Vec<Vec<u8>>, usize) {
    let mut records = Vec::new();
    let mut at = HEADER_LEN;
    while let Some(record) =
        bytes.get(at..).and_then(|rest| decode_frame(rest, at as u64, checksums))
    {
        records.push(record.to_vec());
        at += FRAME_HEADER_LEN + record.len();
    }
    (records, at)
}

fn decode_frame(bytes: &[u8], at: u64, checksums: Checksums) -> Option<&[u8]> {
    let mut rest = bytes;
    let checksum = u64::from_le_bytes(take_array(&mut rest)?);
    let content = rest;
    let offset = u64::from_le_bytes(take_array(&mut rest)?);
    let len = u32::from_le_bytes(take_array(&mut rest)?) as usize;
    let record = rest.get(..len)?;
    let content = content.get(..FRAME_HEADER_LEN - 8 + len)?;
    (offset == at && checksums.verify(checksum, content)).then_some(record)
}

/// Whether the file ends inside the record at `at`, because its process was killed during a write.
fn is_torn_write(bytes: &[u8], at: usize) -> bool {
    let rest = bytes.get(at..).unwrap_or_default();
    let mut len = rest.get(FRAME_HEADER_LEN - 4..).unwrap_or_default();
    take_array(&mut len)
        .is_none_or(|len| u32::from_le_bytes(len) as usize > rest.len() - FRAME_HEADER_LEN)
}

#[cfg(test)]
mod tests;
