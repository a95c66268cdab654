//! Tracks the responses that a function has read for one request. Anything that it puts into a
//! cache may be derived from them.
//!
//! # Invariants
//! - An entry has the stamp of the request's start, so a purge during the request applies to it.
//! - A purge of a source, by tag, URL or prefix, also purges the entry.

use std::collections::BTreeSet;

use http::HeaderMap;
use meridian_edge_cache::purge::epochs::{Epochs, PurgeMark, PurgeState, Stamp, Tags};
use meridian_edge_cache::store::Store;
use meridian_edge_cache::store::key::{CacheKey, resource};
use parking_lot::Mutex;

/// Max tag and selector hashes per entry, as a hit checks them after each purge.
const MAX_LABELS: usize = 4_096;
/// A stale source must not become a fresh entry.
pub(crate) const STALE: &str = "the function has fetched a stale response";
const TOO_MANY: &str = "the function has read responses with too many tags or too long paths";

#[derive(Debug)]
pub(crate) struct CacheSources {
    stamp: Stamp,
    state: Mutex<State>,
}

#[derive(Debug, Default, Clone)]
struct State {
    keys: BTreeSet<String>,
    labels: BTreeSet<u64>,
    rejection: Option<&'static str>,
}

impl CacheSources {
    pub(crate) fn new(stamp: Stamp) -> Self {
        Self { stamp, state: Mutex::default() }
    }

    pub(crate) fn add_key(&self, key: &str) {
        self.state.lock().keys.insert(key.to_owned());
    }

    pub(crate) fn add_tags(&self, tags: &Tags) {
        self.state.lock().labels.extend(tags.hashes());
    }

    /// Rejects every later `cache.put()` of this request.
    pub(crate) fn forbid_puts(&self, reason: &'static str) {
        self.state.lock().rejection = Some(reason);
    }

    /// Builds the `PurgeMark` of a new entry from `own_tags` and those of its sources. `client`:
    /// the headers of the client's request.
    ///
    /// # Errors
    /// Why the entry must not be cached.
    pub(crate) fn build_mark(
        &self,
        epochs: &Epochs,
        store: &Store,
        key: &CacheKey,
        own_tags: &Tags,
        client: &HeaderMap,
    ) -> Result<PurgeMark, &'static str> {
        let State { keys, mut labels, rejection } = self.state.lock().clone();
        rejection.map_or(Ok(()), Err)?;
        labels.extend(own_tags.hashes());
        for source in &keys {
            for stored in store.variants(source) {
                if store.purge_state(source, &stored) == PurgeState::Outdated
                    && stored.head().vary.matches(client)
                {
                    return Err(STALE); // the source was served stale in place of an error
                }
                labels.extend(stored.mark().tags().hashes());
            }
            let targets =
                resource(source).split_targets().filter(|target| *target != key.resource());
            labels.extend(
                targets.flat_map(|target| epochs.hash_selectors(&target)).take(2 * MAX_LABELS),
            );
            if labels.len() > MAX_LABELS {
                return Err(TOO_MANY);
            }
        }
        Ok(PurgeMark::new(self.stamp.epoch(), Vec::from_iter(labels).into()))
    }
}
