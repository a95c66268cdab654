//! Validates the values of registers.

use std::sync::Arc;

use meridian_config::control::consistency::DataClass;
use meridian_config::edge::Site;
use meridian_config::edge::site_json::{site_from_json, to_stored_site};
use meridian_config::units::{CODE_PREFIX, CodeName};
use meridian_config::violation::{KeyPath, Violations};
use meridian_control_node::sys;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::problem::{ErrorCode, RuleViolation};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::api::consistency::store_error;
use crate::context::Context;
use crate::reencryption::SITE;

/// Checks that function code matches the hash in its key, which makes the code immutable.
fn check_code(key: &str, hash: &str, value: &Value) -> Result<(), ApiError> {
    let code = value.as_str().map(|code| CodeName::from_digest(&Sha256::digest(code.as_bytes())));
    if code.is_some_and(|name| name.hash() == hash) {
        return Ok(());
    }
    let detail = format!(
        "{key}: must be a string whose SHA-256 is the name of the key; `meridian function deploy` \
         writes it"
    );
    Err(ApiError::new(ErrorCode::InvalidValue, detail))
}

/// Checks the size of a value that is not a site, and the hash of function code.
pub(super) fn check_value(context: &Context, key: &str, value: &Value) -> Result<(), ApiError> {
    check_size(context, value)?;
    key.strip_prefix(CODE_PREFIX).map_or(Ok(()), |hash| check_code(key, hash, value))
}

pub(super) fn check_size(context: &Context, value: &Value) -> Result<(), ApiError> {
    let max_size = context.config.journal.register_size;
    if value.to_string().len() > max_size.to_usize() {
        let detail = format!("the value exceeds journal.register_size = {max_size}");
        return Err(ApiError::new(ErrorCode::TooLarge, detail));
    }
    Ok(())
}

/// Runs `parse` on another thread. A large site takes so long that heartbeats and purges must not
/// wait for it.
pub(super) async fn run_site_parser<T: Send + 'static>(
    context: &Context,
    parse: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    let turn = Arc::clone(&context.site_parser).lock_owned().await;
    let parsed = sys::blocking(move || {
        let _turn = turn; // the work goes on if the client leaves
        parse()
    });
    parsed.await.map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))
}

/// Validates the site `name` as the client wrote it, and returns the stored form.
pub(super) async fn check_site(
    context: &Context,
    name: &str,
    site: Value,
) -> Result<Value, ApiError> {
    let parsed = check_site_form(context, name, site.clone()).await?;
    let convert = move || {
        let stored = to_stored_site(&site, &parsed);
        (stored != site, stored)
    };
    let (is_changed, stored) = run_site_parser(context, convert).await?;
    if is_changed {
        check_site_form(context, name, stored.clone()).await?; // it may be larger
    }
    Ok(stored)
}

/// Checks the size of a site, and validates it as edges do.
async fn check_site_form(context: &Context, name: &str, value: Value) -> Result<Site, ApiError> {
    check_size(context, &value)?;
    let (key, name) = (format!("{SITE}{name}"), name.to_owned());
    let site = run_site_parser(context, move || site_from_json(&name, &value)).await?;
    let site = site.map_err(|errors| invalid_site_error(&key, errors))?;
    let challenge_error = site.check_challenge(context.config.acme.as_ref(), &KeyPath::root(&key));
    challenge_error.map_or(Ok(site), |violation| Err(invalid_site_error(&key, violation.into())))
}

/// Rejects a site whose function code was removed. Edges would refuse such a site, and keep running
/// the bad version.
pub(super) async fn check_code_exists(context: &Context, site: &Site) -> Result<(), ApiError> {
    let Some(function) = &site.function else { return Ok(()) };
    let keys: Vec<_> = function.code_names().map(|code| code.register_key()).collect();
    for key in keys {
        if context.store(DataClass::Config).register(&key).await.map_err(store_error)?.is_none() {
            let detail =
                format!("this revision needs {key}, which was removed: deploy that function again");
            return Err(ApiError::new(ErrorCode::InvalidValue, detail));
        }
    }
    Ok(())
}

pub(super) fn invalid_site_error(key: &str, errors: Violations) -> ApiError {
    let violations: Vec<RuleViolation> = errors
        .into_iter()
        .map(|error| RuleViolation { key: error.key, value: error.value, rule: error.rule })
        .collect();
    let detail = format!("{key} is not a valid site: see violations");
    ApiError::new(ErrorCode::InvalidValue, detail).with_violations(violations)
}
