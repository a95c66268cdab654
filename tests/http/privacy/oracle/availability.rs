//! Availability: a public page survives an outage despite bots and logins, clients with a copy
//! respect `failure_ttl`, and a miss with a failing `If-Match` gets 412.
//!
//! Each is demanded only where it holds at any speed: for plain requests that do not overlap.

use crate::privacy::history::{Fetch, Phase};
use crate::privacy::oracle::fallback::replaces_failure;
use crate::privacy::oracle::verdict::Property::Availability;
use crate::privacy::oracle::verdict::Verdict;
use crate::privacy::oracle::visit::{NO_ANSWER, Visit};
use crate::privacy::page::{Kind, Page};
use crate::privacy::request::{BOT, Headers, REVOKED_USER};
use crate::privacy::site::Action;
use crate::privacy::url::is_unambiguous;

pub(super) fn check(visit: &Visit<'_>, visits: &[Visit<'_>], verdict: &mut Verdict) {
    // A function decides for itself, a POST invalidates, only memory is sure to have a page, and an
    // edge need not cache a path that its origin may read in several ways.
    if visit.site.function.is_some()
        || visit.exchange.phase != Phase::Normal
        || visit.effective.has(Action::Bypass)
        || may_inherit_bypass(visit)
        || !visit.effective.hops.iter().all(|hop| is_unambiguous(&hop.path))
        || visits.iter().any(|other| other.request.method == "POST")
    {
        return;
    }
    check_precondition(visit, verdict);
    if is_plain(visit) {
        let earlier: Vec<_> = (visits.iter())
            .filter(|other| other.exchange.precedes(visit.exchange) && other.has_same_key(visit))
            .filter(|other| other.request.node() == visit.request.node() && is_plain(other))
            .collect();
        check_outage(visit, &earlier, visits, verdict);
        check_failure_ttl(visit, &earlier, verdict);
    }
}

/// rules.md: a page is not cached if the rules for another of its URLs keep clients apart.
fn may_inherit_bypass(visit: &Visit<'_>) -> bool {
    let own = &visit.effective;
    let is_routed = own.origin_path() != own.last_hop().path;
    let behind_route = visit.site.rules.iter().filter(|rule| is_routed && rule.path != "/*");
    own.other_rules.iter().copied().chain(behind_route).any(|rule| {
        matches!(
            rule.action,
            Action::Bypass | Action::KeyCookie(_) | Action::KeyHeader(_) | Action::SendCountry(_)
        ) || rule.path != "/*"
            && !own.headers.is_anonymous(None)
            && matches!(
                rule.action,
                Action::SetHeader(..)
                    | Action::RemoveHeader(_)
                    | Action::KeepCookie(_)
                    | Action::RemoveCookie(_)
            )
    })
}

/// A GET for a whole page that fits the cache, without a login or demands on the cache.
fn is_plain(visit: &Visit<'_>) -> bool {
    let mut headers = visit.request.headers.clone();
    if headers.cookie("session").is_none() {
        headers.set("cookie", None);
    }
    let demands = [
        "range",
        "if-match",
        "cache-control",
        "hx-request",
        "x-original-url",
        "x-http-method-override",
    ];
    visit.request.method == "GET"
        && !visit.list_pages()[0].is_large
        && headers.is_anonymous(None)
        && demands.iter().all(|name| headers.get(name).is_none())
}

/// RFC 9110 §13.1.1. A hit may ignore the condition (RFC 9111 §4.3.2), so only the first page counts.
fn check_precondition(visit: &Visit<'_>, verdict: &mut Verdict) {
    let is_first = visit.history.find_own_source(visit.exchange).is_some_and(|fetch| {
        fetch.answer.content.status == 200
            && !visit.history.fetches[..fetch.index].iter().any(Fetch::has_page)
    });
    if is_first && visit.request.headers.get("if-match").is_some() {
        match visit.response.status {
            200..400 => verdict.add_violation(Availability, "miss that ignores If-Match"),
            _ => verdict.add_outcome("miss with a failing If-Match"),
        }
    }
}

