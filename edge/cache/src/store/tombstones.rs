//! Remembers withdrawals and invalidations, for the copies that other edges still have.
//!
//! This edge's own responses need none: they are removed at once. The tombstones that shields and
//! siblings announce are kept too, as *notices*, under names of their own.
//!
//! # Invariants
//! - Memory is bounded. The time of the newest forgotten tombstone stays known, so that callers can
//!   refuse what it might have covered.
//! - A flood of URLs that were never cached displaces no tombstone of one that was.

use std::collections::HashMap;
use std::mem;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use http::StatusCode;
use meridian_config::hex;
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_semantics::stored::StoredHead;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use crate::purge::relay::{LateChange, Relay};
use crate::purge::selector::Resource;
use crate::purge::tags::list_groups;
use crate::store::header_lines::{HeaderFormat, unpack_head};
use crate::store::key::{CacheKey, resource};

/// Max memory of each of the four generations.
const MAX_BYTES: usize = 2 << 20;
/// The memory of a tombstone in addition to its name.
const OVERHEAD: usize = 96;
/// By how much a hot copy may seem younger than its original: `Age` has whole seconds.
pub const AGE_TOLERANCE: Duration = Duration::from_secs(2);

/// Voids the responses that arrived before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tombstone {
    pub at: Instant,
    /// The status of the redirect or error that was cached instead, which stays valid.
    pub spared: Option<StatusCode>,
    /// Whether this edge has had the URL, so that another one probably has a copy.
    pub was_cached: bool,
}

impl Tombstone {
    /// One that another process has recorded, `age` before `now`.
    pub fn from_age(now: Instant, age: Duration, spared: Option<u16>, was_cached: bool) -> Self {
        let spared = spared.and_then(|code| StatusCode::from_u16(code).ok());
        Self { at: now.checked_sub(age).unwrap_or(now), spared, was_cached }
    }

    pub fn covers<F>(&self, head: &StoredHead<F>) -> bool {
        find_first_arrival(head) <= self.at && self.spared != Some(head.status)
    }
}

/// When a response may have reached the region. An owner that has missed an invalidation still
/// hands out hot copies, so their own arrival proves nothing.
pub fn find_first_arrival<F>(head: &StoredHead<F>) -> Instant {
    if !head.is_hot_copy {
        return head.arrived;
    }
    let age = head.initial_age.get().saturating_add(AGE_TOLERANCE);
    head.arrived.checked_sub(age).unwrap_or(head.arrived)
}

/// The name of a tombstone for all keys of a URL. That of a withdrawal is the cache key itself.
pub fn name_url(url: &Resource<'_>) -> CacheKey {
    format!("{} * {} {}", url.site, url.host, url.target).as_str().into()
}

/// The name of a tombstone for a cache group at the host of `url`.
pub fn name_group(url: &Resource<'_>, group: &str) -> CacheKey {
    format!("{} group {} {group}", url.site, url.host).as_str().into()
}

/// The name on disk, and so after a restart, of a key that has more than a URL. The rest may be a
/// client's credential, and becomes a hash.
pub(crate) fn redact_name(key: &str) -> Option<CacheKey> {
    let (site, rest) = key.split_once(' ')?;
    let (parts, url) = rest.split_once(' ').filter(|(parts, _)| parts.contains(';'))?;
    let hash = hex::encode(Sha256::digest(parts).get(..12)?);
    Some(format!("{site} #{hash} {url}").as_str().into())
}

/// The names of the tombstones that apply to `key`, apart from those of groups.
pub fn list_names(key: &str) -> impl Iterator<Item = CacheKey> {
    let urls = resource(key).split_targets().map(|url| name_url(&url));
    urls.chain([key.into()]).chain(redact_name(key))
}

/// Like [`list_names`], with the groups of a response. An outage copy outlasts the invalidation of its URL.
pub fn list_response_names(key: &str, head: &StoredHead) -> Vec<CacheKey> {
    let url = resource(key);
    let groups = list_groups(head).into_iter().map(|group| name_group(&url, &group));
    let applies = |name: &CacheKey| !(head.is_outage_copy() && is_invalidation(name.as_str()));
    list_names(key).filter(applies).chain(groups).collect()
}

