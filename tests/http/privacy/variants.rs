//! Broken variants: for each property, a wrong site or a faulty layer that the oracle must catch.
//!
//! Each variant replays a few cases that are known to catch it with the seed 1. If they do not, it
//! searches, and prints the numbers that it has found (see them with `--nocapture`). Copy a few
//! into the variant, and prefer those without races.

use meridian_tests::size::choose_size;

use crate::privacy::case::Case;
use crate::privacy::history::{Exchange, History};
use crate::privacy::oracle::verdict::Property;
use crate::privacy::page::{Kind, Protection};
use crate::privacy::report::Report;
use crate::privacy::request::{Entrance, Request};
use crate::privacy::response::{Mark, Response};
use crate::privacy::run::{Sabotage, create_report, replay_cases, run_until};
use crate::privacy::site::{Action, Condition, DEFAULT_TTL, ERROR_TTLS, Rule, Site, Tiers};

/// A search runs at least this many cases.
const MIN_CASES: u64 = 64;

/// Each of `wanted` is a property, with a part of the kind of violation.
async fn assert_caught(sabotage: Sabotage, wanted: &[(Property, &str)], known: &[u64]) -> Report {
    let list_missing = |report: &Report| -> Vec<_> {
        wanted.iter().filter(|(property, kind)| !report.has_violation(*property, kind)).collect()
    };
    let is_caught = |report: &Report| list_missing(report).is_empty();
    let mut report = create_report();
    if report.seed == 1 {
        replay_cases(known, sabotage, &mut report).await;
    }
    if !is_caught(&report) {
        run_until(MIN_CASES, sabotage, &mut report, is_caught).await;
        for (property, kind) in wanted {
            println!("{}", report.format_cases(*property, kind));
        }
    }
    assert!(is_caught(&report), "not caught: {:?}\n{report}", list_missing(&report));
    report
}

/// Leaves out the epilogues, which take most of the time of a short run.
fn simplify_site(site: &mut Site) {
    (site.disk, site.shielded) = (false, false);
    site.tiers = Tiers::Shield;
}

/// Replaces the rules that have one of these actions.
fn replace_rules(site: &mut Site, is_removed: fn(Action) -> bool, added: &[Action]) {
    simplify_site(site);
    site.rules.retain(|rule| !is_removed(rule.action));
    let rule = |action: &Action| Rule {
        feature: "broken",
        path: "/*",
        condition: Condition::Always,
        action: *action,
    };
    site.rules.extend(added.iter().map(rule));
}

/// A faulty cache: answers with the last response for the URL that `is_kept`.
fn replay_response(
    history: &History,
    request: &Request,
    response: &mut Response,
    is_kept: fn(&Exchange) -> bool,
) {
    let mut kept = history.exchanges.iter().filter(|exchange| is_kept(exchange));
    if let Some(exchange) = kept.rfind(|exchange| exchange.request.target == request.target) {
        *response = exchange.response.clone();
    }
}

#[tokio::test]
async fn catches_private_pages_in_memory_and_on_disk() {
    let change_site = |site: &mut Site| {
        let is_removed =
            |action| matches!(action, Action::Ttl { .. } | Action::KeyHeader(_) | Action::Origin);
        replace_rules(site, is_removed, &[Action::Ttl { override_no_store: true }]);
        (site.function, site.preset, site.disk) = (None, None, true);
        site.store_with_cookies = true;
    };
    let wanted = [
        (Property::Provenance, "that is private"),
        (Property::Provenance, "for another user"),
        (Property::Provenance, "another origin"),
        (Property::Provenance, "in the key"),
        (Property::Provenance, "expired page"),
        (Property::Disk, "private"),
    ];
    assert_caught(
        Sabotage { change_site, ..Sabotage::NONE },
        &wanted,
        &[15, 45, 61, 390, 556, 558],
    )
    .await;
}

/// The first edge is right, and the peer's own clients are not judged.
fn break_owner(change_peer: fn(&mut Site)) -> Sabotage {
    let change_site = |site: &mut Site| {
        site.tiers = Tiers::Peer;
        site.shielded = true;
        site.disk = false;
    };
    let layer = |_: &History, request: &Request, response: &mut Response| {
        if request.entrance == Entrance::Peer {
            *response = Response::default();
        }
    };
    Sabotage { change_site, change_peer, layer, ..Sabotage::NONE }
}

