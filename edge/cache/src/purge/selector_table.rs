//! The table of purged selectors: the epoch of the newest purge of each.
//!
//! Selectors are stored as hashes: a collision only costs a fetch. A `prefix` need not end at a
//! segment. A path is hashed once, with one lookup per known prefix length.
//!
//! The purges that keep immutable responses have their own entry for each selector, its twin, which
//! only other responses look up. So they never replace or weaken a plain purge.
//!
//! # Invariants
//! - Bounded: if the table is full, the older half of a shard is folded into the containing
//!   selector, the site or everything. That purges more, never less.
//! - Invalidations, which visitors cause, have their own room, so they never make purges fold. Sweeps
//!   remove them long before that is full.
//! - Only the owner of the [`PrefixCounts`] changes the table; others read it at any time.

use std::cell::OnceCell;
use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::purge::prefix_lengths::{MAX_PREFIX, PrefixCounts, PrefixLength, PrefixLengths};
use crate::purge::selector::{PurgeReach, PurgeStrength, Resource, Selector};
use crate::purge::selector_hashes::SelectorHashes;
use crate::purge::sync::{AtomicU64, Ordering, RwLock};

/// The newest epochs of one or more selectors; 0 means never purged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewestEpochs {
    /// The newest hard purge.
    pub hard: u64,
    /// The newest soft purge.
    pub soft: u64,
}

impl NewestEpochs {
    /// The newest purge, hard or soft.
    pub fn latest(self) -> u64 {
        self.hard.max(self.soft)
    }

    pub(crate) fn new(epoch: u64, strength: PurgeStrength) -> Self {
        match strength {
            PurgeStrength::Hard => Self { hard: epoch, soft: 0 },
            PurgeStrength::Soft => Self { hard: 0, soft: epoch },
        }
    }

    pub(crate) fn raise(&mut self, other: Self) {
        self.hard = self.hard.max(other.hard);
        self.soft = self.soft.max(other.soft);
    }
}

/// Which of the matching purges spare a response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Exemptions {
    pub(crate) is_immutable: bool,
    /// It outlasts an invalidation of its URL. Otherwise each login would cost the home page its
    /// copy, which only the next seed restores.
    pub(crate) is_outage_copy: bool,
}

/// One selector of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) newest: NewestEpochs,
    /// Hash of the broader selector that this one is folded into; `None` for purge-all.
    pub(crate) home: Option<u64>,
    /// The prefix length, if the selector is a prefix.
    pub(crate) length: Option<PrefixLength>,
}

/// Marks an invalidation within the released journal format. No selector has this length: the empty
/// prefix of all sites is purge-all.
const INVALIDATION: Option<PrefixLength> = Some(PrefixLength { any_site: true, bytes: 0 });

/// The min room for invalidations: however small the table is, they must fit while a sweep runs.
const MIN_INVALIDATIONS: usize = 500_000;

impl Entry {
    /// Marks the entry of a URL or a group as caused by an unsafe method.
    pub(crate) fn into_invalidation(self) -> Self {
        Self { length: self.length.or(INVALIDATION), ..self }
    }

    fn is_invalidation(&self) -> bool {
        self.length == INVALIDATION
    }

    fn prefix_length(&self) -> Option<PrefixLength> {
        self.length.filter(|_| !self.is_invalidation())
    }
}

/// The epochs up to which selectors are no longer needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PruneLimits {
    pub(crate) purges: u64,
    pub(crate) invalidations: u64,
}

impl PruneLimits {
    pub(crate) fn up_to(epoch: u64) -> Self {
        Self { purges: epoch, invalidations: epoch }
    }

    pub(crate) fn lower_to(self, other: Self) -> Self {
        Self {
            purges: self.purges.min(other.purges),
            invalidations: self.invalidations.min(other.invalidations),
        }
    }
}

type Entries = HashMap<u64, Entry, foldhash::fast::FixedState>;
type Shard = RwLock<ShardEntries>;

#[derive(Default)]
struct ShardEntries {
    purges: Entries,
    invalidations: Entries,
}

impl ShardEntries {
    /// The entries of the same kind as `entry`.
    fn select_kind(&mut self, entry: &Entry) -> &mut Entries {
        if entry.is_invalidation() { &mut self.invalidations } else { &mut self.purges }
    }
}

