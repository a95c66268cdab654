//! Applies the effects of uncached responses to the cache. An unsafe method invalidates (RFC 9111
//! §4.4, RFC 9875), a HEAD updates (§4.3.5), a rejection withdraws, and the response to a POST may
//! be cached for later GETs (RFC 9110 §9.3.3).
//!
//! # Invariants
//! - After the response to an unsafe method, no older fetch is used, even if it is still running:
//!   these invalidations are purges of this edge and of the shields and owners of the URLs.
//! - Other clients never see data that an origin received from one client, above all its host.

use std::sync::Arc;

use http::{HeaderMap, Method, Response, StatusCode, Uri, header};
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_cache::purge::epochs::Stamp;
use meridian_edge_cache::purge::tags::hash_received_labels;
use meridian_edge_cache::store::key::{CacheKey, widen_to_path};
use meridian_edge_cache::store::tombstones::Tombstone;
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::coding::has_keyed_codings;
use meridian_edge_semantics::exchange::{ExchangeTimes, RequestView, ResponseView};
use meridian_edge_semantics::invalidate::{invalidated_uris, invalidates, is_cacheable_as_get};
use meridian_edge_semantics::time::Now;
use meridian_edge_semantics::verdict::{Source, Storable};
use meridian_edge_site::plan::Plan;
use meridian_edge_site::rules::RuleSet;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::shield_response::ShieldFill;

use crate::collapse::fetch_result::{FetchResult, Provenance, SharedResponse};
use crate::collapse::flight::{FetchPurpose, FetchStart};
use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::fetch::Fetch;
use crate::fetch::attempts::UpstreamResponse;
use crate::fetch::revalidation::refresh_by_head;
use crate::fetch::storing::check_size;
use crate::pass::invalidation::{Invalidation, Spared};
use crate::pass::parent_invalidation::invalidate_at_parents;
use crate::respond;
use crate::respond::from_store::forward_for_missing;
use crate::respond::shield_headers::mark_shared;
use crate::site::Site;
use crate::site::verdict::SiteRequest;
use crate::state::Core;
use crate::state::owner::find_owner;
use crate::state::request_context::RequestContext;

/// State captured before the request is sent.
pub(crate) struct SendSnapshot<'a> {
    sent: Now,
    /// Set for a GET or HEAD that was looked up.
    key: Option<&'a CacheKey>,
    /// The purge stamp; taken only if the response to a POST may be stored.
    stamp: Option<Stamp>,
}

impl<'a> SendSnapshot<'a> {
    pub(crate) fn take(context: &RequestContext, key: Option<&'a CacheKey>) -> Self {
        let RequestContext { core, site, client, .. } = context;
        let may_be_stored = client.method == Method::POST
            && site.policy.store_post
            && has_only_keyed_input(core, site, client);
        if may_be_stored {
            context.take_ticket(&own_key(context).0);
        } else if let Some(key) = key.filter(|_| client.method == Method::HEAD) {
            context.take_ticket(key);
        }
        Self { stamp: may_be_stored.then(|| core.edge.epochs.stamp()), sent: core.now(), key }
    }
}

