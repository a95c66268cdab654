//! Reads and changes which function a site uses: `function` in the register `site/NAME`.

use std::collections::BTreeMap;

use meridian_config::origin_url::OriginUrl;
use meridian_config::site_function::{Canary, Function};
use meridian_config::units::{CodeName, Ratio, Region};
use meridian_support::error::CommandError;
use meridian_support::registers::{fetch_effective, write_register};
use meridian_support::site_home::Home;
use meridian_support::target::Target;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::cli::function::OnErrorArg;

/// The current configuration of a site, read in order to change its function.
#[derive(Debug)]
pub(super) struct SiteFunction<'t> {
    target: &'t Target,
    key: String,
    site: Value,
    /// The entity tag of the register.
    etag: Option<String>,
}

/// A change to a site's function.
#[derive(Debug)]
pub(super) struct Change<'c> {
    pub(super) code: &'c CodeName,
    /// The regions of a canary. If empty and `share` is `None`, all clients get the version.
    pub(super) regions: &'c [Region],
    pub(super) share: Option<Ratio>,
    pub(super) env: &'c BTreeMap<String, String>,
    pub(super) fetch_origins: &'c [OriginUrl],
    pub(super) on_error: Option<OnErrorArg>,
}

static EMPTY_ENV: BTreeMap<String, String> = BTreeMap::new();

impl<'c> Change<'c> {
    /// Gives this version to all clients, and leaves the other settings unchanged.
    pub(super) fn for_all_clients(code: &'c CodeName) -> Self {
        Self {
            code,
            regions: &[],
            share: None,
            env: &EMPTY_ENV,
            fetch_origins: &[],
            on_error: None,
        }
    }

    /// The function of a site after the change.
    fn apply_to(&self, function: Option<&Value>) -> Value {
        let mut function = function.and_then(Value::as_object).cloned().unwrap_or_default();
        let mut set = |name: &str, value: Value| function.insert(name.to_owned(), value);
        if self.regions.is_empty() && self.share.is_none() {
            set("code", json!(self.code));
            set("canary", json!([]));
            set("file", Value::Null);
        } else {
            let canary = json!({ "code": self.code, "regions": self.regions, "share": self.share });
            set("canary", json!([canary]));
        }
        if let Some(on_error) = self.on_error {
            set("on_error", on_error.as_str().into());
        }
        if !self.env.is_empty() {
            let mut env =
                function.get("env").and_then(Value::as_object).cloned().unwrap_or_default();
            env.extend(self.env.iter().map(|(name, value)| (name.clone(), value.clone().into())));
            function.insert("env".to_owned(), env.into());
        }
        for origin in self.fetch_origins.iter().map(|origin| json!(origin)) {
            let listed =
                function.entry("fetch_origins").or_insert_with(|| json!([])).as_array_mut();
            if let Some(listed) = listed.filter(|listed| !listed.contains(&origin)) {
                listed.push(origin);
            }
        }
        function.into()
    }
}

impl<'t> SiteFunction<'t> {
    /// Reads the site from the control plane, or from the edges if only their files have it.
    pub(super) async fn fetch(target: &'t Target, site: &str) -> Result<Self, CommandError> {
        let key = format!("site/{site}");
        let (value, etag) = fetch_effective(target, &key).await?;
        if value.as_object().is_none_or(Map::is_empty) {
            let text =
                format!("there is no site {site}; the site of `meridian up` is called default");
            return Err(CommandError::Usage(text));
        }
        Ok(Self { target, key, site: value, etag })
    }

    fn function(&self) -> Option<Function> {
        Function::deserialize(self.site.get("function")?).ok()
    }

    /// The version for clients outside of any canary, if it is stored in the control plane.
    pub(super) fn code(&self) -> Option<CodeName> {
        self.function()?.code
    }

    /// Describes which clients get the version `code`; `None` if no client does.
    pub(super) fn describe_clients(&self, code: &CodeName) -> Option<String> {
        let function = self.function()?;
        let canaries =
            function.canary.iter().filter(|canary| canary.code == *code).map(describe_canary);
        let canaries: Vec<String> = canaries.collect();
        match (function.code.as_ref() == Some(code), function.canary.is_empty()) {
            (true, true) => Some("all".to_owned()),
            (true, false) => Some("all others".to_owned()),
            (false, _) => (!canaries.is_empty()).then(|| canaries.join("; ")),
        }
    }

    /// Writes the change for all edges, without overwriting concurrent changes.
    pub(super) async fn apply(
        mut self,
        home: &Home<'_>,
        change: &Change<'_>,
    ) -> Result<(), CommandError> {
        let function = change.apply_to(self.site.get("function"));
        if let Some(site) = self.site.as_object_mut() {
            site.insert("function".to_owned(), function);
        }
        let etag = home.store_initial(&self.site).await?.or(self.etag);
        write_register(&self.target.control, &self.key, &self.site, etag.as_deref()).await?;
        Ok(())
    }
}

fn describe_canary(canary: &Canary) -> String {
    let share = canary.share.map(|share| format!("{}%", (share.get() * 1e4).round() / 1e2));
    let regions: Vec<&str> = canary.regions.iter().map(Region::as_str).collect();
    let regions = (!regions.is_empty()).then(|| regions.join(", "));
    match (share, regions) {
        (Some(share), Some(regions)) => format!("{share} in {regions}"),
        (share, regions) => share.or(regions).unwrap_or_else(|| "all".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_keeps_the_rest_of_the_function() {
        let name = |n: u8| CodeName::from_digest(&[n; 32]);
        let (one, two) = (name(1), name(2));
        let first = Change { on_error: Some(OnErrorArg::Pass), ..Change::for_all_clients(&one) }
            .apply_to(None);
        assert_eq!(first, json!({"code": one, "canary": [], "file": null, "on_error": "pass"}));

        let (env, regions) = ([("A".to_owned(), "b".to_owned())].into(), ["nrt".parse().unwrap()]);
        let canary = Change {
            env: &env,
            regions: &regions,
            share: Some(Ratio::new(0.5)),
            ..Change::for_all_clients(&two)
        };
        let canary = canary.apply_to(Some(&first));
        let function = Function::deserialize(&canary).unwrap();
        assert_eq!((function.code.as_ref(), &function.env), (Some(&one), &env));
        assert_eq!(describe_canary(&function.canary[0]), "50% in nrt");

        let all =
            Function::deserialize(Change::for_all_clients(&two).apply_to(Some(&canary))).unwrap();
        assert_eq!((all.code, all.canary, all.env), (Some(two), vec![], env));
    }
}
