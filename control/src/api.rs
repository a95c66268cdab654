//! The control API: routes requests to handlers, selects the replica that serves them, and reports
//! the consistency level.
//!
//! - [`routes`] the table of all endpoints · [`route`] the type of its rows
//! - `edges`, `regions`, `steer`, `purges`, `registers`, `conflicts`, `seeds`, `status`,
//!   `consistency_cost`, `query_policies`, `tls`, `admin` the handlers, one file per resource ·
//!   `config`, `siblings` registers in `cp` and `ap` mode · `exchange` calls between replicas in
//!   `ap` mode
//! - `site_secrets` encrypts and redacts the secrets of sites · `validation` validates register
//!   values
//! - `auth::site_tokens` tokens that are limited to sites · `registers::sites` history and rollback
//! - `config::site_recorder` adds changes to the history · `registers::rollouts` staged rollouts
//! - `auth` client certificates and read tokens · `consistency` consistency headers · `conditions`
//!   `Idempotency-Key`, `If-Match` · `forward` forwarding to the leader · `input` size-limited
//!   bodies and query parameters · `span` tracing
//!
//! # Invariants
//! - Every request gets a response within `limits.call_timeout`, even if a client or another node
//!   is slow. A write that times out may have taken effect: `outcome_unknown`. Waits for edges and
//!   histories extend the timeout, and so do distance and large messages.

mod admin;
mod auth;
mod conditions;
mod config;
mod conflicts;
mod consistency;
mod consistency_cost;
mod edges;
mod exchange;
mod forward;
mod input;
pub(crate) mod purges;
pub(crate) mod query_policies;
mod regions;
pub(crate) mod registers;
pub(crate) mod replica_listener;
mod route;
pub(crate) mod routes;
mod seeds;
mod siblings;
mod site_secrets;
mod span;
mod status;
mod steer;
mod tls;
mod validation;

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Method, Request};
use meridian_config::control::consistency::DataClass;
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::generated_token::name_token_file;
use meridian_control_node::response::{ApiResponse, without_body};
use meridian_control_node::sys;
use meridian_control_replication::net::replica_client::check_recipient;
use meridian_control_replication::store::{Barrier, ReadLevel};
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::REPLICA_NAME;
use meridian_control_wire::endpoint::RouteMatch;
use meridian_control_wire::join::MEMBERSHIP_WAIT;
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::server::api::ApiHandler;
use meridian_edge_http::server::connection::Connection;

use crate::api::consistency::{Level, empty_barrier, local_barrier, store_error, write_barrier};
use crate::api::consistency_cost::Measurement;
use crate::api::forward::ForwardResult;
use crate::api::route::{Call, Levels, Route, method_not_allowed};
use crate::api::routes::{ROUTES, UNKNOWN};
use crate::context::Context;

/// The request handler of the control API.
#[derive(Debug, Clone)]
pub(crate) struct Api(pub(crate) Arc<Context>);

impl ApiHandler for Api {
    fn handle_request(
        &self,
        mut request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> BoxFuture<'_, ApiResponse> {
        let Self(context) = self;
        Box::pin(async move {
            let is_head = *request.method() == Method::HEAD;
            let path = request.uri().path().to_owned();
            let matched = RouteMatch::find(ROUTES, request.method().as_str(), &path);
            let span = span::start_span(context, &matched, &mut request, &connection);
            let config = &context.config;
            let (resource, timeout) = match &matched {
                RouteMatch::Route(route, _) => (route.resource, route.timeout(config)),
                RouteMatch::MethodNotAllowed(route, _) => (route.resource, route.timeout(config)),
                RouteMatch::NotFound => (UNKNOWN, config.limits.call_timeout.get()),
            };
            // A change of a site also reads and writes its history, in further round trips to a majority.
            let history_wait = config.quorum_timeout().saturating_mul(2);
            let wait = match resource {
                "purges" => purges::ack_timeout(context, &request),
                "site_rollback" => {
                    purges::ack_timeout(context, &request).saturating_add(history_wait)
                }
                "config" if path.starts_with("/v1/config/site/") => history_wait,
                "site_rollout" | "rollout_promote" | "rollout_abort" => {
                    history_wait.saturating_mul(2)
                }
                _ => Duration::ZERO,
            };
            let held = if resource == "replicas" { MEMBERSHIP_WAIT } else { Duration::ZERO };
            let timeout = timeout.saturating_add(wait).saturating_add(held);
            let started_at = sys::now();
            let is_console = consistency_cost::is_from_console(&request);
            let measurement =
                Measurement::for_request(context, resource, &request, wait > Duration::ZERO);
            let handling = dispatch(context, matched, request, &connection, wait);
            // Boxed, or each layer of futures around it would hold a copy.
            let outcome = context.peers.links.start_deadline(timeout).run(Box::pin(handling)).await;
            let outcome = outcome.unwrap_or_else(|| Err(timeout_error(timeout)));
            let error_code = outcome.as_ref().err().map(ApiError::code);
            if error_code.is_some() || !is_console {
                context.metrics.count_request(resource, error_code); // the console's header cannot hide errors
            }
            let mut response = outcome.unwrap_or_else(ApiError::into_response);
            if error_code == Some(ErrorCode::Unauthorized) {
                let file = context.tokens.find_generated_file();
                response.headers_mut().extend(name_token_file(file.as_deref()));
            }
            if path.starts_with("/v1/edge/")
                && let Ok(name) = HeaderValue::from_str(config.name.as_str())
            {
                response.headers_mut().insert(REPLICA_NAME, name);
            }
            if let Some(mut span) = span {
                span.record_status(response.status());
            }
            if let Some(measurement) = measurement {
                measurement.record_response(context, &response, started_at);
            }
            if is_head { without_body(response) } else { response }
        })
    }
}

