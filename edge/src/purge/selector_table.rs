//! The table of purged selectors: the number of the newest purge of each.
//!
//! Selectors are stored as hashes: a collision only costs a fetch. A `prefix` need not end at a
//! segment. A path is hashed once, with one lookup per known prefix length.
//!
//! # Invariants
//! - Bounded: if the table is full, the older half of a shard is folded into the containing
//!   selector, the site or everything. That purges more, never less.
//! - Only the owner of the [`Counts`] changes the table; others read it at any time.

use std::cell::OnceCell;
use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::purge::prefix_lengths::{Counts, Length, Lengths, MAX_PREFIX};
use crate::purge::selector::{Resource, Selector, Strength};
use crate::purge::selector_hashes::SelectorHashes;
use crate::purge::sync::{AtomicU64, Ordering, RwLock};

/// The newest epochs of one or more selectors; 0 means never purged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Newest {
    /// The newest hard purge.
    pub hard: u64,
    /// The newest soft purge.
    pub soft: u64,
}

impl Newest {
    /// The newest purge, hard or soft.
    pub fn either(self) -> u64 {
        self.hard.max(self.soft)
    }

    pub(crate) fn at(epoch: u64, strength: Strength) -> Self {
        match strength {
            Strength::Hard => Self { hard: epoch, soft: 0 },
            Strength::Soft => Self { hard: 0, soft: epoch },
        }
    }

    pub(crate) fn raise(&mut self, other: Self) {
        self.hard = self.hard.max(other.hard);
        self.soft = self.soft.max(other.soft);
    }
}

/// One selector of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) newest: Newest,
    /// The selector that contains it; `None` for everything.
    pub(crate) home: Option<u64>,
    /// Set for prefixes.
    pub(crate) length: Option<Length>,
}

type Shard = RwLock<HashMap<u64, Entry, foldhash::fast::FixedState>>;

/// See the module.
pub(crate) struct SelectorTable {
    hard_all: AtomicU64,
    soft_all: AtomicU64,
    shards: Vec<Shard>,
    /// Limit of selectors in one shard.
    room: usize,
    /// Lengths of the prefixes in the table.
    lengths: Lengths,
    pub(crate) hashes: SelectorHashes,
    selectors: AtomicU64,
    folded: AtomicU64,
}

impl SelectorTable {
    /// An empty table of at most `most` selectors, in parts with a lock for each.
    pub(crate) fn new(most: usize, shards: usize, seed: u64) -> Self {
        let shards = shards.max(1);
        Self {
            hard_all: AtomicU64::new(0),
            soft_all: AtomicU64::new(0),
            shards: (0..shards).map(|_| RwLock::new(HashMap::default())).collect(),
            room: (most / shards).max(2),
            lengths: Lengths::new(),
            hashes: SelectorHashes::new(seed),
            selectors: AtomicU64::new(0),
            folded: AtomicU64::new(0),
        }
    }

    /// The number of selectors.
    pub(crate) fn selectors(&self) -> u64 {
        self.selectors.load(Ordering::Relaxed)
    }

    /// How many were folded because the table was full.
    pub(crate) fn folded(&self) -> u64 {
        self.folded.load(Ordering::Relaxed)
    }

    /// All selectors, by hash. Some may be there twice.
    pub(crate) fn all(&self) -> Vec<(u64, Entry)> {
        let folded = self.folded.load(Ordering::Acquire);
        let mut all = Vec::new();
        self.add_all(&mut all);
        // What was folded meanwhile may be missing in both places. Sites are never folded, so a second look finds it.
        if self.folded.load(Ordering::Acquire) != folded {
            self.add_all(&mut all);
        }
        all
    }

    fn add_all(&self, all: &mut Vec<(u64, Entry)>) {
        for shard in &self.shards {
            let table = shard.read();
            all.extend(table.iter().map(|(hash, entry)| (*hash, *entry)));
        }
    }

