//! Finds the site of a request: by its host, or by name if another edge uses this one as its shield.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::{HeaderMap, Method, Request, Response, StatusCode};
use meridian_control_tls::node_role::NodeRole;
use meridian_edge_base::message::host;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_upstream::shield_protocol::{ChildEdge, ShieldProtocol};

use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::request::session::MissingPurges;
use crate::respond;
use crate::site::settings::EdgeSettings;
use crate::site::{Site, Sites};
use crate::state::Core;

pub(super) enum Route<'s> {
    Site(&'s Arc<Site>),
    /// The request must first wait for missing purges. The site has to be selected again after
    /// that, since it may change meanwhile.
    AfterPurges(&'s Arc<Site>, Box<MissingPurges>),
    Rejected(Box<Response<Body>>),
}

#[inline]
pub(super) fn route_request<'s>(
    core: &Core,
    settings: &EdgeSettings,
    sites: &'s Sites,
    request: &Request<ClientBody>,
    state: &mut RequestState<'_>,
) -> Route<'s> {
    let peer = &mut state.peer;
    if let Some(protocol) = &core.edge.shield_protocol
        && core.edge.certificate.is_authorized(peer.connection.node(), &[NodeRole::Edge])
        && let Some(child) = protocol.authenticate_child(request.headers())
    {
        peer.connection.is_from_node.store(true, Ordering::Relaxed);
        return route_edge_request(core, protocol, sites, request, state, child);
    }
    peer.check_trust(settings);
    match sites.route(|| host::host(request.uri(), request.headers())) {
        Some(site) => Route::Site(site),
        None => Route::Rejected(Box::new(reject_unknown_host(core, request.method()))),
    }
}

/// A request of another edge is handled like a client's, once this edge has the purges that the
/// other one requires. Rejections here are unsigned: this edge is not a shield for that request.
#[inline(never)]
fn route_edge_request<'s>(
    core: &Core,
    protocol: &ShieldProtocol,
    sites: &'s Sites,
    request: &Request<ClientBody>,
    state: &mut RequestState<'_>,
    child: ChildEdge,
) -> Route<'s> {
    let method = request.method();
    if !child.is_peer && !core.edge.settings().shields.is_empty() {
        let detail = "this edge uses shields itself, so it cannot be one";
        let error = "proxy_loop_detected";
        let status = StatusCode::LOOP_DETECTED;
        let rejection =
            respond::proxy_error(&core.edge.name, error, method, status, "no_shield", detail);
        return Route::Rejected(Box::new(rejection));
    }
    let Some(site) = sites.by_name(&child.site) else {
        return Route::Rejected(Box::new(reject_unknown_host(core, method)));
    };
    if let Some(cursor) = &child.required_cursor
        && matches!(*method, Method::GET | Method::HEAD)
        && !core.edge.cursors.has_applied(cursor)
    {
        let cursor = cursor.clone();
        return Route::AfterPurges(site, Box::new(MissingPurges { child, cursor }));
    }
    let counter = if child.bypass { &protocol.counters.bypassed } else { &protocol.counters.met };
    core.meters.shield.increment(counter);
    Route::Site(accept_edge(site, request.headers(), state, child))
}

/// Records that the client is the edge `child`, which is trusted. Returns the version of `site` for it.
pub(super) fn accept_edge<'s>(
    site: &'s Arc<Site>,
    headers: &HeaderMap,
    state: &mut RequestState<'_>,
    child: ChildEdge,
) -> &'s Arc<Site> {
    // A child edge outside a rollout gets neither the rollout's rules nor the responses cached
    // under them.
    let stage = site.stage.as_ref();
    let outsider = child.check_rollout(headers, stage.map(|stage| stage.id));
    let base = stage.filter(|_| outsider.is_some()).and_then(|stage| stage.base.as_ref());
    let child = outsider.unwrap_or(child);
    if let Some(client) = child.client {
        state.peer.address = SocketAddr::new(client, 0);
    }
    state.peer.trusted = true;
    state.is_plain = false;
    state.client_targets = child.client_targets.clone();
    state.child = Some(Arc::new(child));
    base.unwrap_or(site)
}

/// The 421 for a host that no site has (RFC 9110 §15.5.20).
pub(super) fn reject_unknown_host(core: &Core, method: &Method) -> Response<Body> {
    core.edge.counters.misdirected.fetch_add(1, Ordering::Relaxed);
    let error = "destination_not_found";
    let status = StatusCode::MISDIRECTED_REQUEST;
    respond::proxy_error(
        &core.edge.name,
        error,
        method,
        status,
        "misdirected",
        "no site has this host",
    )
}
