//! The disk cache, a persistent tier below the memory store.
//!
//! - [`dir_manager`] acquires its directory · [`missed_keys`] keys invalidated before that
//! - [`record`] format of a URL on disk · [`admission`] which URLs are written · [`writes`],
//!   [`write_queue`] the write path
//! - [`pending_reads`] collapsed reads · [`recent_keys`] use counts · [`open_bodies`]
//! - [`sweep`] removes invalidated records · [`upgrade`] passes the disk to a new process
//! - [`tombstone_files`] keeps tombstones across restarts
//!
//! The package `meridian_edge_disk` manages the files, and [`crate::purge`] decides which records
//! may be used.
//!
//! # Invariants
//! - No serving thread blocks on the disk: it queues the operation and is notified of the result.
//! - Nothing here fails a request: if the disk does not respond, the request goes to an origin.
//! - While another process holds the directory, or the disk does not respond, the edge runs without
//!   it, and takes it over later.

mod admission;
pub(crate) mod dir_manager;
mod missed_keys;
mod open_bodies;
pub mod pending_reads;
pub(crate) mod recent_keys;
mod record;
mod sweep;
#[cfg(test)]
mod tests;
mod tombstone_files;
pub mod upgrade;
mod write_queue;
mod writes;

use std::collections::HashSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{SendError, sync_channel};
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use futures_util::FutureExt as _;
use meridian_config::edge::Edge as EdgeConfig;
use meridian_control_node::sys::handover::wait_for_drain_end;
use meridian_edge_base::sys::clock::{SharedClock, since_boot};
use meridian_edge_disk::{DiskState, DiskStats, DiskStore, Record, RecordBody, StoredRecord};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::disk::admission::DiskAdmission;
use crate::disk::dir_manager::{AcquiredDir, DirManager, UNUSABLE};
use crate::disk::missed_keys::MissedKeys;
use crate::disk::open_bodies::OpenBodies;
use crate::disk::pending_reads::{PendingRead, PendingReads};
use crate::disk::recent_keys::RecentKeys;
pub use crate::disk::record::RecordSite;
use crate::disk::record::Timestamp;
use crate::disk::tombstone_files::TombstoneFiles;
use crate::disk::write_queue::{PendingWrite, WriteFn, WriteOutcome, WriteQueue};
use crate::purge::disk_validity::{DiskUsability, DiskValidity};
use crate::purge::epochs::{DiskHold, EpochLimits, Epochs, PurgeState};
use crate::purge::journal::{self, PurgeJournal};
use crate::purge::relay::Relay;
use crate::store::CacheObject;
use crate::store::key::CacheKey;
use crate::store::lower_tier::LowerTier as _;
use crate::store::tombstones::Announcer;

/// Bytes of a large body that are verified before use. That covers most bodies completely.
const MAX_PRECHECK: u64 = 8 << 20;
/// A small response enters a full memory cache if it is requested again within this many disk hits.
const RECENT_READS: u64 = 4_096;
/// How long startup waits for the disk.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Max time that a control replica needs to start after boot. After a power failure, it may be
/// starting at the same time as this edge.
const REPLICA_START_TIME: Duration = Duration::from_secs(30);

/// How long shutdown waits for the disk beyond `accept.drain_timeout`. The process allows one more
/// second.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Read counters; the others are in [`DiskStats`].
#[derive(Debug, Default)]
pub struct Counters {
    /// URLs read from disk.
    pub reads: AtomicU64,
    /// Records that were purged or unreadable.
    pub failed_reads: AtomicU64,
    /// Requests that stopped waiting for a slow read.
    pub read_timeouts: AtomicU64,
}

