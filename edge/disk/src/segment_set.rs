//! All segments on disk, with the index of their records and the counters.
//!
//! # Invariants
//! - A file's stamp is tracked until the file is durably removed: unlinked, and the directory
//!   synced. Otherwise a power failure could restore a record whose purge is already forgotten.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::fs;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard, RwLock};
use rustix::io::Errno;
use tracing::warn;

use crate::cache_dir::{CLEARED, CacheDir};
use crate::file_system::{read_file, replace_file, unlink};
use crate::index::{Index, Location};
use crate::list::{self, Entry};
use crate::segment::{Segment, segment_paths};

/// A cache of [`FileRange`](crate::FileRange)s for later requests.
pub trait RangeHolder: Debug + Send + Sync {
    /// Drops the ranges of discarded segments. Until then those segments still use disk space,
    /// which makes the writer evict further segments.
    fn release_discarded(&self);
}

/// All open segments, and the index of their records.
#[derive(Debug)]
pub(crate) struct SegmentSet {
    pub(crate) dir: CacheDir,
    /// See [`crate::Options::capacity`]; it may change.
    pub(crate) capacity: AtomicU64,
    pub(crate) index: Index,
    by_number: RwLock<BTreeMap<u32, Arc<Segment>>>,
    /// The most recently assigned segment number.
    newest: AtomicU32,
    /// The lowest stamp of each segment file that may exist. 0: not loaded yet; `MAX`: no records.
    stamps: Mutex<BTreeMap<u32, u64>>,
    /// The last attempt to remove discarded files failed.
    has_unlink_failed: AtomicBool,
    /// Bytes of all open segments, including discarded ones that are still being read.
    total_bytes: Arc<AtomicU64>,
    pub(crate) holder: OnceLock<Arc<dyn RangeHolder>>,
    pub(crate) counters: Counters,
}

/// Counters since the process started.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) written: AtomicU64,
    pub(crate) read: AtomicU64,
    pub(crate) dropped: AtomicU64,
    pub(crate) errors: AtomicU64,
    /// Bytes written that the `write_rate` budget has not yet covered.
    pub(crate) spent: AtomicU64,
    /// Free bytes of the file system beyond `keep_free`, at the last tick or write.
    pub(crate) spare: AtomicU64,
    /// Writes are paused.
    pub(crate) is_off: AtomicBool,
    /// Why writes are failing.
    write_error: Mutex<Option<String>>,
}

impl Counters {
    pub(crate) fn write_error(&self) -> MutexGuard<'_, Option<String>> {
        self.write_error.lock()
    }
}

/// Whether the process, or the system, has too many open files.
fn is_out_of_descriptors(error: &io::Error) -> bool {
    [Errno::MFILE, Errno::NFILE].map(Some).contains(&Errno::from_io_error(error))
}

pub(crate) fn increment(counter: &AtomicU64, number: u64) {
    counter.fetch_add(number, Ordering::Relaxed);
}

