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
use meridian_control_front::refusal::Refusal;
use meridian_control_node::response::{Answer, empty, json};
use meridian_control_node::tokens::Grant;
use meridian_control_wire::cursor::{At, Cursor, Point, Position};
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::register::{
    NewValue, Register as RegisterView, Sibling, SiblingValues, SingleValue,
};
use serde_json::Value;

use crate::api::caller::site_tokens::check_write;
use crate::api::conditions::{RequestCondition, request_condition};
use crate::api::config::check_key;
use crate::api::config::site_recorder::Recorder;
use crate::api::input::body_of;
use crate::api::levels::{Level, denied, durable};
use crate::api::route::Call;
use crate::api::site_secrets::{self, Secrets, Storable};
use crate::context::Context;
use crate::replication::ap::draft::Demand;
use crate::replication::ap::siblings::{Register, Write};
use crate::replication::ap::store::ApStore;
use crate::replication::ap::vector::{Vector, name_of};
use crate::replication::store::{ControlStore, Denied, LogPosition};

/// A change of a register.
pub(super) struct RegisterWrite<'k> {
    pub(super) key: &'k str,
    /// `None`: remove the register.
    pub(super) value: Option<Storable>,
    pub(super) precondition: Precondition,
    pub(super) grant: Grant,
}

/// The precondition of a change, and the writes that the client has read.
pub(super) struct Precondition {
    pub(super) demand: Demand,
    pub(super) seen: Option<Vector>,
}

/// `GET /v1/config/{key}`.
pub(super) fn read(context: &Context, store: &ApStore, key: &str) -> Result<Answer, Refusal> {
    check_key(key)?;
    let found = store.log.register(key).filter(|register| register.is_there());
    let none = || Refusal::new(ErrorCode::NotFound, format!("no configuration key {key}"));
    Ok(view(context, store, key, &*found.ok_or_else(none)?))
}

/// `PUT /v1/config/{key}`.
pub(super) async fn put(store: &ApStore, call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: key, request, level, .. } = call;
    check_key(key)?;
    let grant = context.tokens.grant(request.headers(), Scope::Config)?;
    let precondition = precondition(request_condition(request.headers())?)?;
    let NewValue { value } = body_of(context, request).await?;
    let value = Some(Storable::new(context, key, value).await?);
    let write = RegisterWrite { key, value, precondition, grant };
    let register = write_register(context, store, write, level).await?;
    Ok(view(context, store, key, &register))
}

/// `DELETE /v1/config/{key}`.
pub(super) async fn delete(store: &ApStore, call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: key, request, level, .. } = call;
    check_key(key)?;
    let grant = context.tokens.grant(request.headers(), Scope::Config)?;
    let precondition = precondition(request_condition(request.headers())?)?;
    let write = RegisterWrite { key, value: None, precondition, grant };
    write_register(context, store, write, level).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

/// Writes to as many disks as `level` requires.
pub(super) async fn write_register(
    context: &Context,
    store: &ApStore,
    write: RegisterWrite<'_>,
    level: Level,
) -> Result<Arc<Register>, Refusal> {
    let numbering = store.log.numbering();
    let RegisterWrite { key, value, precondition: Precondition { demand, seen }, grant } = write;
    let recorder = Recorder::begin(context, key).await?;
    match &value {
        Some(new) => check_write(context, &grant, key, &new.value).await?,
        None => grant.check_site(None)?,
    }
    let by = grant.name;
    let (value, clear) = value.map_or((None, None), |value| (Some(value.value), value.clear));
    let done = match store.write(key, value.clone(), seen.clone(), demand, by.clone()).await {
        Err(Denied::Older(_)) if clear.is_some() => {
            store.write(key, clear, seen, demand, by.clone()).await
        }
        done => done,
    };
    let (register, seq) = done.map_err(denied)?;
    let siblings = register.siblings().len();
    tracing::info!(token = by, key, siblings, "configuration key written");
    if let Some(recorder) = recorder {
        recorder.finish(value.as_ref(), &by, None).await;
    }
    durable(context, level, LogPosition { numbering, seq }).await?;
    Ok(register)
}

/// Reads the precondition for a register that may have several values.
pub(super) fn precondition(request_condition: RequestCondition) -> Result<Precondition, Refusal> {
    match request_condition {
        RequestCondition::Nothing => Ok(Precondition { demand: Demand::Nothing, seen: None }),
        RequestCondition::Exists => Ok(Precondition { demand: Demand::Exists, seen: None }),
        RequestCondition::Absent => Ok(Precondition { demand: Demand::Absent, seen: None }),
        RequestCondition::Tags(tags) => {
            let mut seen: Option<Vector> = None;
            for tag in tags {
                let Some(At::Vv(one)) =
                    tag.parse().ok().and_then(|tag: Cursor| tag.point()).map(|point| point.at)
                else {
                    continue;
                };
                seen.get_or_insert_default().join(&Vector(one));
            }
            let detail = "If-Match contains no valid ETag of a configuration value: use the one \
                          from a GET";
            let none = || Refusal::new(ErrorCode::RevConflict, detail);
            let seen = Some(seen.ok_or_else(none)?);
            Ok(Precondition { demand: Demand::Nothing, seen })
        }
    }
}

/// The entity tag of a register, which identifies its current writes.
pub(super) fn tag(register: &Register) -> String {
    let at = At::Vv(register.seen().0.clone());
    format!("\"{}\"", Point { cluster: [0; 16], incarnation: 0, at }.cursor())
}

/// The value, or all conflicting ones.
pub(super) fn shown(
    context: &Context,
    store: &ApStore,
    key: &str,
    register: &Register,
    secrets: Secrets,
) -> RegisterView {
    let position = Position::of(store.state().last);
    let first = register.siblings().first().and_then(|first| first.value.clone());
    match first.filter(|_| !register.is_in_conflict()) {
        Some(value) => {
            let value = site_secrets::shown(context, key, value, secrets);
            RegisterView::Single(SingleValue { key: key.to_owned(), value, position })
        }
        None => RegisterView::Conflict(conflict(context, store, key, register, secrets)),
    }
}

/// The answer with [`shown`] and its entity tag.
pub(super) fn view(context: &Context, store: &ApStore, key: &str, register: &Register) -> Answer {
    let mut answer = json(StatusCode::OK, &shown(context, store, key, register, Secrets::Redacted));
    if let Ok(tag) = HeaderValue::try_from(tag(register)) {
        answer.headers_mut().insert(ETAG, tag);
    }
    answer
}

/// All values of a register with a conflict.
pub(super) fn conflict(
    context: &Context,
    store: &ApStore,
    key: &str,
    register: &Register,
    secrets: Secrets,
) -> SiblingValues {
    let shown =
        |value: Option<Value>| value.map(|value| site_secrets::shown(context, key, value, secrets));
    let sibling = |write: &Arc<Write>| {
        let sibling = sibling(write);
        Sibling { value: shown(sibling.value), ..sibling }
    };
    SiblingValues {
        key: key.to_owned(),
        siblings: register.siblings().iter().map(sibling).collect(),
        effective: shown(store.log.counting(key, register)),
        position: Position::of(store.state().last),
    }
}

fn sibling(write: &Write) -> Sibling {
    Sibling {
        value: write.value.clone(),
        removed: write.value.is_none(),
        by: write.by.clone(),
        at: timestamp::format_millis(Duration::from_millis(write.at_ms)),
        replica: name_of(&write.dot.at).to_owned(),
    }
}
