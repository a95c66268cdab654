//! `/v1/targets`: the nodes of the cluster, for Prometheus.
//!
//! # Invariants
//! - It needs no quorum, since monitoring matters most without one.
//! - All replicas give a node the same labels, or Prometheus would scrape it twice. So replicas
//!   have no `region`: they do not know each other's.

use std::collections::BTreeMap;

use http::StatusCode;
use meridian_config::control::consistency::DataClass;
use meridian_config::units::{NodeName, Region};
use meridian_control_node::response::{ApiResponse, json};
use meridian_control_node::sys;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::endpoint::Endpoint;
use meridian_control_wire::join::{JoinRole, ScrapeTarget};

use crate::api::admin::joins::{leader_route, list_replicas};
use crate::api::route::{Route, ServedBy};
use crate::context::Context;
use crate::joins::roster::Roster;

pub(in crate::api) const LIST: Route = Route {
    served_by: ServedBy::Any,
    ..leader_route(
        Endpoint::get("/v1/targets", "Lists all nodes for Prometheus's HTTP service discovery")
            .returns::<Vec<ScrapeTarget>>(),
        "targets",
        |call| Box::pin(list_targets(call.context)),
    )
};

async fn list_targets(context: &Context) -> Result<ApiResponse, ApiError> {
    let mut targets = BTreeMap::new();
    let mut add = |name: &NodeName, role: JoinRole, region: Option<&Region>, address, is_https| {
        let scheme = if is_https { "https" } else { "http" };
        let labels = [("instance", name.as_str()), ("role", role.as_str()), ("__scheme__", scheme)];
        let labels = labels.into_iter().chain(region.map(|region| ("region", region.as_str())));
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        targets
            .insert((role.as_str(), name.clone()), ScrapeTarget { targets: vec![address], labels });
    };
    let config = &context.config;
    let has_tls = config.identity.is_some();
    add(&config.name, JoinRole::Control, None, config.listen.to_string(), has_tls);
    // A replica that restarts without a quorum only has the list that it saved.
    let mut replicas = config.peers.clone();
    replicas.retain(|name, _| config.replicas.contains(name));
    for (name, address) in list_replicas(context).unwrap_or(replicas) {
        add(&name, JoinRole::Control, None, address.to_string(), has_tls);
    }
    // A joined edge stays listed after it has deregistered, so that an alert fires.
    if let Some(joins) = &context.joins {
        let roster: Roster = joins.read(context.store(DataClass::Config)).await?;
        for (name, node) in &roster.nodes {
            if let Some(admin) = &node.admin {
                add(name, node.role, Some(&node.region), admin.to_string(), true);
            }
        }
    }
    let edges = context.registry.table().edges(sys::now());
    for edge in edges {
        let address = edge.admin.authority().to_owned();
        add(&edge.name, JoinRole::Edge, Some(&edge.region), address, edge.admin.is_https());
    }
    Ok(json(StatusCode::OK, &Vec::from_iter(targets.into_values())))
}
