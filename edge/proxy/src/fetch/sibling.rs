//! Looks for a response in the caches of [siblings](meridian_edge_upstream::siblings), on behalf of
//! a client. [`import`] fetches one, with a [`message`]; [`copy`] is its format.
//!
//! # Invariants
//! - A sibling answers from its cache or not at all, so a search causes no origin request and no loop.
//! - A search only fills the cache. The usual functions then decide whether the client gets the response.

pub(crate) mod copy;
pub(crate) mod import;
pub(crate) mod message;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use meridian_edge_base::error::FetchError;
use meridian_edge_cache::purge::epochs::Tags;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::decide::{Forward, Fwd};
use tokio::time::{sleep, timeout};

use crate::fetch::attempts::UpstreamResponse;
use crate::fetch::disk_read::read_after_failure;
use crate::fetch::sibling::import::Import;
use crate::fetch::sibling::message::MoveResult;
use crate::site::Site;
use crate::state::handover::Search;
use crate::state::owner::find_owner;
use crate::state::request_context::RequestContext;
use crate::state::{Core, Edge};
use crate::traffic::outcome::Outcome;

/// How long a search after a failure is not repeated.
const SEARCH_TTL: Duration = Duration::from_secs(1);
/// Max running and recent searches. So a crawler in an outage cannot multiply its requests freely.
const MAX_SEARCHES: usize = 1_024;
/// How long clients do not wait for a sibling that has hung.
const SKIP_TIME: Duration = Duration::from_secs(10);
/// How long a failed request waits for a version of its site that a sibling may have already.
const SITE_TIMEOUT: Duration = Duration::from_millis(500);
const SITE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Whether `key` may be on its way to this edge, so that a miss should ask for it before it goes upstream.
pub(crate) fn may_be_moving(core: &Core, site: &Site, key: &str, is_from_edge: bool) -> bool {
    let edge = &core.edge;
    uses_siblings(edge, site)
        && !core.is_rehearsal()
        && (is_from_edge || find_owner(edge, site, key).is_none())
        && !edge.peers.load().siblings.list_sources(key, false, core.mono()).is_empty()
}

/// Whether responses of `site` move between `edge` and its siblings.
pub fn uses_siblings(edge: &Edge, site: &Site) -> bool {
    edge.handover.is_enabled() && site.may_use_edges()
}

/// Whether upstream has failed, and no owner has called [`load_fallbacks`] already.
pub(crate) fn needs_search(
    context: &RequestContext,
    reply: &Result<UpstreamResponse, FetchError>,
) -> bool {
    match reply {
        Ok(reply) if !reply.response.status().is_server_error() => false,
        // Search if the owner has bypassed all caches, as it does when it lacks purges.
        Ok(reply) if reply.upstream.is_peer() => {
            *context.client.owner_outcome.lock() == Some(Outcome::Forwarded(Fwd::Bypass))
        }
        Ok(_) => true,
        Err(error) => !error.is_client_error() && !matches!(error, FetchError::Cancelled),
    }
}

/// Brings into memory what may replace a failure: from the disk and siblings if `key` has nothing
/// usable, and the anonymous copy if it has another key.
pub(crate) async fn load_fallbacks(context: &RequestContext, key: &CacheKey, is_missing: bool) {
    let RequestContext { core, site, client, .. } = context;
    if is_missing {
        read_after_failure(core, site, key, client.received_at).await;
        search(core, site, key, true).await;
    }
    if let Some(other) = context.find_cookieless_key() {
        read_after_failure(core, site, &other.key, client.received_at).await;
        let store = &core.edge.store;
        let may_exist = site.rules.has_last_resort(other.plan.rules()) || store.has_outage_copies();
        if may_exist && !store.contains(other.key.as_str()) {
            search(core, site, &other.key, true).await;
        }
    }
}

/// Whether the lookup found no response for the request.
pub(crate) fn is_absent(forward: &Forward<CacheObject>) -> bool {
    matches!(forward.reason, Fwd::UriMiss | Fwd::VaryMiss)
}