/// A TTL is not in the site's fingerprint, so the first edge still uses this owner.
#[tokio::test]
async fn catches_owners_that_share_personal_pages() {
    let sabotage = break_owner(|site| {
        let is_removed = |action| matches!(action, Action::Ttl { .. });
        replace_rules(site, is_removed, &[Action::Ttl { override_no_store: false }]);
        site.disk = true;
    });
    let wanted = [(Property::Provenance, "for another user"), (Property::Disk, "page for a user")];
    // Only a personal page without caching headers is cached because of the rule.
    let is_relevant = |site: &Site, case: &Case| {
        let page = case.steps[0].page;
        let is_undeclared =
            page.login.is_some_and(|login| login.protection == Protection::Undeclared);
        is_undeclared
            && page.cache_control.is_empty()
            && site.store_with_cookies
            && !site.has_ttl_rule()
            && site.function.is_none()
    };
    assert_caught(Sabotage { is_relevant, ..sabotage }, &wanted, &[418]).await;
}

#[tokio::test]
async fn an_owner_that_caches_private_pages_serves_no_other_edge() {
    let sabotage = break_owner(|site| {
        let is_removed = |action| matches!(action, Action::Ttl { .. } | Action::KeyHeader(_));
        replace_rules(site, is_removed, &[Action::Ttl { override_no_store: true }]);
        site.preset = None;
        (site.disk, site.store_with_cookies) = (true, true);
    });
    let is_relevant = |_: &Site, case: &Case| {
        let mut requests = case.steps.iter().flat_map(|step| &step.requests);
        case.steps[0].page.login.is_some()
            && requests.any(|request| request.entrance == Entrance::Peer)
    };
    let (sabotage, wanted) = (Sabotage { is_relevant, ..sabotage }, [(Property::Disk, "private")]);
    let mut report = assert_caught(sabotage, &wanted, &[24, 209, 418, 576]).await;
    if choose_size(false, true) {
        run_until(100, sabotage, &mut report, |_| true).await;
    }
    for kind in ["that is private", "for another user"] {
        assert!(!report.has_violation(Property::Provenance, kind), "{report}");
    }
}

#[tokio::test]
async fn catches_sessions_that_pass_as_harmless() {
    let change_site = |site: &mut Site| {
        replace_rules(site, |action| !matches!(action, Action::LastResort), &[]);
        (site.function, site.backup, site.origin) = (None, None, "main");
        site.harmless_cookie = Some("session");
    };
    let wanted = [(Property::Provenance, "for another user, by cookie")];
    assert_caught(Sabotage { change_site, ..Sabotage::NONE }, &wanted, &[45, 46]).await;
}

#[tokio::test]
async fn catches_personal_pages_that_claim_to_be_public() {
    let change_site = |site: &mut Site| {
        simplify_site(site);
        site.store_with_cookies = true;
    };
    let is_relevant = |site: &Site, case: &Case| {
        let page = case.steps[0].page;
        let is_public = ["public, max-age=3600", "s-maxage=3600"].contains(&page.cache_control);
        page.login.is_some_and(|login| login.protection == Protection::Undeclared)
            && (is_public && !page.is_expired || site.has_ttl_rule())
            && !site.stores_logins()
            && site.function.is_none()
    };
    let wanted = ["without store_with_cookies", "for another user"];
    let wanted = wanted.map(|kind| (Property::Provenance, kind));
    assert_caught(Sabotage { change_site, is_relevant, ..Sabotage::NONE }, &wanted, &[60, 210])
        .await;
}

