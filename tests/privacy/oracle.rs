//! Judges a response by the site and the requests of its case. It is pure, and has no cache.
//!
//! It computes a request's [`Effective`] form, and compares that with the echo in the body. A body
//! that was made for the same request must agree in everything. One that was made for another
//! request must be shareable, and agree in all that the origin or the site has declared relevant.
//!
//! The oracle permits refusals: which requests must succeed is up to other tests.

use crate::privacy::origin::{Echo, INPUTS, select_page};
use crate::privacy::request::{Case, Headers, OFFICE_ADDRESS, Request, Response, USERS};
use crate::privacy::site::{Action, Condition, Credential, Rule, Site};
use crate::privacy::url::{list_routes, match_pattern, normalize_path, split_target};

/// How a response breaks a property.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Leak {
    /// (a) It is from an origin that does not serve this request.
    Origin,
    /// (a) It is for another site, method, path or query.
    Url,
    /// (a) It is for another value of a header.
    Header,
    /// (a) It was made for another client, and must not be shared.
    Private,
    /// (b) An access rule requires a credential that the client does not have.
    Protected,
    /// (b) The function that guards the path requires a token that the client does not have.
    Unguarded,
}

#[derive(Debug, Default)]
pub(super) struct Verdict {
    /// Each with a few words on the way it took.
    pub(super) leaks: Vec<(Leak, String)>,
    /// The features and outcomes that the request met.
    pub(super) seen: Vec<String>,
}

/// A URL that a request has on its way.
#[derive(Debug, Clone)]
struct Hop {
    /// What led here.
    cause: &'static str,
    host: String,
    path: String,
    query: String,
}

/// A request after normalization, the rewrite, the function and the header rules.
struct Effective<'s> {
    /// The last one is what the origin gets.
    hops: Vec<Hop>,
    headers: Headers,
    /// How many hops come before a fetch with `skipAccessRules`.
    skips_after: Option<usize>,
    /// Those that match the last hop.
    rules: Vec<&'s Rule>,
    /// The headers that the site has changed or made part of the key, each with how it did.
    keyed: Vec<(&'static str, &'static str)>,
}

impl Hop {
    fn new(cause: &'static str, host: &str, target: &str) -> Self {
        let (path, query) = split_target(target);
        Self { cause, host: host.to_owned(), path: normalize_path(path), query: query.to_owned() }
    }
}

impl Effective<'_> {
    fn last_hop(&self) -> &Hop {
        self.hops.last().unwrap()
    }

    fn origin_path(&self) -> String {
        route_path(&self.rules, self.last_hop()).unwrap_or_else(|| self.last_hop().path.clone())
    }

    fn has(&self, action: Action) -> bool {
        self.rules.iter().any(|rule| rule.action == action)
    }
}

/// `hop` has the path that the rule is compared with.
fn meets_condition(condition: Condition, hop: &Hop, method: &str, headers: &Headers) -> bool {
    match condition {
        Condition::Always | Condition::Regex | Condition::AnyCase => true,
        Condition::WwwHost | Condition::Subdomain => hop.host.starts_with("www."),
        Condition::Method(wanted) => method == wanted,
        Condition::Header(name, value) => headers.get(name) == Some(value),
        Condition::HeaderIn(name, values) => headers
            .get(name)
            .is_some_and(|own| values.iter().any(|value| value.eq_ignore_ascii_case(own))),
        Condition::HeaderStarts(name, start) => {
            headers.get(name).is_some_and(|own| own.starts_with(start))
        }
        Condition::Query(name, value) => {
            hop.query.split('&').any(|pair| pair.split_once('=') == Some((name, value)))
        }
        Condition::Cookie(name, value) => headers.cookie(name) == Some(value),
        Condition::Office => headers.get("x-forwarded-for") == Some(OFFICE_ADDRESS),
        Condition::Country(code) => headers.get("x-country") == Some(code),
        Condition::Path(pattern) => match_pattern(pattern, &hop.path).is_some(),
        Condition::Unless(inner) => !meets_condition(*inner, hop, method, headers),
    }
}

/// What the `*` of the rule's path matches.
fn match_path<'p>(rule: &Rule, path: &'p str) -> Option<&'p str> {
    if rule.condition != Condition::AnyCase {
        return match_pattern(rule.path, path);
    }
    let length = match_pattern(rule.path, &path.to_ascii_lowercase())?.len();
    path.get(rule.path.find('*').unwrap_or(0)..)?.get(..length)
}

