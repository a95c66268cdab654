//! What the rules and the function of a site make of a request, as if there were no cache.

use crate::privacy::request::{Headers, OFFICE_ADDRESS, Request};
use crate::privacy::site::{Action, Condition, Rule, Site};
use crate::privacy::url::{match_pattern, normalize_path, split_target};

/// A URL that a request has on its way.
#[derive(Debug, Clone)]
pub(super) struct Hop {
    /// What led here.
    pub(super) cause: &'static str,
    pub(super) host: String,
    pub(super) path: String,
    pub(super) query: String,
}

/// A request after normalization, the rewrite, the function and the header rules.
pub(super) struct Effective<'s> {
    /// The last one is what the origin gets.
    pub(super) hops: Vec<Hop>,
    pub(super) headers: Headers,
    /// How many hops come before a fetch with `skipAccessRules`.
    pub(super) skips_after: Option<usize>,
    /// Those that match the last hop.
    pub(super) rules: Vec<&'s Rule>,
    /// Those that match only the URL before a rewrite or fetch, or the page's own URL behind a route.
    pub(super) other_rules: Vec<&'s Rule>,
    /// The headers that the site has changed or made part of the key, each with how it did.
    pub(super) keyed: Vec<(&'static str, &'static str)>,
}

impl Hop {
    pub(super) fn new(cause: &'static str, host: &str, target: &str) -> Self {
        let (path, query) = split_target(target);
        Self { cause, host: host.to_owned(), path: normalize_path(path), query: query.to_owned() }
    }
}

impl Effective<'_> {
    pub(super) fn last_hop(&self) -> &Hop {
        self.hops.last().unwrap()
    }

    pub(super) fn origin_path(&self) -> String {
        route_path(&self.rules, self.last_hop()).unwrap_or_else(|| self.last_hop().path.clone())
    }

    pub(super) fn has(&self, action: Action) -> bool {
        self.rules.iter().any(|rule| rule.action == action)
    }
}

/// `hop` has the path that the rule is compared with.
pub(super) fn meets_condition(
    condition: Condition,
    hop: &Hop,
    method: &str,
    headers: &Headers,
) -> bool {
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
        Condition::NoCookie => headers.get("cookie").is_none(),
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

pub(super) fn match_rules<'s>(
    site: &'s Site,
    hop: &Hop,
    method: &str,
    headers: &Headers,
) -> Vec<&'s Rule> {
    let rules = site.rules.iter().filter(|rule| match_path(rule, &hop.path).is_some());
    rules.filter(|rule| meets_condition(rule.condition, hop, method, headers)).collect()
}

/// The path that the origin gets for `hop`, if the last of its `rules` with an origin is a route.
pub(super) fn route_path(rules: &[&Rule], hop: &Hop) -> Option<String> {
    let rule = rules.iter().rfind(|rule| rule.action.uses_api())?;
    let Action::Route(to) = rule.action else { return None };
    Some(to.replace("$1", match_path(rule, &hop.path)?))
}

/// The rules for the URL under which the site also serves the page behind a route. Those for all of
/// that folder are about the way, and not about the page.
fn match_behind_route<'s>(
    site: &'s Site,
    rules: &[&Rule],
    hop: &Hop,
    method: &str,
    headers: &Headers,
) -> Vec<&'s Rule> {
    let Some(path) = route_path(rules, hop) else { return Vec::new() };
    let mut found = match_rules(site, &Hop { path, ..hop.clone() }, method, headers);
    let has_same_origin = found.iter().any(|rule| rule.action == Action::Origin);
    found.retain(|rule| has_same_origin && !rule.path.ends_with("/*"));
    found
}

fn filter_cookies(headers: &mut Headers, is_kept: impl Fn(&str) -> bool) {
    let pairs = headers.get("cookie").unwrap_or_default().split("; ");
    let kept: Vec<_> =
        pairs.filter(|pair| pair.split_once('=').is_some_and(|(name, _)| is_kept(name))).collect();
    let line = kept.join("; ");
    headers.set("cookie", Some(line.as_str()).filter(|line| !line.is_empty()));
}

/// Applies the last matching rule that has a rewrite.
pub(super) fn rewrite_url(site: &Site, hop: &Hop, method: &str, headers: &Headers) -> Option<Hop> {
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
pub(super) fn compute_effective<'s>(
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
            let user = headers.read_user("cookie").map(str::to_owned);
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
    let earlier = hops.iter().rev().skip(1);
    let mut other_rules: Vec<_> =
        earlier.flat_map(|hop| match_rules(site, hop, method, &headers)).collect();
    other_rules.extend(match_behind_route(site, &rules, hops.last().unwrap(), method, &headers));
    other_rules.retain(|other| !rules.iter().any(|rule| std::ptr::eq(*rule, *other)));
    for rule in &rules {
        keyed.extend(change_headers(rule.action, &mut headers));
    }
    Effective { hops, headers, skips_after, rules, other_rules, keyed }
}

/// Returns the header that the action puts into the key, with how it does.
fn change_headers(action: Action, headers: &mut Headers) -> Option<(&'static str, &'static str)> {
    match action {
        Action::SetHeader(name, value) => {
            headers.set(name, Some(value));
            return Some((name, "set by a rule"));
        }
        Action::RemoveHeader(pattern) => {
            let name = if pattern == "cook*" { "cookie" } else { pattern };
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
        // These change no header. The properties look for them.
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
        | Action::SetCookie(_)
        | Action::Origin
        | Action::Route(_)
        | Action::ShowClient
        | Action::EditResponse(_)
        | Action::LimitUploads
        | Action::Delta
        | Action::LastResort
        | Action::StoreWithCookies
        | Action::CheckMisses
        | Action::ErrorPage(_) => {}
    }
    None
}
