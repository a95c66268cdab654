//! What a run has found, and what it has covered.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use meridian_tests::size::choose_size;

use crate::privacy::case::Case;
use crate::privacy::generate::features::{RULES, SITE_RULES};
use crate::privacy::history::{Exchange, History};
use crate::privacy::oracle::verdict::{Property, Verdict, Violation};
use crate::privacy::request::Entrance;
use crate::privacy::site::Site;

/// What must occur in every run. Otherwise an edge that refuses everything, or stores nothing,
/// would pass.
const BASIC_OUTCOMES: &[&str] = &[
    "shared response",
    "personal page",
    "withdrawn",
    "page in an outage",
    "outage copy",
    "public page on disk",
    "hit at the edge",
    "hit at the shield",
    "hit at the owner",
    "hit through the front door",
    "hit through the function",
];

/// What must also occur at full size, in addition to each kind of rule.
const OUTCOMES: &[&str] = &[
    "shared with image_types",
    "shared with Vary",
    "shared with a preset",
    "guest's page for a user, by a stated TTL",
    "guest's page for a user, by a style sheet",
    "guest's page for a user, by serve_with_cookies",
    "guest's page for a user, by a failure",
    "asset that the edge fetched as a guest",
    "last-resort copy",
    "outage copy of a private page",
    "outage copy of a page with a cookie",
    "outage copy for a user",
    "user's page for another, by the site",
    "user's page for another, by a rule",
    "personal page that claims to be public",
    "personal page with a rule's TTL",
    "personal 304",
    "signed path",
    "own identity",
    "own cookie of a 200",
    "own cookie of a 304",
    "own cookie of the auth service",
    "passed basic_auth at the URL",
    "passed basic_auth at the rewrite",
    "passed basic_auth at the fetch",
    "passed signed at the URL",
    "passed signed at the rewrite",
    "passed signed at the fetch",
    "passed networks at the URL",
    "passed networks at the rewrite",
    "passed networks at the fetch",
    "passed forward_auth at the URL",
    "passed forward_auth with a valid badge",
    "passed guard at the URL",
    "passed the function's own check",
    "refused by the guard",
    "protected page with skipAccessRules",
    "request of the stranger",
    "withdrawn in an outage",
    "page in an outage after a login",
    "page in an outage after a refusal",
    "data in an outage",
    "remembered failure",
    "miss with a failing If-Match",
    "rehearsal",
    "fallback page in a rehearsal",
    "status 206",
    "status 302",
    "status 304",
    "status 401",
    "status 403",
    "status 502",
    "origin main",
    "origin api",
    "origin backup",
    "origin bucket",
    "page of a fallback_origin",
    "shared page of another candidate",
    "error page",
    "routed",
    "routed to a personal page",
    "address of the client",
    "hit at the owner through the function",
    "hit at the shield through the owner",
    "hit with a custom key",
    "hit in the Cache API",
    "hit over HTTP/2",
    "hit in slices",
    "stale hit",
    "collapsed",
    "revalidated",
    "held response",
    "compressed",
    "delta",
    "edge that read from its disk",
    "edge that left its frozen shield",
    "edge that left its dead peer",
    "peer that got its cache back",
];

/// Kinds of violations that are printed with a transcript, unless all are listed.
const MAX_EXAMPLES: usize = 10;

#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) seed: u64,
    lists_all: bool,
    cases: usize,
    requests: usize,
    outcomes: BTreeMap<String, usize>,
    findings: BTreeMap<(Property, String), Finding>,
    cases_with_races: BTreeSet<u64>,
    /// Of the first case, for a run of only that one.
    pub(super) first_transcript: String,
}

/// The violations of one kind.
#[derive(Debug)]
struct Finding {
    cases: Vec<u64>,
    /// Of the first case.
    transcript: String,
}

impl Report {
    pub(super) fn new(seed: u64, lists_all: bool) -> Self {
        Self { seed, lists_all, ..Self::default() }
    }

    pub(super) fn count(&mut self, outcome: impl Into<String>) {
        *self.outcomes.entry(outcome.into()).or_default() += 1;
    }

    pub(super) fn add_case(
        &mut self,
        site: &Site,
        case: &Case,
        history: &History,
        verdict: Verdict,
    ) {
        if self.cases == 0 {
            self.first_transcript = format_transcript(site, history);
        }
        self.cases += 1;
        self.cases_with_races.extend(case.has_races().then_some(case.number));
        self.requests += history.exchanges.len();
        for exchange in &history.exchanges {
            self.count(format!("status {}", exchange.response.status));
            let sources = history.list_sources(&exchange.response);
            if site.is_behind_files && sources.iter().any(|fetch| fetch.origin == site.origin) {
                self.count("page of a fallback_origin");
            }
            list_outcomes(site, exchange).for_each(|outcome| self.count(outcome));
        }
        verdict.outcomes.into_iter().for_each(|outcome| self.count(outcome));
        for Violation { property, kind, request } in verdict.violations {
            let finding = self.findings.entry((property, kind)).or_insert_with(|| Finding {
                cases: Vec::new(),
                transcript: format!("request {request}\n{}", format_transcript(site, history)),
            });
            if finding.cases.last() != Some(&history.case) {
                finding.cases.push(history.case);
            }
        }
    }

