//! Suggests settings that would avoid misses, if the evidence shows that they are safe. An input is
//! a query parameter, cookie or header; its evidence is the pairs of responses that were equal
//! although the input differed.
//!
//! A wrong cache key shows one user's page to another, so no advice is given in case of doubt.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use meridian_config::load::parse_site_with_warnings;
use meridian_config::pattern::glob_match;
use meridian_config::preset::Preset;
use meridian_config::query::Query;
use meridian_config::tracking::{is_session_cookie, is_tracking_cookie, list_tracking_cookies};
use meridian_control_wire::traffic::{
    COOKIE, Cause, Detail, EdgeTraffic, Evidence, HEADER, PARAMETER, SET_COOKIE, UNCHANGED,
    is_tracking_input,
};
use serde_json::Value;

use crate::traffic::remedy::{Advice, Remedy};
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

/// Like `ANONYMOUS_ONLY`, for a rule with `ttl`, which would also cache responses to API keys.
pub(crate) const WITHOUT_CREDENTIALS: &str = r#"when.header = [
    { name = "Cookie", present = false },
    { name = "Authorization", present = false },
    { name = "X-Api-Key", present = false },
]
"#;

/// Conditions for a TTL against the origin's headers. `override_no_store` would also lift `private`
/// and `no-store`, so responses that may have those are excluded.
const PUBLIC_REVALIDATIONS: &str = r#"when.status = ["200"]
when.response_header = [
    { name = "Cache-Control", regex = "DIRECTIVE", ignore_case = true },
    { name = "CDN-Cache-Control", present = false },
    { name = "Surrogate-Control", present = false },
]
unless.response_header = [{ name = "Cache-Control", regex = "private|no-store", ignore_case = true }]
"#;

/// Goes with advice for a TTL, which would otherwise replay old events to new clients.
const BYPASS_STREAMS: &str = r#"when.response_header = [
    { name = "Content-Type", regex = "^(text/event-stream|application/x-ndjson)", ignore_case = true },
    { name = "Content-Length", present = false },
]
bypass = true # keeps event streams out of the cache"#;

/// Goes with advice for `default_ttl`: applications send JSON at the URL of a page, without `Vary`.
const SEPARATE_JSON: &str = r#"when.header = [{ name = "Accept", regex = "json" }]
key_headers = ["Accept"] # keeps API responses apart from pages"#;

const VARY_COOKIE: &str = "vary-cookie";

/// Max cookies in a hint.
const MAX_COOKIES: usize = 10;

const ORIGIN_TTL: &str = "For pages that are the same for all clients, make the origin send:
    Cache-Control: public, max-age=60
Remove its other caching headers, Set-Cookie and Vary: Cookie. Earlier misses stay in this report.";

/// Max entries that `cookies.remove` accepts.
const MAX_REMOVED: usize = 64;

