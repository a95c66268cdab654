//! Follows a URL through rules, rewrites and the site's function to its cache key, without making a request.

use std::sync::Arc;

use http::{HeaderMap, Method, Uri};
use meridian_control_node::forwarded::client_before;
use meridian_control_wire::explain::ExplainedFunction;
use meridian_edge_rules::time::Now;

use crate::disk::{Back, Disk};
use crate::functions::last_fetches::Fetched;
use crate::http::destination::Destination;
use crate::http::host;
use crate::http::proxy_headers::PublicUrl;
use crate::purge::seen_as::SeenAs;
use crate::site::cache_key::{KeyInput, write_key};
use crate::site::rewrite::rewrite_target;
use crate::site::rules::{Matched, Values};
use crate::site::signatures::without_signature;
use crate::site::visitor::Visitor;
use crate::site::{Site, Sites, evaluate};
use crate::state::Edge;
use crate::store::Stored;
use crate::store::key::CacheKey;
use crate::upstream::Upstream;

/// The URL and the header fields of the request to explain.
pub(crate) struct Question {
    /// As the operator wrote it.
    pub(crate) url: String,
    pub(crate) target: Uri,
    pub(crate) headers: HeaderMap,
    /// What the key says of fields that a function has set or changed.
    pub(crate) said: Option<Arc<str>>,
}

/// Where a GET for a URL arrives.
pub(super) struct Resolved<'s> {
    /// The site whose cache answers, which a function may have changed.
    pub(super) site: &'s Site,
    pub(super) function: Option<ExplainedFunction>,
    pub(super) led: Led,
    pub(super) matched: Matched,
    pub(super) key: String,
    /// Those in memory, purged or not.
    pub(super) variants: Vec<Stored>,
}

impl Resolved<'_> {
    /// `redirect` or `respond`, if a rule answers before the cache.
    pub(super) fn find_rule_decision(&self) -> Option<&'static str> {
        if self.led.redirected_to.is_some() {
            return Some("redirect");
        }
        is_answered_by_rule(self.site, self.led.of_client.and(self.matched)).then_some("respond")
    }
}

/// Turns `question` into the effective request, and finds its cached responses.
pub(super) fn resolve_url<'s>(
    edge: &Edge,
    sites: &'s Sites,
    site: &'s Site,
    question: &mut Question,
) -> Option<Resolved<'s>> {
    site.languages.negotiate(&mut question.headers);
    if let Some(target) = without_signature(site, &question.target) {
        question.url = target.to_string();
        question.target = target;
    }
    let client_target = question.target.clone();
    let mut led = led(edge, site, question);
    let (site, function) = follow_function(edge, sites, site, &client_target, question, &mut led)?;
    let matched = make_effective(edge, site, question);
    let (key, variants) = stored(edge, site, question, matched, led.seen_as.as_deref());
    Some(Resolved { site, function, led, matched, key, variants })
}

/// The client in `X-Forwarded-For`, if the question has that header.
fn find_visitor(edge: &Edge, headers: &HeaderMap) -> Visitor {
    let address = client_before(headers, |_| false);
    let country = address.and_then(|address| edge.settings().countries.of(headers, true, address));
    Visitor { address, country, ..Visitor::UNKNOWN }
}

fn match_rules(edge: &Edge, site: &Site, question: &Question) -> Matched {
    let Question { target, headers, .. } = question;
    evaluate::matched(
        site,
        &Method::GET,
        &Destination::resolve(target),
        headers,
        &find_visitor(edge, headers),
    )
}

/// Applies the matching rules to the headers of `question`, and returns them.
fn make_effective(edge: &Edge, site: &Site, question: &mut Question) -> Matched {
    let (matched, visitor) =
        (match_rules(edge, site, question), find_visitor(edge, &question.headers));
    let named = host::authority(&question.target, &question.headers);
    let host = evaluate::meant_host(site, named, edge.site_host.as_deref()).map(str::to_owned);
    let values = Values {
        visitor: &visitor,
        scheme: edge.meant_scheme(site, &question.target),
        host: host.as_deref(),
    };
    site.rules.withhold_headers(matched, &mut question.headers, Some(&values));
    matched
}

/// Where the rules for the client's URL lead.
pub(super) struct Led {
    pub(super) of_client: Matched,
    pub(super) redirected_to: Option<String>,
    pub(super) rewritten_to: Option<String>,
    seen_as: Option<Arc<SeenAs>>,
}

/// Gives `question` the path under which the response is stored.
fn led(edge: &Edge, site: &Site, question: &mut Question) -> Led {
    let Question { target, headers, .. } = &*question;
    let of_client = match_rules(edge, site, question);
    let scheme = edge.meant_scheme(site, target);
    let redirected_to = redirected(site, of_client, scheme, question);
    let rewritten =
        rewrite_target(site, of_client, scheme, &Destination::resolve(target), headers, None);
    let Some((to, seen_as)) = rewritten else {
        return Led { of_client, redirected_to, rewritten_to: None, seen_as: None };
    };
    let rewritten_to = to.path_and_query().map(ToString::to_string);
    question.target = to;
    Led { of_client, redirected_to, rewritten_to, seen_as: Some(seen_as) }
}