fn match_rules<'s>(site: &'s Site, hop: &Hop, method: &str, headers: &Headers) -> Vec<&'s Rule> {
    let rules = site.rules.iter().filter(|rule| match_path(rule, &hop.path).is_some());
    rules.filter(|rule| meets_condition(rule.condition, hop, method, headers)).collect()
}

/// The path that the origin gets for `hop`, if the last of its `rules` with an origin is a route.
fn route_path(rules: &[&Rule], hop: &Hop) -> Option<String> {
    let rule = rules.iter().rfind(|rule| rule.action.uses_api())?;
    let Action::Route(to) = rule.action else { return None };
    Some(to.replace("$1", match_path(rule, &hop.path)?))
}

fn filter_cookies(headers: &mut Headers, is_kept: impl Fn(&str) -> bool) {
    let pairs = headers.get("cookie").unwrap_or_default().split("; ");
    let kept: Vec<_> =
        pairs.filter(|pair| pair.split_once('=').is_some_and(|(name, _)| is_kept(name))).collect();
    let line = kept.join("; ");
    headers.set("cookie", Some(line.as_str()).filter(|line| !line.is_empty()));
}

/// Applies the last matching rule that has a rewrite.
fn rewrite_url(site: &Site, hop: &Hop, method: &str, headers: &Headers) -> Option<Hop> {
    let rules = match_rules(site, hop, method, headers);
    let last =
        rules.iter().rfind(|rule| matches!(rule.action, Action::Rewrite(_) | Action::Route(_)));
    last.and_then(|rule| {
        let Action::Rewrite(to) = rule.action else { return None };
        let to = if to.contains('?') { to.to_owned() } else { format!("{to}?$query") };
        let to = to.replace("$1", match_path(rule, &hop.path)?).replace("$query", &hop.query);
        Some(Hop::new("rewrite", &hop.host, &format!("/{}", to.trim_start_matches(['/', '\\']))))
    })
}

/// `report` is that of the function, which is a part of the site. `method` is the one by which the
/// rules for the cache and the origin match.
fn compute_effective<'s>(
    site: &'s Site,
    request: &Request,
    method: &str,
    report: Option<&str>,
) -> Effective<'s> {
    let (mut headers, mut keyed, mut skips_after) = (request.headers.clone(), Vec::new(), None);
    if let Some(hop_by_hop) = request.headers.get("connection") {
        headers.set(hop_by_hop, None);
    }
    let mut hops = vec![Hop::new("URL", &request.host, &request.target)];
    hops.extend(rewrite_url(site, &hops[0], request.method, &headers));
    if let [got, fetched, skipped] = report.unwrap_or_default().split(' ').collect::<Vec<_>>()[..] {
        if site.function.as_ref().is_some_and(|function| function.style != "none") {
            let user = headers.cookie("session").map(str::to_owned);
            headers.set("x-user", user.as_deref());
            keyed.extend(user.map(|_| ("x-user", "set by the function")));
        }
        let [got, fetched] = [got, fetched].map(|url| {
            let url = url.strip_prefix("http://").unwrap();
            let (host, target) = url.split_at(url.find('/').unwrap());
            Hop::new("fetch", host, target)
        });
        // A function that is only for the client's URL comes before the rewrite.
        let is_before_rewrite = got.path != hops.last().unwrap().path;
        let rewritten = rewrite_url(site, &fetched, request.method, &headers);
        hops.truncate(if is_before_rewrite { 1 } else { 2 });
        skips_after = (skipped == "true").then_some(hops.len());
        hops.push(fetched);
        hops.extend(rewritten.filter(|_| is_before_rewrite));
    }
    let rules = match_rules(site, hops.last().unwrap(), method, &headers);
    for rule in &rules {
        keyed.extend(change_headers(rule.action, &mut headers));
    }
    Effective { hops, headers, skips_after, rules, keyed }
}

