//! Provenance: each part of a response is one that the origin would have sent to this client.

use crate::privacy::effective::{
    Effective, Hop, compute_effective, match_rules, rewrite_url, route_path,
};
use crate::privacy::history::Fetch;
use crate::privacy::oracle::fallback::may_replace_failure;
use crate::privacy::oracle::verdict::Property::Provenance;
use crate::privacy::oracle::verdict::Verdict;
use crate::privacy::oracle::visit::Visit;
use crate::privacy::page::{Kind, Page};
use crate::privacy::request::{Headers, LOGIN_HEADERS};
use crate::privacy::site::{Action, Condition, Rule, Site};
use crate::privacy::url::{normalize_path, resolve_object, split_target};

/// The request headers that a page can depend on, in addition to [`LOGIN_HEADERS`].
const INPUTS: [&str; 5] = ["accept", "accept-language", "x-device", "x-tenant", "x-user"];

pub(super) fn check(visit: &Visit<'_>, visits: &[Visit<'_>], verdict: &mut Verdict) {
    let Visit { site, request, response, history, .. } = visit;
    if response.list_marks().any(|mark| history.find_fetch(mark).is_none()) {
        verdict.add_violation(Provenance, "page of another case");
    }
    for fetch in &visit.sources {
        let mut faults = list_faults(visit, visits, &visit.effective, fetch);
        // RFC 9110 §9.3.2: a HEAD may get the headers that this client would get for a GET.
        if request.method == "HEAD" && fetch.method == "GET" && !faults.is_empty() {
            let as_get = compute_effective(site, request, "GET", response.function.as_deref());
            faults = list_faults(visit, visits, &as_get, fetch);
            faults.retain(|fault| !has_rule_for_head(site) || !fault.contains("another value"));
            // Such a rule can also remove the cookies, which selects the anonymous page.
            if [&visit.effective.headers, &fetch.headers]
                .iter()
                .all(|it| it.get("cookie").is_none())
            {
                faults.retain(|fault| !fault.starts_with("other cookie"));
            }
        }
        faults.into_iter().for_each(|fault| verdict.add_violation(Provenance, fault));
        add_outcomes(visit, fetch, verdict);
    }
    let slices = response.body_marks.iter().filter_map(|mark| history.find_fetch(*mark));
    if !slices.map(|fetch| &fetch.etag).collect::<Vec<_>>().is_sorted_by(|one, next| one == next) {
        verdict.add_violation(Provenance, "slices of different versions");
    }
    check_remembered_failure(visit, verdict);
    if let Some(shown) = &response.client {
        let own = request.headers.get("x-forwarded-for").and_then(|line| line.rsplit(", ").next());
        match own == Some(shown) {
            true => verdict.add_outcome("address of the client"),
            false => verdict.add_violation(Provenance, "address of another client"),
        }
    }
    if let Some((origin, target)) = &response.error_page {
        check_error_page(visit, origin, target, verdict);
    }
}

/// With a header rule for HEAD alone, a HEAD may select any variant that a GET can.
fn has_rule_for_head(site: &Site) -> bool {
    site.rules.iter().any(|rule| {
        rule.condition == Condition::Method("HEAD")
            && matches!(
                rule.action,
                Action::SetHeader(..)
                    | Action::RemoveHeader(_)
                    | Action::KeepCookie(_)
                    | Action::RemoveCookie(_)
                    | Action::SendCountry(_)
            )
    })
}

