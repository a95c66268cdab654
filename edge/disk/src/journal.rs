//! The journal: what the next start has to know, in the order in which it happened.
//!
//! The caller gives records their meaning. After its head, a file has records of:
//!
//! | bytes | hold |
//! | --- | --- |
//! | 0 to 8 | checksum of the rest of the record |
//! | 8 to 16 | its own place in the file |
//! | 16 to 20 | number of bytes that follow |
//!
//! The first one holds the number of records in the snapshot that follows it (4 bytes).
//!
//! # Invariants
//! - A record counts only with all records before it. So the order says which one relies on which, and
//!   the last ones may be lost when the process or the power fails.
//! - One thread writes. Callers add to a queue, which never waits for the disk.
//! - Each process begins a file of its own: nothing follows a damaged record.
//! - After a failed write or sync the journal is removed, so that no later start relies on it. A new
//!   one begins with a snapshot as soon as the disk takes it.

use std::convert::Infallible;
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

use crate::files::{read_whole, unlink};
use crate::folder::Folder;
use crate::format::{HEAD, Kind, Sums, take};

const KIND: Kind = *b"jour";
/// Bytes of a record before its own.
const FRAME: usize = 20;
/// A journal is far shorter: it begins anew long before that.
const MAX_SIZE: u64 = 4 << 30;
/// Records that the disk has not taken yet. With more of them it counts as failed.
const MAX_WAITING: usize = 8 << 20;
/// After so many bytes, a file is synced even if nothing waits for that.
const SYNC_AFTER: u64 = 4 << 20;
/// A file begins anew after so many bytes, or as many as its snapshot has.
const LONG: u64 = 8 << 20;
/// Between two attempts to begin anew after a failure.
const RETRY: Duration = Duration::from_millis(if cfg!(test) { 5 } else { 2_000 });

/// How long the end waits for the thread.
const CLOSING: Duration = Duration::from_secs(10);

/// Why there is no journal.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The file system refused.
    #[error("could not {what} {}", path.display())]
    Io {
        /// What was tried.
        what: &'static str,
        /// On what.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// What follows the damage is needed.
    #[error("the journal {} is damaged after {at} bytes", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Where.
        at: u64,
    },
    /// A write or sync failed before, or the disk does not keep up.
    #[error("cannot write the purge journal")]
    Off,
}

fn failed(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> JournalError {
    move |source| JournalError::Io { what, path: path.to_owned(), source }
}

/// What a journal is about. Called on its thread.
pub trait Source: Send + 'static {
    /// Everything that all records so far have said, as records. `None`: the process is ending.
    fn snapshot(&self) -> Option<Vec<Vec<u8>>>;

    /// The disk has refused the journal, or takes it again.
    fn changed(&self, works: bool);
}

/// What the last process has left.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Past {
    /// The snapshot, and what came after it. Empty: there was no journal.
    pub records: Vec<Vec<u8>>,
    /// Where the rest was lost when the power failed. `None`: nothing is missing but what a killed process was just
    /// writing.
    pub ended_at: Option<u64>,
}

type Then = Box<dyn FnOnce(Result<(), JournalError>) + Send>;

#[derive(Default)]
struct Queue {
    records: Vec<Vec<u8>>,
    bytes: usize,
    waiting: Vec<Then>,
    is_closing: bool,
    /// Records are dropped: a snapshot will have them.
    is_off: bool,
}

impl Queue {
    fn is_urgent(&self) -> bool {
        self.is_closing || !self.waiting.is_empty()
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

/// See the module. It is closed when dropped.
pub struct Journal {
    shared: Arc<Shared>,
    /// Disconnected once the first snapshot is on disk, or was refused.
    begun: Mutex<Receiver<Infallible>>,
    /// The thread, and what is disconnected when it has ended.
    thread: Mutex<Option<(ThreadId, Receiver<Infallible>)>>,
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journal").finish_non_exhaustive()
    }
}

/// What the bytes of a file say, or where they are damaged.
fn past(bytes: &[u8], sums: Sums, is_recent: bool) -> Result<Past, u64> {
    let (records, end) = parse(bytes, sums);
    let mut records = records.into_iter();
    let count = records.next().and_then(|first| first.try_into().ok()).map(u32::from_le_bytes);
    let records: Vec<_> = records.collect();
    let is_whole = count.is_some_and(|count| records.len() >= count as usize);
    let is_cut = end < bytes.len();
    // What was written since the system started is there, unless the disk has lost it.
    let is_lost = is_cut && is_recent && !ends_within(bytes, end);
    let end = end as u64;
    if !is_whole || is_lost {
        return Err(end);
    }
    Ok(Past { records, ended_at: (is_cut && !is_recent).then_some(end) })
}

impl Journal {
    /// Reads what the last process has left in `folder`. Blocks.
    ///
    /// # Errors
    /// If it cannot be read, or misses something that no later record replaces.
    pub fn read(folder: &Folder) -> Result<Past, JournalError> {
        let Some(number) = numbers(folder)?.pop() else { return Ok(Past::default()) };
        let path = path_of(folder, number);
        let bytes =
            read_whole(&**folder.files(), &path, MAX_SIZE).map_err(failed("read", &path))?;
        let bytes = bytes.unwrap_or_default();
        let is_recent = folder.is_recent(&bytes, KIND, number);
        let found = is_recent.ok_or(0).and_then(|recent| past(&bytes, folder.sums(), recent));
        found.map_err(|at| JournalError::Damaged { path, at })
    }

