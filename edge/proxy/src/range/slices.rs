//! Serves files that are cached in slices of a fixed size.
//!
//! The file's key stores only a head. Slices are stored by number under keys derived from it, and
//! are fetched in runs of consecutive slices ([`crate::collapse::slice_runs`]).
//!
//! # Invariants
//! - All slices of a response have the same validator and file length. If the origin has another
//!   representation, the head is dropped; a response that has not begun starts again, and one in
//!   progress is aborted before its announced end.
//! - A slice is usable unless a hard purge removed it. Only the object's head has a freshness
//!   lifetime.

use std::sync::Arc;

use http::{Response, StatusCode};
use meridian_edge_base::error::FetchError;
use meridian_edge_cache::purge::epochs::{PurgeState, RequiredEpoch};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::decide::{Decision, Forward, Fwd, Lookup};
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::ranges::{BodySegment, ByteRange, RangeSelection};
use meridian_edge_semantics::validate::Precondition;

use crate::collapse::flight::{FetchResult, WaiterGuard};
use crate::collapse::slice_runs::SliceError;
use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::fetch::sibling;
use crate::fetch::waiting_request::{Waiter, with_deadline};
use crate::range::slice_body::SliceStream;
use crate::range::slice_source::{Slice, SliceSource};
use crate::respond::from_store::{forward_for_missing, hit_outcome, serve_late_hit};
use crate::respond::{self, shield_headers};
use crate::site::fallback::Fallback;
use crate::state::request_context::RequestContext;
use crate::state::{Core, Edge};
use crate::traffic::outcome::Outcome;

/// How many slices are looked up to decide whether a response is a hit.
const MAX_LOOKUPS: u64 = 256;

/// Serves a request whose fetch has received or revalidated the head of a sliced file. `None`: it
/// has not, or the head does not match this request. `guard` keeps the fetch's `SliceRun` alive
/// until the client has joined it.
pub(super) async fn serve_fetched(
    waiter: &Waiter<'_>,
    guard: &WaiterGuard,
) -> Option<Response<Body>> {
    let Waiter { context, key, forward, required, is_leader, .. } = *waiter;
    let (object, status) = match guard.result().as_ref()? {
        FetchResult::Sliced { object, status } => (object.clone(), *status),
        FetchResult::Validated(stored) => (stored.clone(), StatusCode::NOT_MODIFIED),
        FetchResult::ValidatedForLeader(stored) if is_leader => {
            (stored.clone(), StatusCode::NOT_MODIFIED)
        }
        _ => return None,
    };
    // The head of a 304 for the leader alone has no `Vary`.
    let is_private = guard.not_stored.get().is_some();
    if context.client.is_signed()
        || !is_private && !guard.can_serve(&object.head().vary, &context.client.headers, forward)
        || !waiter.may_share(guard, object.head(), object.mark().tags())
    {
        return None;
    }
    let fetched = HeadFetchInfo { reason: forward.reason, status: Some(status), is_leader };
    let mut response =
        SlicedRequest { context, key, required }.respond(&object, Some(fetched)).await?;
    if is_leader {
        guard.add_personal_headers(response.headers_mut());
    }
    if !is_private {
        waiter.report_source(guard, object.head(), object.mark().tags(), &mut response);
    }
    Some(response)
}

/// Serves the cached slices of a file in place of a failure.
pub(super) async fn serve_fallback(
    waiter: &Waiter<'_>,
    fallback: &Fallback,
) -> Option<Response<Body>> {
    let Waiter { context, key, forward, required, is_leader, .. } = *waiter;
    let fetched = HeadFetchInfo { reason: forward.reason, status: None, is_leader };
    SlicedRequest { context, key, required }.respond(fallback.stored(), Some(fetched)).await
}