pub(crate) struct SelectorTable {
    hard_all: AtomicU64,
    soft_all: AtomicU64,
    shards: Vec<Shard>,
    /// Limit of selectors in one shard.
    shard_capacity: usize,
    /// Limit of invalidations in one shard.
    invalidation_capacity: usize,
    /// Lengths of the prefixes in the table.
    lengths: PrefixLengths,
    pub(crate) hashes: SelectorHashes,
    selectors: AtomicU64,
    folded: AtomicU64,
}

impl SelectorTable {
    /// An empty table of at most `max` selectors, with a lock for each shard.
    pub(crate) fn new(max: usize, shards: usize, seed: u64) -> Self {
        let shards = shards.max(1);
        Self {
            hard_all: AtomicU64::new(0),
            soft_all: AtomicU64::new(0),
            shards: (0..shards).map(|_| RwLock::new(ShardEntries::default())).collect(),
            shard_capacity: (max / shards).max(2),
            invalidation_capacity: max.max(MIN_INVALIDATIONS) / shards,
            lengths: PrefixLengths::new(),
            hashes: SelectorHashes::new(seed),
            selectors: AtomicU64::new(0),
            folded: AtomicU64::new(0),
        }
    }

    pub(crate) fn selector_count(&self) -> u64 {
        self.selectors.load(Ordering::Relaxed)
    }

    /// Number of selectors that were folded because the table was full.
    pub(crate) fn folded_count(&self) -> u64 {
        self.folded.load(Ordering::Relaxed)
    }

    /// All selectors, by hash. Some may appear twice.
    pub(crate) fn entries(&self) -> Vec<(u64, Entry)> {
        let folded = self.folded.load(Ordering::Acquire);
        let mut all = Vec::new();
        self.collect_entries(&mut all);
        // A selector folded during the scan may be missing from both shards. Sites are never
        // folded, so a second scan finds it.
        if self.folded.load(Ordering::Acquire) != folded {
            self.collect_entries(&mut all);
        }
        all
    }

    fn collect_entries(&self, all: &mut Vec<(u64, Entry)>) {
        for shard in &self.shards {
            let table = shard.read();
            let entries = table.purges.iter().chain(&table.invalidations);
            all.extend(entries.map(|(hash, entry)| (*hash, *entry)));
        }
    }

    /// Whether the invalidations after `after` and up to `up_to` are worth a sweep: they would fill half
    /// of the table.
    pub(crate) fn has_many_invalidations(&self, after: u64, up_to: u64) -> bool {
        let many = self.shard_capacity * self.shards.len() / 2;
        let count = |shard: &Shard| {
            let is_within =
                |entry: &&Entry| after < entry.newest.hard && entry.newest.hard <= up_to;
            shard.read().invalidations.values().filter(is_within).count()
        };
        self.selector_count() >= many as u64 && self.shards.iter().map(count).sum::<usize>() >= many
    }

    /// Removes from one shard the selectors with no purge after `up_to`, and returns how many were
    /// removed. `None`: there is no such shard.
    pub(crate) fn prune_shard(
        &self,
        writer: &mut PrefixCounts,
        shard: usize,
        up_to: PruneLimits,
    ) -> Option<usize> {
        let mut table = self.shards.get(shard)?.write();
        let before = table.purges.len() + table.invalidations.len();
        table.invalidations.retain(|_, entry| entry.newest.latest() > up_to.invalidations);
        table.purges.retain(|_, entry| {
            let keep = entry.newest.latest() > up_to.purges;
            if !keep {
                self.lengths.remove(writer, entry.length);
            }
            keep
        });
        let removed = before - table.purges.len() - table.invalidations.len();
        self.selectors.fetch_sub(removed as u64, Ordering::Relaxed);
        Some(removed)
    }

