//! `[site.function]`: a JavaScript module that handles the requests of a site.
//!
//! Its code is in a register of the control plane (`code/HASH`), or in a file on the edge. Only an
//! edge's own configuration can introduce file paths: a register may only repeat paths that appear
//! there.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::origin_url::OriginRef;
use crate::site_rule::When;
use crate::site_rule::when::check_when;
use crate::units::{CodeName, Ratio, Region};
use crate::violation::{KeyPath, Violation};

/// Max number of canary versions.
const MAX_CANARIES: usize = 8;
/// Max number of values in `env`.
const MAX_VALUES: usize = 64;
/// Max size of `env`, names and values together: it is copied into every instance of the function.
const MAX_ENV_SIZE: usize = 32 << 10;

/// A JavaScript module that handles the site's requests, in the form
/// `export default { async fetch(request, env) { return fetch(request) } }`. It needs exactly one
/// of `code` and `file`.
#[derive(Clone, PartialEq, Deserialize, Serialize)]
pub struct Function {
    /// The hash of its code, which the control plane stores as `code/HASH`.
    /// `meridian function deploy` writes both.
    /// Example: `"sha256:2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824"`
    #[serde(default)]
    pub code: Option<CodeName>,
    /// A file with its code. A change takes effect as soon as the file is saved and loads. A site
    /// that is set at run time can only use files that the edge's own file names.
    /// Example: `"hello.js"`
    #[serde(default)]
    pub file: Option<PathBuf>,
    /// What clients get if the function fails or reaches a limit.
    #[serde(default)]
    pub on_error: OnError,
    /// The requests that the function handles; by default all. The conditions are those of rules,
    /// except that `status`, `kind` and `response_header` cannot be used: the response is not known
    /// yet.
    #[serde(default)]
    pub when: When,
    /// Strings that the function gets as `env`. Together with `secrets`, at most 64 values and
    /// 32KiB.
    /// Example: `{ GREETING = "hello" }`
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// Like `env`, for secret values. They are encrypted in the control plane, and masked in what
    /// the function logs.
    /// Example: `{ API_KEY = "a-secret-key" }`
    #[serde(default)]
    pub secrets: BTreeMap<String, String>,
    /// Passes the client's `Range` and conditional headers on to the function's `fetch()`, so that
    /// it sees 206 and 304 responses, as on other platforms. Otherwise it sees whole responses, and
    /// the edge applies ranges and conditions to what it returns.
    #[serde(default)]
    pub sees_ranges: bool,
    /// Which URLs identify the responses that the function fetches in the cache.
    #[serde(default)]
    pub key_url: KeyUrl,
    /// Other servers that `fetch()` may reach, at most 32: `http://` or `https://` URLs without a
    /// path, or names of the site's `[[upstream]]` tables. `control.origin_networks` applies to
    /// them as to the site's origins.
    /// Example: `["https://auth.example.com"]`
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fetch_origins: Vec<OriginRef>,
    /// See [`Canary`].
    #[serde(default)]
    pub canary: Vec<Canary>,
}

impl fmt::Debug for Function {
    /// Omits `secrets`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { code, file, canary, .. } = self;
        let mut debug = f.debug_struct("Function");
        debug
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
    /// The response without the function, unless the function has already sent a request that must
    /// not be repeated.
    Pass,
}

/// Which URLs identify a cached response that a function has fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyUrl {
    /// The client's URL and the fetched one. A purge of either removes the response.
    #[default]
    Both,
    /// Only the fetched URL. Clients that lead to the same URL share the response, and only a purge
    /// of that URL removes it.
    Fetched,
}

/// A canary release: another version of the function for some clients. It needs `regions` or
/// `share`. There may be 8, and the first that selects a client wins.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Canary {
    /// The hash of its code in the control plane.
    /// Example: `"sha256:486ea46224d1bb4fb680f34f7c9ad96a8f24ec88be73ea8e5a6c65260e9cb8a7"`
    pub code: CodeName,
    /// The regions whose edges use it. If empty, all do.
    /// Example: `["nrt"]`
    #[serde(default)]
    pub regions: Vec<Region>,
    /// The fraction of clients that get it, selected by IP address, so that a client keeps its
    /// version.
    /// Default: all clients.
    /// Example: `0.05`
    #[serde(default)]
    pub share: Option<Ratio>,
}

impl Function {
    /// The code hashes of all versions.
    pub fn code_names(&self) -> impl Iterator<Item = &CodeName> {
        self.code.iter().chain(self.canary.iter().map(|canary| &canary.code))
    }

    pub(crate) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if self.code.is_some() == self.file.is_some() {
            let rule = "needs exactly one of code and file";
            errors.push(at.error(rule).with(&at.key("code")).with(&at.key("file")));
        }
        if self.file.as_ref().is_some_and(|file| file.as_os_str().is_empty()) {
            errors.push(at.key("file").invalid(&self.file, "must not be empty"));
        }
        let here = at.key("when");
        check_when(&self.when, &here, errors);
        let client_keys =
            [("network", self.when.network.len()), ("country", self.when.country.len())];
        for (key, _) in client_keys.into_iter().filter(|(_, entries)| *entries > 0) {
            errors.push(
                here.key(key).error("is only for rules: a function gets it with the request"),
            );
        }
        for condition in self.when.conditions().filter(|condition| condition.needs_response()) {
            errors.push(here.key(condition.name()).error("is not known before the function runs"));
        }
        self.check_env(at, errors);
        if self.canary.len() > MAX_CANARIES {
            let rule = format!("must have at most {MAX_CANARIES} entries");
            errors.push(at.key("canary").invalid(&self.canary.len(), rule));
        }
        for (index, canary) in self.canary.iter().enumerate() {
            if canary.regions.is_empty() && canary.share.is_none() {
                let rule =
                    "needs regions or share: without them it would replace all other versions";
                errors.push(at.key("canary").index(index).error(rule));
            }
        }
    }

    fn check_env(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let here = at.key("env");
        let secrets = at.key("secrets");
        let count = self.env.len() + self.secrets.len();
        if count > MAX_VALUES {
            let rule = format!("must have at most {MAX_VALUES} values, with secrets");
            errors.push(here.invalid(&count, rule).with(&secrets));
        }
        let all = self.env.iter().chain(&self.secrets);
        let size: usize = all.map(|(name, value)| name.len() + value.len()).sum();
        if size > MAX_ENV_SIZE {
            let rule =
                format!("must have at most {MAX_ENV_SIZE} bytes of names and values, with secrets");
            errors.push(here.invalid(&size, rule).with(&secrets));
        }
        for (at, values) in [(&here, &self.env), (&secrets, &self.secrets)] {
            if values.contains_key("") {
                errors.push(at.error("must not have a value without a name"));
            }
        }
        if let Some(name) = self.secrets.keys().find(|name| self.env.contains_key(*name)) {
            errors.push(secrets.key(name).error("is also set in env").with(&here));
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
                "secrets.A: is also set in env",
            ),
        ];
        for (text, want) in rows {
            let found = rules(&text).join("\n");
            assert!(found.contains(want), "{want} in {found:?}");
        }
    }
}