pub struct Disk {
    dir: DirManager,
    clock: SharedClock,
    epochs: Arc<Epochs>,
    /// The on-disk store. Empty while the directory cannot be used.
    content: ArcSwapOption<DiskStore>,
    /// See [`Timestamp::clock_went_back`].
    clock_went_back: AtomicBool,
    write_queue: WriteQueue,
    admission: DiskAdmission,
    /// A wait for the write queue has timed out, and the queue is still long.
    is_stalled: AtomicBool,
    pending_reads: PendingReads,
    /// Keys recently served from disk without entering memory.
    pub recent_keys: RecentKeys,
    /// Keys changed before `content` was opened. Locked while `content` is being set.
    missed: Mutex<MissedKeys>,
    pub open_bodies: Arc<OpenBodies>,
    /// Alive while the startup thread is still opening the directory, after startup has continued
    /// without it.
    opening: Weak<()>,
    /// Held while the directory is being acquired after the start.
    acquiring: Mutex<()>,
    /// Set once the directory goes to a new process.
    relay: OnceLock<Relay>,
    tombstone_files: TombstoneFiles,
    pub counters: Counters,
}

/// Variants read from disk. Purge selectors that match them are retained while this value exists.
pub struct LoadedVariants {
    pub variants: Vec<CacheObject>,
    /// The segment file that contains them.
    pub segment: u32,
    /// The stamp of their record, mapped to this process's epochs.
    pub stamp: u64,
    _guard: DiskHold,
}

/// The result of opening the disk at startup.
struct OpenedDisk {
    journal: PurgeJournal,
    disk: Arc<Disk>,
}

impl OpenedDisk {
    /// Releases the directory, because the edge has started without it.
    fn release(self) {
        // This process already holds the directory, so the call only creates the standby marker,
        // which flags the journal as missing purges of this edge.
        drop(self.disk.dir.try_acquire());
        if let Some(content) = self.disk.content.swap(None) {
            content.close();
        }
        self.journal.close();
    }
}

/// Opens the purge journal, and the disk cache if one is configured. Blocks, with a timeout in case
/// the disk hangs.
pub fn open(
    config: &EdgeConfig,
    limits: EpochLimits,
    clock: &SharedClock,
) -> (PurgeJournal, Option<Arc<Disk>>) {
    open_within(config, limits, clock, START_TIMEOUT)
}

fn open_within(
    config: &EdgeConfig,
    limits: EpochLimits,
    clock: &SharedClock,
    timeout: Duration,
) -> (PurgeJournal, Option<Arc<Disk>>) {
    let Some(dir) = DirManager::from_config(config) else {
        return (PurgeJournal::without_disk(limits, clock.mono()), None);
    };
    // Unbuffered, so that a result that comes too late is returned to the thread.
    let (sender, receiver) = sync_channel(0);
    let alive = Arc::new(());
    let has_control = config.control.is_some();
    let opening = Arc::downgrade(&alive);
    let thread_clock = Arc::clone(clock);
    let work = move || {
        let opened = open_blocking(dir, has_control, limits, &thread_clock);
        if let Err(SendError(late)) = sender.send(opened) {
            late.release();
        }
        drop(alive);
    };
    // Never joined: a hung disk must not keep the process from exiting.
    if let Err(error) = thread::Builder::new().name("disk-start".to_owned()).spawn(work) {
        warn!(%error, "cannot start a thread for the disk");
    }
    if let Ok(OpenedDisk { journal, disk }) = receiver.recv_timeout(timeout) {
        return (journal, Some(disk));
    }
    warn!("the disk does not respond: the edge starts without it, and uses it when it recovers");
    let start = journal::Timestamp { now: clock.now(), since_boot: since_boot() };
    let journal = PurgeJournal::for_handover(None, limits, None, &start);
    let disk = DirManager::from_config(config)
        .map(|dir| Disk::new(dir, None, false, clock, &journal.epochs, opening));
    (journal, disk)
}

