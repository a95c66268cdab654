//! `check_network`: refuses clients by their address and country.

use std::sync::Arc;

use http::{Request, StatusCode};
use meridian_edge_access::networks::{Denial, NetworkClient};
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_site::access_rules::AccessRules;

use crate::access_rules::credentials::Credentials;
use crate::access_rules::decision::{AccessDecision, client_address, is_behind_balancer};
use crate::downstream::request_state::RequestState;
use crate::respond;
use crate::site::Site;
use crate::state::Core;
use crate::traffic::outcome::Outcome;

pub(super) fn check_network(
    core: &Arc<Core>,
    site: &Arc<Site>,
    required: &AccessRules,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
    credentials: &Credentials,
) -> Option<AccessDecision> {
    let headers = request.headers();
    let address = client_address(core, headers, state);
    let find_country = || credentials.find_country(core, headers, state.peer.trusted, address);
    let client = NetworkClient {
        address,
        country: required.needs_country(site).then(find_country).flatten(),
        is_behind_balancer: is_behind_balancer(headers, state),
    };
    let detail = match required.check_networks(site, &client).err()? {
        Denial::BehindBalancer => {
            "your address is unknown: the request comes through a proxy that is not in \
             accept.trusted_proxies, or in trusted_proxies of the front door"
        }
        Denial::Listed => "access from your network or country is denied",
        Denial::NotListed => "access is allowed only from other networks or countries",
        Denial::Unknown => "access is allowed only from some countries, and yours is unknown",
    };
    let edge = &core.edge.name;
    let error = "http_request_denied";
    let status = StatusCode::FORBIDDEN;
    let response =
        respond::proxy_error(edge, error, request.method(), status, "wrong_network", detail);
    Some(AccessDecision::Respond(core.count_response(site, Outcome::Denied, response)))
}
