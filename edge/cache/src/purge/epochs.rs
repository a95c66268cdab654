//! Purge epochs: decide which stored responses a purge has invalidated, without searching for them.
//!
//! [`crate::purge`] explains epochs and stamps. Each selector (everything, a site, a URL, a prefix,
//! a tag, a group) has one epoch for hard purges and one for soft ones. A fetch takes its stamp
//! before its request is sent, so a body that was in flight during a purge is never fresh for a
//! request that arrives after it.
//!
//! # Invariants
//! - The selectors of a purge are in the table before its epoch is published, and readers read the
//!   current epoch first. A reader that has seen an epoch has thus seen all of its selectors.
//! - A selector is removed only after every stored response that it matched is marked
//!   ([`Epochs::update_mark`]), and every older fetch has ended ([`Stamp`]): no later stamp can be
//!   older than a removed selector.
//! - A [`PurgeLog`] receives a purge before its epoch is published. A table restored from the log
//!   starts at an epoch that no earlier purge had, even a lost one.
//!
//! Out of scope: clocks, cursors, operation ids, files.

use std::collections::BTreeMap;
use std::convert::identity;
use std::fmt;
use std::sync::{Arc, LazyLock, OnceLock};

use serde::{Deserialize, Serialize};

use crate::purge::prefix_lengths::PrefixCounts;
use crate::purge::selector::{Group, PurgeReach, PurgeStrength, Resource, Selector};
use crate::purge::selector_hashes::SelectorHashes;
use crate::purge::selector_table::{Entry, Exemptions, NewestEpochs, PruneLimits, SelectorTable};
use crate::purge::sync::{AtomicU64, Mutex, Ordering};

/// Sentinels that replace the epoch in a [`PurgeMark`], so that the selector of its soft or hard
/// purge can be removed.
const OUTDATED: u64 = u64::MAX - 1;
const PURGED: u64 = u64::MAX;

/// Limits of the table.
#[derive(Debug, Clone, Copy)]
pub struct EpochLimits {
    /// Max selectors in the table. Beyond that, old ones are folded into broader selectors.
    pub selectors: usize,
    /// Number of shards, each with its own lock. At least one.
    pub shards: usize,
}

/// Effect of all purges so far on a stored response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PurgeState {
    /// Not purged.
    Current,
    /// A soft purge made it stale.
    Outdated,
    /// A hard purge removed it: it is neither used, nor validated, nor served stale.
    Purged,
}

/// What purges need to know about a response besides its URL: its hashed tags and groups, and
/// which purges spare it. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tags(Option<Arc<TagData>>);

#[derive(Debug, PartialEq, Eq)]
struct TagData {
    hashes: Box<[u64]>,
    exemptions: Exemptions,
}

impl Tags {
    pub fn hashes(&self) -> &[u64] {
        self.0.as_ref().map_or(&[], |data| &data.hashes)
    }

    pub fn is_immutable(&self) -> bool {
        self.exemptions().is_immutable
    }

    fn exemptions(&self) -> Exemptions {
        self.0.as_ref().map(|data| data.exemptions).unwrap_or_default()
    }

    /// The same tags for an outage copy.
    #[must_use]
    pub fn to_outage_copy(&self) -> Self {
        let exemptions = Exemptions { is_outage_copy: true, ..self.exemptions() };
        Self(Some(Arc::new(TagData { hashes: self.hashes().into(), exemptions })))
    }

    /// The same tags for an immutable response.
    #[must_use]
    pub fn to_immutable(&self) -> Self {
        const IMMUTABLE: Exemptions = Exemptions { is_immutable: true, is_outage_copy: false };
        // Most assets have no tags, and share one allocation.
        static UNTAGGED: LazyLock<Arc<TagData>> =
            LazyLock::new(|| Arc::new(TagData { hashes: Box::default(), exemptions: IMMUTABLE }));
        Self(Some(match self.hashes() {
            [] => Arc::clone(&UNTAGGED),
            hashes => Arc::new(TagData { hashes: hashes.into(), exemptions: IMMUTABLE }),
        }))
    }

    /// The hashes under which a purge that is limited to `site` finds these tags at another site.
    pub fn hash_for_site(&self, site: &str) -> impl Iterator<Item = u64> {
        self.hashes().iter().map(move |tag| SelectorHashes::site_tag(site, *tag))
    }

    /// Heap memory, in bytes.
    pub fn weight(&self) -> usize {
        size_of_val(self.hashes())
    }
}

