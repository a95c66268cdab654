//! `/v1/config/{key}` in `ap` mode: a register may have several values after concurrent writes.
//!
//! The entity tag identifies the writes that a client has read. A PUT with this tag in `If-Match`
//! replaces exactly these. A PUT without it replaces nothing: an existing value stays, in conflict
//! with the new one.

use std::sync::Arc;
use std::time::Duration;

use http::header::ETAG;
use http::{HeaderValue, StatusCode};
use meridian_config::shared::Scope;
use meridian_config::timestamp;
use meridian_control_node::response::{ApiResponse, empty, json};
use meridian_control_node::tokens::Grant;
use meridian_control_replication::ap::draft::WriteCondition;
use meridian_control_replication::ap::siblings::{Register, Write};
use meridian_control_replication::ap::store::ApStore;
use meridian_control_replication::ap::vector::{Vector, replica_name};
use meridian_control_replication::store::{ControlStore, LogPosition};
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::cursor::{Cursor, CursorData, CursorPosition, Position};
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::register::{
    NewValue, Register as RegisterView, Sibling, SiblingValues, SingleValue,
};
use serde_json::{Value, json};

use crate::api::auth::site_tokens::check_write;
use crate::api::conditions::{RequestCondition, parse_condition};
use crate::api::config::check_key;
use crate::api::config::site_recorder::SiteRecorder;
use crate::api::consistency::{Level, store_error, wait_durable};
use crate::api::input::read_json;
use crate::api::route::Call;
use crate::api::site_secrets::{self, SecretsMode, ValidatedValue, is_restore};
use crate::context::Context;

/// A change of a register.
pub(super) struct RegisterWrite<'k> {
    pub(super) key: &'k str,
    /// `None`: remove the register.
    pub(super) value: Option<ValidatedValue>,
    pub(super) precondition: Precondition,
    pub(super) grant: Grant,
}

/// The precondition of a change, and the writes that the client has read.
pub(super) struct Precondition {
    pub(super) demand: WriteCondition,
    pub(super) observed: Option<Vector>,
}

/// `GET /v1/config/{key}`.
pub(super) fn get_value(
    context: &Context,
    store: &ApStore,
    key: &str,
) -> Result<ApiResponse, ApiError> {
    check_key(key)?;
    let found = store.log.register(key).filter(|register| register.exists());
    let to_error = || ApiError::new(ErrorCode::NotFound, format!("no configuration key {key}"));
    Ok(build_response(context, store, key, &*found.ok_or_else(to_error)?))
}

/// `PUT /v1/config/{key}`.
pub(super) async fn put_value(store: &ApStore, call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: key, request, level, .. } = call;
    check_key(key)?;
    let grant = context.tokens.grant(request.headers(), Scope::Config)?;
    let precondition = to_precondition(parse_condition(request.headers())?)?;
    let is_restored = is_restore(request.uri().query());
    let NewValue { value } = read_json(context, request).await?;
    let value = Some(ValidatedValue::new(context, key, value, is_restored).await?);
    let write = RegisterWrite { key, value, precondition, grant };
    let register = write_register(context, store, write, level).await?;
    Ok(build_response(context, store, key, &register))
}

/// `DELETE /v1/config/{key}`.
pub(super) async fn delete_value(store: &ApStore, call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: key, request, level, .. } = call;
    check_key(key)?;
    let grant = context.tokens.grant(request.headers(), Scope::Config)?;
    let mut precondition = to_precondition(parse_condition(request.headers())?)?;
    let erased = SiteRecorder::begin_erase(context, key).await?;
    let mut value = None;
    if let Some(history) = &erased {
        value = Some(ValidatedValue { value: json!(history.revisions) });
        // Unlike a deletion, a write replaces only the values that it names.
        precondition.observed = precondition.observed.or_else(|| history.observed.clone());
    }
    let write = RegisterWrite { key, value, precondition, grant };
    write_register(context, store, write, level).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