    /// Forgets the selectors without a purge after `upto` in part `part`; `None`: there is no such part.
    pub(crate) fn forget(&self, writer: &mut Counts, part: usize, upto: u64) -> Option<usize> {
        let mut table = self.shards.get(part)?.write();
        let before = table.len();
        table.retain(|_, entry| {
            let stays = entry.newest.either() > upto;
            if !stays {
                self.lengths.remove(writer, entry.length);
            }
            stays
        });
        let forgotten = before - table.len();
        self.selectors.fetch_sub(forgotten as u64, Ordering::Relaxed);
        Some(forgotten)
    }

    /// The newest epochs of all selectors that match `resource`, or are in `tags`.
    pub(crate) fn newest(&self, resource: &Resource<'_>, tags: &[u64]) -> Newest {
        let mut newest = self.newest_of_all();
        for resource in resource.places() {
            newest.raise(self.find(self.hashes.url(&resource)));
            if !resource.host.is_empty() {
                newest.raise(self.find(self.hashes.url(&Resource { host: "", ..resource })));
            }
            self.each_prefix(&resource, |_, found| newest.raise(found));
        }
        for tag in tags {
            newest.raise(self.find(*tag));
            newest.raise(self.find(SelectorHashes::site_tag(resource.site, *tag)));
        }
        newest
    }

    /// The newest epochs of one selector.
    pub(crate) fn of(&self, selector: Selector<'_>) -> Newest {
        let entry = self.entry(selector, Newest::default());
        entry.map_or_else(|| self.newest_of_all(), |(hash, _)| self.find(hash))
    }

