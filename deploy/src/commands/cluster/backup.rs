//! `meridian backup` and `meridian restore`: the configuration and the drained regions, in a
//! human-readable file.
//!
//! # Invariants
//! - Purges are not restored, so a restore cannot undo one: a running control plane keeps its log,
//!   and edges drop their entire cache when they see a new log.
//! - Nothing changes before the entire file has been read, and nothing is overwritten without
//!   `--replace`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::slice;
use std::time::SystemTime;

use http::StatusCode;
use meridian_config::atomic_file::{DEFAULT_MODE, write_atomically};
use meridian_config::control::consistency::Engine;
use meridian_config::site_rule::empty_lists::shorten_long_forms;
use meridian_config::site_secrets::redact_site;
use meridian_config::text::read_text_file;
use meridian_config::units::Region;
use meridian_control_tls::encryption::is_encrypted_empty;
use meridian_control_tls::redacted_sites::is_redacted;
use meridian_control_wire::register::{Register, Registers};
use meridian_control_wire::replica_status::ReplicaStatus;
use meridian_control_wire::site_history::HISTORY_PREFIX;
use meridian_control_wire::{Intent, IntentRequest, Regions};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};

use crate::cli::backup::{BackupArgs, RestoreArgs};
use crate::client::error::ClientError;
use crate::client::{Client, encode_query};
use crate::commands::content::config::register_path;
use crate::commands::content::config::site::SITE_PREFIX;
use crate::commands::node::run::runtime;
use crate::error::{CommandError, error_chain};
use crate::output::{Format, print_notice, write_result};
use crate::target::Target;

/// The format version of backup files.
const VERSION: u64 = 1;

/// Max size of a backup file, in bytes.
const MAX_FILE_SIZE: u64 = 1 << 30;

/// Max keys listed in a message.
const MAX_LISTED: usize = 5;

/// The content of a backup file.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)] // a misspelt field must not be ignored
struct Backup {
    meridian_backup: u64,
    /// When it was created: RFC 3339, UTC.
    at: String,
    drained: BTreeSet<Region>,
    /// Registers by key.
    config: BTreeMap<String, Value>,
    /// All values of registers in conflict.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    conflicts: BTreeMap<String, Vec<Value>>,
}

impl Backup {
    /// Fetches the current state of the control plane.
    async fn from_control(control: &Client) -> Result<Self, CommandError> {
        match Self::fetch(control, Some("secrets=stored")).await {
            // Older replicas reject the parameter, and list everything without it.
            Err(CommandError::Client(ClientError::Rejected {
                status: StatusCode::BAD_REQUEST,
                ..
            })) => {
                let backup = Self::fetch(control, None).await?;
                if backup.registers().values().flatten().any(|value| is_redacted(value)) {
                    return Err(CommandError::Failed(
                        "replicas of two versions answered: try again".to_owned(),
                    ));
                }
                Ok(backup)
            }
            backup => backup,
        }
    }

    async fn fetch(control: &Client, parameter: Option<&str>) -> Result<Self, CommandError> {
        let at = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let mut backup = Self { meridian_backup: VERSION, at, ..Self::default() };
        let mut after = None;
        loop {
            let query: Vec<&str> = parameter.into_iter().chain(after.as_deref()).collect();
            let separator = if query.is_empty() { "" } else { "?" };
            let target = format!("/v1/config{separator}{}", query.join("&"));
            let page: Registers = control.get(&target).await?;
            for register in page.registers {
                match register {
                    Register::Single(entry) => drop(backup.config.insert(entry.key, entry.value)),
                    Register::Conflict(conflict) => {
                        // If a value conflicts with its deletion, the value is kept.
                        let values = conflict.siblings.into_iter().filter_map(|entry| entry.value);
                        backup.conflicts.insert(conflict.key, values.collect());
                    }
                }
            }
            let Some(next) = page.next else { break };
            after = Some(format!("after={}", encode_query(&next)));
        }
        let Regions { regions } = control.get("/v1/regions").await?;
        let drained = regions.into_iter().filter(|entry| entry.intent == Intent::Drained);
        backup.drained = drained.map(|entry| entry.region).collect();
        Ok(backup)
    }

