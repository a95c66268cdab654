//! Measures the cost of consistency at this replica, and serves it at `GET /v1/pacelc`.

use std::time::Instant;

use http::{HeaderMap, HeaderName, Method, Request, StatusCode};
use meridian_config::control::consistency::Engine;
use meridian_control_node::response::{ApiResponse, json};
use meridian_control_node::sys;
use meridian_control_wire::pacelc::{Condition, ConsistencyCosts};

use crate::api::consistency;
use crate::api::forward::FORWARDED;
use crate::context::Context;
use crate::metrics::pacelc::{CostKey, Sample, engine_label, parse_header, parse_level};

/// Marks requests from the console, which displays these statistics and must not affect them.
const UNCOUNTED: HeaderName = HeaderName::from_static(meridian_control_wire::uncounted::UNCOUNTED);

pub(super) fn is_from_console<B>(request: &Request<B>) -> bool {
    request.headers().contains_key(UNCOUNTED)
}

/// The properties of a request under which its cost is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Measurement {
    operation: &'static str,
    engine: &'static str,
    /// The level to record if the response has none, because no replica was reached.
    level: &'static str,
}

impl Measurement {
    /// Starts a measurement for `request` to `resource`. `waits`: the request also waits for edges,
    /// and is recorded as a separate operation.
    ///
    /// Returns `None` if the consistency of the request cannot be chosen, the console sent it, or
    /// another replica forwarded it and measures it there.
    pub(super) fn for_request<B>(
        context: &Context,
        resource: &'static str,
        request: &Request<B>,
        waits: bool,
    ) -> Option<Self> {
        if request.headers().contains_key(FORWARDED) || is_from_console(request) {
            return None;
        }
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let classes = context.config.consistency;
        let (operation, class) = match (resource, is_read) {
            ("purges", false) if waits => ("purge until at edges", classes.purges),
            ("purges", false) => ("purge", classes.purges),
            ("purges" | "purge", true) => ("read purges", classes.purges),
            ("config", true) => ("read config", classes.config),
            ("config", false) => ("write config", classes.config),
            ("edges" | "regions" | "steer", true) => ("read edges", classes.health),
            _ => return None,
        };
        let level = requested_level(request.headers()).unwrap_or(match (class, is_read) {
            (Engine::Cp, true) => "linearizable",
            (Engine::Cp, false) => "committed",
            (Engine::Ap, _) => "one",
        });
        Some(Self { operation, engine: engine_label(class), level })
    }

    /// Records the response to a request that started at `started_at`.
    pub(super) fn record_response(
        self,
        context: &Context,
        response: &ApiResponse,
        started_at: Instant,
    ) {
        let status = response.status();
        if status.is_client_error() || status == StatusCode::NOT_IMPLEMENTED {
            return; // these errors do not depend on replication
        }
        let header =
            response.headers().get(consistency::LEVEL_HEADER).and_then(|value| value.to_str().ok());
        let (level, staleness) = header.and_then(parse_header).unwrap_or((self.level, None));
        let now = sys::now();
        let condition = current_condition(context, now);
        let Self { operation, engine, .. } = self;
        let case = CostKey { operation, level, engine, condition };
        let failed = status.is_server_error();
        let latency = now.saturating_duration_since(started_at);
        let staleness = staleness.filter(|_| !failed);
        let sample = Sample { latency, staleness, failed };
        context.metrics.costs.observe(&case, sample);
        context.pacelc.record(case, sample);
    }
}

/// The consistency level that a request asks for, if it is valid.
fn requested_level(headers: &HeaderMap) -> Option<&'static str> {
    parse_level(headers.get("consistency")?.to_str().ok()?.trim())
}

fn current_condition(context: &Context, now: Instant) -> Condition {
    if context.registry.table().has_all_reports(now) {
        Condition::Healthy
    } else {
        Condition::Partitioned
    }
}

/// `GET /v1/pacelc`.
pub(super) fn get_costs(context: &Context) -> ApiResponse {
    let condition = current_condition(context, sys::now());
    let replica = context.config.name.clone();
    let rows = context.pacelc.cost_rows();
    json(StatusCode::OK, &ConsistencyCosts { replica, condition, rows })
}