    /// Removes the journal in `folder`: no later start relies on it. Returns whether it is gone for good. Blocks.
    pub fn remove(folder: &Folder) -> bool {
        remove_before(folder, u64::MAX)
    }

    /// The number of the journal in `folder`; 0: there is none. Blocks.
    ///
    /// # Errors
    /// If the folder cannot be read.
    pub fn last(folder: &Folder) -> Result<u64, JournalError> {
        Ok(numbers(folder)?.pop().unwrap_or(0))
    }

    /// Begins a journal with a snapshot of `source`, in place of the [`last`](Self::last) one. Returns before that
    /// is on disk: see [`Self::wait`]. If the disk refuses it, that is tried again later.
    ///
    /// # Errors
    /// If a thread cannot be started. The old journal is still there then.
    pub fn start(folder: &Folder, last: u64, source: impl Source) -> Result<Self, JournalError> {
        let (path, number) = (folder.path(), last);
        let shared = Arc::new(Shared::default());
        let mut writer = Writer {
            folder: folder.clone(),
            shared: Arc::clone(&shared),
            source,
            number,
            now: None,
        };
        let ((begins, begun), (alive, ended)) = (channel(), channel());
        let work = move || {
            writer.try_to_renew();
            drop(begins);
            writer.run();
            drop(alive);
        };
        folder.begin_writing();
        let spawned = thread::Builder::new().name("journal".to_owned()).spawn(work);
        let thread = spawned.map_err(failed("start a thread for", path))?.thread().id();
        Ok(Self { shared, begun: Mutex::new(begun), thread: Mutex::new(Some((thread, ended))) })
    }

    /// Blocks until the first snapshot is on disk, or was refused.
    pub fn wait(&self) {
        let begun = self.begun.lock();
        begun.recv().ok(); // the sender is dropped
    }

    #[cfg(test)]
    fn begin(folder: &Folder, source: impl Source) -> Result<Self, JournalError> {
        let journal = Self::start(folder, Self::last(folder)?, source)?;
        journal.wait();
        Ok(journal)
    }

    /// Adds a record. Never waits for the disk.
    pub fn append(&self, record: Vec<u8>) {
        let mut queue = self.shared.queue();
        if !queue.is_off && !queue.is_closing {
            queue.bytes += record.len() + FRAME;
            queue.records.push(record);
            queue.is_off = queue.bytes > MAX_WAITING;
            self.shared.changed.notify_one();
        }
    }