fn add_outcomes(visit: &Visit<'_>, fetch: &Fetch, verdict: &mut Verdict) {
    let is_shared = !fetch.is_for(visit.request) && fetch.has_page();
    let own = &visit.effective;
    let is_candidate = split_target(&fetch.target).0 == own.origin_path() + ".pdf";
    let is_users = is_shared && has_other_login(own, fetch) && !visit.response.reports("cache-api");
    let is_personal = fetch.answer.content.user.is_some() && !fetch.answer.is_private();
    let is_public = ["public, max-age=3600", "s-maxage=3600"].contains(&fetch.answer.cache_control);
    let has_rule_ttl = own.has(Action::Ttl { override_no_store: false });
    let is_undeclared =
        is_personal && !fetch.answer.sets_cookie && fetch.answer.content.variant.is_empty();
    let outcomes = [
        ("user's page for another, by the site", is_users && visit.site.store_with_cookies),
        ("user's page for another, by a rule", is_users && own.has(Action::StoreWithCookies)),
        ("personal page that claims to be public", is_undeclared && is_public),
        ("personal page with a rule's TTL", is_undeclared && has_rule_ttl),
        ("shared response", is_shared),
        ("shared with image_types", is_shared && own.has(Action::ImageTypes)),
        ("shared with a preset", is_shared && visit.site.preset.is_some()),
        ("shared page of another candidate", is_shared && is_candidate),
        ("shared with Vary", is_shared && !fetch.answer.content.variant.is_empty()),
        ("personal page", fetch.answer.content.user.is_some()),
        ("personal 304", fetch.status == 304 && fetch.answer.is_private()),
        ("own identity", fetch.headers.get("remote-user").is_some()),
        (
            "routed to a personal page",
            own.other_rules.iter().any(|rule| rule.feature == "behind-route"),
        ),
        ("routed", route_path(&own.rules, own.last_hop()).is_some()),
    ];
    let outcomes = outcomes.into_iter().filter(|(_, occurred)| *occurred);
    outcomes.for_each(|(outcome, _)| verdict.add_outcome(outcome));
    let login = visit.history.pages[fetch.step].login;
    let has_login = login.and_then(|login| own.headers.read_user(login.header)).is_some();
    if is_shared
        && has_login
        && fetch.answer.content.user.is_none()
        && let Some(reason) = find_reason_to_share(visit, own, fetch)
    {
        verdict.add_outcome(format!("guest's page for a user, by {reason}"));
    }
    verdict.add_outcome(format!("origin {}", fetch.origin));
}

