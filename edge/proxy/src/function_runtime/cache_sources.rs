//! Tracks the responses that a function has read for one request. Anything that it puts into a
//! cache may be derived from them.
//!
//! # Invariants
//! - An entry has the stamp of the request's start, so a purge during the request applies to it.
//! - A purge of a source, by tag, URL or prefix, also purges the entry.
//! - Clients share an entry only if the edge would let them share each of its sources.
//! - A fetched response without a [`SourceReport`] forbids all puts, so a new path fails closed.

use std::collections::BTreeSet;

use http::header::{ACCEPT_ENCODING, HeaderMap, HeaderName, HeaderValue};
use meridian_edge_cache::purge::epochs::{Epochs, PurgeMark, PurgeState, Stamp, Tags};
use meridian_edge_cache::store::Store;
use meridian_edge_cache::store::key::{CacheKey, resource};
use parking_lot::Mutex;

/// Max tag and selector hashes per entry, as a hit checks them after each purge.
const MAX_LABELS: usize = 4_096;
/// A stale source must not become a fresh entry.
pub(crate) const STALE: &str = "the function has fetched a stale response";
const UNREPORTED: &str =
    "the function has fetched a stale response, or one that no origin has sent";
pub(crate) const PERSONAL: &str = "the function has fetched a response that is for one client";
const TOO_MANY: &str = "the function has read responses with too many tags or too long paths";

/// In the extensions of a response to a function: whether what the function makes of it may be
/// cached, or else why not.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SourceReport(pub(crate) Result<(), &'static str>);

#[derive(Debug)]
pub(crate) struct CacheSources {
    stamp: Stamp,
    state: Mutex<State>,
}

#[derive(Debug, Default, Clone)]
struct State {
    keys: BTreeSet<String>,
    /// The tags of each source, with the name of its site.
    tags: Vec<(String, Tags)>,
    /// The names of all that rules keep the clients of a source apart by.
    partitions: BTreeSet<String>,
    /// The headers in the `Vary` of a source, with the value in its request.
    varied: Vec<(HeaderName, Option<HeaderValue>)>,
    rejection: Option<&'static str>,
}

impl CacheSources {
    pub(crate) fn new(stamp: Stamp) -> Self {
        Self { stamp, state: Mutex::default() }
    }

    pub(crate) fn add_key(&self, key: &str) {
        self.state.lock().keys.insert(key.to_owned());
    }

    pub(crate) fn add_tags(&self, site: &str, tags: &Tags) {
        let source = (site.to_owned(), tags.clone());
        let mut state = self.state.lock();
        if !state.tags.contains(&source) {
            state.tags.push(source);
        }
    }

    pub(crate) fn add_partitions(&self, partitions: impl IntoIterator<Item = String>) {
        self.state.lock().partitions.extend(partitions);
    }

    pub(crate) fn add_varied(&self, name: &HeaderName, request: &HeaderMap) {
        let header = (name.clone(), request.get(name).cloned());
        let mut state = self.state.lock();
        // Ignore `Accept-Encoding`, because entries are stored decoded.
        if *name != ACCEPT_ENCODING && !state.varied.contains(&header) {
            state.varied.push(header);
        }
    }

    /// Checks that an entry with these `partitions` keeps clients apart like its sources, and returns
    /// the headers that it must vary by. `key` and `client`: the headers of both requests.
    ///
    /// # Errors
    /// Why the entry must not be cached.
    pub(crate) fn check_sharing(
        &self,
        partitions: &BTreeSet<String>,
        key: &HeaderMap,
        client: &HeaderMap,
    ) -> Result<Vec<HeaderName>, &'static str> {
        let state = self.state.lock();
        if !state.partitions.is_subset(partitions) {
            return Err("the function has fetched a URL whose rules keep more clients apart");
        }
        for (name, sent) in &state.varied {
            if sent.is_some() && ![sent.as_ref(), client.get(name)].contains(&key.get(name)) {
                return Err("its key lacks a header that a fetched response varies by");
            }
        }
        Ok(state.varied.iter().map(|(name, _)| name.clone()).collect())
    }

    /// Records the report on a response that the function receives.
    pub(crate) fn add_report(&self, report: Option<&SourceReport>) {
        if let Err(reason) = report.map_or(Err(UNREPORTED), |report| report.0) {
            self.forbid_puts(reason);
        }
    }

    /// Rejects every later `cache.put()` of this request.
    pub(crate) fn forbid_puts(&self, reason: &'static str) {
        self.state.lock().rejection = Some(reason);
    }

    /// Builds the `PurgeMark` of a new entry from `own_tags` and those of its sources. `requested`
    /// and `client` are a key for the URL of the client's request, and its headers.
    ///
    /// # Errors
    /// Why the entry must not be cached.
    pub(crate) fn build_mark(
        &self,
        epochs: &Epochs,
        store: &Store,
        key: &CacheKey,
        requested: &CacheKey,
        own_tags: &Tags,
        client: &HeaderMap,
    ) -> Result<PurgeMark, &'static str> {
        let State { keys, mut tags, rejection, .. } = self.state.lock().clone();
        rejection.map_or(Ok(()), Err)?;
        let mut labels: BTreeSet<u64> = own_tags.hashes().iter().copied().collect();
        let hash_targets = |other: &str| {
            let targets =
                resource(other).split_targets().filter(|target| *target != key.resource());
            Vec::from_iter(
                targets.flat_map(|target| epochs.hash_selectors(&target)).take(2 * MAX_LABELS),
            )
        };
        labels.extend(hash_targets(requested.as_str()));
        for source in &keys {
            if labels.len() > MAX_LABELS {
                break;
            }
            for stored in store.variants(source) {
                if store.purge_state(source, &stored) == PurgeState::Outdated
                    && stored.head().vary.matches(client)
                {
                    return Err(STALE); // the source was served stale in place of an error
                }
                tags.push((resource(source).site.to_owned(), stored.mark().tags().clone()));
            }
            labels.extend(hash_targets(source));
        }
        for (site, tags) in &tags {
            labels.extend(tags.hashes());
            if site != key.resource().site {
                labels.extend(tags.hash_for_site(site));
            }
        }
        if labels.len() > MAX_LABELS {
            return Err(TOO_MANY);
        }
        Ok(PurgeMark::new(self.stamp.epoch(), Vec::from_iter(labels).into()))
    }
}
