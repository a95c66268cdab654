//! `GET /v1/steer?from=LABEL|lat,lon|ip[&url=U]`: the edge for a client at that place, with the
//! reasons.
//!
//! Front doors use the same code, but also consider recent loads, which are not known here.
//!
//! # Invariants
//! - Visitors do not depend on a quorum: without a `Consistency` header, the replica answers from
//!   its own state.

use std::time::Duration;

use http::StatusCode;
use meridian_config::control::consistency::DataClass;
use meridian_control_node::response::{ApiResponse, json};
use meridian_control_node::sys;
use meridian_control_replication::store::{Barrier, ReadLevel};
use meridian_control_steering::api_error::ApiError;
use meridian_control_steering::client_location::{ParsedLocation, parse_location};
use meridian_control_steering::nearest_edge::{EdgeMap, LocalHealth};
use meridian_control_wire::frame::Mode;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::steering::{ChosenEdge, Steering};
use meridian_edge_url::key_targets::KeyTargets;

use crate::api::admin::nodes::list_edges;
use crate::api::consistency::{LEVEL_HEADER, Level, empty_barrier, local_barrier, store_error};
use crate::api::input::query_param;
use crate::api::route::Call;
use crate::context::Context;

/// Max wait for current query policies, after which the last ones are used.
const POLICY_WAIT: Duration = Duration::from_millis(250);

/// Responds with the requested consistency, and reports the actual one.
pub(super) async fn get_steering(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, started_at, .. } = call;
    let store = context.store(DataClass::Health);
    let headers = request.headers();
    let query = request.uri().query().map(str::to_owned);
    let level = match store.mode() {
        Mode::Cp if !headers.contains_key("consistency") => Level::Read(ReadLevel::Local),
        mode => Level::for_read(headers, mode)?,
    };
    let barrier = match level {
        Level::Read(level) if level != ReadLevel::Local => store.barrier(level).await,
        _ => {
            if !store.has_recovered() {
                // Right after a restart, this replica's list of edges may be incomplete. If there
                // is no quorum to catch up with, use the list anyway.
                drop(store.catch_up().await);
            }
            Ok(local_barrier(store))
        }
    };
    let header = |barrier: &Barrier| {
        level.header_value(barrier, sys::now().saturating_duration_since(started_at))
    };
    let barrier = barrier.map_err(|error| {
        store_error(error).with_header(LEVEL_HEADER, header(&empty_barrier(store)))
    })?;
    let mut response = rank_edges(context, query.as_deref()).await?;
    response.headers_mut().insert(LEVEL_HEADER, header(&barrier));
    Ok(response)
}

/// Returns the ranking; `edge` is `null` if no edge is usable.
async fn rank_edges(context: &Context, query: Option<&str>) -> Result<ApiResponse, ApiError> {
    let rule = "must be a label such as fra, lat,lon such as 50.03,8.57, or an IP address";
    let from = query_param(query, "from").ok_or_else(|| {
        ApiError::new(ErrorCode::BadRequest, format!("the parameter from is missing: it {rule}"))
    })??;
    let url = query_param(query, "url").transpose()?;
    let target = format_key_target(context, url.as_deref().unwrap_or("/")).await;
    let steering = context.steering.load();
    let health = LocalHealth { full_at: steering.full_at, ..LocalHealth::default() };
    let map = EdgeMap::new(&list_edges(context), &health);
    let client = match parse_location(&from, &steering.prefixes, |region| map.locate(region)) {
        ParsedLocation::Found(client) => client,
        ParsedLocation::UnknownAddress(address) => {
            let detail = format!("no [[prefix]] of this replica covers {address}");
            return Err(ApiError::new(ErrorCode::NotFound, detail));
        }
        ParsedLocation::Invalid => {
            let detail = format!("from = {from:?}: {rule}");
            return Err(ApiError::new(ErrorCode::BadRequest, detail));
        }
    };
    let ranking = map.ranking(&client, &target);
    let edge = ranking.iter().find(|ranked| ranked.usable).map(|ranked| ChosenEdge {
        name: ranked.edge.clone(),
        url: ranked.url.clone(),
        region: ranked.region.clone(),
    });
    let location = client.location;
    Ok(json(StatusCode::OK, &Steering { from, location, edge, ranking }))
}

/// The path and query of a URL or a path as in its cache key: front doors hash these.
async fn format_key_target(context: &Context, url: &str) -> String {
    let policies = if url.contains('?') { context.policies.read(POLICY_WAIT).await } else { None };
    let unknown = KeyTargets::default();
    policies.as_ref().map_or(&unknown, |policies| &policies.targets).format_url(None, url)
}
