//! Tracing of API requests. Only writes by operators and their tools are traced: reads and the
//! constant traffic between nodes would drown them out.

use http::{HeaderMap, Method, Request};
use meridian_config::shared::Scope;
use meridian_control_client::traces::span::Span;
use meridian_control_client::traces::{mark_unsampled, tracer};
use meridian_control_node::trace_context::TRACEPARENT;
use meridian_control_wire::endpoint::{Access, RouteMatch};
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::server::connection::Connection;

use crate::api::route::Route;
use crate::context::Context;

/// Starts the span of a request, if it is a write whose trace is sampled.
pub(super) fn start_span(
    context: &Context,
    matched: &RouteMatch<'_, '_, Route>,
    request: &mut Request<ClientBody>,
    connection: &Connection,
) -> Option<Span> {
    let tracer = tracer()?;
    let scope = match matched {
        RouteMatch::Route(route, _) if *request.method() != Method::GET => operator_scope(route),
        RouteMatch::Route(..) | RouteMatch::MethodNotAllowed(..) | RouteMatch::NotFound => None,
    };
    let Some(scope) = scope else {
        request.headers_mut().remove(TRACEPARENT); // other replicas record nothing either
        return None;
    };
    let has_token = |headers: &HeaderMap| context.tokens.grant(headers, scope).is_ok();
    let Some(mut span) = tracer.start_server_span(request.headers_mut(), has_token) else {
        mark_unsampled(request.headers_mut()); // the leader may be another replica
        return None;
    };
    let scheme = if connection.handshake().is_some() { "https" } else { "http" };
    span.record_request(request.method(), request.uri(), request.version(), scheme);
    if let RouteMatch::Route(route, _) = matched {
        span.set_name(format!("{} {}", route.endpoint.method, route.endpoint.path));
        span.set_attribute("http.route", route.endpoint.path);
    }
    Some(span)
}

/// The token scope that operators need for a route. `None` for routes that only nodes use.
fn operator_scope(route: &Route) -> Option<Scope> {
    let mut scopes = route.endpoint.access.iter().filter_map(|access| match access {
        Access::Token(scope) => Some(*scope),
        _ => None, // traffic between nodes
    });
    scopes.find(|scope| *scope != Scope::Edge)
}
