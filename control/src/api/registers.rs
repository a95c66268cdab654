//! `/v1/config` and `/v1/config/{key}`: selects the handlers for `cp` mode, with one value per
//! register, or for `ap` mode, where concurrent writes may leave several.
//!
//! Only `cp` mode has registers to hide: `[acme]` needs it. Both seal the secrets of sites.

pub(crate) mod rollouts;
pub(super) mod sites;

use http::StatusCode;
use meridian_config::control::consistency::DataClass;
use meridian_config::shared::Scope;
use meridian_control_front::refusal::Refusal;
use meridian_control_node::response::{Answer, json};
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::register::{Register, Registers};
use meridian_control_wire::rollout::ROLLOUT_PREFIX;
use meridian_control_wire::site_history::HISTORY_PREFIX;
use serde_json::json;

use crate::api::input::{only, parameter};
use crate::api::levels::denied;
use crate::api::route::Call;
use crate::api::site_secrets::Secrets;
use crate::api::{config, siblings};
use crate::disk_histories::PREFIX as DISKS;
use crate::replication::command::Revision;
use crate::replication::store::ControlStore;
use crate::sealing::SITE;
use crate::seeding::PREFIX;
use crate::site_history::revisions::Revisions;

/// A page ends with the register that reaches this size in bytes.
const PAGE: usize = 4 << 20;

/// `GET /v1/config?after=KEY`: all registers except those of seeds, rollouts, secrets and disks of edges. `only=keys`
/// leaves out the values.
pub(super) async fn list(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, request, .. } = call;
    let grant = context.tokens.grant(request.headers(), Scope::Config)?;
    let query = request.uri().query();
    only(query, &["after", "only", "secrets"])?;
    let after = parameter(query, "after").transpose()?.unwrap_or_default();
    let only_keys = match parameter(query, "only").transpose()?.as_deref() {
        None => false,
        Some("keys") => true,
        Some(other) => {
            let detail = format!("only={other}: must be keys");
            return Err(Refusal::new(ErrorCode::BadRequest, detail));
        }
    };
    let secrets = match parameter(query, "secrets").transpose()?.as_deref() {
        None => Secrets::Redacted,
        Some("stored") => Secrets::Stored,
        Some(other) => {
            let detail = format!("secrets={other}: must be stored");
            return Err(Refusal::new(ErrorCode::BadRequest, detail));
        }
    };
    let is_listed = |key: &str| {
        grant.check_site(key.strip_prefix(SITE)).is_ok()
            && (secrets == Secrets::Stored || !key.starts_with(HISTORY_PREFIX))
    };
    let mut page = if let Some(store) = context.exchanged(DataClass::Config) {
        store.catch_up().await.map_err(denied)?; // a copy needs what only other replicas have
        let mut all = store.log.registers();
        all.retain(|(key, _)| is_listed(key));
        page(all, &after, |key, held| {
            if !key.starts_with(HISTORY_PREFIX) {
                return siblings::shown(context, store, key, held, secrets);
            }
            let merged =
                Revisions::merge(held.siblings().iter().filter_map(|one| one.value.as_ref()));
            let merged = Revision { value: Some(json!(merged)), seq: store.state().last };
            Register::Single(config::shown(context, key, &merged, secrets))
        })
    } else {
        let mut all = context.store(DataClass::Config).registers("");
        all.retain(|(key, revision)| is_listed(key) && !config::is_secret(key, revision));
        page(all, &after, |key, held| Register::Single(config::shown(context, key, held, secrets)))
    };
    if only_keys {
        page.keys = Some(page.registers.drain(..).map(|register| register.key()).collect());
    }
    Ok(json(StatusCode::OK, &page))
}

/// The registers after the key `after`, until the page is full.
fn page<T>(all: Vec<(String, T)>, after: &str, shown: impl Fn(&str, &T) -> Register) -> Registers {
    let is_own = |key: &str| [PREFIX, DISKS, ROLLOUT_PREFIX].iter().any(|own| key.starts_with(own));
    let is_shown = |key: &str| key > after && !is_own(key);
    let mut rest = all.into_iter().filter(|(key, _)| is_shown(key));
    let (mut page, mut size) = (Registers::default(), 0);
    for (key, held) in &mut rest {
        let register = shown(&key, &held);
        size += serde_json::to_string(&register).map_or(0, |text| text.len());
        page.registers.push(register);
        if size >= PAGE {
            page.next = Some(key);
            break;
        }
    }
    if rest.next().is_none() {
        page.next = None;
    }
    page
}

/// `GET /v1/config/{key}`.
pub(super) async fn read(call: Call<'_>) -> Result<Answer, Refusal> {
    rollouts::refuse_key(call.name)?;
    if let Some(site) = call.name.strip_prefix(HISTORY_PREFIX) {
        let detail = format!("a history may contain secrets: use /v1/sites/{site}/history");
        return Err(Refusal::new(ErrorCode::Forbidden, detail));
    }
    match call.context.exchanged(DataClass::Config) {
        Some(store) => siblings::read(call.context, store, call.name),
        None => config::read(call).await,
    }
}

/// `PUT /v1/config/{key}`.
pub(super) async fn put(call: Call<'_>) -> Result<Answer, Refusal> {
    rollouts::refuse_key(call.name)?;
    if let Some(site) = call.name.strip_prefix(HISTORY_PREFIX) {
        return sites::import_history(call, site).await;
    }
    match call.context.exchanged(DataClass::Config) {
        Some(store) => siblings::put(store, call).await,
        None => config::put(call).await,
    }
}

/// `DELETE /v1/config/{key}`.
pub(super) async fn delete(call: Call<'_>) -> Result<Answer, Refusal> {
    match call.context.exchanged(DataClass::Config) {
        Some(store) => siblings::delete(store, call).await,
        None => config::delete(call).await,
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::cursor::Position;
    use meridian_control_wire::register::{Register, SingleValue};

    use super::{PAGE, page};

    #[test]
    fn pages_have_each_register_once() {
        let all = |keys: &[&str]| -> Vec<(String, usize)> {
            keys.iter().map(|key| ((*key).to_owned(), PAGE / 2)).collect()
        };
        let shown = |key: &str, size: &usize| {
            let (key, value) = (key.to_owned(), "x".repeat(*size).into());
            Register::Single(SingleValue { key, value, position: Position::of(1) })
        };
        for keys in [
            &["a", "b", "c", "edge-disk-history/e", "seeds/1", "site/d", "site/e", "tls/a"][..],
            &["a", "b"],
            &[],
        ] {
            let (mut found, mut after) = (Vec::new(), String::new());
            loop {
                let page = page(all(keys), &after, shown);
                assert!(page.registers.len() <= 2);
                for register in page.registers {
                    let Register::Single(register) = register else { panic!("{register:?}") };
                    found.push(register.key);
                }
                let Some(next) = page.next else { break };
                after = next;
            }
            let want: Vec<_> = keys
                .iter()
                .filter(|key| !["edge-disk-history/e", "seeds/1"].contains(key))
                .collect();
            assert_eq!(found.iter().collect::<Vec<_>>(), want);
        }
    }
}