/// Applies the effects of a response before its client gets it. `None`: the response is not stored.
pub(crate) async fn apply(
    context: &RequestContext,
    snapshot: SendSnapshot<'_>,
    reply: &UpstreamResponse,
) -> Option<CacheablePost> {
    let RequestContext { core, site, client, .. } = context;
    let status = reply.response.status();
    if let Some(key) = snapshot.key {
        apply_to_variants(context, key, &reply.response, &reply.times(snapshot.sent, core.now()));
    }
    if !invalidates(&client.method, status) {
        return None;
    }
    if client.method == Method::DELETE {
        remove_outage_copy(context);
    }
    let targets = list_targets(site, client, reply);
    let times = reply.times(snapshot.sent, core.now());
    let change = list_changes(context, &targets, reply.response.headers());
    let entry =
        snapshot.stamp.and_then(|stamp| build_post_entry(context, &targets, stamp, &times, reply));
    let Some((spared, head)) = entry else {
        invalidate(context, change, &reply.upstream, None).await;
        return None;
    };
    let key = spared.key.clone();
    let stamp = invalidate(context, change, &reply.upstream, Some(spared)).await?;
    if site.retired.get().is_some() {
        return None; // it was requested with settings that have been replaced
    }
    let start = FetchStart {
        purpose: FetchPurpose::Clients,
        at: core.mono(),
        stamp,
        ticket: client.ticket().clone(),
        owner: None,
        is_anonymous: context.identity().is_anonymous(),
    };
    let leader = core.edge.collapse.lead_unlisted(&key, start);
    let fetch = Fetch { context: context.clone(), key, forward: forward_for_missing(None), leader };
    Some(CacheablePost { fetch, head, times })
}

/// An outage copy outlasts other changes of its page, but not its deletion.
fn remove_outage_copy(context: &RequestContext) {
    let edge = &context.core.edge;
    let cookieless = context.find_cookieless_key().map(|found| found.key);
    for key in cookieless.into_iter().chain([own_key(context).0]) {
        if edge.store.has_outage_copies() && edge.shield_protocol.is_some() {
            let was_cached = edge.store.was_cached(key.as_str());
            let tombstone = Tombstone { at: edge.clock.mono(), spared: None, was_cached };
            edge.store.tombstones.record(&key, tombstone);
            edge.announce_tombstone(&key);
        }
        edge.store.remove_page(key.as_str());
    }
}

/// Applies `change` at shields and owners, then at this edge and its disk. If `spared` may still be
/// stored, returns its new stamp.
///
/// Cancel-safe: all steps also happen if the client leaves.
async fn invalidate(
    context: &RequestContext,
    change: Invalidation<'_>,
    forwarded_by: &Arc<Upstream>,
    spared: Option<Spared>,
) -> Option<Stamp> {
    let RequestContext { core, site, client, .. } = context;
    let is_owner = |key: &CacheKey| find_owner(&core.edge, site, key.as_str()).is_none();
    if client.is_from_edge() || change.keys.iter().any(is_owner) {
        change.record_tombstones(&core.edge);
    }
    let has_parents = site.shielded
        && !client.is_from_edge()
        && core.edge.peers.load().has_parents(&core.edge.settings().shields);
    if !has_parents {
        let stamp = change.apply(&core.edge, &site.name, spared.as_ref());
        core.edge.journal.sync_local_purge().await;
        return stamp;
    }
    let at_parents =
        invalidate_at_parents(Arc::clone(core), change.to_change(site), Arc::clone(forwarded_by));
    let edge = Arc::clone(&core.edge);
    let site = Arc::clone(site);
    let headers = change.headers.clone();
    let keys = change.keys;
    let task = core.tasks.spawn(async move {
        // Invalidate at the parents first, or another request could fetch the old response from
        // them.
        at_parents.await;
        let change = Invalidation { keys, headers: &headers };
        let stamp = change.apply(&edge, &site.name, spared.as_ref());
        edge.journal.sync_local_purge().await;
        stamp
    });
    task.await.ok().flatten()
}

/// Whether the response to this unchanged request may be shared: the request contains nothing
/// outside the cache key.
fn has_only_keyed_input(core: &Core, site: &Site, client: &ClientRequest) -> bool {
    let host = client.effective_host();
    let is_keyed =
        host == client.find_shared_host(site, core.edge.usual_host.as_deref()).as_deref();
    let is_allowed = if client.method == Method::HEAD {
        // A HEAD is sent with the `X-Forwarded-Host` of a GET, but with another `Host` if the site
        // has `default_host`.
        site.default_host.is_none()
    } else {
        // For `store_post`, accept the edge's own address, at which a site without hosts is
        // visited.
        site.config.hosts.is_empty()
            && !site.preserve_host
            && host.is_some_and(|host| core.edge.is_configured_host(site, host))
    };
    (is_keyed || is_allowed)
        && client.login.is_none()
        && !client.public_url.has_default_port
        && !client.has_unkeyed_input(site)
}