    /// Parses a backup file.
    fn parse(text: &str) -> Result<Self, String> {
        let content: Value = serde_json::from_str(text)
            .map_err(|error| format!("is damaged or incomplete: {error}"))?;
        match content.get("meridian_backup").and_then(Value::as_u64) {
            Some(VERSION) => {}
            Some(found) => {
                return Err(format!(
                    "has version {found}, and this meridian reads version {VERSION}"
                ));
            }
            None => return Err("was not made by `meridian backup`".to_owned()),
        }
        serde_json::from_value(content).map_err(|error| error.to_string())
    }

    /// Rewrites the sites of earlier releases into a form that replicas accept.
    fn upgrade_sites(mut self) -> Self {
        let conflicts = self.conflicts.iter_mut().map(|(key, all)| (key, all.as_mut_slice()));
        let single = self.config.iter_mut().map(|(key, value)| (key, slice::from_mut(value)));
        let sites = conflicts.chain(single).filter(|(key, _)| key.starts_with(SITE_PREFIX));
        for site in sites.flat_map(|(_, values)| values) {
            for rule in site.get_mut("rule").and_then(Value::as_array_mut).into_iter().flatten() {
                if let Some(Value::String(text)) = rule.pointer_mut("/passwords/htpasswd")
                    && is_encrypted_empty(text)
                {
                    text.clear();
                }
            }
            shorten_long_forms(site);
        }
        self
    }

    /// All values of each register, except site histories, which a restore only adds and never
    /// replaces.
    fn registers(&self) -> BTreeMap<&str, Vec<&Value>> {
        let conflicts =
            self.conflicts.iter().map(|(key, all)| (key.as_str(), all.iter().collect()));
        let single = self.config.iter().map(|(key, value)| (key.as_str(), vec![value]));
        conflicts.chain(single).filter(|(key, _)| !key.starts_with(HISTORY_PREFIX)).collect()
    }
}

/// The differences between the control plane and a backup.
#[derive(Debug, PartialEq, Default, Serialize)]
struct Changes<'c> {
    /// Registers to write.
    #[serde(serialize_with = "serialize_redacted")]
    written: BTreeMap<&'c str, Vec<&'c Value>>,
    removed: Vec<&'c str>,
    drained: Vec<&'c Region>,
    undrained: Vec<&'c Region>,
    /// Registers and drains that the restore would overwrite or remove.
    #[serde(skip)]
    lost: Vec<&'c str>,
}

/// Redacts the secrets of sites, which are in clear text in a backup made without an encryption
/// key.
fn serialize_redacted<S: Serializer>(
    written: &BTreeMap<&str, Vec<&Value>>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(written.iter().map(|(key, values)| {
        let redact = |value: &&Value| match key.strip_prefix("site/") {
            Some(_) => redact_site(value),
            None => (*value).clone(),
        };
        (key, values.iter().map(redact).collect::<Vec<Value>>())
    }))
}