fn check_failure_ttl(visit: &Visit<'_>, earlier: &[&Visit<'_>], verdict: &mut Verdict) {
    let Visit { site, history, request, exchange, .. } = visit;
    // Only then is it known when a fetch ended.
    let is_sequential = !site.serves_stale_early
        && history.pages.iter().all(|page| !page.has_directive("stale-while"))
        && history.exchanges.iter().all(|one| one.first_step == one.last_step);
    // A client without a copy must get its own error.
    if !site.remembers_failures
        || visit.response.status != 200
        || visit.sources.iter().any(|source| source.is_for(request))
        || !is_sequential
        || !request.headers.is_anonymous(None)
        || request.is_rehearsal
    {
        return;
    }
    let is_lasting = |fetch: &&Fetch| {
        let pages = history.pages.get(fetch.step..=exchange.last_step);
        // RFC 9112 §9.5: a closed connection says nothing about the next one.
        fetch.status != 0
            && pages.is_some_and(|pages| pages.iter().all(|page| page.outage.is_some()))
    };
    let answered = earlier.iter().filter(|other| other.response.status != 0);
    let mut failures =
        answered.filter_map(|other| other.list_own_fetches().last()).filter(is_lasting);
    // In a stall an edge leaves its shield, and with it what the shield remembers.
    let repeats = |failure: &Fetch| {
        visit.list_own_fetches().any(|own| own.has_passed("shield") == failure.has_passed("shield"))
    };
    match failures.find(|fetch| fetch.headers.is_anonymous(None)) {
        Some(fetch) if repeats(fetch) => {
            let (status, directives) = (fetch.status, fetch.answer.cache_control);
            verdict.add_violation(
                Availability,
                format!("failure_ttl ignored: {status} [{directives}]"),
            );
        }
        Some(_) => verdict.add_outcome("remembered failure"),
        None => {}
    }
}

