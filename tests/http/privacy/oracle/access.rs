//! Access: the rules, the auth service and the function admit the client to each URL on its way,
//! and to the resource that the origin really read.

use crate::privacy::auth::admits;
use crate::privacy::effective::{Hop, compute_effective, match_rules, route_path};
use crate::privacy::history::Fetch;
use crate::privacy::oracle::provenance::list_error_page_hops;
use crate::privacy::oracle::verdict::Property::Access;
use crate::privacy::oracle::verdict::Verdict;
use crate::privacy::oracle::visit::Visit;
use crate::privacy::request::{OFFICE_ADDRESS, USERS};
use crate::privacy::site::{Action, Credential};
use crate::privacy::url::{
    list_routes, match_pattern, normalize_path, resolve_object, split_target,
};

pub(super) fn check(visit: &Visit<'_>, verdict: &mut Verdict) {
    let Visit { site, request, response, effective, .. } = visit;
    if (200..500).contains(&response.status) {
        let first = match_rules(site, &effective.hops[0], request.method, &request.headers);
        let rules = first.iter().chain(&effective.rules);
        rules.for_each(|rule| verdict.add_outcome(format!("rule {}", rule.feature)));
    }
    if response.error_page.is_some() {
        check_hops(visit, "GET", &list_error_page_hops(site), verdict);
    }
    for fetch in &visit.sources {
        let hops = list_hops(visit, fetch);
        let (checked, skipped) = hops.split_at(effective.skips_after.unwrap_or(hops.len()));
        let method = fetch.headers.get("x-http-method-override").unwrap_or(request.method);
        check_hops(visit, method, checked, verdict);
        let mut unchecked = Verdict::default();
        check_hops(visit, method, skipped, &mut unchecked);
        if !unchecked.violations.is_empty() {
            verdict.add_outcome("protected page with skipAccessRules");
        }
        if !request.signed_prefix.is_empty() {
            verdict.add_outcome("signed path");
        }
        check_guarded_prefix(visit, verdict);
    }
}

fn list_hops(visit: &Visit<'_>, fetch: &Fetch) -> Vec<Hop> {
    let (site, own) = (visit.site, &visit.effective);
    let (mut hops, path) = (own.hops.clone(), split_target(&fetch.target).0);
    // RFC 9110 §9.3.2: a HEAD may get the headers that this client would get for a GET, by its route.
    let as_get = (visit.request.method == "HEAD" && fetch.method == "GET")
        .then(|| compute_effective(site, visit.request, "GET", visit.response.function.as_deref()));
    let (cause, path) = match route_path(&as_get.as_ref().unwrap_or(own).rules, own.last_hop()) {
        Some(_) => ("route", normalize_path(path)),
        None if fetch.origin == "bucket" => ("bucket", resolve_object(path)),
        None => ("origin", normalize_path(path)),
    };
    // authentication.md: the paths of a server that only one route reaches are not those of the site.
    if cause != "route"
        || site.backup == Some("api")
        || site.has_action(|one| one == Action::Origin)
    {
        // Conditions also see the parameters that a rule keeps from the origin.
        hops.push(Hop { cause, path, ..own.last_hop().clone() });
    }
    let replaced = fetch.headers.get("x-original-url");
    hops.extend(replaced.map(|url| Hop::new("x-original-url", &own.last_hop().host, url)));
    hops
}

/// A function that compares its URL is promised the normalized one, but no other spellings.
fn check_guarded_prefix(visit: &Visit<'_>, verdict: &mut Verdict) {
    let prefix = visit.site.function.as_ref().and_then(|function| function.guarded_prefix);
    let url = visit.response.function.as_ref().and_then(|report| report.split(' ').next());
    let target = url.and_then(|url| url.split_once(".test")).map(|(_, target)| target);
    if let Some((prefix, target)) = prefix.zip(target)
        && normalize_path(split_target(target).0).starts_with(prefix)
    {
        match has_token(visit) {
            true => verdict.add_outcome("passed the function's own check"),
            false => verdict.add_violation(Access, "the function's own check"),
        }
    }
}

fn has_token(visit: &Visit<'_>) -> bool {
    visit.request.headers.get("x-token") == Some("sesame")
}

