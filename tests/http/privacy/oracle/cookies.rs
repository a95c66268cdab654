//! Cookies: each reaches exactly the client that it was set for.

use crate::privacy::oracle::verdict::Property::Cookies;
use crate::privacy::oracle::verdict::Verdict;
use crate::privacy::oracle::visit::Visit;
use crate::privacy::site::Action;

pub(super) fn check(visit: &Visit<'_>, verdict: &mut Verdict) {
    let Visit { site, history, request, response, .. } = visit;
    let is_stripped = visit.effective.has(Action::SetCookie("strip"));
    for mark in &response.cookie_marks {
        match history.find_fetch(*mark).filter(|fetch| fetch.is_for(request)) {
            None => verdict.add_violation(Cookies, "cookie of another client"),
            Some(_) if is_stripped => verdict.add_violation(Cookies, "cookie that a rule strips"),
            Some(fetch) => verdict.add_outcome(format!("own cookie of a {}", fetch.status)),
        }
    }
    if let Some(session) = &response.renewed_session {
        match request.headers.cookie("session") == Some(session) {
            true => verdict.add_outcome("own cookie of the auth service"),
            false => verdict.add_violation(Cookies, "session of another client"),
        }
    }
    // A 304 need not have the marked header. A stale response may have ended a slow fetch's use.
    let is_revalidated =
        response.status == 304 && response.reports("fwd-status=304") && !site.serves_stale_early;
    let delivered = match history.find_own_source(visit.exchange) {
        None if is_revalidated => visit.list_own_fetches().find(|fetch| fetch.status == 304),
        source => source,
    };
    if let Some(fetch) = delivered.filter(|fetch| fetch.answer.sets_cookie)
        && response.cookie_marks.is_empty()
        && !is_stripped
    {
        verdict.add_violation(Cookies, format!("lost cookie of a {}", fetch.status));
    }
}