/// A smaller gain from more memory is not worth suggesting.
const MIN_MEMORY_GAIN: f64 = 0.005;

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
        let cookies = inputs.filter(|input| input.starts_with(COOKIE) && is_tracking_input(input));
        self.verdicts.extend(cookies.map(|input| (input, Ok(TRACKING))));
    }

    /// They need no comparisons, so that all `utm_` parameters are advised at once.
    fn accept_tracking_parameters(&mut self) {
        let inputs = self.traffic.details.iter().flat_map(|row| row.detail.split(' '));
        for input in inputs.filter(|input| input.starts_with(PARAMETER) && is_tracking_input(input))
        {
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
                        true if is_tracking_input(input) => Ok(TRACKING),
                        true => Err(format!(
                            "cannot tell whether {name} matters, as pages differ at every fetch"
                        )),
                        false if input.starts_with(SET_COOKIE) => Err(format!(
                            "pages or forms may need {name}, as a session or CSRF token"
                        )),
                        false if input.starts_with(PARAMETER) && is_tracking_input(input) => {
                            Err(format!(
                                "responses differed with {name}, or a page changed between two fetches. \
                             If your application does not read it, add it to query.drop"
                            ))
                        }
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
            (_, "") => advise_on_edges(row, self.traffic),
            (Cause::Query | Cause::Variant, inputs) => self.advise_on_inputs(inputs),
            (Cause::NotStored, inputs) if inputs.starts_with(SET_COOKIE) => {
                self.advise_on_inputs(inputs)
            }
            (Cause::NotStored, "analytics-cookies") => self.advise_on_analytics(),
            (Cause::NotStored, "cookie" | VARY_COOKIE) => self.advise_on_cookies(),
            (Cause::NotStored | Cause::Expired, "no-lifetime") => self.advise_default_ttl(),
            (Cause::Expired, UNCHANGED) => self.advise_on_expiry(row),
            (
                Cause::Expired,
                "no-cache" | "max-age-0" | "analytics-no-cache" | "analytics-max-age-0",
            ) => self.advise_on_revalidation(row),
            (Cause::Expired, "no-ttl" | "credentials")
            | (Cause::NotStored, "no-validator" | "credentials") => advise_origin_ttl(),
            (Cause::Expired, "must-revalidate") => Advice::Withheld(
                "must-revalidate, s-maxage or stale_max forbids a refresh in the background".into(),
            ),
            _ => advise_on_edges(row, self.traffic),
        }
    }

    /// The misses with `detail` that may be under `scope`.
    fn count_misses(&self, detail: &str, scope: &str) -> u64 {
        let rows = self.traffic.details.iter().filter(|row| row.detail == detail);
        rows.filter(|row| overlaps_scope(row, scope)).map(|row| row.requests).sum()
    }

    fn advise_on_analytics(&self) -> Advice {
        let Some(rule) = self.format_tracking_rule() else { return Advice::None };
        let hint = "Only scripts in the browser use analytics cookies. The rule removes them.";
        Advice::Change { remedy: Remedy::RemoveAnalytics, toml: Some(rule), hint: hint.to_owned() }
    }

    /// Any cookie may be a session, so the lines are in the hint, for the user to decide on.
    fn advise_on_cookies(&self) -> Advice {
        let mut ranked = Vec::from_iter(&self.traffic.cookies);
        ranked.sort_by_key(|(_, requests)| Reverse(**requests));
        let names = ranked.iter().map(|(name, _)| name.as_str());
        let (sessions, others): (Vec<_>, Vec<_>) = names
            .filter(|name| !is_tracking_cookie(name))
            .partition(|name| is_session_cookie(name));
        if others.is_empty() {
            return sessions.first().map_or(Advice::None, |name| {
                Advice::Withheld(format!("the cookie {name} may be a session or CSRF token"))
            });
        }
        let names = Vec::from_iter(others.into_iter().take(MAX_COOKIES).map(quote_text)).join(", ");
        // With `Vary: Cookie`, even a harmless cookie gives each visitor a variant.
        let (remedy, place, lines) = if self.count_misses(VARY_COOKIE, ROOT) > 0 {
            let rule = format!("[[rule]]\n{READS_ONLY}cookies.remove = [{names}]");
            (Remedy::RemoveCookies, "end", rule.replace('\n', "\n    "))
        } else {
            (Remedy::HarmlessCookies, "top", format!("harmless_cookies = [{names}]"))
        };
        let hint = format!(
            "If pages ignore these cookies, add to the {place} of the site file:\n    {lines}\n\
             Never list a session or login cookie, or one that changes pages."
        );
        Advice::Change { remedy, toml: None, hint }
    }

    fn advise_default_ttl(&self) -> Advice {
        let presets = Preset::ALL.map(Preset::name).join(", ");
        let hint = format!(
            "Add to the top of the site file:\n    default_ttl = \"5m\"\n\
             Anonymous clients then share each page, even one that is translated without Vary. \
             Prefer preset = \"NAME\" for {presets}."
        );
        let mut rules = format!("[[rule]]\n{SEPARATE_JSON}");
        if self.count_misses("event-stream", ROOT) > 0 {
            rules = format!("{rules}\n[[rule]]\n{BYPASS_STREAMS}");
        }
        Advice::Change { remedy: Remedy::DefaultTtl, toml: Some(rules), hint }
    }

    fn advise_on_expiry(&self, row: &Detail) -> Advice {
        let all = self.traffic.totals.causes.get(&Cause::Expired).copied().unwrap_or_default();
        // The rule does not affect responses with other details. Changed ones have none.
        let known = self.traffic.details.iter().filter(|other| other.cause == Cause::Expired);
        let expired = row.requests + all.saturating_sub(known.map(|other| other.requests).sum());
        let toml = find_scope(&row.prefix)
            .map(|scope| format_rule(scope, "stale_while_revalidate = \"1m\""));
        if !is_stable(row.requests, expired) || !toml.as_deref().is_some_and(is_valid) {
            return Advice::None;
        }
        let hint = format!(
            "{} of {expired} expired responses were unchanged. With this rule, clients do not wait \
             for the refresh.",
            row.requests
        );
        Advice::Change { remedy: Remedy::StaleWhileRevalidate, toml, hint }
    }

    /// The advice for unchanged responses with `no-cache` or `max-age=0`.
    fn advise_on_revalidation(&self, row: &Detail) -> Advice {
        let Some(scope) = find_scope(&row.prefix) else { return advise_origin_ttl() };
        let (remedy, directive, lift) = match row.detail.as_str() {
            "no-cache" | "analytics-no-cache" => {
                (Remedy::OverrideNoCache, "no-cache", "\noverride_no_store = true")
            }
            _ => (Remedy::OverrideTtl, "max-?age=0", ""),
        };
        let has_cookies = row.detail.starts_with("analytics-");
        let (clients, description) = if has_cookies {
            (format_analytics_only(), "with only analytics cookies")
        } else {
            (WITHOUT_CREDENTIALS.to_owned(), "without cookies")
        };
        let when = PUBLIC_REVALIDATIONS.replace("DIRECTIVE", directive);
        let settings =
            format!("{READS_ONLY}{clients}{when}ttl = \"1m\"\nbrowser_ttl = \"0s\"{lift}");
        // Event streams often have the directive, too. Naming it keeps this rule distinct from that
        // of other advice: a site must not have the same rule twice.
        let test = format!(
            "[\n    {{ name = \"Cache-Control\", regex = \"{directive}\", ignore_case = true }},"
        );
        let mut streams = BYPASS_STREAMS.replacen('[', &test, 1);
        // The advice for both kinds of client may be applied, and neither rule must hide the other.
        streams.insert_str(0, if has_cookies { READS_ONLY } else { "when.status = [\"200\"]\n" });
        let mut rules = vec![format_rule(scope, &settings)];
        if has_cookies {
            // The condition accepts any one Cookie line, and another may have a session.
            let removal = format!("{READS_ONLY}{clients}request_remove = [\"Cookie\"]");
            rules.push(format_rule(scope, &removal));
        }
        rules.push(format_rule(scope, &streams));
        let toml = rules.join("\n\n");
        let all = row.requests + self.count_misses("no-ttl", scope);
        // The rule cannot exclude every header that may identify a user.
        let has_users = self.count_misses("identity-header", scope) > 0;
        if has_users || !is_stable(row.requests, all) || !is_valid(&toml) {
            return advise_origin_ttl();
        }
        let hint = format!(
            "{} of {all} responses were unchanged. The rule caches them for a minute, for requests \
             {description}. Do not use it if the client's address or a custom header identifies users.",
            row.requests
        );
        Advice::Change { remedy, toml: Some(toml), hint }
    }

    /// The advice for misses that differed in the inputs listed in `detail`. It only helps if it
    /// covers all of those inputs.
    fn advise_on_inputs(&self, detail: &str) -> Advice {
        let inputs: Vec<&str> = detail.split(' ').filter(|one| !self.is_dropped(one)).collect();
        let found = inputs.iter().map(|input| self.find_verdict(input));
        let found: Vec<&IgnorableInput<'t>> = match found.collect() {
            Ok(found) => found,
            Err(reason) => return Advice::Withheld(reason),
        };
        if found.is_empty() {
            return Advice::Withheld("the site already ignores these parameters".to_owned());
        }
        let mut hint = match found.iter().filter_map(|one| one.pairs).min() {
            Some(pairs) => format!("{pairs} pairs of responses were equal, and none differed."),
            None => "The advice removes what only analytics scripts in the browser use.".to_owned(),
        };
        let mut blocks = Vec::new();
        if inputs.iter().any(|input| input.starts_with(PARAMETER)) {
            let Some(query) = &self.query else {
                let names = inputs.iter().filter_map(|input| input.strip_prefix(PARAMETER));
                let names = names.map(quote_text).collect::<Vec<_>>().join(", ");
                let hint = format!(
                    "{hint} The site has several query settings: add {names} to query.drop in the \
                     last one that applies to these paths."
                );
                return Advice::Change { remedy: Remedy::ExtendQuery, toml: None, hint };
            };
            blocks.push(self.format_query_advice(query));
            // Two tables are invalid, and of two rules only the last applies.
            hint.push_str(" With another drop list, merge the two.");
            if *query != Query::default() {
                hint.push_str(" The advice includes the current query setting.");
            }
        }
        let rules = inputs.iter().zip(found);
        blocks.extend(rules.filter_map(|(input, one)| match one.pairs {
            None if input.starts_with(COOKIE) => self.format_tracking_rule(),
            _ => format_input_rule(input, one.scope),
        }));
        blocks.dedup();
        if detail.starts_with(SET_COOKIE) {
            hint.push_str(" New visitors will no longer get the cookie from these pages.");
        } else if inputs.iter().any(|input| !input.starts_with(PARAMETER)) {
            hint.push_str(" The origin will no longer receive it on these paths.");
        }
        Advice::Change { remedy: choose_remedy(&inputs), toml: Some(blocks.join("\n\n")), hint }
    }

    /// One rule for all analytics cookies, since visitors have them in any combination.
    fn format_tracking_rule(&self) -> Option<String> {
        let in_keys = self.verdicts.keys().filter_map(|input| input.strip_prefix(COOKIE));
        let all = in_keys.chain(self.traffic.cookies.keys().map(String::as_str));
        let names: BTreeSet<_> = all.filter(|name| is_tracking_cookie(name)).collect();
        let names =
            names.into_iter().take(MAX_REMOVED).map(quote_text).collect::<Vec<_>>().join(", ");
        let rule = format_rule(ROOT, &format!("{READS_ONLY}cookies.remove = [{names}]"));
        is_valid(&rule).then_some(rule)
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
            None if input.starts_with(SET_COOKIE) => Err(format!(
                "no two responses with {} could be compared. That needs a TTL, and repeated \
                 requests without cookies",
                describe_input(input)
            )),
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
            if scope == ROOT && *current == Query::default() {
                // A plain key at the end of a file would become part of the last rule. A second
                // table would be invalid, so an existing setting is overridden by a rule.
                return format!("[query]\n{}", list_query_keys(&query).join("\n"));
            }
            format_query(scope, &query)
        });
        blocks.collect::<Vec<_>>().join("\n\n")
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