/// Writes a register, and waits until the write is on as many disks as `level` requires.
pub(super) async fn write_register(
    context: &Context,
    store: &ApStore,
    write: RegisterWrite<'_>,
    level: Level,
) -> Result<Arc<Register>, ApiError> {
    let numbering = store.log.numbering();
    let RegisterWrite { key, value, precondition: Precondition { demand, observed }, grant } =
        write;
    let recorder = SiteRecorder::begin(context, key).await?;
    match &value {
        Some(new) => check_write(context, &grant, key, &new.value).await?,
        None => grant.check_site(None)?,
    }
    let by = grant.name;
    let value = value.map(|value| value.value);
    let result = store.write(key, value.clone(), observed, demand, by.clone()).await;
    let (register, seq) = result.map_err(store_error)?;
    let siblings = register.siblings().len();
    tracing::info!(token = by, key, siblings, "configuration key written");
    if let Some(recorder) = recorder {
        recorder.finish(value.as_ref(), &by, None).await;
    }
    wait_durable(context, level, LogPosition { numbering, seq }).await?;
    Ok(register)
}

/// Reads the precondition for a register that may have several values.
pub(super) fn to_precondition(
    request_condition: RequestCondition,
) -> Result<Precondition, ApiError> {
    match request_condition {
        RequestCondition::Unconditional => {
            Ok(Precondition { demand: WriteCondition::Any, observed: None })
        }
        RequestCondition::Exists => {
            Ok(Precondition { demand: WriteCondition::Exists, observed: None })
        }
        RequestCondition::Absent => {
            Ok(Precondition { demand: WriteCondition::Absent, observed: None })
        }
        RequestCondition::Tags(tags) => {
            let mut observed: Option<Vector> = None;
            for tag in tags {
                let Some(CursorPosition::Vv(versions)) =
                    tag.parse().ok().and_then(|tag: Cursor| tag.decode()).map(|point| point.at)
                else {
                    continue;
                };
                observed.get_or_insert_default().join(&Vector(versions));
            }
            let detail = "If-Match contains no valid ETag of a configuration value: use the one \
                          from a GET";
            let to_error = || ApiError::new(ErrorCode::RevConflict, detail);
            let observed = Some(observed.ok_or_else(to_error)?);
            Ok(Precondition { demand: WriteCondition::Any, observed })
        }
    }
}

/// The entity tag of a register, which identifies its current writes.
pub(super) fn format_etag(register: &Register) -> String {
    let at = CursorPosition::Vv(register.seen().0.clone());
    format!("\"{}\"", CursorData { cluster: [0; 16], incarnation: 0, at }.encode())
}

/// The API representation of a register: its value, or all conflicting values.
pub(super) fn to_view(
    context: &Context,
    store: &ApStore,
    key: &str,
    register: &Register,
    secrets: SecretsMode,
) -> RegisterView {
    let position = Position::from_seq(store.state().last);
    let first = register.siblings().first().and_then(|first| first.value.clone());
    match first.filter(|_| !register.is_in_conflict()) {
        Some(value) => {
            let value = site_secrets::client_value(context, key, value, secrets);
            RegisterView::Single(SingleValue { key: key.to_owned(), value, position })
        }
        None => RegisterView::Conflict(conflict_view(context, store, key, register, secrets)),
    }
}

/// The response with [`to_view`] as its body, and the entity tag.
pub(super) fn build_response(
    context: &Context,
    store: &ApStore,
    key: &str,
    register: &Register,
) -> ApiResponse {
    let mut response =
        json(StatusCode::OK, &to_view(context, store, key, register, SecretsMode::Redacted));
    if let Ok(tag) = HeaderValue::try_from(format_etag(register)) {
        response.headers_mut().insert(ETAG, tag);
    }
    response
}

/// All values of a register with a conflict.
pub(super) fn conflict_view(
    context: &Context,
    store: &ApStore,
    key: &str,
    register: &Register,
    secrets: SecretsMode,
) -> SiblingValues {
    let for_client = |value: Option<Value>| {
        value.map(|value| site_secrets::client_value(context, key, value, secrets))
    };
    let sibling = |write: &Arc<Write>| {
        let sibling = sibling_view(write);
        Sibling { value: for_client(sibling.value), ..sibling }
    };
    SiblingValues {
        key: key.to_owned(),
        siblings: register.siblings().iter().map(sibling).collect(),
        effective: for_client(store.log.effective_value(key, register)),
        position: Position::from_seq(store.state().last),
    }
}

fn sibling_view(write: &Write) -> Sibling {
    Sibling {
        value: write.value.clone(),
        removed: write.value.is_none(),
        by: write.by.clone(),
        at: timestamp::format_millis(Duration::from_millis(write.at_ms)),
        replica: replica_name(&write.dot.at).to_owned(),
    }
}
