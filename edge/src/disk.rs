//! The disk behind the store: what it holds outlives a restart.
//!
//! - [`place`] its folder · [`missed`] what happened before this process had it
//! - [`record`] what is written of a URL · [`admission`] which URLs · [`writes`], [`keeper`] from the store to the disk
//! - [`recalls`] from the disk to the store, once for all who wait · [`recent_keys`] use counts · [`open_bodies`]
//!
//! The package `meridian_edge_disk` has the files, and [`crate::purge`] knows which of them may be used.
//!
//! # Invariants
//! - No serving thread waits for the disk: it hands over, and is told.
//! - Nothing here fails a request: without an answer from the disk, an origin is asked.
//! - While another process has the folder, or the disk does not answer, the edge works without it, and takes it
//!   over later.

mod admission;
mod keeper;
mod missed;
mod open_bodies;
pub(crate) mod place;
pub(crate) mod recalls;
pub(crate) mod recent_keys;
mod record;
#[cfg(test)]
mod tests;
mod writes;

use std::collections::HashSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{SendError, sync_channel};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use futures_util::FutureExt as _;
use meridian_config::edge::Edge as EdgeConfig;
use meridian_edge_disk::{Content, Kept, KeptBody, Record, Totals};
use meridian_edge_rules::language::Reading;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::disk::admission::Admission;
use crate::disk::keeper::{Keeper, Offer, Outcome, Write};
use crate::disk::missed::Missed;
use crate::disk::open_bodies::OpenBodies;
use crate::disk::place::{Place, Taken, UNUSABLE};
use crate::disk::recalls::{Recall, Recalls};
use crate::disk::recent_keys::RecentKeys;
use crate::disk::record::Moment;
use crate::purge::disk_validity::{DiskValidity, Old};
use crate::purge::epochs::{Epochs, Limits, PurgeState, Stamp};
use crate::purge::journal::{self, PurgeJournal};
use crate::store::Stored;
use crate::store::behind::Behind as _;
use crate::store::key::CacheKey;
use crate::sys::clock::{SharedClock, since_boot};

/// So much of a large body is checked before it is used: all of most of them.
const CHECKED: u64 = 8 << 20;
/// Disk hits within which a second request admits a small response to a full memory cache.
const RECENT_READS: u64 = 4_096;
/// How long the start of the edge waits for its disk.
const START: Duration = Duration::from_secs(10);
/// A control replica needs less to start with its machine. After a power failure that may be as long ago as the start
/// of this edge.
const REPLICA_START: Duration = Duration::from_secs(30);

/// How long an edge that ends waits for its disk beyond `accept.drain_timeout`. The process allows a second more.
const CLOSING: Duration = Duration::from_secs(2);

/// What is counted here; the rest is in [`Totals`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// URLs that came back from the disk.
    pub(crate) recalled: AtomicU64,
    /// Those that were purged, or could not be read.
    pub(crate) useless: AtomicU64,
    /// Requests that did not wait for a slow read.
    pub(crate) overtaken: AtomicU64,
}

/// See the module.
pub(crate) struct Disk {
    place: Place,
    clock: SharedClock,
    epochs: Arc<Epochs>,
    /// Empty while the folder cannot be used.
    content: ArcSwapOption<Content>,
    /// See [`Moment::went_back`].
    went_back: AtomicBool,
    keeper: Keeper,
    admission: Admission,
    /// A wait for the write queue has timed out, and the queue is still long.
    is_stalled: AtomicBool,
    recalls: Recalls,
    /// Served from disk without entering memory.
    pub(crate) recent_keys: RecentKeys,
    /// Held while the content comes.
    missed: Mutex<Missed>,
    pub(crate) open_bodies: Arc<OpenBodies>,
    /// Alive while a thread still opens the folder for the start, which has gone on without it.
    opening: Weak<()>,
    pub(crate) counters: Counters,
}

/// Variants that were read. Purges of them are not forgotten as long as this exists.
pub(crate) struct Back {
    pub(crate) variants: Vec<Stored>,
    /// The number of the file that has them.
    pub(crate) segment: u32,
    /// The stamp of their record, as it counts in this life.
    pub(crate) stamp: u64,
    _held: Stamp,
}

/// What the start finds on disk.
struct Opened {
    journal: PurgeJournal,
    disk: Arc<Disk>,
}

impl Opened {
    /// Gives the folder back: the edge has started without it.
    fn give_up(self) {
        // The folder is in use, here. So this only leaves the note that its journal lacks purges of this edge.
        drop(self.disk.place.take());
        if let Some(content) = self.disk.content.swap(None) {
            content.close();
        }
        self.journal.close();
    }
}

