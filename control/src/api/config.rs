//! `/v1/config/{key}` in `cp` mode: registers with revisions. Edges apply `site/<name>`.
//!
//! # Invariants
//! - The control plane's encrypted secrets can be removed, and restored from a backup. They are
//!   never overwritten, even if one is stored concurrently with the write.

pub(super) mod site_recorder;

use std::sync::Arc;
use std::time::Instant;

use http::header::ETAG;
use http::{HeaderValue, StatusCode};
use meridian_config::control::consistency::DataClass;
use meridian_config::shared::Scope;
use meridian_config::site_secrets::is_encrypted;
use meridian_control_node::response::{ApiResponse, empty, json};
use meridian_control_node::trace_context::TraceContext;
use meridian_control_replication::command::{
    CommandRejection, Condition, RegisterChange, Revision,
};
use meridian_control_replication::store::{OperationError, is_sent_to_edges};
use meridian_control_steering::api_error::ApiError;
use meridian_control_tls::site_tls::TLS_PREFIX as SECRETS;
use meridian_control_wire::cursor::Position;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::register::{NewValue, SingleValue};
use serde_json::{Value, json};

use crate::api::auth::site_tokens::check_write;
use crate::api::conditions::parse_cp_condition;
use crate::api::config::site_recorder::SiteRecorder;
use crate::api::consistency::store_error;
use crate::api::input::read_json;
use crate::api::route::Call;
use crate::api::site_secrets::{self, SecretsMode, ValidatedValue, is_restore};
use crate::certificates::records::{is_backed_up, is_reserved_key};
use crate::context::Context;
use crate::joins::{REVOKED, ROSTER};
use crate::seeding::PREFIX;

/// Max length of a key, in bytes.
const MAX_KEY_LEN: usize = 255;
/// Max attempts to set a register below `tls/` under concurrent writes.
const MAX_ATTEMPTS: u32 = 8;

/// `GET /v1/config/{key}`.
pub(super) async fn get_value(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: key, .. } = call;
    check_key(key)?;
    let revision = context.store(DataClass::Config).register(key).await.map_err(store_error)?;
    let not_found = || ApiError::new(ErrorCode::NotFound, format!("no configuration key {key}"));
    let revision = revision.ok_or_else(not_found)?;
    reject_secret(key, &revision)?;
    Ok(build_response(context, key, &revision))
}

/// `PUT /v1/config/{key}`.
pub(super) async fn put_value(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: key, request, started_at, .. } = call;
    let grant = context.tokens.grant(request.headers(), Scope::Config)?;
    check_key(key)?;
    let condition = parse_cp_condition(request.headers())?;
    let trace = TraceContext::from_headers(request.headers());
    let is_restored = is_restore(request.uri().query());
    let body: Result<NewValue, _> = read_json(context, request).await;
    if let Ok(NewValue { value }) = &body
        && is_own_secret(context, key, value)
    {
        return restore_secret(context, key, value.clone(), grant.name).await;
    }
    check_writable(key)?;
    let NewValue { value } = body?;
    let ValidatedValue { value } = ValidatedValue::new(context, key, value, is_restored).await?;
    let recorder = SiteRecorder::begin(context, key).await?;
    check_write(context, &grant, key, &value).await?;
    let by = grant.name;
    let change =
        RegisterChange { key: key.to_owned(), value: Some(value), condition, by: by.clone() };
    let revision = if key.starts_with(SECRETS) {
        set_unless_secret(context, &change).await?
    } else {
        change_register(context, change).await?
    };
    tracing::info!(token = by, key, revision = revision.seq, "configuration key set");
    trace_site(context, trace, &revision, key, started_at);
    if let Some(recorder) = recorder {
        recorder.finish(revision.value.as_ref(), &by, None).await;
    }
    Ok(build_response(context, key, &revision))
}

/// Whether a replica of this cluster has encrypted `value` for the register `key`.
fn is_own_secret(context: &Context, key: &str, value: &Value) -> bool {
    let keyring = match key {
        ROSTER | REVOKED => context.joins.as_ref().map(|joins| &joins.keyring),
        _ => context.keyring.as_deref().filter(|_| is_backed_up(key)),
    };
    keyring.zip(value.as_str()).is_some_and(|(keyring, text)| keyring.decrypt(key, text).is_ok())
}

