//! `/v1/conflicts`: concurrent writes between which an operator must choose.
//!
//! In `cp` mode there are no conflicts, and the list is always empty.

use std::time::Duration;

use http::StatusCode;
use meridian_config::control::consistency::DataClass;
use meridian_config::shared::Scope;
use meridian_config::timestamp;
use meridian_control_node::response::{ApiResponse, json};
use meridian_control_replication::ap::draft::WriteCondition;
use meridian_control_replication::ap::operation::parse_key_part;
use meridian_control_replication::store::EntryChange;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::register::{Conflict, Conflicts, NewValue, RepeatedPurge};
use meridian_control_wire::site_history::HISTORY_PREFIX;

use crate::api::conditions::{RequestCondition, parse_condition};
use crate::api::config::check_key;
use crate::api::consistency::store_error;
use crate::api::input::read_json;
use crate::api::route::Call;
use crate::api::siblings::{
    Precondition, RegisterWrite, build_response, conflict_view, format_etag, to_precondition,
    write_register,
};
use crate::api::site_secrets::{SecretsMode, ValidatedValue};
use crate::context::Context;
use crate::disk_histories::PREFIX as DISKS;

/// `GET /v1/conflicts`.
pub(super) async fn list_conflicts(context: &Context) -> Result<ApiResponse, ApiError> {
    let Some(store) = &context.ap else {
        return Ok(json(StatusCode::OK, &Conflicts { conflicts: Vec::new() }));
    };
    let mut registers = store.log.conflicts();
    let mismatches = store.log.mismatches();
    // Conflicts in these registers are merged automatically.
    registers.retain(|(key, _)| !key.starts_with(DISKS) && !key.starts_with(HISTORY_PREFIX));
    let mut conflicts: Vec<Conflict> = registers
        .iter()
        .map(|(key, register)| Conflict::Siblings {
            register: conflict_view(context, store, key, register, SecretsMode::Redacted),
            etag: format_etag(register),
        })
        .collect();
    for mismatch in mismatches.iter() {
        let mut purges = Vec::new();
        for id in &mismatch.purges {
            purges.push(find_purge(context, id).await?);
        }
        let key = mismatch
            .purges
            .first()
            .and_then(|id| parse_key_part(id))
            .unwrap_or_default()
            .to_owned();
        let at = timestamp::format_millis(Duration::from_millis(mismatch.at_ms));
        conflicts.push(Conflict::IdempotencyMismatch { key, purges, at });
    }
    Ok(json(StatusCode::OK, &Conflicts { conflicts }))
}

/// Looks up the purge `id`. The result has only the ID if the purge is no longer in the history.
async fn find_purge(context: &Context, id: &str) -> Result<RepeatedPurge, ApiError> {
    let seq = context.store(DataClass::Purges).purge_position(id).await.map_err(store_error)?;
    let mut purge = RepeatedPurge { id: id.to_owned(), ..RepeatedPurge::default() };
    if let Some(before) = seq.and_then(|seq| seq.checked_sub(1))
        && let Ok(entries) = context.store(DataClass::Purges).entries(before, 1).await
        && let Some(entry) = entries.into_iter().next()
        && let EntryChange::Purge(operation) = entry.row.what
    {
        purge.selectors = Some(operation.selectors);
        purge.soft = Some(operation.soft);
        purge.except_immutable = operation.except_immutable;
        purge.by = Some(entry.row.by);
    }
    Ok(purge)
}

/// `POST /v1/conflicts/{key}/resolve` with `{"value":...}`: replaces all values, or those in
/// `If-Match`.
pub(super) async fn resolve_conflict(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: key, request, level, .. } = call;
    let grant = context.tokens.grant(request.headers(), Scope::Config)?;
    check_key(key)?;
    let not_found = || ApiError::new(ErrorCode::NotFound, format!("{key} has no conflict"));
    let store = context
        .ap_store(DataClass::Config)
        .filter(|_| !key.starts_with(HISTORY_PREFIX))
        .ok_or_else(not_found)?;
    let register =
        store.log.register(key).filter(|stored| stored.is_in_conflict()).ok_or_else(not_found)?;
    let precondition = match parse_condition(request.headers())? {
        RequestCondition::Unconditional | RequestCondition::Exists => {
            Precondition { demand: WriteCondition::Any, observed: Some(register.seen().clone()) }
        }
        request_condition => to_precondition(request_condition)?,
    };
    let NewValue { value } = read_json(context, request).await?;
    let value = Some(ValidatedValue::new(context, key, value, false).await?);
    let write = RegisterWrite { key, value, precondition, grant };
    let register = write_register(context, store, write, level).await?;
    Ok(build_response(context, store, key, &register))
}
