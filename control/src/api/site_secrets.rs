//! Handles the secrets of sites in requests and responses: what is stored, and what clients see.
//!
//! # Invariants
//! - A replica with an encryption key stores no plaintext secret.
//! - No replica reveals a secret: without an encryption key it returns placeholders. Only a backup
//!   gets the stored value.
//! - Clients see a site in its current form, whichever release has stored it.

use meridian_config::control::consistency::DataClass;
use meridian_config::edge::Site;
use meridian_config::edge::s3_key::stored::migrate_bucket_keys;
use meridian_config::edge::site_json::stored_site_from_json;
use meridian_config::stored_site::upgrade_site;
use meridian_control_steering::api_error::ApiError;
use meridian_control_tls::encrypted_sites::{
    decrypt_secrets, encrypt_secrets, upgrade_encrypted_site,
};
use meridian_control_tls::redacted_sites::{is_redacted, redact, restore};
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::site_history::HISTORY_PREFIX;
use serde_json::{Value, json};

use crate::api::consistency::store_error;
use crate::api::validation::{
    check_site, check_size, check_value, invalid_site_error, run_site_parser,
};
use crate::context::Context;
use crate::reencryption::SITE;
use crate::site_history::revisions::Revisions;

/// A checked value of a register.
pub(super) struct ValidatedValue {
    pub(super) value: Value,
}

impl ValidatedValue {
    /// Validates a value from a client. The value may contain encrypted secrets and placeholders
    /// that the client has read earlier.
    pub(super) async fn new(
        context: &Context,
        key: &str,
        mut value: Value,
        is_restored: bool,
    ) -> Result<Self, ApiError> {
        let Some(site) = key.strip_prefix(SITE) else {
            check_value(context, key, &value)?;
            return Ok(Self { value });
        };
        if is_redacted(&value) {
            restore(&mut value, &read_stored(context, key).await?)
                .map_err(|error| ApiError::new(ErrorCode::InvalidValue, error.to_string()))?;
        }
        let keyring = context.keyring.as_deref();
        let mut plaintext = decrypt_secrets(keyring, site, &value)
            .map_err(|error| ApiError::new(ErrorCode::InvalidValue, error.to_string()))?
            .into_owned();
        // A restore or a rollback sends stored keys, which the client cannot decrypt.
        migrate_bucket_keys(&mut plaintext);
        let mut value = if is_restored {
            // An earlier release may have accepted what a new site must not have.
            check_size(context, &plaintext)?;
            parse_site(context, site, &plaintext).await?;
            plaintext
        } else {
            check_site(context, site, plaintext).await?
        };
        if let Some(keyring) = keyring {
            encrypt_secrets(keyring, site, &mut value);
        }
        Ok(Self { value })
    }
}

/// Whether a write with this `query` is part of a restore.
pub(super) fn is_restore(query: Option<&str>) -> bool {
    query == Some("restore=true")
}

/// Decrypts and parses a stored site, as edges do.
pub(super) async fn parse_site(
    context: &Context,
    name: &str,
    value: &Value,
) -> Result<Site, ApiError> {
    let plaintext = decrypt_secrets(context.keyring.as_deref(), name, value)
        .map_err(|error| ApiError::new(ErrorCode::InvalidValue, error.to_string()))?
        .into_owned();
    let (key, name) = (format!("{SITE}{name}"), name.to_owned());
    let site = run_site_parser(context, move || stored_site_from_json(&name, &plaintext)).await?;
    site.map_err(|errors| invalid_site_error(&key, errors))
}

/// The stored site in the register `key`, or all that are in conflict.
pub(super) async fn read_stored(context: &Context, key: &str) -> Result<Vec<Value>, ApiError> {
    if let Some(store) = context.ap_store(DataClass::Config) {
        let register = store.log.register(key);
        let siblings = register.iter().flat_map(|register| register.siblings());
        return Ok(siblings.filter_map(|write| write.value.clone()).map(upgrade_site).collect());
    }
    let found = context.store(DataClass::Config).register(key).await.map_err(store_error)?;
    Ok(found.and_then(|found| found.value.clone()).map(upgrade_site).into_iter().collect())
}

/// How a replica without an encryption key returns secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SecretsMode {
    Redacted,
    /// As stored. For backups, which would be useless with placeholders.
    Stored,
}

/// The value of the register `key` as clients see it.
pub(super) fn client_value(
    context: &Context,
    key: &str,
    value: Value,
    secrets: SecretsMode,
) -> Value {
    if let (Some(site), Some(keyring)) = (key.strip_prefix(HISTORY_PREFIX), &context.keyring) {
        let mut revisions = Revisions::merge([&value]);
        revisions.reencrypt(keyring, site);
        return json!(revisions);
    }
    let Some(site) = key.strip_prefix(SITE) else { return value };
    let mut value = upgrade_encrypted_site(value);
    match (&context.keyring, secrets) {
        (Some(keyring), _) => encrypt_secrets(keyring, site, &mut value),
        (None, SecretsMode::Redacted) => redact(&mut value),
        (None, SecretsMode::Stored) => {}
    }
    value
}
