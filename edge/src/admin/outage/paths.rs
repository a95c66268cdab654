//! Finds cached responses for URLs from the top lists, which have neither query nor port.

use std::collections::HashMap;
use std::sync::Arc;

use http::Uri;
use meridian_control_node::sys;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::host::without_port;
use meridian_edge_cache::purge::epochs::PurgeState;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::{is_subkey, resource};
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::state::miss_count::strip_query;

use crate::admin::handlers::parse_target;

/// By path, then by site and host: the newest response in memory, preferably without a query.
#[derive(Default)]
pub(super) struct CachedPaths(HashMap<String, HashMap<(String, String), CacheObject>>);

impl CachedPaths {
    /// Finds the cached responses for the paths of `urls`. Scans the entire memory cache once, on a
    /// blocking thread.
    pub(super) async fn find(edge: &Arc<Edge>, urls: &[String]) -> Self {
        let targets = urls.iter().filter_map(|url| parse_target(url).ok());
        let wanted =
            targets.map(|target| (Destination::resolve(&target).path().to_owned(), HashMap::new()));
        let mut paths = Self(wanted.collect());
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
        let Some(found) = self.0.get_mut(strip_query(client_url.target)) else { return };
        if is_subkey(key) || edge.store.purge_state(key, stored) == PurgeState::Purged {
            return;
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

    pub(super) fn find_key(&self, site: &str, target: &Uri) -> Option<&str> {
        let found =
            self.0.get(Destination::resolve(target).path()).filter(|_| target.query().is_none())?;
        let find = |host: &str| found.get(&(site.to_owned(), host.to_ascii_lowercase()));
        target.host().and_then(find).or_else(|| find("")).map(CacheObject::key)
    }
}
