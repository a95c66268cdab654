//! Suggests settings that would avoid misses. An input is a query parameter, cookie or header.
//!
//! People paste advice without reading its caveats.
//!
//! # Invariants
//! - A fix is one setting, or one rule of three lines.
//! - Only the parameters of analytics services are dropped. Equal responses do not show that another
//!   is unused: `?v=` has no effect until the next release.
//! - None is about TTLs or cookies. Single responses cannot show whether that is safe, so it is left
//!   to `meridian tune`.

use std::collections::BTreeSet;
use std::path::Path;

use meridian_config::load::parse_site_with_warnings;
use meridian_config::pattern::glob_match;
use meridian_config::query::Query;
use meridian_control_wire::traffic::{
    COOKIE, Cause, Detail, EdgeTraffic, PARAMETER, UNCHANGED, is_tracking_input,
};
use serde_json::Value;

use crate::traffic::remedy::{Advice, Remedy};
use crate::traffic::wording::describe_input;

/// Min unchanged responses for advice on expiry.
const MIN_PAIRS: u64 = 20;

/// Min percentage of expired responses that were unchanged, for advice on expiry.
const MIN_UNCHANGED: u64 = 95;

/// The scope of the entire site.
const ROOT: &str = "/";

/// The details of misses for which `meridian tune` may find a rule.
const TUNABLE: &[&str] = &[
    "no-lifetime",
    "asset-no-ttl",
    "no-cache",
    "max-age-0",
    "no-validator",
    "cookie",
    "vary-cookie",
    "credentials",
    "analytics-cookies",
];

/// A smaller gain from more memory is not worth suggesting.
const MIN_MEMORY_GAIN: f64 = 0.005;

/// Derives the advice for one site.
#[derive(Debug)]
pub(super) struct Advisor<'t> {
    traffic: &'t EdgeTraffic,
    query: Option<Query>,
}

impl<'t> Advisor<'t> {
    pub(super) fn new(traffic: &'t EdgeTraffic) -> Self {
        let query = traffic.query.clone().and_then(|value| serde_json::from_value(value).ok());
        Self { traffic, query }
    }

    /// Whether each edge that saw a difference for `set` has found that its page always differs.
    fn is_unstable(&self, set: &[String]) -> bool {
        let EdgeTraffic { differing, unstable, .. } = self.traffic;
        unstable.iter().filter(|page| page.inputs == set).count()
            >= differing.iter().filter(|other| *other == set).count()
    }

    /// # Errors
    /// Why the parameter `input` has to stay in the cache key.
    fn check_parameter(&self, input: &str) -> Result<(), String> {
        let name = describe_input(input);
        if !is_tracking_input(input) || !is_parameter(input) {
            return Err(format!("the application may use {name}"));
        }
        let mut sets = self.traffic.differing.iter();
        if sets.any(|set| set.iter().any(|other| other == input) && !self.is_unstable(set)) {
            return Err(format!("responses differed with {name}"));
        }
        Ok(())
    }

    /// Whether the site's `query` setting already leaves `input` out of the key.
    fn is_dropped(&self, input: &str) -> bool {
        let (Some(query), Some(name)) = (&self.query, input.strip_prefix(PARAMETER)) else {
            return false;
        };
        let has_name = |patterns: &[String]| patterns.iter().any(|one| glob_match(one, name));
        has_name(&query.drop) || query.keep.as_deref().is_some_and(|keep| !has_name(keep))
    }

    /// The advice for the requests of `row`.
    pub(super) fn advise(&self, row: &Detail) -> Advice {
        match (row.cause, row.detail.as_str()) {
            (Cause::Query, inputs) if inputs.split(' ').all(|it| it.starts_with(PARAMETER)) => {
                self.advise_on_parameters(inputs).unwrap_or_else(Advice::Withheld)
            }
            (Cause::Variant, inputs) if inputs.split(' ').all(|it| it.starts_with(COOKIE)) => {
                self.advise_tuning()
            }
            (Cause::NotStored | Cause::Expired, detail) if TUNABLE.contains(&detail) => {
                self.advise_tuning()
            }
            (Cause::Expired, UNCHANGED) => self.advise_on_expiry(row),
            _ => advise_on_edges(row, self.traffic),
        }
    }

    fn advise_tuning(&self) -> Advice {
        if self.traffic.is_tuned { Advice::None } else { Advice::Tune }
    }

