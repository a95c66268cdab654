//! `[site.function]`: a JavaScript module that handles the requests of a site.
//!
//! Its code is in a register of the control plane (`code/HASH`), or in a file of the edge. Only the file of an
//! edge can name files: a register may repeat those that are named there.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::site_rule::When;
use crate::site_rule::check::check_when;
use crate::units::{CodeName, Ratio, Region};
use crate::violation::{KeyPath, Violation};

/// Limit of versions that some clients get in place of the usual one.
const MOST_CANARIES: usize = 8;
/// Limit of values in `env`.
const MOST_VALUES: usize = 64;
/// Size limit of `env`, names and values together: it is copied into every instance of the function.
const LARGEST_ENV: usize = 32 << 10;

/// See the module.
#[derive(Clone, PartialEq, Deserialize, Serialize)]
pub struct Function {
    /// Its code in the control plane. `meridian function deploy` writes both.
    #[serde(default)]
    pub code: Option<CodeName>,
    /// A file with its code, which counts as soon as it is saved and can be loaded.
    #[serde(default)]
    pub file: Option<PathBuf>,
    /// What clients get if it fails.
    #[serde(default)]
    pub on_error: OnError,
    /// Which requests it handles. Default: all.
    #[serde(default)]
    pub when: When,
    /// Values that it gets as `env`.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// Further values in `env` that are not shown: they are sealed in the control plane, and masked in its log.
    #[serde(default)]
    pub secrets: BTreeMap<String, String>,
    /// Passes ranges and conditions of clients on to its `fetch()`, as other platforms do.
    #[serde(default)]
    pub sees_ranges: bool,
    /// Which URLs identify in the store what it fetches.
    #[serde(default)]
    pub key_url: KeyUrl,
    /// Other versions for some clients. The first one that takes a client counts.
    #[serde(default)]
    pub canary: Vec<Canary>,
}

impl fmt::Debug for Function {
    /// Without `secrets`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { code, file, canary, .. } = self;
        let mut shown = f.debug_struct("Function");
        shown
            .field("code", code)
            .field("file", file)
            .field("canary", canary)
            .finish_non_exhaustive()
    }
}

/// What clients get if a function fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OnError {
    /// A 500 with the code `function_failed`.
    #[default]
    Fail,
    /// The answer without the function.
    Pass,
}

/// Which URLs identify a stored response that a function has fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyUrl {
    /// That of the client, and the fetched one: purges of both hold.
    #[default]
    Both,
    /// The fetched one: clients that lead to it share the response, and purges of their URLs do not hold.
    Fetched,
}

/// `[[site.function.canary]]`: another version for some clients.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Canary {
    /// Its code in the control plane.
    pub code: CodeName,
    /// The regions whose edges use it. Default: all.
    #[serde(default)]
    pub regions: Vec<Region>,
    /// The share of clients that get it; a client keeps its version. Default: all.
    #[serde(default)]
    pub share: Option<Ratio>,
}

impl Function {
    /// The code of all versions.
    pub fn codes(&self) -> impl Iterator<Item = &CodeName> {
        self.code.iter().chain(self.canary.iter().map(|canary| &canary.code))
    }

    pub(crate) fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        if self.code.is_some() == self.file.is_some() {
            let rule = "needs exactly one of code and file";
            found.push(at.lacks(rule).with(&at.key("code")).with(&at.key("file")));
        }
        if self.file.as_ref().is_some_and(|file| file.as_os_str().is_empty()) {
            found.push(at.key("file").breaks(&self.file, "must not be empty"));
        }
        let here = at.key("when");
        check_when(&self.when, &here, found);
        for condition in self.when.conditions().filter(|condition| condition.needs_response()) {
            found.push(here.key(condition.name()).lacks("is not known before the function runs"));
        }
        self.check_env(at, found);
        if self.canary.len() > MOST_CANARIES {
            let rule = format!("must be at most {MOST_CANARIES} versions");
            found.push(at.key("canary").breaks(&self.canary.len(), rule));
        }
        for (index, canary) in self.canary.iter().enumerate() {
            if canary.regions.is_empty() && canary.share.is_none() {
                let rule = "needs regions or share: without them it would replace all others";
                found.push(at.key("canary").index(index).lacks(rule));
            }
        }
    }

    fn check_env(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let (here, secrets) = (at.key("env"), at.key("secrets"));
        let count = self.env.len() + self.secrets.len();
        if count > MOST_VALUES {
            let rule = format!("must have at most {MOST_VALUES} values, with secrets");
            found.push(here.breaks(&count, rule).with(&secrets));
        }
        let all = self.env.iter().chain(&self.secrets);
        let size: usize = all.map(|(name, value)| name.len() + value.len()).sum();
        if size > LARGEST_ENV {
            let rule =
                format!("must have at most {LARGEST_ENV} bytes of names and values, with secrets");
            found.push(here.breaks(&size, rule).with(&secrets));
        }
        for (at, values) in [(&here, &self.env), (&secrets, &self.secrets)] {
            if values.contains_key("") {
                found.push(at.lacks("must not have a value without a name"));
            }
        }
        if let Some(name) = self.secrets.keys().find(|name| self.env.contains_key(*name)) {
            found.push(secrets.key(name).lacks("is in env, too").with(&here));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Function;
    use crate::violation::KeyPath;

    fn rules(text: &str) -> Vec<String> {
        let function: Function = toml::from_str(text).unwrap();
        let mut found = Vec::new();
        function.check(&KeyPath::root("f"), &mut found);
        found.into_iter().map(|one| format!("{}: {}", one.key, one.rule)).collect()
    }

    #[test]
    fn needs_one_source_and_conditions_on_requests() {
        let code = format!("code = \"sha256:{}\"\n", "0a".repeat(32));
        assert_eq!(rules(&code), [""; 0]);
        assert_eq!(rules("file = \"a.js\"\nwhen = { path = [\"/a/*\"] }"), [""; 0]);
        let rows = [
            (String::new(), "exactly one of code and file"),
            (format!("{code}file = \"a.js\""), "exactly one of code and file"),
            (format!("{code}when = {{ status = [\"404\"] }}"), "when.status: is not known"),
            (format!("{code}[[canary]]\n{code}"), "canary[0]: needs regions or share"),
            (format!("{code}env = {{ \"\" = \"a\" }}"), "env: must not have a value"),
            (
                format!("{code}env = {{ A = \"a\" }}\nsecrets = {{ A = \"b\" }}"),
                "secrets.A: is in env",
            ),
        ];
        for (text, want) in rows {
            let found = rules(&text).join("\n");
            assert!(found.contains(want), "{want} in {found:?}");
        }
    }
}