    /// All matching prefixes in the table with their epochs; a whole site counts as the empty
    /// prefix.
    pub(crate) fn prefixes<'p>(&self, resource: &Resource<'p>) -> Vec<(Selector<'p>, Newest)> {
        let mut found = Vec::new();
        for resource in resource.places() {
            self.each_prefix(&resource, |selector, newest| {
                let entry = (selector, newest);
                if newest.either() > 0 && !found.contains(&entry) {
                    found.push(entry);
                }
            });
        }
        found
    }

    /// The hash and entry of a selector; `None` for everything, which is stored separately.
    pub(crate) fn entry(&self, selector: Selector<'_>, newest: Newest) -> Option<(u64, Entry)> {
        let hashes = &self.hashes;
        let site_of = |site: &str| hashes.prefix(hashes.site(Some(site)), 0, 0);
        Some(match selector {
            Selector::All | Selector::Prefix { site: None, path: "" } => return None,
            Selector::Site(site) => {
                let length = Some(Length { any_site: false, bytes: 0 });
                (site_of(site), Entry { newest, home: None, length })
            }
            Selector::Url(resource) => {
                let home = Some(site_of(resource.site));
                (hashes.url(&resource), Entry { newest, home, length: None })
            }
            Selector::Prefix { site, path } => {
                let bytes = path.as_bytes();
                let bytes = bytes.get(..MAX_PREFIX).unwrap_or(bytes);
                let hash = hashes.prefix(hashes.site(site), hashes.roll(0, bytes), bytes.len());
                let length = Some(Length { any_site: site.is_none(), bytes: bytes.len() });
                let home = site.filter(|_| !bytes.is_empty()).map(site_of);
                (hash, Entry { newest, home, length })
            }
            Selector::Tag(tag) => (hashes.tag(tag), Entry { newest, home: None, length: None }),
            Selector::SiteTag { site, tag } => {
                let hash = SelectorHashes::site_tag(site, hashes.tag(tag));
                (hash, Entry { newest, home: Some(site_of(site)), length: None })
            }
            Selector::Group(group) => {
                let home = Some(site_of(group.site));
                (hashes.group(&group), Entry { newest, home, length: None })
            }
        })
    }

    fn shard(&self, hash: u64) -> &Shard {
        let index = usize::try_from(hash >> 32).unwrap_or_default() % self.shards.len();
        self.shards.get(index).expect("there is at least one shard, and the index is below")
    }

    fn find(&self, hash: u64) -> Newest {
        let shard = self.shard(hash).read();
        shard.get(&hash).map_or(Newest::default(), |entry| entry.newest)
    }

    pub(crate) fn newest_of_all(&self) -> Newest {
        Newest {
            hard: self.hard_all.load(Ordering::Acquire),
            soft: self.soft_all.load(Ordering::Acquire),
        }
    }

    /// Visits the prefixes of the path whose length occurs in the table.
    fn each_prefix<'p>(
        &self,
        resource: &Resource<'p>,
        mut visit: impl FnMut(Selector<'p>, Newest),
    ) {
        let (path, hashes) = (resource.path(), &self.hashes);
        let (mut rolled, mut at) = (0, 0);
        let sites = OnceCell::new(); // most edges have no prefix in the table
        self.lengths.upto(path.len(), |length, of_one, of_all| {
            let step = path.as_bytes().get(at..length).unwrap_or_default();
            (rolled, at) = (hashes.roll(rolled, step), length);
            // A length that splits a character belongs to no prefix.
            let Some(path) = path.get(..length) else { return };
            let (one, all) =
                *sites.get_or_init(|| (hashes.site(Some(resource.site)), hashes.site(None)));
            for (is_set, site, hash) in [(of_one, Some(resource.site), one), (of_all, None, all)] {
                if is_set {
                    let found = self.find(hashes.prefix(hash, rolled, length));
                    visit(Selector::Prefix { site, path }, found);
                }
            }
        });
    }

    pub(crate) fn raise_all(&self, newest: Newest) {
        self.hard_all.fetch_max(newest.hard, Ordering::AcqRel);
        self.soft_all.fetch_max(newest.soft, Ordering::AcqRel);
    }

    /// Raises the newest purge of the selector with this hash, or adds it.
    pub(crate) fn raise(&self, writer: &mut Counts, hash: u64, new: Entry) {
        let mut shard = self.shard(hash).write();
        if let Some(entry) = shard.get_mut(&hash) {
            entry.newest.raise(new.newest);
            return;
        }
        let full = shard.len() >= self.room;
        self.lengths.add(writer, new.length);
        shard.insert(hash, new);
        self.selectors.fetch_add(1, Ordering::Relaxed);
        drop(shard);
        if full {
            self.fold(writer, self.shard(hash));
        }
    }

    /// Folds the older half of a shard into the containing selectors. Sites stay: they are few, and
    /// only everything contains them.
    fn fold(&self, writer: &mut Counts, shard: &Shard) {
        let site = Length { any_site: false, bytes: 0 };
        let table = shard.read();
        let mut oldest: Vec<(u64, Entry)> = table
            .iter()
            .filter(|(_, entry)| entry.length != Some(site))
            .map(|(hash, entry)| (*hash, *entry))
            .collect();
        drop(table);
        oldest.sort_unstable_by_key(|(_, entry)| entry.newest.either());
        oldest.truncate(oldest.len().div_ceil(2));
        for (_, entry) in &oldest {
            match entry.home {
                Some(home) => {
                    let length = Some(site);
                    self.raise(writer, home, Entry { newest: entry.newest, home: None, length });
                }
                None => self.raise_all(entry.newest),
            }
        }
        // Removed last, so that readers always find the selector or the one that contains it.
        let mut table = shard.write();
        let mut folded = 0;
        for (hash, entry) in &oldest {
            // Raising the containing selector may have folded this shard already; count each
            // selector once.
            if table.remove(hash).is_some() {
                self.lengths.remove(writer, entry.length);
                folded += 1;
            }
        }
        self.folded.fetch_add(folded, Ordering::Relaxed);
        self.selectors.fetch_sub(folded, Ordering::Relaxed);
    }
}