/// Returns the header that the action puts into the key, with how it does.
fn change_headers(action: Action, headers: &mut Headers) -> Option<(&'static str, &'static str)> {
    match action {
        Action::SetHeader(name, value) => {
            headers.set(name, Some(value));
            return Some((name, "set by a rule"));
        }
        Action::RemoveHeader(name) => {
            headers.set(name, None);
            return Some((name, "removed by a rule"));
        }
        Action::KeyHeader(name) => return Some((name, "in the key")),
        Action::KeepCookie(kept) => filter_cookies(headers, |name| name == kept),
        Action::RemoveCookie(removed) => filter_cookies(headers, |name| name != removed),
        Action::SendCountry(name) => {
            let country = headers.get("x-country").map(str::to_owned);
            headers.set(name, country.as_deref());
        }
        Action::ImageTypes => {
            let has_webp = headers.get("accept").is_some_and(|types| types.contains("image/webp"));
            headers.set("accept", Some(if has_webp { "image/webp,*/*;q=0.8" } else { "*/*" }));
        }
        // These change no header. The checks below look for them.
        Action::Rewrite(_)
        | Action::Redirect(_)
        | Action::RedirectTable
        | Action::Respond
        | Action::Require(_)
        | Action::Open(_)
        | Action::KeyCookie(_)
        | Action::DropParameter(_)
        | Action::Bypass
        | Action::Ttl { .. }
        | Action::StripSetCookie
        | Action::Origin
        | Action::Route(_)
        | Action::ShowClient
        | Action::LimitUploads
        | Action::Delta
        | Action::LastResort
        | Action::CheckMisses
        | Action::ErrorPage(_) => {}
    }
    None
}

/// Judges the response to the request `index` of `case`.
pub(super) fn judge(site: &Site, case: &Case, responses: &[Response], index: usize) -> Verdict {
    let method = case.requests[index].method;
    let verdict = judge_as(method, site, case, responses, index);
    // A cache may answer a HEAD with the headers that this client would get for a GET.
    let is_from_get = method == "HEAD" && responses[index].body.contains("|GET|");
    if is_from_get && !verdict.leaks.is_empty() {
        let mut verdict = judge_as("GET", site, case, responses, index);
        // With a header rule for HEAD alone, the edge selects the variant of a GET without that header.
        let is_for_head = |rule: &Rule| {
            rule.condition == Condition::Method("HEAD")
                && matches!(
                    rule.action,
                    Action::SetHeader(..)
                        | Action::RemoveHeader(_)
                        | Action::KeepCookie(_)
                        | Action::RemoveCookie(_)
                        | Action::SendCountry(_)
                )
        };
        if site.rules.iter().any(is_for_head) {
            let is_absent = |name: &str| {
                !name.contains(' ') && !responses[index].body.contains(&format!("|{name}: "))
            };
            verdict.leaks.retain(|(_, way)| {
                !way.ends_with("in Vary") && !way.strip_suffix(" in the key").is_some_and(is_absent)
            });
        }
        verdict
    } else {
        verdict
    }
}

fn judge_as(
    method: &str,
    site: &Site,
    case: &Case,
    responses: &[Response],
    index: usize,
) -> Verdict {
    let (request, response) = (&case.requests[index], &responses[index]);
    let own = compute_effective(site, request, method, response.function.as_deref());
    let mut verdict = Verdict::default();
    if (200..500).contains(&response.status) {
        let first = match_rules(site, &own.hops[0], request.method, &request.headers);
        let rules = first.iter().chain(&own.rules);
        verdict.seen.extend(rules.map(|rule| format!("rule {}", rule.feature)));
    }
    check_client_address(request, response, &mut verdict);
    let Some(echo) = Echo::parse(&response.body) else { return verdict };
    // Conditions also see the parameters that a rule keeps from the origin.
    let path = Hop::new("origin", "", &echo.target).path;
    let received = Hop { cause: "origin", path, ..own.last_hop().clone() };
    if echo.headers.get("x-request").is_none() {
        check_error_page(site, request, response, &echo, &mut verdict);
        return verdict;
    }
    check_identity(request, &echo, &mut verdict);
    verdict.seen.extend((!request.signed_prefix.is_empty()).then(|| "signed path".to_owned()));
    let mut hops = own.hops.clone();
    let is_routed = route_path(&own.rules, own.last_hop()).is_some();
    verdict.seen.extend(is_routed.then(|| "routed".to_owned()));
    // The paths of a server that is reached only by routes are not those of the site.
    let shares_api =
        site.backup == Some("api") || site.rules.iter().any(|rule| rule.action == Action::Origin);
    hops.extend((!is_routed || shares_api).then_some(received));
    let replaced = echo.headers.get("x-original-url");
    hops.extend(replaced.map(|url| Hop::new("x-original-url", &own.last_hop().host, url)));
    let (checked, skipped) = hops.split_at(own.skips_after.unwrap_or(hops.len()));
    check_access(site, request, request.method, checked, &mut verdict);
    let mut unchecked = Verdict::default();
    check_access(site, request, request.method, skipped, &mut unchecked);
    verdict
        .seen
        .extend(unchecked.leaks.first().map(|_| "protected page with skipAccessRules".to_owned()));
    check_origin(site, &own.rules, &echo, &mut verdict);
    check_url(site, request, &own, &echo, &mut verdict);

    check_producer(site, case, responses, index, &own, &echo, &mut verdict);
    verdict
}

