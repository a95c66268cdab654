//! `/v1/nodes`, `/v1/replicas`, `/v1/edges/{id}/intent`: lists, drains and removes single nodes.

use std::collections::BTreeMap;
use std::future::ready;

use http::StatusCode;
use meridian_config::control::consistency::DataClass;
use meridian_config::shared::Scope;
use meridian_config::units::NodeName;
use meridian_control_node::response::{ApiResponse, empty, json};
use meridian_control_node::sys;
use meridian_control_replication::command::{Condition, RegisterChange};
use meridian_control_replication::raft::engine::Replication;
use meridian_control_replication::store::{OperationError, ReadLevel};
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::endpoint::Endpoint;
use meridian_control_wire::join::{JoinRole, NodeView, Nodes, Replicas};
use meridian_control_wire::members::MemberChange;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::{EdgeState, EdgeView, Intent, IntentRequest};
use serde_json::Value;

use crate::api::admin::joins::{OPERATE, format_time, leader_route, list_replicas, require_joins};
use crate::api::admin::membership_error;
use crate::api::consistency::store_error;
use crate::api::input::read_json;
use crate::api::route::{Call, Route};
use crate::context::Context;
use crate::joins::ROSTER;

/// Key prefix of the registers that mark drained edges. They outlive a registration, so an edge
/// stays drained after a restart.
const DRAINED: &str = "drained-edge/";

pub(in crate::api) const LIST: Route = leader_route(
    Endpoint::get("/v1/nodes", "Lists the nodes and the open invitations")
        .access(OPERATE)
        .returns::<Nodes>(),
    "nodes",
    |call| Box::pin(list_nodes(call)),
);

pub(in crate::api) const REMOVE: Route = leader_route(
    Endpoint::change(
        "DELETE",
        "/v1/nodes/{name}",
        OPERATE,
        "Removes a replica, a joined node or an invitation",
    )
    .statuses(&[204]),
    "node",
    |call| Box::pin(remove_node(call)),
);

pub(in crate::api) const REPLICAS: Route = leader_route(
    Endpoint::get("/v1/replicas", "Lists the addresses of the replicas").returns::<Replicas>(),
    "replicas",
    |call| Box::pin(ready(send_replicas(call.context))),
);

pub(in crate::api) const DRAIN: Route = leader_route(
    Endpoint::change("PUT", "/v1/edges/{id}/intent", OPERATE, "Drains or undrains one edge")
        .takes::<IntentRequest>()
        .statuses(&[204]),
    "edge_intent",
    |call| Box::pin(set_intent(call)),
);

/// The registered edges, with per-edge drains applied.
pub(in crate::api) fn list_edges(context: &Context) -> Vec<EdgeView> {
    let mut edges = context.registry.table().edges(sys::now());
    for (key, _) in context.store(DataClass::Config).registers(DRAINED) {
        let name = key.strip_prefix(DRAINED);
        if let Some(edge) = edges.iter_mut().find(|edge| Some(edge.name.as_str()) == name) {
            edge.intent = Intent::Drained;
        }
    }
    edges
}

fn unknown_node_error(name: &str) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("{name} is unknown: see `meridian node list`"))
}

fn send_replicas(context: &Context) -> Result<ApiResponse, ApiError> {
    Ok(json(StatusCode::OK, &Replicas { replicas: list_replicas(context)? }))
}

async fn list_nodes(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    context.tokens.authorize(request.headers(), Scope::Operate)?;
    let mut nodes: BTreeMap<NodeName, NodeView> = BTreeMap::new();
    let mut add = |name: NodeName, role, state: &str, expires: Option<u64>| {
        let expires = expires.map(format_time).or_else(|| nodes.remove(&name)?.expires);
        nodes.insert(name.clone(), NodeView { name, role, state: state.to_owned(), expires });
    };
    if let Some(joins) = &context.joins {
        let store = context.store(DataClass::Config);
        store.barrier(ReadLevel::Linearizable).await.map_err(store_error)?;
        let roster = joins.decode(store.register(ROSTER).await.map_err(store_error)?.as_deref())?;
        for (id, invitation) in roster.invitations {
            add(id, invitation.role, "invited", Some(invitation.expires));
        }
        for (name, node) in roster.nodes {
            add(name, node.role, "joined", node.expires());
        }
    }
    add(context.config.name.clone(), JoinRole::Control, "leader", None);
    for peer in context.replication_view().into_iter().flat_map(|view| view.peers) {
        let state = if peer.reachable == Some(false) { "unreachable" } else { peer.role };
        add(peer.name, JoinRole::Control, state, None);
    }
    for edge in list_edges(context) {
        let state = if edge.intent == Intent::Drained { "drained" } else { edge.state.as_str() };
        add(edge.name, JoinRole::Edge, state, None);
    }
    Ok(json(StatusCode::OK, &Nodes { nodes: nodes.into_values().collect() }))
}

