//! What is kept on disk, and where: the segments, the index of their records, and the counts.
//!
//! # Invariants
//! - A stamp counts until the file that may have it is gone for good: unlinked, and the folder
//!   synced. Else a power failure could bring back what a forgotten purge had removed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::fs;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard, RwLock};
use rustix::io::Errno;
use tracing::warn;

use crate::files::{read_whole, replace, unlink};
use crate::folder::{CLEARED, Folder};
use crate::index::{Index, Place};
use crate::list::{self, Entry};
use crate::segment::{Segment, paths};

/// Keeps [`FileRange`](crate::FileRange)s for later requests.
pub trait RangeHolder: Debug + Send + Sync {
    /// Drops those that are gone. Until then their segment takes room, and the writer evicts further ones.
    fn release_gone(&self);
}

/// Segments with their records.
#[derive(Debug)]
pub(crate) struct Stock {
    pub(crate) folder: Folder,
    /// See [`crate::Options::capacity`]; it may change.
    pub(crate) capacity: AtomicU64,
    pub(crate) index: Index,
    segments: RwLock<BTreeMap<u32, Arc<Segment>>>,
    /// The number that was given last.
    newest: AtomicU32,
    /// The least stamp of each segment file that may exist; 0: not known yet, `MAX`: no record.
    stamps: Mutex<BTreeMap<u32, u64>>,
    /// Some of these files could not be removed at the last try.
    keeps_gone: AtomicBool,
    /// Bytes of all segments that someone can still read.
    held: Arc<AtomicU64>,
    pub(crate) holder: OnceLock<Arc<dyn RangeHolder>>,
    pub(crate) counts: Counts,
}

/// What happened in this life of the process.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) written: AtomicU64,
    pub(crate) read: AtomicU64,
    pub(crate) dropped: AtomicU64,
    pub(crate) errors: AtomicU64,
    /// Bytes written that `write_rate` has not allowed yet.
    pub(crate) spent: AtomicU64,
    /// Nothing is accepted for now.
    pub(crate) is_off: AtomicBool,
    /// Why nothing is written.
    trouble: Mutex<Option<String>>,
}

impl Counts {
    pub(crate) fn trouble(&self) -> MutexGuard<'_, Option<String>> {
        self.trouble.lock()
    }
}

/// Whether the process, or the system, has too many open files.
fn is_short_of_files(error: &io::Error) -> bool {
    [Errno::MFILE, Errno::NFILE].map(Some).contains(&Errno::from_io_error(error))
}

/// Adds to a counter.
pub(crate) fn add(counter: &AtomicU64, number: u64) {
    counter.fetch_add(number, Ordering::Relaxed);
}

impl Stock {
    /// Opens the segments in the folder, without reading them.
    pub(crate) fn open(folder: &Folder, capacity: u64) -> io::Result<Self> {
        let stock = Self {
            folder: folder.clone(),
            capacity: capacity.into(),
            index: Index::new(),
            segments: RwLock::default(),
            newest: AtomicU32::new(0),
            stamps: Mutex::default(),
            keeps_gone: AtomicBool::new(false),
            held: Arc::default(),
            holder: OnceLock::new(),
            counts: Counts::default(),
        };
        let is_cleared = folder.path().join(CLEARED).exists();
        let mut found = BTreeSet::new();
        for entry in fs::read_dir(folder.path())? {
            let entry = entry?;
            let name = entry.file_name();
            if name.to_str().is_some_and(|name| name.ends_with(".list.new")) {
                unlink(&**folder.files(), &entry.path())?; // the process ended while it wrote it
            }
            let parts = name.to_str().and_then(|name| name.rsplit_once('.'));
            let Some((stem, "segment" | "list")) = parts else { continue };
            let number = stem.parse::<u32>().ok();
            found.extend(number.filter(|number| number.to_string() == stem));
        }
        for &number in &found {
            stock.newest.store(number, Ordering::Relaxed);
            stock.stamps().insert(number, 0);
            if is_cleared {
                continue;
            }
            let [segment, list] = paths(folder, number);
            let opened = folder.files().open(&segment).and_then(|file| {
                let bytes = file.metadata()?.len() + fs::metadata(&list)?.len();
                Ok(Segment::new(folder, number, file, bytes, Arc::clone(&stock.held)))
            });
            match opened {
                Ok(segment) => stock.add(Arc::new(segment), 0),
                // The process ended while it made or removed the two files.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                // The files are fine: the process may not open as many.
                Err(error) if is_short_of_files(&error) => return Err(error),
                Err(error) => {
                    warn!(%error, segment = number, "dropped a segment that cannot be opened");
                    add(&stock.counts.errors, 1);
                    stock.give_up(number);
                }
            }
        }
        let removed = stock.unlink_gone();
        if is_cleared {
            removed?;
            unlink(&**folder.files(), &folder.path().join(CLEARED))?;
        }
        Ok(stock) // other files are removed later
    }

