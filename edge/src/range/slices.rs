//! Serves files that are cached in slices of a fixed size.
//!
//! The file's key stores only a head. Slices are stored by number under keys derived from it, and are fetched in runs
//! ([`crate::collapse::runs`]).
//!
//! # Invariants
//! - All slices of a response have the same strong validator. If the origin has another
//!   representation, the head is dropped; a response that has not begun starts again, and one in
//!   progress is cut off before its announced end.
//! - A slice is usable unless a hard purge removed it. Only the object's head has a freshness.

use std::ops::Range;
use std::sync::Arc;

use http::{Response, StatusCode};
use meridian_edge_rules::cache_status::CacheStatus;
use meridian_edge_rules::decide::{Decision, Forward, Fwd, Lookup};
use meridian_edge_rules::exchange::RequestView;
use meridian_edge_rules::fallback::Failure;
use meridian_edge_rules::partial::may_combine;
use meridian_edge_rules::ranges::{ByteRange, Piece, Ranges, Spec, asked as asked_for};
use meridian_edge_rules::validate::Precondition;

use crate::collapse::flight::{FetchResult, WaiterGuard};
use crate::collapse::runs::SliceError;
use crate::collapse::shared_fetch::{Found, SharedFetch, join_or_lead};
use crate::collapse::{Lead, Role};
use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::error::FetchError;
use crate::fetch::fallback::find_fallback;
use crate::fetch::task::Fetch;
use crate::fetch::waiting_request::{Waiter, in_time};
use crate::purge::epochs::{Demand, PurgeState};
use crate::range::slice_body::Assembly;
use crate::range::slice_fetch::fetch_head;
use crate::range::slice_source::{Slice, SliceSource, choose_first_window};
use crate::respond;
use crate::respond::control_lag_policy::UNRESTRICTED;
use crate::respond::from_store::{missing, outcome, serve_late_hit};
use crate::respond::range_outcome::RangeOutcome;
use crate::respond::shield_headers;
use crate::site::evaluate;
use crate::site::fallback::Fallback;
use crate::site::outcome::Outcome;
use crate::state::request_context::RequestContext;
use crate::state::{Core, Edge};
use crate::store::Stored;
use crate::store::body::StoredBody;
use crate::store::key::CacheKey;

/// How many slices are looked up to decide whether a response is a hit.
const MAX_LOOKUPS: u64 = 256;

/// Answers a request for an object in slices.
pub(crate) async fn serve(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<Stored>,
) -> RangeOutcome {
    let request = SlicedRequest::new(context, key);
    let size = context.site.ranges.slice_size;
    let (first, last) = match asked_for(&context.client.headers, respond::MAX_RANGES).first() {
        Some(Spec::Between(first, last)) => (first / size, last / size),
        Some(Spec::From(first)) => (first / size, u64::MAX),
        Some(Spec::Suffix(_)) => (0, 0),
        None => (0, u64::MAX),
    };
    let count = last.saturating_sub(first).min(choose_first_window(context, size) - 1) + 1;
    let slices = first..first.saturating_add(count);
    let mut fetch = HeadFetch { request, slices, given: forward, forward: forward.clone() };
    join_or_lead(&mut fetch).await.unwrap_or(RangeOutcome::Pass)
}

/// Answers a request whose fetch has brought or revalidated the head of a sliced file. `None`: it has not, or the head
/// is not for this request. The `guard` keeps the fetch's run alive until the client has joined it.
pub(crate) async fn serve_fetched(
    waiter: &Waiter<'_>,
    guard: &WaiterGuard,
) -> Option<Response<Body>> {
    let Waiter { context, key, forward, demand, leads, .. } = *waiter;
    let (object, status) = match guard.result().as_ref()? {
        FetchResult::Sliced { object, status } => (object.clone(), *status),
        FetchResult::Validated(stored) => (stored.clone(), StatusCode::NOT_MODIFIED),
        FetchResult::ValidatedForLeader(stored) if leads => {
            (stored.clone(), StatusCode::NOT_MODIFIED)
        }
        _ => return None,
    };
    // The head of a 304 for the leader alone has no `Vary`.
    let is_own = guard.not_stored.get().is_some();
    if context.client.is_signed()
        || !is_own && !guard.answers(&object.head().vary, &context.client.headers, forward)
        || !waiter.may_share(guard, object.mark().tags())
    {
        return None;
    }
    let fetched = Fetched { why: forward.why, status: Some(status), leads };
    let mut response =
        SlicedRequest { context, key, demand }.respond(&object, Some(fetched)).await?;
    if leads {
        guard.add_personal_headers(response.headers_mut());
    }
    Some(response)
}

