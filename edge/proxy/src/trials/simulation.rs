//! Replays requests against one version of a site, with a cache that holds no bodies.
//!
//! It calls the functions that real requests use. It does not model evictions, purges, rate limits or
//! functions.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;

use http::{HeaderMap, HeaderName, Method, Uri, header};
use meridian_edge_access::layers::Layers;
use meridian_edge_access::networks::NetworkClient;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::digest::Digest;
use meridian_edge_base::message::host;
use meridian_edge_cache::store::key::strip_unkeyed;
use meridian_edge_semantics::audience::has_public_ttl;
use meridian_edge_semantics::cache_control::CacheControl;
use meridian_edge_semantics::decide::{Decision, Lookup, check_audience, decide};
use meridian_edge_semantics::exchange::{ExchangeTimes, RequestView, ResponseView};
use meridian_edge_semantics::identity::ClientIdentity;
use meridian_edge_semantics::invalidate::{invalidated_uris, invalidates};
use meridian_edge_semantics::reusable;
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_semantics::time::Now;
use meridian_edge_semantics::validate::Validators;
use meridian_edge_semantics::verdict::Source;
use meridian_edge_site::access_rules::AccessRules;
use meridian_edge_site::evaluate;
use meridian_edge_site::identity::Requester;
use meridian_edge_site::plan::{EffectiveRequest, Plan, PlanInput};
use meridian_edge_site::rules::RuleSet;
use meridian_edge_site::signatures::without_signature;
use meridian_edge_site::visitor::Visitor;

use crate::site::Site;
use crate::site::fallback_check::remove_cookies;
use crate::site::verdict::{SiteRequest, predict_head};
use crate::traffic::inputs::RequestInputs;
use crate::traffic::tracking::{is_anonymous_visitor, is_tracking_parameter};
use crate::trials::parts::CachedBytes;
use crate::trials::shadow::{ShadowRequest, ShadowResponse};

/// Max responses in a simulated cache. Beyond that, about half of them are dropped.
const MAX_RESPONSES: usize = 50_000;
const MAX_VARIANTS: usize = 16;

/// A cached response.
#[derive(Debug, Clone)]
pub(super) struct SimulatedEntry {
    pub(super) head: StoredHead<()>,
    pub(super) digest: Option<Digest>,
    pub(super) inputs: RequestInputs,
    pub(super) current: CurrentIds,
    pub(super) is_private: bool,
    /// See [`ShadowResponse::is_inferred`].
    is_inferred: bool,
    bytes: CachedBytes,
}

/// Which requests the current site treats alike.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CurrentIds {
    /// See [`CacheResult::id`].
    pub(super) id: Option<u64>,
    /// See [`Simulation::hash_untracked`].
    pub(super) untracked: Option<u64>,
}

#[derive(Debug, Clone)]
struct SharedEntry(Arc<SimulatedEntry>);

impl AsRef<StoredHead<()>> for SharedEntry {
    fn as_ref(&self) -> &StoredHead<()> {
        &self.0.head
    }
}

/// How a site would handle a request.
#[derive(Debug)]
pub(super) enum SimulatedOutcome {
    Rejected,
    Redirected,
    /// A rule sends a fixed response, or the request bypasses the cache.
    Uncached,
    Cached(CacheResult),
}

#[derive(Debug)]
pub(super) struct CacheResult {
    /// The response that the request would get from the cache.
    pub(super) hit: Option<Arc<SimulatedEntry>>,
    /// Some of the requested bytes would have to be fetched.
    pub(super) lacks_bytes: bool,
    /// Including a refresh in the background, and a guest check.
    pub(super) origin_requests: u8,
    /// Equal for requests that share a response; `None`: its response is not stored.
    pub(super) id: Option<u64>,
    /// Rules remove all cookies of the request.
    pub(super) loses_cookies: bool,
}

pub(super) struct Simulation {
    pub(super) site: Arc<Site>,
    cache: HashMap<u64, Vec<SharedEntry>>,
    responses: usize,
}

impl Simulation {
    pub(super) fn new(site: Arc<Site>) -> Self {
        Self { site, cache: HashMap::new(), responses: 0 }
    }