/// Opens the purge journal and the disk cache. Blocks without a timeout.
fn open_blocking(
    dir: DirManager,
    has_control: bool,
    limits: EpochLimits,
    clock: &SharedClock,
) -> OpenedDisk {
    let acquired = dir.try_acquire();
    let start = journal::Timestamp { now: clock.now(), since_boot: since_boot() };
    let sync_timeout = has_control.then(|| dir.config.effective_purge_sync_timeout().get());
    let journal = match &acquired {
        Some(acquired) => {
            let journal = PurgeJournal::open(&acquired.dir, limits, sync_timeout, &start);
            if dir.config.purge_sync_timeout.is_none() && !acquired.dir.is_same_boot() {
                journal.validity.expect_replicas(REPLICA_START_TIME);
            }
            journal
        }
        None => PurgeJournal::for_handover(dir.handover().as_deref(), limits, sync_timeout, &start),
    };
    let purges_known = journal.has_history();
    let epochs = &journal.epochs;
    let disk = Disk::new(dir, acquired.as_ref(), purges_known, clock, epochs, Weak::new());
    OpenedDisk { journal, disk }
}

/// Completes when shutdown has waited long enough for the disk, after `stop`.
pub async fn wait_for_close_timeout(stop: CancellationToken, drain_timeout: Duration) {
    stop.cancelled().await;
    wait_for_drain_end(drain_timeout + CLOSE_TIMEOUT).await;
    warn!("stopped before all disk writes finished: the disk timed out");
}

impl Disk {
    /// `purges_known`: whether the purges from before this process started are known.
    fn new(
        dir: DirManager,
        acquired: Option<&AcquiredDir>,
        purges_known: bool,
        clock: &SharedClock,
        epochs: &Arc<Epochs>,
        opening: Weak<()>,
    ) -> Arc<Self> {
        let disk = Self {
            missed: Mutex::new(MissedKeys::new(dir.handover())),
            admission: DiskAdmission::new(dir.capacity()),
            is_stalled: AtomicBool::new(false),
            tombstone_files: TombstoneFiles::new(&dir.config.folder),
            dir,
            clock: Arc::clone(clock),
            epochs: Arc::clone(epochs),
            content: ArcSwapOption::empty(),
            clock_went_back: AtomicBool::new(false),
            write_queue: WriteQueue::default(),
            pending_reads: PendingReads::default(),
            recent_keys: RecentKeys::new(RECENT_READS),
            open_bodies: Arc::default(),
            opening,
            acquiring: Mutex::default(),
            relay: OnceLock::new(),
            counters: Counters::default(),
        };
        if let Some(acquired) = acquired {
            disk.open_content(acquired, purges_known);
        }
        Arc::new(disk)
    }

    /// Takes over the directory if the edge waits for it, and it is free. Returns whether it was. Blocks.
    pub fn try_take_over(&self, journal: &PurgeJournal) -> bool {
        let _acquiring = self.acquiring.lock();
        let Some(acquired) = self.try_acquire_dir() else { return false };
        self.take_over(acquired, journal);
        true
    }

    fn take_over(&self, acquired: AcquiredDir, journal: &PurgeJournal) {
        let take = |keep_content| {
            self.open_content(&acquired, keep_content);
            !self.is_waiting()
        };
        if journal.take_over(&acquired.dir, acquired.handover.as_deref(), take) {
            *self.missed() = MissedKeys::default(); // would keep the standby marker, which clears the disk at the next start
            self.dir.finish_handover(acquired);
        }
    }