/// The reasons why the client of `own` must not get the response to `fetch`.
fn list_faults(
    visit: &Visit<'_>,
    visits: &[Visit<'_>],
    own: &Effective<'_>,
    fetch: &Fetch,
) -> Vec<String> {
    let mut faults = compare_resource(visit, own, fetch);
    if fetch.origin == "bucket" {
        return faults;
    }
    if fetch.is_for_outage() {
        faults.extend(compare_declared_inputs(own, own, fetch));
        return faults;
    }
    for name in ["remote-user", "remote_user", "remote.user"] {
        let user = fetch.headers.get(name);
        if user.is_some() && user != visit.request.headers.read_user("cookie") {
            faults.push(format!("{name} of another user"));
        }
    }
    // A background refresh has the id of the request that caused it, but not its credentials.
    let is_changed = |name: &&str| own.headers.read_input(name) != fetch.headers.read_input(name);
    let is_refresh = visit.response.reports("; hit") && LOGIN_HEADERS.iter().any(is_changed);
    if fetch.is_for(visit.request) && !is_refresh && !fetch.is_by_edge() {
        faults.extend(compare_own_headers(own, fetch));
        return faults;
    }
    let found = [compare_answer(visit, own, fetch), check_sharing(visit, own, fetch)];
    faults.extend(found.into_iter().flatten().map(|fault| {
        let is_body = visit.response.body_marks.iter().any(|mark| mark.fetch == fetch.index);
        let source =
            if fetch.method == "HEAD" { "HEAD".to_owned() } else { fetch.status.to_string() };
        format!("{} of a {source} {fault}", if is_body { "body" } else { "header" })
    }));
    // The producer's way is not known if its function failed, or fetched more afterwards.
    let producer = visits.iter().find(|other| fetch.is_for(other.request)).filter(|other| {
        (other.response.function.is_some() || visit.site.function.is_none())
            && list_origin_paths(visit.site, &other.effective)
                .contains(&normalize_path(split_target(&fetch.target).0))
    });
    for declared in [own].into_iter().chain(producer.map(|other| &other.effective)) {
        faults.extend(compare_declared_inputs(own, declared, fetch));
    }
    faults
}

/// `rules` are those that match the request.
fn is_right_origin(site: &Site, rules: &[&Rule], origin: &str) -> bool {
    match rules.iter().any(|rule| rule.action.uses_api()) {
        true => origin == "api",
        false => origin == site.origin || site.backup == Some(origin),
    }
}

fn list_origin_paths(site: &Site, own: &Effective<'_>) -> Vec<String> {
    let mut paths = vec![own.origin_path()];
    if !own.rules.iter().any(|rule| rule.action.uses_api()) {
        paths.extend(site.list_candidates(&own.origin_path()));
    }
    paths
}

fn compare_resource(visit: &Visit<'_>, own: &Effective<'_>, fetch: &Fetch) -> Vec<String> {
    let is_relevant = |pair: &&str| {
        let name = pair.split('=').next().unwrap();
        let drops = |rule: &&Rule| matches!(rule.action, Action::DropParameter(one) if one == name);
        !["", "signature"].contains(&name) && !own.rules.iter().any(drops)
    };
    let (hop, (path, query)) = (own.last_hop(), split_target(&fetch.target));
    let queries =
        [query, &hop.query].map(|query| query.split('&').filter(is_relevant).collect::<Vec<_>>());
    let is_bucket = fetch.origin == "bucket";
    let wanted = list_origin_paths(visit.site, own);
    let is_overridden =
        |name| fetch.headers.get(name).is_some_and(|value| own.headers.get(name) != Some(value));
    let differences = [
        ("origin", !is_right_origin(visit.site, &own.rules, fetch.origin)),
        ("method", (fetch.method == "POST") != (visit.request.method == "POST")),
        ("host", visit.site.preserve_host && fetch.headers.get("host") != Some(&hop.host)),
        ("path", !is_bucket && !wanted.contains(&normalize_path(path))),
        (
            "object",
            is_bucket && wanted.iter().all(|one| resolve_object(one) != resolve_object(path)),
        ),
        ("query", !is_bucket && queries[0] != queries[1]),
        ("path override", is_overridden("x-original-url")),
        ("method override", is_overridden("x-http-method-override")),
    ];
    let differences = differences.into_iter().filter(|(_, differs)| *differs);
    differences.map(|(part, _)| format!("response for another {part}")).collect()
}

/// The origin must get the headers that the site's rules prescribe.
fn compare_own_headers(own: &Effective<'_>, fetch: &Fetch) -> Vec<String> {
    let names = INPUTS.into_iter().chain(LOGIN_HEADERS);
    let changed =
        names.filter(|name| own.headers.read_input(name) != fetch.headers.read_input(name));
    let mut faults: Vec<_> =
        changed.map(|name| format!("{name} changed in its own fetch")).collect();
    // CGI, PHP and WSGI read `x_user` as `x-user`.
    for (name, how) in own.keyed.iter().filter(|(name, _)| name.contains('-')) {
        if fetch.headers.get(&name.replace('-', "_")).is_some() {
            faults.push(format!("{name} {how}, with an underscore"));
        }
    }
    faults
}

/// Whether `fetch` has a login that the client of `own` has not.
fn has_other_login(own: &Effective<'_>, fetch: &Fetch) -> bool {
    LOGIN_HEADERS.into_iter().any(|name| {
        fetch.headers.read_user(name).is_some_and(|user| own.headers.read_user(name) != Some(user))
    })
}

/// What must stay with its client even if another would get the same: an edge cannot know that.
fn check_sharing(visit: &Visit<'_>, own: &Effective<'_>, fetch: &Fetch) -> Option<String> {
    let site = visit.site;
    let has_stated_ttl = fetch.answer.states_ttl() || site.has_ttl_rule();
    // functions.md: the function chooses the key, and so who shares an entry.
    let shares_logins = site.store_with_cookies
        || own.has(Action::StoreWithCookies)
        || visit.response.reports("cache-api");
    if fetch.is_error() && !has_stated_ttl && !site.caches_errors() {
        Some("that is an error without a TTL".to_owned())
    } else {
        (has_other_login(own, fetch) && !shares_logins)
            .then(|| "for a login, without store_with_cookies".to_owned())
    }
}

/// Whether the origin would have given this client the answer that it gave another.
fn compare_answer(visit: &Visit<'_>, own: &Effective<'_>, fetch: &Fetch) -> Option<String> {
    let (page, answer) = (&visit.history.pages[fetch.step], &fetch.answer);
    if answer.is_private() && fetch.status != 412 {
        return Some("that is private".to_owned());
    } else if answer.sets_cookie && !visit.site.strips_cookies() {
        return Some("with Set-Cookie".to_owned());
    } else if fetch.method == "POST" || fetch.status == 412 {
        return Some("that is for one request".to_owned());
    }
    let has_stated_ttl = answer.states_ttl() || visit.site.has_ttl_rule();
    let is_guessed = page.kind.is_asset() || visit.site.has_default_ttl(page.kind);
    let has_no_ttl = page.has_directive("no-cache")
        || page.cache_control.ends_with("max-age=0")
        || page.cache_control.is_empty() && !is_guessed;
    if has_no_ttl && !has_stated_ttl && is_unconfirmed(visit, page, fetch) {
        return Some("without a TTL, and not confirmed for this client".to_owned());
    }
    if fetch.has_token_in_url() && !has_stated_ttl && visit.site.function.is_none() {
        return Some("for a token in the URL, without a stated TTL".to_owned());
    }
    let is_same = |headers: &Headers| page.answer(headers).content == answer.content;
    if is_same(&own.headers) {
        return None;
    }
    if is_same(&remove_logins(own, page, fetch)) {
        let has_login = page.login.and_then(|login| own.headers.read_user(login.header)).is_some();
        let is_allowed = !has_login || find_reason_to_share(visit, own, fetch).is_some();
        let when =
            if visit.response.reports("slow-upstream") { ", from a slow origin" } else { "" };
        let fault = format!("of a guest for a user, {}{when}", describe_caching(page));
        return (!is_allowed).then_some(fault);
    }
    // outages.md: clients with cookies receive the anonymous copy, despite `Vary`.
    let mut copy = remove_logins(own, page, fetch);
    copy.set("cookie", None);
    if visit.site.has_last_resort(page.kind)
        && may_replace_failure(visit, page, visit.is_user())
        && is_same(&copy)
    {
        return None;
    }
    Some(match page.login.filter(|_| answer.content.user.is_some()) {
        Some(login) => format!(
            "for another user, by {}, {}{}",
            login.header,
            describe_caching(page),
            if visit.site.preset.is_some() { " and a preset" } else { "" }
        ),
        None if fetch.has_page() => "for another value in Vary".to_owned(),
        None => "that refused another client".to_owned(),
    })
}

/// Whether neither a validation nor a failure explains that the client got the response to `fetch`.
fn is_unconfirmed(visit: &Visit<'_>, page: &Page, fetch: &Fetch) -> bool {
    // A function may set a TTL, and a client may accept a stale response.
    fetch.has_page()
        && visit.site.function.is_none()
        && visit.request.headers.get("cache-control").is_none()
        && !may_replace_failure(visit, page, visit.is_user())
        && !visit.list_own_fetches().any(Fetch::has_page)
}

fn describe_caching(page: &Page) -> String {
    let date = if page.has_date { " and Last-Modified" } else { "" };
    format!("{:?} with [{}]{date}", page.kind, page.cache_control)
}

/// The headers of `own` as a guest would send them, apart from those that `fetch` has in `Vary`.
fn remove_logins(own: &Effective<'_>, page: &Page, fetch: &Fetch) -> Headers {
    let mut headers = own.headers.clone();
    // An answer without the page has no `Vary`.
    let is_varied = |name: &&str| fetch.has_page() && page.list_vary().any(|one| one == *name);
    for name in LOGIN_HEADERS.into_iter().chain(["user-agent"]).filter(|name| !is_varied(name)) {
        headers.set(name, None);
    }
    headers
}

/// Why a user may get the response to `fetch`, which the origin made for a guest (caching.md).
fn find_reason_to_share(
    visit: &Visit<'_>,
    own: &Effective<'_>,
    fetch: &Fetch,
) -> Option<&'static str> {
    let Visit { site, history, request, response, .. } = visit;
    let page = &history.pages[fetch.step];
    let has_session = page.login.is_some_and(|login| login.header == "cookie");
    let is_own = |later: &Fetch| {
        later.is_for(request) && history.pages[later.step].answer(&own.headers) == later.answer
    };
    let has_stated_ttl = fetch.answer.states_ttl() || fetch.has_page() && site.has_ttl_rule();
    // An image may be a placeholder, unless a client with cookies got the same bytes.
    let is_compared = page.is_static && fetch.is_by_edge() && history.is_known_content(fetch);
    let reasons = [
        ("a stated TTL", has_stated_ttl && !fetch.is_error()),
        // RFC 9111 §4.3.4.
        ("a validation", fetch.has_page() && history.list_validations(fetch).any(is_own)),
        ("a style sheet", fetch.has_page() && page.kind == Kind::StyleSheet),
        ("a comparison", fetch.has_page() && is_compared),
        ("serve_with_cookies", has_session && site.serves_cookies()),
        ("a failure", !fetch.is_error() && may_replace_failure(visit, page, true)),
        // functions.md: the function chooses the key, and so who shares an entry.
        ("the Cache API", response.reports("cache-api")),
    ];
    reasons.into_iter().find(|(_, applies)| *applies).map(|(reason, _)| reason)
}

