//! The phase that builds the cache key, looks it up, and serves a hit or plans a fetch.
//!
//! # Invariants
//! - Key, `Vary` and the upstream request come from one effective request: the one in [`look_up`],
//!   after the rewrite, the function, and the removal of withheld
//!   headers.
//! - A hit allocates nothing here: its key goes into a buffer that each thread reuses.

use std::mem;
use std::num::NonZeroU16;
use std::sync::Arc;

use http::{HeaderMap, Method, Request, header};
use http_body::Body as _;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::host;
use meridian_edge_base::message::signed::is_signed;
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::{self, CacheKey};
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_semantics::cache_control::RequestDirectives;
use meridian_edge_semantics::decide::{Decision, Forward, Fwd, Lookup};
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::time::Now;
use meridian_edge_site::evaluate;
use meridian_edge_site::plan::KeyInput;
use meridian_edge_site::rules::VariableValues;

use crate::downstream::client_request::ClientRequest;
use crate::downstream::request_state::RequestState;
use crate::downstream::tunnel::find_upgrade_protocol;
use crate::fetch::disk_read::{self, DiskLookup};
use crate::fetch::refresh::start_refresh;
use crate::fetch::sibling;
use crate::from_cache::{CacheHit, HitRequest, serve_hit};
use crate::request::response_future::ResponseFuture;
use crate::request::session::{
    CacheLookup, DiskRead, FetchPlan, HitFormat, Phase, Session, Step, Wait,
};
use crate::request::upgrade::{self, IgnoreReason};
use crate::request::{delta, hit, trial};
use crate::respond;
use crate::respond::from_store::{forward_for_missing, only_if_cached_error};
use crate::site::Site;
use crate::slices;
use crate::state::Core;
use crate::state::request_context::RequestContext;

#[inline]
pub(super) fn look_up(session: &mut Session<'_, '_>) -> Step {
    let withheld = edit_request_headers(session.site, session.request, session.state);
    if !session.state.is_plain
        && session.request.headers().contains_key(header::UPGRADE)
        && let Some(phase) = plan_upgrade(session)
    {
        withheld.attach(session.request.extensions_mut());
        return Step::Next(phase);
    }
    let Session { core, site, request, state, .. } = session;
    if !may_use_cache(request, state) {
        return bypass_cache(request, withheld);
    }
    if !state.is_plain && has_more_ranges(request.headers(), core.edge.settings().accept.max_ranges)
    {
        request.headers_mut().remove(header::RANGE); // RFC 9110 §14.2 allows ignoring it
        core.edge.log_limit("accept.max_ranges", Some(site), "Range ignored: too many ranges");
    }
    key::with_key_buffer(|key| {
        if !write_key(key, session.site, session.request, session.state) {
            return bypass_cache(session.request, withheld);
        }
        let lookup = search_cache(session, key);
        match session.hit_format {
            HitFormat::Http1 => {
                if let Some(hit) = hit::write_http1(session.core, &lookup) {
                    return Step::Hit(hit);
                }
            }
            HitFormat::Http2 => {
                if let Some(response) = hit::write_http2(session.core, &lookup) {
                    return Step::Respond(ResponseFuture::ready(response));
                }
            }
            HitFormat::Response => {}
        }
        let CacheLookup { decision, disk, now, .. } = lookup;
        withheld.attach(session.request.extensions_mut());
        let prefix = match &decision {
            Decision::Serve { stored, .. } => {
                session.edits.is_from_disk = disk.source().is_some();
                disk_read::find_unread_prefix(
                    session.core,
                    session.site,
                    session.state.recipient(),
                    &request_view(session.request),
                    stored,
                )
            }
            Decision::Forward(_) | Decision::Unsatisfiable => None,
        };
        let is_from_edge = session.state.is_from_edge();
        let may_be_moving = matches!(&decision, Decision::Forward(forward) if sibling::is_absent(forward))
            && sibling::may_be_moving(session.core, session.site, key, is_from_edge);
        if may_be_moving || prefix.is_some() || matches!(disk, DiskLookup::Pending(_)) {
            let key = CacheKey::from(key.as_str());
            return Step::Wait(Wait::Disk(Box::new(DiskRead { key, disk, prefix, may_be_moving })));
        }
        follow_decision(session, key, decision, now)
    })
}