    fn stamps(&self) -> MutexGuard<'_, BTreeMap<u32, u64>> {
        self.stamps.lock()
    }

    /// A number for a new segment, whose files may exist from now on.
    pub(crate) fn next_number(&self) -> u32 {
        self.newest.fetch_add(1, Ordering::Relaxed).wrapping_add(1)
    }

    pub(crate) fn held(&self) -> &Arc<AtomicU64> {
        &self.held
    }

    /// Adds a segment whose records have this stamp or greater ones.
    pub(crate) fn add(&self, segment: Arc<Segment>, least: u64) {
        let number = segment.number;
        // First, as files of unknown segments are removed.
        self.segments.write().insert(number, segment);
        self.stamps().insert(number, least);
    }

    /// The files of this number are to be removed, if there are any.
    pub(crate) fn abandon(&self, number: u32) {
        self.stamps().entry(number).or_insert(u64::MAX);
    }

    /// Everything in a segment is known now.
    pub(crate) fn set_least_stamp(&self, number: u32, least: u64) {
        if let Some(stamp) = self.stamps().get_mut(&number) {
            *stamp = least;
        }
    }

    /// A segment gets a record with this stamp.
    pub(crate) fn lower_stamp(&self, number: u32, stamp: u64) {
        if let Some(least) = self.stamps().get_mut(&number) {
            *least = stamp.min(*least);
        }
    }

    /// The least stamp of all files.
    pub(crate) fn least_stamp(&self) -> Option<u64> {
        self.stamps().values().copied().min().filter(|&least| least < u64::MAX)
    }

    /// The segment of a place, if it is still there.
    pub(crate) fn segment(&self, place: Place) -> Option<Arc<Segment>> {
        let number = place.segment(self.newest.load(Ordering::Relaxed));
        let segments = self.segments.read();
        segments.get(&number).map(Arc::clone)
    }

    /// All of them, the oldest first.
    pub(crate) fn segments(&self) -> Vec<Arc<Segment>> {
        let segments = self.segments.read();
        segments.values().map(Arc::clone).collect()
    }

    /// Number of segments.
    pub(crate) fn len(&self) -> usize {
        self.segments.read().len()
    }

    /// Bytes of the segments that are in use, and of those as well that have gone but are read.
    pub(crate) fn bytes(&self) -> (u64, u64) {
        let segments = self.segments.read();
        let live = segments.values().map(|segment| segment.bytes()).sum();
        (live, self.held.load(Ordering::Relaxed).max(live))
    }

    /// Gives up a segment, with all records that have not moved.
    pub(crate) fn discard(&self, number: u32) {
        let mut segments = self.segments.write();
        let gone = segments.remove(&number);
        drop(segments);
        if let Some(segment) = gone {
            segment.set_gone();
        }
        self.index.retain(|_, place| !place.is_in(number));
        if let Some(holder) = self.holder.get() {
            holder.release_gone();
        }
        self.unlink_gone().ok(); // and again later
    }

    /// Gives up a segment that cannot be read. What its list says of older ones still counts.
    pub(crate) fn give_up(&self, number: u32) {
        if let Err(error) = self.pass_notes(number) {
            warn!(%error, segment = number, "could not record dropped records: older ones may reappear");
        }
        self.discard(number);
    }

    /// What the list of a segment says.
    pub(crate) fn listed(&self, number: u32) -> io::Result<Vec<Entry>> {
        let [_, path] = paths(&self.folder, number);
        let bytes = read_whole(&**self.folder.files(), &path, list::MAX_BYTES)?;
        Ok(list::decode(&bytes.unwrap_or_default(), self.folder.sums()).entries)
    }

    /// Notes in the next older list that all keys of this one were dropped: the newest records of
    /// them are in newer segments, or go with this one.
    fn pass_notes(&self, number: u32) -> io::Result<()> {
        let segments = self.segments.read();
        let older = segments.range(..number).next_back().map(|(_, older)| Arc::clone(older));
        drop(segments);
        let Some(older) = older else { return Ok(()) };
        let listed = self.listed(number)?;
        let notes: Vec<Entry> = listed.iter().map(|entry| Entry::dropped(entry.hash)).collect();
        let [_, path] = paths(&self.folder, older.number);
        let end = fs::metadata(&path)?.len();
        // Batches begin at multiples of 8, also behind one that was cut.
        let at = end.next_multiple_of(8);
        let mut batch = vec![0; usize::try_from(at - end).unwrap_or_default()];
        batch.extend(list::encode(&notes, false, at, self.folder.sums()));
        older.grow(batch.len() as u64);
        self.folder.files().append(&path, &batch)
    }

    /// Gives up everything. An error means that some of it may come back at the next start. Once
    /// the note is written, the next start removes what is left.
    pub(crate) fn discard_all(&self) -> io::Result<()> {
        let (files, folder) = (self.folder.files(), self.folder.path());
        let noted = replace(&**files, folder, CLEARED, &[]);
        let mut segments = self.segments.write();
        let gone = std::mem::take(&mut *segments);
        drop(segments);
        gone.values().for_each(|segment| segment.set_gone());
        self.index.clear();
        match self.unlink_gone() {
            Ok(()) => unlink(&**files, &folder.join(CLEARED)),
            Err(_) => noted,
        }
    }

    /// Removes the files of segments that were given up.
    pub(crate) fn unlink_gone(&self) -> io::Result<()> {
        let mut gone: Vec<u32> = self.stamps().keys().copied().collect();
        let segments = self.segments.read();
        gone.retain(|number| !segments.contains_key(number));
        drop(segments);
        if gone.is_empty() {
            return Ok(());
        }
        let (files, folder) = (self.folder.files(), self.folder.path());
        let removed = gone.iter().try_for_each(|&number| {
            let [segment, list] = paths(&self.folder, number);
            unlink(&**files, &list)?;
            unlink(&**files, &segment)
        });
        removed.and_then(|()| files.sync_folder(folder)).inspect_err(|error| {
            add(&self.counts.errors, 1);
            if !self.keeps_gone.swap(true, Ordering::Relaxed) {
                warn!(%error, folder = %folder.display(), "could not remove old segments");
            }
        })?;
        self.keeps_gone.store(false, Ordering::Relaxed);
        self.stamps().retain(|number, _| !gone.contains(number));
        Ok(())
    }
}
