//! Purge epochs: decide which stored responses a purge has invalidated, without searching for them.
//!
//! The edge numbers the purges that it applies. Each selector (everything, a site, a URL, a prefix,
//! a tag, a group) keeps the number of its newest purge: its epoch, separately for hard and soft
//! purges. Each fetch takes a stamp, the newest purge number, before its request leaves. A response
//! is usable while its stamp is not older than the epoch of any matching selector. So a purge takes
//! constant time however much it matches, and a body that was in flight during the purge is never
//! used after it.
//!
//! # Invariants
//! - A selector's epoch is in the table before the purge number is published, and readers read the
//!   number first. A reader that has seen a number has thus seen all of its selectors.
//! - A selector is removed only after every stored response that it matched is marked
//!   ([`Epochs::update_mark`]), and every older fetch has ended ([`Stamp`]): no later stamp can be
//!   older than a forgotten selector.
//!
//! - A [`PurgeLog`] gets a purge before its number is published. A table that is restored from there begins
//!   with a number that no earlier purge had, known or lost.
//!
//! Absent on purpose: clocks, cursors, operation ids, files.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};

use crate::purge::prefix_lengths::Counts;
use crate::purge::selector::{Group, Resource, Selector, Strength};
use crate::purge::selector_table::{Entry, Newest, SelectorTable};
use crate::purge::sync::{AtomicU64, Mutex, Ordering};

/// Replace the epoch in [`Mark`]: its soft or hard purge may be forgotten.
const OUTDATED: u64 = u64::MAX - 1;
const PURGED: u64 = u64::MAX;

/// Limits of the table.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Selectors in the table; beyond that they are folded.
    pub selectors: usize,
    /// Parts of the table, each with its own lock. At least one.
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

/// Hashed tags and groups of a response. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tags(Option<Arc<Hashes>>);

#[derive(Debug, PartialEq, Eq)]
struct Hashes(Box<[u64]>);

impl Tags {
    pub(crate) fn hashes(&self) -> &[u64] {
        self.0.as_ref().map_or(&[], |hashes| &hashes.0)
    }

    /// Heap memory, in bytes.
    pub fn weight(&self) -> usize {
        size_of_val(self.hashes())
    }
}

impl From<Vec<u64>> for Tags {
    fn from(hashes: Vec<u64>) -> Self {
        Self((!hashes.is_empty()).then(|| Arc::new(Hashes(hashes.into()))))
    }
}

/// The purge state of a stored response.
#[derive(Debug)]
pub struct Mark {
    stamp: u64,
    tags: Tags,
    /// Purge number of the last check, or [`OUTDATED`] or [`PURGED`]. It only grows.
    checked: AtomicU64,
}

impl Mark {
    /// For the response to a fetch with this stamp.
    pub fn new(stamp: u64, tags: Tags) -> Self {
        Self { stamp, tags, checked: AtomicU64::new(stamp) }
    }

    /// The stamp of its fetch.
    pub fn stamp(&self) -> u64 {
        self.stamp
    }

    /// Its tags.
    pub fn tags(&self) -> &Tags {
        &self.tags
    }
}

/// What a request requires of a running fetch: all matching purges up to this number, that of its arrival.
#[derive(Debug, Clone, Copy)]
pub struct Demand(u64);

/// The stamp of a fetch, held until its result can no longer be used.
pub struct Stamp {
    epoch: u64,
    epochs: Arc<Epochs>,
}

impl Stamp {
    /// The purge number when it was taken.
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
        let mut alive = self.epochs.alive.lock();
        if let Some(count) = alive.get_mut(&self.epoch) {
            *count -= 1;
            if *count == 0 {
                alive.remove(&self.epoch);
            }
        }
    }
}

/// A running sweep of the whole store.
#[derive(Debug, Clone, Copy)]
pub struct Sweep {
    /// Selectors up to this purge number may be forgotten at its end.
    upto: u64,
}

