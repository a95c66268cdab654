//! `/v1/admin/...`: membership and leadership; `/v1/reload`: the configuration file;
//! `/v1/upgrade`: the binary; `/raft/...`: calls between replicas.

pub(super) mod backup;
pub(super) mod certificates;
pub(super) mod joins;
pub(super) mod nodes;
pub(super) mod targets;

use std::sync::Arc;

use http::{HeaderMap, StatusCode};
use meridian_config::shared::Scope;
use meridian_control_node::reload::{self, ReloadError};
use meridian_control_node::response::{ApiResponse, json};
use meridian_control_node::upgrade;
use meridian_control_replication::raft::engine::Replication;
use meridian_control_replication::raft::members::MembershipError;
use meridian_control_replication::raft::rpc::Rpc;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::members::{MemberChange, Members, TransferLeader};
use meridian_control_wire::problem::ErrorCode;

use crate::api::input::read_json;
use crate::api::route::Call;
use crate::context::Context;

fn require_raft(context: &Context) -> Result<&Replication, ApiError> {
    context.raft.as_deref().ok_or_else(|| {
        let detail = if context.is_standalone() {
            "this replica is the only one, so there is no cluster"
        } else {
            "these replicas do not use the raft engine: use the tools of their engine instead"
        };
        ApiError::new(ErrorCode::NotOffered, detail)
    })
}

/// `POST /raft/{rpc}`.
pub(super) async fn handle_raft_rpc(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name, request, client_ip, .. } = call;
    let unknown = || ApiError::new(ErrorCode::NotFound, format!("no endpoint at /raft/{name}"));
    let rpc = Rpc::from_path_segment(name).ok_or_else(unknown)?;
    require_raft(context)?.listener().handle_rpc(rpc, request, client_ip).await
}

/// `GET /v1/admin/members`.
pub(super) fn list_members(
    context: &Context,
    headers: &HeaderMap,
) -> Result<ApiResponse, ApiError> {
    context.tokens.authorize(headers, Scope::Operate)?;
    Ok(json(StatusCode::OK, &Members { members: require_raft(context)?.members() }))
}

/// `POST /v1/reload`.
pub(super) async fn reload_config(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let by = call.context.tokens.authorize(call.request.headers(), Scope::Operate)?;
    let reloaded = match call.context.reloads.get() {
        Some(reloads) => Arc::clone(reloads).reload_async(by).await,
        None => Err(ReloadError::NoFile),
    };
    Ok(reload::build_reload_response(reloaded))
}

/// `POST /v1/upgrade`.
pub(super) async fn upgrade_binary(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let by = call.context.tokens.authorize(call.request.headers(), Scope::Operate)?;
    Ok(upgrade::handle_upgrade(by).await)
}

/// `POST /v1/admin/members`: 200 when the change is complete, 202 while it continues.
pub(super) async fn change_members(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    let token = context.tokens.authorize(request.headers(), Scope::Operate)?;
    let replication = require_raft(context)?;
    let change: MemberChange = read_json(context, request).await?;
    tracing::info!(token, ?change, "changing the members");
    // Shorter than the call timeout, so that the client gets this more specific response.
    let timeout = context.config.limits.call_timeout.get().mul_f64(0.8);
    let status = match replication.change_members(change, timeout).await {
        Some(Ok(())) => StatusCode::OK,
        Some(Err(error)) => return Err(membership_error(&error)),
        None => StatusCode::ACCEPTED,
    };
    Ok(json(status, &Members { members: replication.members() }))
}

fn membership_error(error: &MembershipError) -> ApiError {
    let code = match error {
        MembershipError::NotMember(_) => ErrorCode::NotFound,
        MembershipError::NoAddress(_)
        | MembershipError::AlreadyMember(_)
        | MembershipError::DiskIntact(_) => ErrorCode::BadRequest,
        MembershipError::InOtherCluster(_) | MembershipError::OlderVersion(_) => {
            ErrorCode::BadRequest
        }
        MembershipError::Unreachable(_) => ErrorCode::UpstreamUnreachable,
        MembershipError::NoMajority(_) => ErrorCode::NotReady,
        MembershipError::LastVoter(_) => ErrorCode::InvalidValue,
        MembershipError::InProgress => ErrorCode::Overloaded,
        MembershipError::NotLeader => ErrorCode::NoQuorum,
        MembershipError::Failed(_) => ErrorCode::OutcomeUnknown,
    };
    ApiError::new(code, error.to_string())
}

/// `POST /v1/admin/transfer-leader`: 202, since the other replica must win an election first.
pub(super) async fn transfer_leader(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    let token = context.tokens.authorize(request.headers(), Scope::Operate)?;
    let replication = require_raft(context)?;
    let TransferLeader { to } = read_json(context, request).await?;
    tracing::info!(token, %to, "transferring the leadership");
    replication.transfer_leadership(&to).await.map_err(|error| membership_error(&error))?;
    Ok(json(StatusCode::ACCEPTED, &Members { members: replication.members() }))
}

/// `POST /v1/admin/snapshot`: 202, since the snapshot is written in the background.
pub(super) async fn trigger_snapshot(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    let token = context.tokens.authorize(request.headers(), Scope::Operate)?;
    let replication = require_raft(context)?;
    tracing::info!(token, "snapshot requested");
    replication.trigger_snapshot().await.map_err(|error| membership_error(&error))?;
    Ok(json(StatusCode::ACCEPTED, &Members { members: replication.members() }))
}
