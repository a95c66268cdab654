//! The invalidations that owners and shields have not confirmed yet.
//!
//! They are listed by the name of the edge, which may leave the lists of the control plane, and
//! return with its disk cache at another address.
//!
//! # Invariants
//! - An invalidation is removed only by a confirmation of a message that was sent after it was added.
//! - Each edge with a backlog has exactly one task that delivers it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use http::HeaderValue;
use meridian_edge_cache::store::key::resource;
use parking_lot::Mutex;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Max memory of the backlog of one edge.
const MAX_BYTES: usize = 4 << 20;
/// The memory of one change in addition to its text.
const OVERHEAD: usize = 256;

/// What an unsafe request has changed.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Change {
    pub site: String,
    /// Cache keys, with only the parts that purges use. The first is that of the request's own URL.
    pub keys: Vec<String>,
    /// The lines of `Cache-Group-Invalidation`.
    pub groups: Vec<HeaderValue>,
    /// Whether it also affects URLs with other owners than those of `keys`.
    pub affects_any_owner: bool,
}

impl Change {
    fn memory_size(&self) -> usize {
        let keys = self.keys.iter().map(String::len);
        OVERHEAD + keys.chain(self.groups.iter().map(HeaderValue::len)).sum::<usize>()
    }

    /// The hashes of the changed paths, and that of the site if any path may be affected.
    fn list_scopes(&self) -> impl Iterator<Item = u64> {
        let site = (!self.groups.is_empty()).then(|| xxh3_64(self.site.as_bytes()));
        self.keys.iter().flat_map(|key| hash_paths(key)).chain(site)
    }
}

fn hash_paths(key: &str) -> impl Iterator<Item = u64> {
    let urls = resource(key).split_targets();
    urls.map(|url| xxh3_64_with_seed(url.path().as_bytes(), xxh3_64(url.site.as_bytes())))
}

#[derive(Debug, Default)]
struct Backlog {
    /// Each change, with how often it was added.
    changes: BTreeMap<Arc<Change>, u64>,
    /// The number of changes for each scope.
    scopes: HashMap<u64, usize>,
    bytes: usize,
    /// The edge has confirmed a message since the last addition.
    is_responding: bool,
}

/// A change that is being sent.
#[derive(Debug)]
pub struct PendingChange {
    pub change: Arc<Change>,
    additions: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Added {
    /// The caller must start the task that delivers this backlog.
    First,
    Further,
    Full,
}

#[derive(Debug, Default)]
pub struct Backlogs(Mutex<BTreeMap<String, Backlog>>);

impl Backlogs {
    pub fn add(&self, edge: &str, change: &Arc<Change>) -> Added {
        let mut all = self.0.lock();
        let is_first = !all.contains_key(edge);
        let backlog = all.entry(edge.to_owned()).or_default();
        backlog.is_responding = false;
        if let Some(additions) = backlog.changes.get_mut(change) {
            *additions += 1;
            return Added::Further;
        }
        if backlog.bytes >= MAX_BYTES {
            return Added::Full;
        }
        backlog.bytes += change.memory_size();
        backlog.changes.insert(Arc::clone(change), 1);
        for scope in change.list_scopes() {
            *backlog.scopes.entry(scope).or_default() += 1;
        }
        if is_first { Added::First } else { Added::Further }
    }

    /// The next changes to send: one until the edge responds, then up to `max`. If there is none,
    /// the backlog is removed, and its task must end.
    pub fn next_batch(&self, edge: &str, max: usize) -> Vec<PendingChange> {
        let mut all = self.0.lock();
        let Some(backlog) = all.get(edge).filter(|backlog| !backlog.changes.is_empty()) else {
            all.remove(edge);
            return Vec::new();
        };
        let changes = backlog.changes.iter().take(if backlog.is_responding { max } else { 1 });
        changes
            .map(|(change, &additions)| PendingChange { change: Arc::clone(change), additions })
            .collect()
    }

    pub fn confirm(&self, edge: &str, sent: &PendingChange) {
        let mut all = self.0.lock();
        let Some(backlog) = all.get_mut(edge) else { return };
        backlog.is_responding = true;
        if backlog.changes.get(&sent.change) != Some(&sent.additions) {
            return; // the URL has changed again meanwhile
        }
        backlog.changes.remove(&sent.change);
        backlog.bytes -= sent.change.memory_size();
        for scope in sent.change.list_scopes() {
            if let Some(count @ 2..) = backlog.scopes.remove(&scope) {
                backlog.scopes.insert(scope, count - 1);
            }
        }
    }

    /// Drops the backlog of an edge that will not return. Its task must end.
    pub fn discard(&self, edge: &str) {
        self.0.lock().remove(edge);
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Whether `edge` has not confirmed the last message, so that no client should wait for it.
    pub fn is_stalled(&self, edge: &str) -> bool {
        self.0.lock().get(edge).is_some_and(|backlog| !backlog.is_responding)
    }

    /// Whether `edge` may still have an invalidated response for the cache key `key`.
    pub fn affects(&self, edge: &str, key: &str) -> bool {
        let all = self.0.lock();
        let Some(backlog) = all.get(edge) else { return false };
        let site = xxh3_64(resource(key).site.as_bytes());
        hash_paths(key).chain([site]).any(|scope| backlog.scopes.contains_key(&scope))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_change(path: &str, groups: &[HeaderValue]) -> Arc<Change> {
        let keys = vec![format!("shop http  {path}")];
        Arc::new(Change {
            site: "shop".to_owned(),
            keys,
            groups: groups.to_vec(),
            affects_any_owner: false,
        })
    }

    #[test]
    fn affects_the_changed_paths_or_with_groups_the_site() {
        let backlogs = Backlogs::default();
        backlogs.add("fra-2", &build_change("/a", &[]));
        backlogs.add("fra-3", &build_change("/a", &[HeaderValue::from_static("\"news\"")]));
        let keys = ["shop https  /a", "shop http  /b", "blog http  /a"];
        assert_eq!(keys.map(|key| backlogs.affects("fra-2", key)), [true, false, false]);
        assert_eq!(keys.map(|key| backlogs.affects("fra-3", key)), [true, true, false]);
        assert_eq!(keys.map(|key| backlogs.affects("fra-4", key)), [false; 3]);
    }

    #[test]
    fn a_confirmation_does_not_cover_a_later_change() {
        let backlogs = Backlogs::default();
        assert_eq!(backlogs.add("fra-2", &build_change("/a", &[])), Added::First);
        let sent = backlogs.next_batch("fra-2", 8).remove(0);
        assert_eq!(backlogs.add("fra-2", &build_change("/a", &[])), Added::Further);
        backlogs.confirm("fra-2", &sent);
        assert!(backlogs.affects("fra-2", "shop http  /a"));
        backlogs.confirm("fra-2", &backlogs.next_batch("fra-2", 8).remove(0));
        assert!(!backlogs.affects("fra-2", "shop http  /a"));
        assert!(backlogs.next_batch("fra-2", 8).is_empty() && backlogs.is_empty());
    }

    #[test]
    fn refuses_changes_beyond_its_memory_limit() {
        let backlogs = Backlogs::default();
        backlogs.add("fra-2", &build_change(&"/".repeat(MAX_BYTES), &[]));
        assert_eq!(backlogs.add("fra-2", &build_change("/b", &[])), Added::Full);
        backlogs.confirm("fra-2", &backlogs.next_batch("fra-2", 8).remove(0));
        assert_eq!(backlogs.add("fra-2", &build_change("/b", &[])), Added::Further);
    }
}