fn timeout_error(timeout: Duration) -> ApiError {
    let detail =
        format!("not finished within limits.call_timeout = {timeout:?}; it may still take effect");
    ApiError::new(ErrorCode::OutcomeUnknown, detail)
}

/// Authorizes a request, and then handles it here or forwards it to the leader, as its route
/// requires.
async fn dispatch(
    context: &Context,
    matched: RouteMatch<'_, '_, Route>,
    request: Request<ClientBody>,
    connection: &Connection,
    wait: Duration,
) -> Result<ApiResponse, ApiError> {
    check_recipient(request.headers(), &context.config.name)?;
    let (route, name) = match matched {
        RouteMatch::Route(route, name) => (route, name),
        RouteMatch::MethodNotAllowed(_, allowed) => {
            return Err(method_not_allowed(request.method(), &allowed));
        }
        RouteMatch::NotFound => {
            let detail = format!("no endpoint at {}", request.uri().path());
            return Err(ApiError::new(ErrorCode::NotFound, detail));
        }
    };
    auth::check_certificate(&context.identity, &route.endpoint, connection)?;
    auth::check_revocation(context, &route.endpoint, connection).await?;
    auth::record_node(context, connection);
    auth::site_tokens::check_route(context, route, name, request.headers())?;
    auth::authorize_read(context, route, &request, connection)?;
    if route.resource == "replicas" && !request.headers().contains_key(forward::FORWARDED) {
        admin::nodes::wait_for_membership(context, request.uri().query()).await;
    }
    let started_at = sys::now();
    let is_local = route.levels == Levels::Edges && consistency::is_local(request.headers());
    let request = if route.served_by.is_any(request.uri().query()) || is_local {
        request
    } else {
        let store = context.store(route.data.class(context.config.consistency));
        match forward::forward_to_leader(context, store, request, wait).await {
            Ok(ForwardResult::Forwarded(response)) => return Ok(response),
            Ok(ForwardResult::Local(request)) => request,
            Err(rejection) => {
                let waited = sys::now().saturating_duration_since(started_at);
                let header = Level::Committed.header_value(&empty_barrier(store), waited);
                return Err(rejection.with_header(consistency::LEVEL_HEADER, header));
            }
        }
    };
    let client_ip = connection.client_ip();
    let call = Call { context, name, request, client_ip, started_at, level: Level::Committed };
    match route.levels {
        Levels::None => (route.handler)(call).await,
        Levels::Edges => handle_edge_read(route, call).await,
        Levels::Log => handle_log_request(route, call).await,
    }
}

/// Returns edge states with the requested consistency, and reports the actual one. `Consistency:
/// local` returns the observations of this replica, which are enough for front doors.
async fn handle_edge_read(route: &Route, call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let store = call.context.store(DataClass::Health);
    let started_at = call.started_at;
    let level = Level::for_read(call.request.headers(), store.mode())?;
    let barrier = match level {
        Level::Read(ReadLevel::Local) => Ok(local_barrier(store)),
        Level::Read(level) => store.barrier(level).await,
        Level::Committed | Level::Durable(_) => Ok(write_barrier(store)), // not valid for reads
    };
    let header = |barrier: &Barrier| {
        level.header_value(barrier, sys::now().saturating_duration_since(started_at))
    };
    let barrier = barrier.map_err(|error| {
        store_error(error).with_header(consistency::LEVEL_HEADER, header(&empty_barrier(store)))
    })?;
    let mut response = (route.handler)(call).await?;
    response.headers_mut().insert(consistency::LEVEL_HEADER, header(&barrier));
    Ok(response)
}

/// Reads or changes the log with the requested consistency, and reports the actual one.
async fn handle_log_request(route: &Route, mut call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let context = call.context;
    let started_at = call.started_at;
    let store = context.store(route.data.class(context.config.consistency));
    let headers = call.request.headers();
    let mode = store.mode();
    let is_read = route.endpoint.method == "GET";
    let level =
        if is_read { Level::for_read(headers, mode)? } else { Level::for_write(headers, mode)? };
    call.level = level;
    let barrier = match level {
        Level::Read(level) => store.barrier(level).await.map(Some),
        Level::Committed | Level::Durable(_) => Ok(None),
    };
    let (outcome, barrier) = match barrier {
        Ok(barrier) => ((route.handler)(call).await, barrier),
        Err(error) => (Err(store_error(error)), Some(empty_barrier(store))),
    };
    let barrier = barrier.unwrap_or_else(|| match &outcome {
        Err(rejection) if rejection.code().status() >= 500 => empty_barrier(store),
        Ok(_) | Err(_) => write_barrier(store),
    });
    let header = level.header_value(&barrier, sys::now().saturating_duration_since(started_at));
    match outcome {
        Ok(mut response) => {
            response.headers_mut().insert(consistency::LEVEL_HEADER, header);
            Ok(response)
        }
        Err(rejection) => Err(rejection.with_header(consistency::LEVEL_HEADER, header)),
    }
}
