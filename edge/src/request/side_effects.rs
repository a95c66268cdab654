//! Applies the effects of uncached responses to the store. An unsafe method invalidates (RFC 9111
//! §4.4, RFC 9875), a HEAD updates (§4.3.5), a refusal withdraws, and the response to a POST may be stored
//! for later GETs (RFC 9110 §9.3.3).
//!
//! # Invariants
//! - After the response to an unsafe method, no older fetch is used, even if it is still running:
//!   these invalidations are purges of this edge alone.
//! - Other clients never see data that an origin received from one client, above all its host.

use http::{HeaderMap, Method, Response, StatusCode, Uri, header};
use meridian_edge_rules::cache_status::CacheStatus;
use meridian_edge_rules::coding::is_told_apart;
use meridian_edge_rules::exchange::{Exchange, RequestView, ResponseView};
use meridian_edge_rules::groups::{CACHE_GROUP_INVALIDATION, groups};
use meridian_edge_rules::invalidate::{invalidated, invalidates, stands_for_get};
use meridian_edge_rules::time::Now;
use meridian_edge_rules::verdict::{Source, Storable};

use crate::collapse::flight::FetchResult;
use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::error::FetchError;
use crate::fetch;
use crate::fetch::apply::apply_uncached;
use crate::fetch::attempts::Answered;
use crate::fetch::revalidation::refresh_by_head;
use crate::fetch::task::Fetch;
use crate::http::destination::Destination;
use crate::purge::epochs::{Mark, PurgeState, Stamp};
use crate::purge::seen_as::SeenAs;
use crate::purge::selector::{Group, Selector, Strength};
use crate::purge::tags::labels;
use crate::request::unchanged_request::says_more;
use crate::respond;
use crate::respond::from_store::missing;
use crate::site::Site;
use crate::site::cache_key::{KeyInput, build_key};
use crate::site::rules::Matched;
use crate::site::verdict::SiteRequest;
use crate::state::Core;
use crate::state::request_context::RequestContext;
use crate::store::key::{CacheKey, widen_to_path};
use crate::upstream::body::UpstreamBody;
use crate::upstream::shield_response::Fill;

/// Taken before the request is sent.
pub(crate) struct Before<'a> {
    sent: Now,
    /// Set for a GET or HEAD that was looked up.
    key: Option<&'a CacheKey>,
    /// Only if the response to a POST may be stored.
    stamp: Option<Stamp>,
}

impl<'a> Before<'a> {
    pub(crate) fn of(context: &RequestContext, key: Option<&'a CacheKey>) -> Self {
        let RequestContext { core, site, client, .. } = context;
        let may_be_stored = client.method == Method::POST
            && site.policy.store_post
            && is_shareable(core, site, client);
        if may_be_stored {
            context.take_ticket(&own_key(context).0);
        } else if let Some(key) = key.filter(|_| client.method == Method::HEAD) {
            context.take_ticket(key);
        }
        Self { stamp: may_be_stored.then(|| core.edge.epochs.stamp()), sent: core.now(), key }
    }
}

/// Applies the effects of a response before its client gets it. `None`: the response is not stored.
pub(crate) fn apply(
    context: &RequestContext,
    before: Before<'_>,
    answered: &Answered,
) -> Option<Cacheable> {
    let RequestContext { core, site, client, .. } = context;
    let status = answered.response.status();
    if let Some(key) = before.key {
        apply_to_variants(
            context,
            key,
            &answered.response,
            &answered.times(before.sent, core.now()),
        );
    }
    if !invalidates(&client.method, status) {
        return None;
    }
    let targets = targets(site, client, answered);
    let times = answered.times(before.sent, core.now());
    let posted = before.stamp.and_then(|stamp| posted(context, &targets, stamp, &times, answered));
    let seen = core.edge.epochs.current();
    // Checked before the invalidation, which would count as a purge itself.
    let posted = posted.filter(|posted| posted.stands(core));
    let epoch = invalidate(context, &targets, answered.response.headers());
    let Posted { key, head, .. } = posted.filter(|_| epoch == seen + 1)?;
    let lead = core.edge.collapse.lead_alone(&key, core.mono());
    lead.flight.set_ticket(|| client.ticket().clone());
    lead.flight.backdate(site.retired.get());
    (lead.flight.stamp() == epoch).then_some(())?;
    let fetch = Fetch { context: context.clone(), key, forward: missing(None), lead };
    Some(Cacheable { fetch, head, times })
}

