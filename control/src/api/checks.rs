//! What the values of registers have to be.

use meridian_config::control::consistency::DataClass;
use meridian_config::edge::Site;
use meridian_config::edge::site_json::site_from_json;
use meridian_config::renamed::to_stored_site;
use meridian_config::units::{CODE_PREFIX, CodeName};
use meridian_config::violation::{KeyPath, Violations};
use meridian_control_front::refusal::Refusal;
use meridian_control_wire::problem::{Broken, ErrorCode};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::api::levels::denied;
use crate::context::Context;

/// The code of a function has the name of its content, so that it never changes.
fn check_code(key: &str, hash: &str, value: &Value) -> Result<(), Refusal> {
    let code = value.as_str().map(|code| CodeName::from_digest(&Sha256::digest(code.as_bytes())));
    if code.is_some_and(|name| name.hash() == hash) {
        return Ok(());
    }
    let detail = format!(
        "{key}: must be a string whose SHA-256 is the name of the key; `meridian function deploy` \
         writes it"
    );
    Err(Refusal::new(ErrorCode::InvalidValue, detail))
}

/// Checks the size of a value, a site like edges do, and the name of code.
pub(super) fn check_value(context: &Context, key: &str, value: &Value) -> Result<(), Refusal> {
    let most = context.config.journal.register_size;
    if value.to_string().len() > most.to_usize() {
        let detail = format!("the value exceeds journal.register_size = {most}");
        return Err(Refusal::new(ErrorCode::TooLarge, detail));
    }
    if let Some(hash) = key.strip_prefix(CODE_PREFIX) {
        return check_code(key, hash, value);
    }
    let Some(name) = key.strip_prefix("site/") else { return Ok(()) };
    let site = site_from_json(name, value).map_err(|found| refuse_site(key, found))?;
    let refused = site.check_challenge(context.config.acme.as_ref(), &KeyPath::root(key));
    refused.map_or(Ok(()), |violation| Err(refuse_site(key, violation.into())))
}

/// Checks a site as the client wrote it, so that errors have its spelling, and returns it as it is stored.
pub(super) fn check_site(context: &Context, key: &str, site: &Value) -> Result<Value, Refusal> {
    check_value(context, key, site)?;
    let stored = to_stored_site(key, site).map_err(|found| refuse_site(key, found))?;
    if stored != *site {
        check_value(context, key, &stored)?; // some old names are longer
    }
    Ok(stored)
}

/// Edges would reject a site whose code is gone, and keep the bad version.
pub(super) async fn check_code_exists(context: &Context, site: &Site) -> Result<(), Refusal> {
    let Some(function) = &site.function else { return Ok(()) };
    let keys: Vec<_> = function.code_names().map(|code| code.register_key()).collect();
    for key in keys {
        if context.store(DataClass::Config).register(&key).await.map_err(denied)?.is_none() {
            let detail =
                format!("this revision needs {key}, which was removed: deploy that function again");
            return Err(Refusal::new(ErrorCode::InvalidValue, detail));
        }
    }
    Ok(())
}

pub(super) fn refuse_site(key: &str, found: Violations) -> Refusal {
    let violations: Vec<Broken> = found
        .into_iter()
        .map(|one| Broken { key: one.key, value: one.value, rule: one.rule })
        .collect();
    let detail = format!("{key} is not a valid site: see violations");
    Refusal::new(ErrorCode::InvalidValue, detail).because(violations)
}
