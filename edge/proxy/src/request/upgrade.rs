//! Requests for a tunnel: another protocol over the connection of the client (RFC 9110 §7.8).

use std::mem;

use http::{HeaderValue, Request, StatusCode};
use meridian_edge_base::message::header_edits::{AccessEffects, HeaderAction};
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_semantics::decide::Fwd;
use meridian_edge_semantics::proxy_status::{PROXY_STATUS, ProxyStatus};

use crate::downstream::tunnel::{OriginEnd, find_upgrade_protocol};
use crate::fetch::request_head::Purpose;
use crate::pass::forward_request;
use crate::request::response_future::ResponseFuture;
use crate::request::session::{Session, Step};
use crate::respond;
use crate::site::Site;
use crate::state::Core;
use crate::state::request_context::RequestContext;

/// Why a WebSocket request is handled as a normal one.
#[derive(Debug, Clone, Copy)]
pub(crate) enum IgnoreReason {
    NotListed,
    Function,
}

/// Whether a request is a WebSocket handshake. Other protocols are ignored silently, because some
/// HTTP libraries offer `h2c` or TLS with every request.
pub(crate) fn is_websocket(request: &Request<ClientBody>) -> bool {
    find_upgrade_protocol(&["websocket"], request).is_some()
}

/// Reports the configuration key that prevents a WebSocket upgrade, in the log and in
/// `Proxy-Status`. The client would otherwise only see the origin's response to a request without
/// `Upgrade`.
pub(crate) fn report_ignored(core: &Core, site: &Site, reason: IgnoreReason) -> AccessEffects {
    let (key, detail) = match reason {
        IgnoreReason::NotListed => {
            ("site.upgrade", "Upgrade ignored: add websocket to site.upgrade")
        }
        IgnoreReason::Function => {
            ("site.function.when", "Upgrade ignored: exclude this path with site.function.when")
        }
    };
    core.edge.log_limit(key, Some(site), detail);
    let proxy = core.edge.name.as_str();
    let member = ProxyStatus { proxy, details: Some(detail), ..ProxyStatus::default() };
    let mut effects = AccessEffects::default();
    if let Ok(value) = HeaderValue::from_str(&member.to_string()) {
        effects.push(PROXY_STATUS, HeaderAction::Add(value));
    }
    effects
}

/// Forwards a request that wants to switch to `protocol`. If the origin does not switch, the client
/// gets a normal response.
pub(super) fn open_tunnel(
    session: &mut Session<'_, '_>,
    protocol: String,
    limits: AccessEffects,
) -> Step {
    let Session { core, site, request, state, edits, .. } = session;
    let Some(permit) = core.edge.tunnels.try_acquire() else {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        let detail = "limit of accept.max_tunnels reached";
        core.edge.report_limit("accept.max_tunnels", site, detail);
        let response = respond::problem(request.method(), status, "too_many_tunnels", detail);
        return session.reject(response);
    };
    edits.add_forwarding(limits);
    let mut request = mem::take(*request);
    let client_end = hyper::upgrade::on(&mut request);
    let (head, _empty) = request.into_parts();
    let context = RequestContext::from_head(core, site, head, state);
    Step::Respond(ResponseFuture::pending(async move {
        let purpose = Purpose::Upgrade(&protocol);
        let mut response =
            forward_request(&context, RequestBody::Empty, purpose, Fwd::Bypass).await;
        let origin_end = response.extensions_mut().remove::<OriginEnd>();
        let tunnels = &context.core.edge.tunnels;
        if let Some(tunnel) =
            origin_end.and_then(|origin_end| origin_end.connect_client(client_end, permit, tunnels))
        {
            response.extensions_mut().insert(tunnel);
        }
        response
    }))
}
