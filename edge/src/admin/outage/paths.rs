//! Finds cached responses for URLs from the top lists, which have neither query nor port, and
//! for visitors whose keyed cookies are not known.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Instant;

use http::Uri;
use meridian_config::tracking::is_session_cookie;
use meridian_control_node::sys;
use meridian_control_wire::outage::OutageQuery;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::host::without_port;
use meridian_edge_cache::purge::epochs::PurgeState;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::{is_subkey, remove_cookie_values, resource};
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::state::miss_count::strip_query;

use crate::admin::handlers::parse_target;
use crate::admin::outage::verdict::judge_url;
use crate::admin::resolve::{ProbeRequest, ResolvedUrl};

/// Responses of one URL that are tried for visitors with unknown cookies.
const MAX_COOKIE_VARIANTS: usize = 16;

#[derive(Default)]
pub(super) struct CachedPaths {
    /// By path, then by site and host: the newest response in memory, preferably without a query.
    by_path: HashMap<String, HashMap<(String, String), CacheObject>>,
    /// The keys of the newest responses for values of keyed cookies, by the key without those values.
    by_cookie: HashMap<String, BTreeMap<Instant, String>>,
    /// The visitors are those who have been here, so the response for a session counts.
    has_sessions: bool,
}

impl CachedPaths {
    /// Finds the cached responses for the paths of `query`. Scans the entire memory cache once, on a
    /// blocking thread.
    pub(super) async fn find(edge: &Arc<Edge>, query: &OutageQuery) -> Self {
        let targets = query.urls.iter().filter_map(|url| parse_target(url).ok());
        let wanted =
            targets.map(|target| (Destination::resolve(&target).path().to_owned(), HashMap::new()));
        let mut paths =
            Self { by_path: wanted.collect(), has_sessions: query.any_query, ..Self::default() };
        let edge = Arc::clone(edge);
        let scan = move || {
            edge.store.list().for_each(|stored| paths.add_response(&edge, &stored));
            paths
        };
        sys::blocking(scan).await.unwrap_or_default()
    }

    fn add_response(&mut self, edge: &Edge, stored: &CacheObject) {
        let key = stored.key();
        let Some(client_url) = resource(key).split_targets().last() else { return };
        let Some(found) = self.by_path.get_mut(strip_query(client_url.target)) else { return };
        if is_subkey(key) || edge.store.purge_state(key, stored) == PurgeState::Purged {
            return;
        }
        if let Some((plain, names)) = remove_cookie_values(key)
            && !names.is_empty()
            && (self.has_sessions || !names.into_iter().any(is_session_cookie))
        {
            let keys = self.by_cookie.entry(plain).or_default();
            keys.insert(stored.head().arrived, key.to_owned());
            if keys.len() > MAX_COOKIE_VARIANTS {
                keys.pop_first();
            }
        }
        let host = without_port(client_url.host).unwrap_or_default().to_owned();
        let best =
            found.entry((client_url.site.to_owned(), host)).or_insert_with(|| stored.clone());
        let rank = |candidate: &CacheObject| {
            (!resource(candidate.key()).target.contains('?'), candidate.head().arrived)
        };
        if rank(stored) > rank(best) {
            *best = stored.clone();
        }
    }

    /// If the URL fails for the cookies of `resolved`, tries what is cached for other values.
    pub(super) fn select_cookie_variant(
        &self,
        edge: &Edge,
        resolved: &mut ResolvedUrl<'_>,
        probe: &ProbeRequest,
        any_variant: bool,
    ) {
        let Some((plain, _)) = remove_cookie_values(&resolved.key) else { return };
        for key in self.by_cookie.get(&plain).into_iter().flat_map(|keys| keys.values().rev()) {
            if judge_url(edge, resolved, probe, any_variant).0.survives {
                return;
            }
            resolved.key.clone_from(key);
            resolved.variants = edge.store.variants(key);
        }
    }

    pub(super) fn find_key(&self, site: &str, target: &Uri) -> Option<&str> {
        let found = self
            .by_path
            .get(Destination::resolve(target).path())
            .filter(|_| target.query().is_none())?;
        let find = |host: &str| found.get(&(site.to_owned(), host.to_ascii_lowercase()));
        target.host().and_then(find).or_else(|| find("")).map(CacheObject::key)
    }
}
