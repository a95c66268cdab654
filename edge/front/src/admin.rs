//! The admin listener of a front door: `/metrics`, `/healthz`, `/readyz`, `/v1/status`, `POST /v1/reload` and `/v1/upgrade`.
//!
//! `/readyz?edges=N` also requires that at least N edges are healthy.

use std::sync::Arc;
use std::time::Duration;

use http::header::AUTHORIZATION;
use http::{Method, Request, StatusCode};
use meridian_config::shared::Scope;
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::generated_token::name_token_file;
use meridian_control_node::identity::PLAINTEXT_TOKEN_ERROR;
use meridian_control_node::reload::{self, ReloadError};
use meridian_control_node::response::{ApiResponse, json, text, without_body};
use meridian_control_node::sys::handover::is_predecessor_draining;
use meridian_control_node::{sys, upgrade};
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::node_problem::{FrontStatus, Problems};
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::loopback::check_open_read;
use meridian_edge_http::server::api::ApiHandler;
use meridian_edge_http::server::connection::Connection;

use crate::proxy::Proxy;
use crate::state::FrontState;

/// Handles requests to the admin listener.
#[derive(Debug)]
pub(crate) struct AdminHandler {
    pub(crate) front: Arc<FrontState>,
    pub(crate) proxy: Option<Proxy>,
}

impl ApiHandler for AdminHandler {
    fn handle_request(
        &self,
        request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> BoxFuture<'_, ApiResponse> {
        let request = request.map(drop);
        Box::pin(async move {
            let path = request.uri().path();
            let is_head = *request.method() == Method::HEAD;
            let response = match path {
                "/v1/reload" => self.reload(&request, &connection).await,
                "/v1/upgrade" => self.upgrade(&request, &connection).await,
                "/metrics" if !self.front.config.require_read_token => {
                    check_open_read(connection.client_ip(), &request)
                        .map_err(|detail| ApiError::new(ErrorCode::ForeignRequest, detail))
                        .and_then(|()| handle_read(self, &request))
                }
                "/metrics" | "/v1/status" => self
                    .authorize(&request, &connection, Scope::Read)
                    .and_then(|_operator| handle_read(self, &request)),
                _ => handle_read(self, &request),
            };
            let response = response.unwrap_or_else(ApiError::into_response);
            if is_head { without_body(response) } else { response }
        })
    }
}

impl AdminHandler {
    /// Authorizes a POST, and returns the operator's name.
    fn authorize_change(
        &self,
        request: &Request<()>,
        connection: &Connection,
    ) -> Result<String, ApiError> {
        if *request.method() != Method::POST {
            return Err(ApiError::method_not_allowed(request.method(), "POST"));
        }
        self.authorize(request, connection, Scope::Operate)
    }

    fn authorize(
        &self,
        request: &Request<()>,
        connection: &Connection,
        scope: Scope,
    ) -> Result<String, ApiError> {
        let front = &self.front;
        let headers = request.headers();
        let accepts_tokens =
            front.identity.accepts_tokens(connection.handshake(), connection.client_ip());
        if !accepts_tokens && headers.contains_key(AUTHORIZATION) {
            return Err(ApiError::new(ErrorCode::Forbidden, PLAINTEXT_TOKEN_ERROR));
        }
        front.tokens.authorize(headers, scope).map_err(|denied| {
            let error = ApiError::from(denied);
            match name_token_file(front.tokens.find_generated_file().as_deref()) {
                Some((name, file)) => error.with_header(name, file),
                None => error,
            }
        })
    }

    async fn reload(
        &self,
        request: &Request<()>,
        connection: &Connection,
    ) -> Result<ApiResponse, ApiError> {
        let operator = self.authorize_change(request, connection)?;
        let reloaded = match self.front.reloads.get() {
            Some(reloads) => Arc::clone(reloads).reload_async(operator).await,
            None => Err(ReloadError::NoFile),
        };
        Ok(reload::build_reload_response(reloaded))
    }

