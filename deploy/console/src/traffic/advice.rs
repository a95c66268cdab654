//! Suggests settings that would avoid misses, if the evidence shows that they are safe. An input is
//! a query parameter, cookie or header; its evidence is the pairs of responses that were equal
//! although the input differed.
//!
//! A wrong cache key shows one user's page to another, so no advice is given in case of doubt.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use meridian_config::load::parse_site;
use meridian_config::pattern::glob_match;
use meridian_config::query::Query;
use meridian_control_wire::traffic::{
    COOKIE, Cause, Detail, EdgeTraffic, Evidence, HEADER, PARAMETER, SET_COOKIE, UNCHANGED,
};
use serde_json::Value;

use crate::traffic::tracking::is_tracking;
use crate::traffic::wording::describe_input;

/// Min pairs of equal responses for any advice.
const MIN_PAIRS: u64 = 20;

/// Min percentage of expired responses that were unchanged, for advice on expiry.
const MIN_UNCHANGED: u64 = 95;

/// Headers that identify a user. Removing them would log users out.
const CREDENTIALS: [&str; 2] = ["authorization", "cookie"];

/// The scope of the entire site.
const ROOT: &str = "/";

/// A rule condition that excludes form submissions and other writes.
pub(crate) const READS_ONLY: &str = "when.method = [\"GET\", \"HEAD\"]\n";

/// A rule condition that excludes logged-in users.
pub(crate) const ANONYMOUS_ONLY: &str = "when.header = [{ name = \"Cookie\", present = false }, \
                              { name = \"Authorization\", present = false }]\n";

/// The advice for one row.
#[derive(Debug, Default)]
pub(super) struct Advice {
    pub(super) toml: Option<String>,
    pub(super) hint: Option<String>,
}

impl Advice {
    fn withhold(hint: String) -> Self {
        Self { toml: None, hint: Some(hint) }
    }
}

/// An input that the cache can ignore.
#[derive(Debug)]
struct IgnorableInput<'t> {
    /// The directory that the evidence covers.
    scope: &'t str,
    /// `None`: it is known to belong to an analytics service.
    pairs: Option<u64>,
}

const TRACKING: IgnorableInput<'static> = IgnorableInput { scope: ROOT, pairs: None };

/// Decides which inputs of one site can be ignored, and derives advice from that.
#[derive(Debug)]
pub(super) struct Advisor<'t> {
    traffic: &'t EdgeTraffic,
    query: Option<Query>,
    /// For each input with evidence: the scope in which it can be ignored, or the reason why it
    /// cannot.
    verdicts: BTreeMap<&'t str, Result<IgnorableInput<'t>, String>>,
}

impl<'t> Advisor<'t> {
    /// `rows` are all details of `traffic`, including the remainder row of each cause.
    pub(super) fn new(traffic: &'t EdgeTraffic, rows: &[Detail]) -> Self {
        let query = traffic.query.clone().and_then(|value| serde_json::from_value(value).ok());
        let judged = traffic.evidence.iter().map(|one| (&*one.input, judge_evidence(one, rows)));
        let mut advisor = Self { traffic, query, verdicts: judged.collect() };
        // Before, so that a difference counts against the other inputs of its set; and after, since
        // no response can depend on a cookie that the origin does not receive.
        advisor.accept_tracking_cookies();
        advisor.accept_tracking_parameters();
        advisor.reject_differing();
        advisor.accept_tracking_cookies();
        advisor
    }

    fn accept_tracking_cookies(&mut self) {
        let rows = self.traffic.details.iter();
        let inputs = rows.flat_map(|row| row.detail.split(' '));
        let cookies = inputs.filter(|input| input.starts_with(COOKIE) && is_tracking(input));
        self.verdicts.extend(cookies.map(|input| (input, Ok(TRACKING))));
    }