    /// Opens the cached content, and clears it if purges may have been missed. Blocks.
    fn open_content(&self, acquired: &AcquiredDir, purges_known: bool) {
        let dir = &acquired.dir;
        let opened = DiskStore::open(dir, &self.dir.options());
        let content = match opened {
            Ok(content) => content,
            Err(error) => return warn!(%error, "{UNUSABLE}"),
        };
        content.set_holder(Arc::<OpenBodies>::clone(&self.open_bodies));
        let remove_missed = |missed: Option<HashSet<u64>>| {
            let purges_known = missed.is_some();
            missed.into_iter().flatten().for_each(|hash| content.remove_hashed(hash));
            purges_known
        };
        // Do most of the work before taking the lock, on which serving threads may wait.
        let missed_so_far = self.missed().take();
        let keep_content = purges_known && remove_missed(missed_so_far);
        if !keep_content && let Err(error) = content.clear() {
            return warn!(%error, "{UNUSABLE}");
        }
        let wall = self.clock.now().wall;
        let clock_went_back =
            !dir.is_same_boot() && acquired.modified_at.is_some_and(|last| wall < last);
        if clock_went_back {
            warn!(
                "the system clock went back while the machine was off: responses on disk are \
                   treated as stale"
            );
        }
        self.clock_went_back.store(clock_went_back, Ordering::Relaxed);
        // Load the tombstones even if the content was cleared: they apply to the copies at other
        // edges.
        self.tombstone_files.load(&self.timestamp());
        let path = self.dir.config.folder.display();
        let starts = dir.starts();
        info!(folder = %path, starts, kept = keep_content, "disk cache enabled");
        let mut missed = self.missed();
        let is_complete = remove_missed(missed.take());
        if is_complete || !keep_content {
            self.content.store(Some(Arc::new(content)));
        }
    }

    pub fn resize(&self, capacity: u64) {
        self.dir.set_capacity(capacity);
        if let Some(content) = &*self.content.load() {
            content.resize(capacity);
        }
    }

    /// Acquires the directory if the edge is still waiting for it, and the other process has
    /// released it or the disk has recovered. Blocks.
    fn try_acquire_dir(&self) -> Option<AcquiredDir> {
        let is_opening = self.opening.strong_count() > 0;
        if self.is_waiting() && !is_opening { self.dir.try_acquire() } else { None }
    }

    /// Records that this process is about to serve without the directory. Blocks.
    pub fn mark_bypassed(&self) {
        self.dir.mark_bypassed();
    }

    /// Whether the edge is still waiting for the directory.
    pub fn is_waiting(&self) -> bool {
        self.content.load().is_none()
    }

    /// Whether responses cannot be written at present.
    pub fn is_off(&self) -> bool {
        self.totals().is_none_or(|totals| matches!(totals.state, DiskState::Off(_)))
    }

    /// Whether the index is still being loaded.
    pub fn is_loading(&self) -> bool {
        self.content.load().as_ref().is_some_and(|content| !content.is_loaded())
    }

    fn timestamp(&self) -> Timestamp {
        Timestamp {
            now: self.clock.now(),
            since_boot: since_boot(),
            boot: self.dir.boot_id,
            clock_went_back: self.clock_went_back.load(Ordering::Relaxed),
        }
    }

    /// Writes queued responses until [`Disk::close`]. Runs on its own thread.
    pub fn run_writer(&self) {
        self.write_queue.run(|| self.clock.mono(), |key, pending| self.prepare_write(key, pending));
        if !self.is_waiting() {
            self.tombstone_files.close(|| self.timestamp());
        }
        if self.relay.get().is_some() {
            // Leave the content open in an upgrade, because running requests still read from it.
            self.content.load_full().iter().for_each(|content| content.stop_writing());
        } else if let Some(content) = self.content.swap(None) {
            content.close();
        }
    }

    /// Writes the tombstones if they have changed. Call it regularly. Blocks.
    pub fn save_tombstones(&self) {
        if !self.is_waiting() {
            self.tombstone_files.save_due(|| self.timestamp());
        }
    }

    /// Stops [`Disk::run_writer`] once the queue is drained.
    pub fn close(&self) {
        self.write_queue.close();
    }