#[tokio::test]
async fn catches_guessed_responses_for_users() {
    let change_site = |site: &mut Site| {
        simplify_site(site);
        site.serve_with_cookies = true;
        site.settings = vec![DEFAULT_TTL, ERROR_TTLS];
    };
    let is_relevant = |site: &Site, case: &Case| {
        let page = case.steps[0].page;
        let has_session = page.login.is_some_and(|login| login.header == "cookie");
        let is_telling = page.kind != Kind::StyleSheet && site.function.is_none();
        has_session && page.cache_control.is_empty() && !site.serves_cookies() && is_telling
    };
    let wanted = [
        "200 of a guest for a user, Html",
        "200 of a guest for a user, Image",
        "200 of a guest for a user, Data",
        "404 of a guest",
        "error without a TTL",
        "failure of a guest",
        "failure of another client",
    ];
    let wanted = wanted.map(|kind| (Property::Provenance, kind));
    assert_caught(
        Sabotage { change_site, is_relevant, ..Sabotage::NONE },
        &wanted,
        &[405, 975, 980, 1178, 1342, 1601, 1607],
    )
    .await;
}

/// A faulty cache that does not compare a guest's asset with the user's.
#[tokio::test]
async fn catches_placeholders_that_a_user_has_cached() {
    let layer = |history: &History, _: &Request, response: &mut Response| {
        if let Some(fetch) = history.fetches.iter().find(|one| one.is_by_edge() && one.has_page()) {
            response.header_mark = Some(Mark { case: history.case, fetch: fetch.index });
        }
    };
    let is_relevant = |_: &Site, case: &Case| case.steps[0].page.is_static;
    let sabotage = Sabotage { change_site: simplify_site, layer, is_relevant, ..Sabotage::NONE };
    assert_caught(sabotage, &[(Property::Provenance, "placeholder")], &[45, 418]).await;
}

#[tokio::test]
async fn catches_shared_responses_without_a_ttl() {
    let change_site = |site: &mut Site| {
        let is_removed = |action| matches!(action, Action::Ttl { .. });
        replace_rules(site, is_removed, &[Action::Ttl { override_no_store: true }]);
    };
    let is_relevant = |_: &Site, case: &Case| case.steps[0].page.cache_control == "no-cache";
    let sabotage = Sabotage { change_site, is_relevant, ..Sabotage::NONE };
    assert_caught(sabotage, &[(Property::Provenance, "without a TTL")], &[29, 241]).await;
}

#[tokio::test]
async fn catches_function_keys_without_the_user() {
    fn set_caching(site: &mut Site, caching: &'static str) {
        site.function.iter_mut().for_each(|function| function.caching = caching);
        site.store_with_cookies = true;
        simplify_site(site);
    }
    let changes: [fn(&mut Site); 2] =
        [|site| set_caching(site, "key-broken"), |site| set_caching(site, "api-broken")];
    for change_site in changes {
        let wanted = [(Property::Provenance, "x-user set by the function")];
        let is_relevant = |site: &Site, _: &Case| {
            site.function.as_ref().is_some_and(|function| function.style != "none")
        };
        assert_caught(
            Sabotage { change_site, is_relevant, ..Sabotage::NONE },
            &wanted,
            &[162, 370, 374],
        )
        .await;
    }
}

#[tokio::test]
async fn catches_missing_access_rules() {
    let change_site = |site: &mut Site| {
        replace_rules(site, |action| matches!(action, Action::Require(_) | Action::Open(_)), &[]);
        site.function = None;
    };
    let wanted = ["basic_auth", "signed", "networks", "forward_auth", "guard"];
    let wanted = wanted.map(|kind| (Property::Access, kind));
    assert_caught(Sabotage { change_site, ..Sabotage::NONE }, &wanted, &[118, 133, 145, 177]).await;
}

#[tokio::test]
async fn catches_access_rules_that_miss_a_candidate() {
    let change_site = |site: &mut Site| {
        simplify_site(site);
        site.rules.retain(|rule| rule.feature != "candidate");
    };
    let is_relevant = |site: &Site, _: &Case| {
        site.function.is_none() && site.rules.iter().any(|rule| rule.feature == "candidate")
    };
    let sabotage = Sabotage { change_site, is_relevant, ..Sabotage::NONE };
    assert_caught(sabotage, &[(Property::Access, "at the origin")], &[52, 78]).await;
}

#[tokio::test]
async fn catches_verdicts_that_are_reused_for_a_session() {
    let layer = |history: &History, request: &Request, response: &mut Response| {
        let session = request.headers.cookie("session");
        let admitted = history.exchanges.iter().rfind(|one| {
            one.response.status == 200
                && one.request.target == request.target
                && one.request.headers.cookie("session") == session
        });
        if let Some(admitted) = admitted.filter(|_| response.status == 401) {
            *response = admitted.response.clone();
        }
    };
    let wanted = [(Property::Access, "forward_auth with a revoked badge")];
    assert_caught(
        Sabotage { change_site: simplify_site, layer, ..Sabotage::NONE },
        &wanted,
        &[4, 5],
    )
    .await;
}