/// Whether the response to this unchanged request may be shared: the request contains nothing
/// outside the cache key, and no host that the configuration does not name.
fn is_shareable(core: &Core, site: &Site, client: &ClientRequest) -> bool {
    let host = client.effective_host();
    let is_known = host.is_none_or(|host| core.edge.knows(site, host))
        || (site.preserve_host && host == client.authority.as_deref());
    is_known
        && client.login.is_none()
        && !client.public_url.has_default_port
        && !says_more(site, client)
}

/// The target as the client named it and as the origin knows it. An origin that gets its own
/// authority as `Host` also uses that in `Location` fields, and the scheme that it is told of the client.
fn targets(site: &Site, client: &ClientRequest, answered: &Answered) -> Vec<Uri> {
    let headers = answered.response.headers();
    if !headers.contains_key(header::LOCATION)
        && !headers.contains_key(header::CONTENT_LOCATION)
        && client.seen_as.is_none()
        && site.rules.is_empty()
    {
        return Vec::new(); // they would all have the request's own key
    }
    let host = client.authority.as_deref().unwrap_or("localhost");
    let origin = answered.upstream.authority.to_str().ok().filter(|_| !site.preserve_host);
    let scheme = if answered.upstream.tls.is_some() { "https" } else { "http" };
    let told = answered.upstream.client_scheme.unwrap_or(client.scheme);
    let names = [("http", Some(host)), (told, Some(host)), (scheme, origin), (told, origin)];
    let targets = names.into_iter().filter_map(|(scheme, authority)| {
        let target = Uri::builder().scheme(scheme).authority(authority?);
        target.path_and_query(client.target.as_str()).build().ok()
    });
    targets.collect()
}

/// The key of a GET for `target` with the headers of this request, and the matching rules.
fn build_get_key(
    context: &RequestContext,
    target: &Uri,
    seen_as: Option<&SeenAs>,
) -> (CacheKey, Matched) {
    let destination = Destination::resolve(target);
    let matched = context.match_get(&destination);
    let input = KeyInput { seen_as, ..context.client.describe_key(&destination, matched) };
    (build_key(&context.site, &input), matched)
}

fn own_key(context: &RequestContext) -> (CacheKey, Matched) {
    let client = &context.client;
    build_get_key(context, &client.to_uri().unwrap_or_default(), client.seen_as.as_deref())
}

