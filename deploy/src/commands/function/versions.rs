//! The version history of a site's function: the register `versions/SITE`, most recently used
//! first.
//!
//! # Invariants
//! - Code is removed from the control plane only if no history and no site refers to it.

use std::collections::BTreeSet;

use meridian_config::timestamp;
use meridian_config::units::CodeName;
use meridian_control_node::sys;
use meridian_control_wire::function::FunctionView;
use meridian_control_wire::register::{Register, Registers};
use meridian_report::client::{Client, encode_query};
use meridian_support::error::CommandError;
use meridian_support::function_module::remove_code;
use meridian_support::function_names::short_code_name;
use meridian_support::registers::{fetch_value, write_register};
use meridian_support::table::Table;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::commands::function::site_function::SiteFunction;

/// Max versions available for rollback.
const MAX_VERSIONS: usize = 20;
/// Max code parts across all versions of a site, about 16 MiB, because each edge keeps them in
/// memory. Two versions of the max size fit.
const MAX_PARTS: usize = 256;
/// Prefix of the registers with version histories.
const VERSIONS_PREFIX: &str = "versions/";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Versions {
    #[serde(default)]
    versions: Vec<Version>,
    /// The entity tag of the register.
    #[serde(skip)]
    seen: Option<String>,
}

/// One deployed version.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Version {
    pub(super) code: CodeName,
    /// The file that it came from.
    pub(super) file: String,
    /// When it was last deployed: RFC 3339, UTC.
    at: String,
    /// The number of its parts in the control plane.
    #[serde(default)]
    pub(super) parts: usize,
}

/// A version, for output.
#[derive(Debug, Serialize)]
pub(super) struct VersionStats {
    #[serde(flatten)]
    version: Version,
    /// The clients that get it, if any.
    clients: Option<String>,
    /// Requests that the version has answered. Like the next two fields, summed over all edges that
    /// responded.
    answered: u64,
    failed: u64,
    cpu_seconds: f64,
}

impl Versions {
    pub(super) async fn read(control: &Client, site: &str) -> Result<Self, CommandError> {
        let Some((value, seen)) = fetch_value(control, &format!("{VERSIONS_PREFIX}{site}")).await?
        else {
            return Ok(Self::default());
        };
        let list = Self::deserialize(value).map_err(|error| {
            CommandError::Failed(format!(
                "the configuration key {VERSIONS_PREFIX}{site} is not a list of versions: {error}"
            ))
        })?;
        Ok(Self { seen, ..list })
    }

    /// Makes this version the most recently used one.
    pub(super) fn push_front(&mut self, code: &CodeName, file: &str, parts: usize) {
        self.versions.retain(|version| version.code != *code);
        let at = timestamp::format_seconds(sys::wall());
        self.versions.insert(0, Version { code: code.clone(), file: file.to_owned(), at, parts });
    }

    /// Adds the site's active version, if it was deployed by other means.
    pub(super) fn record_active(&mut self, code: Option<CodeName>) {
        if let Some(code) =
            code.filter(|code| self.versions.iter().all(|version| version.code != *code))
        {
            self.push_front(&code, "-", 0);
        }
    }

    fn count_retained(&self) -> usize {
        let mut parts = 0_usize;
        let fits = |version: &&Version| {
            parts = parts.saturating_add(version.parts);
            parts <= MAX_PARTS
        };
        self.versions.iter().take(MAX_VERSIONS).take_while(fits).count()
    }

    /// Writes the history. Returns the versions that were dropped to stay within the limits.
    pub(super) async fn write(
        &mut self,
        control: &Client,
        site: &str,
    ) -> Result<Vec<CodeName>, CommandError> {
        let dropped = self.versions.split_off(self.count_retained());
        write_register(
            control,
            &format!("{VERSIONS_PREFIX}{site}"),
            &json!(self),
            self.seen.as_deref(),
        )
        .await?;
        Ok(dropped.into_iter().map(|version| version.code).collect())
    }

    /// The version that `wanted` names: `previous`, or a prefix of a name.
    pub(super) fn find(&self, wanted: &str) -> Result<&Version, String> {
        if wanted == "previous" {
            let previous = self.versions.get(1);
            return previous.ok_or_else(|| "there is no previous version".to_owned());
        }
        let prefix = wanted.strip_prefix("sha256:").unwrap_or(wanted).to_ascii_lowercase();
        let mut found =
            self.versions.iter().filter(|version| version.code.hash().starts_with(&prefix));
        match (found.next(), found.next()) {
            (Some(one), None) => Ok(one),
            (Some(_), Some(_)) => {
                Err(format!("several versions start with {wanted}: use a longer name"))
            }
            (None, _) if self.versions.is_empty() => Err("no version was deployed yet".to_owned()),
            (None, _) => {
                let names = self.versions.iter().map(|version| short_code_name(&version.code));
                Err(format!(
                    "there is no version {wanted}; there are {}",
                    Vec::from_iter(names).join(", ")
                ))
            }
        }
    }

