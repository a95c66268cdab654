//! Follows a URL through rules, rewrites and the site's function to its cache key, without making a request.

use std::sync::Arc;

use http::header::ACCEPT;
use http::{HeaderMap, Method, Uri};
use meridian_control_wire::explain::ExplainedFunction;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::host;
use meridian_edge_base::message::links::read_link_header;
use meridian_edge_base::message::proxy_headers::PublicUrl;
use meridian_edge_cache::disk::{Disk, LoadedVariants};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_http::forwarded::find_client_address;
use meridian_edge_proxy::function_runtime::last_fetches::FetchRecord;
use meridian_edge_proxy::site::fallback_check::FallbackCase;
use meridian_edge_proxy::site::protection::find_function;
use meridian_edge_proxy::site::{Site, Sites};
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::state::owner::rank_shields;
use meridian_edge_semantics::fallback::{FallbackCause, FallbackClient};
use meridian_edge_semantics::time::Now;
use meridian_edge_site::evaluate;
use meridian_edge_site::identity::Requester;
use meridian_edge_site::plan::{KeyInput, Plan, PlanInput};
use meridian_edge_site::rules::{RuleSet, VariableValues};
use meridian_edge_site::signatures::without_signature;
use meridian_edge_site::visitor::Visitor;
use meridian_edge_upstream::server::Upstream;

/// The URL and headers of the request to explain.
pub(crate) struct ProbeRequest {
    /// The URL as given by the operator.
    pub(crate) url: String,
    pub(crate) target: Uri,
    pub(crate) headers: HeaderMap,
    /// The cache key component for headers that a function has set or changed.
    pub(crate) function_key: Option<Arc<str>>,
}

/// The site, rules and cache key that a GET for a URL resolves to.
pub(super) struct ResolvedUrl<'s> {
    /// The site whose cache serves the request. A function may have switched to another site.
    pub(super) site: &'s Site,
    pub(super) function: Option<ExplainedFunction>,
    pub(super) routing: Routing,
    plan: Plan,
    /// The rules of `plan`.
    pub(super) matched: RuleSet,
    pub(super) key: String,
    /// The variants in memory, including purged ones.
    pub(super) variants: Vec<CacheObject>,
    /// The same URL for the anonymous copy, if that has another key.
    pub(super) cookieless: Option<Box<Self>>,
}

impl ResolvedUrl<'_> {
    /// `redirect` or `respond`, if a rule answers before the cache.
    pub(super) fn find_rule_decision(&self) -> Option<&'static str> {
        if self.routing.redirected_to.is_some() {
            return Some("redirect");
        }
        self.find_fixed_status().map(|_| "respond")
    }

    /// The status of the fixed response, if a rule sends one.
    pub(super) fn find_fixed_status(&self) -> Option<u16> {
        let matched = self.routing.client_rules.union(self.matched);
        let rules = &self.site.config.rule;
        matched
            .indices()
            .rev()
            .find_map(|index| rules.get(index)?.respond.as_ref())?
            .effective_status()
    }
}

/// Turns `probe` into the effective request, and finds its cached responses.
pub(super) async fn resolve_url<'s>(
    edge: &Edge,
    sites: &'s Sites,
    site: &'s Site,
    probe: &mut ProbeRequest,
) -> Option<ResolvedUrl<'s>> {
    site.languages.negotiate(&mut probe.headers);
    if let Some(target) = without_signature(site, &probe.target) {
        probe.url = target.to_string();
        probe.target = target;
    }
    let scheme = edge.resolve_visit(site, &mut probe.target, &mut probe.headers);
    let mut plan = Plan::EMPTY;
    apply_rules(edge, site, probe, &mut plan);
    let mut routing = Routing {
        client_url: probe.target.clone(),
        client_rules: plan.rules(),
        redirected_to: find_redirect_location(site, plan.rules(), scheme, probe),
        rewritten_to: None,
    };
    if apply_rewrite(edge, site, probe, &mut plan) {
        routing.rewritten_to = probe.target.path_and_query().map(ToString::to_string);
    }
    let (site, function) = follow_function(edge, sites, site, probe, &mut plan, &mut routing)?;
    let sent = probe.headers.clone();
    apply_header_rules(edge, site, probe, &plan);
    let (key, variants) = find_key_and_variants(edge, site, probe, &plan);
    let matched = plan.rules();
    let mut resolved =
        ResolvedUrl { site, function, routing, plan, matched, key, variants, cookieless: None };
    resolved.cookieless = resolve_cookieless(edge, &resolved, probe, &sent).await.map(Box::new);
    Some(resolved)
}

