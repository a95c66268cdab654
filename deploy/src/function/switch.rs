//! Which function a site uses: `function` in the register `site/NAME`.

use std::collections::BTreeMap;

use meridian_config::origin_url::OriginUrl;
use meridian_config::site_function::{Canary, Function};
use meridian_config::units::{CodeName, Ratio, Region};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::cli::function::OnErrorArg;
use crate::config::{current, write};
use crate::error::CommandError;
use crate::target::Target;

/// The site as it is.
#[derive(Debug)]
pub(super) struct Switch<'t> {
    target: &'t Target,
    key: String,
    site: Value,
    /// The entity tag of the register.
    seen: Option<String>,
}

/// What to change.
#[derive(Debug)]
pub(super) struct Change<'c> {
    pub(super) code: &'c CodeName,
    /// Regions whose edges get it, and the share of clients there: without both, all get it.
    pub(super) regions: &'c [Region],
    pub(super) share: Option<Ratio>,
    pub(super) env: &'c BTreeMap<String, String>,
    pub(super) fetch_origins: &'c [OriginUrl],
    pub(super) on_error: Option<OnErrorArg>,
}

static NO_VALUES: BTreeMap<String, String> = BTreeMap::new();

impl<'c> Change<'c> {
    /// All clients get this version; the rest stays.
    pub(super) fn all_to(code: &'c CodeName) -> Self {
        Self {
            code,
            regions: &[],
            share: None,
            env: &NO_VALUES,
            fetch_origins: &[],
            on_error: None,
        }
    }

    /// The function of a site after the change.
    fn applied(&self, function: Option<&Value>) -> Value {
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
            set("on_error", on_error.word().into());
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

impl<'t> Switch<'t> {
    /// Reads the site from the control plane, or from the edges if only their files have it.
    pub(super) async fn open(target: &'t Target, site: &str) -> Result<Self, CommandError> {
        let key = format!("site/{site}");
        let (value, seen) = current(target, &key).await?;
        if value.get("origins").is_none() {
            let text =
                format!("there is no site {site}; the site of `meridian up` is called default");
            return Err(CommandError::Usage(text));
        }
        Ok(Self { target, key, site: value, seen })
    }

    fn function(&self) -> Option<Function> {
        Function::deserialize(self.site.get("function")?).ok()
    }

    /// The version for all clients without another one, if it is in the control plane.
    pub(super) fn code(&self) -> Option<CodeName> {
        self.function()?.code
    }

    /// The clients that get a version.
    pub(super) fn clients_of(&self, code: &CodeName) -> Option<String> {
        let function = self.function()?;
        let canaries = function.canary.iter().filter(|canary| canary.code == *code).map(clients);
        let canaries: Vec<String> = canaries.collect();
        match (function.code.as_ref() == Some(code), function.canary.is_empty()) {
            (true, true) => Some("all".to_owned()),
            (true, false) => Some("all others".to_owned()),
            (false, _) => (!canaries.is_empty()).then(|| canaries.join("; ")),
        }
    }

    /// Switches all edges. What another writer has changed meanwhile is not overwritten.
    pub(super) async fn to(mut self, change: &Change<'_>) -> Result<(), CommandError> {
        let function = change.applied(self.site.get("function"));
        if let Some(site) = self.site.as_object_mut() {
            site.insert("function".to_owned(), function);
        }
        write(&self.target.control, &self.key, &self.site, self.seen.as_deref()).await?;
        Ok(())
    }
}

fn clients(canary: &Canary) -> String {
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
        let first =
            Change { on_error: Some(OnErrorArg::Pass), ..Change::all_to(&one) }.applied(None);
        assert_eq!(first, json!({"code": one, "canary": [], "file": null, "on_error": "pass"}));

        let (env, regions) = ([("A".to_owned(), "b".to_owned())].into(), ["nrt".parse().unwrap()]);
        let canary = Change {
            env: &env,
            regions: &regions,
            share: Some(Ratio::new(0.5)),
            ..Change::all_to(&two)
        };
        let canary = canary.applied(Some(&first));
        let function = Function::deserialize(&canary).unwrap();
        assert_eq!((function.code.as_ref(), &function.env), (Some(&one), &env));
        assert_eq!(clients(&function.canary[0]), "50% in nrt");

        let all = Function::deserialize(Change::all_to(&two).applied(Some(&canary))).unwrap();
        assert_eq!((all.code, all.canary, all.env), (Some(two), vec![], env));
    }
}