impl From<Vec<u64>> for Tags {
    fn from(hashes: Vec<u64>) -> Self {
        Self((!hashes.is_empty()).then(|| {
            Arc::new(TagData { hashes: hashes.into(), exemptions: Exemptions::default() })
        }))
    }
}

/// The purge state of a stored response.
#[derive(Debug)]
pub struct PurgeMark {
    stamp: u64,
    tags: Tags,
    /// Epoch of the last check, or [`OUTDATED`] or [`PURGED`]. It only grows.
    checked: AtomicU64,
}

impl PurgeMark {
    /// Creates the mark for the response to a fetch with this stamp.
    pub fn new(stamp: u64, tags: Tags) -> Self {
        Self { stamp, tags, checked: AtomicU64::new(stamp) }
    }

    /// The stamp of the fetch that produced the response.
    pub fn stamp(&self) -> u64 {
        self.stamp
    }

    /// The response's hashed tags and groups.
    pub fn tags(&self) -> &Tags {
        &self.tags
    }
}

/// The epoch when a request arrived. A fetch that it joins must reflect all matching purges
/// up to this epoch.
#[derive(Debug, Clone, Copy)]
pub struct RequiredEpoch(u64);

/// The stamp of a fetch, held until its result can no longer be used.
pub struct Stamp {
    epoch: u64,
    epochs: Arc<Epochs>,
}

impl Stamp {
    /// The current epoch at the time the stamp was taken.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }
}

impl fmt::Debug for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Stamp").field(&self.epoch).finish()
    }
}

impl Drop for Stamp {
    fn drop(&mut self) {
        release_one(&mut self.epochs.live_stamps.lock(), &self.epoch);
    }
}

/// Retains the selectors that a record needs while it is read from disk.
pub(crate) struct DiskHold {
    limits: PruneLimits,
    epochs: Arc<Epochs>,
}

impl Drop for DiskHold {
    fn drop(&mut self) {
        release_one(&mut self.epochs.disk.lock().reads, &self.limits);
    }
}

fn release_one<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}

/// The selectors that records on disk still need.
#[derive(Default)]
struct DiskNeeds {
    /// The disk has no record that an invalidation up to this epoch matches.
    swept_to: u64,
    /// Number of running reads, by what they need.
    reads: BTreeMap<PruneLimits, usize>,
}

impl DiskNeeds {
    fn find_limits(&self, oldest: u64) -> PruneLimits {
        PruneLimits { purges: oldest, invalidations: oldest.max(self.swept_to) }
    }
}

/// A running sweep of the whole store.
#[derive(Debug, Clone, Copy)]
pub struct Sweep {
    /// The selectors that may be removed at its end.
    up_to: PruneLimits,
}

/// Persisted purge state: the whole table, or the part of it that one purge changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PersistedEpochs {
    /// The epoch of the newest purge.
    #[serde(rename = "number")]
    pub(crate) epoch: u64,
    /// Epochs of the newest purge-all, hard and soft.
    pub(crate) all: NewestEpochs,
    /// Selectors by hash.
    pub(crate) selectors: Vec<(u64, Entry)>,
}

impl PersistedEpochs {
    /// Merges a later or separately stored state. A selector may then appear twice.
    pub(crate) fn merge(&mut self, other: Self) {
        self.epoch = self.epoch.max(other.epoch);
        self.all.raise(other.all);
        self.selectors.extend(other.selectors);
    }
}

/// Persists purges for the next start.
pub(crate) trait PurgeLog: Send + Sync {
    /// Called in the order of the epochs, before the epoch is published. Must not block.
    fn append(&self, purge: PersistedEpochs);
}

/// Upper bound on the number of purges that a log can lose in a power failure.
pub(crate) const MAX_LOST: u64 = 1 << 20;

/// The purge epochs of an edge.
pub struct Epochs {
    /// The epoch of the newest purge.
    current: AtomicU64,
    table: SelectorTable,
    /// The newest purge restored from before the start; 0: none.
    restored_epoch: u64,
    /// The first epoch of this process.
    first_epoch: u64,
    log: OnceLock<Box<dyn PurgeLog>>,
    writer: Mutex<PrefixCounts>,
    /// Number of running fetches, by stamp.
    live_stamps: Mutex<BTreeMap<u64, usize>>,
    stamps_taken: AtomicU64,
    disk: Mutex<DiskNeeds>,
    /// See [`Self::mark_unconfirmed`].
    confirmed_from: AtomicU64,
}

impl fmt::Debug for Epochs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Epochs").field("current", &self.current).finish_non_exhaustive()
    }
}

