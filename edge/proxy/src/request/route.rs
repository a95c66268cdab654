//! Finds the site of a request: by its host, or by name if another edge uses this one as its shield.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Once};
use std::time::Duration;

use http::{Method, Request, Response, StatusCode};
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::TOO_OLD;
use meridian_control_wire::cursor::Cursor;
use meridian_edge_base::message::host;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_site::fingerprint::WIRE_PREFIX;
use meridian_edge_site::plan::Plan;
use meridian_edge_upstream::hop_response::{HopResponse, HopVerdict};
use meridian_edge_upstream::shield_protocol::{ChildEdge, ShieldProtocol, has_front_claim};

use crate::downstream::body::Body;
use crate::downstream::problem_tracker::SITE_REJECTED;
use crate::downstream::request_state::{Peer, RequestState};
use crate::request::session::MissingPurges;
use crate::respond;
use crate::site::settings::EdgeSettings;
use crate::site::{Site, Sites};
use crate::state::{Core, Edge};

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
        peer.connection.mark_from_node();
        return route_edge_request(core, protocol, sites, request, state, child);
    }
    if core.edge.shield_protocol.is_some() && has_front_claim(request.headers()) {
        return Route::Rejected(Box::new(reject_front_door(&core.edge, request.method(), peer)));
    }
    peer.check_trust(settings);
    match sites.route(|| host::host(request.uri(), request.headers())) {
        Some(site) => Route::Site(site),
        None => Route::Rejected(Box::new(reject_unknown_host(core, sites, request.method()))),
    }
}

/// A request of another edge is handled like a client's, once this edge has the purges that the
/// other one requires, and the same site.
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
    if is_too_old(&child) {
        return Route::Rejected(Box::new(reject_old_edge(method, state.peer.address)));
    }
    if !child.hop.is_peer() && !core.edge.settings().shields.is_empty() {
        let detail = "this edge uses shields itself, so it cannot be one";
        let error = "proxy_loop_detected";
        let status = StatusCode::LOOP_DETECTED;
        let rejection =
            respond::proxy_error(&core.edge.name, error, method, status, "no_shield", detail);
        return Route::Rejected(Box::new(rejection));
    }
    let Some(site) = sites.by_name(&child.hop.site) else {
        return Route::Rejected(Box::new(decline_request(method, &child)));
    };
    // Other methods do not read the cache, but the child's version of the site may be on its way.
    if let Some(cursor) = child.hop.find_missing_cursor(&core.edge.cursors)
        && (matches!(*method, Method::GET | Method::HEAD)
            || select_version(core, site, &child).is_none())
    {
        let cursor = cursor.clone();
        return Route::AfterPurges(site, Box::new(MissingPurges { child, cursor }));
    }
    let counter =
        if child.is_behind { &protocol.counters.bypassed } else { &protocol.counters.met };
    core.meters.shield.increment(counter);
    match accept_edge(core, sites, method, state, child) {
        Ok(site) => Route::Site(site),
        Err(rejection) => Route::Rejected(rejection),
    }
}

/// Records that the client is the edge `child`, which is trusted, and returns its site.
///
/// # Errors
/// The response, if this edge has no version of the site that agrees with the child's.
pub(super) fn accept_edge<'s>(
    core: &Core,
    sites: &'s Sites,
    method: &Method,
    state: &mut RequestState<'_>,
    mut child: ChildEdge,
) -> Result<&'s Arc<Site>, Box<Response<Body>>> {
    let Some(site) = select_site(core, sites, &mut child) else {
        return Err(Box::new(decline_request(method, &child)));
    };
    if let Some(client) = child.hop.client {
        state.peer.address = SocketAddr::new(client, 0);
    }
    state.peer.trusted = true;
    state.is_plain = false;
    state.facts.plan = Plan::from_hop(child.hop.client_targets.clone());
    state.facts.child = Some(Arc::new(child));
    Ok(site)
}

/// Waits briefly for the purges up to `cursor`. `false`: they have not arrived.
pub(super) async fn catch_up(edge: &Edge, cursor: &Cursor) -> bool {
    // An edge without a control plane receives no purges, so waiting is useless.
    let protocol = edge.shield_protocol.as_ref().filter(|_| edge.ready_after.is_some());
    let timeout = protocol.map_or(Duration::ZERO, |protocol| protocol.catch_up_timeout);
    edge.cursors.wait_until_applied(cursor, timeout).await
}

