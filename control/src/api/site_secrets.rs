//! The secrets of sites in requests and answers: what is stored, and what clients see.
//!
//! # Invariants
//! - A replica with a seal file stores no secret that is not sealed, unless another replica could not read that.
//! - No replica shows a secret: without a seal file it shows placeholders. Only a backup gets what is stored.
//! - A site is stored with the old names of renamed keys, which all releases read.

use meridian_config::control::consistency::DataClass;
use meridian_config::edge::Site;
use meridian_config::edge::site_json::stored_site_from_json;
use meridian_config::site_rule::empty_lists::{has_long_form, shorten_unchanged_rules};
use meridian_config::site_secrets::has_encrypted;
use meridian_control_front::refusal::Refusal;
use meridian_control_tls::redacted_sites::{is_redacted, redact, restore};
use meridian_control_tls::sealed_sites::{conceal, opened};
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::site_history::HISTORY_PREFIX;
use serde_json::{Value, json};

use crate::api::checks::{check_site, check_value, refuse_site};
use crate::api::levels::denied;
use crate::context::Context;
use crate::sealing::SITE;
use crate::site_history::revisions::Revisions;

/// A checked value of a register.
pub(super) struct Storable {
    pub(super) value: Value,
    /// The same without seal, if that differs. It is stored while another replica cannot read sealed secrets
    /// (`Denied::Older`), until `sealing` catches up.
    pub(super) clear: Option<Value>,
}

impl Storable {
    /// Checks what a client wants to store. Sealed secrets and placeholders, as it has read them, stay valid.
    pub(super) async fn new(
        context: &Context,
        key: &str,
        mut value: Value,
    ) -> Result<Self, Refusal> {
        let Some(site) = key.strip_prefix(SITE) else {
            check_value(context, key, &value)?;
            return Ok(Self { value, clear: None });
        };
        if is_redacted(&value) {
            restore(&mut value, &read_stored(context, key).await?)
                .map_err(|error| Refusal::new(ErrorCode::InvalidValue, error.to_string()))?;
        }
        let seals = context.seals.as_deref();
        let mut clear = opened(seals, site, &value)
            .map_err(|error| Refusal::new(ErrorCode::InvalidValue, error.to_string()))?
            .into_owned();
        if has_long_form(&clear) {
            for stored in read_stored(context, key).await? {
                if let Ok(stored) = opened(seals, site, &stored) {
                    shorten_unchanged_rules(&mut clear, stored.into_owned());
                }
            }
        }
        let clear = check_site(context, key, &clear)?;
        let mut value = clear.clone();
        if let Some(seals) = seals {
            conceal(seals, site, &mut value);
        }
        let clear = has_encrypted(&value).then_some(clear);
        Ok(Self { value, clear })
    }
}

/// Decrypts and parses a stored site, as edges do.
pub(super) fn parse_site(context: &Context, name: &str, value: &Value) -> Result<Site, Refusal> {
    let clear = opened(context.seals.as_deref(), name, value)
        .map_err(|error| Refusal::new(ErrorCode::InvalidValue, error.to_string()))?;
    stored_site_from_json(name, &clear)
        .map_err(|found| refuse_site(&format!("{SITE}{name}"), found))
}

/// The stored value of a register, or all values that are in conflict.
pub(super) async fn read_stored(context: &Context, key: &str) -> Result<Vec<Value>, Refusal> {
    if let Some(store) = context.exchanged(DataClass::Config) {
        let register = store.log.register(key);
        let siblings = register.iter().flat_map(|register| register.siblings());
        return Ok(siblings.filter_map(|write| write.value.clone()).collect());
    }
    let found = context.store(DataClass::Config).register(key).await.map_err(denied)?;
    Ok(found.and_then(|found| found.value.clone()).into_iter().collect())
}

/// How a replica without a seal file shows secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Secrets {
    Redacted,
    /// For a backup, which would be useless with placeholders.
    Stored,
}

/// The value of the register `key` as clients see it.
pub(super) fn shown(context: &Context, key: &str, mut value: Value, secrets: Secrets) -> Value {
    if let (Some(site), Some(seals)) = (key.strip_prefix(HISTORY_PREFIX), &context.seals) {
        let mut revisions = Revisions::merge([&value]);
        revisions.reseal(seals, site);
        return json!(revisions);
    }
    match (key.strip_prefix(SITE), &context.seals, secrets) {
        (Some(site), Some(seals), _) => conceal(seals, site, &mut value),
        (Some(_), None, Secrets::Redacted) => redact(&mut value),
        (Some(_), None, Secrets::Stored) | (None, ..) => {}
    }
    value
}