    async fn upgrade(
        &self,
        request: &Request<()>,
        connection: &Connection,
    ) -> Result<ApiResponse, ApiError> {
        let operator = self.authorize_change(request, connection)?;
        Ok(upgrade::handle_upgrade(operator).await)
    }
}

fn handle_read<B>(admin: &AdminHandler, request: &Request<B>) -> Result<ApiResponse, ApiError> {
    let front = &admin.front;
    let method = request.method();
    let path = request.uri().path();
    if !matches!(path, "/metrics" | "/healthz" | "/readyz" | "/v1/status") {
        return Err(ApiError::new(ErrorCode::NotFound, format!("no endpoint at {path}")));
    }
    if *method != Method::GET && *method != Method::HEAD {
        return Err(ApiError::method_not_allowed(method, "GET, HEAD"));
    }
    match path {
        "/metrics" => {
            let updated_at = front.view.load().updated_at;
            let age = updated_at.map(|updated_at| sys::now().saturating_duration_since(updated_at));
            front.metrics.certificate_expiry.observe(front.identity.expires_at(), sys::wall());
            front.metrics.observe_memory(&front.memory);
            Ok(front.metrics.render(age.map(|age| age.as_secs_f64()), request.headers()))
        }
        "/readyz" => {
            let min_edges = parse_min_edges(request.uri().query())?;
            front.check_ready(min_edges).map(|()| text(StatusCode::OK, "ready\n"))
        }
        "/v1/status" => Ok(json(StatusCode::OK, &build_status(front, admin.proxy.as_ref()))),
        _ => Ok(text(StatusCode::OK, "ok\n")),
    }
}

/// The required number of healthy edges from `edges=N`, if given.
fn parse_min_edges(query: Option<&str>) -> Result<usize, ApiError> {
    let Some(value) = query.and_then(|query| query.strip_prefix("edges=")) else { return Ok(0) };
    value.parse().map_err(|error| {
        ApiError::new(ErrorCode::BadRequest, format!("edges = {value:?}: must be a count: {error}"))
    })
}

/// Time allowed for switching to another replica, in addition to the poll interval.
const RECONNECT_TIME: Duration = Duration::from_secs(3);

fn build_status(front: &FrontState, site: Option<&Proxy>) -> FrontStatus {
    let mut problems = Problems::default();
    let view = front.view.load();
    let max_age = RECONNECT_TIME + front.config.poll.get() * 2;
    if view.updated_at.is_none_or(|time| sys::now().saturating_duration_since(time) > max_age) {
        let message = "no control replica answers: it uses the last known edges";
        problems.add("control_unreachable", "", message);
    }
    if !view.map.is_usable() {
        problems.add("no_edge", "", "it has no edge for clients");
    }
    if let Some(message) = front.memory.describe_problem() {
        problems.add("memory_pressure", "", message);
    }
    for edge in &view.edges {
        if front.health.lock().refusing.contains(&edge.name) {
            problems.add("edge_unreachable", edge.name.as_str(), "it refuses connections");
        } else if let Some(message) = site.and_then(|site| site.describe_edge_problem(edge)) {
            problems.add("edge_unreachable", edge.name.as_str(), message);
        }
    }
    for (key, message) in site.map(Proxy::list_reached_limits).unwrap_or_default() {
        problems.add("limit_reached", key, message);
    }
    for (code, message) in front.reloads.get().into_iter().flat_map(|reloads| reloads.problems()) {
        problems.add(code, "", message);
    }
    let now = sys::wall();
    problems.check_node_certificate(front.identity.expires_at(), now);
    let certificates = front.tls.iter().flat_map(|(tls, _)| tls.certs.list_problems(now));
    certificates.for_each(|(code, subject, message)| problems.add(code, &subject, message));
    if let Some(acme) = &front.acme {
        acme.add_problems(&mut problems);
    }
    FrontStatus {
        name: front.config.name.to_string(),
        problems: problems.into_list(),
        visitors: Some(front.build_report()),
        has_old_process: is_predecessor_draining(),
    }
}