    /// Equal for anonymous requests that would share a response without their analytics cookies and
    /// parameters. `None`: the request has other credentials, or bypasses the cache.
    pub(super) fn hash_untracked(
        &self,
        request: &ShadowRequest,
        response: &ShadowResponse,
    ) -> Option<u64> {
        if !is_anonymous_visitor(&request.headers) {
            return None;
        }
        let site = &self.site;
        let parameters = request.target.query().unwrap_or_default().split_terminator('&');
        let kept: Vec<_> = parameters.filter(|one| !is_tracking_parameter(one)).collect();
        let separator = if kept.is_empty() { "" } else { "?" };
        let path = format!("{}{separator}{}", request.target.path(), kept.join("&"));
        let mut parts = request.target.clone().into_parts();
        parts.path_and_query = Some(path.parse().ok()?);
        let target = Uri::from_parts(parts).ok()?;
        let mut headers = request.headers.clone();
        site.languages.negotiate(&mut headers);
        let plan = start_plan(site, request, &request.target, &headers);
        headers.remove(header::COOKIE);
        let EffectiveRequest { key, headers, plan, .. } =
            finish_plan(site, request, &target, &headers, plan);
        let varied = list_varied(response).filter(|name| *name != header::ACCEPT_ENCODING);
        let values: Vec<_> = varied.flat_map(|name| headers.get_all(name)).collect();
        (!site.rules.bypasses(plan.rules())).then(|| self.cache.hasher().hash_one((&key, values)))
    }

    fn apply_rules(&self, request: &ShadowRequest) -> EffectiveRequest {
        let mut headers = request.headers.clone();
        self.site.languages.negotiate(&mut headers);
        let plan = start_plan(&self.site, request, &request.target, &headers);
        finish_plan(&self.site, request, &request.target, &headers, plan)
    }

    /// The inputs that reach the origin, and so may have made it respond differently.
    pub(super) fn collect_inputs(
        &self,
        request: &ShadowRequest,
        response: &ShadowResponse,
    ) -> RequestInputs {
        let EffectiveRequest { headers, plan, .. } = self.apply_rules(request);
        let matched = plan.rules();
        let target = request.target.path_and_query().map_or("", |target| target.as_str());
        let keyed = strip_unkeyed(target, self.site.query_policy(matched));
        let sent =
            keyed.as_deref().filter(|_| !self.site.rules.bypasses(matched)).unwrap_or(target);
        let mut inputs = RequestInputs::NONE;
        inputs.add_query(sent.split_once('?').map_or("", |(_, query)| query));
        let names: Vec<_> =
            list_varied(response).chain([header::AUTHORIZATION, header::COOKIE]).collect();
        inputs.add_headers(names.iter(), &headers);
        inputs
    }

    pub(super) fn strips_cookies(
        &self,
        request: &ShadowRequest,
        response: &ShadowResponse,
    ) -> bool {
        let ShadowResponse { status, headers, .. } = response;
        if !headers.contains_key(header::SET_COOKIE) {
            return false;
        }
        let matched = self.apply_rules(request).plan.rules();
        self.site.rules.response_effects(matched, &self.site.policy, *status, headers).strips_cookie
    }

    /// Simulates one request. `current`: set when simulating the proposed site, to the current site
    /// and its ids for this request.
    pub(super) fn replay(
        &mut self,
        request: &ShadowRequest,
        response: Option<&ShadowResponse>,
        inputs: RequestInputs,
        current: Option<(&Site, CurrentIds)>,
    ) -> SimulatedOutcome {
        let site = Arc::clone(&self.site);
        let mut headers = request.headers.clone();
        site.auth.remove_identity(&mut headers);
        site.languages.negotiate(&mut headers);
        let plan = start_plan(&site, request, &request.target, &headers);
        let current_site = current.map(|(site, _)| site);
        if let Some(outcome) = apply_access_rules(&site, plan.rules(), request, current_site) {
            return outcome;
        }
        let effective = finish_plan(&site, request, &request.target, &headers, plan);
        if let Some(response) = response {
            self.invalidate_urls(request, response);
        }
        match response.filter(|_| !site.rules.bypasses(effective.plan.rules())) {
            Some(response) => {
                let ids = current.map(|(_, ids)| ids).unwrap_or_default();
                SimulatedOutcome::Cached(self.use_cache(request, &effective, response, inputs, ids))
            }
            None => SimulatedOutcome::Uncached,
        }
    }

    fn invalidate_urls(&mut self, request: &ShadowRequest, response: &ShadowResponse) {
        let headers = &request.headers;
        for url in list_invalidated(request, response) {
            let plan = start_plan(&self.site, request, &url, headers);
            let key = finish_plan(&self.site, request, &url, headers, plan).key;
            let hash = self.cache.hasher().hash_one(&key);
            self.responses -= self.cache.remove(&hash).map_or(0, |variants| variants.len());
        }
    }