/// What the edge knows of purges, and its disk if it has one. Blocks, but not for long if the disk hangs.
pub(crate) fn open(
    config: &EdgeConfig,
    limits: Limits,
    clock: &SharedClock,
) -> (PurgeJournal, Option<Arc<Disk>>) {
    open_within(config, limits, clock, START)
}

fn open_within(
    config: &EdgeConfig,
    limits: Limits,
    clock: &SharedClock,
    most: Duration,
) -> (PurgeJournal, Option<Arc<Disk>>) {
    let Some(place) = Place::of(config) else {
        return (PurgeJournal::none(limits, clock.mono()), None);
    };
    // Without room: what comes too late goes back to the thread.
    let (tell, told) = sync_channel(0);
    let (alive, has_control) = (Arc::new(()), config.control.is_some());
    let (opening, its_clock) = (Arc::downgrade(&alive), Arc::clone(clock));
    let work = move || {
        let opened = open_now(place, has_control, limits, &its_clock);
        if let Err(SendError(late)) = tell.send(opened) {
            late.give_up();
        }
        drop(alive);
    };
    // Nothing joins it: a disk that hangs must not stop the process from ending.
    if let Err(error) = thread::Builder::new().name("disk-start".to_owned()).spawn(work) {
        warn!(%error, "cannot start a thread for the disk");
    }
    if let Ok(Opened { journal, disk }) = told.recv_timeout(most) {
        return (journal, Some(disk));
    }
    warn!("the disk does not respond: the edge starts without it, and uses it when it recovers");
    let start = journal::Moment { now: clock.now(), since_boot: since_boot() };
    let journal = PurgeJournal::waiting(None, limits, None, &start);
    let disk = Place::of(config)
        .map(|place| Disk::new(place, None, false, clock, &journal.epochs, opening));
    (journal, disk)
}

/// Blocks as long as the disk does.
fn open_now(place: Place, has_control: bool, limits: Limits, clock: &SharedClock) -> Opened {
    let taken = place.take();
    let start = journal::Moment { now: clock.now(), since_boot: since_boot() };
    let patience = has_control.then(|| place.config.effective_purge_sync_timeout().get());
    let journal = match &taken {
        Some(taken) => {
            let journal = PurgeJournal::open(&taken.folder, limits, patience, &start);
            if place.config.purge_sync_timeout.is_none() && !taken.folder.same_boot() {
                journal.validity.expect_replicas(REPLICA_START);
            }
            journal
        }
        None => PurgeJournal::waiting(place.before().as_deref(), limits, patience, &start),
    };
    let (is_known, epochs) = (journal.has_old(), &journal.epochs);
    let disk = Disk::new(place, taken.as_ref(), is_known, clock, epochs, Weak::new());
    Opened { journal, disk }
}

/// Completes when an edge has waited long enough for its disk, after `stop`.
pub(crate) async fn overdue(stop: CancellationToken, drain_timeout: Duration) {
    stop.cancelled().await;
    sleep(drain_timeout + CLOSING).await;
    warn!("stopped before all disk writes finished: the disk timed out");
}

impl Disk {
    /// `is_known`: purges are known that came before this process began.
    fn new(
        place: Place,
        taken: Option<&Taken>,
        is_known: bool,
        clock: &SharedClock,
        epochs: &Arc<Epochs>,
        opening: Weak<()>,
    ) -> Arc<Self> {
        let disk = Self {
            missed: Mutex::new(Missed::since(place.before())),
            admission: Admission::new(place.capacity()),
            is_stalled: AtomicBool::new(false),
            place,
            clock: Arc::clone(clock),
            epochs: Arc::clone(epochs),
            content: ArcSwapOption::empty(),
            went_back: AtomicBool::new(false),
            keeper: Keeper::default(),
            recalls: Recalls::default(),
            recent_keys: RecentKeys::new(RECENT_READS),
            open_bodies: Arc::default(),
            opening,
            counters: Counters::default(),
        };
        if let Some(taken) = taken {
            disk.begin(taken, is_known);
        }
        Arc::new(disk)
    }

    /// Gets its folder after another process, once [`Disk::take`] has it. Blocks.
    pub(crate) fn take_over(&self, taken: Taken, journal: &PurgeJournal) {
        let take = |may_stay| {
            self.begin(&taken, may_stay);
            !self.is_waiting()
        };
        if journal.adopt(&taken.folder, taken.before.as_deref(), take) {
            *self.missed() = Missed::default(); // it would keep the mark, which empties the disk at the next start
            self.place.has_taken(taken);
        }
    }

