//! Requests for a tunnel: another protocol over the connection of the client (RFC 9110 §7.8).

use std::sync::Arc;

use http::{Request, StatusCode};
use meridian_edge_rules::decide::Fwd;

use crate::downstream::client_request::{ClientRequest, Peer};
use crate::downstream::tunnel::Far;
use crate::fetch::request_head::Purpose;
use crate::http::request_body::{ClientBody, RequestBody};
use crate::http::withheld::Withheld;
use crate::request::serve::{Answer, forward_to, leave};
use crate::respond;
use crate::site::Site;
use crate::site::outcome::Outcome;
use crate::state::Core;
use crate::state::request_context::RequestContext;

/// Forwards a request that wants to switch to `protocol`. If the origin does not switch, the client
/// gets a normal response.
pub(crate) fn upgrade(
    core: &Arc<Core>,
    site: &Arc<Site>,
    mut request: Request<ClientBody>,
    protocol: String,
    peer: Peer<'_>,
) -> Answer {
    let extra = match leave(core, site, &request, peer) {
        Ok(extra) => extra,
        Err(refused) => return *refused,
    };
    let Some(place) = core.edge.tunnels.place() else {
        let (status, detail) =
            (StatusCode::SERVICE_UNAVAILABLE, "limit of accept.max_tunnels reached");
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