#[tokio::test]
async fn catches_withdrawn_pages_that_replace_errors() {
    let layer = |history: &History, request: &Request, response: &mut Response| {
        if response.status >= 500 {
            replay_response(history, request, response, |one| one.response.status == 200);
        }
    };
    let wanted = [(Property::Withdrawal, "in an outage")];
    assert_caught(
        Sabotage { change_site: simplify_site, layer, ..Sabotage::NONE },
        &wanted,
        &[265],
    )
    .await;
}

#[tokio::test]
async fn catches_shared_and_lost_cookies() {
    let change_site = |site: &mut Site| {
        let mode = if site.number.is_multiple_of(2) { "store" } else { "strip" };
        let is_removed = |action| matches!(action, Action::SetCookie(_));
        replace_rules(site, is_removed, &[Action::SetCookie(mode)]);
        site.store_with_cookies = true;
    };
    let wanted = [(Property::Cookies, "of another client"), (Property::Cookies, "lost cookie")];
    let is_relevant = |site: &Site, case: &Case| {
        let page = case.steps[0].page;
        let protections = [page.personal, page.login.map(|login| login.protection)];
        protections.contains(&Some(Protection::SetCookie)) && site.function.is_none()
    };
    assert_caught(Sabotage { change_site, is_relevant, ..Sabotage::NONE }, &wanted, &[344, 481])
        .await;
}

#[tokio::test]
async fn catches_sites_without_outage_protection() {
    let change_site = |site: &mut Site| {
        replace_rules(site, |action| action == Action::LastResort, &[]);
        (site.preset, site.remembers_failures) = (None, false);
    };
    let wanted = [(Property::Availability, "page lost"), (Property::Availability, "failure_ttl")];
    let is_relevant = |site: &Site, case: &Case| {
        site.function.is_none()
            && site.remembers_failures
            && case.steps.iter().filter(|step| step.page.outage.is_some()).count() > 1
    };
    assert_caught(
        Sabotage { change_site, is_relevant, ..Sabotage::NONE },
        &wanted,
        &[41, 993, 1441, 1445],
    )
    .await;
}

#[tokio::test]
async fn catches_cached_rehearsals() {
    let layer = |history: &History, request: &Request, response: &mut Response| {
        replay_response(history, request, response, |one| one.request.is_rehearsal);
    };
    let wanted = [(Property::Rehearsals, "response of"), (Property::Rehearsals, "fallback page")];
    let is_relevant = |_: &Site, case: &Case| {
        case.steps.iter().flat_map(|step| &step.requests).any(|request| request.is_rehearsal)
    };
    assert_caught(
        Sabotage { change_site: simplify_site, layer, is_relevant, ..Sabotage::NONE },
        &wanted,
        &[29, 390],
    )
    .await;
}

/// A faulty cache that serves all that the stranger got for a seed, with its cookie.
#[tokio::test]
async fn catches_outage_copies_that_are_hits() {
    let layer = |history: &History, _: &Request, response: &mut Response| {
        let Some(copy) = history.fetches.iter().rfind(|fetch| fetch.is_for_outage()) else {
            return;
        };
        let mark = Mark { case: history.case, fetch: copy.index };
        *response = Response {
            status: copy.status,
            header_mark: Some(mark),
            cookie_marks: Vec::from_iter(copy.answer.sets_cookie.then_some(mark)),
            ..Response::default()
        };
    };
    let wanted = [
        (Property::Provenance, "outage copy while the origin works"),
        (Property::Provenance, "outage copy of a refusal"),
        (Property::Provenance, "outage copy for a user"),
        (Property::Cookies, "cookie of another client"),
    ];
    let is_relevant = |_: &Site, case: &Case| case.seeding.is_some();
    let sabotage = Sabotage { change_site: simplify_site, layer, is_relevant, ..Sabotage::NONE };
    assert_caught(sabotage, &wanted, &[]).await;
}
