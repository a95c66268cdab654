//! `/v1/nodes`, `/v1/replicas`, `/v1/edges/{id}/intent`: lists, drains and removes single nodes.

use std::collections::BTreeMap;
use std::future::ready;

use http::StatusCode;
use meridian_config::control::consistency::DataClass;
use meridian_config::shared::Scope;
use meridian_config::units::NodeName;
use meridian_control_node::identity::Revocations;
use meridian_control_node::response::{ApiResponse, empty, json};
use meridian_control_node::sys;
use meridian_control_replication::raft::engine::Replication;
use meridian_control_replication::store::{OperationError, ReadLevel};
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::endpoint::{Endpoint, Parameter};
use meridian_control_wire::join::{
    DRAINED_PREFIX, JoinRole, MEMBERSHIP_WAIT, NodeView, Nodes, Replicas,
};
use meridian_control_wire::members::MemberChange;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::{EdgeState, EdgeView, Intent, IntentRequest};
use serde_json::json;
use tokio::time::timeout;

use crate::api::admin::joins::{OPERATE, format_time, leader_route, list_replicas, write_intent};
use crate::api::admin::membership_error;
use crate::api::consistency::store_error;
use crate::api::input::{query_param, read_json};
use crate::api::route::{Call, Route};
use crate::api::status::problems::is_unlisted_node;
use crate::context::Context;
use crate::joins::directory::hash_hex;
use crate::joins::roster::{Roster, revoke};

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
        "Removes a node or an invitation, and revokes a joined edge or front door",
    )
    .statuses(&[204]),
    "node",
    |call| Box::pin(remove_node(call)),
);

pub(in crate::api) const REPLICAS: Route = leader_route(
    Endpoint::get("/v1/replicas", "Lists the addresses of the replicas")
        .parameters(&[Parameter::query(
            "wait",
            "Waits up to 30 s for another `version` than this, and adds the removed nodes",
        )])
        .returns::<Replicas>(),
    "replicas",
    |call| Box::pin(ready(send_replicas(call.context, call.request.uri().query()))),
);

pub(in crate::api) const DRAIN: Route = leader_route(
    Endpoint::change("PUT", "/v1/edges/{id}/intent", OPERATE, "Drains or undrains one edge")
        .takes::<IntentRequest>()
        .statuses(&[204]),
    "edge_intent",
    |call| Box::pin(set_intent(call)),
);

/// Whether a running edge should get no clients: it is drained, or only others reach its origin.
pub(in crate::api) async fn is_withdrawn(context: &Context, edge: &str) -> bool {
    let drain = format!("{DRAINED_PREFIX}{edge}");
    let drain = context.store(DataClass::Config).register(&drain).await;
    matches!(drain, Ok(Some(_))) || context.registry.table().is_withdrawn(edge)
}

/// The registered edges, with per-edge drains applied.
pub(in crate::api) fn list_edges(context: &Context) -> Vec<EdgeView> {
    let mut edges = context.registry.table().edges(sys::now());
    for (key, _) in context.store(DataClass::Config).registers(DRAINED_PREFIX) {
        let name = key.strip_prefix(DRAINED_PREFIX);
        if let Some(edge) = edges.iter_mut().find(|edge| Some(edge.name.as_str()) == name) {
            edge.intent = Intent::Drained;
        }
    }
    edges
}

fn unknown_node_error(name: &str) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("{name} is unknown: see `meridian node list`"))
}

fn compute_version(membership: &Replicas) -> String {
    let content = json!([membership.replicas, membership.revoked]);
    hash_hex(content.to_string().as_bytes()).chars().take(16).collect()
}

/// Holds `GET /v1/replicas?wait=VERSION` until this replica knows another version, so that idle
/// nodes need not poll. The leader responds afterwards, since this replica may be cut off.
pub(in crate::api) async fn wait_for_membership(context: &Context, query: Option<&str>) {
    let (Some(joins), Some(Ok(known))) = (&context.joins, query_param(query, "wait")) else {
        return;
    };
    let mut membership = joins.membership.subscribe();
    let changed = async { drop(membership.wait_for(|now| compute_version(now) != known).await) };
    joins.stopping.run_until_cancelled(timeout(MEMBERSHIP_WAIT, changed)).await;
}

fn send_replicas(context: &Context, query: Option<&str>) -> Result<ApiResponse, ApiError> {
    let mut listed = Replicas { replicas: list_replicas(context)?, ..Replicas::default() };
    // Only nodes that watch the list need the revocations.
    if let Some(joins) = context.joins.as_ref().filter(|_| query_param(query, "wait").is_some()) {
        listed.revoked.clone_from(&joins.membership.borrow().revoked);
        listed.version = compute_version(&listed);
    }
    Ok(json(StatusCode::OK, &listed))
}