    fn use_cache(
        &mut self,
        request: &ShadowRequest,
        effective: &EffectiveRequest,
        response: &ShadowResponse,
        inputs: RequestInputs,
        current: CurrentIds,
    ) -> CacheResult {
        let EffectiveRequest { key, headers, plan, .. } = effective;
        let view = RequestView { method: &request.method, headers };
        let hash = self.cache.hasher().hash_one(key);
        let variants = self.cache.get(&hash).map_or(&[][..], Vec::as_slice);
        let found =
            reusable::select_variant(variants, headers).and_then(|index| variants.get(index));
        let found = found.cloned();
        let lookup = found.clone().map_or(Lookup::UriMiss, Lookup::Found);
        let policy = &self.site.policy;
        let client = Requester::new(&self.site, plan.rules(), headers);
        let decision = decide(&view, lookup, policy, request.at);
        let (mut hit, mut fetches) = match check_audience(decision, &view, &client, policy) {
            Decision::Serve { stored, revalidate, .. } => (Some(stored.0), revalidate.is_some()),
            Decision::Forward(forward) => (None, forward.store),
            Decision::Unsatisfiable => (None, false),
        };
        let built = build_head(&self.site, effective, response, request.at);
        // Only a new copy needs a guest check: an expired one is renewed by the guest's request
        // alone.
        let needs_check = built.as_ref().is_some_and(|(head, is_for_guest)| {
            *is_for_guest && found.is_none() && (head.has_ttl() || head.kind.is_site_code())
        });
        let head = built.map(|(head, _)| head);
        // A complete response replaces the guess, so that later ones can be compared with it.
        if hit.as_ref().is_some_and(|entry| entry.is_inferred) && !response.is_inferred {
            fetches = true;
            hit = hit.filter(|_| head.is_some());
        }
        let id = head.as_ref().map(|head| {
            let values = head.vary.names().filter(|name| **name != header::ACCEPT_ENCODING);
            let values: Vec<_> = values.flat_map(|name| headers.get_all(name)).collect();
            self.cache.hasher().hash_one((hash, values))
        });
        let stores = fetches && request.method == Method::GET;
        let loses_cookies =
            request.headers.contains_key(header::COOKIE) && !headers.contains_key(header::COOKIE);
        let cached = found.as_ref().map_or(CachedBytes::Nothing, |entry| entry.0.bytes.clone());
        let fetched = cached.fetch_missing(&self.site.ranges, headers, response.read_length());
        let lacks_bytes = fetched.is_some() && request.method == Method::GET;
        let bytes = fetched.unwrap_or(cached);
        let origin_requests =
            u8::from(hit.is_none() || fetches || lacks_bytes) + u8::from(needs_check);
        if let Some(head) = head.filter(|_| stores) {
            let digest = response.digest;
            let is_private = response.is_private();
            let is_inferred = response.is_inferred;
            let entry =
                SimulatedEntry { head, digest, inputs, current, is_private, is_inferred, bytes };
            self.insert(hash, entry, headers);
        } else if let Some(entry) = hit.as_deref().filter(|_| lacks_bytes) {
            self.insert(hash, SimulatedEntry { bytes, ..entry.clone() }, headers);
        } else if stores
            && loses_cookies
            && response.is_private()
            && let Some(expired) = found
        {
            // Renew the old entry: the response was private only for cookies that the origin would
            // not receive.
            let mut entry = Arc::unwrap_or_clone(expired.0);
            entry.head.arrived = request.at.mono;
            self.insert(hash, entry, headers);
        }
        CacheResult { hit, lacks_bytes, origin_requests, id, loses_cookies }
    }

    fn insert(&mut self, hash: u64, entry: SimulatedEntry, headers: &HeaderMap) {
        if self.responses >= MAX_RESPONSES {
            // A random hash bit selects the half to drop: a fixed bit would always spare the same
            // keys.
            let bit = 1 << rand::random_range(0..u64::BITS);
            self.cache.retain(|hash, _| hash & bit == 0);
            self.responses = self.cache.values().map(Vec::len).sum();
        }
        let variants = self.cache.entry(hash).or_default();
        self.responses -= variants.len();
        variants.retain(|old| !old.0.head.vary.matches(headers));
        if variants.len() == MAX_VARIANTS {
            variants.remove(0);
        }
        variants.push(SharedEntry(Arc::new(entry)));
        self.responses += variants.len();
    }
}

/// The URL of a write, and the one that it redirects to.
pub(super) fn list_invalidated(request: &ShadowRequest, response: &ShadowResponse) -> Vec<Uri> {
    let ShadowRequest { method, target, headers, scheme, .. } = request;
    if !invalidates(method, response.status) {
        return Vec::new();
    }
    let authority = host::authority(target, headers).unwrap_or_default();
    let path = target.path_and_query().map_or("/", |path| path.as_str());
    let Ok(url) = format!("{scheme}://{authority}{path}").parse::<Uri>() else { return Vec::new() };
    invalidated_uris(&url, &response.headers)
}