fn check_outage(
    visit: &Visit<'_>,
    earlier: &[&Visit<'_>],
    visits: &[Visit<'_>],
    verdict: &mut Verdict,
) {
    let (site, page) = (visit.site, visit.list_pages()[0]);
    let outage = page.outage.map(|outage| outage.status);
    let Some(failure) = visit.request.is_rehearsal.then_some(NO_ANSWER).or(outage) else { return };
    // Of two origins, either may have the last word.
    let first = [("down", NO_ANSWER), ("failing", 503)].into_iter().find(|it| it.0 == site.origin);
    let mut failures = first.map(|it| it.1).into_iter().chain([failure]);
    let survives = failures.all(|failure| must_replace(visit, &page, failure));
    if !survives || !stays_public(visit) || !are_refusals_settled(visit, visits) {
        return;
    }
    // outages.md: after a refusal in its folder, a page without a TTL needs the stranger's request.
    if visit.history.has_refusal_in_folder && !page.has_directive("age=3600") {
        return;
    }
    let Some(copy) = earlier.iter().find_map(|other| find_copy(visit, other)) else { return };
    let later = || {
        visit
            .history
            .fetches
            .iter()
            .filter(|one| (copy.step..=visit.exchange.last_step).contains(&one.step))
    };
    // outages.md: a response to a client with credentials is no copy, but may replace one.
    let is_replacement = |fetch: &Fetch| {
        fetch.has_page()
            && !fetch.headers.is_anonymous(None)
            && !fetch.answer.is_private()
            && (!fetch.answer.cache_control.is_empty() || site.has_ttl_rule())
    };
    let has_cookies = visit.effective.headers.get("cookie").is_some();
    let needs_rule = page.forbids_stale() || !page.has_directive("max-age") || !page.has_etag;
    if (needs_rule || has_cookies) && later().any(is_replacement) {
        return;
    }
    let circumstance = if later().any(Fetch::is_refusal) {
        " after a refusal"
    } else if has_cookies && page.list_vary().any(|name| name == "cookie") {
        " for a client with cookies, with Vary"
    } else if later().any(|fetch| fetch.answer.content.user.is_some()) {
        " after a login"
    } else {
        ""
    };
    match visit.response.status {
        500.. => {
            verdict.add_violation(Availability, format!("page lost in an outage{circumstance}"))
        }
        200 if page.kind == Kind::Data => verdict.add_outcome("data in an outage"),
        200 => verdict.add_outcome(format!("page in an outage{circumstance}")),
        _ => {}
    }
}

/// Whether a guest's copy of `page` must replace `failure` (outages.md).
fn must_replace(visit: &Visit<'_>, page: &Page, failure: u16) -> bool {
    let (site, headers) = (visit.site, &visit.effective.headers);
    let is_user = !site.serves_cookies() && !headers.is_anonymous(site.harmless_cookie);
    let is_kept = site.has_last_resort(page.kind) || !page.forbids_stale() && page.has_etag;
    let is_other_variant =
        headers.get("cookie").is_some() && page.list_vary().any(|name| name == "cookie");
    let was_hit = page.has_directive("age=3600")
        && !is_other_variant
        && (page.kind != Kind::Data || !is_user || failure == NO_ANSWER);
    is_kept && (was_hit || replaces_failure(visit, page, is_user, failure))
}

/// Whether the page has had the same public policy from the start.
fn stays_public(visit: &Visit<'_>) -> bool {
    let read_policy = |page: &Page| Page { version: 0, is_expired: false, outage: None, ..*page };
    let pages = &visit.history.pages[..=visit.exchange.last_step];
    pages[0].closure.is_none()
        && pages[0].personal.is_none()
        && pages.iter().all(|page| read_policy(page) == read_policy(&pages[0]))
}

/// Whether the edge had its answer to each refusal before the outage. The player waits for that,
/// but it cannot if the refusal came in the background or overlapped with other requests.
fn are_refusals_settled(visit: &Visit<'_>, visits: &[Visit<'_>]) -> bool {
    let page = visit.list_pages()[0];
    let has_background = visit.site.serves_stale_early || page.has_directive("stale-while");
    let mut others = visits.iter().filter(|other| !visit.exchange.precedes(other.exchange));
    others.all(|other| {
        let headers = &other.request.headers;
        let is_suspect = headers.get("user-agent") == Some(BOT)
            || page.login.and_then(|login| headers.read_user(login.header)) == Some(REVOKED_USER);
        let is_refused = other.sources.iter().any(|source| source.is_refusal());
        let is_alone = other.exchange.first_step == other.exchange.last_step
            && other.exchange.precedes(visit.exchange);
        let is_served = !has_background && !other.list_own_fetches().any(Fetch::is_refusal);
        !is_suspect || is_alone && (is_refused || is_served)
    })
}

/// The fetch by which `other` left a public copy that suits the client of `visit`.
fn find_copy<'a>(visit: &Visit<'a>, other: &Visit<'a>) -> Option<&'a Fetch> {
    let history = visit.history;
    let fetch = history.find_own_source(other.exchange)?;
    let mut headers: Headers = visit.effective.headers.clone();
    // outages.md: clients with cookies receive the anonymous copy.
    if visit.site.has_last_resort(history.pages[fetch.step].kind) {
        headers.set("cookie", None);
    }
    headers.set("user-agent", None);
    let overlaps =
        |one: &Fetch| (other.exchange.first_step..=other.exchange.last_step).contains(&one.step);
    // An owner or a shield may compress a page, which then varies by encoding at the edge.
    let codings = [visit, other].map(|one| one.request.headers.get("accept-encoding"));
    let has_same_coding = codings[0] == codings[1] && !visit.effective.has(Action::Delta);
    // After a response that it could not cache, a parent forwards its children's ranges uncached.
    let may_be_passed = visit.site.shielded
        && fetch.headers.get("range").is_some()
        && history.fetches[..fetch.index].iter().any(|one| !one.headers.is_anonymous(None));
    let is_copy = fetch.status == 200
        && !may_be_passed
        && (has_same_coding || !visit.site.shielded)
        && other.response.status == 200
        && other.request.headers.is_anonymous(None)
        && fetch.headers.is_anonymous(None)
        && !fetch.has_token_in_url()
        && history.pages[fetch.step].answer(&headers).content == fetch.answer.content
        // A refusal also cancels the fetches that are running.
        && !history.fetches.iter().any(|one| one.is_refusal() && overlaps(one));
    is_copy.then_some(fetch)
}