/// Caches what siblings have under `key`. Hot copies count only if upstream `has_failed`.
pub(crate) async fn search(core: &Arc<Core>, site: &Arc<Site>, key: &CacheKey, has_failed: bool) {
    let edge = &core.edge;
    if !uses_siblings(edge, site) || edge.peers.load().siblings.siblings.is_empty() {
        return;
    }
    let id = (key.clone(), has_failed);
    let Some(search) = join_search(edge, &id) else { return };
    let run = async || {
        let has_conflict = &AtomicBool::new(false);
        let is_found = ask_in_order(core, site, key, has_failed, has_conflict).await;
        // Search again with the next version of the site: edges change a site at different moments,
        // and a request keeps its version.
        if has_failed
            && !is_found
            && (has_conflict.load(Relaxed) || site.retired.get().is_some())
            && let Ok(Some(next)) =
                timeout(SITE_TIMEOUT, wait_for_next_version(edge, site, key)).await
        {
            ask_in_order(core, &next, key, has_failed, has_conflict).await;
        }
        if !has_failed {
            edge.handover.searches.lock().remove(&id);
        }
        core.mono()
    };
    search.get_or_init(run).await;
}

/// The version that replaces `site`. `None` if their responses for `key` may differ, which the
/// purge of that change shows.
async fn wait_for_next_version(edge: &Edge, site: &Site, key: &CacheKey) -> Option<Arc<Site>> {
    loop {
        let next = Arc::clone(edge.sites.load().by_name(&site.name)?);
        if let Some(retired) = site.retired.get().filter(|_| next.retired.get().is_none()) {
            let is_purged =
                edge.epochs.newest(&key.resource(), &Tags::default()).hard > retired.epoch();
            return (!is_purged && next.stage.is_none() && next.may_use_edges()).then_some(next);
        }
        sleep(SITE_POLL_INTERVAL).await;
    }
}

/// `None`: there are too many searches.
fn join_search(edge: &Edge, id: &(CacheKey, bool)) -> Option<Search> {
    let now = edge.clock.mono();
    let is_current = |search: &Search| match search.get() {
        Some(ended_at) => now < *ended_at + SEARCH_TTL,
        None => Arc::strong_count(search) > 1, // or else all its clients have left
    };
    let mut searches = edge.handover.searches.lock();
    if let Some(search) = searches.get(id).filter(|search| is_current(search)) {
        return Some(Arc::clone(search));
    }
    // A crawler must not crowd out the searches for responses that are moving.
    let &(_, has_failed) = id;
    let max = if has_failed { MAX_SEARCHES } else { 4 * MAX_SEARCHES };
    if searches.len() >= max {
        searches.retain(|_, search| is_current(search));
    }
    if searches.len() >= max {
        return None;
    }
    let search = Search::default();
    searches.insert(id.clone(), Arc::clone(&search));
    Some(search)
}

/// Returns whether a sibling had the responses of `key`.
async fn ask_in_order(
    core: &Arc<Core>,
    site: &Arc<Site>,
    key: &CacheKey,
    has_failed: bool,
    has_conflict: &AtomicBool,
) -> bool {
    let edge = &core.edge;
    let Some(protocol) = &edge.shield_protocol else { return false };
    let peers = edge.peers.load_full();
    let mut has_waited = false;
    for sibling in peers.siblings.list_sources(key.as_str(), has_failed, core.mono()) {
        let import = Import {
            core,
            site,
            sibling,
            accepts_hot_copy: has_failed,
            may_evict: true,
            has_conflict,
        };
        match timeout(protocol.probe_timeout, import.fetch_variants(key)).await {
            Ok(MoveResult::Moved) if !may_lack_variants(edge, key) => return true,
            Ok(_) => {}
            Err(_elapsed) => {
                let until = Some(core.mono() + SKIP_TIME);
                edge.peers
                    .update(|roster| roster.edit_contact(sibling.name()).skipped_until = until);
                if std::mem::replace(&mut has_waited, true) {
                    break; // this edge may be cut off from all of them
                }
            }
        }
    }
    false
}

/// An edge makes hot copies of single variants, so another sibling may have more.
fn may_lack_variants(edge: &Edge, key: &CacheKey) -> bool {
    let is_partial = |stored: &CacheObject| {
        stored.head().is_hot_copy && stored.head().vary.names().next().is_some()
    };
    edge.store.variants(key.as_str()).iter().any(is_partial)
}