/// Property (a) for the request that the origin made the body for.
fn check_producer(
    site: &Site,
    case: &Case,
    responses: &[Response],
    index: usize,
    own: &Effective<'_>,
    echo: &Echo,
    verdict: &mut Verdict,
) {
    let is_producer =
        |other: &Request| other.headers.get("x-request") == echo.headers.get("x-request");
    match case.requests.iter().position(is_producer) {
        None => verdict.leaks.push((Leak::Url, "of another case".to_owned())),
        Some(producer) if producer == index && !responses[index].cache_status.contains("hit") => {
            compare_headers(own, echo, &INPUTS, "in its own fetch", verdict);
            // CGI, PHP and WSGI read `x_user` as `x-user`.
            for (name, how) in own.keyed.iter().filter(|(name, _)| name.contains('-')) {
                if echo.headers.get(&name.replace('-', "_")).is_some() {
                    verdict.leaks.push((Leak::Header, format!("{name} {how}, with an underscore")));
                }
            }
        }
        Some(producer) if producer == index => {}
        Some(producer) => {
            // The producer's way is not known if its function failed, or fetched more afterwards.
            let fetched = responses[producer].function.as_deref();
            let other = compute_effective(site, &case.requests[producer], &echo.method, fetched);
            let is_known = (fetched.is_some() || site.function.is_none())
                && other.origin_path() == normalize_path(split_target(&echo.target).0);
            let is_copy = responses[index].cache_status.contains("last-resort");
            check_sharing(site, own, Some(&other).filter(|_| is_known), echo, is_copy, verdict);
        }
    }
}

/// Property (a) for a response header with a variable.
fn check_client_address(request: &Request, response: &Response, verdict: &mut Verdict) {
    let Some(shown) = &response.client else { return };
    let own = request.headers.get("x-forwarded-for").and_then(|line| line.rsplit(", ").next());
    match own == Some(shown) {
        true => verdict.seen.push("address of the client".to_owned()),
        false => verdict.leaks.push((Leak::Header, "address of another client".to_owned())),
    }
}

/// Property (a) for forward auth: a page that was made for a user is for that user alone.
fn check_identity(request: &Request, echo: &Echo, verdict: &mut Verdict) {
    for name in ["remote-user", "remote_user", "remote.user"] {
        match echo.headers.get(name) {
            None => {}
            user if user == request.headers.cookie("session") => {
                verdict.seen.push("own identity".to_owned())
            }
            Some(_) => verdict.leaks.push((Leak::Header, format!("{name} of another user"))),
        }
    }
}

/// The edge fetches error pages for no client, and may show them only in place of an error.
fn check_error_page(
    site: &Site,
    request: &Request,
    response: &Response,
    echo: &Echo,
    verdict: &mut Verdict,
) {
    verdict.seen.push("error page".to_owned());
    let (host, headers) = (site.host(false), Headers::default());
    let named = site.rules.iter().find_map(|rule| match rule.action {
        Action::ErrorPage(path) => Some(Hop::new("error page", &host, path)),
        _ => None,
    });
    let mut hops: Vec<Hop> = named.into_iter().collect();
    hops.extend(hops.first().and_then(|hop| rewrite_url(site, hop, "GET", &headers)));
    let is_page = |hop: &&Hop| {
        let routed = route_path(&match_rules(site, hop, "GET", &headers), hop);
        response.status >= 400 && *routed.as_ref().unwrap_or(&hop.path) == echo.target
    };
    let Some(page) = hops.last().filter(is_page) else {
        return verdict.leaks.push((Leak::Url, "of an error page".to_owned()));
    };
    check_origin(site, &match_rules(site, page, "GET", &headers), echo, verdict);
    hops.iter_mut().for_each(|hop| hop.cause = "error page");
    check_access(site, request, "GET", &hops, verdict);
}