impl<'c> Changes<'c> {
    fn between(current: &'c Backup, backup: &'c Backup) -> Self {
        let before = current.registers();
        let mut written = backup.registers();
        let removed: Vec<_> =
            before.keys().copied().filter(|key| !written.contains_key(key)).collect();
        written.retain(|key, values| before.get(key) != Some(values));
        let replaced = written.keys().copied().filter(|key| before.contains_key(key));
        let undrained: Vec<_> = current.drained.difference(&backup.drained).collect();
        let regions = undrained.iter().map(|region| region.as_str());
        let lost = replaced.chain(removed.iter().copied()).chain(regions).collect();
        let drained = backup.drained.difference(&current.drained).collect();
        Self { written, removed, drained, undrained, lost }
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Applies the changes to the control plane.
    async fn apply(&self, control: &Client) -> Result<(), CommandError> {
        for (key, values) in &self.written {
            let (path, mut etag) = fetch_etag(control, key).await?;
            for value in values {
                // Only the first write has the ETag; the others are added as siblings.
                control.put_if(&path, &json!({ "value": value }), etag.take().as_deref()).await?;
            }
        }
        for key in &self.removed {
            let (path, etag) = fetch_etag(control, key).await?;
            if etag.is_some() {
                control.delete_if(&path, etag.as_deref()).await?;
            }
        }
        let drained = self.drained.iter().map(|region| (region, Intent::Drained));
        let undrained = self.undrained.iter().map(|region| (region, Intent::Active));
        for (region, state) in drained.chain(undrained) {
            let path = format!("/v1/regions/{region}/intent");
            control.put(&path, &json!(IntentRequest { state })).await?;
        }
        Ok(())
    }
}

/// The path of a register, and its entity tag if it exists.
async fn fetch_etag(control: &Client, key: &str) -> Result<(String, Option<String>), CommandError> {
    let path = register_path(key);
    match control.get_with_etag(&path).await {
        Ok((_, etag)) => Ok((path, etag)),
        Err(error) if error.is_not_found() => Ok((path, None)),
        Err(error) => Err(error.into()),
    }
}

fn file_error(file: &Path, reason: &str) -> CommandError {
    CommandError::Failed(format!("{} {reason}", file.display()))
}

/// Writes a backup of the control plane to a file.
pub(crate) fn backup(args: &BackupArgs) -> Result<(), CommandError> {
    let target = Target::find(&args.target)?;
    let backup = runtime(1)?.block_on(Backup::from_control(&target.control))?;
    let text = format!("{:#}\n", json!(backup));
    write_atomically(&args.file, text.as_bytes(), DEFAULT_MODE)
        .map_err(|error| file_error(&args.file, &format!("cannot be written: {error}")))?;
    let values = backup.registers().len();
    let regions = backup.drained.len();
    let summary = json!({ "file": args.file, "registers": values, "drained": backup.drained });
    write_result(&summary, Format::from_flag(args.target.json), |_| {
        let file = args.file.display();
        format!(
            "wrote {file}. Configuration values: {values}, drained regions: {regions}\nTo restore \
             them: meridian restore {file}"
        )
    })
}

/// Restores the control plane from a backup file.
pub(crate) fn restore(args: &RestoreArgs) -> Result<(), CommandError> {
    let text = read_text_file(&args.file, MAX_FILE_SIZE)
        .map_err(|reason| file_error(&args.file, &reason.to_string()))?;
    let backup =
        Backup::parse(&text).map_err(|reason| file_error(&args.file, &reason))?.upgrade_sites();
    let target = Target::find(&args.target)?;
    let runtime = runtime(1)?;
    let current = runtime.block_on(Backup::from_control(&target.control))?.upgrade_sites();
    let changes = Changes::between(&current, &backup);
    if !args.replace && !changes.lost.is_empty() {
        let reason = format!(
            "differs from the control plane in {}: use --replace to restore the backup anyway; \
             `meridian backup` to another file saves the current state",
            format_truncated(&changes.lost)
        );
        return Err(file_error(&args.file, &reason));
    }
    runtime.block_on(async {
        check_conflicts(&target.control, &changes, &args.file).await?;
        restore_histories(&target.control, &current, &backup).await;
        changes.apply(&target.control).await
    })?;
    write_result(&changes, Format::from_flag(args.target.json), |changes| {
        if changes.is_empty() {
            return format!("the control plane has all of {} already", args.file.display());
        }
        let written = changes.written.len();
        let removed = changes.removed.len();
        let drained = changes.drained.len();
        let undrained = changes.undrained.len();
        format!(
            "as on {}. Values written: {written}, removed: {removed}; regions drained: {drained}, \
             undrained: {undrained}",
            backup.at
        )
    })
}

/// Restores the histories that the control plane lacks. A failure must not keep the sites from being restored.
async fn restore_histories(control: &Client, current: &Backup, backup: &Backup) {
    for (key, value) in &backup.config {
        if key.starts_with(HISTORY_PREFIX)
            && !current.config.contains_key(key)
            && let Err(error) = control.put(&register_path(key), &json!({ "value": value })).await
        {
            print_notice(&format!("{key} is not restored: {}", error_chain(&error)));
        }
    }
}

/// Rejects conflicting values for a register, unless the control plane uses the `ap` engine.
async fn check_conflicts(
    control: &Client,
    changes: &Changes<'_>,
    file: &Path,
) -> Result<(), CommandError> {
    let conflicts = changes.written.iter().filter(|(_, values)| values.len() > 1);
    let conflicts: Vec<&str> = conflicts.map(|(key, _)| *key).collect();
    if conflicts.is_empty() {
        return Ok(());
    }
    let status: ReplicaStatus = control.get("/v1/status").await?;
    if status.consistency.config == Engine::Ap {
        return Ok(());
    }
    let reason = format!(
        "has several values for {}, and this control plane keeps one: move the right one from \
         `conflicts` to `config`",
        format_truncated(&conflicts)
    );
    Err(file_error(file, &reason))
}

/// Formats the first `MAX_LISTED` names, and the number of the remaining ones.
fn format_truncated(names: &[&str]) -> String {
    let shown = names.get(..MAX_LISTED).unwrap_or(names).join(", ");
    match names.len().saturating_sub(MAX_LISTED) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Backup, Changes, format_truncated};

