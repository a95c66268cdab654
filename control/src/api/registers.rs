//! `/v1/config` and `/v1/config/{key}`: selects the handlers for `cp` mode, with one value per
//! register, or for `ap` mode, where concurrent writes may leave several.
//!
//! Only `cp` mode has registers to hide, since `[acme]` needs that mode. Both modes encrypt the
//! secrets of sites.

pub(crate) mod rollouts;
pub(super) mod sites;

use http::StatusCode;
use meridian_config::control::consistency::DataClass;
use meridian_config::shared::Scope;
use meridian_control_node::response::{ApiResponse, json};
use meridian_control_replication::command::Revision;
use meridian_control_replication::store::ControlStore;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::register::{Register, Registers};
use meridian_control_wire::rollout::ROLLOUT_PREFIX;
use meridian_control_wire::site_history::HISTORY_PREFIX;
use serde_json::json;

use crate::api::consistency::store_error;
use crate::api::input::{check_params, query_param};
use crate::api::route::Call;
use crate::api::site_secrets::SecretsMode;
use crate::api::{config, siblings};
use crate::certificates::records::is_backed_up;
use crate::disk_histories::PREFIX as DISKS;
use crate::reencryption::SITE;
use crate::seeding::PREFIX;
use crate::site_history::revisions::Revisions;

/// Soft limit of a page in bytes. The register that reaches it is the last one on the page.
const MAX_PAGE_BYTES: usize = 4 << 20;

/// `GET /v1/config?after=KEY`: all registers except those of seeds, rollouts, secrets and disks of edges. `only=keys`
/// leaves out the values.
pub(super) async fn list_registers(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    let grant = context.tokens.grant(request.headers(), Scope::Config)?;
    let query = request.uri().query();
    check_params(query, &["after", "only", "secrets"])?;
    let after = query_param(query, "after").transpose()?.unwrap_or_default();
    let only_keys = match query_param(query, "only").transpose()?.as_deref() {
        None => false,
        Some("keys") => true,
        Some(other) => {
            let detail = format!("only={other}: must be keys");
            return Err(ApiError::new(ErrorCode::BadRequest, detail));
        }
    };
    let secrets = query_param(query, "secrets").transpose()?;
    let has_certificates = secrets.as_deref() == Some("all");
    let secrets = match secrets.as_deref() {
        None => SecretsMode::Redacted,
        Some("stored" | "all") => SecretsMode::Stored,
        Some(other) => {
            let detail = format!("secrets={other}: must be stored or all");
            return Err(ApiError::new(ErrorCode::BadRequest, detail));
        }
    };
    let is_listed = |key: &str| {
        grant.check_site(key.strip_prefix(SITE)).is_ok()
            && (secrets == SecretsMode::Stored || !key.starts_with(HISTORY_PREFIX))
    };
    let mut page = if let Some(store) = context.ap_store(DataClass::Config) {
        store.catch_up().await.map_err(store_error)?; // a backup must include writes that only other replicas have
        let mut all = store.log.registers();
        all.retain(|(key, _)| is_listed(key));
        build_page(all, &after, |key, stored| {
            if !key.starts_with(HISTORY_PREFIX) {
                return siblings::to_view(context, store, key, stored, secrets);
            }
            let merged =
                Revisions::merge(stored.siblings().iter().filter_map(|write| write.value.as_ref()));
            let merged = Revision { value: Some(json!(merged)), seq: store.state().last };
            Register::Single(config::to_view(context, key, &merged, secrets))
        })
    } else {
        let mut all = context.store(DataClass::Config).registers("");
        all.retain(|(key, revision)| {
            is_listed(key)
                && (!config::is_secret(key, revision) || (has_certificates && is_backed_up(key)))
        });
        build_page(all, &after, |key, stored| {
            Register::Single(config::to_view(context, key, stored, secrets))
        })
    };
    if only_keys {
        page.keys = Some(page.registers.drain(..).map(|register| register.key()).collect());
    }
    Ok(json(StatusCode::OK, &page))
}

/// Builds one page from the registers after the key `after`.
fn build_page<T>(
    all: Vec<(String, T)>,
    after: &str,
    to_view: impl Fn(&str, &T) -> Register,
) -> Registers {
    let is_internal =
        |key: &str| [PREFIX, DISKS, ROLLOUT_PREFIX].iter().any(|prefix| key.starts_with(prefix));
    let is_visible = |key: &str| key > after && !is_internal(key);
    let mut rest = all.into_iter().filter(|(key, _)| is_visible(key));
    let mut page = Registers::default();
    let mut size = 0;
    for (key, stored) in &mut rest {
        let register = to_view(&key, &stored);
        size += serde_json::to_string(&register).map_or(0, |text| text.len());
        page.registers.push(register);
        if size >= MAX_PAGE_BYTES {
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
pub(super) async fn get_register(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    rollouts::reject_rollout_key(call.name)?;
    if let Some(site) = call.name.strip_prefix(HISTORY_PREFIX) {
        let detail = format!("a history may contain secrets: use /v1/sites/{site}/history");
        return Err(ApiError::new(ErrorCode::Forbidden, detail));
    }
    match call.context.ap_store(DataClass::Config) {
        Some(store) => siblings::get_value(call.context, store, call.name),
        None => config::get_value(call).await,
    }
}

/// `PUT /v1/config/{key}`.
pub(super) async fn put_register(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    rollouts::reject_rollout_key(call.name)?;
    if let Some(site) = call.name.strip_prefix(HISTORY_PREFIX) {
        return sites::import_history(call, site).await;
    }
    match call.context.ap_store(DataClass::Config) {
        Some(store) => siblings::put_value(store, call).await,
        None => config::put_value(call).await,
    }
}

/// `DELETE /v1/config/{key}`.
pub(super) async fn delete_register(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    match call.context.ap_store(DataClass::Config) {
        Some(store) => siblings::delete_value(store, call).await,
        None => config::delete_value(call).await,
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::cursor::Position;
    use meridian_control_wire::register::{Register, SingleValue};

    use super::{MAX_PAGE_BYTES, build_page};

    #[test]
    fn pages_have_each_register_once() {
        let all = |keys: &[&str]| -> Vec<(String, usize)> {
            keys.iter().map(|key| ((*key).to_owned(), MAX_PAGE_BYTES / 2)).collect()
        };
        let shown = |key: &str, size: &usize| {
            let (key, value) = (key.to_owned(), "x".repeat(*size).into());
            Register::Single(SingleValue { key, value, position: Position::from_seq(1) })
        };
        for keys in [
            &["a", "b", "c", "edge-disk-history/e", "seeds/1", "site/d", "site/e", "tls/a"][..],
            &["a", "b"],
            &[],
        ] {
            let (mut found, mut after) = (Vec::new(), String::new());
            loop {
                let page = build_page(all(keys), &after, shown);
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