    fn prepare_write(&self, key: &str, pending: &PendingWrite) -> Option<WriteFn> {
        let content = self.content.load_full()?;
        let key = Bytes::copy_from_slice(key.as_bytes());
        let encoded = record::encode(&pending.variants, &self.timestamp());
        let checked = pending.stamp.epoch();
        let marks = pending.variants.iter().map(CacheObject::mark);
        let stamp = marks.fold(checked, |stamp, mark| self.epochs.choose_disk_stamp(mark, stamp));
        let keep_old = pending.keep_old;
        Some(Box::new(move || {
            let Some((meta, bodies)) = encoded else {
                content.remove(&key); // the record on disk is older
                return WriteOutcome::Unwritable;
            };
            let mut record = Record { key, stamp, meta, bodies };
            record.align();
            let fits = content.fits(&record);
            let is_accepted =
                if keep_old { content.rewrite(record) } else { content.write(record) };
            match is_accepted {
                true => WriteOutcome::Accepted,
                false if fits => WriteOutcome::Rejected,
                false => WriteOutcome::Unwritable,
            }
        }))
    }

    /// Whether the disk probably has a record for `key`.
    pub fn may_contain(&self, key: &str) -> bool {
        self.content.load().as_ref().is_some_and(|content| content.contains(key.as_bytes()))
    }

    /// The pending read for `key`, and whether the caller must perform it with [`Disk::read`] and
    /// [`Disk::finish_read`].
    pub fn join_read(&self, key: &CacheKey) -> (Arc<PendingRead>, bool) {
        self.pending_reads.join(key)
    }

    /// Completes a read and wakes all requests that wait for it. Call it once.
    pub fn finish_read(&self, key: &CacheKey, read: &PendingRead, found: Option<Vec<CacheObject>>) {
        let count =
            if found.is_some() { &self.counters.reads } else { &self.counters.failed_reads };
        count.fetch_add(1, Ordering::Relaxed);
        self.pending_reads.finish(key, read, found);
    }

    /// Reads all unpurged variants of `key`, if `validity` allows it.
    pub async fn read(
        &self,
        key: &CacheKey,
        site: &dyn RecordSite,
        validity: &DiskValidity,
    ) -> Option<LoadedVariants> {
        // Wait before reading: records would pile up in memory, and many requests may arrive at
        // startup.
        if let DiskUsability::WaitUntil(until) = validity.usability(self.clock.mono()) {
            validity.wait_for_sync(until).await;
        }
        let (sender, receiver) = oneshot::channel();
        let guard = {
            let content = self.content.load_full()?; // not held across the await: the last drop blocks
            let guard = self.hold_purges(&content, key)?;
            content.read(key.as_str().as_bytes(), move |entry| drop(sender.send(entry)));
            guard
        };
        let entry = receiver.await.ok().flatten()?;
        if self.epochs.is_before_restart(entry.stamp)
            && !wait_until_usable(validity, self.clock.mono()).await
        {
            return None;
        }
        if !verify_bodies(&entry.bodies).await {
            return None; // a damaged record is dropped at the next read; after a busy disk, a later read succeeds
        }
        self.decode_variants(key, entry, guard, site).await
    }

    /// Reads a small record from the page cache without waiting. `None`: use [`Disk::read`].
    pub fn try_read(
        &self,
        key: &CacheKey,
        site: &dyn RecordSite,
        validity: &DiskValidity,
    ) -> Option<LoadedVariants> {
        let content = self.content.load();
        let now = self.clock.mono();
        let content = content.as_ref()?;
        let guard = self.hold_purges(content, key)?;
        let entry = content.try_read_cached(key.as_str().as_bytes())?;
        let may_use =
            || matches!(validity.usability(now), DiskUsability::Usable | DiskUsability::Lagging);
        if self.epochs.is_before_restart(entry.stamp) && !may_use() {
            return None;
        }
        // The future is pending only for large bodies.
        self.decode_variants(key, entry, guard, site).now_or_never().flatten()
    }

    /// Retains the purge selectors needed to check the record that is read next. `None`: the record
    /// is out of date.
    fn hold_purges(&self, content: &DiskStore, key: &CacheKey) -> Option<DiskHold> {
        if self.write_queue.supersedes(key.as_str()) {
            return None; // a newer response was evicted from memory and is still queued for writing
        }
        let oldest = content.oldest_stamp().unwrap_or_else(|| self.epochs.current());
        Some(self.epochs.hold_for_disk(oldest))
    }