impl Epochs {
    /// An empty table; `seed` determines the hashes, in the same way in every release.
    pub fn new(limits: EpochLimits, seed: u64) -> Arc<Self> {
        Arc::new(Self::starting_at(limits, seed, 0, 0))
    }

    /// Restores the table of an earlier process of this edge, with the `seed` that it had.
    pub(crate) fn restore(limits: EpochLimits, seed: u64, persisted: PersistedEpochs) -> Arc<Self> {
        let first_epoch = persisted.epoch.saturating_add(MAX_LOST);
        let epochs = Self::starting_at(limits, seed, persisted.epoch, first_epoch);
        epochs.table.raise_global(persisted.all);
        let mut writer = epochs.writer.lock();
        for (hash, entry) in persisted.selectors {
            epochs.table.raise(&mut writer, hash, entry);
        }
        drop(writer);
        Arc::new(epochs)
    }

    fn starting_at(limits: EpochLimits, seed: u64, restored_epoch: u64, first_epoch: u64) -> Self {
        Self {
            current: AtomicU64::new(first_epoch),
            table: SelectorTable::new(limits.selectors, limits.shards, seed),
            restored_epoch,
            first_epoch,
            log: OnceLock::new(),
            writer: Mutex::new(PrefixCounts::default()),
            live_stamps: Mutex::new(BTreeMap::new()),
            stamps_taken: AtomicU64::new(0),
            disk: Mutex::new(DiskNeeds::default()),
            confirmed_from: AtomicU64::new(0),
        }
    }

    /// From now on, every purge also goes to the log that `begin` returns. Only the first log is
    /// used.
    pub(crate) fn attach_log(&self, begin: impl FnOnce() -> Option<Box<dyn PurgeLog>>) {
        // Block purges, so that each is either in the log's initial snapshot or appended after it.
        let _writer = self.writer.lock();
        if let Some(log) = begin() {
            drop(self.log.set(log));
        }
    }

    /// Merges the final state of the previous process. The purges that it applied after this
    /// process started are applied again now. `false`: its epochs overlap with those of this
    /// process.
    pub(crate) fn merge_previous(&self, previous: &PersistedEpochs) -> bool {
        if previous.epoch >= self.first_epoch {
            return false;
        }
        self.repeat_purges(previous, self.restored_epoch);
        true
    }

    /// Applies the purges after the epoch `after` of another process with the same seed, as one new purge.
    pub(crate) fn repeat_purges(&self, other: &PersistedEpochs, after: u64) {
        let mut writer = self.writer.lock();
        let epoch = self.current.load(Ordering::Relaxed) + 1;
        let renumber = |newest: NewestEpochs| {
            let renumber = |old| if old > after { epoch } else { 0 };
            NewestEpochs { hard: renumber(newest.hard), soft: renumber(newest.soft) }
        };
        let mut purge = PersistedEpochs { epoch, all: renumber(other.all), selectors: Vec::new() };
        self.table.raise_global(purge.all);
        for (hash, entry) in &other.selectors {
            let entry = Entry { newest: renumber(entry.newest), ..*entry };
            if entry.newest.latest() > 0 {
                self.table.raise(&mut writer, *hash, entry);
                purge.selectors.push((*hash, entry));
            }
        }
        if let Some(log) = self.log.get() {
            log.append(purge);
        }
        self.current.store(epoch, Ordering::Release);
    }

    /// The state to persist for the next process. It may include purges that are still being
    /// applied.
    pub(crate) fn snapshot(&self) -> PersistedEpochs {
        let mut epoch = self.current();
        let selectors = self.table.entries();
        let all = self.table.newest_global();
        for newest in selectors.iter().map(|(_, entry)| entry.newest).chain([all]) {
            epoch = epoch.max(newest.latest());
        }
        PersistedEpochs { epoch, all, selectors }
    }

    /// The seed of the selector hashes.
    pub(crate) fn seed(&self) -> u64 {
        self.table.hashes.seed()
    }

    /// Maps the stamp of a response on disk to this process's epochs: purges that were lost in
    /// the restart have new epochs now.
    pub fn map_disk_stamp(&self, stamp: u64) -> u64 {
        if stamp < self.first_epoch { stamp.min(self.restored_epoch) } else { stamp }
    }

    /// Whether a response with this stamp was stored by an earlier process.
    pub(crate) fn is_before_restart(&self, stamp: u64) -> bool {
        stamp < self.first_epoch
    }

