//! Finds the site of a request: by its host, or by name if another edge uses this one as its shield.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::{HeaderMap, Method, Request, Response, StatusCode};
use meridian_control_node::client_body::ClientBody;
use meridian_control_tls::node_role::NodeRole;

use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::http::host;
use crate::request::session::MissingPurges;
use crate::respond;
use crate::site::settings::Settings;
use crate::site::{Site, Sites};
use crate::state::Core;
use crate::upstream::peer_edges::{Child, Nodes};

pub(super) enum Route<'s> {
    Site(&'s Arc<Site>),
    /// The site has to be selected again after the wait, since it may change meanwhile.
    AfterPurges(&'s Arc<Site>, Box<MissingPurges>),
    Refused(Box<Response<Body>>),
}

#[inline]
pub(super) fn route_request<'s>(
    core: &Core,
    settings: &Settings,
    sites: &'s Sites,
    request: &Request<ClientBody>,
    state: &mut RequestState<'_>,
) -> Route<'s> {
    let peer = &mut state.peer;
    if let Some(nodes) = &core.edge.nodes
        && core.edge.certificate.admits(peer.connection.node(), &[NodeRole::Edge])
        && let Some(child) = nodes.child(request.headers())
    {
        peer.connection.is_from_node.store(true, Ordering::Relaxed);
        return route_edge_request(core, nodes, sites, request, state, child);
    }
    peer.check_trust(settings);
    match sites.route(|| host::host(request.uri(), request.headers())) {
        Some(site) => Route::Site(site),
        None => Route::Refused(Box::new(refuse_unknown_host(core, request.method()))),
    }
}

/// A request of another edge is answered like a client's, once this edge knows the purges that the other one
/// requires. The refusals here are unsigned: this edge is not a shield for that request.
#[inline(never)]
fn route_edge_request<'s>(
    core: &Core,
    nodes: &Nodes,
    sites: &'s Sites,
    request: &Request<ClientBody>,
    state: &mut RequestState<'_>,
    child: Child,
) -> Route<'s> {
    let method = request.method();
    if !core.edge.settings().shields.is_empty() {
        let detail = "this edge uses shields itself, so it cannot be one";
        let (error, status) = ("proxy_loop_detected", StatusCode::LOOP_DETECTED);
        let refusal =
            respond::own_error(&core.edge.name, error, method, status, "no_shield", detail);
        return Route::Refused(Box::new(refusal));
    }
    let Some(site) = sites.named(&child.site) else {
        return Route::Refused(Box::new(refuse_unknown_host(core, method)));
    };
    if let Some(cursor) = &child.need
        && matches!(*method, Method::GET | Method::HEAD)
        && !core.edge.cursors.knows(cursor)
    {
        let cursor = cursor.clone();
        return Route::AfterPurges(site, Box::new(MissingPurges { child, cursor }));
    }
    let counter = if child.passes { &nodes.counters.bypassed } else { &nodes.counters.met };
    core.meters.shield.increment(counter);
    Route::Site(accept_edge(site, request.headers(), state, child))
}

/// Records that the client is the edge `child`, which is trusted. Returns the version of `site` for it.
pub(super) fn accept_edge<'s>(
    site: &'s Arc<Site>,
    headers: &HeaderMap,
    state: &mut RequestState<'_>,
    child: Child,
) -> &'s Arc<Site> {
    // An edge outside a rollout gets neither the rules of that rollout, nor what they have cached.
    let stage = site.stage.as_ref();
    let outsider = child.check_rollout(headers, stage.map(|stage| stage.id));
    let base = stage.filter(|_| outsider.is_some()).and_then(|stage| stage.base.as_ref());
    let child = outsider.unwrap_or(child);
    state.peer.trusted = true;
    state.is_plain = false;
    state.seen_as = child.seen_as.clone();
    state.child = Some(Arc::new(child));
    base.unwrap_or(site)
}

/// No site has this host (RFC 9110 §15.5.20).
pub(super) fn refuse_unknown_host(core: &Core, method: &Method) -> Response<Body> {
    core.edge.counters.misdirected.fetch_add(1, Ordering::Relaxed);
    let (error, status) = ("destination_not_found", StatusCode::MISDIRECTED_REQUEST);
    respond::own_error(
        &core.edge.name,
        error,
        method,
        status,
        "misdirected",
        "no site has this host",
    )
}