    /// All versions, with their clients and statistics.
    pub(super) fn into_stats(
        self,
        site: &SiteFunction<'_>,
        views: &[FunctionView],
    ) -> Vec<VersionStats> {
        let to_stats = |version: Version| {
            let counts = views.iter().flat_map(|view| &view.versions);
            let counts: Vec<_> =
                counts.filter(|count| count.version == version.code.as_str()).collect();
            VersionStats {
                clients: site.describe_clients(&version.code),
                answered: counts.iter().map(|count| count.answered).sum(),
                failed: counts.iter().map(|count| count.failed).sum(),
                cpu_seconds: counts.iter().map(|count| count.cpu_seconds).sum(),
                version,
            }
        };
        self.versions.into_iter().map(to_stats).collect()
    }
}

pub(super) fn format_versions(site: &str, stats: &[VersionStats]) -> String {
    if stats.is_empty() {
        return format!("No version of a function was deployed to {site}.");
    }
    let mut table = Table::default()
        .text_col("version")
        .text_col("file")
        .text_col("deployed")
        .text_col("clients")
        .num_col("answered")
        .num_col("failed")
        .num_col("ms each");
    for row in stats {
        let requests = row.answered + row.failed;
        #[expect(clippy::cast_precision_loss, reason = "for display")]
        let ms_per_request =
            if requests == 0 { 0.0 } else { row.cpu_seconds * 1e3 / requests as f64 };
        table.add_row([
            short_code_name(&row.version.code).to_owned(),
            row.version.file.clone(),
            row.version.at.clone(),
            row.clients.clone().unwrap_or_else(|| "-".to_owned()),
            row.answered.to_string(),
            row.failed.to_string(),
            format!("{ms_per_request:.2}"),
        ]);
    }
    table.to_string()
}

/// Removes code from the control plane that no site can roll back to.
pub(super) async fn remove_unused(
    control: &Client,
    dropped: Vec<CodeName>,
) -> Result<(), CommandError> {
    if dropped.is_empty() {
        return Ok(());
    }
    let used = used_hashes(control).await?;
    for code in dropped.iter().filter(|code| !used.contains(code.hash())) {
        remove_code(control, code).await?;
    }
    Ok(())
}

/// The code hashes that any version history or site refers to.
async fn used_hashes(control: &Client) -> Result<BTreeSet<String>, CommandError> {
    let mut used = BTreeSet::new();
    for prefix in ["site/", VERSIONS_PREFIX] {
        let mut after = prefix.to_owned();
        loop {
            let page = format!("/v1/config?after={}", encode_query(&after));
            let Registers { registers, next, .. } = control.get(&page).await?;
            let keys = registers.iter().map(|register| (register.key().key, register));
            let matching: Vec<_> = keys.take_while(|(key, _)| key.starts_with(prefix)).collect();
            let is_past_prefix = matching.len() < registers.len();
            matching.iter().for_each(|(_, register)| add_hashes(register, &mut used));
            match next.filter(|_| !is_past_prefix) {
                Some(next) => after = next,
                None => break,
            }
        }
    }
    Ok(used)
}

/// Adds every string in a register that parses as a code name.
fn add_hashes(register: &Register, used: &mut BTreeSet<String>) {
    fn visit(value: &Value, used: &mut BTreeSet<String>) {
        match value {
            Value::String(text) => {
                used.extend(text.parse::<CodeName>().ok().map(|name| name.hash().to_owned()));
            }
            Value::Array(all) => all.iter().for_each(|value| visit(value, used)),
            Value::Object(all) => all.values().for_each(|value| visit(value, used)),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    visit(&json!(register), used);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(n: u8) -> CodeName {
        CodeName::from_digest(&[n; 32])
    }

    fn versions(all: &[u8]) -> Versions {
        let mut versions = Versions::default();
        all.iter().rev().for_each(|n| versions.push_front(&name(*n), "a.js", 0));
        versions
    }

    #[test]
    fn the_previous_version_is_the_one_used_before() {
        let mut versions = versions(&[0x22, 0x11]);
        let chosen = |versions: &Versions, wanted: &str| {
            versions.find(wanted).ok().map(|one| one.code.clone())
        };
        assert_eq!(chosen(&versions, "previous"), Some(name(0x11)));
        versions.push_front(&name(0x11), "a.js", 0);
        assert_eq!(chosen(&versions, "previous"), Some(name(0x22)), "back and forth");
        assert_eq!(chosen(&versions, "2"), Some(name(0x22)));
        assert_eq!(chosen(&versions, "sha256:1111"), Some(name(0x11)));
        assert!(versions.find("3").unwrap_err().contains("there are 111111111111, 222222222222"));
        versions.push_front(&name(0x12), "a.js", 0);
        assert!(versions.find("1").unwrap_err().contains("several versions"));
        assert!(self::versions(&[1]).find("previous").is_err());
    }

    #[test]
    fn a_version_that_was_deployed_otherwise_is_kept() {
        let mut versions = versions(&[1]);
        versions.record_active(Some(name(1)));
        versions.record_active(Some(name(2)));
        versions.record_active(None);
        let all: Vec<_> = versions.versions.iter().map(|one| one.code.clone()).collect();
        assert_eq!(all, [name(2), name(1)]);
    }

    #[test]
    fn finds_code_wherever_it_is_named() {
        let register: Register = serde_json::from_value(json!({
            "key": "site/a",
            "position": "01",
            "value": {"function": {"code": name(1), "canary": [{"code": name(2)}], "env": {"A": "x"}}},
        }))
        .unwrap();
        let mut used = BTreeSet::new();
        add_hashes(&register, &mut used);
        assert_eq!(used, [name(1).hash().to_owned(), name(2).hash().to_owned()].into());
    }
}