    /// The newest epochs of all selectors that match `resource`, or are in `tags`.
    ///
    /// Reads from narrow selectors to wide ones. [`Self::fold`] moves a purge in that direction,
    /// so in any other order a concurrent reader could miss it.
    pub(crate) fn newest(
        &self,
        resource: &Resource<'_>,
        tags: &[u64],
        exemptions: Exemptions,
    ) -> NewestEpochs {
        let mut newest = NewestEpochs::default();
        let mut read = |hash, has_invalidations| {
            let twin = (!exemptions.is_immutable).then(|| SelectorHashes::except_immutable(hash));
            newest.raise(self.find(hash, twin, has_invalidations));
        };
        for tag in tags {
            read(*tag, true);
            read(SelectorHashes::site_tag(resource.site, *tag), true);
        }
        let mut read = |hash| read(hash, !exemptions.is_outage_copy);
        let targets = resource.add_folded_targets();
        let resource = Resource { target: &targets, ..*resource };
        for resource in resource.split_targets() {
            for url in resource.list_covering() {
                read(self.hashes.url(&url));
            }
            self.for_each_prefix(&resource, |_, hash| read(hash));
        }
        // Read the site again: as the shortest prefix, it was read before the longer ones.
        read(self.site_hash(resource.site));
        read(self.hashes.all());
        newest.raise(self.newest_global());
        newest
    }

    /// A site is stored as its empty prefix.
    fn site_hash(&self, site: &str) -> u64 {
        self.hashes.prefix(self.hashes.site(Some(site)), 0, 0)
    }

    /// The newest epochs of the purges of one selector that have this `reach`.
    pub(crate) fn newest_for_selector(
        &self,
        selector: Selector<'_>,
        reach: PurgeReach,
    ) -> NewestEpochs {
        let entry = self.entry(selector, reach, NewestEpochs::default());
        entry.map_or_else(|| self.newest_global(), |(hash, _)| self.find(hash, None, true))
    }

