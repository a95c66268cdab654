//! Groups differences by kind, and keeps the smallest case of each.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::Value;

use crate::differential::compare::{Comparison, Property};
use crate::differential::message::{Difference, Exchange, Message};
use crate::differential::origin::CLIENT_MARK;
use crate::differential::script::{Round, Step};

const MAX_TRANSCRIPTS: usize = 5;
const MAX_LISTED_CASES: usize = 12;

type OutcomeTest = fn(&Step, &Exchange) -> bool;

/// Deployments that fail every request would agree too, so a run must have all of these in clusters.
const OUTCOMES: [(&str, OutcomeTest); 8] = [
    ("hit at a parent", |_, one| {
        one.cache_status.contains("hit") && one.cache_status.contains("fwd=")
    }),
    ("hit after a restart", |step, one| {
        step.round == Round::Restarted && one.cache_status.contains("hit")
    }),
    ("three tiers", |_, one| one.cache_status.matches("fwd=").count() == 3),
    ("revalidation", |_, one| one.cache_status.contains("fwd-status=304")),
    ("stale response for an error", |_, one| {
        one.cache_status.contains("fwd-status=5") && one.response.get("status") == "200"
    }),
    ("personal page", |_, one| !one.response.get("body user").is_empty()),
    ("guessed TTL for a client with cookies", |step, one| {
        let has = |name| !one.response.header(name).is_empty();
        let is_guessed = has("last-modified") && !has("cache-control") && !has("expires");
        is_guessed && step.request.has_header("cookie")
    }),
    ("redirect after a POST", |_, one| one.response.get("status") == "303"),
];

/// The same for property D.
const FAST_OUTCOMES: [(&str, OutcomeTest); 2] = [
    ("304 from the cache", |_, one| {
        one.cache_status.contains("hit") && one.response.get("status") == "304"
    }),
    ("range from the cache", |_, one| {
        one.cache_status.contains("hit") && one.response.get("status") == "206"
    }),
];

/// Where the origin serves guests.
pub(super) const GUEST_OUTCOME: (&str, OutcomeTest) = ("guest check", |_, one| {
    let has_mark = |request: &Message| !request.header(CLIENT_MARK).is_empty();
    matches!(&one.origin_requests[..], [own, guest] if has_mark(own) && !has_mark(guest))
});

#[derive(Default)]
pub(super) struct Report {
    seed: usize,
    kinds: BTreeMap<String, Kind>,
    counts: BTreeMap<String, usize>,
}

#[derive(Default)]
struct Kind {
    cases: BTreeSet<usize>,
    transcript: String,
}

impl Report {
    pub(super) fn new(seed: usize) -> Self {
        Self { seed, ..Self::default() }
    }

    pub(super) fn add(&mut self, comparison: &Comparison<'_>) {
        let Comparison { property, case, expected, found } = comparison;
        let verdict = comparison.judge();
        self.count(format!("{property:?}: sites"), 1);
        self.count(format!("{property:?}: steps played"), expected.len().min(found.len()));
        self.count(format!("{property:?}: steps compared"), verdict.compared_steps);
        let outcomes: &[_] = match property {
            Property::A => &OUTCOMES,
            Property::D => &FAST_OUTCOMES,
            Property::Control | Property::B | Property::C => &[],
        };
        let for_guests = case.script.page.serves_guests.then_some(&GUEST_OUTCOME);
        for &(name, test) in outcomes.iter().chain(for_guests) {
            let steps = case.script.steps.iter().zip(*found).take(verdict.compared_steps);
            self.count(name.to_owned(), steps.filter(|(step, one)| test(step, one)).count());
        }
        for (index, difference) in &verdict.differences {
            let mut name = format!("{property:?}: {}", difference.part);
            if let Some(change) = case.change.as_ref().filter(|_| *property == Property::C) {
                name += &format!(", after a change of {}", format_keys(&change.sample));
            }
            let kind = self.kinds.entry(name).or_default();
            if kind.cases.insert(case.number) {
                let transcript = format_transcript(comparison, *index, difference);
                if kind.transcript.is_empty() || transcript.len() < kind.transcript.len() {
                    kind.transcript = transcript;
                }
            }
        }
    }

    fn count(&mut self, name: String, count: usize) {
        *self.counts.entry(name).or_default() += count;
    }

    pub(super) fn has_occurred(&self, outcome: &str) -> bool {
        self.counts.get(outcome).is_some_and(|count| *count > 0)
    }

    pub(super) fn list_kinds(&self) -> Vec<&str> {
        self.kinds.keys().map(String::as_str).collect()
    }

    pub(super) fn list_missing(&self) -> Vec<&str> {
        let names = OUTCOMES.into_iter().chain(FAST_OUTCOMES).map(|(name, _)| name);
        names.filter(|name| !self.has_occurred(name)).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}: {:?}", self.seed, self.counts)?;
        for (name, Kind { cases, .. }) in &self.kinds {
            let listed = Vec::from_iter(cases.iter().take(MAX_LISTED_CASES));
            writeln!(f, "- {name}: {} sites, {listed:?}", cases.len())?;
        }
        let lists_all = std::env::var_os("MERIDIAN_FUZZ_LIST").is_some();
        for (name, kind) in
            self.kinds.iter().take(if lists_all { usize::MAX } else { MAX_TRANSCRIPTS })
        {
            writeln!(
                f,
                "\n== {name}\nreplay: MERIDIAN_FUZZ_SEED={} {}",
                self.seed, kind.transcript
            )?;
        }
        Ok(())
    }
}

fn format_keys(sample: &Value) -> String {
    let keys = sample.as_object().unwrap().iter().filter(|(key, _)| *key != "changes");
    let names = keys.map(|(key, value)| match key.as_str() {
        "rule" | "upstream" => format!("{key}.{}", format_keys(value)),
        _ => key.clone(),
    });
    names.collect::<Vec<_>>().join("+")
}

fn format_transcript(comparison: &Comparison<'_>, last: usize, difference: &Difference) -> String {
    let Comparison { property, case, expected, found } = comparison;
    let mut lines =
        vec![format!("MERIDIAN_FUZZ_CASE={}", case.number), format!("site: {}", case.site)];
    lines.extend(
        case.change.iter().map(|one| format!("site in round {:?}: {}", one.round, one.other)),
    );
    match property {
        Property::A => lines.push(format!("{:?}", case.topology)),
        Property::B => lines.extend(case.edit.iter().map(|edit| format!("added: {edit}"))),
        Property::Control | Property::C | Property::D => {}
    }
    lines.push(format!("{:?}", case.script.page));
    let mut round = None;
    for (index, step) in case.script.steps.iter().enumerate().take(last + 1) {
        if round.replace(step.round) != Some(step.round) {
            let purge = case.script.purges.iter().find(|purge| purge.round == step.round);
            let purge = purge.map(|one| format!(": purge {}, soft: {}", one.selector, one.is_soft));
            lines.push(format!("round {:?}{}", step.round, purge.unwrap_or_default()));
        }
        lines.push(format!("  {step}"));
        lines.push(format!("    expected {}", format_exchange(&expected[index])));
        lines.push(format!("    found    {}", format_exchange(&found[index])));
    }
    let Difference { part, expected, found } = difference;
    lines.push(format!("{part}: expected {expected:?}, found {found:?}"));
    lines.join("\n")
}

fn format_exchange(exchange: &Exchange) -> String {
    let Exchange { response, cache_status, origin_requests } = exchange;
    let parts = ["status", "body version", "body user"].map(|part| response.get(part)).join(" ");
    format!("{}, {} to origin ({cache_status})", parts.trim_end(), origin_requests.len())
}
