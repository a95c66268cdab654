//! What a run has found, and what it has covered.

use std::collections::BTreeMap;
use std::fmt;

use crate::privacy::generate::RULES;
use crate::privacy::oracle::{Leak, judge};
use crate::privacy::origin::SLICE;
use crate::privacy::request::{Case, Request, Response};
use crate::privacy::site::Site;

/// What must occur in a run, in addition to each kind of rule. Otherwise an edge that refuses
/// everything, or stores nothing, would pass.
pub(super) const OUTCOMES: &[&str] = &[
    "shared response",
    "shared last-resort copy",
    "shared with image_types",
    "signed path",
    "shared response with Vary",
    "shared response with a preset",
    "own identity",
    "passed passwords at the URL",
    "passed passwords at the rewrite",
    "passed passwords at the fetch",
    "passed signed at the URL",
    "passed signed at the rewrite",
    "passed signed at the fetch",
    "passed networks at the URL",
    "passed networks at the rewrite",
    "passed networks at the fetch",
    "passed guard at the URL",
    "refused by the guard",
    "protected page with skipAccessRules",
    "status 206",
    "status 302",
    "status 401",
    "status 403",
    "status 502",
    "origin main",
    "origin api",
    "origin backup",
    "error page",
    "routed",
    "address of the client",
    "hit at the edge",
    "hit at the shield",
    "hit through the function",
    "hit with a custom key",
    "hit in the Cache API",
    "hit over HTTP/2",
    "hit in slices",
    "collapsed",
    "revalidated",
    "compressed",
    "delta",
    "edge that read from its disk",
    "edge that left its frozen shield",
];

/// Kinds of leaks that are printed with their case.
const MAX_EXAMPLES: usize = 20;

#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) seed: u64,
    pub(super) cases: usize,
    requests: usize,
    seen: BTreeMap<String, usize>,
    /// The number of responses for each kind of leak.
    pub(super) leaks: BTreeMap<(Leak, String), usize>,
    examples: Vec<String>,
}

impl Report {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    pub(super) fn count(&mut self, what: impl Into<String>) {
        *self.seen.entry(what.into()).or_default() += 1;
    }

    pub(super) fn add_case(&mut self, site: &Site, case: &Case, responses: &[Response]) {
        for (index, (request, response)) in case.requests.iter().zip(responses).enumerate() {
            let verdict = judge(site, case, responses, index);
            self.requests += 1;
            self.count(format!("status {}", response.status));
            list_outcomes(request, response).for_each(|outcome| self.count(outcome));
            let has_key = site.function.as_ref().is_some_and(|function| function.caching == "key");
            if has_key && response.function.is_some() && response.cache_status.contains("; hit") {
                self.count("hit with a custom key");
            }
            verdict.seen.into_iter().for_each(|what| self.count(what));
            for leak in verdict.leaks {
                if !self.leaks.contains_key(&leak) && self.examples.len() < MAX_EXAMPLES {
                    self.examples.push(format!(
                        "=== {leak:?} in the response to request {index}\n\
                         Run it alone: MERIDIAN_FUZZ_SEED={} MERIDIAN_FUZZ_CASE={}\n{}\n{}",
                        self.seed,
                        case.number,
                        site.to_toml(),
                        describe_case(case, responses)
                    ));
                }
                *self.leaks.entry(leak).or_default() += 1;
            }
        }
    }

    /// The features and outcomes that have not occurred.
    pub(super) fn list_missing(&self) -> Vec<String> {
        let rules = RULES.iter().map(|feature| format!("rule {}", feature.name));
        let wanted = rules.chain(OUTCOMES.iter().map(|outcome| (*outcome).to_owned()));
        wanted.filter(|what| !self.seen.contains_key(what)).collect()
    }
}

/// The outcomes that show in the headers of a response.
fn list_outcomes(request: &Request, response: &Response) -> impl Iterator<Item = &'static str> {
    let says = |text| response.cache_status.contains(text);
    let outcomes = [
        ("hit at the edge", says("edge; hit")),
        ("hit at the shield", says("shield; hit") && says("edge; fwd")),
        ("hit through the function", says("; hit") && response.function.is_some()),
        ("hit in the Cache API", says("cache-api")),
        ("hit in slices", says("; hit") && response.body.len() > SLICE),
        ("hit over HTTP/2", says("; hit") && request.http2),
        ("collapsed", says("collapsed")),
        ("revalidated", says("fwd-status=304")),
        ("delta", response.delta_status == "hit"),
        ("compressed", response.is_compressed),
        ("refused by the guard", response.function.as_deref() == Some("refused")),
    ];
    outcomes.into_iter().filter_map(|(outcome, occurred)| occurred.then_some(outcome))
}

fn describe_case(case: &Case, responses: &[Response]) -> String {
    let mut text = format!("concurrent: {}\n", case.is_concurrent);
    for (index, (request, response)) in case.requests.iter().zip(responses).enumerate() {
        let Request { http2, at_shield, .. } = request;
        let Response { status, body, cache_status, function, .. } = response;
        text += &format!(
            "request {index} (HTTP/2: {http2}, at the shield: {at_shield}): {}\n  \
             -> {status} [{cache_status}] function: {function:?}\n     {}\n",
            request.to_http1().trim_end().replace("\r\n", " | "),
            body.trim_start_matches(['.', '\n']).trim_end()
        );
    }
    text
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.examples.iter().try_for_each(|example| writeln!(f, "{example}"))?;
        writeln!(f, "seed {}: {} cases, {} requests", self.seed, self.cases, self.requests)?;
        self.seen.iter().try_for_each(|(what, count)| writeln!(f, "{count:8} {what}"))?;
        let mut leaks = self.leaks.iter();
        leaks.try_for_each(|((leak, way), count)| writeln!(f, "{count:8} LEAK {leak:?}: {way}"))
    }
}