/// For responses of which only the application knows whether they may be shared.
fn advise_origin_ttl() -> Advice {
    Advice::Change { remedy: Remedy::OriginTtl, toml: None, hint: ORIGIN_TTL.to_owned() }
}

/// Like [`WITHOUT_CREDENTIALS`], for requests that have only analytics cookies. They need rules of
/// their own, because conditions also see the cookies that another rule removes.
fn format_analytics_only() -> String {
    let names = list_tracking_cookies().join("|").replace('*', r"[\w.-]*");
    let test = format!("regex = '^(({names})=[^;]*(; *|$))+$'");
    WITHOUT_CREDENTIALS.replacen("present = false", &test, 1)
}

fn choose_remedy(inputs: &[&str]) -> Remedy {
    match inputs.first().copied().unwrap_or_default() {
        input if input.starts_with(PARAMETER) => Remedy::DropParameters,
        input if input.starts_with(HEADER) => Remedy::RemoveHeaders,
        input if input.starts_with(SET_COOKIE) => Remedy::StripSetCookie,
        input if is_tracking_input(input) => Remedy::RemoveAnalytics,
        _ => Remedy::RemoveCookies,
    }
}

const fn is_stable(unchanged: u64, all: u64) -> bool {
    unchanged >= MIN_PAIRS && unchanged * 100 >= all * MIN_UNCHANGED
}