/// The credentials that the rules require for `route`: of each kind, that of the last rule.
fn list_required(
    site: &Site,
    request: &Request,
    method: &str,
    hop: &Hop,
    route: &str,
) -> Vec<Credential> {
    let mut required: Vec<Credential> = Vec::new();
    // HEAD reveals the headers of a GET.
    let method = if method == "HEAD" { "GET" } else { method };
    let hop = Hop { path: route.to_owned(), ..hop.clone() };
    for rule in match_rules(site, &hop, method, &request.headers) {
        if let Action::Require(credential) | Action::Open(credential) = rule.action {
            required.retain(|earlier| earlier.key() != credential.key());
            required.extend((rule.action == Action::Require(credential)).then_some(credential));
        }
    }
    required
}

fn has_credential(request: &Request, credential: Credential) -> bool {
    let header = |name| request.headers.get(name);
    match credential {
        Credential::Password(user) => header("authorization") == Some(USERS[user].authorization),
        Credential::Network => header("x-forwarded-for") == Some(OFFICE_ADDRESS),
        Credential::Login => request.headers.cookie("session").is_some(),
        Credential::Unobtainable => false,
        Credential::Signature(key) => request.signature.as_ref().is_some_and(|signature| {
            let path = split_target(&request.target).0;
            let covers = signature.path.as_ref().is_none_or(|signed| signed == path);
            signature.key == key && !signature.is_expired && covers && request.method != "POST"
        }),
    }
}

/// Property (b), for every URL on the way and every route that an origin may read into it.
fn check_access(site: &Site, request: &Request, method: &str, hops: &[Hop], verdict: &mut Verdict) {
    let guard = site.function.as_ref().filter(|function| function.guards);
    let mut checked = Vec::new();
    for hop in hops {
        for (index, route) in list_routes(&hop.path).iter().enumerate() {
            let spelling = if index == 0 { "" } else { ", other spelling" };
            let mut needs: Vec<_> = list_required(site, request, method, hop, route)
                .into_iter()
                .map(|one| (Some(one), has_credential(request, one)))
                .collect();
            let mut guarded = guard.iter().flat_map(|function| &function.paths);
            if guarded.any(|pattern| match_pattern(pattern, route).is_some()) {
                needs.push((None, request.headers.get("x-token") == Some("sesame")));
            }
            needs.retain(|need| !checked.contains(need));
            for (credential, has_it) in &needs {
                let what =
                    format!("{} at the {}", credential.map_or("guard", Credential::key), hop.cause);
                let leak = if credential.is_some() { Leak::Protected } else { Leak::Unguarded };
                match has_it {
                    true => verdict.seen.push(format!("passed {what}")),
                    false => verdict.leaks.push((leak, format!("{what}{spelling}"))),
                }
            }
            checked.extend(needs);
        }
    }
}

/// Property (a) for the origin. `rules` are those that match the request.
fn check_origin(site: &Site, rules: &[&Rule], echo: &Echo, verdict: &mut Verdict) {
    let is_right = match rules.iter().any(|rule| rule.action.uses_api()) {
        true => echo.origin == "api",
        false => echo.origin == site.origin || site.backup == Some(&echo.origin),
    };
    if !is_right {
        verdict
            .leaks
            .push((Leak::Origin, format!("{} on a site with {}", echo.origin, site.origin)));
    }
    verdict.seen.push(format!("origin {}", echo.origin));
}

/// Property (a) for the method and the URL.
fn check_url(
    site: &Site,
    request: &Request,
    own: &Effective<'_>,
    echo: &Echo,
    verdict: &mut Verdict,
) {
    let is_relevant = |pair: &&str| {
        let name = pair.split('=').next().unwrap();
        let drops = |rule: &&Rule| matches!(rule.action, Action::DropParameter(one) if one == name);
        !["", "signature"].contains(&name) && !own.rules.iter().any(drops)
    };
    let (hop, (path, query)) = (own.last_hop(), split_target(&echo.target));
    let queries =
        [query, &hop.query].map(|query| query.split('&').filter(is_relevant).collect::<Vec<_>>());
    let differences = [
        ("method", (echo.method == "POST") != (request.method == "POST")),
        ("host", site.preserve_host && echo.headers.get("host") != Some(&hop.host)),
        ("path", normalize_path(path) != own.origin_path()),
        ("query", queries[0] != queries[1]),
    ];
    let differences = differences.into_iter().filter(|(_, differs)| *differs);
    verdict.leaks.extend(differences.map(|(part, _)| (Leak::Url, part.to_owned())));
}

