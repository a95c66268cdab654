//! Rehearsals: they reach no origin, and leave no mark in the responses to other clients.

use crate::privacy::oracle::verdict::Property::Rehearsals;
use crate::privacy::oracle::verdict::Verdict;
use crate::privacy::oracle::visit::Visit;

pub(super) fn check(visit: &Visit<'_>, visits: &[Visit<'_>], verdict: &mut Verdict) {
    let Visit { request, response, .. } = visit;
    if request.is_rehearsal {
        if visit.list_own_fetches().next().is_some() {
            verdict.add_violation(Rehearsals, "rehearsal that reached the origin");
        }
        verdict.outcomes.extend(response.is_rehearsal.then(|| "rehearsal".to_owned()));
        let has_fallback = response.fallback_for.is_some();
        verdict.outcomes.extend(has_fallback.then(|| "fallback page in a rehearsal".to_owned()));
        return;
    }
    if response.is_rehearsal {
        verdict.add_violation(Rehearsals, "response of a rehearsal");
    }
    let is_maker =
        |other: &&Visit<'_>| response.fallback_for.as_deref() == Some(other.request.id());
    if visits.iter().find(is_maker).is_some_and(|maker| maker.request.is_rehearsal) {
        verdict.add_violation(Rehearsals, "fallback page of a rehearsal");
    }
}