/// Caches the first requested slices of `stored` from siblings, up to one that none of them has.
pub(super) async fn search_slices(context: &RequestContext, stored: &CacheObject) {
    let RequestContext { core, site, .. } = context;
    let StoredBody::Sliced { size, .. } = *stored.body() else { return };
    let file = CacheKey::from(stored.key());
    let wanted =
        Vec::from_iter(list_first_slices(&requested_ranges(&context.view(), stored), size));
    for index in wanted {
        let key = file.for_slice(size, index);
        if !has_slice(&core.edge, stored, &key) {
            sibling::search(core, site, &key, true).await;
            if !has_slice(&core.edge, stored, &key) {
                return;
            }
        }
    }
}

/// The head of a sliced file in memory for this client, fresh or not. Does not count as an access
/// for eviction.
pub(crate) fn find_head(context: &RequestContext, key: &CacheKey) -> Option<CacheObject> {
    let RequestContext { core, client, .. } = context;
    let variants = core.edge.store.variants(key.as_str());
    match core.edge.store.select(key.as_str(), &variants, &client.headers, core.now()) {
        Lookup::Found(stored) => Some(stored).filter(is_sliced),
        Lookup::UriMiss | Lookup::VaryMiss => None,
    }
}

/// The keys of all slices of a file.
pub(crate) fn list_keys(object: &CacheObject) -> impl Iterator<Item = CacheKey> + use<> {
    let key = CacheKey::from(object.key());
    let length = object.body().len();
    let (count, size) = match *object.body() {
        StoredBody::Sliced { size, .. } => (length.div_ceil(size), size),
        _ => (0, 0),
    };
    (0..count).map(move |index| key.for_slice(size, index))
}

/// Whether a request could be served without a fetch.
pub(crate) fn is_fresh_and_complete(context: &RequestContext, key: &CacheKey) -> bool {
    match SlicedRequest::new(context, key).find() {
        SliceLookup::Hit(_) => true,
        SliceLookup::Head(stored) => has_all_slices(&context.core.edge, &stored),
        SliceLookup::Forward(_) | SliceLookup::Unsatisfiable => false,
    }
}

/// How the head of a response was fetched.
#[derive(Clone, Copy)]
struct HeadFetchInfo {
    reason: Fwd,
    /// `None`: the fetch has failed, and the response is stale.
    status: Option<StatusCode>,
    is_leader: bool,
}

/// A request for an object in slices.
#[derive(Clone, Copy)]
pub(super) struct SlicedRequest<'a> {
    pub(super) context: &'a RequestContext,
    pub(super) key: &'a CacheKey,
    /// Purges that the response must take into account.
    pub(super) required: RequiredEpoch,
}

/// The result of a cache lookup.
pub(super) enum SliceLookup {
    Hit(Response<Body>),
    /// The head of the object. Slices may still have to be fetched.
    Head(CacheObject),
    /// Nothing usable.
    Forward(Forward<CacheObject>),
    /// Nothing usable is cached, and the request may not be forwarded.
    Unsatisfiable,
}

impl<'a> SlicedRequest<'a> {
    pub(super) fn new(context: &'a RequestContext, key: &'a CacheKey) -> Self {
        let required = context.core.edge.epochs.required_epoch();
        Self { context, key, required }
    }

    pub(super) fn find(&self) -> SliceLookup {
        let view = self.context.view();
        let now = self.context.core.now();
        match self.context.decide_cache(self.key, now) {
            Decision::Serve { stored, age, ttl, .. } if respond::can_satisfy(&view, &stored) => {
                SliceLookup::Hit(serve_late_hit(
                    self.context,
                    self.key,
                    &stored,
                    age,
                    ttl,
                    now.mono,
                ))
            }
            Decision::Serve { stored, revalidate: None, .. } if is_sliced(&stored) => {
                SliceLookup::Head(stored)
            }
            Decision::Serve { revalidate, .. } => {
                SliceLookup::Forward(forward_for_missing(revalidate))
            }
            Decision::Forward(forward) => SliceLookup::Forward(forward),
            Decision::Unsatisfiable => SliceLookup::Unsatisfiable,
        }
    }