    /// They need no comparisons, so that all `utm_` parameters are advised at once.
    fn accept_tracking_parameters(&mut self) {
        let inputs = self.traffic.details.iter().flat_map(|row| row.detail.split(' '));
        for input in inputs.filter(|input| input.starts_with(PARAMETER) && is_tracking(input)) {
            if is_expressible(input, ROOT) && !matches!(self.verdicts.get(input), Some(Ok(_))) {
                self.verdicts.insert(input, Ok(TRACKING));
            }
        }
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
        let mut refuted = BTreeSet::new();
        for same_size in sets.chunk_by(|one, other| one.len() == other.len()) {
            let is_ignored = |input: &String| {
                self.is_dropped(input) || matches!(self.verdicts.get(input.as_str()), Some(Ok(_)))
            };
            let unsafe_sets: Vec<&'t Vec<String>> = same_size
                .iter()
                .copied()
                .filter(|set| set.len() == 1 || set.iter().all(is_ignored))
                .collect();
            for set in unsafe_sets {
                let is_unstable = self.is_unstable(set);
                for input in set {
                    let name = describe_input(input);
                    let verdict = match is_unstable {
                        true if is_tracking(input) => Ok(TRACKING),
                        true => Err(format!(
                            "cannot tell whether {name} matters, as pages differ at every fetch"
                        )),
                        false => Err(format!("responses differed with {name}")),
                    };
                    // An unstable page does not outweigh a real difference.
                    if !refuted.contains(input) {
                        self.verdicts.insert(input, verdict);
                    }
                    refuted.extend((!is_unstable).then_some(input));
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
            (_, "") => Advice::default(),
            (Cause::Query | Cause::Variant, inputs) => self.advise_on_inputs(inputs),
            (Cause::NotStored, inputs) if inputs.starts_with(SET_COOKIE) => {
                self.advise_on_inputs(inputs)
            }
            (Cause::Expired, UNCHANGED) => self.advise_on_expiry(row),
            _ => Advice::default(),
        }
    }

    fn advise_on_expiry(&self, row: &Detail) -> Advice {
        let expired = self.traffic.totals.causes.get(&Cause::Expired).copied().unwrap_or_default();
        if row.requests < MIN_PAIRS || row.requests * 100 < expired * MIN_UNCHANGED {
            return Advice::default();
        }
        let rule = find_scope(&row.prefix)
            .map(|scope| format_rule(scope, "stale_while_revalidate = \"1m\""));
        let Some(toml) = rule.filter(|rule| is_valid(rule)) else { return Advice::default() };
        let hint = format!(
            "{} of {expired} expired responses were unchanged. With this rule, clients do not wait \
             for the refresh. A longer TTL would also reduce origin requests.",
            row.requests
        );
        Advice { toml: Some(toml), hint: Some(hint) }
    }

    /// The advice for misses that differed in the inputs listed in `detail`. It only helps if it
    /// covers all of those inputs.
    fn advise_on_inputs(&self, detail: &str) -> Advice {
        let inputs: Vec<&str> = detail.split(' ').filter(|one| !self.is_dropped(one)).collect();
        let found = inputs.iter().map(|input| self.find_verdict(input));
        let found: Vec<&IgnorableInput<'t>> = match found.collect() {
            Ok(found) => found,
            Err(reason) => return Advice::withhold(format!("No advice: {reason}.")),
        };
        if found.is_empty() {
            let text = "The site now ignores these parameters; the misses are from before that.";
            return Advice::withhold(text.to_owned());
        }
        let mut hint = match found.iter().filter_map(|one| one.pairs).min() {
            Some(pairs) => format!("{pairs} pairs of responses were equal, and none differed."),
            None => "Only analytics scripts in the browser use this.".to_owned(),
        };
        let mut blocks = Vec::new();
        if inputs.iter().any(|input| input.starts_with(PARAMETER)) {
            let Some(query) = &self.query else {
                return Advice::withhold(format!(
                    "{hint} The site has several query settings: if these parameters are not \
                     dropped yet, add them to drop in the one for these paths."
                ));
            };
            blocks.push(self.format_query_advice(query));
            if *query != Query::default() {
                hint.push_str(" The advice includes the current query setting.");
            }
        }
        let rules = inputs.iter().zip(found);
        blocks.extend(rules.filter_map(|(input, one)| match one.pairs {
            None if input.starts_with(COOKIE) => Some(self.format_tracking_rule()),
            _ => format_input_rule(input, one.scope),
        }));
        blocks.dedup();
        if detail.starts_with(SET_COOKIE) {
            hint.push_str(" New visitors will no longer get the cookie from these pages.");
        } else if inputs.iter().any(|input| !input.starts_with(PARAMETER)) {
            hint.push_str(" The origin will no longer receive it on these paths.");
        }
        Advice { toml: Some(blocks.join("\n\n")), hint: Some(hint) }
    }

    /// One rule for all analytics cookies, since visitors have them in any combination.
    fn format_tracking_rule(&self) -> String {
        let inputs = self.verdicts.keys().filter(|input| is_tracking(input));
        let names: Vec<_> =
            inputs.filter_map(|input| input.strip_prefix(COOKIE)).map(quote_text).collect();
        format_rule(ROOT, &format!("{READS_ONLY}cookies.remove = [{}]", names.join(", ")))
    }

    fn find_verdict(&self, input: &str) -> Result<&IgnorableInput<'t>, String> {
        match self.verdicts.get(input) {
            Some(Err(reason)) => Err(reason.clone()),
            Some(Ok(tracking)) if tracking.pairs.is_none() => Ok(tracking),
            _ if self.traffic.differing_is_full => {
                Err("responses depend on too many parameters, cookies or headers to compare"
                    .to_owned())
            }
            Some(Ok(harmless)) => Ok(harmless),
            None => Err(describe_shortfall(input, 0)),
        }
    }

