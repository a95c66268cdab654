//! `/v1/admin/...`: membership and leadership; `/v1/reload`: the configuration file; `/raft/...`: calls between replicas.

pub(super) mod joins;
pub(super) mod nodes;

use std::sync::Arc;

use http::{HeaderMap, StatusCode};
use meridian_config::shared::Scope;
use meridian_control_front::refusal::Refusal;
use meridian_control_node::reload::{self, ReloadError};
use meridian_control_node::response::{Answer, json};
use meridian_control_wire::members::{MemberChange, Members, TransferLeader};
use meridian_control_wire::problem::ErrorCode;

use crate::api::input::body_of;
use crate::api::route::Call;
use crate::context::Context;
use crate::replication::raft::engine::Replication;
use crate::replication::raft::members::Unchanged;
use crate::replication::raft::rpc::Rpc;

fn replication(context: &Context) -> Result<&Replication, Refusal> {
    context.raft.as_deref().ok_or_else(|| {
        let detail = if context.is_alone() {
            "this replica is the only one, so there is no cluster"
        } else {
            "these replicas do not use the raft engine: use the tools of their engine instead"
        };
        Refusal::new(ErrorCode::NotOffered, detail)
    })
}

/// `POST /raft/{rpc}`.
pub(super) async fn agree(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name, request, from, .. } = call;
    let unknown = || Refusal::new(ErrorCode::NotFound, format!("no endpoint at /raft/{name}"));
    let rpc = Rpc::named(name).ok_or_else(unknown)?;
    replication(context)?.listener().answer(rpc, request, from).await
}

/// `GET /v1/admin/members`.
pub(super) fn list(context: &Context, fields: &HeaderMap) -> Result<Answer, Refusal> {
    context.tokens.authorize(fields, Scope::Operate)?;
    Ok(json(StatusCode::OK, &Members { members: replication(context)?.members() }))
}

/// `POST /v1/reload`.
pub(super) async fn reload(call: Call<'_>) -> Result<Answer, Refusal> {
    let by = call.context.tokens.authorize(call.request.headers(), Scope::Operate)?;
    let reloaded = match call.context.reloads.get() {
        Some(reloads) => Arc::clone(reloads).reload_apart(by).await,
        None => Err(ReloadError::NoFile),
    };
    Ok(reload::answer(reloaded))
}

/// `POST /v1/admin/members`: 200 when the change is complete, 202 while it continues.
pub(super) async fn change(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, request, .. } = call;
    let token = context.tokens.authorize(request.headers(), Scope::Operate)?;
    let replication = replication(context)?;
    let change: MemberChange = body_of(context, request).await?;
    tracing::info!(token, ?change, "changing the members");
    // Less than the limit of the call, so that the client gets this reason.
    let patience = context.config.limits.call_timeout.get().mul_f64(0.8);
    let status = match replication.change(change, patience).await {
        Some(Ok(())) => StatusCode::OK,
        Some(Err(error)) => return Err(unchanged(&error)),
        None => StatusCode::ACCEPTED,
    };
    Ok(json(status, &Members { members: replication.members() }))
}

fn unchanged(error: &Unchanged) -> Refusal {
    let code = match error {
        Unchanged::Stranger(_) => ErrorCode::NotFound,
        Unchanged::Unnamed(_) | Unchanged::Member(_) | Unchanged::Whole(_) => ErrorCode::BadRequest,
        Unchanged::Taken(_) | Unchanged::Older(_) => ErrorCode::BadRequest,
        Unchanged::Silent(_) => ErrorCode::UpstreamUnreachable,
        Unchanged::InProgress => ErrorCode::Overloaded,
        Unchanged::NotLeader => ErrorCode::NoQuorum,
        Unchanged::Failed(_) => ErrorCode::OutcomeUnknown,
    };
    Refusal::new(code, error.to_string())
}

/// `POST /v1/admin/transfer-leader`: 202, since the other replica must win an election first.
pub(super) async fn transfer(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, request, .. } = call;
    let token = context.tokens.authorize(request.headers(), Scope::Operate)?;
    let replication = replication(context)?;
    let TransferLeader { to } = body_of(context, request).await?;
    tracing::info!(token, %to, "transferring the leadership");
    replication.transfer(&to).await.map_err(|error| unchanged(&error))?;
    Ok(json(StatusCode::ACCEPTED, &Members { members: replication.members() }))
}

/// `POST /v1/admin/snapshot`: 202, since it is written in the background.
pub(super) async fn snapshot(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, request, .. } = call;
    let token = context.tokens.authorize(request.headers(), Scope::Operate)?;
    let replication = replication(context)?;
    tracing::info!(token, "snapshot requested");
    replication.snapshot().await.map_err(|error| unchanged(&error))?;
    Ok(json(StatusCode::ACCEPTED, &Members { members: replication.members() }))
}
