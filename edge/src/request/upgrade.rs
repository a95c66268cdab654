//! Requests for a tunnel: another protocol over the connection of the client (RFC 9110 §7.8).

use std::sync::Arc;

use http::{HeaderValue, Request, StatusCode};
use meridian_control_node::client_body::ClientBody;
use meridian_edge_rules::decide::Fwd;
use meridian_edge_rules::proxy_status::{PROXY_STATUS, ProxyStatus};

use crate::downstream::client_request::{ClientRequest, Peer};
use crate::downstream::tunnel::{Far, wanted};
use crate::fetch::request_head::Purpose;
use crate::http::extra_fields::{Change, Extra};
use crate::http::request_body::RequestBody;
use crate::http::withheld::Withheld;
use crate::request::forward::forward_to;
use crate::request::serve::{Answer, authorize_miss, leave};
use crate::respond;
use crate::site::Site;
use crate::site::outcome::Outcome;
use crate::state::Core;
use crate::state::request_context::RequestContext;

/// Why a WebSocket request is handled as a normal one.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Obstacle {
    NotListed,
    Function,
}

/// Whether a request is a WebSocket handshake. Other protocols are ignored silently, because some
/// HTTP libraries offer `h2c` or TLS with every request.
pub(crate) fn is_websocket(request: &Request<ClientBody>) -> bool {
    wanted(&["websocket"], request).is_some()
}

/// Names the key that prevents a WebSocket, in the log and in `Proxy-Status`. The client would
/// otherwise only see the origin's response to a request without `Upgrade`.
pub(crate) fn report_ignored(
    core: &Core,
    site: &Site,
    obstacle: Obstacle,
    answer: Answer,
) -> Answer {
    let (key, detail) = match obstacle {
        Obstacle::NotListed => ("site.upgrade", "Upgrade ignored: add websocket to site.upgrade"),
        Obstacle::Function => {
            ("site.function.when", "Upgrade ignored: exclude this path with site.function.when")
        }
    };
    core.edge.log_limit(key, Some(site), detail);
    let proxy = core.edge.name.as_str();
    let member = ProxyStatus { proxy, details: Some(detail), ..ProxyStatus::default() };
    let mut extra = Extra::default();
    if let Ok(value) = HeaderValue::from_str(&member.to_string()) {
        extra.push(PROXY_STATUS, Change::Add(value));
    }
    answer.within(extra)
}

/// Forwards a request that wants to switch to `protocol`. If the origin does not switch, the client
/// gets a normal response.
pub(crate) fn upgrade(
    core: &Arc<Core>,
    site: &Arc<Site>,
    mut request: Request<ClientBody>,
    protocol: String,
    peer: Peer<'_>,
) -> Answer {
    if peer.miss_auth.is_some() {
        return authorize_miss(core, site, request, peer, move |core, site, request, peer| {
            upgrade(core, site, request, protocol, peer)
        });
    }
    let extra = match leave(core, site, &request, peer) {
        Ok(extra) => extra,
        Err(refused) => return *refused,
    };
    let Some(place) = core.edge.tunnels.place() else {
        let (status, detail) =
            (StatusCode::SERVICE_UNAVAILABLE, "limit of accept.max_tunnels reached");
        core.edge.log_limit("accept.max_tunnels", Some(site), detail);
        let response = respond::problem(request.method(), status, "too_many_tunnels", detail);
        return Answer::ready(core.counted(site, Outcome::Refused, response));
    };
    let near = hyper::upgrade::on(&mut request);
    let (head, _empty) = request.into_parts();
    let withheld = Withheld::of(&head.extensions);
    let context = RequestContext::new(core, site, ClientRequest::new(head, peer), withheld);
    Answer::later(async move {
        let purpose = Purpose::Upgrade(&protocol);
        let mut response =
            forward_to(&context, RequestBody::Empty, purpose, Fwd::Bypass, None).await;
        let far = response.extensions_mut().remove::<Far>();
        let tunnels = &context.core.edge.tunnels;
        if let Some(tunnel) = far.and_then(|far| far.tunnel(near, place, tunnels)) {
            response.extensions_mut().insert(tunnel);
        }
        response
    })
    .within(extra)
}