impl SegmentSet {
    /// Opens the segments in the directory, without reading them.
    pub(crate) fn open(dir: &CacheDir, capacity: u64) -> io::Result<Self> {
        let set = Self {
            dir: dir.clone(),
            capacity: capacity.into(),
            index: Index::new(),
            by_number: RwLock::default(),
            newest: AtomicU32::new(0),
            stamps: Mutex::default(),
            has_unlink_failed: AtomicBool::new(false),
            total_bytes: Arc::default(),
            holder: OnceLock::new(),
            counters: Counters::default(),
        };
        let is_cleared = dir.path().join(CLEARED).exists();
        let mut found = BTreeSet::new();
        for entry in fs::read_dir(dir.path())? {
            let entry = entry?;
            let name = entry.file_name();
            if name.to_str().is_some_and(|name| name.ends_with(".list.new")) {
                unlink(&**dir.files(), &entry.path())?; // left by a process that exited while writing it
            }
            let parts = name.to_str().and_then(|name| name.rsplit_once('.'));
            let Some((stem, "segment" | "list")) = parts else { continue };
            let number = stem.parse::<u32>().ok();
            found.extend(number.filter(|number| number.to_string() == stem));
        }
        for &number in &found {
            set.newest.store(number, Ordering::Relaxed);
            set.stamps().insert(number, 0);
            if is_cleared {
                continue;
            }
            let [segment, list] = segment_paths(dir, number);
            let opened = dir.files().open(&segment).and_then(|file| {
                let bytes = file.metadata()?.len() + fs::metadata(&list)?.len();
                Ok(Segment::new(dir, number, file, bytes, Arc::clone(&set.total_bytes)))
            });
            match opened {
                Ok(segment) => set.insert(Arc::new(segment), 0),
                // The process exited while creating or removing the two files.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                // The files are fine, but the process has reached its open file limit.
                Err(error) if is_out_of_descriptors(&error) => return Err(error),
                Err(error) => {
                    warn!(%error, segment = number, "dropped a segment that cannot be opened");
                    increment(&set.counters.errors, 1);
                    set.discard_corrupt(number);
                }
            }
        }
        let removed = set.unlink_discarded();
        if is_cleared {
            removed?;
            unlink(&**dir.files(), &dir.path().join(CLEARED))?;
        }
        Ok(set) // other files are removed later
    }