    /// Puts its folder to use. What is in there goes if purges of it may be unknown. Blocks.
    fn begin(&self, taken: &Taken, is_known: bool) {
        let folder = &taken.folder;
        let opened = Content::open(folder, &self.place.options());
        let content = match opened {
            Ok(content) => content,
            Err(error) => return warn!(%error, "{UNUSABLE}"),
        };
        content.set_holder(Arc::<OpenBodies>::clone(&self.open_bodies));
        let forget = |missed: Option<HashSet<u64>>| {
            let is_known = missed.is_some();
            missed.into_iter().flatten().for_each(|hash| content.remove_hashed(hash));
            is_known
        };
        // Most of it before the lock, for which serving threads may wait.
        let noted = self.missed().take();
        let may_stay = is_known && forget(noted);
        if !may_stay && let Err(error) = content.clear() {
            return warn!(%error, "{UNUSABLE}");
        }
        let day = self.clock.now().wall;
        let went_back = !folder.same_boot() && taken.written.is_some_and(|last| day < last);
        if went_back {
            warn!(
                "the system clock went back while the machine was off: responses on disk are \
                   treated as stale"
            );
        }
        self.went_back.store(went_back, Ordering::Relaxed);
        let (path, starts) = (self.place.config.folder.display(), folder.starts());
        info!(folder = %path, starts, kept = may_stay, "using the disk");
        let mut missed = self.missed();
        let is_complete = forget(missed.take());
        if is_complete || !may_stay {
            self.content.store(Some(Arc::new(content)));
        }
    }

    /// Changes its size.
    pub(crate) fn resize(&self, capacity: u64) {
        self.place.set_capacity(capacity);
        if let Some(content) = &*self.content.load() {
            content.resize(capacity);
        }
    }

    /// Its folder, if it has waited for that, and another process has left it, or the disk answers again. Blocks.
    pub(crate) fn take(&self) -> Option<Taken> {
        let is_opening = self.opening.strong_count() > 0;
        if self.is_waiting() && !is_opening { self.place.take() } else { None }
    }

    /// This process is about to work without its folder. Blocks.
    pub(crate) fn passes_over(&self) {
        self.place.mark();
    }

    /// Whether it waits for its folder.
    pub(crate) fn is_waiting(&self) -> bool {
        self.content.load().is_none()
    }

    /// Whether it does not know yet all that it has.
    pub(crate) fn is_loading(&self) -> bool {
        self.content.load().as_ref().is_some_and(|content| !content.is_loaded())
    }

    fn moment(&self) -> Moment {
        Moment {
            now: self.clock.now(),
            since_boot: since_boot(),
            boot: self.place.boot,
            went_back: self.went_back.load(Ordering::Relaxed),
        }
    }

    /// Writes what the store offers until [`Disk::close`], on a thread of its own.
    pub(crate) fn work(&self) {
        self.keeper.work(|| self.clock.mono(), |key, offer| self.write(key, offer));
        if let Some(content) = self.content.swap(None) {
            content.close();
        }
    }

    /// Ends [`Disk::work`] after what was offered so far.
    pub(crate) fn close(&self) {
        self.keeper.close();
    }

    fn write(&self, key: &str, offer: &Offer) -> Option<Write> {
        let content = self.content.load_full()?;
        let key = Bytes::copy_from_slice(key.as_bytes());
        let written = record::write(&offer.variants, &self.moment());
        let (stamp, can_stay) = (offer.stamp.epoch(), offer.can_stay);
        Some(Box::new(move || {
            let Some((meta, bodies)) = written else {
                content.remove(&key); // what it has is older
                return Outcome::Unfit;
            };
            let mut record = Record { key, stamp, meta, bodies };
            record.align();
            let fits = content.fits(&record);
            let is_taken = if can_stay { content.renew(record) } else { content.write(record) };
            match is_taken {
                true => Outcome::Accepted,
                false if fits => Outcome::Refused,
                false => Outcome::Unfit,
            }
        }))
    }

    /// Whether it probably has something for `key`.
    pub(crate) fn may_have(&self, key: &str) -> bool {
        self.content.load().as_ref().is_some_and(|content| content.has(key.as_bytes()))
    }

    /// The read for `key`, and whether the caller has to do it, by [`Disk::read`] and [`Disk::end`].
    pub(crate) fn join(&self, key: &CacheKey) -> (Arc<Recall>, bool) {
        self.recalls.join(key)
    }

    /// Tells all requests that wait for a read that it is over. Call it once.
    pub(crate) fn end(&self, key: &CacheKey, recall: &Recall, found: Option<Vec<Stored>>) {
        let count = if found.is_some() { &self.counters.recalled } else { &self.counters.useless };
        count.fetch_add(1, Ordering::Relaxed);
        self.recalls.end(key, recall, found);
    }

