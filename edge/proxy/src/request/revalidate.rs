//! Refreshes responses in the background after they were served stale (RFC 5861 §3).

use std::sync::Arc;

use http::{Method, Request};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_semantics::decide::Decision;

use crate::collapse::{CollapseRole, FetchPurpose};
use crate::downstream::client_request::ClientRequest;
use crate::downstream::request_state::RequestState;
use crate::fetch;
use crate::fetch::task::Fetch;
use crate::request::unchanged_request::has_unkeyed_input;
use crate::site::{Site, evaluate};
use crate::state::Core;
use crate::state::request_context::RequestContext;

/// Refreshes a response that was just served stale, unless it is already being fetched, or too many
/// such fetches are running.
pub(crate) fn spawn_revalidation(
    core: &Arc<Core>,
    site: &Arc<Site>,
    key: CacheKey,
    request: Request<ClientBody>,
    state: &RequestState<'_>,
) {
    let Ok(permit) = Arc::clone(&core.edge.background).try_acquire_owned() else { return };
    let (mut head, _empty) = request.into_parts();
    let is_get = std::mem::replace(&mut head.method, Method::GET) == Method::GET;
    let target = head.uri.clone();
    let withheld = WithheldHeaders::from_extensions(&head.extensions);
    let context = RequestContext::new(core, site, ClientRequest::new(head, state), withheld);
    let client = &*context.client;
    if !is_get && context.match_get(&Destination::resolve(&target)) != client.matched {
        return; // the GET would go upstream without the rules for a GET
    }
    let is_changed = !is_get || client.is_client_specific() || has_unkeyed_input(site, client);
    if is_changed && client.is_signed() {
        return; // a changed request would not match its signature
    }
    let required = core.edge.epochs.required_epoch();
    // Private responses to logged-in clients turn collapsing off, but must not stop the refresh of the public page.
    let is_uncollapsed = core.edge.collapse.is_uncacheable(&key, core.mono());
    let flight_key = if is_uncollapsed { key.subkey("refresh") } else { key.clone() };
    let role = context.join_fetch(&flight_key, &[], required);
    let CollapseRole::Leader(mut leader) = role else { return };
    // Another fetch may have refreshed it since the last lookup.
    let now = core.now();
    let found = core.edge.store.lookup(key.as_str(), &client.headers, now);
    let forward = match evaluate::decide_cache(site, client.matched, &context.view(), found, now) {
        Decision::Serve { revalidate: None, .. } | Decision::Unsatisfiable => return,
        Decision::Serve { revalidate: Some(forward), .. } | Decision::Forward(forward) => forward,
    };
    leader.purpose = FetchPurpose::Background;
    let fetching = fetch::run(Fetch { context, key, forward, leader });
    drop(core.tasks.spawn(async move {
        fetching.await;
        drop(permit);
    }));
}
