//! Reads and writes the configuration registers of the control plane.

use http::StatusCode;
use meridian_config::stored_site::upgrade_site;
use meridian_control_wire::register::Register;
use meridian_report::client::error::ClientError;
use meridian_report::client::{Client, encode_query};
use meridian_report::sites::SITE_PREFIX;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::error::CommandError;
use crate::output::print_notice;
use crate::running_site::find_running_site;
use crate::target::Target;

/// Max size of a file with a value: sixteen times the largest value that the control plane accepts.
pub const MAX_FILE_SIZE: u64 = 16 << 20;

/// A register with its entity tag.
#[derive(Debug, Serialize)]
pub struct TaggedRegister {
    #[serde(flatten)]
    pub register: Register,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<String>,
}

/// The value of `key` with its entity tag. Falls back to the site in the edges' configuration
/// files.
pub async fn fetch_effective(
    target: &Target,
    key: &str,
) -> Result<(Value, Option<String>), CommandError> {
    if let Some(found) = fetch_value(&target.control, key).await? {
        return Ok(found);
    }
    let from_file = find_running_site(target, key, true).await?;
    Ok((from_file.map_or_else(|| json!({}), |(_edge, site)| site), None))
}

/// The value of `key` in the control plane with its entity tag, if there is one.
pub async fn fetch_value(
    control: &Client,
    key: &str,
) -> Result<Option<(Value, Option<String>)>, CommandError> {
    match control.get_with_etag(&register_path(key)).await {
        Ok((register, etag)) => match parse_register(register, etag)? {
            TaggedRegister { register: Register::Single(single), etag } => {
                let is_site = key.starts_with(SITE_PREFIX);
                Ok(Some((if is_site { upgrade_site(single.value) } else { single.value }, etag)))
            }
            TaggedRegister { register: Register::Conflict(_), .. } => Err(conflict_error(key)),
        },
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn conflict_error(key: &str) -> CommandError {
    CommandError::Failed(format!(
        "{key} has conflicting values: see `meridian config conflicts`, then use `meridian config \
         resolve {key}`"
    ))
}

/// In `ap` mode, the entity tag of the value that a write replaces: a write without it would create
/// a conflict. `None` if there is no value, or the replicas use `cp` mode.
pub async fn fetch_ap_etag(control: &Client, key: &str) -> Result<Option<String>, CommandError> {
    let (register, etag) = match control.get_with_etag(&register_path(key)).await {
        Ok(found) => found,
        Err(ClientError::Rejected { status, .. }) if status == StatusCode::NOT_FOUND => {
            return Ok(None);
        }
        Err(error) => return Err(error.into()),
    };
    let found = parse_register(register, etag)?;
    if let Register::Conflict(_) = found.register {
        return Err(conflict_error(key));
    }
    // Only `cp` mode has numeric entity tags.
    let is_number = |tag: &String| tag.trim_matches('"').parse::<u64>().is_ok();
    Ok(found.etag.filter(|tag| !is_number(tag)))
}

/// Writes the register.
pub async fn write_register(
    control: &Client,
    key: &str,
    value: &Value,
    if_match: Option<&str>,
) -> Result<TaggedRegister, CommandError> {
    let body = json!({ "value": value });
    match control.put_if(&register_path(key), &body, if_match).await {
        Ok((register, etag)) => parse_register(register, etag),
        Err(error) if is_conflict(&error) => {
            print_notice(&format!(
                "it was changed meanwhile: read it again with `meridian config get {key}`"
            ));
            Err(error.into())
        }
        Err(error) => Err(error.into()),
    }
}

pub fn is_conflict(error: &ClientError) -> bool {
    matches!(error, ClientError::Rejected { code: Some(code), .. } if code == "rev_conflict")
}

pub fn register_path(key: &str) -> String {
    format!("/v1/config/{}", encode_query(key))
}

pub fn parse_register(
    register: Value,
    etag: Option<String>,
) -> Result<TaggedRegister, CommandError> {
    let register = Register::deserialize(register);
    let register = register.map_err(|error| CommandError::Failed(error.to_string()))?;
    Ok(TaggedRegister { register, etag })
}
