//! The span of a client's request, if its trace is recorded.
//!
//! The request carries the span in its own `traceparent`, so upstream attempts become its children.
//! Its [record](crate::downstream::record) ends the span.

use http::Request;
use meridian_control_client::traces::span::Span;
use meridian_control_client::traces::tracer;
use meridian_control_node::trace_context::TRACEPARENT;
use meridian_control_tls::node_role::NodeRole;
use meridian_edge_base::message::host;
use meridian_edge_base::message::signed::is_signed;
use meridian_edge_http::client_body::ClientBody;

use crate::downstream::request_state::RequestState;
use crate::state::Edge;

/// Begins the span. A request that may be signed keeps its own `traceparent`.
pub(super) fn start_span(
    edge: &Edge,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
) -> Option<Span> {
    let tracer = tracer()?;
    if request.headers().contains_key(TRACEPARENT) && is_signed(request.headers()) {
        return None;
    }
    let protocol = edge.shield_protocol.as_ref();
    let protocol = protocol.filter(|_| {
        edge.certificate.is_authorized(state.peer.connection.node(), &[NodeRole::Edge])
    });
    let mut span = tracer.start_server_span(request.headers_mut(), |headers| {
        state.peer.trusted
            || edge.is_trusted_proxy(state.peer.address.ip())
            || protocol.is_some_and(|protocol| protocol.authenticate_child(headers).is_some())
    })?;
    let uri = request.uri();
    let headers = request.headers();
    span.record_request(request.method(), uri, request.version(), state.scheme(headers));
    if let Some(host) = host::host(uri, headers) {
        span.set_attribute("server.address", host.to_owned());
    }
    Some(span)
}