async fn list_nodes(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    context.tokens.authorize(request.headers(), Scope::Operate)?;
    let mut roster = Roster::default();
    if let Some(joins) = &context.joins {
        let store = context.store(DataClass::Config);
        store.barrier(ReadLevel::Linearizable).await.map_err(store_error)?;
        roster = joins.read(store).await?;
    }
    let mut nodes: BTreeMap<NodeName, NodeView> = BTreeMap::new();
    let mut add = |name: NodeName, role, state: &str| {
        let node = roster.nodes.get(&name);
        let invited_until = roster.invitations.get(&name).map(|invitation| invitation.expires);
        let expires = invited_until.or_else(|| node?.expires()).map(format_time);
        let joined = node.map(|node| format_time(node.joined));
        let is_expired = node.is_some_and(|node| node.is_expired(sys::wall().as_secs()));
        let state = if is_expired { "expired" } else { state }.to_owned();
        nodes.insert(name.clone(), NodeView { name, role, state, expires, joined });
    };
    for (id, invitation) in &roster.invitations {
        add(id.clone(), invitation.role, "invited");
    }
    for (name, node) in &roster.nodes {
        add(name.clone(), node.role, "joined");
    }
    add(context.config.name.clone(), JoinRole::Control, "leader");
    for peer in context.replication_view().into_iter().flat_map(|view| view.peers) {
        let state = if peer.reachable == Some(false) { "unreachable" } else { peer.role };
        add(peer.name, JoinRole::Control, state);
    }
    for edge in list_edges(context) {
        let state = if edge.intent == Intent::Drained { "drained" } else { edge.state.as_str() };
        add(edge.name, JoinRole::Edge, state);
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

async fn remove_node(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name, request, .. } = call;
    let by = context.tokens.authorize(request.headers(), Scope::Operate)?;
    let name: NodeName = name.parse().map_err(|_rule: String| unknown_node_error(name))?;
    let Some(joins) = &context.joins else {
        return remove_configured_node(context, &name, &by).await;
    };
    let store = context.store(DataClass::Config);
    store.barrier(ReadLevel::Linearizable).await.map_err(store_error)?;
    let joined = joins.read::<Roster>(store).await?.nodes.remove(&name);
    let is_registered = context.registry.table().member(name.as_str()).is_some();
    let is_unlisted = is_unlisted_node(context, &name);
    let raft = context
        .raft
        .as_deref()
        .filter(|raft| raft.members().iter().any(|member| member.name == name));
    if let Some(raft) = raft {
        prepare_removal(raft, &name).await?;
    }
    // A replica has the CA's key, so revoking its certificate would achieve nothing.
    if is_registered
        || is_unlisted
        || joined.as_ref().is_some_and(|node| node.role != JoinRole::Control)
    {
        // Revoke first, or a running edge would register again.
        let until = sys::wall().as_secs().max(joined.map_or(0, |node| node.issued));
        joins.update(store, &by, |revoked: &mut Revocations| revoke(revoked, &name, until)).await?;
        joins.load_revocations(store, &context.identity).await?;
    }
    // Update the roster first, or the leader would add the replica again.
    let was_listed =
        joins.update(store, &by, |roster: &mut Roster| Ok(roster.remove(name.as_str()))).await?;
    if let Some(raft) = raft {
        let changed = raft.change_members(
            MemberChange::Remove(name.clone()),
            context.config.limits.call_timeout.get(),
        );
        changed
            .await
            .ok_or_else(|| store_error(OperationError::Unknown))?
            .map_err(|error| membership_error(&error))?;
    } else {
        let was_known = forget_edge(context, &name, &by).await?;
        if !was_listed && !was_known && !is_unlisted {
            return Err(unknown_node_error(name.as_str()));
        }
    }
    tracing::info!(token = by, node = %name, "node removed");
    Ok(empty(StatusCode::NO_CONTENT))
}

/// Removes an edge from a cluster without `[join]`. That cannot revoke it, so it must have stopped.
async fn remove_configured_node(
    context: &Context,
    name: &NodeName,
    by: &str,
) -> Result<ApiResponse, ApiError> {
    let peers = context.replication_view().map(|view| view.peers).unwrap_or_default();
    if *name == context.config.name || peers.iter().any(|peer| peer.name == *name) {
        let detail = format!(
            "{name} is a replica of a cluster that is not from `meridian init`: \
             see `meridian help operate/control-plane`"
        );
        return Err(ApiError::new(ErrorCode::NotOffered, detail));
    }
    let is_running = |edge: &EdgeView| edge.name == *name && edge.state == EdgeState::Healthy;
    if list_edges(context).iter().any(is_running) {
        let detail = format!("{name} is running, and would register again: stop it first");
        return Err(ApiError::new(ErrorCode::InvalidValue, detail));
    }
    if !forget_edge(context, name, by).await? {
        return Err(unknown_node_error(name.as_str()));
    }
    tracing::info!(token = by, node = %name, "node removed");
    Ok(empty(StatusCode::NO_CONTENT))
}

/// Ends the registration and the drain of an edge. Returns whether it had either.
async fn forget_edge(context: &Context, name: &NodeName, by: &str) -> Result<bool, ApiError> {
    // Deregister before the drain ends, or front doors would use the edge meanwhile.
    let removed = context.registry.remove_edge(context.store(DataClass::Health), name.clone());
    let was_registered = removed.await.map_err(store_error)?.is_some();
    let was_drained = write_intent(context, name.as_str(), Intent::Active, by).await?;
    Ok(was_registered || was_drained)
}

/// Rejects a removal that would leave no majority. If the leader itself is removed, it transfers
/// the leadership first, and the client retries.
async fn prepare_removal(raft: &Replication, name: &NodeName) -> Result<(), ApiError> {
    let successor = raft.check_removal(name).await.map_err(|error| membership_error(&error))?;
    if raft.view().leader.as_ref() != Some(name) {
        return Ok(());
    }
    raft.transfer_leadership(&successor).await.map_err(|error| membership_error(&error))?;
    Err(store_error(OperationError::NotLeader))
}