    /// Calls `then` once everything that was added so far survives a power failure; with an error if it
    /// cannot: then no later start relies on this journal. `then` must not block.
    pub fn synced(&self, then: impl FnOnce(Result<(), JournalError>) + Send + 'static) {
        let mut queue = self.shared.queue();
        if queue.is_off || queue.is_closing {
            drop(queue);
            return then(Err(JournalError::Off));
        }
        queue.waiting.push(Box::new(then));
        self.shared.changed.notify_one();
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.close();
    }
}

impl Journal {
    /// Waits until all records are on disk, and takes no more: another process may have the folder then. Blocks
    /// for ten seconds at most: a disk that hangs must not stop a process from ending.
    pub fn close(&self) {
        self.shared.queue().is_closing = true;
        self.shared.changed.notify_one();
        // The thread itself may hold the last reference to what has this journal.
        let thread = self.thread.lock().take();
        if let Some((_, ended)) = thread.filter(|(id, _)| *id != thread::current().id())
            && ended.recv_timeout(CLOSING) == Err(RecvTimeoutError::Timeout)
        {
            warn!("closed the purge journal before all writes finished: the disk does not respond");
        }
    }
}

/// The file that gets records.
struct Writing {
    file: File,
    /// Where the next record goes.
    end: u64,
    /// The end of its snapshot.
    snapshot: u64,
    synced: u64,
}

/// The thread of a journal.
struct Writer<S> {
    folder: Folder,
    shared: Arc<Shared>,
    source: S,
    /// The number of the newest file.
    number: u64,
    /// `None`: the disk has refused it.
    now: Option<Writing>,
}

impl<S: Source> Writer<S> {
    fn run(mut self) {
        loop {
            let (batch, is_closing) = self.next();
            let Queue { records, waiting, is_off, .. } = batch;
            let is_synced = !waiting.is_empty() || is_closing;
            let taken = match &mut self.now {
                Some(_) if is_off => Err(io::Error::other("writes are too slow")),
                Some(now) => take_in(&self.folder, now, &records, is_synced),
                None => Ok(false),
            };
            match taken {
                Ok(true) => self.try_to_renew(),
                Ok(false) => {}
                Err(error) => self.fail(&error),
            }
            let works = self.now.is_some();
            waiting.into_iter().for_each(|then| then(works.then_some(()).ok_or(JournalError::Off)));
            if is_closing {
                return self.folder.end_writing(works);
            }
            if !works {
                self.begin_again();
            }
        }
    }

    /// Waits for something to do.
    fn next(&self) -> (Queue, bool) {
        let changed = &self.shared.changed;
        let mut queue = self.shared.queue();
        if self.now.is_some() {
            let is_idle = |queue: &mut Queue| queue.records.is_empty() && !queue.is_urgent();
            changed.wait_while(&mut queue, is_idle);
        } else {
            changed.wait_while_for(&mut queue, |queue| !queue.is_urgent(), RETRY);
        }
        let (is_closing, is_off) = (queue.is_closing, queue.is_off);
        let rest = Queue { is_closing, is_off, ..Queue::default() };
        (std::mem::replace(&mut queue, rest), is_closing)
    }

    /// Begins the next file with a snapshot, which includes all records that were taken from the queue.
    fn renew(&mut self) -> io::Result<()> {
        // After an error the next attempt gets the same number, and replaces what this one has left.
        let number = self.number + 1;
        let Some(begun) = begin_file(&self.folder, number, &self.source)? else { return Ok(()) };
        self.now = Some(begun);
        self.number = number;
        remove_before(&self.folder, number);
        Ok(())
    }

    fn try_to_renew(&mut self) {
        if let Err(error) = self.renew() {
            self.fail(&error);
        }
    }

    fn fail(&mut self, error: &io::Error) {
        let folder = self.folder.path().display();
        warn!(%error, %folder, "could not save the purge state: the disk cache will be discarded at the next start");
        self.now = None;
        let removed = remove_before(&self.folder, u64::MAX);
        if !removed {
            warn!(%folder, "could not remove the journal either: do not start this edge with this folder again");
        }
        self.shared.queue().is_off = true;
        self.source.changed(false);
    }