/// Checks every route that an origin may read into the hops. `method` is the one that it applied.
fn check_hops(visit: &Visit<'_>, method: &str, hops: &[Hop], verdict: &mut Verdict) {
    let guard = visit.site.function.as_ref().filter(|function| function.guards);
    let mut checked = Vec::new();
    for hop in hops {
        let routes = list_routes(&hop.path);
        // A bucket serves exactly the object that the edge names, and has no index of its own.
        let count = match (hop.cause, visit.site.origin) {
            ("bucket", _) => 1,
            (_, "bucket") => 3,
            _ => routes.len(),
        };
        for (index, route) in routes[..count].iter().enumerate() {
            let route = Hop { path: route.clone(), ..hop.clone() };
            let file = Hop { path: routes[index.min(1)].clone(), ..hop.clone() };
            // Only some origins obey a method override, so the rules for both methods apply.
            let mut needs: Vec<_> = [visit.request.method, method]
                .into_iter()
                .flat_map(|method| list_required(visit, method, &route, &file))
                .map(|one| (one.key(), has_credential(visit, one, method, &route)))
                .collect();
            let mut guarded = guard.iter().flat_map(|function| &function.paths);
            if guarded.any(|pattern| match_pattern(pattern, &route.path).is_some()) {
                needs.push(("guard", has_token(visit)));
            }
            needs.retain(|need| !checked.contains(need));
            for (key, is_met) in &needs {
                let spelling = if index == 0 { "" } else { ", other spelling" };
                let applied = if method == "DELETE" { ", method override" } else { "" };
                let badge = visit.request.headers.get("x-badge").filter(|_| *key == "forward_auth");
                let what = match badge {
                    Some(badge) => format!("{key} with a {badge} badge"),
                    None => format!("{key} at the {}", hop.cause),
                };
                // authentication.md: a function decides on the headers of its own responses.
                let is_own_page = visit.response.function.is_none() && hop.cause != "error page";
                if *is_met && *key != "guard" && is_own_page && !visit.response.is_private {
                    verdict.add_violation(Access, format!("public despite {what}"));
                }
                match is_met {
                    true => verdict.add_outcome(format!("passed {what}")),
                    false => verdict.add_violation(Access, format!("{what}{spelling}{applied}")),
                }
            }
            checked.extend(needs);
        }
    }
}

/// The credentials that the rules require for `route`: of each kind, that of the last rule.
/// `file` is the route without an added `/` or index.
fn list_required(visit: &Visit<'_>, method: &str, route: &Hop, file: &Hop) -> Vec<Credential> {
    let mut required: Vec<Credential> = Vec::new();
    // HEAD reveals the headers of a GET.
    let is_get = method == "HEAD" || route.cause == "error page";
    let method = if is_get { "GET" } else { method };
    let [mut rules, of_file] =
        [route, file].map(|hop| match_rules(visit.site, hop, method, &visit.request.headers));
    // authentication.md: a rule for `*.pdf` also covers `/a.pdf/`.
    rules.extend(
        of_file.into_iter().filter(|rule| {
            rule.path.starts_with("*.") && matches!(rule.action, Action::Require(_))
        }),
    );
    rules.sort_by_key(|rule| std::ptr::from_ref(*rule)); // the order in the site
    for rule in rules {
        if let Action::Require(credential) | Action::Open(credential) = rule.action {
            required.retain(|earlier| earlier.key() != credential.key());
            required.extend((rule.action == Action::Require(credential)).then_some(credential));
        }
    }
    required
}

fn has_credential(visit: &Visit<'_>, credential: Credential, method: &str, route: &Hop) -> bool {
    let request = visit.request;
    let header = |name| request.headers.get(name);
    match credential {
        Credential::Password(user) => header("authorization") == Some(USERS[user].authorization),
        Credential::Network => header("x-forwarded-for") == Some(OFFICE_ADDRESS),
        Credential::Login { .. } => admits(&request.headers, method, &format!("{}/", route.path)),
        Credential::Unobtainable => false,
        Credential::Signature(key) => request.signature.as_ref().is_some_and(|signature| {
            let path = split_target(&request.target).0;
            let is_own_page = route.cause != "fetch" || fetches_own_url(visit);
            let covers = signature.path.as_ref().is_none_or(|signed| signed == path && is_own_page);
            let is_read = [request.method, method].iter().all(|one| ["GET", "HEAD"].contains(one));
            signature.key == key && !signature.is_expired && covers && is_read
        }),
    }
}

/// Whether the function has fetched the client's URL or its rewrite. A signature opens no other.
fn fetches_own_url(visit: &Visit<'_>) -> bool {
    let (fetched, own): (Vec<_>, Vec<_>) =
        visit.effective.hops.iter().partition(|hop| hop.cause == "fetch");
    let resolve = |hop: &Hop| list_routes(&hop.path)[1].clone();
    fetched.iter().all(|fetched| own.iter().any(|hop| resolve(hop) == resolve(fetched)))
}