/// Repeats the lookup after a disk read: the cache may have changed meanwhile.
#[inline(never)]
pub(super) fn look_up_after_disk(
    session: &mut Session<'_, '_>,
    key: &CacheKey,
    found: Option<Vec<CacheObject>>,
) -> Step {
    let Session { core, site, request, state, edits, .. } = session;
    let store = &core.edge.store;
    let key = key.as_str();
    let now = core.now();
    let lookup = match (store.lookup(key, request.headers(), now), &found) {
        // Select among the variants from disk, which memory may not have kept.
        (Lookup::UriMiss, Some(found)) => store.select(key, found, request.headers(), now),
        (lookup, _) => lookup,
    };
    let client = state.describe_requester(site, state.plan.rules(), request.headers());
    let decision = evaluate::decide_cache(&client, request.method(), lookup, now);
    trial::record_decision(request, &decision);
    state.cache_sources().inspect(|sources| sources.add_key(key));
    edits.is_from_disk = found.is_some() && matches!(decision, Decision::Serve { .. });
    follow_decision(session, key, decision, now)
}

/// Searches memory, then the disk if that needs no wait.
#[inline]
fn search_cache<'a>(session: &'a Session<'_, '_>, key: &'a str) -> CacheLookup<'a> {
    let Session { core, site, request, state, edits, .. } = session;
    let store = &core.edge.store;
    let view = request_view(request);
    let now = core.now();
    let client = state.describe_requester(site, state.plan.rules(), view.headers);
    let decide = |found| evaluate::decide_cache(&client, view.method, found, now);
    let mut decision = decide(store.lookup(key, view.headers, now));
    let mut disk = DiskLookup::Miss;
    if is_absent(&decision) {
        let decide_among =
            |found: &[CacheObject]| decide(store.select(key, found, view.headers, now));
        let from_disk;
        (disk, from_disk) = disk_read::look_up(core, site, key, view.headers, decide_among);
        decision = from_disk.unwrap_or(decision);
    }
    if matches!(&decision, Decision::Serve { stored, .. } if stored.head().is_guessed_media()) {
        core.edge.media_checks.record_use(key, now.mono);
    }
    trial::record_decision(request, &decision);
    state.cache_sources().inspect(|sources| sources.add_key(key));
    let header_edits = edits.headers(site);
    let has_alt_svc = edits.has_alt_svc;
    let mut lookup = CacheLookup {
        site,
        request,
        state,
        header_edits,
        is_private: edits.is_private,
        has_alt_svc,
        key,
        decision,
        disk,
        now,
    };
    delta::select_delta(core, &mut lookup);
    lookup
}

/// Serves from the cache, or plans how the request goes upstream.
fn follow_decision(
    session: &mut Session<'_, '_>,
    key: &str,
    decision: Decision<CacheObject>,
    now: Now,
) -> Step {
    let Session { core, site, request, state, .. } = session;
    let view = request_view(request);
    let is_get = *view.method == Method::GET;
    let plan = match decision {
        Decision::Serve { stored, age, ttl, revalidate }
            if respond::can_satisfy(&view, &stored) =>
        {
            let authority = host::authority(request.uri(), view.headers);
            let sender = HitRequest { facts: state, view, authority, query: request.uri().query() };
            let cached = CacheHit { key, stored: &stored, age, ttl, now: now.mono };
            let response = serve_hit(core, site, &sender, &cached, || {
                copy_request(core, site, request, state)
            });
            if revalidate.is_some() {
                let (head, _empty) = mem::take(*request).into_parts();
                let context = RequestContext::from_head(core, site, head, state);
                start_refresh(&context, &key.into(), &stored);
            }
            return Step::Respond(ResponseFuture::ready(response));
        }
        // Only a part of the body is cached.
        Decision::Serve { stored, revalidate, .. } => {
            if RequestDirectives::from_headers(view.headers).only_if_cached
                && !slices::has_requested_slices(&core.edge, &view, &stored)
            {
                return Step::Respond(ResponseFuture::ready(only_if_cached_error(
                    core, site, &view,
                )));
            } else if !is_get {
                FetchPlan::PassOrStale(
                    key.into(),
                    Forward { store: false, ..forward_for_missing(None) },
                )
            } else if revalidate.is_none() && slices::is_probable_hit(&core.edge, &view, &stored) {
                FetchPlan::CachedSlices(key.into())
            } else {
                FetchPlan::Shared(key.into(), forward_for_missing(revalidate))
            }
        }
        Decision::Forward(forward) if forward.store && is_get => {
            FetchPlan::Shared(key.into(), forward)
        }
        // A request such as a HEAD cannot fill the cache, but a stale response may replace its
        // failure.
        Decision::Forward(forward)
            if forward.reason != Fwd::Method && !site.rules.bypasses(state.plan.rules()) =>
        {
            FetchPlan::PassOrStale(key.into(), forward)
        }
        // Another method, which may be `PURGE`, or a rule that bypasses the cache.
        Decision::Forward(forward) => return Step::Next(Phase::InterceptPurge(forward.reason)),
        Decision::Unsatisfiable => {
            return Step::Respond(ResponseFuture::ready(only_if_cached_error(core, site, &view)));
        }
    };
    Step::Next(Phase::CheckMiss(plan))
}

