//! Suggests settings that would avoid misses, if the evidence shows that they are safe. An input is
//! a query parameter, cookie or header; its evidence is the pairs of responses that were equal
//! although the input differed.
//!
//! People paste advice without reading its caveats.
//!
//! # Invariants
//! - A fix is one setting, or one rule of three lines.
//! - None is about TTLs or cookies. Single responses cannot show whether that is safe, so it is left
//!   to `meridian tune`.

use std::collections::BTreeMap;
use std::path::Path;

use meridian_config::load::parse_site_with_warnings;
use meridian_config::pattern::glob_match;
use meridian_config::query::Query;
use meridian_config::tracking::is_tracking_cookie;
use meridian_control_wire::traffic::{
    COOKIE, Cause, Detail, EdgeTraffic, Evidence, PARAMETER, UNCHANGED, is_tracking_input,
};
use serde_json::Value;

use crate::traffic::remedy::{Advice, Remedy};
use crate::traffic::wording::describe_input;

/// Min pairs of equal responses for any advice.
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
    /// For each parameter with evidence: the directory in which it can be ignored, or the reason why
    /// it cannot.
    verdicts: BTreeMap<&'t str, Result<&'t str, String>>,
}

impl<'t> Advisor<'t> {
    pub(super) fn new(traffic: &'t EdgeTraffic) -> Self {
        let query = traffic.query.clone().and_then(|value| serde_json::from_value(value).ok());
        let compared = traffic.evidence.iter().filter(|one| one.input.starts_with(PARAMETER));
        let mut verdicts: BTreeMap<_, _> =
            compared.map(|one| (&*one.input, judge_evidence(one))).collect();
        // Those of analytics services need no comparisons, so that all `utm_` ones are advised at once.
        let tracking = list_inputs(traffic).filter(|input| is_tracking_input(input));
        verdicts.extend(tracking.filter(|input| is_parameter(input)).map(|it| (it, Ok(ROOT))));
        let mut advisor = Self { traffic, query, verdicts };
        advisor.reject_differing();
        advisor
    }

    /// Whether each edge that saw a difference for `set` has found that its page always differs.
    fn is_unstable(&self, set: &[String]) -> bool {
        let EdgeTraffic { differing, unstable, .. } = self.traffic;
        unstable.iter().filter(|page| page.inputs == set).count()
            >= differing.iter().filter(|other| *other == set).count()
    }

    /// If a set of inputs changed a response and all of them would be ignored, rejects them all.
    /// Small sets go first: an input that is already rejected explains the larger sets that contain
    /// it.
    fn reject_differing(&mut self) {
        let mut sets: Vec<&'t Vec<String>> = self.traffic.differing.iter().collect();
        sets.sort_by_key(|set| set.len());
        for same_size in sets.chunk_by(|one, other| one.len() == other.len()) {
            let is_ignored = |input: &String| {
                self.is_dropped(input)
                    || input.strip_prefix(COOKIE).is_some_and(is_tracking_cookie)
                    || matches!(self.verdicts.get(input.as_str()), Some(Ok(_)))
            };
            let is_unsafe = |set: &&Vec<String>| set.len() == 1 || set.iter().all(is_ignored);
            for set in Vec::from_iter(same_size.iter().copied().filter(is_unsafe)) {
                let is_unstable = self.is_unstable(set);
                for input in set.iter().filter(|input| !is_unstable || !is_tracking_input(input)) {
                    let name = describe_input(input);
                    let reason = if is_unstable {
                        format!(
                            "cannot tell whether {name} matters, as pages differ at every fetch"
                        )
                    } else {
                        format!("responses differed with {name}")
                    };
                    self.verdicts.insert(input, Err(reason));
                }
            }
        }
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
                Advice::Tune
            }
            (Cause::NotStored | Cause::Expired, detail) if TUNABLE.contains(&detail) => {
                Advice::Tune
            }
            (Cause::Expired, UNCHANGED) => self.advise_on_expiry(row),
            _ => advise_on_edges(row, self.traffic),
        }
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
        let inputs = inputs.split(' ').filter(|input| !self.is_dropped(input));
        let scopes: Vec<&str> = inputs.map(|it| self.find_verdict(it)).collect::<Result<_, _>>()?;
        let scope = scopes.into_iter().max_by_key(|scope| scope.len());
        let scope = scope.ok_or("the site already ignores these parameters")?;
        // The last `query` that matches replaces the others, so it has all that can be dropped there.
        let harmless = self.verdicts.keys().filter(|input| {
            !self.is_dropped(input)
                && self.find_verdict(input).is_ok_and(|it| scope.starts_with(it))
        });
        let names = format_list(harmless.filter_map(|input| input.strip_prefix(PARAMETER)));
        if self.query != Some(Query::default()) {
            let names = names.trim_matches(['[', ']']);
            let paths = if scope == ROOT { "" } else { &format!(", only for {scope}*") };
            let hint = format!("In the site file, add {names} to query.drop{paths}.");
            return Ok(Advice::Change { remedy: Remedy::ExtendQuery, toml: None, hint });
        }
        // A plain key at the end of a file would become part of the last rule.
        let toml = match scope {
            ROOT => format!("[query]\ndrop = {names}"),
            _ => format_rule(scope, &format!("query.drop = {names}")),
        };
        let hint = "No response differed because of these parameters.".to_owned();
        Ok(advise_rule(Remedy::DropParameters, toml, hint))
    }

    fn find_verdict(&self, input: &str) -> Result<&'t str, String> {
        let verdict = self.verdicts.get(input).ok_or_else(|| describe_shortfall(input, 0))?;
        if verdict.is_ok() && self.traffic.differing_is_full && !is_tracking_input(input) {
            return Err("responses depend on too many inputs to compare".to_owned());
        }
        verdict.clone()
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

/// Judges one parameter on its own.
fn judge_evidence(evidence: &Evidence) -> Result<&str, String> {
    let input = evidence.input.as_str();
    if evidence.equal < MIN_PAIRS {
        return Err(describe_shortfall(input, evidence.equal));
    }
    find_scope(&evidence.prefix)
        .filter(|_| is_parameter(input))
        .ok_or_else(|| format!("no rule can name {} on these paths", describe_input(input)))
}

fn describe_shortfall(input: &str, pairs: u64) -> String {
    let name = describe_input(input);
    format!("only {pairs} of the {MIN_PAIRS} comparisons needed to rule out an effect of {name}")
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
