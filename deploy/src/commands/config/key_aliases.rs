//! Old and new key names in the sites that the commands write.
//!
//! The replica may be an earlier release, so a site is sent with the old names, as it is stored.

use meridian_config::renamed::{other_site_name, respell_violation, to_stored_site};
use serde_json::Value;

use crate::client::error::ClientError;
use crate::commands::config::assign::assign_field;
use crate::commands::config::site::SITE_PREFIX;
use crate::error::CommandError;

/// Converts `value` to the stored form of the register `key`: a site gets the old key names.
pub(super) fn to_stored(key: &str, value: &Value) -> Result<Value, CommandError> {
    if !key.starts_with(SITE_PREFIX) {
        return Ok(value.clone());
    }
    to_stored_site(key, value).map_err(|violations| CommandError::Usage(violations.to_string()))
}

/// Rewrites the violations in `error` to use the key names, old or new, that `written` uses.
pub(super) fn respell_error(mut error: ClientError, written: &Value) -> ClientError {
    if let ClientError::Rejected { violations, .. } = &mut error {
        for violation in violations {
            *violation = respell_violation(violation, written);
        }
    }
    error
}

/// Applies each `NAME=VALUE` to the `value` of the register `key`. In a site, setting a key removes
/// its old or new alias.
pub(super) fn apply_changes(
    key: &str,
    value: &mut Value,
    changes: &[String],
) -> Result<(), String> {
    let names: Vec<&str> =
        changes.iter().filter_map(|text| Some(text.split_once('=')?.0)).collect();
    for name in names.iter().filter(|_| key.starts_with(SITE_PREFIX)) {
        let Some(other) = other_site_name(name) else { continue };
        if names.contains(&other) {
            return Err(format!("{name} and {other} are the same key: set only one of them"));
        }
        assign_field(value, &format!("{other}=null"))?;
    }
    changes.iter().try_for_each(|change| assign_field(value, change))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{apply_changes, to_stored};

    #[test]
    fn either_name_replaces_the_stored_key() {
        let rows = [
            ("site/a", "default_ttl=2m", json!({"default_lifetime": "2m"})),
            ("site/a", "default_lifetime=2m", json!({"default_lifetime": "2m"})),
            ("site/a", "default_ttl=null", json!({})),
            ("other", "default_ttl=2m", json!({"default_lifetime": "1m", "default_ttl": "2m"})),
        ];
        for (key, change, want) in rows {
            let mut value = json!({"default_lifetime": "1m"});
            apply_changes(key, &mut value, &[change.to_owned()]).unwrap();
            assert_eq!(to_stored(key, &value).unwrap(), want, "{key} {change}");
        }
    }

    #[test]
    fn rejects_both_names_of_a_key() {
        let both = ["default_ttl=1m".to_owned(), "default_lifetime=2m".to_owned()];
        let error = apply_changes("site/a", &mut json!({}), &both).unwrap_err();
        assert!(error.contains("are the same key"), "{error}");
        let both = json!({"rule": [{"ttl": "1m", "edge_lifetime": "2m"}]});
        let error = to_stored("site/a", &both).unwrap_err().to_string();
        assert!(error.contains("rule[0].edge_lifetime: is the old name of `ttl`"), "{error}");
    }
}