    /// Serves a file whose head is fresh. `None` if the origin has another version by now.
    pub(super) async fn serve_cached(&self, stored: &CacheObject) -> Option<Response<Body>> {
        let mut response = self.respond(stored, None).await?;
        self.context.report_source(stored.head(), stored.mark().tags(), &mut response);
        Some(response)
    }

    /// Builds the response from slices. `None` if `stored` has none, or the origin has another
    /// version by now.
    async fn respond(
        &self,
        stored: &CacheObject,
        fetched: Option<HeadFetchInfo>,
    ) -> Option<Response<Body>> {
        let StoredBody::Sliced { size, .. } = *stored.body() else { return None };
        let RequestContext { core, site, client, .. } = self.context;
        let view = self.context.view();
        let head = stored.head();
        let wanted = match respond::evaluate_conditions(&view, head) {
            Precondition::Proceed => requested_ranges(&view, stored),
            Precondition::NotModified | Precondition::Failed => Vec::new(),
        };
        let context = self.context.clone();
        let key = self.key.clone();
        let source = SliceSource::new(context, key, stored.clone(), size, self.required);
        let is_probably_cached = fetched.is_none() && is_probable_hit(&core.edge, &view, stored);
        let reason = fetched.map_or(Fwd::Partial, |fetched| fetched.reason);
        // The first slice is awaited before the head is sent, so that a failure can have a status.
        let first = match wanted.first() {
            None => None,
            Some(range) => match with_deadline(self.context, source.get_slice(*range)).await {
                Ok(Ok(slice)) => Some(slice),
                Ok(Err(SliceError::Changed)) => return None,
                Ok(Err(SliceError::Failed(error))) => {
                    return Some(self.serve_error(&error, reason));
                }
                Err(error) => return Some(self.serve_error(&error, reason)),
            },
        };
        let is_hit = is_probably_cached && !matches!(first, Some(Slice::Arriving(_)));
        let is_collapsed = match fetched {
            Some(fetched) => !fetched.is_leader,
            None => !is_hit && source.is_supplied(list_first_slices(&wanted, size)),
        };
        let now = core.now();
        let ttl = head.ttl(now);
        let lag = site.describe_unconfirmed(stored, now.mono).or_else(|| {
            site.control_loss(client.plan.rules(), now.mono)
                .and_then(|_| site.describe_lag(now.mono))
        });
        let status = CacheStatus {
            hit: is_hit,
            fwd: (!is_hit).then_some(reason),
            fwd_status: fetched.and_then(|fetched| fetched.status),
            collapsed: is_collapsed,
            detail: lag.as_deref().or(match &first {
                Some(Slice::Stored(body)) if is_hit => body.source(),
                _ => None,
            }),
            ttl: Some(ttl),
            stored: !is_hit && ttl > 0,
            ..site.cache_status(&core.edge.name, Some(self.key.as_str()))
        };
        let outcome = match status.fwd {
            Some(_) if status.collapsed => Outcome::Collapsed,
            Some(fwd) => Outcome::Forwarded(fwd),
            None => hit_outcome(ttl),
        };
        let first = std::cell::Cell::new(first);
        let assemble = |plan: Vec<BodySegment>| {
            let length = plan.iter().map(|piece| match piece {
                BodySegment::Head(text) | BodySegment::Tail(text) => text.len() as u64,
                BodySegment::Body(range) => range.length(),
            });
            let length = length.sum();
            let stream = SliceStream::new(Arc::clone(&source), plan, first.take());
            Body::from_segments(length, Box::new(stream))
        };
        let age = head.current_age(now);
        let mut response =
            respond::from_slices(client.recipient(), &view, stored, &assemble, age, &status);
        self.context.rewrite_links(&mut response);
        let key = self.key.as_str();
        shield_headers::add_for_cached(
            core,
            client.recipient(),
            &client.headers,
            key,
            stored,
            &mut response,
        );
        Some(match status.fwd {
            Some(_) if fetched.is_some_and(|fetched| fetched.status.is_none()) => {
                self.context.count_fallback(reason, response)
            }
            Some(_) => self.context.count_response(outcome, response),
            None => core.count_response(site, outcome, response),
        })
    }