/// The head of a sliced file in memory for this client, fresh or not. It does not count as a use.
pub(crate) fn find_head(context: &RequestContext, key: &CacheKey) -> Option<Stored> {
    let RequestContext { core, client, .. } = context;
    let variants = core.edge.store.variants(key.as_str());
    match core.edge.store.select(key.as_str(), &variants, &client.headers, core.now()) {
        Lookup::Found(stored) => Some(stored).filter(is_sliced),
        Lookup::UriMiss | Lookup::VaryMiss => None,
    }
}

/// The keys of all slices of a file.
pub(crate) fn list_keys(object: &Stored) -> impl Iterator<Item = CacheKey> + use<> {
    let (key, length) = (CacheKey::from(object.key()), object.body().len());
    let (count, size) = match *object.body() {
        StoredBody::Sliced { size, .. } => (length.div_ceil(size), size),
        _ => (0, 0),
    };
    (0..count).map(move |index| key.for_slice(size, index))
}

/// Whether a request could be served without a fetch.
pub(crate) fn is_fresh_and_complete(context: &RequestContext, key: &CacheKey) -> bool {
    match SlicedRequest::new(context, key).find() {
        Stock::Answer(_) => true,
        Stock::Head(stored) => has_all_slices(&context.core.edge, &stored),
        Stock::Forward(_) | Stock::Nothing => false,
    }
}

/// How the head of a response was fetched.
#[derive(Clone, Copy)]
struct Fetched {
    why: Fwd,
    status: Option<StatusCode>,
    leads: bool,
}

/// A request for an object in slices.
#[derive(Clone, Copy)]
struct SlicedRequest<'a> {
    context: &'a RequestContext,
    key: &'a CacheKey,
    /// Purges that the answer must take into account.
    demand: Demand,
}

/// What the store holds for the request.
enum Stock {
    Answer(Response<Body>),
    /// The head of the object. Slices may still have to be fetched.
    Head(Stored),
    /// Nothing usable.
    Forward(Forward<Stored>),
    /// Nothing, and nothing may be fetched.
    Nothing,
}

/// The fetch of a file's head. Requests for different ranges share it, so that their runs do not overlap.
struct HeadFetch<'a> {
    request: SlicedRequest<'a>,
    /// The first slices that the request needs.
    slices: Range<u64>,
    /// How to ask upstream, unless the store decides that.
    given: &'a Forward<Stored>,
    forward: Forward<Stored>,
}

/// The result of waiting for a fetch.
enum Waited {
    Landed(FetchResult),
    /// The head of a stale object, because upstream takes too long.
    Stale(Fallback),
    Answer(Response<Body>),
}