/// The request's URL under both the client's and the origin's host and scheme. An origin that gets
/// its own authority as `Host` also uses that in `Location` headers, with the forwarded scheme.
fn list_targets<'a>(
    site: &'a Site,
    client: &ClientRequest,
    reply: &'a UpstreamResponse,
) -> Vec<Uri> {
    let headers = reply.response.headers();
    if !headers.contains_key(header::LOCATION)
        && !headers.contains_key(header::CONTENT_LOCATION)
        && client.plan.client_targets().is_none()
        && site.rules.is_empty()
    {
        return Vec::new(); // they would all have the request's own key
    }
    let host = client.authority.as_deref().unwrap_or("localhost");
    let mut names = vec![("http", Some(host))];
    let mut add_names = |upstream: &'a Upstream| {
        let gets_own_host = !site.preserve_host || upstream.has_fixed_host;
        let origin = upstream.authority.to_str().ok().filter(|_| gets_own_host);
        let scheme = if upstream.tls.is_some() { "https" } else { "http" };
        let client_scheme = upstream.client_scheme.unwrap_or(client.scheme);
        names.extend([(client_scheme, Some(host)), (scheme, origin), (client_scheme, origin)]);
    };
    if reply.upstream.is_shield {
        // Any origin behind the shield may have written the links.
        site.list_reachable_origins(client.plan.rules()).for_each(|origin| add_names(origin));
    } else {
        add_names(&reply.upstream);
    }
    let targets = names.into_iter().filter_map(|(scheme, authority)| {
        let target = Uri::builder().scheme(scheme).authority(authority?);
        target.path_and_query(client.target.as_str()).build().ok()
    });
    targets.collect()
}

/// The key of a GET for `target` with the headers of this request, and the matching rules.
fn build_get_key(context: &RequestContext, target: &Uri, earlier: Plan) -> (CacheKey, RuleSet) {
    let destination = Destination::resolve(target);
    let plan = context.plan_get(&destination, earlier);
    (plan.build_key(&context.site, &context.client.describe_key(&destination)), plan.rules())
}

fn own_key(context: &RequestContext) -> (CacheKey, RuleSet) {
    let client = &context.client;
    build_get_key(context, &client.to_uri().unwrap_or_default(), client.plan.clone())
}

/// The URLs and groups that an unsafe request has changed.
fn list_changes<'a>(
    context: &RequestContext,
    targets: &[Uri],
    headers: &'a HeaderMap,
) -> Invalidation<'a> {
    let mut keys = vec![own_key(context).0];
    for uri in targets.iter().flat_map(|target| invalidated_uris(target, headers)) {
        let (key, _) = build_get_key(context, &uri, Plan::EMPTY);
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    // Invalidate the whole path, because a function may have cached it under another query.
    if context.site.function.is_some() {
        keys.extend(keys.clone().iter().map(|key| widen_to_path(key.as_str()).as_str().into()));
    }
    Invalidation { keys, headers }
}

/// Prepares the response to a POST to be stored for later GETs, if that is allowed.
fn build_post_entry(
    context: &RequestContext,
    targets: &[Uri],
    stamp: Stamp,
    times: &ExchangeTimes,
    reply: &UpstreamResponse,
) -> Option<(Spared, Storable)> {
    let RequestContext { core, site, client, .. } = context;
    let response = &reply.response;
    let headers = response.headers();
    let view = ResponseView { status: response.status(), headers };
    if !targets.iter().any(|target| is_cacheable_as_get(target, &view))
        || !has_keyed_codings(&client.headers, headers)
    {
        return None;
    }
    // Stored like the response to a GET.
    let (key, matched) = own_key(context);
    if !site.rules.have_same_request_effects(matched, client.plan.rules()) {
        return None;
    }
    let request = SiteRequest { matched, ..context.site_request() };
    let verdict = request.judge(Source::Post, &view, times);
    if verdict.personal_headers.is_some() {
        return None; // the POST's client would not get its personal headers
    }
    let mut head = verdict.new.ok()?.finish(|| headers.clone());
    if let Some(fill) = ShieldFill::from_response(response) {
        if !fill.may_be_stored() {
            return None;
        }
        fill.limit_lifetime(&mut head);
    }
    if site.rules.bypasses(matched) || check_size(core, response.body()).is_err() {
        return None;
    }
    let tags = hash_received_labels(&core.edge.epochs, || key.resource(), headers, headers);
    Some((Spared { key, tags, sent: stamp }, head))
}

