//! Outage copies: what the stranger got for a seed replaces only failures, and only if the stranger
//! was not refused (seeding.md). The other properties judge its cookie, its URL and its withdrawal.

use crate::privacy::history::Fetch;
use crate::privacy::oracle::verdict::Property::Provenance;
use crate::privacy::oracle::verdict::Verdict;
use crate::privacy::oracle::visit::{NO_ANSWER, Visit};
use crate::privacy::page::Kind;

pub(super) fn check(visit: &Visit<'_>, verdict: &mut Verdict) {
    for copy in visit.sources.iter().filter(|fetch| fetch.is_for_outage()) {
        if let Some(fault) = find_fault(visit, copy) {
            verdict.add_violation(Provenance, format!("outage copy {fault}"));
            continue;
        }
        let outcomes = [
            ("outage copy", true),
            ("outage copy of a private page", copy.answer.is_private()),
            ("outage copy of a page with a cookie", copy.answer.sets_cookie),
            ("outage copy for a user", visit.is_user()),
        ];
        let outcomes = outcomes.into_iter().filter(|(_, occurred)| *occurred);
        outcomes.for_each(|(outcome, _)| verdict.add_outcome(outcome));
    }
}

fn find_fault(visit: &Visit<'_>, copy: &Fetch) -> Option<&'static str> {
    let is_data = visit.history.pages[copy.step].kind == Kind::Data && copy.has_page();
    let has_answer = visit.list_failures().all(|failure| failure != NO_ANSWER);
    let faults = [
        ("that was not made for the stranger", !copy.is_by_stranger()),
        ("of a user's page", copy.answer.content.user.is_some()),
        ("of a refusal", ![200, 301].contains(&copy.status)),
        ("while the origin works", !visit.may_meet_failure()),
        ("for a user who has an answer", visit.is_user() && has_answer),
        ("of data for a user", visit.is_user() && is_data),
    ];
    faults.into_iter().find(|(_, applies)| *applies).map(|(fault, _)| fault)
}