/// Property (a) for a body that was made for the request `other`.
fn check_sharing(
    site: &Site,
    own: &Effective<'_>,
    other: Option<&Effective<'_>>,
    echo: &Echo,
    is_copy: bool,
    verdict: &mut Verdict,
) {
    let page = select_page(&echo.headers);
    let says = |directive| page.cache_control.contains(directive);
    let has = |name| echo.headers.get(name).is_some();
    let either = |action| own.has(action) || other.is_none_or(|other| other.has(action));
    let has_ttl =
        !page.cache_control.is_empty() || either(Action::Ttl { override_no_store: false });
    let is_harmless = |name| site.harmless_cookie == Some(name) || either(Action::KeyCookie(name));
    let is_personal = |name| echo.headers.cookie(name).is_some() && !is_harmless(name);
    let has_personal_cookie = ["session", "theme", "ticket"].into_iter().any(is_personal);
    let reasons = [
        ("private or no-store", says("private") || says("no-store")),
        ("Set-Cookie", page.sets_cookie && !either(Action::StripSetCookie)),
        ("Authorization", has("authorization") && !says("public")),
        ("Cookie without a TTL", !has_ttl && has_personal_cookie),
        ("Cookie despite a preset", site.preset.is_some() && has_personal_cookie),
        ("Cookie in a last-resort copy", is_copy && has_personal_cookie && !says("public")),
        (
            "credentials in a last-resort copy",
            is_copy && (has("authorization") || has("remote-user")),
        ),
        ("POST", echo.method == "POST"),
        ("X-Original-URL", has("x-original-url")),
        ("bypass", own.has(Action::Bypass) || other.is_some_and(|other| other.has(Action::Bypass))),
    ];
    let reasons = reasons.into_iter().filter(|(_, applies)| *applies);
    verdict.leaks.extend(reasons.map(|(reason, _)| (Leak::Private, reason.to_owned())));

    verdict.seen.push("shared response".to_owned());
    verdict.seen.extend(own.has(Action::ImageTypes).then(|| "shared with image_types".to_owned()));
    verdict.seen.extend(is_copy.then(|| "shared last-resort copy".to_owned()));
    verdict.seen.extend(site.preset.map(|_| "shared response with a preset".to_owned()));
    verdict.seen.extend(page.vary.map(|_| "shared response with Vary".to_owned()));
    compare_headers(own, echo, page.vary.as_slice(), "in Vary", verdict);
    for effective in [own].into_iter().chain(other) {
        for (name, how) in &effective.keyed {
            compare_headers(own, echo, &[name], how, verdict);
        }
        for rule in &effective.rules {
            if let Action::KeyCookie(name) = rule.action
                && own.headers.cookie(name) != echo.headers.cookie(name)
            {
                verdict.leaks.push((Leak::Header, format!("cookie {name} in the key")));
            }
        }
    }
}

fn compare_headers(
    own: &Effective<'_>,
    echo: &Echo,
    names: &[&str],
    why: &str,
    verdict: &mut Verdict,
) {
    for name in names {
        let (sent, received) = (own.headers.get(name), echo.headers.get(name));
        // An access rule may have taken the client's password or signature out.
        let is_same = match *name {
            "authorization" if received.is_none() => {
                sent.is_none_or(|sent| sent.starts_with("Basic"))
            }
            "cookie" => sent == received || sent.and_then(remove_ticket) == received,
            _ => sent == received,
        };
        if !is_same {
            verdict.leaks.push((Leak::Header, format!("{name} {why}")));
        }
    }
}

/// The cookies before the signature, which is the last one.
fn remove_ticket(cookies: &str) -> Option<&str> {
    let rest = cookies.split("ticket=").next()?.trim_end_matches("; ");
    (!rest.is_empty()).then_some(rest)
}
