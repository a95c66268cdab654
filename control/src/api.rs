//! The control API: routes requests to handlers, chooses the replica that answers, and reports the
//! consistency.
//!
//! - [`routes`] the table of all endpoints · [`route`] the type of its rows
//! - `edges`, `regions`, `steer`, `purges`, `registers`, `conflicts`, `seeds`, `status`, `price`,
//!   `tls`, `admin` the handlers, one file per resource · `config`, `siblings` registers in `cp` and `ap`
//!   mode · `exchange` calls between replicas in `ap` mode
//! - `site_secrets` what is sealed in requests and answers · `checks` what values have to be
//! - `caller::site_tokens` tokens that are limited to sites · `registers::sites` history and rollback
//! - `config::site_recorder` adds changes to the history · `registers::rollouts` staged rollouts
//! - `caller` certificates and read tokens · `levels` the consistency of answers · `conditions` `Idempotency-Key`, `If-Match` · `forward`
//!   requests that the leader must answer · `input` bodies and parameters with their limits · `span` traces
//!
//! # Invariants
//! - Every call is answered within `limits.call_timeout`, even if a client or another node is slow.
//!   A change that exceeds it may have taken effect: `outcome_unknown`. Waits for edges and histories extend it.

mod admin;
mod caller;
mod checks;
mod conditions;
mod config;
mod conflicts;
mod edges;
mod exchange;
mod forward;
mod input;
mod levels;
mod price;
mod purges;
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

use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request};
use meridian_config::control::consistency::DataClass;
use meridian_control_front::refusal::Refusal;
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::listener::api::ApiHandler;
use meridian_control_node::listener::connection::Connection;
use meridian_control_node::response::{Answer, without_body};
use meridian_control_node::sys;
use meridian_control_wire::endpoint::Found;
use meridian_control_wire::problem::ErrorCode;

use crate::api::forward::Passed;
use crate::api::levels::{Level, baseless, changed, denied, unconfirmed};
use crate::api::price::Measurement;
use crate::api::route::{Call, Levels, Route, other_methods};
use crate::api::routes::{ROUTES, UNKNOWN};
use crate::context::Context;
use crate::replication::store::{Barrier, ReadLevel};

/// The API of one context.
#[derive(Debug, Clone)]
pub(crate) struct Api(pub(crate) Arc<Context>);

impl ApiHandler for Api {
    fn handle_request(
        &self,
        mut request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> BoxFuture<'_, Answer> {
        let Self(context) = self;
        Box::pin(async move {
            let is_head = *request.method() == Method::HEAD;
            let path = request.uri().path().to_owned();
            let found = Found::of(ROUTES, request.method().as_str(), &path);
            let span = span::begin(context, &found, &mut request, &connection);
            let config = &context.config;
            let (resource, limit) = match &found {
                Found::Route(route, _) => (route.resource, route.limit(config)),
                Found::OtherMethods(route, _) => (route.resource, route.limit(config)),
                Found::Nothing => (UNKNOWN, config.limits.call_timeout.get()),
            };
            // A change of a site also reads and writes its history, in further round trips to a majority.
            let history = config.quorum_timeout().saturating_mul(2);
            let wait = match resource {
                "purges" => purges::wait_of(context, &request),
                "site_rollback" => purges::wait_of(context, &request).saturating_add(history),
                "config" if path.starts_with("/v1/config/site/") => history,
                "site_rollout" | "rollout_promote" | "rollout_abort" => history.saturating_mul(2),
                _ => Duration::ZERO,
            };
            let limit = limit.saturating_add(wait);
            let begun = sys::now();
            let is_of_console = price::is_of_console(&request);
            let measurement = Measurement::of(context, resource, &request, wait > Duration::ZERO);
            let answering = answered(context, found, request, &connection, wait);
            let outcome = tokio::time::timeout(limit, answering).await;
            let outcome = outcome.unwrap_or_else(|_elapsed| Err(overdue(limit)));
            let refused = outcome.as_ref().err().map(Refusal::code);
            if refused.is_some() || !is_of_console {
                context.metrics.count(resource, refused); // no field keeps a refusal out
            }
            let answer = outcome.unwrap_or_else(Refusal::into_answer);
            if let Some(mut span) = span {
                span.answered(answer.status());
            }
            if let Some(measurement) = measurement {
                measurement.answered(context, &answer, begun);
            }
            if is_head { without_body(answer) } else { answer }
        })
    }
}

