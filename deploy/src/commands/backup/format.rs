//! The content of a backup file.
//!
//! Version 2 adds `certificates` and `cluster`. A backup without them has version 1.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::SystemTime;
use std::{io, slice};

use meridian_config::site_secrets::is_encrypted;
use meridian_config::text::{read_all_text, read_text_file};
use meridian_config::units::Region;
use meridian_config::violation::redact_error;
use meridian_control_tls::encrypted_sites::upgrade_encrypted_site;
use meridian_control_tls::site_tls::TLS_PREFIX;
use meridian_control_wire::register::{Register, Registers};
use meridian_control_wire::site_history::HISTORY_PREFIX;
use meridian_control_wire::{Intent, Regions};
use meridian_report::client::{Client, encode_query};
use meridian_report::sites::SITE_PREFIX;
use meridian_support::error::CommandError;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The newest format version of backup files.
const VERSION: u64 = 2;

/// Max size of a backup file, in bytes.
const MAX_FILE_SIZE: u64 = 1 << 30;

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)] // a misspelt field must not be ignored
pub(crate) struct Backup {
    meridian_backup: u64,
    /// When it was created: RFC 3339, UTC.
    pub(crate) at: String,
    pub(crate) drained: BTreeSet<Region>,
    /// Registers by key.
    pub(crate) config: BTreeMap<String, Value>,
    /// All values of registers in conflict.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    conflicts: BTreeMap<String, Vec<Value>>,
    /// The encrypted ACME account, orders and certificates, by register key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) certificates: BTreeMap<String, String>,
    /// The encrypted CA, tokens and nodes of a cluster from `meridian init`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<String>,
}

pub(crate) fn file_error(file: &Path, reason: &str) -> CommandError {
    CommandError::Failed(format!("{} {reason}", file.display()))
}

impl Backup {
    /// Fetches the current state of the control plane, without `cluster`.
    pub(crate) async fn from_control(control: &Client) -> Result<Self, CommandError> {
        let at = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let mut backup = Self { at, ..Self::default() };
        let mut after = String::new();
        loop {
            let target = format!("/v1/config?secrets=all{after}");
            let page: Registers = control.get(&target).await?;
            for register in page.registers {
                match register {
                    Register::Single(entry) => match entry.value {
                        Value::String(text)
                            if entry.key.starts_with(TLS_PREFIX) && is_encrypted(&text) =>
                        {
                            backup.certificates.insert(entry.key, text);
                        }
                        value => drop(backup.config.insert(entry.key, value)),
                    },
                    Register::Conflict(conflict) => {
                        // If a value conflicts with its deletion, the value is kept.
                        let values = conflict.siblings.into_iter().filter_map(|entry| entry.value);
                        backup.conflicts.insert(conflict.key, values.collect());
                    }
                }
            }
            let Some(next) = page.next else { break };
            after = format!("&after={}", encode_query(&next));
        }
        let Regions { regions } = control.get("/v1/regions").await?;
        let drained = regions.into_iter().filter(|entry| entry.intent == Intent::Drained);
        backup.drained = drained.map(|entry| entry.region).collect();
        Ok(backup)
    }

    pub(crate) fn format(mut self) -> String {
        let is_extended = self.cluster.is_some() || !self.certificates.is_empty();
        self.meridian_backup = if is_extended { VERSION } else { 1 };
        format!("{:#}\n", json!(self))
    }

    pub(crate) fn read(file: &Path) -> Result<Self, CommandError> {
        let text = if file.as_os_str() == "-" {
            read_all_text(io::stdin(), MAX_FILE_SIZE)
        } else {
            read_text_file(file, MAX_FILE_SIZE)
        };
        let text = text.map_err(|reason| file_error(file, &reason.to_string()))?;
        Ok(Self::parse(&text).map_err(|reason| file_error(file, &reason))?.upgrade_sites())
    }

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let content: Value = serde_json::from_str(text)
            .map_err(|error| format!("is damaged or incomplete: {error}"))?;
        match content.get("meridian_backup").and_then(Value::as_u64) {
            Some(1..=VERSION) => {}
            Some(found) => {
                return Err(format!(
                    "has version {found}, and this meridian reads versions 1 to {VERSION}"
                ));
            }
            None => return Err("was not made by `meridian backup`".to_owned()),
        }
        serde_json::from_value(content).map_err(|error| redact_error(&error))
    }

    /// Rewrites the sites of earlier releases into a form that replicas accept.
    pub(crate) fn upgrade_sites(mut self) -> Self {
        let conflicts = self.conflicts.iter_mut().map(|(key, all)| (key, all.as_mut_slice()));
        let single = self.config.iter_mut().map(|(key, value)| (key, slice::from_mut(value)));
        let sites = conflicts.chain(single).filter(|(key, _)| key.starts_with(SITE_PREFIX));
        for site in sites.flat_map(|(_, values)| values) {
            *site = upgrade_encrypted_site(site.take());
        }
        self
    }

    /// All values of each register, except site histories, which a restore only adds and never
    /// replaces.
    pub(crate) fn registers(&self) -> BTreeMap<&str, Vec<&Value>> {
        let conflicts =
            self.conflicts.iter().map(|(key, all)| (key.as_str(), all.iter().collect()));
        let single = self.config.iter().map(|(key, value)| (key.as_str(), vec![value]));
        conflicts.chain(single).filter(|(key, _)| !key.starts_with(HISTORY_PREFIX)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Backup;

    #[test]
    fn has_the_oldest_version_that_fits() {
        let plain = Backup::default();
        let extended = Backup { cluster: Some(String::new()), ..Backup::default() };
        let version = |backup: Backup| Backup::parse(&backup.format()).unwrap().meridian_backup;
        assert_eq!([plain, extended].map(version), [1, 2]);
    }

    #[test]
    fn says_what_another_file_is() {
        let whole = Backup::default().format();
        let rows = [
            (&whole[..whole.len() - 2], "is damaged or incomplete"),
            ("{\"version\":1}", "was not made by `meridian backup`"),
            (
                "{\"meridian_backup\":3,\"new\":1}",
                "has version 3, and this meridian reads versions 1 to 2",
            ),
            ("{\"meridian_backup\":1}", "missing field"),
        ];
        for (text, want) in rows {
            let why = Backup::parse(text).unwrap_err();
            assert!(why.starts_with(want), "{why}");
        }
    }
}
