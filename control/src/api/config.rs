//! `/v1/config/{key}` in `cp` mode: registers with revisions. Edges apply `site/<name>`.
//!
//! # Invariants
//! - Secrets of the control plane, which are sealed, can be removed, but are neither shown nor overwritten, also not
//!   if they come while the register is set.

pub(super) mod site_recorder;

use std::sync::Arc;
use std::time::Instant;

use http::header::ETAG;
use http::{HeaderValue, StatusCode};
use meridian_config::control::consistency::DataClass;
use meridian_config::shared::Scope;
use meridian_config::site_secrets::is_encrypted;
use meridian_control_front::refusal::Refusal;
use meridian_control_node::response::{Answer, empty, json};
use meridian_control_node::trace_context::TraceContext;
use meridian_control_tls::site_tls::PREFIX as SECRETS;
use meridian_control_wire::cursor::Position;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::register::{NewValue, SingleValue};
use serde_json::Value;

use crate::api::caller::site_tokens::check_write;
use crate::api::conditions::condition;
use crate::api::config::site_recorder::Recorder;
use crate::api::input::body_of;
use crate::api::levels::denied;
use crate::api::route::Call;
use crate::api::site_secrets::{self, Secrets, Storable};
use crate::certificates::records::is_own;
use crate::context::Context;
use crate::joins::ROSTER;
use crate::replication::command::{Change, Condition, Refused, Revision};
use crate::replication::store::{Denied, is_site};
use crate::seeding::PREFIX;

/// The longest key, in bytes.
const MAX_KEY: usize = 255;
/// How often a register below `tls/` is tried to be set while others change it.
const MAX_TRIES: u32 = 8;

/// `GET /v1/config/{key}`.
pub(super) async fn read(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: key, .. } = call;
    check_key(key)?;
    let found = context.store(DataClass::Config).register(key).await.map_err(denied)?;
    let none = || Refusal::new(ErrorCode::NotFound, format!("no configuration key {key}"));
    let found = found.ok_or_else(none)?;
    refuse_secret(key, &found)?;
    Ok(view(context, key, &found))
}

/// `PUT /v1/config/{key}`.
pub(super) async fn put(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: key, request, begun, .. } = call;
    let grant = context.tokens.grant(request.headers(), Scope::Config)?;
    check_change(key)?;
    let condition = condition(request.headers())?;
    let trace = TraceContext::of(request.headers());
    let NewValue { value } = body_of(context, request).await?;
    let Storable { value, clear } = Storable::new(context, key, value).await?;
    let recorder = Recorder::begin(context, key).await?;
    check_write(context, &grant, key, &value).await?;
    let by = grant.name;
    let change = Change { key: key.to_owned(), value: Some(value), condition, by: by.clone() };
    let revision = if key.starts_with(SECRETS) {
        set_unless_secret(context, &change).await?
    } else {
        change_register(context, change, clear).await?
    };
    tracing::info!(token = by, key, revision = revision.seq, "configuration key set");
    trace_site(context, trace, &revision, key, begun);
    if let Some(recorder) = recorder {
        recorder.finish(revision.value.as_ref(), &by, None).await;
    }
    Ok(view(context, key, &revision))
}

/// Applies `change`, with the value `clear` while a replica cannot read encrypted secrets.
pub(super) async fn change_register(
    context: &Context,
    change: Change,
    clear: Option<Value>,
) -> Result<Arc<Revision>, Refusal> {
    let store = context.store(DataClass::Config);
    let changed = match store.change(change.clone()).await {
        Err(Denied::Older(_)) if clear.is_some() => {
            store.change(Change { value: clear, ..change }).await
        }
        changed => changed,
    };
    changed.map_err(denied)
}

/// Sets a register below `tls/`, unless the control plane has or needs it.
async fn set_unless_secret(context: &Context, change: &Change) -> Result<Arc<Revision>, Refusal> {
    let (key, store) = (&change.key, context.store(DataClass::Config));
    if context.config.acme.is_some() && is_own(key) {
        let detail = format!("{key} is reserved for ACME certificates ([acme]): use another name");
        return Err(Refusal::new(ErrorCode::Forbidden, detail));
    }
    let mut tries = 1;
    loop {
        let held = store.register(key).await.map_err(denied)?;
        held.as_ref().map_or(Ok(()), |held| refuse_secret(key, held))?;
        let (condition, is_final) = still(&change.condition, held.map(|held| held.seq));
        match store.change(Change { condition, ..change.clone() }).await {
            Err(Denied::Refused(Refused::Conflict { .. })) if !is_final && tries < MAX_TRIES => {
                tries += 1;
            }
            changed => return changed.map_err(denied),
        }
    }
}

