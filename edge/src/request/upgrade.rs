//! Requests for a tunnel: another protocol over the connection of the client (RFC 9110 §7.8).

use std::mem;

use http::{HeaderValue, Request, StatusCode};
use meridian_control_node::client_body::ClientBody;
use meridian_edge_rules::decide::Fwd;
use meridian_edge_rules::proxy_status::{PROXY_STATUS, ProxyStatus};

use crate::downstream::client_request::ClientRequest;
use crate::downstream::tunnel::{Far, wanted};
use crate::fetch::request_head::Purpose;
use crate::http::extra_fields::{Change, Extra};
use crate::http::request_body::RequestBody;
use crate::http::withheld::Withheld;
use crate::request::answer::Answer;
use crate::request::forward::forward_to;
use crate::request::session::{Session, Step};
use crate::respond;
use crate::site::Site;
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
pub(crate) fn report_ignored(core: &Core, site: &Site, obstacle: Obstacle) -> Extra {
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
    extra
}

/// Forwards a request that wants to switch to `protocol`. If the origin does not switch, the client
/// gets a normal response.
pub(super) fn open_tunnel(session: &mut Session<'_, '_>, protocol: String, limits: Extra) -> Step {
    let Session { core, site, request, state, edits, .. } = session;
    let Some(place) = core.edge.tunnels.place() else {
        let (status, detail) =
            (StatusCode::SERVICE_UNAVAILABLE, "limit of accept.max_tunnels reached");
        core.edge.log_limit("accept.max_tunnels", Some(site), detail);
        let response = respond::problem(request.method(), status, "too_many_tunnels", detail);
        return session.refuse(response);
    };
    edits.add_forwarding(limits);
    let mut request = mem::take(*request);
    let near = hyper::upgrade::on(&mut request);
    let (head, _empty) = request.into_parts();
    let withheld = Withheld::of(&head.extensions);
    let context = RequestContext::new(core, site, ClientRequest::new(head, state), withheld);
    Step::Respond(Answer::later(async move {
        let purpose = Purpose::Upgrade(&protocol);
        let mut response =
            forward_to(&context, RequestBody::Empty, purpose, Fwd::Bypass, None).await;
        let far = response.extensions_mut().remove::<Far>();
        let tunnels = &context.core.edge.tunnels;
        if let Some(tunnel) = far.and_then(|far| far.tunnel(near, place, tunnels)) {
            response.extensions_mut().insert(tunnel);
        }
        response
    }))
}