/// Whether `name` is that of a URL or a group.
pub fn is_invalidation(name: &str) -> bool {
    matches!(name.split(' ').nth(1), Some("*" | "group"))
}

pub fn is_notice(name: &str) -> bool {
    name.split_once(' ').is_some_and(|(_, rest)| rest.starts_with('~'))
}

/// The sender of a notice. Times shift in transit, so a notice may cover the response that followed
/// it. Therefore it applies only to copies, whose original can still be served.
#[derive(Debug, Clone, Copy)]
pub enum Announcer {
    Shield,
    /// Its notices apply only to hot copies, and to what was on disk before a restart.
    Sibling,
}

impl Announcer {
    const fn mark(self) -> &'static str {
        match self {
            Self::Shield => " ~shield:",
            Self::Sibling => " ~sibling:",
        }
    }

    /// Whether `name` is that of one of its notices.
    pub fn has_named(self, name: &str) -> bool {
        name.trim_start_matches(|letter| letter != ' ').starts_with(self.mark())
    }

    /// The name of its notice of the tombstone `name`.
    pub fn name_notice(self, name: &CacheKey) -> CacheKey {
        let redacted = redact_name(name.as_str());
        redacted.as_ref().unwrap_or(name).as_str().replacen(' ', self.mark(), 1).as_str().into()
    }
}

#[derive(Debug, Default)]
struct Generations {
    newer: HashMap<CacheKey, Tombstone>,
    older: HashMap<CacheKey, Tombstone>,
    newer_bytes: usize,
    forgotten_at: Option<Instant>,
    /// Counts the changes.
    revision: u64,
}

impl Generations {
    fn get(&self, name: &str) -> Option<Tombstone> {
        self.newer.get(name).or_else(|| self.older.get(name)).copied()
    }

    fn list(&self) -> impl Iterator<Item = (CacheKey, Tombstone)> {
        self.older.iter().chain(&self.newer).map(|(name, tombstone)| (name.clone(), *tombstone))
    }

    fn insert(&mut self, name: &CacheKey, tombstone: Tombstone) {
        self.revision += 1;
        self.older.remove(name);
        if self.newer.insert(name.clone(), tombstone).is_none() {
            self.newer_bytes += name.as_str().len() + OVERHEAD;
        }
        if self.newer_bytes > MAX_BYTES {
            let forgotten = mem::replace(&mut self.older, mem::take(&mut self.newer));
            self.forgotten_at = self.forgotten_at.max(forgotten.values().map(|old| old.at).max());
            self.newer_bytes = 0;
        }
    }

    fn remove(&mut self, name: &str) {
        self.revision += u64::from(self.get(name).is_some());
        self.older.remove(name);
        if self.newer.remove(name).is_some() {
            self.newer_bytes -= name.len() + OVERHEAD;
        }
    }
}

#[derive(Debug, Default)]
struct Tables {
    cached: Generations,
    uncached: Generations,
}

impl Tables {
    fn select(&self, was_cached: bool) -> &Generations {
        if was_cached { &self.cached } else { &self.uncached }
    }

    fn get(&self, name: &str) -> Option<Tombstone> {
        self.cached.get(name).or_else(|| self.uncached.get(name))
    }
}

#[derive(Debug, Default)]
pub struct Tombstones {
    tables: Mutex<Tables>,
    has_notices: AtomicBool,
    /// Set once the disk goes to a new process.
    successor: OnceLock<(Relay, SharedClock)>,
}

impl Tombstones {
    pub fn record(&self, name: &CacheKey, mut tombstone: Tombstone) {
        self.has_notices.fetch_or(is_notice(name.as_str()), Ordering::Relaxed);
        let mut tables = self.tables.lock();
        if let Some(known) = tables.get(name.as_str()) {
            let was_cached = known.was_cached || tombstone.was_cached;
            if known.at > tombstone.at {
                tombstone = known;
            }
            tombstone.was_cached = was_cached;
        }
        if tombstone.was_cached {
            tables.uncached.remove(name.as_str());
            tables.cached.insert(name, tombstone);
        } else {
            tables.uncached.insert(name, tombstone);
        }
        if let Some((relay, clock)) = self.successor.get() {
            relay.send(LateChange::Tombstone {
                name: name.to_string(),
                age: clock.mono().saturating_duration_since(tombstone.at),
                spared: tombstone.spared.map(u16::from),
                was_cached: tombstone.was_cached,
            });
        }
    }