/// `None`: the request's `Upgrade` is ignored, and it may use the cache.
fn plan_upgrade(session: &mut Session<'_, '_>) -> Option<Phase> {
    let Session { core, site, request, edits, .. } = session;
    if let Some(protocol) = find_upgrade_protocol(site.upgrade.as_slice(), request) {
        return Some(Phase::CheckMiss(FetchPlan::Upgrade(protocol.to_owned())));
    }
    if !upgrade::is_websocket(request) {
        return None;
    }
    edits.add_forwarding(upgrade::report_ignored(core, site, IgnoreReason::NotListed));
    Some(Phase::InterceptPurge(Fwd::Bypass))
}

fn bypass_cache(request: &mut Request<ClientBody>, withheld: WithheldHeaders) -> Step {
    let is_get_or_head = matches!(*request.method(), Method::GET | Method::HEAD);
    withheld.attach(request.extensions_mut());
    Step::Next(Phase::InterceptPurge(if is_get_or_head { Fwd::Bypass } else { Fwd::Method }))
}

fn request_view(request: &Request<ClientBody>) -> RequestView<'_> {
    RequestView { method: request.method(), headers: request.headers() }
}

/// Writes the cache key. `false`: the request has none, as the origin may read its path
/// differently.
#[inline]
fn write_key(
    into: &mut String,
    site: &Site,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> bool {
    let destination = Destination::resolve(request.uri());
    let headers = request.headers();
    if destination.is_ambiguous() {
        return false;
    }
    let mut input = KeyInput::new(site, state.scheme(headers), &destination, headers);
    // Only trusted peers, which include other edges, and subrequests can have these key parts, so
    // direct clients skip both.
    let public_url;
    if state.peer.trusted || state.subrequest.is_some() {
        public_url = state.read_public_url(headers);
        let function_part = state.function_key().map(|function_key| &**function_key);
        input = input.with_parts(Some(&public_url), function_part);
    }
    state.plan.write_key(into, site, &input);
    true
}

/// A copy of a GET, for a fetch after its response has begun.
fn copy_request(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> RequestContext {
    let (mut head, ()) = Request::new(()).into_parts();
    head.uri = request.uri().clone();
    head.version = request.version();
    head.headers = request.headers().clone();
    let withheld = WithheldHeaders::from_extensions(request.extensions());
    RequestContext::new(core, site, ClientRequest::new(head, &mut state.clone()), withheld)
}

/// Applies the rules to the headers of `request`.
fn edit_request_headers(
    site: &Site,
    request: &mut Request<ClientBody>,
    state: &RequestState<'_>,
) -> WithheldHeaders {
    if state.plan.rules().is_empty() {
        return WithheldHeaders::default();
    } else if !site.rules.uses_visitor() {
        return state.plan.edit_headers(site, request.headers_mut(), None);
    }
    let VariableValues { scheme, host, .. } =
        state.variable_values(request.uri(), request.headers());
    let scheme = scheme.to_owned();
    let host = host.map(str::to_owned);
    let values = VariableValues { visitor: &state.visitor, scheme: &scheme, host: host.as_deref() };
    state.plan.edit_headers(site, request.headers_mut(), Some(&values))
}

/// Whether memory has no response, so that the disk has to be checked.
fn is_absent(decision: &Decision<CacheObject>) -> bool {
    match decision {
        Decision::Forward(forward) => forward.reason == Fwd::UriMiss,
        Decision::Unsatisfiable => true,
        Decision::Serve { .. } => false,
    }
}

/// Whether the key contains everything that the response depends on. It does not if there is a body
/// (a "fat GET").
fn may_use_cache(request: &Request<ClientBody>, state: &RequestState<'_>) -> bool {
    request.body().is_end_stream()
        && !state.is_logged_in(request.headers())
        && !state.child.as_ref().is_some_and(|child| child.bypasses_cache())
        && !state.cache_options().is_some_and(|options| options.bypasses)
}

/// Whether a request has more than `max` ranges. `false` if it may be signed, as it must stay
/// unchanged.
fn has_more_ranges(headers: &HeaderMap, max: NonZeroU16) -> bool {
    let Some(ranges) = headers.get(header::RANGE) else { return false };
    let commas = ranges.as_bytes().iter().filter(|byte| **byte == b',').count();
    commas >= usize::from(max.get()) && !is_signed(headers)
}
