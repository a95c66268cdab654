//! Refreshes a stale response in the background (RFC 5861 §3).
//!
//! The response to a client with credentials is rarely cached, so it would never replace the stale
//! one. The edge therefore repeats that client's request [as a guest](super::guest_request).
//!
//! # Invariants
//! - Only a URL with a cached response is refreshed: private ones would fill the origin's log with
//!   failed logins.
//! - One refresh runs for a key at a time, within `cache.max_background`.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::decide::Decision;
use meridian_edge_site::plan::Plan;
use tokio::time::timeout;

use crate::collapse::fetch_result::FetchResult;
use crate::collapse::flight::{FetchPurpose, Flight};
use crate::collapse::{CollapseRole, JoinFilter};
use crate::fetch;
use crate::fetch::Fetch;
use crate::fetch::guest_request::build_guest_context;
use crate::state::request_context::RequestContext;

const COPY_TIMEOUT: Duration = Duration::from_secs(30);

/// Refreshes `stale`, which the client of `visit` has just got.
pub(crate) fn start_refresh(visit: &RequestContext, key: &CacheKey, stale: &CacheObject) {
    let core = &visit.core;
    if core.is_rehearsal() {
        return;
    }
    let Ok(permit) = Arc::clone(&core.edge.background).try_acquire_owned() else { return };
    let context = build_anonymous_context(visit, key, stale).or_else(|| build_own_context(visit));
    let Some(context) = context else { return };
    let filter = JoinFilter::new(core.edge.epochs.required_epoch());
    // Private responses to logged-in clients turn collapsing off, but must not stop the refresh of the public page.
    let is_uncollapsed = core.edge.collapse.is_uncacheable(key, core.mono());
    let flight_key = if is_uncollapsed { key.subkey("refresh") } else { key.clone() };
    let role = context.join_fetch(key, &flight_key, FetchPurpose::Background, filter);
    let CollapseRole::Leader(leader) = role else { return };
    // The response may have been refreshed, withdrawn or purged since the last lookup.
    let forward = match context.decide_cache(key, core.now()) {
        Decision::Serve { revalidate, .. } => revalidate,
        Decision::Forward(forward) => Some(forward).filter(|forward| forward.stale.is_some()),
        Decision::Unsatisfiable => None,
    };
    let Some(forward) = forward else { return leader.finish_cached() };
    let flight = Arc::clone(&leader.flight);
    let fetching = fetch::run(Fetch { context, key: key.clone(), forward, leader });
    drop(core.tasks.spawn(async move {
        fetching.await;
        finish_copy(&flight).await;
        drop(permit);
    }));
}

/// Reads the response of a fetch without a client, since a last-resort copy is taken meanwhile.
pub(super) async fn finish_copy(flight: &Flight) {
    if let Some(FetchResult::ForLeader(private)) = flight.result()
        && let Some(response) = private.take()
    {
        timeout(COPY_TIMEOUT, response.into_body().finish_copy()).await.ok();
    }
}

/// `None`: the client has no credentials, or needs them to get a new version of `stale`.
fn build_anonymous_context(
    visit: &RequestContext,
    key: &CacheKey,
    stale: &CacheObject,
) -> Option<RequestContext> {
    if !stale.head().needs_no_authorization() {
        return None;
    }
    build_guest_context(visit, key, &stale.head().vary)
}

/// The request of `visit` as a GET. `None`: it cannot be repeated.
fn build_own_context(visit: &RequestContext) -> Option<RequestContext> {
    let RequestContext { site, client, .. } = visit;
    let is_changed = client.method != Method::GET
        || client.is_client_specific()
        || client.has_unkeyed_input(site);
    // A changed request would not match its signature.
    if is_changed && client.is_signed() || !has_rules_of_get(visit) {
        return None;
    }
    Some(visit.to_background())
}

/// Whether a GET would have gone upstream under the same rules as the client's request.
fn has_rules_of_get(visit: &RequestContext) -> bool {
    let client = &visit.client;
    client.method == Method::GET
        || client.to_uri().is_some_and(|uri| {
            visit.plan_get(&Destination::resolve(&uri), Plan::EMPTY).rules() == client.plan.rules()
        })
}