impl SharedFetch for HeadFetch<'_> {
    type Answer = RangeOutcome;
    const MAX_FETCHES: usize = 4;

    async fn look(&mut self) -> Found<RangeOutcome> {
        let SlicedRequest { context: RequestContext { core, .. }, key, .. } = self.request;
        self.forward = match self.request.find() {
            Stock::Answer(response) => return Found::Answer(RangeOutcome::done(response)),
            Stock::Head(stored) => {
                let response = self.request.respond(&stored, None).await;
                return response.map_or(Found::Outdated, |response| {
                    Found::Answer(RangeOutcome::done(response))
                });
            }
            Stock::Forward(forward) => forward,
            Stock::Nothing => self.given.clone(),
        };
        self.request.context.watch_stale(key, &self.forward);
        let validated = self.forward.validate.as_ref();
        if validated.is_some_and(|stored| stored.body().is_whole())
            || core.edge.collapse.is_apart(key, core.mono())
        {
            return Found::Answer(RangeOutcome::Whole);
        }
        Found::Nothing
    }

    fn join(&self, tried: &[u64]) -> Option<Role> {
        let SlicedRequest { context, key, demand } = self.request;
        Some(context.join_fetch(&key.within("head"), tried, demand))
    }

    fn look_again(&mut self) -> Found<RangeOutcome> {
        match self.request.find() {
            Stock::Answer(response) => Found::Answer(RangeOutcome::done(response)),
            Stock::Head(_) => Found::Outdated,
            Stock::Forward(_) | Stock::Nothing => Found::Nothing,
        }
    }

    fn start(&mut self, lead: Lead) {
        let (context, key) = (self.request.context.clone(), self.request.key.clone());
        let tasks = context.core.tasks.clone();
        let task = Fetch { context, key, forward: self.forward.clone(), lead };
        drop(tasks.spawn(fetch_head(task, self.slices.clone())));
    }

    async fn take(&mut self, guard: WaiterGuard, leads: bool) -> Option<RangeOutcome> {
        let SlicedRequest { context, key, demand } = self.request;
        let (core, forward) = (&context.core, &self.forward);
        let waiter = Waiter { context, key, forward, demand, leads, lag_policy: &UNRESTRICTED };
        let fallback = match self.request.landed(&waiter, &guard).await {
            Waited::Answer(response) => return Some(RangeOutcome::done(response)),
            Waited::Stale(fallback) => fallback,
            Waited::Landed(result) => {
                match find_failure(&result)
                    .and_then(|failure| self.request.find_fallback(forward, failure))
                {
                    Some(fallback) => fallback,
                    None => {
                        let is_private = matches!(result, FetchResult::Private);
                        let response = match waiter.land(&guard, result) {
                            None => serve_fetched(&waiter, &guard).await,
                            response => response,
                        };
                        let passes =
                            leads && is_private && !core.edge.collapse.is_apart(key, core.mono());
                        return response
                            .map(RangeOutcome::done)
                            .or(passes.then_some(RangeOutcome::Pass));
                    }
                }
            }
        };
        let fetched = Fetched { why: forward.why, status: None, leads };
        self.request.respond(fallback.stored(), Some(fetched)).await.map(RangeOutcome::done)
    }
}

impl<'a> SlicedRequest<'a> {
    fn new(context: &'a RequestContext, key: &'a CacheKey) -> Self {
        let demand = context.core.edge.epochs.demand();
        Self { context, key, demand }
    }

    fn find(&self) -> Stock {
        let RequestContext { core, site, client, .. } = self.context;
        let (view, now) = (self.context.view(), core.now());
        let found = core.edge.store.lookup(self.key.as_str(), &client.headers, now);
        match evaluate::decision(site, client.matched, &view, found, now) {
            Decision::Serve { stored, age, ttl, .. } if respond::suffices(&view, &stored) => {
                Stock::Answer(serve_late_hit(self.context, self.key, &stored, age, ttl, now.mono))
            }
            Decision::Serve { stored, revalidate: None, .. } if is_sliced(&stored) => {
                Stock::Head(stored)
            }
            Decision::Serve { revalidate, .. } => Stock::Forward(missing(revalidate)),
            Decision::Forward(forward) => Stock::Forward(forward),
            Decision::Unsatisfiable => Stock::Nothing,
        }
    }