    /// Formats the `query` settings that drop all harmless parameters, each only within its own
    /// scope. The last matching `query` replaces the others, so a narrow scope comes later and
    /// repeats the wider ones.
    fn format_query_advice(&self, current: &Query) -> String {
        let new = self.verdicts.iter().filter(|(input, _)| !self.is_dropped(input));
        let harmless: Vec<(&str, &str)> = new
            .filter_map(|(input, verdict)| {
                Some((input.strip_prefix(PARAMETER)?, verdict.as_ref().ok()?.scope))
            })
            .collect();
        let scopes: BTreeSet<&str> = harmless.iter().map(|(_, scope)| *scope).collect();
        let blocks = scopes.into_iter().map(|scope| {
            let covering = harmless.iter().filter(|(_, wider)| scope.starts_with(wider));
            let mut query = current.clone();
            query.drop.extend(covering.map(|(name, _)| (*name).to_owned()));
            format_query(scope, &query)
        });
        blocks.collect::<Vec<_>>().join("\n\n")
    }
}

/// Judges one input on its own.
fn judge_evidence<'t>(
    evidence: &'t Evidence,
    rows: &[Detail],
) -> Result<IgnorableInput<'t>, String> {
    let input = evidence.input.as_str();
    let header = input.strip_prefix(HEADER).unwrap_or_default();
    if CREDENTIALS.iter().any(|name| name.eq_ignore_ascii_case(header)) {
        return Err(format!("{} may identify a user", describe_input(input)));
    }
    if evidence.equal < MIN_PAIRS {
        return Err(describe_shortfall(input, evidence.equal));
    }
    let scope = find_scope(&evidence.prefix)
        .filter(|scope| is_expressible(input, scope))
        .ok_or_else(|| format!("no rule can name {} on these paths", describe_input(input)))?;
    // Responses that bypass the cache were never compared, and may depend on the input.
    let is_uncompared = |row: &Detail| {
        matches!(row.cause, Cause::NotStored | Cause::Rule)
            && row.detail != input
            && (row.prefix.starts_with(scope) || scope.starts_with(&row.prefix))
    };
    if !input.starts_with(PARAMETER) && rows.iter().any(is_uncompared) {
        return Err(format!("other responses under {scope} are not cached, and may be personal"));
    }
    Ok(IgnorableInput { scope, pairs: Some(evidence.equal) })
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

/// Whether a setting can name exactly this input. The parser knows which names are reserved.
fn is_expressible(input: &str, scope: &str) -> bool {
    let toml = match input.strip_prefix(PARAMETER) {
        Some(name) => {
            Some(format_query(scope, &Query { drop: vec![name.to_owned()], ..Query::default() }))
        }
        None => format_input_rule(input, scope),
    };
    is_literal(input) && toml.is_some_and(|toml| is_valid(&toml))
}

pub(crate) fn is_valid(advice: &str) -> bool {
    parse_site(&format!("origin = \"http://127.0.0.1:8000\"\n{advice}"), Path::new("advice"))
        .is_ok()
}

/// Quotes `text` for TOML. For printable ASCII, a JSON string is also a TOML string.
pub(crate) fn quote_text(text: &str) -> String {
    Value::from(text).to_string()
}

fn format_rule(scope: &str, settings: &str) -> String {
    format!("[[rule]]\nwhen.path = [{}]\n{settings}", quote_text(&format!("{scope}*")))
}

/// Formats a `query` setting for `scope`. For the entire site it is a `[query]` table, because a
/// plain key at the end of a file would become part of the last rule.
fn format_query(scope: &str, query: &Query) -> String {
    let format_list = |key: &str, names: &[String]| {
        let names: Vec<String> = names.iter().map(|name| quote_text(name)).collect();
        format!("{key} = [{}]", names.join(", "))
    };
    let mut keys = Vec::from_iter(query.keep.as_deref().map(|keep| format_list("keep", keep)));
    keys.push(format_list("drop", &query.drop));
    keys.extend(query.sort.then(|| "sort = true".to_owned()));
    if scope == ROOT {
        format!("[query]\n{}", keys.join("\n"))
    } else {
        format_rule(scope, &format!("query.{}", keys.join("\nquery.")))
    }
}

/// The rule for a cookie, a header or `Set-Cookie`.
fn format_input_rule(input: &str, scope: &str) -> Option<String> {
    let setting = if let Some(name) = input.strip_prefix(COOKIE) {
        format!("cookies.remove = [{}]", quote_text(name))
    } else if let Some(name) = input.strip_prefix(HEADER) {
        format!("request_remove = [{}]", quote_text(name))
    } else if input.starts_with(SET_COOKIE) {
        format!("{ANONYMOUS_ONLY}set_cookie = \"strip\"")
    } else {
        return None;
    };
    Some(format_rule(scope, &format!("{READS_ONLY}{setting}")))
}
