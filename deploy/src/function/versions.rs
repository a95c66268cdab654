//! The versions that the function of a site has had: the register `versions/SITE`, the last used first.
//!
//! # Invariants
//! - Code is removed from the control plane only if no list has it and no site names it.

use std::collections::BTreeSet;

use meridian_config::timestamp;
use meridian_config::units::CodeName;
use meridian_control_node::sys;
use meridian_control_wire::function::FunctionView;
use meridian_control_wire::register::{Register, Registers};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::client::{Client, query_value};
use crate::config::{current_in, write};
use crate::error::CommandError;
use crate::function::module::remove_code;
use crate::function::names::short_of;
use crate::function::switch::Switch;
use crate::table::Table;

/// Versions that can be returned to.
const MAX_VERSIONS: usize = 20;
/// The parts of all versions of a site, about 16 MiB: each edge has them in memory. The two largest fit.
const MAX_PARTS: usize = 256;
/// Prefix of the registers with lists.
const LISTS: &str = "versions/";

/// See the module.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Versions {
    #[serde(default)]
    versions: Vec<Version>,
    /// The entity tag of the register.
    #[serde(skip)]
    seen: Option<String>,
}

/// One of them.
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
pub(super) struct Described {
    #[serde(flatten)]
    version: Version,
    /// The clients that get it; `None`: none.
    clients: Option<String>,
    /// Sums over all edges that answered.
    answered: u64,
    failed: u64,
    cpu_seconds: f64,
}

impl Versions {
    pub(super) async fn read(control: &Client, site: &str) -> Result<Self, CommandError> {
        let Some((value, seen)) = current_in(control, &format!("{LISTS}{site}")).await? else {
            return Ok(Self::default());
        };
        let list = Self::deserialize(value).map_err(|error| {
            CommandError::Failed(format!(
                "the configuration key {LISTS}{site} is not a list of versions: {error}"
            ))
        })?;
        Ok(Self { seen, ..list })
    }

    /// Makes this version the last used one.
    pub(super) fn add(&mut self, code: &CodeName, file: &str, parts: usize) {
        self.versions.retain(|known| known.code != *code);
        let at = timestamp::format_seconds(sys::wall());
        self.versions.insert(0, Version { code: code.clone(), file: file.to_owned(), at, parts });
    }

    /// Adds the version that a site uses, if it was deployed otherwise.
    pub(super) fn begin_with(&mut self, code: Option<CodeName>) {
        if let Some(code) =
            code.filter(|code| self.versions.iter().all(|known| known.code != *code))
        {
            self.add(&code, "-", 0);
        }
    }

    fn count_kept(&self) -> usize {
        let mut parts = 0_usize;
        let fits = |version: &&Version| {
            parts = parts.saturating_add(version.parts);
            parts <= MAX_PARTS
        };
        self.versions.iter().take(MAX_VERSIONS).take_while(fits).count()
    }

    /// Writes the list. Returns the versions that had no room.
    pub(super) async fn write(
        &mut self,
        control: &Client,
        site: &str,
    ) -> Result<Vec<CodeName>, CommandError> {
        let dropped = self.versions.split_off(self.count_kept());
        write(control, &format!("{LISTS}{site}"), &json!(self), self.seen.as_deref()).await?;
        Ok(dropped.into_iter().map(|version| version.code).collect())
    }

    /// The version that `wanted` names: `previous`, or the beginning of a name.
    pub(super) fn chosen(&self, wanted: &str) -> Result<&Version, String> {
        if wanted == "previous" {
            let before = self.versions.get(1);
            return before.ok_or_else(|| "there is no previous version".to_owned());
        }
        let start = wanted.strip_prefix("sha256:").unwrap_or(wanted).to_ascii_lowercase();
        let mut found = self.versions.iter().filter(|known| known.code.hash().starts_with(&start));
        match (found.next(), found.next()) {
            (Some(one), None) => Ok(one),
            (Some(_), Some(_)) => {
                Err(format!("several versions start with {wanted}: use a longer name"))
            }
            (None, _) if self.versions.is_empty() => Err("no version was deployed yet".to_owned()),
            (None, _) => {
                let names = self.versions.iter().map(|known| short_of(&known.code));
                Err(format!(
                    "there is no version {wanted}; there are {}",
                    Vec::from_iter(names).join(", ")
                ))
            }
        }
    }