    /// Waits for the fetch of a head, like [`Waiter::landed`] for other fetches.
    async fn landed(&self, waiter: &Waiter<'_>, guard: &WaiterGuard) -> Waited {
        if !waiter.forward.stale.as_ref().is_some_and(is_sliced) {
            return waiter.landed(guard).await.map_or_else(Waited::Answer, Waited::Landed);
        }
        let patience = self.context.site.resilience.serve_stale_after;
        if let Some(patience) = patience
            && self.find_fallback(waiter.forward, Failure::Slow).is_some()
        {
            if let Some(result) = waiter.patiently(patience, guard.began(), guard.landed()).await {
                return Waited::Landed(result);
            }
            // Checked again: a purge or withdrawal may have come meanwhile.
            if let Some(fallback) = self.find_fallback(waiter.forward, Failure::Slow) {
                return Waited::Stale(fallback);
            }
        }
        let landed = waiter.in_time(guard.landed()).await;
        Waited::Landed(landed.unwrap_or_else(|error| FetchResult::Failed(Arc::new(error))))
    }

    /// The head of a stale object that may replace an error (RFC 5861 §4).
    fn find_fallback(&self, forward: &Forward<Stored>, failure: Failure) -> Option<Fallback> {
        find_fallback(self.context, self.key, forward, failure)
            .filter(|fallback| is_sliced(fallback.stored()))
    }

    /// Answers from slices. `None` if `stored` has none, or the origin has another version by now.
    async fn respond(&self, stored: &Stored, fetched: Option<Fetched>) -> Option<Response<Body>> {
        let StoredBody::Sliced { size, .. } = *stored.body() else { return None };
        let RequestContext { core, site, client, .. } = self.context;
        let (view, head) = (self.context.view(), stored.head());
        let wanted = match respond::evaluate_conditions(&view, head) {
            Precondition::Proceed => list_wanted(&view, stored),
            Precondition::NotModified | Precondition::Failed => Vec::new(),
        };
        let (context, key) = (self.context.clone(), self.key.clone());
        let source = SliceSource::new(context, key, stored.clone(), size, self.demand);
        let is_cached = fetched.is_none() && is_probable_hit(&core.edge, &view, stored);
        let why = fetched.map_or(Fwd::Partial, |fetched| fetched.why);
        // The first slice is awaited before the head is sent, so that a failure can have a status.
        let first = match wanted.first() {
            None => None,
            Some(range) => match in_time(self.context, source.get_slice(*range)).await {
                Ok(Ok(slice)) => Some(slice),
                Ok(Err(SliceError::Changed)) => return None,
                Ok(Err(SliceError::Failed(error))) => return Some(self.failed(&error, why)),
                Err(error) => return Some(self.failed(&error, why)),
            },
        };
        let is_hit = is_cached && !matches!(first, Some(Slice::Arriving(_)));
        let now = core.now();
        let ttl = head.ttl(now);
        let status = CacheStatus {
            hit: is_hit,
            fwd: (!is_hit).then_some(why),
            fwd_status: fetched.and_then(|fetched| fetched.status),
            collapsed: fetched.is_some_and(|fetched| !fetched.leads),
            detail: match &first {
                Some(Slice::Stored(body)) if is_hit => body.source(),
                _ => None,
            },
            ttl: Some(ttl),
            stored: !is_hit && ttl > 0,
            ..site.cache_status(&core.edge.name, Some(self.key.as_str()))
        };
        let outcome = match status.fwd {
            Some(_) if status.collapsed => Outcome::Collapsed,
            Some(fwd) => Outcome::Forwarded(fwd),
            None => outcome(ttl),
        };
        let first = std::cell::Cell::new(first);
        let assemble = |plan: Vec<Piece>| {
            let length = plan.iter().map(|piece| match piece {
                Piece::Head(text) | Piece::Tail(text) => text.len() as u64,
                Piece::Body(range) => range.length(),
            });
            let length = length.sum();
            let assembly = Assembly::new(Arc::clone(&source), plan, first.take());
            Body::assembled(length, Box::new(assembly))
        };
        let age = head.current_age(now);
        let mut response = respond::from_slices(&view, stored, &assemble, age, &status);
        self.context.lead_back(&mut response);
        let (child, key) = (client.child.as_deref(), self.key.as_str());
        shield_headers::of_stored(core, child, key, stored, &mut response);
        Some(match status.fwd {
            Some(_) => self.context.counted(outcome, response),
            None => core.counted(site, outcome, response),
        })
    }

