//! Invalidates what an unsafe request has changed, whether this edge or a child has forwarded it.

use std::sync::Arc;

use http::{HeaderMap, HeaderValue, Response};
use meridian_edge_cache::purge::epochs::{Stamp, Tags};
use meridian_edge_cache::purge::selector::{Group, Selector};
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::tombstones::{Tombstone, name_group, name_url};
use meridian_edge_semantics::groups::{CACHE_GROUP_INVALIDATION, parse_groups};
use meridian_edge_upstream::backlog::Change;
use meridian_edge_upstream::shield_protocol::ChildEdge;

use crate::downstream::body::Body;
use crate::pass::parent_invalidation::KEY;
use crate::site::Site;
use crate::state::Edge;

/// What an unsafe request has changed.
pub(super) struct Invalidation<'a> {
    /// The first is the request's own URL.
    pub(super) keys: Vec<CacheKey>,
    /// Headers that may name cache groups.
    pub(super) headers: &'a HeaderMap,
}

/// The response to an unsafe request, which is stored despite the invalidation that it causes.
pub(super) struct Spared {
    pub(super) key: CacheKey,
    pub(super) tags: Tags,
    /// The stamp from before the request was sent.
    pub(super) sent: Stamp,
}

impl Invalidation<'_> {
    /// Applies it to this edge. If `spared` may still be stored, returns its new stamp.
    pub(super) fn apply(&self, edge: &Edge, site: &str, spared: Option<&Spared>) -> Option<Stamp> {
        let groups = parse_groups(self.headers, &CACHE_GROUP_INVALIDATION);
        let host = self.keys.first().map_or("", |key| key.resource().host);
        let groups = groups.iter().map(|name| Selector::Group(Group { site, host, name }));
        let urls = self.keys.iter().flat_map(|key| key.resource().split_targets());
        let selectors = urls.map(Selector::Url).chain(groups);
        let stamp = if let Some(Spared { key, tags, sent }) = spared {
            edge.epochs.apply_and_restamp(selectors, sent, &key.resource(), tags)
        } else {
            edge.epochs.invalidate(selectors);
            None
        };
        for key in &self.keys {
            edge.store.drop_invalidated(key.as_str()); // frees the memory immediately
        }
        stamp
    }

    /// Keeps older copies from moving to this edge, and from replacing errors at other edges. Call it
    /// before [`Self::apply`], which stops those that are on their way.
    pub(super) fn record_tombstones(&self, edge: &Edge) {
        let Some(own) = self.keys.first().filter(|_| edge.shield_protocol.is_some()) else {
            return;
        };
        let at = edge.clock.mono();
        let record = |name: CacheKey, was_cached| {
            edge.store.tombstones.record(&name, Tombstone { at, spared: None, was_cached });
            // Announce it even without `was_cached`, which misses the other keys of a URL.
            edge.announce_tombstone(&name);
        };
        for group in parse_groups(self.headers, &CACHE_GROUP_INVALIDATION) {
            record(name_group(&own.resource(), &group), true);
        }
        for key in &self.keys {
            // Check the HTTPS key too, because a child's message has the scheme `http` for both.
            let with_tls = key.as_str().replacen(" http ", " https ", 1);
            let was_cached = [key.as_str(), &with_tls].iter().any(|key| {
                edge.store.was_cached(key)
                    || edge.disk.as_ref().is_some_and(|disk| disk.may_contain(key))
            });
            for url in key.resource().split_targets() {
                record(name_url(&url), was_cached);
            }
        }
    }

    /// The message for shields and owners.
    pub(super) fn to_change(&self, site: &Site) -> Change {
        // Purges ignore the rest of a key, which may contain a client's cookie.
        let urls = self.keys.iter().map(CacheKey::resource);
        let keys =
            urls.map(|url| format!("{} http {} {}", site.name, url.host, url.target)).collect();
        // Copied, so that a backlog does not keep the receive buffer alive.
        let lines = self.headers.get_all(CACHE_GROUP_INVALIDATION).iter();
        let groups: Vec<_> =
            lines.flat_map(|line| HeaderValue::from_bytes(line.as_bytes())).collect();
        // Groups, functions and rewrites also affect URLs that this edge does not know.
        let affects_any_owner = !groups.is_empty()
            || site.function.is_some()
            || site.config.rule.iter().any(|rule| rule.rewrite.is_some());
        Change { site: site.name.clone(), keys, groups, affects_any_owner }
    }
}

/// Applies a child's invalidation, and confirms it with `response`.
pub(crate) fn apply_message(
    edge: &Arc<Edge>,
    headers: &HeaderMap,
    child: &ChildEdge,
    mut response: Response<Body>,
) -> impl Future<Output = Response<Body>> + use<> {
    let keys = headers.get_all(KEY).iter().map(HeaderValue::as_bytes);
    let keys = keys.map(|key| CacheKey::from(&*String::from_utf8_lossy(key))).collect();
    let change = Invalidation { keys, headers };
    change.record_tombstones(edge);
    change.apply(edge, &child.hop.site, None);
    child.write_response(&mut response);
    let edge = Arc::clone(edge);
    async move {
        edge.journal.sync_local_purge().await;
        response
    }
}