async fn resolve_cookieless<'s>(
    edge: &Edge,
    own: &ResolvedUrl<'s>,
    probe: &ProbeRequest,
    sent: &HeaderMap,
) -> Option<ResolvedUrl<'s>> {
    let site = own.site;
    let visitor = find_visitor(edge, sent);
    let url = Destination::resolve(&probe.target);
    let plan = own.plan.find_cookieless(site, &PlanInput::for_get(&url, sent, &visitor))?;
    let matched = plan.rules();
    let routing = own.routing.clone();
    let (key, mut variants) = find_key_and_variants(edge, site, probe, &plan);
    if variants.is_empty()
        && let Some(loaded) = read_from_disk(edge, site, &key).await
    {
        variants = loaded.variants;
    }
    let function = own.function.clone();
    Some(ResolvedUrl { site, function, routing, plan, matched, key, variants, cookieless: None })
}

/// Whether the request would have another cache key without its cookies.
pub(super) fn is_keyed_by_cookie(
    edge: &Edge,
    resolved: &ResolvedUrl<'_>,
    probe: &ProbeRequest,
) -> bool {
    let site = resolved.site;
    let destination = &Destination::resolve(&probe.target);
    let build_key = |headers: &HeaderMap, plan: &Plan| {
        plan.build_key(site, &KeyInput::new(site, "http", destination, headers))
    };
    let mut anonymous = probe.headers.clone();
    anonymous.remove(http::header::COOKIE);
    let visitor = find_visitor(edge, &anonymous);
    let mut plan = resolved.plan.clone();
    plan.match_rules(site, &PlanInput::for_get(destination, &anonymous, &visitor));
    build_key(&anonymous, &plan) != build_key(&probe.headers, &resolved.plan)
}

/// The client in `X-Forwarded-For`, if the request has that header.
fn find_visitor(edge: &Edge, headers: &HeaderMap) -> Visitor {
    let address = find_client_address(headers, |_| false);
    let country =
        address.and_then(|address| edge.settings().geoip.find_country(headers, true, address));
    // No `..`, so that a new attribute of visitors has to be handled here, too.
    Visitor { address, country, is_behind_balancer: false, request_id: Visitor::UNKNOWN.request_id }
}

fn apply_rules(edge: &Edge, site: &Site, probe: &ProbeRequest, plan: &mut Plan) {
    let url = Destination::resolve(&probe.target);
    let visitor = find_visitor(edge, &probe.headers);
    plan.match_rules(site, &PlanInput::for_get(&url, &probe.headers, &visitor));
}

/// Returns whether a rule has rewritten the target of `probe`.
fn apply_rewrite(edge: &Edge, site: &Site, probe: &mut ProbeRequest, plan: &mut Plan) -> bool {
    let url = Destination::resolve(&probe.target);
    let visitor = find_visitor(edge, &probe.headers);
    let input = PlanInput::for_get(&url, &probe.headers, &visitor);
    let scheme = edge.client_scheme(site, &probe.target);
    let Some(rewritten) = plan.rewrite(site, &input, scheme) else { return false };
    (probe.target, *plan) = rewritten;
    true
}

fn apply_header_rules(edge: &Edge, site: &Site, probe: &mut ProbeRequest, plan: &Plan) {
    let visitor = find_visitor(edge, &probe.headers);
    let host = host::authority(&probe.target, &probe.headers).map(str::to_owned);
    let values = VariableValues {
        visitor: &visitor,
        scheme: edge.client_scheme(site, &probe.target),
        host: host.as_deref(),
    };
    plan.edit_headers(site, &mut probe.headers, Some(&values));
}

/// The redirect or rewrite that rules apply to the client's URL.
#[derive(Clone)]
pub(super) struct Routing {
    pub(super) client_url: Uri,
    pub(super) client_rules: RuleSet,
    pub(super) redirected_to: Option<String>,
    pub(super) rewritten_to: Option<String>,
}

/// The `Location` of a matching redirect rule.
fn find_redirect_location(
    site: &Site,
    matched: RuleSet,
    scheme: &str,
    probe: &ProbeRequest,
) -> Option<String> {
    let ProbeRequest { target, headers, .. } = probe;
    let target = &Destination::resolve(target);
    let url = evaluate::request_url(scheme, target, headers);
    let (_, location) = site.find_redirect(matched, &url)?;
    Some(read_link_header(&location))
}

/// Points `probe` at the URL that the site's function last fetched for it, if any. Returns the site
/// that served that fetch, and the function.
fn follow_function<'s>(
    edge: &Edge,
    sites: &'s Sites,
    site: &'s Site,
    probe: &mut ProbeRequest,
    plan: &mut Plan,
    routing: &mut Routing,
) -> Option<(&'s Site, Option<ExplainedFunction>)> {
    let after_rewrite = explain_function(site, &probe.target, &probe.headers);
    let is_rewrite_deferred = after_rewrite.is_none();
    let found =
        after_rewrite.or_else(|| explain_function(site, &routing.client_url, &probe.headers));
    let Some((function, fetched)) = found else { return Some((site, None)) };
    let last = fetched.first().and_then(|last| Some((last, sites.by_name(&last.site)?)));
    let Some((last, serving_site)) = last else { return Some((site, Some(function))) };
    (probe.target, probe.function_key) = (last.url.parse().ok()?, last.function_key.clone());
    plan.clone_from(&last.plan);
    apply_rules(edge, serving_site, probe, plan);
    let is_other_site = serving_site.name != site.name;
    if is_other_site {
        routing.client_rules = RuleSet::NONE;
    }
    if is_other_site || is_rewrite_deferred {
        apply_rewrite(edge, serving_site, probe, plan);
    }
    Some((serving_site, Some(function)))
}