    /// Decodes the variants of a record, without the purged ones.
    async fn decode_variants(
        &self,
        key: &CacheKey,
        entry: StoredRecord,
        guard: DiskHold,
        site: &dyn RecordSite,
    ) -> Option<LoadedVariants> {
        let StoredRecord { stamp, meta, bodies, segment, .. } = entry;
        let epochs = &self.epochs;
        let timestamp = self.timestamp();
        let is_before_restart = epochs.is_before_restart(stamp);
        let stamp = epochs.map_disk_stamp(stamp);
        let decoder = record::RecordDecoder { key, epochs, stamp, site, timestamp };
        let mut variants = record::decode(&meta, bodies, &decoder).await.unwrap_or_default();
        // A running sweep may already have passed this key in the store.
        variants.retain(|stored| {
            epochs.update_mark(stored.mark(), || key.resource()) != PurgeState::Purged
        });
        // A running edge applies a sibling's notice at once, but a stopped one could not.
        if is_before_restart {
            let tombstones = &self.tombstone_files.tombstones;
            variants.retain(|stored| {
                !tombstones.has_notice_from(Announcer::Sibling, key.as_str(), stored.head())
            });
        }
        if variants.is_empty() {
            self.invalidate(key.as_str());
            return None;
        }
        self.open_bodies.add_variants(&variants);
        Some(LoadedVariants { variants, segment, stamp, _guard: guard })
    }

    fn missed(&self) -> MutexGuard<'_, MissedKeys> {
        self.missed.lock()
    }

    /// The on-disk store. If it is not open yet, returns `None` and marks the other process's
    /// record for `key` as out of date.
    fn content_for(&self, key: &str) -> Option<Arc<DiskStore>> {
        let content = self.content.load_full();
        if content.is_some() {
            return content;
        }
        let mut missed = self.missed();
        let content = self.content.load_full(); // it may have been opened just now
        if content.is_none() {
            missed.add(key);
        }
        content
    }

    /// The keys on disk in one of 256 shards. Blocks.
    pub fn list_keys(&self, shard: u8) -> Vec<Arc<str>> {
        let keys = self.content.load_full().map(|content| content.list_keys(shard));
        keys.iter().flatten().filter_map(|key| Some(str::from_utf8(key).ok()?.into())).collect()
    }

    /// The current value of `disk.capacity`.
    pub fn capacity(&self) -> u64 {
        self.dir.capacity()
    }

    /// Statistics of the files, if they are open.
    pub fn totals(&self) -> Option<DiskStats> {
        let waiting = self.write_queue.queued_bytes(); // read first, because bytes move from this queue to the next
        let totals = self.content.load().as_ref().map(|content| content.stats())?;
        Some(DiskStats { queue: totals.queue + waiting, ..totals })
    }
}

/// Whether records from before the restart may be used: the missed purges are known, or the
/// records are revalidated later. Waits briefly for the purges.
async fn wait_until_usable(validity: &DiskValidity, now: Instant) -> bool {
    let usability = match validity.usability(now) {
        DiskUsability::WaitUntil(until) => validity.wait_for_sync(until).await,
        usability @ (DiskUsability::Usable | DiskUsability::Lagging | DiskUsability::Unusable) => {
            usability
        }
    };
    matches!(usability, DiskUsability::Usable | DiskUsability::Lagging)
}

/// Verifies the start of each large body, so that the first responses are not cut off by damaged
/// data.
async fn verify_bodies(bodies: &[RecordBody]) -> bool {
    for body in bodies {
        let RecordBody::File(file) = body else { continue };
        let (sender, receiver) = oneshot::channel();
        file.prefetch(0..file.len().min(MAX_PRECHECK), move |checked| drop(sender.send(checked)));
        if !matches!(receiver.await, Ok(Ok(()))) {
            return false;
        }
    }
    true
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Disk").field("place", &self.dir).finish_non_exhaustive()
    }
}