fn start_plan(site: &Site, request: &ShadowRequest, target: &Uri, headers: &HeaderMap) -> Plan {
    let ShadowRequest { method, visitor, .. } = request;
    Plan::new(site, &PlanInput { method, url: &Destination::resolve(target), headers, visitor })
}

fn finish_plan(
    site: &Site,
    request: &ShadowRequest,
    target: &Uri,
    headers: &HeaderMap,
    plan: Plan,
) -> EffectiveRequest {
    let ShadowRequest { method, scheme, visitor, .. } = request;
    let unsigned = without_signature(site, target);
    let url = &Destination::resolve(unsigned.as_ref().unwrap_or(target));
    plan.finish(site, &PlanInput { method, url, headers, visitor }, scheme, None)
}

/// The setting of the last matching rule that has one.
fn find_layer<T>(
    site: &Site,
    matched: RuleSet,
    select: fn(&Layers) -> &Option<Option<T>>,
) -> Option<&T> {
    matched
        .indices()
        .rev()
        .find_map(|index| select(site.access_rules.get(index)?).as_ref())?
        .as_ref()
}

fn list_required_credentials(site: &Site, matched: RuleSet) -> [bool; 3] {
    [
        find_layer(site, matched, |layers| &layers.signed).is_some(),
        find_layer(site, matched, |layers| &layers.passwords).is_some(),
        find_layer(site, matched, |layers| &layers.auth).is_some(),
    ]
}

/// Simulates the access rules without checking credentials. A request counts as rejected if it
/// needs a kind of credential that the `current` site does not require.
fn apply_access_rules(
    site: &Site,
    matched: RuleSet,
    request: &ShadowRequest,
    current: Option<&Site>,
) -> Option<SimulatedOutcome> {
    let ShadowRequest { method, target, headers, scheme, visitor, .. } = request;
    let is_denied = visitor.address.is_some_and(|address| {
        let Visitor { country, is_behind_balancer, .. } = *visitor;
        let url = &Destination::resolve(target);
        let required = AccessRules::select(site, matched, method, url, headers, visitor);
        required
            .check_networks(site, &NetworkClient { address, country, is_behind_balancer })
            .is_err()
    });
    let needs_more = current.is_some_and(|current| {
        let before = list_required_credentials(
            current,
            start_plan(current, request, target, headers).rules(),
        );
        list_required_credentials(site, matched)
            .into_iter()
            .zip(before)
            .any(|(now, was)| now && !was)
    });
    if is_denied || needs_more || find_layer(site, matched, |layers| &layers.block).is_some() {
        return Some(SimulatedOutcome::Rejected);
    }
    let target = &Destination::resolve(target);
    if site.find_redirect(matched, &evaluate::request_url(scheme, target, headers)).is_some() {
        return Some(SimulatedOutcome::Redirected);
    }
    find_layer(site, matched, |layers| &layers.respond).map(|_| SimulatedOutcome::Uncached)
}

/// The head that the site would store if it fetched `response` at this time, and whether it needs a
/// guest check for that.
fn build_head(
    site: &Site,
    request: &EffectiveRequest,
    response: &ShadowResponse,
    at: Now,
) -> Option<(StoredHead<()>, bool)> {
    // A copy from the real cache has an old `Date`, which a new fetch would not have.
    let date = Validators::from_headers(&response.headers).date;
    let now = Now { wall: date.map_or(at.wall, |date| date.get()), mono: at.mono };
    let times = ExchangeTimes { sent: now, received: now, is_age_reliable: true };
    let view = ResponseView { status: response.status, headers: &response.headers };
    let target = &Destination::resolve(&request.url).format_target();
    let predict = |headers: &HeaderMap| {
        predict_head(site, request.plan.rules(), target, headers, &view, &times)
    };
    let is_checked = |head: &StoredHead| {
        head.kind.is_static_asset()
            || has_public_ttl(head, &CacheControl::from_headers(view.headers))
    };
    let own = predict(&request.headers);
    let is_for_guest = own.is_err();
    let head = match own {
        // The edge would fetch it again as a guest, who most likely gets the same.
        Err(NotStored::Cookie) => {
            let identity = &ClientIdentity::default();
            let headers = &remove_cookies(&request.headers);
            let guest = SiteRequest {
                site,
                matched: request.plan.rules(),
                headers,
                identity,
                options: None,
            };
            predict(headers).ok().filter(is_checked)?;
            guest.judge(Source::Proven, &view, &times).new.ok()?.finish(HeaderMap::new).into_head()
        }
        head => head.ok()?,
    };
    Some((head.clone_with_headers(|_| ()), is_for_guest))
}

fn list_varied(response: &ShadowResponse) -> impl Iterator<Item = HeaderName> {
    let lines = response.headers.get_all(header::VARY).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).filter_map(|name| name.trim().parse().ok())
}