/// Invalidates what an unsafe request has changed, and returns the number of that purge.
fn invalidate(context: &RequestContext, targets: &[Uri], answer: &HeaderMap) -> u64 {
    let RequestContext { core, site, .. } = context;
    let mut keys = vec![own_key(context).0];
    for uri in targets.iter().flat_map(|target| invalidated(target, answer)) {
        let (key, _) = build_get_key(context, &uri, None);
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    if site.function.is_some() {
        keys.extend(keys.clone().iter().map(|key| widen_to_path(key.as_str()).as_str().into()));
    }
    let groups = groups(answer, &CACHE_GROUP_INVALIDATION);
    let host = keys.first().map_or("", |key| key.resource().host);
    let groups = groups.iter().map(|name| Selector::Group(Group { site: &site.name, host, name }));
    let urls = keys.iter().flat_map(|key| key.resource().places()).map(Selector::Url);
    let epoch = core.edge.epochs.apply(urls.chain(groups), Strength::Hard);
    for key in &keys {
        core.edge.store.invalidate(key.as_str()); // frees the memory at once
    }
    epoch
}

/// The response to a POST, stored for later GETs.
struct Posted {
    key: CacheKey,
    head: Storable,
    mark: Mark,
    /// Keeps newer purges in the table.
    _stamp: Stamp,
}

impl Posted {
    /// Whether no purge since the request was sent matches it.
    fn stands(&self, core: &Core) -> bool {
        core.edge.epochs.purge_state(&self.mark, || self.key.resource()) == PurgeState::Current
    }
}

fn posted(
    context: &RequestContext,
    targets: &[Uri],
    stamp: Stamp,
    times: &Exchange,
    answered: &Answered,
) -> Option<Posted> {
    let RequestContext { core, site, client, .. } = context;
    let response = &answered.response;
    let fields = response.headers();
    let view = ResponseView { status: response.status(), headers: fields };
    if !targets.iter().any(|target| stands_for_get(target, &view))
        || !is_told_apart(&client.headers, fields)
    {
        return None;
    }
    // Stored like the response to a GET.
    let (key, matched) = own_key(context);
    if !site.rules.shape_alike(matched, client.matched) {
        return None;
    }
    let request = SiteRequest { matched, ..context.site_request() };
    let verdict = request.judge(Source::Post, &view, times);
    if verdict.personal_headers.is_some() {
        return None; // its client would not get them
    }
    let mut head = verdict.new.ok()?.finish(|| fields.clone());
    if let Some(fill) = Fill::of(response) {
        fill.may_be_stored().then_some(())?;
        fill.limit(&mut head);
    }
    if site.rules.bypasses(matched) || fetch::check_size(core, response.body()).is_err() {
        return None;
    }
    let labels = labels(&core.edge.epochs, || key.resource(), fields, fields);
    Some(Posted { mark: Mark::new(stamp.epoch(), labels), key, head, _stamp: stamp })
}

/// The response to a POST that may be cached.
pub(crate) struct Cacheable {
    fetch: Fetch,
    head: Storable,
    times: Exchange,
}

/// Serves it while it is being cached.
pub(crate) async fn serve_and_store(
    core: &Core,
    client: &ClientRequest,
    cacheable: Cacheable,
    answered: Answered,
    status: CacheStatus<'_>,
) -> Response<Body> {
    let Cacheable { fetch, head, times } = cacheable;
    let guard = fetch.lead.add_waiter();
    core.edge.collapse.bring_together(&fetch.key);
    drop(core.tasks.spawn(async move {
        let Answered { response, upstream } = answered;
        fetch.stream_body(&upstream, head, response.into_body(), &times).await;
    }));
    let FetchResult::Shared(partial) = guard.landed().await else {
        let error = FetchError::ProxyInternalError;
        return respond::upstream_error(&core.edge.name, client, &error, &status);
    };
    let Some(reader) = partial.flow.read() else {
        let error = FetchError::ProxyInternalError;
        return respond::upstream_error(&core.edge.name, client, &error, &status);
    };
    let now = core.now();
    let status = CacheStatus { stored: true, ttl: Some(partial.head.ttl(now)), ..status };
    // The origin has already evaluated the request's conditions and ranges.
    let whole = RequestView { method: &Method::GET, headers: &HeaderMap::new() };
    let age = partial.head.current_age(now);
    respond::from_partial(&whole, &partial, reader, age, &status)
}

/// Lets the response to a GET or HEAD refresh, outdate or withdraw what is cached under `key`.
fn apply_to_variants(
    context: &RequestContext,
    key: &CacheKey,
    response: &Response<UpstreamBody>,
    times: &Exchange,
) {
    let RequestContext { core, site, client, .. } = context;
    if client.has_override() {
        return; // the origin may have answered for another URL
    }
    if client.method == Method::HEAD {
        let (of_get, matched) = own_key(context);
        if !site.rules.shape_alike(matched, client.matched) {
            return;
        }
        let may_refresh = response.status() == StatusCode::OK
            && of_get == *key
            && is_shareable(core, site, client);
        if may_refresh && refresh_by_head(context, key, matched, response, times) {
            return;
        }
    }
    let view = ResponseView { status: response.status(), headers: response.headers() };
    let source = if client.method == Method::GET { Source::Get } else { Source::Pass };
    apply_uncached(context, key, client.ticket(), source, &view, Fill::of(response), times);
}