/// The response to a POST that may be cached.
pub(crate) struct CacheablePost {
    fetch: Fetch,
    head: Storable,
    times: ExchangeTimes,
}

/// Serves the response to a POST while it is being cached.
pub(crate) async fn serve_and_store(
    core: &Core,
    client: &ClientRequest,
    cacheable: CacheablePost,
    reply: UpstreamResponse,
    status: CacheStatus<'_>,
) -> Response<Body> {
    let CacheablePost { fetch, head, times } = cacheable;
    let guard = fetch.leader.add_waiter();
    core.edge.collapse.clear_uncacheable(&fetch.key);
    drop(core.tasks.spawn(async move {
        let UpstreamResponse { response, upstream } = reply;
        let provenance = Provenance::new(fetch.leader.flight.stamp(), &fetch.forward, None);
        fetch.stream_body(&upstream, head, provenance, response.into_body(), &times).await;
    }));
    let FetchResult::Shared(SharedResponse::Arriving(arriving), _) = guard.wait_for_result().await
    else {
        let error = FetchError::ProxyInternalError;
        return respond::upstream_error(core, client, &error, &status);
    };
    let Some(reader) = arriving.body.new_reader() else {
        let error = FetchError::ProxyInternalError;
        return respond::upstream_error(core, client, &error, &status);
    };
    let now = core.now();
    let status = CacheStatus { stored: true, ttl: Some(arriving.head.ttl(now)), ..status };
    // The origin has already evaluated the request's conditions and ranges.
    let plain_get = RequestView { method: &Method::GET, headers: &HeaderMap::new() };
    let age = arriving.head.current_age(now);
    let mut response =
        respond::from_arriving(client.recipient(), &plain_get, arriving, reader, age, &status);
    if let Some(child) = &client.child {
        let cursor = child.cursor_header.clone();
        mark_shared(cursor, &arriving.head, &arriving.surrogate, &mut response);
    }
    response
}

/// Lets the response to a GET or HEAD refresh, outdate or withdraw the variants cached under `key`.
fn apply_to_variants(
    context: &RequestContext,
    key: &CacheKey,
    response: &Response<UpstreamBody>,
    times: &ExchangeTimes,
) {
    let RequestContext { core, site, client, .. } = context;
    if client.has_override() {
        return; // the origin may have answered for another URL
    }
    if client.method == Method::HEAD {
        let (get_key, matched) = own_key(context);
        // Under other rules than a GET's, a HEAD confirms nothing, but its refusal still counts.
        let may_refresh = response.status() == StatusCode::OK
            && get_key == *key
            && site.rules.have_same_request_effects(matched, client.plan.rules())
            && has_only_keyed_input(core, site, client);
        if may_refresh && refresh_by_head(context, key, matched, response, times) {
            return;
        }
    }
    let view = ResponseView { status: response.status(), headers: response.headers() };
    let source = if client.method == Method::GET { Source::Get } else { Source::Pass };
    let fill = ShieldFill::from_response(response);
    // With `Source::Get`, a cacheable response outdates nothing.
    let verdict = context.judge(source, &view, fill, times);
    context.apply_finding(key, client.ticket(), &verdict.old, fill, None);
}
