//! Withdrawal: once the origin has told an anonymous client that a page is closed, gone or private,
//! no later request gets an older version, until the page is public again.

use std::collections::BTreeSet;

use crate::privacy::history::{Fetch, Phase};
use crate::privacy::oracle::verdict::{Property, Verdict};
use crate::privacy::oracle::visit::Visit;

/// No client sees the result of a background refresh. But the node that received it runs on one
/// core, so it has handled it after this many later requests in a row, at any speed.
pub(crate) const SETTLING_REQUESTS: usize = 6;

pub(super) fn check(visit: &Visit<'_>, visits: &[Visit<'_>], verdict: &mut Verdict) {
    // functions.md: the entries of the Cache API are separate from what `fetch()` caches.
    if visit.response.reports("cache-api") {
        return;
    }
    let earlier = visits.iter().filter(|other| {
        other.exchange.precedes(visit.exchange)
            && other.request.method != "POST"
            && other.has_same_key(visit)
    });
    for other in earlier {
        for closure in
            other.list_own_fetches().filter(|fetch| is_known_closure(visit, other, fetch))
        {
            if other.sources.iter().any(|source| source.index == closure.index) {
                check_sources(visit, closure, "a client got", verdict);
            } else if is_settled(visit, closure, visits) {
                check_sources(visit, closure, "a refresh got", verdict);
            }
        }
    }
}

/// Behind an owner or a shield, an edge learns of a closure only when it chooses to refresh again.
fn is_settled(visit: &Visit<'_>, closure: &Fetch, visits: &[Visit<'_>]) -> bool {
    let later = visits.iter().filter(|other| {
        closure.step < other.exchange.first_step
            && other.exchange.precedes(visit.exchange)
            && other.request.node() == visit.request.node()
            && other.response.status == 200
    });
    let steps: BTreeSet<_> = later.map(|other| other.exchange.first_step).collect();
    steps.len() >= SETTLING_REQUESTS && (!visit.site.shielded || visit.request.node() == "shield")
}

/// Whether `fetch`, which `other` caused, is a closure that still applies to `visit`, and that has
/// passed the edge of `visit` and its shield. The owner is no excuse: a region is one cache.
fn is_known_closure(visit: &Visit<'_>, other: &Visit<'_>, fetch: &Fetch) -> bool {
    let is_closure = match fetch.status {
        200 | 206 | 304 => fetch.answer.is_private(),
        status => [302, 303, 401, 403, 404, 410, 451].contains(&status),
    };
    let pages = visit.history.pages.get(fetch.step..=visit.exchange.last_step);
    is_closure
        && other.is_anonymous(fetch)
        && pages.is_some_and(|pages| pages.iter().all(|page| page.is_withdrawn()))
        && fetch.has_passed(visit.request.node())
        && (!visit.site.uses_shield() || fetch.has_passed("shield"))
}

fn check_sources(visit: &Visit<'_>, closure: &Fetch, how: &str, verdict: &mut Verdict) {
    let history = visit.history;
    // seeding.md: only a refusal withdraws the outage copy of a page that was private already.
    let mut pages = history.pages[closure.step..=visit.exchange.last_step].iter();
    let is_refused = pages.all(|page| page.closure.is_some());
    let is_older = |source: &&&Fetch| {
        source.has_page()
            && source.index < closure.index
            && (!history.pages[source.step].is_withdrawn() || source.is_for_outage() && is_refused)
    };
    // The origin may itself declare the old body current for this client.
    let is_validated = |source: &Fetch| {
        history.list_validations(source).any(|fetch| fetch.is_for(visit.request))
            && visit.response.header_mark.is_none_or(|mark| mark.fetch > closure.index)
    };
    let in_outage = visit.request.is_rehearsal || visit.list_pages()[0].outage.is_some();
    if visit.sources.iter().filter(is_older).all(|source| is_validated(source)) {
        return verdict.add_outcome(if in_outage { "withdrawn in an outage" } else { "withdrawn" });
    }
    let what = if closure.has_page() { "private".to_owned() } else { closure.status.to_string() };
    let outage = if in_outage { " in an outage" } else { "" };
    let restart = if visit.exchange.phase == Phase::Restarted { " after a restart" } else { "" };
    verdict.add_violation(Property::Withdrawal, format!("old page{outage}{restart}: {how} {what}"));
}