fn is_answered_by_rule(site: &Site, matched: Matched) -> bool {
    let last =
        matched.places().rev().find_map(|place| site.config.rule.get(place)?.respond.as_ref());
    last.is_some_and(|respond| respond.effective_status().is_some())
}

/// Where a rule sends the client.
fn redirected(site: &Site, matched: Matched, scheme: &str, question: &Question) -> Option<String> {
    let Question { target, headers, .. } = question;
    let target = &Destination::resolve(target);
    let asked = evaluate::asked(scheme, target, headers);
    let (_, location) = site.find_redirect(matched, &asked)?;
    location.to_str().ok().map(str::to_owned)
}

/// Gives `question` the URL that the site's function has fetched for it last time, if any. Returns the site that
/// answered, and the function.
fn follow_function<'s>(
    edge: &Edge,
    sites: &'s Sites,
    site: &'s Site,
    client_target: &Uri,
    question: &mut Question,
    led: &mut Led,
) -> Option<(&'s Site, Option<ExplainedFunction>)> {
    let after_rewrite = function(site, &question.target, &question.headers);
    let is_rewrite_deferred = after_rewrite.is_none();
    let found = after_rewrite.or_else(|| function(site, client_target, &question.headers));
    let Some((function, fetched)) = found else { return Some((site, None)) };
    let last = fetched.first().and_then(|last| Some((last, sites.named(&last.site)?)));
    let Some((last, answers)) = last else { return Some((site, Some(function))) };
    (question.target, question.said) = (last.url.parse().ok()?, last.said.clone());
    led.seen_as = last.seen_as.clone();
    if answers.name != site.name {
        led.of_client = Matched::NONE;
    } else if is_rewrite_deferred {
        let Question { target, headers, .. } = &*question;
        let matched = match_rules(edge, site, question);
        let (scheme, seen_as) = (edge.meant_scheme(site, target), last.seen_as.as_deref());
        if let Some((to, seen_as)) =
            rewrite_target(site, matched, scheme, &Destination::resolve(target), headers, seen_as)
        {
            (question.target, led.seen_as) = (to, Some(seen_as));
        }
    }
    Some((answers, Some(function)))
}

/// The function that gets such a request, if there is one, and what it has fetched last time.
fn function(
    site: &Site,
    target: &Uri,
    headers: &HeaderMap,
) -> Option<(ExplainedFunction, Vec<Fetched>)> {
    let target = Destination::resolve(target);
    let function = evaluate::find_function(site, &Method::GET, &target, headers)?;
    let fetched = function.record.fetches.of(&target.format_target());
    let urls = fetched.as_ref().map(|all| all.iter().map(|one| one.url.clone()).collect());
    let version = function.usual().map(|version| version.name.to_string());
    Some((ExplainedFunction { version, fetched: urls }, fetched.unwrap_or_default()))
}

/// What the disk has for `key`, if it may be used.
pub(super) async fn on_disk(edge: &Edge, site: &Site, key: &str) -> Option<Back> {
    let disk = edge.disk.as_ref().filter(|disk| may_have(disk, site, key))?;
    let (key, reading) = (CacheKey::from(key), site.policy.language);
    disk.read(&key, reading, &edge.disk_validity).await
}

fn may_have(disk: &Disk, site: &Site, key: &str) -> bool {
    site.may_use_disk() && disk.may_have(key)
}

/// The key that the question means, and what is stored under it. Of several hosts and schemes, the first one
/// counts that has something.
fn stored(
    edge: &Edge,
    site: &Site,
    question: &Question,
    matched: Matched,
    seen_as: Option<&SeenAs>,
) -> (String, Vec<Stored>) {
    let Question { target, headers, said, .. } = question;
    let named = host::authority(target, headers);
    let meant = evaluate::meant_host(site, named, edge.site_host.as_deref());
    let scheme = edge.meant_scheme(site, target);
    let other = if scheme == "https" { "http" } else { "https" };
    let destination = &Destination::resolve(target);
    let at = |scheme: &str, host: Option<&str>| {
        let mut key = String::new();
        let public_url = Some(&PublicUrl::read(headers, scheme));
        let function_part = said.as_deref();
        let input = KeyInput {
            scheme,
            host,
            destination,
            headers,
            matched,
            seen_as,
            public_url,
            function_part,
        };
        write_key(&mut key, site, &input);
        let variants = edge.store.variants(&key);
        (key, variants)
    };
    let places = [(scheme, named), (scheme, meant), (other, named), (other, meant)];
    let found = || places.into_iter().map(|(scheme, host)| at(scheme, host));
    let is_on_disk = |key: &str| edge.disk.as_ref().is_some_and(|disk| may_have(disk, site, key));
    let in_memory = found().find(|(_, variants)| !variants.is_empty());
    let on_disk = || found().find(|(key, _)| is_on_disk(key));
    in_memory.or_else(on_disk).unwrap_or_else(|| at(scheme, meant))
}

/// The shields that are asked before the origins.
pub(super) fn shields(
    edge: &Edge,
    site: &Site,
    question: &Question,
    now: Now,
) -> Vec<Arc<Upstream>> {
    if !site.shielded {
        return Vec::new();
    }
    let target = Destination::resolve(&question.target).format_target();
    let settings = edge.settings();
    settings.shields.in_order(&site.name, &target, now.mono).into_iter().cloned().collect()
}