    /// The prefixes of `resource` that the table may have; a whole site counts as the empty prefix.
    pub(crate) fn list_prefixes<'p>(&self, resource: &Resource<'p>) -> Vec<Selector<'p>> {
        let mut found = Vec::new();
        for resource in resource.split_targets() {
            self.for_each_prefix(&resource, |selector, _| {
                if !found.contains(&selector) {
                    found.push(selector);
                }
            });
        }
        found
    }

    /// The hash and entry of a selector; `None` for a plain purge-all, which is stored separately.
    pub(crate) fn entry(
        &self,
        selector: Selector<'_>,
        reach: PurgeReach,
        newest: NewestEpochs,
    ) -> Option<(u64, Entry)> {
        let hashes = &self.hashes;
        let site_hash = |site| self.site_hash(site);
        let (hash, entry) = match selector {
            Selector::All | Selector::Prefix { site: None, path: "" } => match reach {
                PurgeReach::Every => return None,
                PurgeReach::ExceptImmutable => {
                    (hashes.all(), Entry { newest, home: None, length: None })
                }
            },
            Selector::Site(site) => {
                let length = Some(PrefixLength { any_site: false, bytes: 0 });
                (site_hash(site), Entry { newest, home: None, length })
            }
            Selector::Url(resource) => {
                let home = (!resource.site.is_empty()).then(|| site_hash(resource.site));
                (hashes.url(&resource), Entry { newest, home, length: None })
            }
            Selector::Prefix { site, path } => {
                let bytes = path.as_bytes();
                let bytes = bytes.get(..MAX_PREFIX).unwrap_or(bytes);
                let hash = hashes.prefix(hashes.site(site), hashes.roll(0, bytes), bytes.len());
                let length = Some(PrefixLength { any_site: site.is_none(), bytes: bytes.len() });
                let home = site.filter(|_| !bytes.is_empty()).map(site_hash);
                (hash, Entry { newest, home, length })
            }
            Selector::Tag(tag) => (hashes.tag(tag), Entry { newest, home: None, length: None }),
            Selector::SiteTag { site, tag } => {
                let hash = SelectorHashes::site_tag(site, hashes.tag(tag));
                (hash, Entry { newest, home: Some(site_hash(site)), length: None })
            }
            Selector::Group(group) => {
                let home = Some(site_hash(group.site));
                (hashes.group(&group), Entry { newest, home, length: None })
            }
        };
        match reach {
            PurgeReach::Every => Some((hash, entry)),
            PurgeReach::ExceptImmutable => Some((SelectorHashes::except_immutable(hash), entry)),
        }
    }

    fn shard(&self, hash: u64) -> &Shard {
        let index = usize::try_from(hash >> 32).unwrap_or_default() % self.shards.len();
        self.shards.get(index).expect("there is at least one shard, and the index is below")
    }

    /// The newest epochs of the entries with `hash`, and with `twin` in the same shard.
    fn find(&self, hash: u64, twin: Option<u64>, has_invalidations: bool) -> NewestEpochs {
        let shard = self.shard(hash).read();
        let twin = twin.and_then(|twin| shard.purges.get(&twin));
        let invalidation = shard.invalidations.get(&hash).filter(|_| has_invalidations);
        let entries = [shard.purges.get(&hash), invalidation, twin];
        let mut newest = NewestEpochs::default();
        for entry in entries.into_iter().flatten() {
            newest.raise(entry.newest);
        }
        newest
    }

    pub(crate) fn newest_global(&self) -> NewestEpochs {
        NewestEpochs {
            hard: self.hard_all.load(Ordering::Acquire),
            soft: self.soft_all.load(Ordering::Acquire),
        }
    }

    /// Visits the prefixes of the path whose length occurs in the table, with their hashes.
    fn for_each_prefix<'p>(
        &self,
        resource: &Resource<'p>,
        mut visit: impl FnMut(Selector<'p>, u64),
    ) {
        let path = resource.path();
        let hashes = &self.hashes;
        let mut rolled = 0;
        let mut offset = 0;
        let sites = OnceCell::new(); // most edges have no prefix in the table
        self.lengths.for_each_up_to(path.len(), |length, one_site, all_sites| {
            let step = path.as_bytes().get(offset..length).unwrap_or_default();
            (rolled, offset) = (hashes.roll(rolled, step), length);
            // A length that splits a character belongs to no prefix.
            let Some(path) = path.get(..length) else { return };
            let (one, all) =
                *sites.get_or_init(|| (hashes.site(Some(resource.site)), hashes.site(None)));
            for (is_set, site, hash) in
                [(one_site, Some(resource.site), one), (all_sites, None, all)]
            {
                if is_set {
                    visit(Selector::Prefix { site, path }, hashes.prefix(hash, rolled, length));
                }
            }
        });
    }

    pub(crate) fn raise_global(&self, newest: NewestEpochs) {
        self.hard_all.fetch_max(newest.hard, Ordering::AcqRel);
        self.soft_all.fetch_max(newest.soft, Ordering::AcqRel);
    }

    /// Raises the newest purge of the selector with this hash, or adds it.
    pub(crate) fn raise(&self, writer: &mut PrefixCounts, hash: u64, new: Entry) {
        let mut shard = self.shard(hash).write();
        let entries = shard.select_kind(&new);
        if let Some(entry) = entries.get_mut(&hash) {
            entry.newest.raise(new.newest);
            return;
        }
        let capacity =
            if new.is_invalidation() { self.invalidation_capacity } else { self.shard_capacity };
        let full = entries.len() >= capacity;
        self.lengths.add(writer, new.prefix_length());
        entries.insert(hash, new);
        self.selectors.fetch_add(1, Ordering::Relaxed);
        drop(shard);
        if full {
            self.fold(writer, self.shard(hash), &new);
        }
    }

    /// Folds the older half of a shard into the containing selectors. Site selectors stay: they are
    /// few, and could only be folded into purge-all. Only entries of the kind of `new` are folded.
    fn fold(&self, writer: &mut PrefixCounts, shard: &Shard, new: &Entry) {
        let site = PrefixLength { any_site: false, bytes: 0 };
        let table = shard.read();
        let entries = if new.is_invalidation() { &table.invalidations } else { &table.purges };
        let mut oldest: Vec<(u64, Entry)> = entries
            .iter()
            .filter(|(_, entry)| entry.length != Some(site))
            .map(|(hash, entry)| (*hash, *entry))
            .collect();
        drop(table);
        oldest.sort_unstable_by_key(|(_, entry)| entry.newest.latest());
        oldest.truncate(oldest.len().div_ceil(2));
        for (_, entry) in &oldest {
            match entry.home {
                Some(home) => {
                    let length = Some(site);
                    self.raise(writer, home, Entry { newest: entry.newest, home: None, length });
                }
                None => self.raise_global(entry.newest),
            }
        }
        // Removed last, so that readers always find the selector or the one that contains it.
        let mut table = shard.write();
        let mut folded = 0;
        for (hash, entry) in &oldest {
            // Raising the containing selector may have folded this shard already; count each
            // selector once.
            if table.select_kind(entry).remove(hash).is_some() {
                self.lengths.remove(writer, entry.prefix_length());
                folded += 1;
            }
        }
        self.folded.fetch_add(folded, Ordering::Relaxed);
        self.selectors.fetch_sub(folded, Ordering::Relaxed);
    }
}