    pub(super) fn has_violations(&self) -> bool {
        !self.findings.is_empty()
    }

    pub(super) fn has_violation(&self, property: Property, text: &str) -> bool {
        self.findings.keys().any(|(found, kind)| *found == property && kind.contains(text))
    }

    /// Names the cases with this violation, for a broken variant to replay.
    pub(super) fn format_cases(&self, property: Property, text: &str) -> String {
        let findings = self
            .findings
            .iter()
            .filter(|((found, kind), _)| *found == property && kind.contains(text));
        let cases: BTreeSet<u64> =
            findings.flat_map(|(_, one)| one.cases.iter().copied()).collect();
        let (racing, steady): (Vec<u64>, Vec<u64>) =
            cases.into_iter().partition(|case| self.cases_with_races.contains(case));
        format!("seed {}, {property:?}: {text}: cases {steady:?}, with races {racing:?}", self.seed)
    }

    /// The features and outcomes that a run of this size requires, and that have not occurred.
    pub(super) fn list_missing(&self) -> Vec<String> {
        let rules = RULES.iter().chain(SITE_RULES).map(|feature| format!("rule {}", feature.name));
        let others = rules.chain(OUTCOMES.iter().map(|outcome| (*outcome).to_owned()));
        let basic = BASIC_OUTCOMES.iter().map(|outcome| (*outcome).to_owned());
        let wanted = basic.chain(choose_size(Vec::new(), others.collect()));
        wanted.filter(|outcome| !self.outcomes.contains_key(outcome)).collect()
    }
}

fn format_transcript(site: &Site, history: &History) -> String {
    format!("tiers: {:?}\n{}{history}", site.tiers, site.to_toml())
}

/// The outcomes that show in the headers of a response.
fn list_outcomes(site: &Site, exchange: &Exchange) -> impl Iterator<Item = &'static str> {
    let Exchange { request, response, first_step, last_step, .. } = exchange;
    let (is_hit, has_function) = (response.reports("; hit"), response.function.is_some());
    let has_key = site.function.as_ref().is_some_and(|function| function.caching == "key");
    let passes_owner = response.reports("edge; ") && response.reports("peer; ");
    let is_owner_hit =
        passes_owner && (response.reports("edge; hit") || response.reports("peer; hit"));
    let outcomes = [
        ("hit at the edge", response.reports("edge; hit")),
        ("hit at the shield", response.reports("shield; hit") && response.reports("edge; fwd")),
        ("hit at the owner", is_owner_hit),
        ("hit at the owner through the function", is_owner_hit && has_function),
        ("hit at the shield through the owner", passes_owner && response.reports("shield; hit")),
        ("hit through the front door", is_hit && request.entrance == Entrance::FrontDoor),
        ("hit through the function", is_hit && has_function),
        ("hit with a custom key", is_hit && has_function && has_key),
        ("hit in the Cache API", response.reports("cache-api")),
        ("hit in slices", is_hit && response.body_marks.len() > 1),
        ("hit over HTTP/2", is_hit && request.http2),
        ("stale hit", response.reports("hit; ttl=-")),
        ("last-resort copy", response.reports("last-resort")),
        ("collapsed", response.reports("collapsed")),
        ("revalidated", response.reports("fwd-status=304")),
        ("held response", first_step < last_step),
        ("delta", response.delta_status == "hit"),
        ("compressed", response.is_compressed),
        ("refused by the guard", response.function.as_deref() == Some("refused")),
    ];
    outcomes.into_iter().filter_map(|(outcome, occurred)| occurred.then_some(outcome))
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (examples, cases) =
            if self.lists_all { (usize::MAX, usize::MAX) } else { (MAX_EXAMPLES, 1) };
        for ((property, kind), finding) in self.findings.iter().take(examples) {
            let (seed, case) = (self.seed, finding.cases[0]);
            writeln!(f, "=== {property:?}: {kind}")?;
            writeln!(f, "Run it alone: MERIDIAN_FUZZ_SEED={seed} MERIDIAN_FUZZ_CASE={case}")?;
            writeln!(f, "{}", finding.transcript)?;
        }
        writeln!(f, "seed {}: {} cases, {} requests", self.seed, self.cases, self.requests)?;
        self.outcomes.iter().try_for_each(|(outcome, count)| writeln!(f, "{count:8} {outcome}"))?;
        self.findings.iter().try_for_each(|((property, kind), finding)| {
            let (count, listed) =
                (finding.cases.len(), &finding.cases[..finding.cases.len().min(cases)]);
            writeln!(f, "{count:8} VIOLATION {property:?}: {kind}; from case {listed:?}")
        })
    }
}