/// What outlives a restart: the table, or the part of it that one purge has changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeptEpochs {
    /// The number of the newest purge.
    pub(crate) number: u64,
    /// The newest purges of everything.
    pub(crate) all: Newest,
    /// Selectors by hash.
    pub(crate) selectors: Vec<(u64, Entry)>,
}

impl KeptEpochs {
    /// Adds what came later, or was kept elsewhere. A selector may then be there twice.
    pub(crate) fn join(&mut self, other: Self) {
        self.number = self.number.max(other.number);
        self.all.raise(other.all);
        self.selectors.extend(other.selectors);
    }
}

/// Keeps purges for the next start.
pub(crate) trait PurgeLog: Send + Sync {
    /// Called in the order of the numbers, before the number is published. Must not block.
    fn purged(&self, purge: KeptEpochs);
}

/// More purges than a log can lose when the power fails.
pub(crate) const MAX_LOST: u64 = 1 << 20;

/// The table. See the module.
pub struct Epochs {
    /// Number of purges applied.
    current: AtomicU64,
    table: SelectorTable,
    /// The newest purge that is known from before the start; 0: none.
    known_before: u64,
    /// The first number since the start.
    first: u64,
    log: OnceLock<Box<dyn PurgeLog>>,
    writer: Mutex<Counts>,
    /// Number of running fetches, by stamp.
    alive: Mutex<BTreeMap<u64, usize>>,
    taken: AtomicU64,
}

impl fmt::Debug for Epochs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Epochs").field("current", &self.current).finish_non_exhaustive()
    }
}

impl Epochs {
    /// An empty table; `seed` determines the hashes.
    pub fn new(limits: Limits, seed: u64) -> Arc<Self> {
        Arc::new(Self::from_number(limits, seed, 0, 0))
    }

    /// An empty table whose hashes are the same in every release, for stored responses that outlive a restart.
    pub fn hashed_by(limits: Limits, seed: u64) -> Arc<Self> {
        Self::new(limits, seed)
    }

    /// The table of an earlier life of this edge, with the `seed` that it had.
    pub(crate) fn restored(limits: Limits, seed: u64, kept: KeptEpochs) -> Arc<Self> {
        let first = kept.number.saturating_add(MAX_LOST);
        let epochs = Self::from_number(limits, seed, kept.number, first);
        epochs.table.raise_all(kept.all);
        let mut writer = epochs.writer.lock();
        for (hash, entry) in kept.selectors {
            epochs.table.raise(&mut writer, hash, entry);
        }
        drop(writer);
        Arc::new(epochs)
    }

    fn from_number(limits: Limits, seed: u64, known_before: u64, first: u64) -> Self {
        Self {
            current: AtomicU64::new(first),
            table: SelectorTable::new(limits.selectors, limits.shards, seed),
            known_before,
            first,
            log: OnceLock::new(),
            writer: Mutex::new(Counts::default()),
            alive: Mutex::new(BTreeMap::new()),
            taken: AtomicU64::new(0),
        }
    }

    /// From now on, every purge also goes to the log that `begin` returns. Only the first log counts.
    pub(crate) fn log_to(&self, begin: impl FnOnce() -> Option<Box<dyn PurgeLog>>) {
        // Purges wait, so that each is in the beginning of the log, or after it.
        let _writer = self.writer.lock();
        if let Some(log) = begin() {
            drop(self.log.set(log));
        }
    }

    /// What the process has purged that was there before this one, and has ended by now. What it did since this one
    /// began counts as purged now. `false`: it has given numbers that this one gave, too.
    pub(crate) fn learn(&self, last: &KeptEpochs) -> bool {
        let mut writer = self.writer.lock();
        if last.number >= self.first {
            return false;
        }
        let epoch = self.current.load(Ordering::Relaxed) + 1;
        let again = |newest: Newest| {
            let again = |number| if number > self.known_before { epoch } else { 0 };
            Newest { hard: again(newest.hard), soft: again(newest.soft) }
        };
        self.table.raise_all(again(last.all));
        for (hash, entry) in &last.selectors {
            let newest = again(entry.newest);
            if newest.either() > 0 {
                self.table.raise(&mut writer, *hash, Entry { newest, ..*entry });
            }
        }
        self.current.store(epoch, Ordering::Release);
        true
    }