    fn backup(content: serde_json::Value) -> Backup {
        let mut whole = json!({"meridian_backup": 1, "at": "T", "drained": [], "config": {}});
        whole.as_object_mut().unwrap().extend(content.as_object().unwrap().clone());
        Backup::parse(&whole.to_string()).unwrap()
    }

    #[test]
    fn finds_what_differs_and_what_is_lost() {
        let copy = backup(json!({"config": {"new": null, "other": 1, "same": 1},
            "conflicts": {"two": [1, 2]}, "drained": ["fra"]}));
        let now = backup(json!({"config": {"gone": 1, "other": 2, "same": 1, "two": 1},
            "drained": ["iad"]}));
        let changes = Changes::between(&now, &copy);
        assert_eq!(changes.lost, ["other", "two", "gone", "iad"]);
        let want = json!({"written": {"new": [null], "other": [1], "two": [1, 2]},
            "removed": ["gone"], "drained": ["fra"], "undrained": ["iad"]});
        assert_eq!(json!(changes), want);
        assert!(Changes::between(&backup(json!({})), &copy).lost.is_empty(), "a new one");
        assert!(Changes::between(&copy, &copy).is_empty());
    }

    #[test]
    fn says_what_another_file_is() {
        let whole = json!(backup(json!({"config": {"a": 1}}))).to_string();
        let rows = [
            (&whole[..whole.len() - 1], "is damaged or incomplete"),
            ("{\"version\":1}", "was not made by `meridian backup`"),
            (
                "{\"meridian_backup\":2,\"new\":1}",
                "has version 2, and this meridian reads version 1",
            ),
            ("{\"meridian_backup\":1}", "missing field"),
        ];
        for (text, want) in rows {
            let why = Backup::parse(text).unwrap_err();
            assert!(why.starts_with(want), "{why}");
        }
    }

    #[test]
    fn messages_name_a_few() {
        assert_eq!(format_truncated(&["a", "b"]), "a, b");
        assert_eq!(
            format_truncated(&["a", "b", "c", "d", "e", "f", "g"]),
            "a, b, c, d, e and 2 more"
        );
    }
}