    fn stamps(&self) -> MutexGuard<'_, BTreeMap<u32, u64>> {
        self.stamps.lock()
    }

    /// Allocates the number for a new segment.
    pub(crate) fn next_number(&self) -> u32 {
        self.newest.fetch_add(1, Ordering::Relaxed).wrapping_add(1)
    }

    pub(crate) fn total_bytes(&self) -> &Arc<AtomicU64> {
        &self.total_bytes
    }

    /// Adds a segment whose records have stamps of at least `min`.
    pub(crate) fn insert(&self, segment: Arc<Segment>, min: u64) {
        let number = segment.number;
        // Insert the segment first: files with a stamp but no segment get removed.
        self.by_number.write().insert(number, segment);
        self.stamps().insert(number, min);
    }

    /// Schedules any files with this number for removal.
    pub(crate) fn mark_for_removal(&self, number: u32) {
        self.stamps().entry(number).or_insert(u64::MAX);
    }

    /// Sets the lowest stamp of a segment once it is loaded.
    pub(crate) fn set_min_stamp(&self, number: u32, min: u64) {
        if let Some(stamp) = self.stamps().get_mut(&number) {
            *stamp = min;
        }
    }

    /// Lowers the segment's min stamp to include a new record with `stamp`.
    pub(crate) fn lower_stamp(&self, number: u32, stamp: u64) {
        if let Some(min) = self.stamps().get_mut(&number) {
            *min = stamp.min(*min);
        }
    }

    /// The lowest stamp of all files.
    pub(crate) fn min_stamp(&self) -> Option<u64> {
        self.stamps().values().copied().min().filter(|&min| min < u64::MAX)
    }

    /// The segment of a location, unless it was discarded.
    pub(crate) fn segment(&self, location: Location) -> Option<Arc<Segment>> {
        let number = location.segment(self.newest.load(Ordering::Relaxed));
        let by_number = self.by_number.read();
        by_number.get(&number).map(Arc::clone)
    }

    /// All segments, oldest first.
    pub(crate) fn list(&self) -> Vec<Arc<Segment>> {
        let by_number = self.by_number.read();
        by_number.values().map(Arc::clone).collect()
    }

    /// Number of segments.
    pub(crate) fn len(&self) -> usize {
        self.by_number.read().len()
    }

    /// The bytes of the live segments, and the total including discarded segments that are still
    /// being read.
    pub(crate) fn bytes(&self) -> (u64, u64) {
        let by_number = self.by_number.read();
        let live = by_number.values().map(|segment| segment.bytes()).sum();
        (live, self.total_bytes.load(Ordering::Relaxed).max(live))
    }

    /// Discards a segment, with all records that have not been copied to a newer one.
    pub(crate) fn discard(&self, number: u32) {
        let mut by_number = self.by_number.write();
        let discarded = by_number.remove(&number);
        drop(by_number);
        if let Some(segment) = discarded {
            segment.mark_discarded();
        }
        self.index.retain(|_, location| !location.is_in(number));
        if let Some(holder) = self.holder.get() {
            holder.release_discarded();
        }
        self.unlink_discarded().ok(); // retried later
    }

    /// Discards an unreadable segment. Older records that it superseded stay invalid.
    pub(crate) fn discard_corrupt(&self, number: u32) {
        if let Err(error) = self.preserve_tombstones(number) {
            warn!(%error, segment = number, "could not record dropped records: older ones may reappear");
        }
        self.discard(number);
    }

    /// Reads the entries of a segment's list file.
    pub(crate) fn read_list(&self, number: u32) -> io::Result<Vec<Entry>> {
        let [_, path] = segment_paths(&self.dir, number);
        let bytes = read_file(&**self.dir.files(), &path, list::MAX_BYTES)?;
        Ok(list::decode(&bytes.unwrap_or_default(), self.dir.checksums()).entries)
    }

    /// Appends tombstones for all keys of this segment to the next older list. Their newest records
    /// are either in newer segments or discarded with this one.
    fn preserve_tombstones(&self, number: u32) -> io::Result<()> {
        let by_number = self.by_number.read();
        let older = by_number.range(..number).next_back().map(|(_, older)| Arc::clone(older));
        drop(by_number);
        let Some(older) = older else { return Ok(()) };
        let entries = self.read_list(number)?;
        let tombstones: Vec<Entry> =
            entries.iter().map(|entry| Entry::tombstone(entry.hash)).collect();
        let [_, path] = segment_paths(&self.dir, older.number);
        let end = fs::metadata(&path)?.len();
        // Batches start at multiples of 8, even after a truncated one.
        let at = end.next_multiple_of(8);
        let mut batch = vec![0; usize::try_from(at - end).unwrap_or_default()];
        batch.extend(list::encode(&tombstones, false, at, self.dir.checksums()));
        older.grow(batch.len() as u64);
        self.dir.files().append(&path, &batch)
    }

    /// Discards all segments. After an error some may reappear at the next start. Once the marker
    /// file is written, the next start removes any leftovers.
    pub(crate) fn discard_all(&self) -> io::Result<()> {
        let files = self.dir.files();
        let dir = self.dir.path();
        let marked = replace_file(&**files, dir, CLEARED, &[]);
        let mut by_number = self.by_number.write();
        let discarded = std::mem::take(&mut *by_number);
        drop(by_number);
        discarded.values().for_each(|segment| segment.mark_discarded());
        self.index.clear();
        match self.unlink_discarded() {
            Ok(()) => unlink(&**files, &dir.join(CLEARED)),
            Err(_) => marked,
        }
    }

    /// Removes the files of discarded segments.
    pub(crate) fn unlink_discarded(&self) -> io::Result<()> {
        let mut discarded: Vec<u32> = self.stamps().keys().copied().collect();
        let by_number = self.by_number.read();
        discarded.retain(|number| !by_number.contains_key(number));
        drop(by_number);
        if discarded.is_empty() {
            return Ok(());
        }
        let files = self.dir.files();
        let dir = self.dir.path();
        let removed = discarded.iter().try_for_each(|&number| {
            let [segment, list] = segment_paths(&self.dir, number);
            unlink(&**files, &list)?;
            unlink(&**files, &segment)
        });
        removed.and_then(|()| files.sync_dir(dir)).inspect_err(|error| {
            increment(&self.counters.errors, 1);
            if !self.has_unlink_failed.swap(true, Ordering::Relaxed) {
                warn!(%error, folder = %dir.display(), "could not remove old segments");
            }
        })?;
        self.has_unlink_failed.store(false, Ordering::Relaxed);
        self.stamps().retain(|number, _| !discarded.contains(number));
        Ok(())
    }
}