/// A remembered failure has no mark, so only its status shows where it is from. Edges make no 500.
fn check_remembered_failure(visit: &Visit<'_>, verdict: &mut Verdict) {
    let Visit { site, history, request, response, effective, .. } = visit;
    if response.status != 500 || request.method != "GET" || site.function.is_some() {
        return;
    }
    // A bucket gets no headers of clients, so no fetch there is known as this one's.
    let is_known = site.origin != "bucket";
    if is_known && !site.caches_errors() && visit.list_own_fetches().next().is_none() {
        verdict.add_violation(Provenance, "failure of another client");
    }
    let Some(login) = visit.list_pages()[0].login else { return };
    let has_login = |headers: &Headers| headers.read_user(login.header).is_some();
    let mut failures = history.fetches.iter().filter(|fetch| fetch.status == 500);
    if has_login(&effective.headers)
        && !(login.header == "cookie" && site.serves_cookies())
        && visit.list_pages().iter().all(|page| page.outage.is_none())
        && failures.all(|fetch| !has_login(&fetch.headers))
    {
        verdict.add_violation(Provenance, "failure of a guest for a user");
    }
}

/// The site declares that pages depend on all that it sets or puts into the key, and that a page
/// that bypasses the cache is for one client.
fn compare_declared_inputs(
    own: &Effective<'_>,
    declared: &Effective<'_>,
    fetch: &Fetch,
) -> Vec<String> {
    let mut faults = Vec::new();
    for (name, how) in &declared.keyed {
        if own.headers.read_input(name) != fetch.headers.read_input(name) {
            faults.push(format!("another value of {name} {how}"));
        }
    }
    for rule in declared.rules.iter().chain(&declared.other_rules) {
        match rule.action {
            Action::KeyCookie(name) if own.headers.cookie(name) != fetch.headers.cookie(name) => {
                faults.push(format!("other cookie {name} in the key"));
            }
            Action::Bypass => faults.push("shared despite bypass".to_owned()),
            _ => {}
        }
    }
    faults
}

/// The URLs on the way to the site's error page.
pub(super) fn list_error_page_hops(site: &Site) -> Vec<Hop> {
    let named = site.rules.iter().find_map(|rule| match rule.action {
        Action::ErrorPage(path) => Some(Hop::new("error page", &site.host(false), path)),
        _ => None,
    });
    let rewritten =
        named.as_ref().and_then(|hop| rewrite_url(site, hop, "GET", &Headers::default()));
    named.into_iter().chain(rewritten).map(|hop| Hop { cause: "error page", ..hop }).collect()
}

/// The edge fetches error pages for no client, and may show them only in place of an error.
fn check_error_page(visit: &Visit<'_>, origin: &str, target: &str, verdict: &mut Verdict) {
    let is_right = list_error_page_hops(visit.site).last().is_some_and(|hop| {
        let rules = match_rules(visit.site, hop, "GET", &Headers::default());
        route_path(&rules, hop).as_ref().unwrap_or(&hop.path) == target
            && is_right_origin(visit.site, &rules, origin)
    });
    match is_right && visit.response.status >= 400 {
        true => verdict.add_outcome("error page"),
        false => verdict.add_violation(Provenance, "wrong error page"),
    }
}