fn overdue(limit: Duration) -> Refusal {
    let detail =
        format!("not finished within limits.call_timeout = {limit:?}; it may still take effect");
    Refusal::new(ErrorCode::OutcomeUnknown, detail)
}

/// Passes a request to the replica that its route requires.
async fn answered(
    context: &Context,
    found: Found<'_, '_, Route>,
    request: Request<ClientBody>,
    connection: &Connection,
    wait: Duration,
) -> Result<Answer, Refusal> {
    let (route, name) = match found {
        Found::Route(route, name) => (route, name),
        Found::OtherMethods(_, allowed) => {
            return Err(other_methods(request.method(), &allowed));
        }
        Found::Nothing => {
            let detail = format!("no endpoint at {}", request.uri().path());
            return Err(Refusal::new(ErrorCode::NotFound, detail));
        }
    };
    caller::check(&context.identity, &route.endpoint, connection)?;
    caller::site_tokens::check_route(context, route, name, request.headers())?;
    caller::authorize_read(context, route, request.headers(), connection)?;
    let begun = sys::now();
    let is_local = route.levels == Levels::Edges && levels::is_local(request.headers());
    let request = if route.answered_by.is_any(request.uri().query()) || is_local {
        request
    } else {
        let store = context.store(route.data.class(context.config.consistency));
        match forward::pass(context, store, request, wait).await {
            Ok(Passed::There(answer)) => return Ok(answer),
            Ok(Passed::Here(request)) => request,
            Err(refusal) => {
                let waited = sys::now().saturating_duration_since(begun);
                let field = Level::Committed.field(&baseless(store), waited);
                return Err(refusal.with(levels::FIELD, field));
            }
        }
    };
    let from = connection.from();
    let call = Call { context, name, request, from, begun, level: Level::Committed };
    match route.levels {
        Levels::None => (route.handler)(call).await,
        Levels::Edges => with_level_of_edges(route, call).await,
        Levels::Log => with_level_of_log(route, call).await,
    }
}

/// Returns edge states with the requested consistency, and reports the actual one. `Consistency:
/// local` returns the observations of this replica, which are enough for front doors.
async fn with_level_of_edges(route: &Route, call: Call<'_>) -> Result<Answer, Refusal> {
    let (store, begun) = (call.context.store(DataClass::Health), call.begun);
    let level = Level::read(call.request.headers(), store.mode())?;
    let barrier = match level {
        Level::Read(ReadLevel::Local) => Ok(unconfirmed(store)),
        Level::Read(level) => store.barrier(level).await,
        Level::Committed | Level::Durable(_) => Ok(changed(store)), // not valid for reads
    };
    let field =
        |barrier: &Barrier| level.field(barrier, sys::now().saturating_duration_since(begun));
    let barrier =
        barrier.map_err(|error| denied(error).with(levels::FIELD, field(&baseless(store))))?;
    let mut answer = (route.handler)(call).await?;
    answer.headers_mut().insert(levels::FIELD, field(&barrier));
    Ok(answer)
}

/// Reads or changes the log with the requested consistency, and reports the actual one.
async fn with_level_of_log(route: &Route, mut call: Call<'_>) -> Result<Answer, Refusal> {
    let (context, begun) = (call.context, call.begun);
    let store = context.store(route.data.class(context.config.consistency));
    let (fields, mode) = (call.request.headers(), store.mode());
    let reads = route.endpoint.method == "GET";
    let level = if reads { Level::read(fields, mode)? } else { Level::write(fields, mode)? };
    call.level = level;
    let barrier = match level {
        Level::Read(level) => store.barrier(level).await.map(Some),
        Level::Committed | Level::Durable(_) => Ok(None),
    };
    let (outcome, barrier) = match barrier {
        Ok(barrier) => ((route.handler)(call).await, barrier),
        Err(error) => (Err(denied(error)), Some(baseless(store))),
    };
    let barrier = barrier.unwrap_or_else(|| match &outcome {
        Err(refusal) if refusal.code().status() >= 500 => baseless(store),
        Ok(_) | Err(_) => changed(store),
    });
    let field = level.field(&barrier, sys::now().saturating_duration_since(begun));
    match outcome {
        Ok(mut answer) => {
            answer.headers_mut().insert(levels::FIELD, field);
            Ok(answer)
        }
        Err(refusal) => Err(refusal.with(levels::FIELD, field)),
    }
}