    /// All of them, with who gets them and what they have done.
    pub(super) fn described(self, switch: &Switch<'_>, views: &[FunctionView]) -> Vec<Described> {
        let one = |version: Version| {
            let counts = views.iter().flat_map(|view| &view.versions);
            let counts: Vec<_> =
                counts.filter(|known| known.version == version.code.as_str()).collect();
            Described {
                clients: switch.clients_of(&version.code),
                answered: counts.iter().map(|known| known.answered).sum(),
                failed: counts.iter().map(|known| known.failed).sum(),
                cpu_seconds: counts.iter().map(|known| known.cpu_seconds).sum(),
                version,
            }
        };
        self.versions.into_iter().map(one).collect()
    }
}

pub(super) fn table(site: &str, known: &[Described]) -> String {
    if known.is_empty() {
        return format!("No version of a function was deployed to {site}.");
    }
    let mut table = Table::default()
        .words("version")
        .words("file")
        .words("deployed")
        .words("clients")
        .numbers("answered")
        .numbers("failed")
        .numbers("ms each");
    for one in known {
        let requests = one.answered + one.failed;
        #[expect(clippy::cast_precision_loss, reason = "for display")]
        let each = if requests == 0 { 0.0 } else { one.cpu_seconds * 1e3 / requests as f64 };
        table.row([
            short_of(&one.version.code).to_owned(),
            one.version.file.clone(),
            one.version.at.clone(),
            one.clients.clone().unwrap_or_else(|| "-".to_owned()),
            one.answered.to_string(),
            one.failed.to_string(),
            format!("{each:.2}"),
        ]);
    }
    table.to_string()
}

/// Removes code from the control plane that no site can return to.
pub(super) async fn forget(control: &Client, dropped: Vec<CodeName>) -> Result<(), CommandError> {
    if dropped.is_empty() {
        return Ok(());
    }
    let used = used(control).await?;
    for code in dropped.iter().filter(|code| !used.contains(code.hash())) {
        remove_code(control, code).await?;
    }
    Ok(())
}

/// The hashes in all lists and sites.
async fn used(control: &Client) -> Result<BTreeSet<String>, CommandError> {
    let mut used = BTreeSet::new();
    for prefix in ["site/", LISTS] {
        let mut after = prefix.to_owned();
        loop {
            let page = format!("/v1/config?after={}", query_value(&after));
            let Registers { registers, next, .. } = control.get(&page).await?;
            let keys = registers.iter().map(|register| (register.key().key, register));
            let here: Vec<_> = keys.take_while(|(key, _)| key.starts_with(prefix)).collect();
            let is_whole = here.len() < registers.len();
            here.iter().for_each(|(_, register)| add_hashes(register, &mut used));
            match next.filter(|_| !is_whole) {
                Some(next) => after = next,
                None => break,
            }
        }
    }
    Ok(used)
}

/// Adds what may be the name of code in a register, in any of its values.
fn add_hashes(register: &Register, used: &mut BTreeSet<String>) {
    fn within(value: &Value, used: &mut BTreeSet<String>) {
        match value {
            Value::String(text) => {
                used.extend(text.parse::<CodeName>().ok().map(|name| name.hash().to_owned()));
            }
            Value::Array(all) => all.iter().for_each(|value| within(value, used)),
            Value::Object(all) => all.values().for_each(|value| within(value, used)),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    within(&json!(register), used);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(n: u8) -> CodeName {
        CodeName::from_digest(&[n; 32])
    }

    fn versions(all: &[u8]) -> Versions {
        let mut versions = Versions::default();
        all.iter().rev().for_each(|n| versions.add(&name(*n), "a.js", 0));
        versions
    }

    #[test]
    fn the_previous_version_is_the_one_used_before() {
        let mut versions = versions(&[0x22, 0x11]);
        let chosen = |versions: &Versions, wanted: &str| {
            versions.chosen(wanted).ok().map(|one| one.code.clone())
        };
        assert_eq!(chosen(&versions, "previous"), Some(name(0x11)));
        versions.add(&name(0x11), "a.js", 0);
        assert_eq!(chosen(&versions, "previous"), Some(name(0x22)), "back and forth");
        assert_eq!(chosen(&versions, "2"), Some(name(0x22)));
        assert_eq!(chosen(&versions, "sha256:1111"), Some(name(0x11)));
        assert!(versions.chosen("3").unwrap_err().contains("there are 111111111111, 222222222222"));
        versions.add(&name(0x12), "a.js", 0);
        assert!(versions.chosen("1").unwrap_err().contains("several versions"));
        assert!(self::versions(&[1]).chosen("previous").is_err());
    }

    #[test]
    fn a_version_that_was_deployed_otherwise_is_kept() {
        let mut versions = versions(&[1]);
        versions.begin_with(Some(name(1)));
        versions.begin_with(Some(name(2)));
        versions.begin_with(None);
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