    fn advise_on_expiry(&self, row: &Detail) -> Advice {
        let all = self.traffic.totals.causes.get(&Cause::Expired).copied().unwrap_or_default();
        // The rule does not affect responses with other details. Changed ones have none.
        let known = self.traffic.details.iter().filter(|other| other.cause == Cause::Expired);
        let unchanged = row.requests;
        let expired = unchanged + all.saturating_sub(known.map(|other| other.requests).sum());
        let is_stable = unchanged >= MIN_PAIRS && unchanged * 100 >= expired * MIN_UNCHANGED;
        let Some(scope) = find_scope(&row.prefix).filter(|_| is_stable) else {
            return Advice::None;
        };
        let rule = format_rule(scope, "stale_while_revalidate = \"1m\"");
        let hint = "Clients need not wait for the refresh.".to_owned();
        advise_rule(Remedy::StaleWhileRevalidate, rule, hint)
    }

    /// The advice for misses that differed in these parameters. It only helps if it covers them all.
    fn advise_on_parameters(&self, inputs: &str) -> Result<Advice, String> {
        let keyed = Vec::from_iter(inputs.split(' ').filter(|input| !self.is_dropped(input)));
        if keyed.is_empty() {
            return Err("the site already ignores these parameters".to_owned());
        }
        keyed.into_iter().try_for_each(|input| self.check_parameter(input))?;
        // Collect the parameters of all rows, so that all `utm_` ones are advised at once.
        let harmless: BTreeSet<_> = list_inputs(self.traffic)
            .filter(|input| !self.is_dropped(input) && self.check_parameter(input).is_ok())
            .collect();
        let names = format_list(harmless.iter().filter_map(|input| input.strip_prefix(PARAMETER)));
        if self.query != Some(Query::default()) {
            let names = names.trim_matches(['[', ']']);
            let hint = format!("In the site file, add {names} to query.drop.");
            return Ok(Advice::Change { remedy: Remedy::ExtendQuery, toml: None, hint });
        }
        // A plain key at the end of a file would become part of the last rule.
        let toml = format!("[query]\ndrop = {names}");
        let hint = "These parameters belong to analytics services.".to_owned();
        Ok(advise_rule(Remedy::DropParameters, toml, hint))
    }
}

/// The advice that is about the edges, and so needs no site.
pub(super) fn advise_on_edges(row: &Detail, traffic: &EdgeTraffic) -> Advice {
    let (remedy, hint) = match (row.cause, row.detail.as_str(), traffic.memory_gain) {
        (Cause::Evicted, _, Some(gain)) if gain < MIN_MEMORY_GAIN => {
            return Advice::Withheld("twice the memory would hardly raise the hit ratio".into());
        }
        (Cause::Evicted, _, gain) => {
            let gain = gain.map(|gain| {
                format!(" Twice the memory would gain about {:.1} points.", gain * 100.0)
            });
            let hint = "Raise cache.capacity at the edges, or --capacity of meridian up.";
            (Remedy::RaiseCapacity, format!("{hint}{}", gain.unwrap_or_default()))
        }
        (Cause::NotStored, "max-body", _) => {
            (Remedy::RaiseMaxBody, "Raise cache.max_body at the edges to cache it.".to_owned())
        }
        _ => return Advice::None,
    };
    Advice::Change { remedy, toml: None, hint }
}

fn advise_rule(remedy: Remedy, toml: String, hint: String) -> Advice {
    if is_valid(&toml) { Advice::Change { remedy, toml: Some(toml), hint } } else { Advice::None }
}

fn list_inputs(traffic: &EdgeTraffic) -> impl Iterator<Item = &str> {
    traffic.details.iter().flat_map(|row| row.detail.split(' '))
}

/// The directory of `prefix`, unless a pattern cannot name it literally.
fn find_scope(prefix: &str) -> Option<&str> {
    let scope = prefix.rfind('/').and_then(|last| prefix.get(..=last)).unwrap_or(ROOT);
    (scope.starts_with(ROOT) && is_literal(scope)).then_some(scope)
}

pub(crate) fn is_literal(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'*')
}

/// Whether `input` is a parameter that a setting can name exactly.
fn is_parameter(input: &str) -> bool {
    let name = input.strip_prefix(PARAMETER).filter(|name| is_literal(name));
    name.is_some_and(|name| is_valid(&format!("query.drop = {}", format_list([name]))))
}

/// Whether `advice` loads without a warning.
pub(crate) fn is_valid(advice: &str) -> bool {
    let text = format!("origin = \"http://127.0.0.1:8000\"\n{advice}");
    parse_site_with_warnings(&text, Path::new("advice")).is_ok_and(|(_, found)| found.is_empty())
}

/// A TOML array. For printable ASCII, a JSON string is also a TOML string.
pub(crate) fn format_list<'n>(names: impl IntoIterator<Item = &'n str>) -> String {
    let quoted = Vec::from_iter(names.into_iter().map(|name| Value::from(name).to_string()));
    format!("[{}]", quoted.join(", "))
}

fn format_rule(scope: &str, setting: &str) -> String {
    format!("[[rule]]\nwhen.path = {}\n{setting}", format_list([&*format!("{scope}*")]))
}
