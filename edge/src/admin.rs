//! The admin listener: status, metrics, health, `explain`, and stored responses.
//!
//! - [`routes`] the table of all endpoints · [`handlers`] what they do
//! - [`status`], [`metrics`] the same counters as JSON and for Prometheus · [`explain`] one URL
//! - [`traffic`] why requests miss, top lists, the tail, and trials
//! - [`outage`] what survives an origin outage · [`resolve`] from a URL to its cache key
//! - [`purges`] and [`seeds`] of an edge without a control plane
//! - [`query_policies`] the query parameters in cache keys, for front doors
//!
//! # Invariants
//! - A request needs the token of its route, also over loopback. Health checks need none, and
//!   [open reads](Endpoint::is_open_read) only with `require_read_token`.

mod disk_metrics;
mod explain;
mod function_metrics;
mod functions;
pub(crate) mod handlers;
mod limit_metrics;
mod memory_metrics;
pub(crate) mod metrics;
mod outage;
mod purges;
mod query_policies;
pub(crate) mod reload;
mod resolve;
mod response_metrics;
pub(crate) mod routes;
mod seed_metrics;
mod seeds;
mod series_limit;
mod shield_metrics;
mod signatures;
mod sites;
mod status;
mod tls_metrics;
mod traffic;

use std::net::IpAddr;
use std::sync::Arc;

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use meridian_config::network::ProxyProtocol;
use meridian_config::shared::Scope;
use meridian_control_node::generated_token::name_token_file;
use meridian_control_node::identity::PLAINTEXT_TOKEN_ERROR;
use meridian_control_node::tokens::Denied;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::endpoint::{Access, Endpoint, RouteMatch};
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::interim::Interims;
use meridian_edge_http::loopback::check_open_read;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_http::server::handler::Handler;
use meridian_edge_http::server::limits::Limits;
use meridian_edge_proxy::downstream::body::Body;
use meridian_edge_proxy::request::response_future::ResponseFuture;
use meridian_edge_proxy::respond::problem;

use crate::admin::handlers::{Admin, AsyncCall, SyncCall, auth_error_response};
use crate::admin::routes::{Handler as RouteHandler, ROUTES};

impl Handler for Admin {
    type Body = Body;
    type Future = ResponseFuture;

    fn call(
        &self,
        request: Request<ClientBody>,
        connection: &Arc<Connection>,
        _interims: Option<&Arc<Interims>>,
    ) -> Self::Future {
        let busy = connection.begin_request();
        let accepts_tokens =
            self.edge.certificate.accepts_tokens(connection.node(), connection.client_ip());
        let method = request.method();
        let path = request.uri().path();
        let mut response = if !accepts_tokens
            && request.headers().contains_key(header::AUTHORIZATION)
        {
            problem(method, StatusCode::FORBIDDEN, "forbidden", PLAINTEXT_TOKEN_ERROR)
        } else {
            match RouteMatch::find(ROUTES, method.as_str(), path) {
                RouteMatch::Route(route, _)
                    if let Err(denial) =
                        self.check_access(&route.endpoint, request.headers(), connection) =>
                {
                    let mut response = auth_error_response(method, &denial);
                    let settings = self.edge.settings();
                    let file = name_token_file(settings.tokens.find_generated_file());
                    response.headers_mut().extend(file);
                    response
                }
                RouteMatch::Route(route, _)
                    if self.is_open(&route.endpoint)
                        && let Err(detail) = check_open_read(connection.client_ip(), &request) =>
                {
                    problem(method, StatusCode::FORBIDDEN, "foreign_request", &detail)
                }
                RouteMatch::Route(route, name) => match route.handler {
                    RouteHandler::Immediate(read) => {
                        let query = request.uri().query().unwrap_or_default();
                        read(self, &SyncCall { method, name, query, headers: request.headers() })
                    }
                    RouteHandler::Async(handler) => {
                        let name = name.to_owned();
                        let rate = Arc::clone(connection.rate());
                        let future = handler(self.clone(), AsyncCall { request, name, rate });
                        return ResponseFuture::Pending(Box::pin(async move {
                            let mut response = future.await;
                            response.body_mut().hold_request(busy);
                            response
                        }));
                    }
                },
                RouteMatch::MethodNotAllowed(_, allowed) => {
                    method_not_allowed(method, path, &allowed)
                }
                RouteMatch::NotFound => {
                    let detail = format!("no endpoint at {path}");
                    problem(method, StatusCode::NOT_FOUND, "not_found", &detail)
                }
            }
        };
        response.body_mut().hold_request(busy);
        ResponseFuture::Ready(Some(response))
    }

    fn limits(&self) -> Arc<Limits> {
        Arc::clone(&self.edge.settings().limits)
    }

    /// Probes and scrapers reach this listener without a load balancer.
    fn find_proxy_protocol(&self, peer: IpAddr) -> ProxyProtocol {
        match self.edge.settings().find_proxy_protocol(peer) {
            ProxyProtocol::Required => ProxyProtocol::Optional,
            mode => mode,
        }
    }
}

impl Admin {
    fn is_open(&self, endpoint: &Endpoint) -> bool {
        endpoint.is_open_read() && !self.require_read_token
    }

    /// Checks the scope of a request's token. Its handler checks the token's sites.
    fn check_access(
        &self,
        endpoint: &Endpoint,
        headers: &HeaderMap,
        connection: &Connection,
    ) -> Result<(), Denied> {
        if let [Access::Token(scope)] = endpoint.access {
            return self.edge.settings().tokens.grant(headers, *scope).map(drop);
        }
        // Replicas pass these on, and authenticate with their certificate.
        let role =
            connection.node().and_then(|handshake| NodeRole::from_names(&handshake.peer_names));
        let is_replica = role == Some(NodeRole::Control)
            && matches!(endpoint.path, "/v1/explain" | "/v1/query-policies");
        if !endpoint.is_plain_read() || self.is_open(endpoint) || is_replica {
            return Ok(());
        }
        self.authorize(headers, Scope::Read).map(drop)
    }
}

fn method_not_allowed(method: &Method, path: &str, allowed: &str) -> Response<Body> {
    let detail = format!("{path} allows {allowed}");
    let mut response =
        problem(method, StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", &detail);
    if let Ok(allowed) = HeaderValue::from_str(allowed) {
        response.headers_mut().insert(header::ALLOW, allowed);
    }
    response
}