    fn serve_error(&self, error: &FetchError, reason: Fwd) -> Response<Body> {
        let RequestContext { core, site, client, .. } = self.context;
        let name = &core.edge.name;
        let status = site.cache_status(name, Some(self.key.as_str()));
        let status = CacheStatus { fwd: Some(reason), ..status };
        let response = respond::upstream_error(core, client, error, &status);
        self.context.count_response(Outcome::Forwarded(reason), response)
    }
}

fn requested_ranges(request: &RequestView<'_>, stored: &CacheObject) -> Vec<ByteRange> {
    let length = stored.body().len();
    match respond::requested_ranges(request, stored.head(), length) {
        RangeSelection::Full => vec![ByteRange { first: 0, last: length.saturating_sub(1) }],
        RangeSelection::Single(range) => vec![range],
        RangeSelection::Multiple(ranges) => ranges,
        RangeSelection::Unsatisfiable => Vec::new(),
    }
}

fn is_sliced(stored: &CacheObject) -> bool {
    matches!(stored.body(), StoredBody::Sliced { .. })
}

/// Whether a request needs no fetch, judging by the first [`MAX_LOOKUPS`] slices of each range.
pub(crate) fn is_probable_hit(
    edge: &Edge,
    request: &RequestView<'_>,
    stored: &CacheObject,
) -> bool {
    let StoredBody::Sliced { size, .. } = *stored.body() else { return false };
    let key = CacheKey::from(stored.key());
    list_first_slices(&requested_ranges(request, stored), size)
        .all(|index| has_slice(edge, stored, &key.for_slice(size, index)))
}

fn list_first_slices(ranges: &[ByteRange], size: u64) -> impl Iterator<Item = u64> {
    ranges.iter().flat_map(move |range| {
        let first = range.first / size;
        first..=(range.last / size).min(first + MAX_LOOKUPS)
    })
}

/// Whether the cache has everything that the request needs, for `only-if-cached`.
pub(crate) fn has_requested_slices(
    edge: &Edge,
    request: &RequestView<'_>,
    stored: &CacheObject,
) -> bool {
    let StoredBody::Sliced { size, .. } = *stored.body() else { return false };
    requested_ranges(request, stored).iter().all(|range| range.length() <= MAX_LOOKUPS * size)
        && is_probable_hit(edge, request, stored)
}

/// Whether the cache has every slice of `stored`.
pub fn has_all_slices(edge: &Edge, stored: &CacheObject) -> bool {
    is_sliced(stored) && list_keys(stored).all(|key| has_slice(edge, stored, &key))
}

/// Whether the cache probably has this slice. Does not count as an access for eviction, and does
/// not read the disk, where the slice may turn out to be purged.
fn has_slice(edge: &Edge, object: &CacheObject, key: &CacheKey) -> bool {
    let key = key.as_str();
    let mut slices = edge.store.variants(key);
    slices.retain(|slice| !slice.body().is_unavailable());
    if slices.is_empty() {
        return edge
            .disk
            .as_ref()
            .is_some_and(|disk| disk.is_writing(key) || disk.may_contain(key));
    }
    slices.iter().any(|slice| {
        slice.has_version_of(object) && edge.store.purge_state(key, slice) != PurgeState::Purged
    })
}

/// Whether the store has all requested slices, so that nothing has to be fetched.
pub(crate) fn is_cached(core: &Arc<Core>, key: &CacheKey, client: &ClientRequest) -> bool {
    let view = RequestView { method: &client.method, headers: &client.headers };
    match core.edge.store.lookup(key.as_str(), &client.headers, core.now()) {
        Lookup::Found(stored) => has_requested_slices(&core.edge, &view, &stored),
        Lookup::UriMiss | Lookup::VaryMiss => false,
    }
}