async fn set_intent(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name, request, .. } = call;
    let by = context.tokens.authorize(request.headers(), Scope::Operate)?;
    if context.ap_store(DataClass::Config).is_some() {
        let detail = "draining one edge needs consistency.config = \"cp\": drain its region";
        return Err(ApiError::new(ErrorCode::NotOffered, detail));
    }
    let IntentRequest { state } = read_json(context, request).await?;
    if !write_intent(context, name, state, &by).await? {
        return Err(unknown_node_error(name));
    }
    tracing::info!(token = by, edge = name, intent = state.as_str(), "edge intent set");
    Ok(empty(StatusCode::NO_CONTENT))
}

/// Drains or undrains `edge`. Returns `false`, and changes nothing, if the edge is neither
/// registered nor drained.
async fn write_intent(
    context: &Context,
    edge: &str,
    intent: Intent,
    by: &str,
) -> Result<bool, ApiError> {
    let store = context.store(DataClass::Config);
    let key = format!("{DRAINED}{edge}");
    store.barrier(ReadLevel::Linearizable).await.map_err(store_error)?;
    let is_drained = store.register(&key).await.map_err(store_error)?.is_some();
    let is_known = is_drained || context.registry.table().member(edge).is_some();
    if is_known && is_drained != (intent == Intent::Drained) {
        let value = (!is_drained).then_some(Value::Bool(true));
        store
            .change_register(RegisterChange {
                key,
                value,
                condition: Condition::Any,
                by: by.to_owned(),
            })
            .await
            .map_err(store_error)?;
    }
    Ok(is_known)
}

async fn remove_node(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name, request, .. } = call;
    let by = context.tokens.authorize(request.headers(), Scope::Operate)?;
    let joins = require_joins(context)?;
    let name: NodeName = name.parse().map_err(|_rule: String| unknown_node_error(name))?;
    let edge = list_edges(context).into_iter().find(|edge| edge.name == name);
    let raft = context
        .raft
        .as_deref()
        .filter(|raft| raft.members().iter().any(|member| member.name == name));
    if let Some(raft) = raft {
        prepare_removal(raft, &name).await?;
    }
    // Update the roster first, or the leader would add the replica again.
    let was_listed = joins
        .update(context.store(DataClass::Config), &by, |roster| Ok(roster.remove(name.as_str())))
        .await?;
    if let Some(raft) = raft {
        let changed = raft.change_members(
            MemberChange::Remove(name.clone()),
            context.config.limits.call_timeout.get(),
        );
        changed
            .await
            .ok_or_else(|| store_error(OperationError::Unknown))?
            .map_err(|error| membership_error(&error))?;
    } else if edge.is_some_and(|edge| edge.state == EdgeState::Healthy) {
        // A running edge would register again immediately, so drain it instead.
        write_intent(context, name.as_str(), Intent::Drained, &by).await?;
    } else if write_intent(context, name.as_str(), Intent::Active, &by).await? {
        context
            .registry
            .remove_edge(context.store(DataClass::Health), name.clone())
            .await
            .map_err(store_error)?;
    } else if !was_listed {
        return Err(unknown_node_error(name.as_str()));
    }
    tracing::info!(token = by, node = %name, "node removed");
    Ok(empty(StatusCode::NO_CONTENT))
}

/// Rejects a removal that would leave no majority. If the leader itself is removed, it transfers
/// the leadership first, and the client retries.
async fn prepare_removal(raft: &Replication, name: &NodeName) -> Result<(), ApiError> {
    let view = raft.view();
    let voters = || view.peers.iter().filter(|peer| peer.name != *name && peer.role != "learner");
    let reachable: Vec<_> = voters().filter(|peer| peer.reachable == Some(true)).collect();
    let Some(successor) = reachable.first().filter(|_| reachable.len() * 2 > voters().count())
    else {
        let detail = format!("without {name}, no majority of the replicas would be reachable");
        // A new leader has not reached all others yet, so the client may retry.
        let code =
            if voters().count() == 0 { ErrorCode::InvalidValue } else { ErrorCode::NotReady };
        return Err(ApiError::new(code, detail));
    };
    if view.leader.as_ref() != Some(name) {
        return Ok(());
    }
    raft.transfer_leadership(&successor.name).await.map_err(|error| membership_error(&error))?;
    Err(store_error(OperationError::NotLeader))
}