/// The site that serves `child`. Records whether this edge is at another stage of its rollout.
pub(super) fn select_site<'s>(
    core: &Core,
    sites: &'s Sites,
    child: &mut ChildEdge,
) -> Option<&'s Arc<Site>> {
    let current = sites.by_name(&child.hop.site)?;
    child.has_other_version = child.hop.rollout != current.stage.as_ref().map(|stage| stage.id);
    select_version(core, current, child)
}

/// The version of `site` that serves `child`. `None`: it has other routes, origins or cache keys than
/// the version whose access rules the child has applied.
fn select_version<'s>(
    core: &Core,
    mut site: &'s Arc<Site>,
    child: &ChildEdge,
) -> Option<&'s Arc<Site>> {
    // A child outside a rollout gets neither the rollout's rules nor the responses cached under them.
    if let Some(stage) = &site.stage
        && child.hop.rollout != Some(stage.id)
        && let Some(base) = &stage.base
    {
        site = base;
    }
    let fingerprint = child.hop.fingerprint.as_ref()?;
    let secrets = core.edge.shield_protocol.as_ref()?.secrets.load();
    secrets
        .digests
        .iter()
        .any(|key| site.fingerprint.accepts_wire(fingerprint.as_bytes(), key))
        .then_some(site)
}

/// Sends `child` on to its next tier or the origin.
fn decline_request(method: &Method, child: &ChildEdge) -> Response<Body> {
    let detail = "this edge has another version of the site";
    let mut response =
        respond::problem(method, StatusCode::MISDIRECTED_REQUEST, "misdirected", detail);
    response.extensions_mut().insert(HopResponse::uncacheable(HopVerdict::Declined));
    child.write_response(&mut response);
    response
}

/// Whether `child` is older than 0.8.0, as far as its request shows.
fn is_too_old(child: &ChildEdge) -> bool {
    let fingerprint = child.hop.fingerprint.as_ref();
    fingerprint.is_none_or(|value| !value.as_bytes().starts_with(WIRE_PREFIX.as_bytes()))
}

/// The response lacks the headers of a parent, so the child tries its next tier or the origin.
#[cold]
fn reject_old_edge(method: &Method, peer: SocketAddr) -> Response<Body> {
    static LOGGED: Once = Once::new();
    LOGGED.call_once(|| tracing::error!(%peer, reason = TOO_OLD, "request of an edge refused"));
    respond::problem(method, StatusCode::MISDIRECTED_REQUEST, "misdirected", TOO_OLD)
}

/// The 503 for a front door that is not trusted. Served as a client, it would hide the real one from
/// access rules.
#[cold]
fn reject_front_door(edge: &Edge, method: &Method, peer: &Peer<'_>) -> Response<Body> {
    // Any client can send a wrong secret, so only a node certificate raises the problem.
    let node = peer.connection.node().filter(|node| !node.peer_names.is_empty());
    if node.is_some() && edge.certificate.is_authorized(node, &[NodeRole::Front]) {
        let message = "it has refused a front door whose secret differs from shield.secret_file";
        edge.counters.problems.record_event("front_refused", message, edge.clock.mono());
    }
    let error = "proxy_configuration_error";
    let status = StatusCode::SERVICE_UNAVAILABLE;
    let detail = "this edge does not accept the secret or the certificate of the front door";
    respond::proxy_error(&edge.name, error, method, status, "front_refused", detail)
}

/// The 421 for a host that no site has (RFC 9110 §15.5.20).
fn reject_unknown_host(core: &Core, sites: &Sites, method: &Method) -> Response<Body> {
    core.edge.counters.misdirected.fetch_add(1, Ordering::Relaxed);
    // Other edges may have an earlier version of a rejected site, so a front door tries those.
    let is_missing = |name: &str| sites.by_name(name).is_none();
    let lacks_site = core.edge.counters.problems.has_subject(SITE_REJECTED, is_missing);
    let error = if lacks_site { "proxy_configuration_error" } else { "destination_not_found" };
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