    /// Reads all variants under `key` that were not purged, as far as `validity` allows it. `reading` is that of
    /// the site.
    pub(crate) async fn read(
        &self,
        key: &CacheKey,
        reading: Reading,
        validity: &DiskValidity,
    ) -> Option<Back> {
        // First, as what is read waits in memory, and many may ask at a start.
        if let Old::Soon(until) = validity.now(self.clock.mono()) {
            validity.opened(until).await;
        }
        let (tell, told) = oneshot::channel();
        let held = {
            let content = self.content.load_full()?; // not across the wait: who drops it last blocks
            let held = self.hold(&content, key)?;
            content.read(key.as_str().as_bytes(), move |kept| drop(tell.send(kept)));
            held
        };
        let kept = told.await.ok().flatten()?;
        if self.epochs.is_old(kept.stamp) && !may_use(validity, self.clock.mono()).await {
            return None;
        }
        if !are_whole(&kept.bodies).await {
            return None; // a damaged record is dropped at the next read, a busy disk has it later
        }
        self.revive(key, kept, held, reading).await
    }

    /// The same for a small record that the system has in memory. `None`: it is for [`Disk::read`].
    pub(crate) fn read_now(
        &self,
        key: &CacheKey,
        reading: Reading,
        validity: &DiskValidity,
    ) -> Option<Back> {
        let (content, now) = (self.content.load(), self.clock.mono());
        let content = content.as_ref()?;
        let held = self.hold(content, key)?;
        let kept = content.read_now(key.as_str().as_bytes())?;
        let may_use = || matches!(validity.now(now), Old::Yes | Old::Lagging);
        if self.epochs.is_old(kept.stamp) && !may_use() {
            return None;
        }
        // Only large bodies make it wait.
        self.revive(key, kept, held, reading).now_or_never().flatten()
    }

    /// Keeps purges of what is read next. `None`: the record is out of date.
    fn hold(&self, content: &Content, key: &CacheKey) -> Option<Stamp> {
        if self.keeper.supersedes(key.as_str()) {
            return None; // the store has let the newer response go before it was written
        }
        let oldest = content.oldest_stamp().unwrap_or_else(|| self.epochs.current());
        Some(self.epochs.hold(oldest))
    }

    /// The variants of a record that were not purged.
    async fn revive(
        &self,
        key: &CacheKey,
        kept: Kept,
        held: Stamp,
        reading: Reading,
    ) -> Option<Back> {
        let Kept { stamp, meta, bodies, segment, .. } = kept;
        let (epochs, moment) = (&self.epochs, self.moment());
        let stamp = epochs.kept_stamp(stamp);
        let goal = record::Goal { key, epochs, stamp, reading, moment };
        let mut variants = record::read(&meta, bodies, &goal).await.unwrap_or_default();
        // A running sweep may have passed its place in the store already.
        variants.retain(|stored| {
            epochs.update_mark(stored.mark(), || key.resource()) != PurgeState::Purged
        });
        if variants.is_empty() {
            self.forget(key.as_str());
            return None;
        }
        self.open_bodies.add_variants(&variants);
        Some(Back { variants, segment, stamp, _held: held })
    }

    fn missed(&self) -> MutexGuard<'_, Missed> {
        self.missed.lock()
    }

    /// Its content. If there is none yet, what another process has of `key` counts as out of date.
    fn content_for(&self, key: &str) -> Option<Arc<Content>> {
        let content = self.content.load_full();
        if content.is_some() {
            return content;
        }
        let mut missed = self.missed();
        let content = self.content.load_full(); // it may have come just now
        if content.is_none() {
            missed.add(key);
        }
        content
    }

    /// `disk.capacity`.
    pub(crate) fn capacity(&self) -> u64 {
        self.place.capacity()
    }

    /// The state of its files, if it has them.
    pub(crate) fn totals(&self) -> Option<Totals> {
        let waiting = self.keeper.waiting(); // first: from there responses go to the files
        let totals = self.content.load().as_ref().map(|content| content.totals())?;
        Some(Totals { queue: totals.queue + waiting, ..totals })
    }
}

/// Whether the purges are known that came while the edge was away, or the site does without them: the
/// decision about the request considers that. Waits for them, but not for long.
async fn may_use(validity: &DiskValidity, now: Instant) -> bool {
    let old = match validity.now(now) {
        Old::Soon(until) => validity.opened(until).await,
        old @ (Old::Yes | Old::Lagging | Old::No) => old,
    };
    matches!(old, Old::Yes | Old::Lagging)
}

/// Whether the beginnings of large bodies are whole: their first requests do not break off then.
async fn are_whole(bodies: &[KeptBody]) -> bool {
    for body in bodies {
        let KeptBody::File(file) = body else { continue };
        let (tell, told) = oneshot::channel();
        file.checked(0..file.len().min(CHECKED), move |checked| drop(tell.send(checked)));
        if !matches!(told.await, Ok(Ok(()))) {
            return false;
        }
    }
    true
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Disk").field("place", &self.place).finish_non_exhaustive()
    }
}