    fn failed(&self, error: &FetchError, why: Fwd) -> Response<Body> {
        let RequestContext { core, site, client, .. } = self.context;
        let name = &core.edge.name;
        let status = site.cache_status(name, Some(self.key.as_str()));
        let status = CacheStatus { fwd: Some(why), ..status };
        let response = respond::upstream_error(name, client, error, &status);
        self.context.counted(Outcome::Forwarded(why), response)
    }
}

fn find_failure(result: &FetchResult) -> Option<Failure> {
    match result {
        FetchResult::Refused { .. } => Some(Failure::ServerError),
        FetchResult::Failed(_) => Some(Failure::Disconnected),
        FetchResult::ValidatedForLeader(_)
        | FetchResult::Shared(_)
        | FetchResult::Complete(_)
        | FetchResult::Validated(_)
        | FetchResult::Stored
        | FetchResult::Cancelled
        | FetchResult::Sliced { .. }
        | FetchResult::Private => None,
    }
}

fn list_wanted(request: &RequestView<'_>, stored: &Stored) -> Vec<ByteRange> {
    let length = stored.body().len();
    match respond::wanted(request, stored.head(), length) {
        Ranges::Whole => vec![ByteRange { first: 0, last: length.saturating_sub(1) }],
        Ranges::One(range) => vec![range],
        Ranges::Several(ranges) => ranges,
        Ranges::Unsatisfiable => Vec::new(),
    }
}

fn is_sliced(stored: &Stored) -> bool {
    matches!(stored.body(), StoredBody::Sliced { .. })
}

/// Whether a request needs no fetch, judging by the first [`MAX_LOOKUPS`] slices of each range.
pub(crate) fn is_probable_hit(edge: &Edge, request: &RequestView<'_>, stored: &Stored) -> bool {
    let StoredBody::Sliced { size, .. } = *stored.body() else { return false };
    let key = CacheKey::from(stored.key());
    list_wanted(request, stored).iter().all(|range| {
        let (first, last) = (range.first / size, range.last / size);
        (first..=last.min(first + MAX_LOOKUPS))
            .all(|index| has_slice(edge, stored, &key.for_slice(size, index)))
    })
}

/// Whether the cache has everything that the request needs, for `only-if-cached`.
pub(crate) fn are_here(edge: &Edge, request: &RequestView<'_>, stored: &Stored) -> bool {
    let StoredBody::Sliced { size, .. } = *stored.body() else { return false };
    list_wanted(request, stored).iter().all(|range| range.length() <= MAX_LOOKUPS * size)
        && is_probable_hit(edge, request, stored)
}

/// Whether the cache has every slice of `stored`.
pub(crate) fn has_all_slices(edge: &Edge, stored: &Stored) -> bool {
    is_sliced(stored) && list_keys(stored).all(|key| has_slice(edge, stored, &key))
}

/// It counts no use, and reads nothing from the disk, where the slice may turn out to be purged.
fn has_slice(edge: &Edge, object: &Stored, key: &CacheKey) -> bool {
    let key = key.as_str();
    let mut slices = edge.store.variants(key);
    slices.retain(|slice| !slice.body().is_gone());
    if slices.is_empty() {
        return edge.disk.as_ref().is_some_and(|disk| disk.is_writing(key) || disk.may_have(key));
    }
    slices.iter().any(|slice| {
        may_combine(&slice.head().validators, &object.head().validators)
            && edge.store.purge_state(key, slice) != PurgeState::Purged
    })
}

/// Whether the store has all requested slices, so that nothing has to be fetched.
pub(crate) fn is_here(core: &Arc<Core>, key: &CacheKey, client: &ClientRequest) -> bool {
    let view = RequestView { method: &client.method, headers: &client.headers };
    match core.edge.store.lookup(key.as_str(), &client.headers, core.now()) {
        Lookup::Found(stored) => are_here(&core.edge, &view, &stored),
        Lookup::UriMiss | Lookup::VaryMiss => false,
    }
}