/// Stores a secret from a backup, unless the register has a value.
async fn restore_secret(
    context: &Context,
    key: &str,
    value: Value,
    by: String,
) -> Result<ApiResponse, ApiError> {
    let change = RegisterChange {
        key: key.to_owned(),
        value: Some(value),
        condition: Condition::Absent,
        by: by.clone(),
    };
    let revision = change_register(context, change).await?;
    tracing::info!(token = by, key, "secret restored");
    Ok(build_response(context, key, &revision))
}

pub(super) async fn change_register(
    context: &Context,
    change: RegisterChange,
) -> Result<Arc<Revision>, ApiError> {
    context.store(DataClass::Config).change_register(change).await.map_err(store_error)
}

/// Sets a register below `tls/`, unless it contains a secret of the control plane or is reserved
/// for one.
async fn set_unless_secret(
    context: &Context,
    change: &RegisterChange,
) -> Result<Arc<Revision>, ApiError> {
    let key = &change.key;
    let store = context.store(DataClass::Config);
    if context.config.acme.is_some() && is_reserved_key(key) {
        let detail = format!("{key} is reserved for ACME certificates ([acme]): use another name");
        return Err(ApiError::new(ErrorCode::Forbidden, detail));
    }
    let mut attempts = 1;
    loop {
        let current = store.register(key).await.map_err(store_error)?;
        current.as_ref().map_or(Ok(()), |current| reject_secret(key, current))?;
        // Write only over the revision just checked, in case a secret is stored concurrently.
        let (condition, is_final) =
            narrow_condition(&change.condition, current.map(|current| current.seq));
        match store.change_register(RegisterChange { condition, ..change.clone() }).await {
            Err(OperationError::Rejected(CommandRejection::Conflict { .. }))
                if !is_final && attempts < MAX_ATTEMPTS =>
            {
                attempts += 1;
            }
            changed => return changed.map_err(store_error),
        }
    }
}

/// A condition that is met only if `requested` is met and the register is still at revision
/// `observed` (or still absent). The flag is `true` if a conflict with it is also a conflict with
/// `requested`, so a retry is useless.
fn narrow_condition(requested: &Condition, observed: Option<u64>) -> (Condition, bool) {
    match (requested, observed) {
        (Condition::Any, None) => (Condition::Absent, false),
        (Condition::Any | Condition::Exists, Some(observed)) => {
            (Condition::Revisions(vec![observed]), false)
        }
        (Condition::Revisions(requested), Some(observed)) if requested.contains(&observed) => {
            (Condition::Revisions(vec![observed]), true)
        }
        (Condition::Exists | Condition::Revisions(_), _) => {
            (Condition::Revisions(Vec::new()), true)
        }
        (Condition::Absent, _) => (Condition::Absent, true),
    }
}

/// `DELETE /v1/config/{key}`.
pub(super) async fn delete_value(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: key, request, started_at, .. } = call;
    let headers = request.headers();
    let by = context.tokens.authorize(headers, Scope::Config)?;
    check_writable(key)?;
    let condition = parse_cp_condition(headers)?;
    let erased = SiteRecorder::begin_erase(context, key).await?;
    let value = erased.as_ref().map(|history| json!(history.revisions));
    let change = RegisterChange { key: key.to_owned(), value, condition, by: by.clone() };
    let recorder = SiteRecorder::begin(context, key).await?;
    let revision =
        context.store(DataClass::Config).change_register(change).await.map_err(store_error)?;
    tracing::info!(token = by, key, revision = revision.seq, "configuration key removed");
    trace_site(context, TraceContext::from_headers(headers), &revision, key, started_at);
    if let Some(recorder) = recorder {
        recorder.finish(None, &by, None).await;
    }
    Ok(empty(StatusCode::NO_CONTENT))
}

/// Traces the delivery of a changed site to each edge.
fn trace_site(
    context: &Context,
    trace: Option<TraceContext>,
    revision: &Revision,
    key: &str,
    started_at: Instant,
) {
    if is_sent_to_edges(key) && context.broadcaster.has_sites_in_log() {
        context.broadcaster.trace_delivery(trace, revision.seq, started_at);
    }
}