/// The function that handles this request, if any, and its last fetches for it.
fn explain_function(
    site: &Site,
    target: &Uri,
    headers: &HeaderMap,
) -> Option<(ExplainedFunction, Vec<FetchRecord>)> {
    let target = Destination::resolve(target);
    let function = find_function(site, &Method::GET, &target, headers, &Visitor::UNKNOWN)?;
    let fetched = function.activity.fetches.get(&target.format_target());
    let urls = fetched.as_ref().map(|all| all.iter().map(|fetch| fetch.url.clone()).collect());
    let version = function.main_version().map(|version| version.name.to_string());
    Some((ExplainedFunction { version, fetched: urls }, fetched.unwrap_or_default()))
}

/// Reads the usable variants of `key` from disk.
pub(super) async fn read_from_disk(edge: &Edge, site: &Site, key: &str) -> Option<LoadedVariants> {
    let disk = edge.disk.as_ref().filter(|disk| may_be_on_disk(disk, site, key))?;
    let key = CacheKey::from(key);
    disk.read(&key, site, &edge.disk_validity).await
}

fn may_be_on_disk(disk: &Disk, site: &Site, key: &str) -> bool {
    site.may_use_disk() && disk.may_contain(key)
}

/// Most keys fit into this many bytes.
const TYPICAL_KEY_SIZE: usize = 256;

/// The cache key of the request and its variants. A path names no scheme, and perhaps no host: for it,
/// this picks the first that has a cached response.
fn find_key_and_variants(
    edge: &Edge,
    site: &Site,
    probe: &ProbeRequest,
    plan: &Plan,
) -> (String, Vec<CacheObject>) {
    let ProbeRequest { target, headers, function_key, .. } = probe;
    let authority = host::authority(target, headers);
    let scheme = edge.client_scheme(site, target);
    let other_scheme = if scheme == "https" { "http" } else { "https" };
    let destination = &Destination::resolve(target);
    let lookup = |scheme: &str, host: Option<&str>| {
        let mut key = String::with_capacity(TYPICAL_KEY_SIZE);
        let public_url = Some(&PublicUrl::from_headers(headers, scheme));
        let input = KeyInput::for_host(scheme, host, destination, headers)
            .with_parts(public_url, function_key.as_deref());
        plan.write_key(&mut key, site, &input);
        let variants = edge.store.variants(&key);
        (key, variants)
    };
    let for_path = target.scheme().is_none().then_some((other_scheme, authority));
    // If the edge knows no host for a bare path, clients may have used its address.
    let addresses = edge.authorities.iter().filter(|_| authority.is_none());
    let candidates = [(scheme, authority)].into_iter().chain(for_path);
    let candidates = candidates.chain(addresses.map(|own| (scheme, Some(own.as_str()))));
    let mut keys = Vec::new();
    for (scheme, host) in candidates {
        let (key, variants) = lookup(scheme, host);
        if !variants.is_empty() {
            return (key, variants);
        }
        keys.push(key);
    }
    let is_on_disk =
        |key: &String| edge.disk.as_ref().is_some_and(|disk| may_be_on_disk(disk, site, key));
    let position = keys.iter().position(is_on_disk).unwrap_or(0);
    (keys.swap_remove(position), Vec::new())
}

/// The shields that are tried before the origins.
pub(super) fn list_shields(edge: &Edge, site: &Site, key: &str) -> Vec<Arc<Upstream>> {
    if !site.may_use_edges() {
        return Vec::new();
    }
    let settings = edge.settings();
    let peers = edge.peers.load();
    let shields = peers.select_shields(&settings.shields);
    rank_shields(edge, shields, key).into_iter().cloned().collect()
}

/// The name of an owner or a shield; `None` if its copies of `site` do not reach this edge.
pub(super) fn name_parent(parent: &Upstream, site: &Site) -> Option<String> {
    (!parent.bypasses.is_lasting(&site.name)).then(|| parent.name.clone())
}

/// A request with `headers` while no origin is reachable. One without `Accept` stands for a browser's.
pub(super) fn describe_outage<'a>(
    edge: &'a Edge,
    site: &'a Site,
    matched: RuleSet,
    headers: &HeaderMap,
    stored: &'a CacheObject,
    now: Now,
) -> FallbackCase<'a> {
    let mut client =
        FallbackClient::new(headers, &Requester::new(site, matched, headers), &site.policy);
    client.accepts_html |= !headers.contains_key(ACCEPT);
    let failure = FallbackCause::Disconnected;
    FallbackCase { site, matched, store: &edge.store, stored, failure, client, now }
}