    pub(crate) fn attach_relay(&self, relay: Relay, clock: SharedClock) {
        drop(self.successor.set((relay, clock)));
    }

    /// Whether another edge has announced that the original of a copy is withdrawn or invalidated.
    pub fn has_notice(&self, key: &str, head: &StoredHead<impl HeaderFormat>) -> bool {
        self.has_notice_from(Announcer::Shield, key, head)
            || head.is_hot_copy && self.has_notice_from(Announcer::Sibling, key, head)
    }

    pub(crate) fn has_notice_from(
        &self,
        announcer: Announcer,
        key: &str,
        head: &StoredHead<impl HeaderFormat>,
    ) -> bool {
        if !self.has_notices.load(Ordering::Relaxed) {
            return false;
        }
        let names = list_response_names(key, &unpack_head(head));
        let find = |name| self.get(announcer.name_notice(name).as_str());
        names.iter().filter_map(find).any(|notice| notice.covers(head))
    }

    /// When `key` was last withdrawn, or its URL invalidated.
    pub fn find_latest(&self, key: &str) -> Option<Instant> {
        list_names(key).filter_map(|name| Some(self.get(name.as_str())?.at)).max()
    }

    pub fn get(&self, name: &str) -> Option<Tombstone> {
        self.tables.lock().get(name)
    }

    pub fn remove(&self, name: &str) {
        let redacted = redact_name(name);
        let mut tables = self.tables.lock();
        for name in redacted.iter().map(CacheKey::as_str).chain([name]) {
            tables.cached.remove(name);
            tables.uncached.remove(name);
        }
    }

    /// The time of the newest tombstone with this `was_cached` that was dropped for lack of memory.
    pub fn find_forgotten(&self, was_cached: bool) -> Option<Instant> {
        self.tables.lock().select(was_cached).forgotten_at
    }

    pub fn list(&self) -> Vec<(CacheKey, Tombstone)> {
        let Tables { cached, uncached } = &*self.tables.lock();
        cached.list().chain(uncached.list()).collect()
    }

    /// Changes whenever [`Self::list_table`] does.
    pub(crate) fn read_revision(&self, was_cached: bool) -> u64 {
        self.tables.lock().select(was_cached).revision
    }

    pub fn list_table(&self, was_cached: bool) -> Vec<(CacheKey, Tombstone)> {
        self.tables.lock().select(was_cached).list().collect()
    }
}

#[cfg(test)]
mod tests {
    use meridian_edge_http::clock::{SystemClock, TimeSource as _};

    use super::*;

    #[test]
    fn a_flood_is_bounded_and_spares_pages_that_were_cached() {
        let tombstones = Tombstones::default();
        let page = Tombstone { at: SystemClock.mono(), spared: None, was_cached: true };
        tombstones.record(&"s http  /page".into(), page);
        let later = Tombstone { at: page.at + Duration::from_secs(1), was_cached: false, ..page };
        tombstones.record(&"s http  /page".into(), later);
        for number in 0..6_000 {
            tombstones.record(&format!("s http  /{number:01000}").as_str().into(), later);
        }
        assert!(tombstones.list().len() < 2 * MAX_BYTES / 1_000);
        assert_eq!(tombstones.get("s http  /page"), Some(Tombstone { at: later.at, ..page }));
        assert_eq!(tombstones.find_forgotten(false), Some(later.at));
        assert_eq!(tombstones.find_forgotten(true), None);
    }

    #[test]
    fn an_older_tombstone_does_not_replace_a_newer_one() {
        let tombstones = Tombstones::default();
        let older = Tombstone { at: SystemClock.mono(), spared: None, was_cached: false };
        let newer = Tombstone { at: older.at + Duration::from_secs(1), ..older };
        tombstones.record(&"key".into(), newer);
        tombstones.record(&"key".into(), older);
        assert_eq!(tombstones.get("key"), Some(newer));
    }
}
