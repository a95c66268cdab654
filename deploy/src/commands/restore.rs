//! `meridian restore`: makes a running control plane match a backup.
//!
//! # Invariants
//! - Purges are not restored, so a restore cannot undo one: a running control plane keeps its log,
//!   and edges revalidate their entire cache when they see a new log.
//! - Nothing changes before the entire file has been read, and nothing is overwritten without
//!   `--replace`. Certificates and histories are never overwritten.

use std::collections::BTreeMap;
use std::path::Path;

use meridian_config::control::consistency::Engine;
use meridian_config::site_secrets::redact_site;
use meridian_config::units::Region;
use meridian_control_wire::join::{DRAINED_PREFIX, Nodes};
use meridian_control_wire::replica_status::ReplicaStatus;
use meridian_control_wire::site_history::HISTORY_PREFIX;
use meridian_control_wire::{Intent, IntentRequest};
use meridian_report::client::Client;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::output::{Format, print_notice, write_result};
use meridian_support::registers::register_path;
use meridian_support::runtime::runtime;
use meridian_support::target::Target;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::cli::backup::RestoreArgs;
use crate::commands::backup::format::{Backup, file_error};

/// Max keys listed in a message.
const MAX_LISTED: usize = 5;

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
            let path = format!("{path}?restore=true");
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

/// Restores the control plane from a backup file.
pub(crate) fn restore(args: &RestoreArgs) -> Result<(), CommandError> {
    let mut backup = Backup::read(&args.file)?;
    let control = Target::find(&args.target)?.control;
    let runtime = runtime(1)?;
    let current = runtime.block_on(Backup::from_control(&control))?.upgrade_sites();
    runtime.block_on(skip_drains_of_earlier_edges(&control, &current, &mut backup));
    let changes = Changes::between(&current, &backup);
    if !args.replace && !changes.lost.is_empty() {
        let reason = format!(
            "differs from the control plane in {}: use --replace to restore the backup anyway; \
             `meridian backup` to another file saves the current state",
            format_truncated(&changes.lost)
        );
        return Err(file_error(&args.file, &reason));
    }
    runtime.block_on(apply_backup(&control, &current, &backup, &args.file))?;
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

/// Like `restore --replace`, for a replica that no node uses yet.
pub(crate) async fn replace_state(
    control: &Client,
    backup: &Backup,
    file: &Path,
) -> Result<(), CommandError> {
    let current = Backup::from_control(control).await?.upgrade_sites();
    apply_backup(control, &current, backup, file).await
}

async fn apply_backup(
    control: &Client,
    current: &Backup,
    backup: &Backup,
    file: &Path,
) -> Result<(), CommandError> {
    let changes = Changes::between(current, backup);
    check_conflicts(control, &changes, file).await?;
    restore_missing(control, current, backup).await;
    changes.apply(control).await
}

/// Leaves the drain of an edge as it is if the edge has joined since the backup: the backup then
/// describes an earlier edge of that name.
async fn skip_drains_of_earlier_edges(control: &Client, current: &Backup, backup: &mut Backup) {
    // Replicas without `[join]` do not know when a node joined.
    let Ok(Nodes { nodes }) = control.get("/v1/nodes").await else { return };
    for node in nodes {
        let key = format!("{DRAINED_PREFIX}{}", node.name);
        if node.joined.is_some_and(|joined| joined >= backup.at)
            && !current.config.contains_key(&key)
            && backup.config.remove(&key).is_some()
        {
            print_notice(&format!("{} is not drained: it has joined since the backup", node.name));
        }
    }
}

/// Restores the certificates and histories that the control plane lacks. It runs before the sites
/// are written, so that they order no certificates. A failure must not keep the sites from being
/// restored.
async fn restore_missing(control: &Client, current: &Backup, backup: &Backup) {
    // Orders come before certificates: a replica writes an order for a certificate without a site.
    let certificates = backup.certificates.iter().rev();
    let certificates = certificates.filter(|(key, _)| !current.certificates.contains_key(*key));
    let histories = backup
        .config
        .iter()
        .filter(|(key, _)| key.starts_with(HISTORY_PREFIX) && !current.config.contains_key(*key));
    let certificates = certificates.map(|(key, text)| (key, json!({ "value": text })));
    let histories = histories.map(|(key, value)| (key, json!({ "value": value })));
    for (key, body) in certificates.chain(histories) {
        if let Err(error) = control.put(&register_path(key), &body).await {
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
    fn messages_name_a_few() {
        assert_eq!(format_truncated(&["a", "b"]), "a, b");
        assert_eq!(
            format_truncated(&["a", "b", "c", "d", "e", "f", "g"]),
            "a, b, c, d, e and 2 more"
        );
    }
}