/// A condition that holds only as long as the register has the revision `seen`, or none, and only if `wanted` holds.
/// `true`: what conflicts with it conflicts with `wanted`, too.
fn still(wanted: &Condition, seen: Option<u64>) -> (Condition, bool) {
    match (wanted, seen) {
        (Condition::Any, None) => (Condition::Absent, false),
        (Condition::Any | Condition::Exists, Some(seen)) => {
            (Condition::Revisions(vec![seen]), false)
        }
        (Condition::Revisions(wanted), Some(seen)) if wanted.contains(&seen) => {
            (Condition::Revisions(vec![seen]), true)
        }
        (Condition::Exists | Condition::Revisions(_), _) => {
            (Condition::Revisions(Vec::new()), true)
        }
        (Condition::Absent, _) => (Condition::Absent, true),
    }
}

/// `DELETE /v1/config/{key}`.
pub(super) async fn delete(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: key, request, begun, .. } = call;
    let headers = request.headers();
    let by = context.tokens.authorize(headers, Scope::Config)?;
    check_change(key)?;
    let condition = condition(headers)?;
    let change = Change { key: key.to_owned(), value: None, condition, by: by.clone() };
    let recorder = Recorder::begin(context, key).await?;
    let revision = context.store(DataClass::Config).change(change).await.map_err(denied)?;
    tracing::info!(token = by, key, revision = revision.seq, "configuration key removed");
    trace_site(context, TraceContext::of(headers), &revision, key, begun);
    if let Some(recorder) = recorder {
        recorder.finish(None, &by, None).await;
    }
    Ok(empty(StatusCode::NO_CONTENT))
}

/// Records when each edge has a changed site.
fn trace_site(
    context: &Context,
    order: Option<TraceContext>,
    revision: &Revision,
    key: &str,
    begun: Instant,
) {
    if is_site(key) && context.hub.has_sites() {
        context.hub.trace(order, revision.seq, begun);
    }
}

/// The register as clients see it.
pub(super) fn shown(
    context: &Context,
    key: &str,
    revision: &Revision,
    secrets: Secrets,
) -> SingleValue {
    let value =
        site_secrets::shown(context, key, revision.value.clone().unwrap_or_default(), secrets);
    SingleValue { key: key.to_owned(), value, position: Position::of(revision.seq) }
}

fn view(context: &Context, key: &str, revision: &Revision) -> Answer {
    let mut answer = json(StatusCode::OK, &shown(context, key, revision, Secrets::Redacted));
    if let Ok(tag) = HeaderValue::try_from(format!("\"{}\"", revision.seq)) {
        answer.headers_mut().insert(ETAG, tag);
    }
    answer
}

/// Names separated by slashes, without `.` and `..`, which would change the path.
pub(super) fn check_key(key: &str) -> Result<(), Refusal> {
    let is_name = |name: &str| {
        !matches!(name, "" | "." | "..")
            && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
    };
    if key.len() <= MAX_KEY && key.split('/').all(is_name) {
        return Ok(());
    }
    let rule = "a key consists of names separated by '/', each with letters, digits, '-', '.' and \
                '_', with at most 255 bytes in total";
    Err(Refusal::new(ErrorCode::BadRequest, rule))
}

/// Whether clients may change a register.
pub(super) fn check_change(key: &str) -> Result<(), Refusal> {
    check_key(key)?;
    if key.starts_with(PREFIX) {
        let detail = format!("{key}: keys below {PREFIX} can only be changed through /v1/seeds");
        return Err(Refusal::new(ErrorCode::Forbidden, detail));
    }
    if key == ROSTER {
        let detail = format!("{key} can only be changed through /v1/invitations and /v1/nodes");
        return Err(Refusal::new(ErrorCode::Forbidden, detail));
    }
    Ok(())
}

/// Whether a register holds a secret of the control plane. Other registers below `tls/` are free storage.
pub(super) fn is_secret(key: &str, revision: &Revision) -> bool {
    let text = revision.value.as_ref().and_then(Value::as_str);
    key.starts_with(SECRETS) && text.is_some_and(is_encrypted)
}

fn refuse_secret(key: &str, revision: &Revision) -> Result<(), Refusal> {
    if !is_secret(key, revision) {
        return Ok(());
    }
    let detail = format!(
        "{key} contains a secret of the control plane, and can only be removed; `meridian status` \
         shows the certificates"
    );
    Err(Refusal::new(ErrorCode::Forbidden, detail))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Condition, Revision, still};
    use crate::replication::config_registers::Registers;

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
            let (condition, _) = still(&wanted, seen.as_ref().map(|seen| seen.seq));
            let mut registers = Registers::default();
            if let Some(seen) = seen {
                registers.put("tls/a".to_owned(), seen.into());
            }
            let judged =
                |registers: &Registers, condition| registers.judge("tls/a", condition, 9).is_ok();
            assert_eq!(judged(&registers, &condition), is_set, "{wanted:?}");
            registers.put("tls/a".to_owned(), at(7).unwrap().into());
            assert!(!judged(&registers, &condition), "{wanted:?}");
            let misses_it = !matches!(wanted, Condition::Absent) && wanted != revisions(&[2, 3]);
            assert_eq!(judged(&registers, &wanted), misses_it, "without the look: {wanted:?}");
        }
    }
}