    /// All that the next life has to know. It may have purges that are being applied.
    pub(crate) fn kept(&self) -> KeptEpochs {
        let (mut number, selectors) = (self.current(), self.table.all());
        let all = self.table.newest_of_all();
        for newest in selectors.iter().map(|(_, entry)| entry.newest).chain([all]) {
            number = number.max(newest.either());
        }
        KeptEpochs { number, all, selectors }
    }

    /// The seed of its hashes.
    pub(crate) fn seed(&self) -> u64 {
        self.table.hashes.seed()
    }

    /// The stamp of a response that was kept on disk, as it counts in this life: purges that were lost since
    /// have other numbers now.
    pub fn kept_stamp(&self, stamp: u64) -> u64 {
        if stamp < self.first { stamp.min(self.known_before) } else { stamp }
    }

    /// Whether a response with this stamp was stored in an earlier life.
    pub(crate) fn is_old(&self, stamp: u64) -> bool {
        stamp < self.first
    }

    /// Number of purges applied.
    pub fn current(&self) -> u64 {
        self.current.load(Ordering::Acquire)
    }

    /// Number of selectors in the table.
    pub fn selectors(&self) -> u64 {
        self.table.selectors()
    }

    /// Number of selectors that were folded because the table was full.
    pub fn folded(&self) -> u64 {
        self.table.folded()
    }

    /// Number of stamps taken.
    pub fn taken(&self) -> u64 {
        self.taken.load(Ordering::Relaxed)
    }

