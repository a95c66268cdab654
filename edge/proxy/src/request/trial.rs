//! Gives requests a [`Shadow`] while a trial of their site is running.

use std::sync::Arc;

use http::Request;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_semantics::decide::Decision;

use crate::access_rules::decision::find_visitor;
use crate::downstream::request_state::RequestState;
use crate::site::Site;
use crate::state::{Core, RequestSource};
use crate::trials::shadow::{self, Shadow};

/// Attaches a `Shadow` if the site has a trial. Call it before any rule has changed the request. A
/// request from a child edge already has its `Shadow` at that edge.
#[cold]
pub(super) fn attach_shadow(
    core: &Core,
    site: &Site,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
) {
    let now = core.now();
    let queue = core.edge.trials.find_queue(&site.name, now.mono);
    let Some(queue) =
        queue.filter(|_| !state.is_from_edge() && core.source == RequestSource::Client)
    else {
        return;
    };
    let copy = shadow::ShadowRequest {
        method: request.method().clone(),
        target: request.uri().clone(),
        headers: request.headers().clone(),
        scheme: state.scheme(request.headers()),
        visitor: find_visitor(core, request.headers(), state),
        at: now,
    };
    request.extensions_mut().insert(Shadow::new(copy, queue));
}

pub(super) fn record_decision(request: &Request<ClientBody>, decision: &Decision<CacheObject>) {
    if let Some(shadow) = request.extensions().get::<Arc<Shadow>>() {
        shadow.set_decision(decision);
    }
}