    fn begin_again(&mut self) {
        {
            let mut queue = self.shared.queue();
            queue.is_off = false; // what comes from now on may be missing in the snapshot
            queue.records.clear();
            queue.bytes = 0;
        }
        match self.renew() {
            Ok(()) if self.now.is_some() => {
                info!(folder = %self.folder.path().display(), "the purge journal is writable again");
                self.source.changed(true);
            }
            _ => {
                self.now = None;
                self.shared.queue().is_off = true;
                // The new one may have its name already, and an old one may have stayed.
                remove_before(&self.folder, u64::MAX);
            }
        }
    }
}

/// Writes `records`, and waits for the disk if asked to. Returns whether the file has become long.
fn take_in(
    folder: &Folder,
    now: &mut Writing,
    records: &[Vec<u8>],
    sync: bool,
) -> io::Result<bool> {
    let files = folder.files();
    let mut bytes = Vec::new();
    for record in records {
        frame(record, now.end, &mut bytes, folder.sums());
    }
    if !bytes.is_empty() {
        files.write_at(&now.file, &bytes, now.end)?;
        now.end += bytes.len() as u64;
    }
    if now.end > now.synced && (sync || now.end - now.synced > SYNC_AFTER) {
        files.sync(&now.file)?;
        now.synced = now.end;
    }
    Ok(now.end - now.snapshot > now.snapshot.max(LONG))
}

fn path_of(folder: &Folder, number: u64) -> PathBuf {
    folder.path().join(format!("{number}.journal"))
}

/// The numbers of the journals in the folder, the newest last.
fn numbers(folder: &Folder) -> Result<Vec<u64>, JournalError> {
    let path = folder.path();
    let mut numbers = Vec::new();
    for entry in fs::read_dir(path).map_err(failed("list", path))? {
        let name = entry.map_err(failed("list", path))?.file_name();
        let stem = name.to_str().and_then(|name| name.strip_suffix(".journal"));
        numbers.extend(stem.and_then(|stem| stem.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Writes the file `number` with a snapshot of `source`. It has its name only once it is whole. `None`: the process is
/// ending.
fn begin_file(folder: &Folder, number: u64, source: &impl Source) -> io::Result<Option<Writing>> {
    let (files, path) = (folder.files(), path_of(folder, number));
    let draft = path.with_extension("journal.new");
    unlink(&**files, &draft)?;
    let file = files.create(&draft)?;
    let mut bytes = folder.head(KIND, number);
    // A snapshot may be large: it is only made for a disk that takes at least this.
    files.write_at(&file, &bytes, 0)?;
    let Some(records) = source.snapshot() else {
        unlink(&**files, &draft).ok(); // the next start does it
        return Ok(None);
    };
    let count = u32::try_from(records.len()).map_err(io::Error::other)?;
    frame(&count.to_le_bytes(), 0, &mut bytes, folder.sums());
    for record in &records {
        frame(record, 0, &mut bytes, folder.sums());
    }
    files.write_at(&file, &bytes, 0)?;
    files.sync(&file)?;
    files.rename(&draft, &path)?;
    files.sync_folder(folder.path())?;
    let end = bytes.len() as u64;
    Ok(Some(Writing { file, end, snapshot: end, synced: end }))
}

/// Removes the journals before `number`. Returns whether they are gone for good.
fn remove_before(folder: &Folder, number: u64) -> bool {
    let Ok(numbers) = numbers(folder) else { return false };
    let files = folder.files();
    let mut removed = true;
    for other in numbers.into_iter().filter(|other| *other < number) {
        removed &= unlink(&**files, &path_of(folder, other)).is_ok();
    }
    removed && files.sync_folder(folder.path()).is_ok()
}

/// Adds a record to `out`, whose first byte is at `start` in the file.
fn frame(record: &[u8], start: u64, out: &mut Vec<u8>, sums: Sums) {
    let at = out.len();
    let len = u32::try_from(record.len()).expect("the record is too large for the queue");
    out.extend_from_slice(&[0; 8]);
    out.extend_from_slice(&(start + at as u64).to_le_bytes());
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(record);
    let sum = sums.of(out.get(at + 8..).unwrap_or_default());
    if let Some(place) = out.get_mut(at..at + 8) {
        place.copy_from_slice(&sum.to_le_bytes());
    }
}

/// The records of a file up to the first damaged one, and where they end.
fn parse(bytes: &[u8], sums: Sums) -> (Vec<Vec<u8>>, usize) {
    let (mut records, mut at) = (Vec::new(), HEAD);
    while let Some(record) = bytes.get(at..).and_then(|rest| record(rest, at as u64, sums)) {
        records.push(record.to_vec());
        at += FRAME + record.len();
    }
    (records, at)
}

fn record(bytes: &[u8], at: u64, sums: Sums) -> Option<&[u8]> {
    let mut rest = bytes;
    let sum = u64::from_le_bytes(take(&mut rest)?);
    let signed = rest;
    let place = u64::from_le_bytes(take(&mut rest)?);
    let len = u32::from_le_bytes(take(&mut rest)?) as usize;
    let record = rest.get(..len)?;
    let signed = signed.get(..FRAME - 8 + len)?;
    (place == at && sums.agree(sum, signed)).then_some(record)
}

/// Whether the record at `at` was cut by the end of the file: its process was killed in the middle of a write.
fn ends_within(bytes: &[u8], at: usize) -> bool {
    let rest = bytes.get(at..).unwrap_or_default();
    let mut len = rest.get(FRAME - 4..).unwrap_or_default();
    take(&mut len).is_none_or(|len| u32::from_le_bytes(len) as usize > rest.len() - FRAME)
}

#[cfg(test)]
mod tests;