    /// Applies one purge, and returns its number.
    pub fn apply<'s>(
        &self,
        selectors: impl IntoIterator<Item = Selector<'s>>,
        strength: Strength,
    ) -> u64 {
        let mut writer = self.writer.lock();
        let epoch = self.current.load(Ordering::Relaxed) + 1;
        let newest = Newest::at(epoch, strength);
        let log = self.log.get();
        let mut purge = KeptEpochs { number: epoch, ..KeptEpochs::default() };
        for selector in selectors {
            let Some((hash, entry)) = self.table.entry(selector, newest) else {
                self.table.raise_all(newest);
                purge.all = newest;
                continue;
            };
            self.table.raise(&mut writer, hash, entry);
            if log.is_some() {
                purge.selectors.push((hash, entry));
            }
        }
        if let Some(log) = log {
            log.purged(purge);
        }
        self.current.store(epoch, Ordering::Release);
        epoch
    }

    /// Takes the stamp for a fetch. Call it before the request leaves.
    pub fn stamp(self: &Arc<Self>) -> Stamp {
        let mut alive = self.alive.lock();
        // Read under the lock, so that a later sweep sees either this stamp or a number not above
        // it.
        let epoch = self.current();
        *alive.entry(epoch).or_default() += 1;
        self.taken.fetch_add(1, Ordering::Relaxed);
        drop(alive);
        Stamp { epoch, epochs: Arc::clone(self) }
    }

    /// Keeps the selectors of all purges after `stamp` until the result is dropped: for a stored response on its
    /// way to the disk, or back. Take it before the last look at its purge state, or before reading.
    pub(crate) fn hold(self: &Arc<Self>, stamp: u64) -> Stamp {
        *self.alive.lock().entry(stamp).or_default() += 1;
        Stamp { epoch: stamp, epochs: Arc::clone(self) }
    }

    /// Hashes the tags of a response.
    pub fn tags<'t>(&self, tags: impl Iterator<Item = &'t str>) -> Tags {
        tags.map(|tag| self.table.hashes.tag(tag)).collect::<Vec<_>>().into()
    }

    /// Hashes the tags and groups of a response that will be stored for `resource`.
    pub fn labels<'t>(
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

    /// The hashes of the URL and of each prefix of `place`. As tags, they let its purges apply to another response.
    pub(crate) fn hash_selectors(&self, place: &Resource<'_>) -> Vec<u64> {
        let hashes = &self.table.hashes;
        let (own, any) = (hashes.site(Some(place.site)), hashes.site(None));
        let mut all = vec![
            hashes.url(place),
            hashes.url(&Resource { host: "", ..*place }),
            hashes.prefix(own, 0, 0),
        ];
        let mut rolled = 0;
        for (length, byte) in (1..).zip(place.path().bytes()) {
            rolled = hashes.roll(rolled, &[byte]);
            all.extend([own, any].map(|site| hashes.prefix(site, rolled, length)));
        }
        all
    }

    /// The effect of all purges on a stored response. Calls `resource` only if there was a purge since
    /// the last check.
    pub fn purge_state<'p>(
        &self,
        mark: &Mark,
        resource: impl FnOnce() -> Resource<'p>,
    ) -> PurgeState {
        let now = self.current();
        if mark.checked.load(Ordering::Relaxed) == now {
            return PurgeState::Current;
        }
        let newest = self.newest(&resource(), &mark.tags);
        if mark.stamp < newest.hard {
            return PurgeState::Purged;
        }
        let outdated = mark.stamp < newest.soft;
        // The mark keeps the result of a sweep after the selector was forgotten.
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

    /// What a request that arrives now requires of a running fetch.
    pub fn demand(&self) -> Demand {
        Demand(self.current())
    }

    /// Whether a request with `demand` may share the answer of a fetch with `stamp`, as far as its
    /// `tags` are known.
    pub fn may_share(
        &self,
        demand: Demand,
        stamp: u64,
        resource: &Resource<'_>,
        tags: &Tags,
    ) -> bool {
        // Only the newest of the later purges is known, so it decides for any in between.
        stamp >= demand.0 || stamp >= self.newest(resource, tags).either()
    }

    /// The newest epochs of all matching selectors.
    pub fn newest(&self, resource: &Resource<'_>, tags: &Tags) -> Newest {
        self.table.newest(resource, tags.hashes())
    }

    /// The newest epochs of one selector.
    pub fn of(&self, selector: Selector<'_>) -> Newest {
        self.table.of(selector)
    }

    /// All matching prefixes in the table with their epochs; a whole site counts as the empty
    /// prefix.
    pub fn prefixes<'p>(&self, resource: &Resource<'p>) -> Vec<(Selector<'p>, Newest)> {
        self.table.prefixes(resource)
    }

    /// Begins a sweep: then call [`Epochs::update_mark`] for every stored response.
    pub fn begin_sweep(&self) -> Sweep {
        let alive = self.alive.lock();
        let current = self.current();
        Sweep { upto: alive.keys().next().copied().unwrap_or(current).min(current) }
    }

    /// Stores the effect of all purges so far in `mark`.
    pub fn update_mark<'p>(
        &self,
        mark: &Mark,
        resource: impl FnOnce() -> Resource<'p>,
    ) -> PurgeState {
        let standing = self.purge_state(mark, resource);
        match standing {
            PurgeState::Current => {}
            PurgeState::Outdated => {
                mark.checked.fetch_max(OUTDATED, Ordering::AcqRel);
            }
            PurgeState::Purged => {
                mark.checked.fetch_max(PURGED, Ordering::AcqRel);
            }
        }
        standing
    }

    /// Forgets selectors that are no longer needed. Call it after every response stored when
    /// `sweep` began was marked. `oldest` is the least stamp that any file on disk may hold, asked for after
    /// that: selectors of later purges stay. Returns the number of forgotten selectors.
    pub fn end_sweep(&self, sweep: Sweep, oldest: Option<u64>) -> usize {
        // What was read from the disk since the beginning of the sweep may be in no file any more.
        let held = self.alive.lock().keys().next().copied();
        let upto = [oldest, held].into_iter().flatten().fold(sweep.upto, u64::min);
        let mut forgotten = 0;
        // Locked for each part separately, so that a purge waits for one part, not for all.
        let forget = |part| self.table.forget(&mut self.writer.lock(), part, upto);
        for some in (0..).map_while(forget) {
            forgotten += some;
        }
        forgotten
    }
}