/// Converts a register to its API representation.
pub(super) fn to_view(
    context: &Context,
    key: &str,
    revision: &Revision,
    secrets: SecretsMode,
) -> SingleValue {
    let value = site_secrets::client_value(
        context,
        key,
        revision.value.clone().unwrap_or_default(),
        secrets,
    );
    SingleValue { key: key.to_owned(), value, position: Position::from_seq(revision.seq) }
}

fn build_response(context: &Context, key: &str, revision: &Revision) -> ApiResponse {
    let mut response =
        json(StatusCode::OK, &to_view(context, key, revision, SecretsMode::Redacted));
    if let Ok(etag) = HeaderValue::try_from(format!("\"{}\"", revision.seq)) {
        response.headers_mut().insert(ETAG, etag);
    }
    response
}

/// A key consists of names separated by slashes. `.` and `..` are not allowed, since they would
/// change the path.
pub(super) fn check_key(key: &str) -> Result<(), ApiError> {
    let is_name = |name: &str| {
        !matches!(name, "" | "." | "..")
            && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
    };
    if key.len() <= MAX_KEY_LEN && key.split('/').all(is_name) {
        return Ok(());
    }
    let rule = "a key consists of names separated by '/', each with letters, digits, '-', '.' and \
                '_', with at most 255 bytes in total";
    Err(ApiError::new(ErrorCode::BadRequest, rule))
}

/// Rejects keys that are invalid, or that clients may not write.
pub(super) fn check_writable(key: &str) -> Result<(), ApiError> {
    check_key(key)?;
    if key.starts_with(PREFIX) {
        let detail = format!("{key}: keys below {PREFIX} can only be changed through /v1/seeds");
        return Err(ApiError::new(ErrorCode::Forbidden, detail));
    }
    if matches!(key, ROSTER | REVOKED) {
        let detail = format!("{key} can only be changed through /v1/invitations and /v1/nodes");
        return Err(ApiError::new(ErrorCode::Forbidden, detail));
    }
    Ok(())
}

/// Whether a register holds a secret of the control plane. Clients may use the other registers
/// below `tls/` freely.
pub(super) fn is_secret(key: &str, revision: &Revision) -> bool {
    let text = revision.value.as_ref().and_then(Value::as_str);
    key.starts_with(SECRETS) && text.is_some_and(is_encrypted)
}

fn reject_secret(key: &str, revision: &Revision) -> Result<(), ApiError> {
    if !is_secret(key, revision) {
        return Ok(());
    }
    let detail = format!(
        "{key} contains a secret of the control plane, and can only be removed; `meridian \
         certificate list` shows the certificates"
    );
    Err(ApiError::new(ErrorCode::Forbidden, detail))
}

#[cfg(test)]
mod tests {
    use meridian_control_replication::config_registers::Registers;
    use serde_json::json;

    use super::{Condition, Revision, narrow_condition};

    #[test]
    fn a_secret_that_comes_meanwhile_is_not_overwritten() {
        let at = |seq| Some(Revision { value: Some(json!("sealed:1:")), seq });
        let revisions = |seqs: &[u64]| Condition::Revisions(seqs.to_vec());
        let rows = [
            // the condition of the request, the revision that was looked at, whether it is set if nothing comes
            (Condition::Any, None, true),
            (Condition::Any, at(3), true),
            (Condition::Exists, at(3), true),
            (Condition::Exists, None, false),
            (Condition::Absent, None, true),
            (Condition::Absent, at(3), false),
            (revisions(&[2, 3]), at(3), true),
            (revisions(&[2, 7]), at(3), false),
            (revisions(&[7]), None, false), // a guess of what comes
        ];
        for (wanted, seen, is_set) in rows {
            let (condition, _) = narrow_condition(&wanted, seen.as_ref().map(|seen| seen.seq));
            let mut registers = Registers::default();
            if let Some(seen) = seen {
                registers.put("tls/a".to_owned(), seen.into());
            }
            let judged = |registers: &Registers, condition| {
                registers.check_change("tls/a", condition, 9).is_ok()
            };
            assert_eq!(judged(&registers, &condition), is_set, "{wanted:?}");
            registers.put("tls/a".to_owned(), at(7).unwrap().into());
            assert!(!judged(&registers, &condition), "{wanted:?}");
            let misses_it = !matches!(wanted, Condition::Absent) && wanted != revisions(&[2, 3]);
            assert_eq!(judged(&registers, &wanted), misses_it, "without the look: {wanted:?}");
        }
    }
}