    /// The epoch of the newest purge.
    #[inline]
    pub fn current(&self) -> u64 {
        self.current.load(Ordering::Acquire)
    }

    /// Number of selectors in the table.
    pub fn selector_count(&self) -> u64 {
        self.table.selector_count()
    }

    /// Number of selectors that were folded because the table was full.
    pub fn folded_count(&self) -> u64 {
        self.table.folded_count()
    }

    pub fn stamps_taken(&self) -> u64 {
        self.stamps_taken.load(Ordering::Relaxed)
    }

    /// Applies one purge, and returns its epoch.
    pub fn apply<'s>(
        &self,
        selectors: impl IntoIterator<Item = Selector<'s>>,
        strength: PurgeStrength,
    ) -> u64 {
        self.apply_with_reach(selectors, strength, PurgeReach::Every)
    }

    /// Like [`Self::apply`], for the matching responses within `reach`.
    pub fn apply_with_reach<'s>(
        &self,
        selectors: impl IntoIterator<Item = Selector<'s>>,
        strength: PurgeStrength,
        reach: PurgeReach,
    ) -> u64 {
        self.apply_locked(&mut self.writer.lock(), selectors, strength, reach, identity)
    }

    /// Applies the hard purge of the URLs and groups that an unsafe method has changed.
    pub fn invalidate<'s>(&self, selectors: impl IntoIterator<Item = Selector<'s>>) {
        self.apply_locked(
            &mut self.writer.lock(),
            selectors,
            PurgeStrength::Hard,
            PurgeReach::Every,
            Entry::into_invalidation,
        );
    }

    /// Records that purges of everything fetched so far may be lost. Returns the first stamp that is not
    /// affected.
    pub fn mark_unconfirmed(&self) -> u64 {
        let mut writer = self.writer.lock();
        // Set this before the epoch is published, as is done for a selector.
        self.set_confirmed_from(self.current() + 1);
        self.apply_locked(&mut writer, [], PurgeStrength::Hard, PurgeReach::Every, identity)
    }

    /// Restores the result of [`Self::mark_unconfirmed`] in an earlier process.
    pub fn set_confirmed_from(&self, stamp: u64) {
        self.confirmed_from.fetch_max(stamp, Ordering::AcqRel);
    }

    /// The stamp on disk for a response that was checked against the purges up to `checked`. An
    /// unconfirmed one must still be so when it is read back.
    pub(crate) fn choose_disk_stamp(&self, mark: &PurgeMark, checked: u64) -> u64 {
        let confirmed_from = self.confirmed_from.load(Ordering::Acquire);
        if mark.stamp < confirmed_from { checked.min(confirmed_from - 1) } else { checked }
    }

    /// Applies an invalidation that spares the response that caused it, and returns a new stamp for
    /// that response. `None`: another purge has matched it since its request was `sent`.
    pub fn apply_and_restamp<'s>(
        self: &Arc<Self>,
        selectors: impl IntoIterator<Item = Selector<'s>>,
        sent: &Stamp,
        resource: &Resource<'_>,
        tags: &Tags,
    ) -> Option<Stamp> {
        // One lock for both steps, or the new stamp would hide a purge that came between them.
        let mut writer = self.writer.lock();
        let is_current = self.newest(resource, tags).latest() <= sent.epoch;
        let epoch = self.apply_locked(
            &mut writer,
            selectors,
            PurgeStrength::Hard,
            PurgeReach::Every,
            Entry::into_invalidation,
        );
        drop(writer);
        is_current.then(|| self.hold_stamp(epoch))
    }

    fn apply_locked<'s>(
        &self,
        writer: &mut PrefixCounts,
        selectors: impl IntoIterator<Item = Selector<'s>>,
        strength: PurgeStrength,
        reach: PurgeReach,
        set_kind: fn(Entry) -> Entry,
    ) -> u64 {
        let epoch = self.current.load(Ordering::Relaxed) + 1;
        let newest = NewestEpochs::new(epoch, strength);
        let log = self.log.get();
        let mut purge = PersistedEpochs { epoch, ..PersistedEpochs::default() };
        for selector in selectors {
            let Some((hash, entry)) = self.table.entry(selector, reach, newest) else {
                // A plain purge of everything has no entry in the table.
                self.table.raise_global(newest);
                purge.all = newest;
                continue;
            };
            let entry = set_kind(entry);
            self.table.raise(writer, hash, entry);
            if log.is_some() {
                purge.selectors.push((hash, entry));
            }
        }
        if let Some(log) = log {
            log.append(purge);
        }
        self.current.store(epoch, Ordering::Release);
        epoch
    }

    /// Takes the stamp for a fetch. Call it before the request is sent.
    pub fn stamp(self: &Arc<Self>) -> Stamp {
        let mut live_stamps = self.live_stamps.lock();
        // Read under the lock, so that a later sweep sees either this stamp or an epoch not above
        // it.
        let epoch = self.current();
        *live_stamps.entry(epoch).or_default() += 1;
        self.stamps_taken.fetch_add(1, Ordering::Relaxed);
        drop(live_stamps);
        Stamp { epoch, epochs: Arc::clone(self) }
    }

    /// Retains the selectors of all purges after `stamp` until the result is dropped, for a
    /// response that is being written to disk. Call it before the last check of its purge state.
    pub fn hold_stamp(self: &Arc<Self>, stamp: u64) -> Stamp {
        *self.live_stamps.lock().entry(stamp).or_default() += 1;
        Stamp { epoch: stamp, epochs: Arc::clone(self) }
    }

    /// Retains the selectors for a record that is read next. `oldest` is the minimum stamp on disk.
    pub(crate) fn hold_for_disk(self: &Arc<Self>, oldest: u64) -> DiskHold {
        let mut disk = self.disk.lock();
        let limits = disk.find_limits(oldest);
        *disk.reads.entry(limits).or_default() += 1;
        DiskHold { limits, epochs: Arc::clone(self) }
    }

    /// Hashes the tags of a response.
    pub fn hash_tags<'t>(&self, tags: impl Iterator<Item = &'t str>) -> Tags {
        tags.map(|tag| self.table.hashes.tag(tag)).collect::<Vec<_>>().into()
    }

    /// Hashes the tags and groups of a response that will be stored for `resource`.
    pub fn hash_labels<'t>(
        &self,
        tags: impl Iterator<Item = impl AsRef<str>>,
        resource: &Resource<'_>,
        groups: impl Iterator<Item = &'t str>,
    ) -> Tags {
        let Resource { site, host, .. } = *resource;
        let groups = groups.map(|name| self.table.hashes.group(&Group { site, host, name }));
        let tags = tags.map(|tag| self.table.hashes.tag(tag.as_ref()));
        tags.chain(groups).collect::<Vec<_>>().into()
    }

    /// The hashes of the URL and of each prefix of `resource`. Used as tags, they make its purges
    /// apply to another response.
    pub fn hash_selectors(&self, resource: &Resource<'_>) -> Vec<u64> {
        let hashes = &self.table.hashes;
        let this_site = hashes.site(Some(resource.site));
        let any_site = hashes.site(None);
        let mut all = vec![hashes.prefix(this_site, 0, 0)];
        let targets = resource.add_folded_targets();
        let resource = Resource { target: &targets, ..*resource };
        for resource in resource.split_targets() {
            all.extend(resource.list_covering().map(|url| hashes.url(&url)));
            let mut rolled = 0;
            for (length, byte) in (1..).zip(resource.path().bytes()) {
                rolled = hashes.roll(rolled, &[byte]);
                all.extend([this_site, any_site].map(|site| hashes.prefix(site, rolled, length)));
            }
        }
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The effect of all purges on a stored response. Calls `resource` only if there was a purge since
    /// the last check.
    pub fn purge_state<'p>(
        &self,
        mark: &PurgeMark,
        resource: impl FnOnce() -> Resource<'p>,
    ) -> PurgeState {
        let now = self.current();
        // The usual hit: there was no purge at all since the last check.
        if mark.checked.load(Ordering::Relaxed) == now {
            return PurgeState::Current;
        }
        let newest = self.newest(&resource(), &mark.tags);
        if mark.stamp < newest.hard {
            return PurgeState::Purged;
        }
        let outdated = mark.stamp < newest.soft;
        // The mark preserves the result of a sweep after the selector was removed.
        let found = if outdated {
            mark.checked.load(Ordering::Acquire)
        } else {
            mark.checked.fetch_max(now, Ordering::AcqRel)
        };
        match found {
            PURGED => PurgeState::Purged,
            OUTDATED => PurgeState::Outdated,
            _ if outdated => PurgeState::Outdated,
            _ => PurgeState::Current,
        }
    }

    /// The epoch that an in-flight fetch must reflect to serve a request that arrives now.
    pub fn required_epoch(&self) -> RequiredEpoch {
        RequiredEpoch(self.current())
    }

    /// Whether a request with `required` may share the response of a fetch with `stamp`. `tags` are
    /// the response's tags, as far as they are known.
    pub fn may_share(
        &self,
        required: RequiredEpoch,
        stamp: u64,
        resource: &Resource<'_>,
        tags: &Tags,
    ) -> bool {
        // Only the newest matching purge is known, so assume that an earlier one may lie between
        // `stamp` and `required`.
        stamp >= required.0
            || stamp
                >= self
                    .newest(resource, tags)
                    .latest()
                    .max(self.confirmed_from.load(Ordering::Acquire))
    }

    /// The newest epochs of all matching selectors.
    pub fn newest(&self, resource: &Resource<'_>, tags: &Tags) -> NewestEpochs {
        self.table.newest(resource, tags.hashes(), tags.exemptions())
    }

    /// The newest epochs of the purges of one selector that have this `reach`.
    pub fn newest_for_selector(&self, selector: Selector<'_>, reach: PurgeReach) -> NewestEpochs {
        self.table.newest_for_selector(selector, reach)
    }

    /// The prefixes of `resource` that may have been purged; a whole site counts as the empty prefix.
    pub fn list_prefixes<'p>(&self, resource: &Resource<'p>) -> Vec<Selector<'p>> {
        self.table.list_prefixes(resource)
    }

    /// Begins a sweep: then call [`Epochs::update_mark`] for every stored response.
    pub fn begin_sweep(&self) -> Sweep {
        Sweep { up_to: self.find_prune_limits(None) }
    }

    /// The stamp of the oldest running fetch or queued write, or else the current epoch.
    fn find_oldest_live(&self) -> u64 {
        let live_stamps = self.live_stamps.lock();
        let current = self.current();
        live_stamps.keys().next().copied().unwrap_or(current).min(current)
    }

    /// The selectors that only responses in memory may need. `oldest` is the minimum stamp on disk.
    fn find_prune_limits(&self, oldest: Option<u64>) -> PruneLimits {
        let live = PruneLimits::up_to(self.find_oldest_live());
        let disk = self.disk.lock();
        let records = oldest.map(|oldest| disk.find_limits(oldest));
        disk.reads.keys().copied().chain(records).fold(live, PruneLimits::lower_to)
    }

    /// Whether a sweep of the memory would remove so many invalidations that it should not wait.
    pub fn is_sweep_urgent(&self, oldest: Option<u64>) -> bool {
        self.table.has_many_invalidations(0, self.find_prune_limits(oldest).invalidations)
    }

    /// Calls `remove_purged` if many invalidations stay only for the records on disk. That returns
    /// whether it has durably removed all purged ones.
    ///
    /// A record can keep a selector in the table for weeks, and visitors must not be able to fill
    /// it. Removing only the cache key of the POST would not do: that misses the URL under other
    /// schemes, rules and rewrites, and its slices.
    pub(crate) fn sweep_disk_if_due(&self, oldest: u64, remove_purged: impl FnOnce() -> bool) {
        let after = self.disk.lock().find_limits(oldest).invalidations;
        let up_to = self.find_oldest_live();
        if self.table.has_many_invalidations(after, up_to) && remove_purged() {
            self.disk.lock().swept_to = up_to;
        }
    }

    /// Stores the effect of all purges so far in `mark`.
    pub fn update_mark<'p>(
        &self,
        mark: &PurgeMark,
        resource: impl FnOnce() -> Resource<'p>,
    ) -> PurgeState {
        let state = self.purge_state(mark, resource);
        match state {
            PurgeState::Current => {}
            PurgeState::Outdated => {
                mark.checked.fetch_max(OUTDATED, Ordering::AcqRel);
            }
            PurgeState::Purged => {
                mark.checked.fetch_max(PURGED, Ordering::AcqRel);
            }
        }
        state
    }

    /// Removes selectors that are no longer needed. Call it after every response stored when
    /// `sweep` began was marked. `oldest` is the minimum stamp of the records on disk, read after
    /// the marking: selectors of later purges stay. Returns the number of removed selectors.
    pub fn end_sweep(&self, sweep: Sweep, oldest: Option<u64>) -> usize {
        // Check live stamps again: a response read from disk during the sweep may no longer be in
        // any file.
        let up_to = sweep.up_to.lower_to(self.find_prune_limits(oldest));
        let mut removed = 0;
        // Locked for each shard separately, so that a purge waits for one shard, not for all.
        let prune = |shard| self.table.prune_shard(&mut self.writer.lock(), shard, up_to);
        for count in (0..).map_while(prune) {
            removed += count;
        }
        removed
    }
}
