//! Dispatches the messages of other edges, which arrive as `OPTIONS *`.

use std::mem;
use std::sync::Arc;

use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use meridian_control_tls::node_role::NodeRole;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_upstream::hop_request::HopKind;
use meridian_edge_upstream::shield_protocol::ChildEdge;
use serde::Serialize;

use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::fetch::sibling::message::{CopyRequest, MAX_MESSAGE_SIZE, Message};
use crate::handover::{export, receiver, tombstones};
use crate::pass::invalidation;
use crate::request::response_future::ResponseFuture;
use crate::request::route::{catch_up, select_site};
use crate::respond::problem;
use crate::state::Core;

/// Completes a request that the edge has answered itself with `response`, unless it is a message.
#[cold]
pub(super) fn handle_if_message(
    core: &Arc<Core>,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
    response: Response<Body>,
) -> ResponseFuture {
    let edge = &core.edge;
    let is_from_edge = response.status() == StatusCode::NO_CONTENT
        && edge.certificate.is_authorized(state.peer.connection.node(), &[NodeRole::Edge]);
    let protocol = edge.shield_protocol.as_ref().filter(|_| is_from_edge);
    let Some(child) = protocol.and_then(|it| it.authenticate_child(request.headers())) else {
        return ResponseFuture::ready(response);
    };
    state.peer.connection.mark_from_node();
    match child.hop.kind {
        HopKind::Invalidation => {
            let headers = request.headers();
            ResponseFuture::pending(invalidation::apply_message(edge, headers, &child, response))
        }
        HopKind::Handover => {
            let core = Arc::clone(core);
            let body = mem::take(request.body_mut());
            ResponseFuture::pending(async move {
                let reply = match read_message(body).await {
                    Some(message) if !is_supported(&core, &message) => return response,
                    Some(message) => answer_message(&core, &child, message).await,
                    None => None,
                };
                let mut reply = reply.unwrap_or_else(|| {
                    refuse(StatusCode::BAD_REQUEST, "unknown message or sender")
                });
                child.write_response(&mut reply);
                reply
            })
        }
        HopKind::ToOwner | HopKind::ToShield => ResponseFuture::ready(response),
    }
}

async fn read_message(body: ClientBody) -> Option<Message> {
    let json = Limited::new(body, MAX_MESSAGE_SIZE).collect().await.ok()?.to_bytes();
    serde_json::from_slice(&json).ok()
}

fn is_supported(core: &Core, message: &Message) -> bool {
    core.edge.handover.is_enabled() || matches!(message, Message::Poll { .. })
}

async fn answer_message(
    core: &Arc<Core>,
    child: &ChildEdge,
    message: Message,
) -> Option<Response<Body>> {
    match message {
        Message::Poll { after } => encode_reply(&tombstones::answer_poll(&core.edge, after)),
        Message::Status(status) => encode_reply(&receiver::accept_status(core, status).await),
        Message::Tombstones { list, is_for_owner } => {
            tombstones::apply(core, list, is_for_owner).await;
            encode_reply(&())
        }
        Message::Offer { sender, entries } => {
            encode_reply(&receiver::accept_offer(core, &sender, entries).await?)
        }
        Message::Fetch(request) => Some(serve_copy(core, child.clone(), &request).await),
    }
}

/// Makes the checks of any hop. Where a parent would bypass its cache, a sibling refuses.
async fn serve_copy(core: &Core, mut child: ChildEdge, request: &CopyRequest) -> Response<Body> {
    if let Some(cursor) = child.hop.find_missing_cursor(&core.edge.cursors) {
        child.is_behind = !catch_up(&core.edge, cursor).await;
    }
    let site = select_site(core, &core.edge.sites.load(), &mut child).cloned();
    let Some(site) = site.filter(|_| !child.is_out_of_step()) else {
        return refuse(
            StatusCode::CONFLICT,
            "this edge lacks purges, or has another version of the site",
        );
    };
    let copy = export::export_copy(&core.edge, &site, request).await;
    copy.unwrap_or_else(|| refuse(StatusCode::NOT_FOUND, "not cached"))
}

fn encode_reply(reply: &impl Serialize) -> Option<Response<Body>> {
    let json = serde_json::to_vec(reply).ok()?;
    Response::builder()
        .header(header::CONTENT_LENGTH, json.len())
        .body(Body::full(json.into()))
        .ok()
}

fn refuse(status: StatusCode, detail: &str) -> Response<Body> {
    problem(&Method::OPTIONS, status, "handover_refused", detail)
}
