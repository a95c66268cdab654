//! The decision of an access layer, and its inputs: the client's address and country, and whether
//! a function handles the request.

use std::net::IpAddr;
use std::pin::Pin;

use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};
use meridian_config::edge::origin_networks::OriginNetwork;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::header_edits::AccessEffects;
use meridian_edge_http::forwarded::find_client_address;
use meridian_edge_site::visitor::Visitor;

use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::site::Site;
use crate::site::function::SiteFunction;
use crate::site::protection::find_function;
use crate::state::Core;

thread_local! {
    /// How often this thread has evaluated access rules or a function's conditions. Only debug
    /// builds count: a test shows that sites without any do not pay for them.
    pub static ACCESS_CHECKS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

#[inline]
pub(super) fn count_access_check() {
    if cfg!(debug_assertions) {
        ACCESS_CHECKS.set(ACCESS_CHECKS.get() + 1);
    }
}

pub(crate) enum AccessDecision {
    /// The request continues; its response gets these headers.
    Allow(AccessEffects),
    /// An auth service has allowed the request.
    Granted(Grant),
    /// The request ends with this response, which the layer has counted ([`Core::count_response`]).
    Respond(Response<Body>),
    /// The decision needs I/O or another thread.
    Wait(PendingDecision),
}

/// The headers that an auth service adds to an allowed request and to its response.
#[derive(Default)]
pub(crate) struct Grant {
    /// Each identity header, with the values that the service returned.
    pub(super) identity: Vec<(HeaderName, Vec<HeaderValue>)>,
    pub(crate) effects: AccessEffects,
}

impl Grant {
    /// Replaces the identity headers in the request's `headers`, and returns the changes to apply
    /// to the response.
    pub(crate) fn apply(self, headers: &mut HeaderMap) -> AccessEffects {
        for (name, lines) in self.identity {
            headers.remove(&name);
            lines.into_iter().for_each(|line| drop(headers.try_append(&name, line)));
        }
        self.effects
    }
}

pub(crate) type PendingDecision = Pin<Box<dyn Future<Output = AccessDecision> + Send>>;

/// The client's IP address: the forwarded address if the peer is a trusted proxy, otherwise the
/// peer's.
pub(crate) fn client_address(core: &Core, headers: &HeaderMap, state: &RequestState<'_>) -> IpAddr {
    let is_proxy = |address| core.edge.is_trusted_proxy(address);
    let forwarded = state.peer.trusted.then(|| find_client_address(headers, is_proxy)).flatten();
    forwarded.unwrap_or(state.peer.address.ip()).to_canonical()
}

/// Whether the address may be that of a load balancer, which lets anybody into its network. A proxy
/// with a public address, such as that of an office, stands for its clients.
pub(super) fn is_behind_balancer(headers: &HeaderMap, state: &RequestState<'_>) -> bool {
    !OriginNetwork::Public.contains(state.peer.address.ip())
        && state.peer.is_untrusted_proxy(headers)
}

/// The client's address, country and request ID, for use in rules.
pub(crate) fn find_visitor(core: &Core, headers: &HeaderMap, state: &RequestState<'_>) -> Visitor {
    if let Some(child) = &state.child {
        return child.hop.visitor.as_deref().and_then(Visitor::parse).unwrap_or(Visitor::UNKNOWN);
    }
    let address = client_address(core, headers, state);
    let country = core.edge.settings().geoip.find_country(headers, state.peer.trusted, address);
    let is_behind_balancer = is_behind_balancer(headers, state);
    Visitor { address: Some(address), country, is_behind_balancer, request_id: rand::random() }
}

/// The function that has to handle a request. `None`: none matches, or it has already run.
pub(crate) fn select_function<'s>(
    site: &'s Site,
    method: &Method,
    target: &Destination<'_>,
    headers: &HeaderMap,
    state: &RequestState<'_>,
) -> Option<&'s SiteFunction> {
    site.function.as_ref()?;
    count_access_check();
    let has_run = state
        .subrequest
        .as_ref()
        .is_some_and(|subrequest| subrequest.call_chain.contains(&site.name));
    let has_url = target.path().starts_with('/'); // unlike OPTIONS *
    let may_run = !state.is_from_edge() && !has_run && has_url;
    if may_run { find_function(site, method, target, headers, &state.visitor) } else { None }
}