fn overlaps_scope(row: &Detail, scope: &str) -> bool {
    row.prefix.starts_with(scope) || scope.starts_with(&row.prefix)
}

/// Judges one input on its own.
fn judge_evidence<'t>(
    evidence: &'t Evidence,
    rows: &[Detail],
) -> Result<IgnorableInput<'t>, String> {
    let input = evidence.input.as_str();
    let header = input.strip_prefix(HEADER).unwrap_or_default();
    if CREDENTIALS.iter().any(|name| name.eq_ignore_ascii_case(header))
        || input.strip_prefix(COOKIE).is_some_and(is_session_cookie)
    {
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
            && overlaps_scope(row, scope)
    };
    if !input.starts_with(PARAMETER) && rows.iter().any(is_uncompared) {
        return Err(format!(
            "other responses are not cached, and some under {scope} may be personal"
        ));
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

/// Whether `advice` loads without a warning.
pub(crate) fn is_valid(advice: &str) -> bool {
    let text = format!("origin = \"http://127.0.0.1:8000\"\n{advice}");
    parse_site_with_warnings(&text, Path::new("advice")).is_ok_and(|(_, found)| found.is_empty())
}

/// Quotes `text` for TOML. For printable ASCII, a JSON string is also a TOML string.
pub(crate) fn quote_text(text: &str) -> String {
    Value::from(text).to_string()
}

fn format_rule(scope: &str, settings: &str) -> String {
    format!("[[rule]]\nwhen.path = [{}]\n{settings}", quote_text(&format!("{scope}*")))
}

fn format_query(scope: &str, query: &Query) -> String {
    format_rule(scope, &format!("query.{}", list_query_keys(query).join("\nquery.")))
}

fn list_query_keys(query: &Query) -> Vec<String> {
    let format_list = |key: &str, names: &[String]| {
        let names: Vec<String> = names.iter().map(|name| quote_text(name)).collect();
        format!("{key} = [{}]", names.join(", "))
    };
    let mut keys = Vec::from_iter(query.keep.as_deref().map(|keep| format_list("keep", keep)));
    keys.push(format_list("drop", &query.drop));
    keys.extend(query.sort.then(|| "sort = true".to_owned()));
    keys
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
