//! Objects in slices of a fixed size. Each slice has its own `Range` request, collapsing and stamp.
//!
//! The object's key stores only a head, made from that of the first slice. Slices are stored by
//! number under keys derived from it. An object that fits into one slice is stored as a normal
//! response.
//!
//! # Invariants
//! - All slices of a response have the same strong validator. If the origin has another
//!   representation, the head is dropped; a response that has not begun starts again, and one in
//!   progress is cut off before its announced end.
//! - A slice is usable unless a hard purge removed it. Only the object's head has a freshness.

use std::sync::Arc;

use http::Response;
use meridian_edge_rules::cache_status::CacheStatus;
use meridian_edge_rules::decide::{Decision, Forward, Fwd, Lookup};
use meridian_edge_rules::exchange::RequestView;
use meridian_edge_rules::partial::may_combine;
use meridian_edge_rules::policy::Policy;
use meridian_edge_rules::ranges::{ByteRange, Piece, Ranges, Spec, asked as asked_for};
use meridian_edge_rules::reusable::{may_serve_stale_on_error, may_serve_when_disconnected};
use meridian_edge_rules::stored::StoredHead;
use meridian_edge_rules::time::Now;
use meridian_edge_rules::validate::Precondition;

use crate::collapse::flight::{FetchResult, WaiterGuard};
use crate::collapse::shared_fetch::{Found, SharedFetch, join_or_lead};
use crate::collapse::{Lead, Role};
use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::error::FetchError;
use crate::fetch::task::Fetch;
use crate::fetch::waiting_request::Waiter;
use crate::purge::epochs::{Demand, Mark, PurgeState};
use crate::range::slice_body::{Assembly, Broken, Object};
use crate::range::slice_fetch::{SliceFetch, Slicing};
use crate::respond;
use crate::respond::control_lag_policy::UNRESTRICTED;
use crate::respond::from_store::{missing, outcome, serve_late_hit};
use crate::respond::range_outcome::RangeOutcome;
use crate::respond::shield_headers;
use crate::site::evaluate;
use crate::site::outcome::Outcome;
use crate::state::request_context::RequestContext;
use crate::state::{Core, Edge};
use crate::store::Stored;
use crate::store::body::StoredBody;
use crate::store::header_lines::HeaderLines;
use crate::store::key::CacheKey;

/// How many slices are looked up to decide whether the store has the answer.
const MAX_LOOKED_FOR: u64 = 256;

/// Answers a request for an object in slices.
pub(crate) async fn serve(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<Stored>,
) -> RangeOutcome {
    let request = SlicedRequest::new(context, key);
    let size = context.site.ranges.slice_size;
    let first = match asked_for(&context.client.headers, respond::MAX_RANGES).first() {
        Some(Spec::From(first) | Spec::Between(first, _)) => *first,
        Some(Spec::Suffix(_)) | None => 0,
    };
    let slicing = Slicing { size, index: first / size, of: None };
    let mut fetch = FirstSlice { request, slicing, given: forward, forward: forward.clone() };
    join_or_lead(&mut fetch).await.unwrap_or(RangeOutcome::Pass)
}

/// The keys of everything stored for a request, if nothing has to be fetched. Looks up a limited
/// number of slices.
pub(crate) fn all_here(context: &RequestContext, key: &CacheKey) -> Option<Vec<CacheKey>> {
    let request = SlicedRequest::new(context, key);
    match request.find() {
        Stock::Answer(_) => Some(vec![key.clone()]),
        Stock::Head(stored) => {
            let object = request.object(&stored)?;
            let last = stored.body().len().checked_sub(1)?;
            let slice = |index| Slicing { size: object.size, index, of: None }.key(key);
            let keys = || (0..=last / object.size).map(slice).chain([key.clone()]).collect();
            object.holds(&[ByteRange { first: 0, last }]).then(keys)
        }
        Stock::Forward(_) | Stock::Nothing => None,
    }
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

/// The fetch of the first slice that a request probably needs.
struct FirstSlice<'a> {
    request: SlicedRequest<'a>,
    slicing: Slicing,
    /// How to ask upstream, unless the store decides that.
    given: &'a Forward<Stored>,
    forward: Forward<Stored>,
}

/// The result of waiting for a fetch.
enum Waited {
    Landed(FetchResult),
    /// The head of a stale object, because upstream takes too long.
    Stale(Stored),
    Answer(Response<Body>),
}

impl SharedFetch for FirstSlice<'_> {
    type Answer = RangeOutcome;
    const MAX_FETCHES: usize = 4;

    async fn look(&mut self) -> Found<RangeOutcome> {
        let SlicedRequest { context: RequestContext { core, .. }, key, .. } = self.request;
        if core.edge.collapse.is_apart(key, core.mono()) {
            return Found::Answer(RangeOutcome::Whole);
        }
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
        let validated = self.forward.validate.as_ref();
        if validated.is_some_and(|stored| stored.body().is_whole()) {
            return Found::Answer(RangeOutcome::Whole);
        }
        Found::Nothing
    }

    fn join(&self, tried: &[u64]) -> Option<Role> {
        let SlicedRequest { context, key, demand } = self.request;
        Some(context.join_fetch(&self.slicing.key(key), tried, demand))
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
        drop(tasks.spawn(SliceFetch(task).run(self.slicing.clone())));
    }

    async fn take(&mut self, guard: WaiterGuard, leads: bool) -> Option<RangeOutcome> {
        let SlicedRequest { context, key, demand } = self.request;
        let (core, forward) = (&context.core, &self.forward);
        let waiter = Waiter { context, key, forward, demand, leads, lag_policy: &UNRESTRICTED };
        let object = match self.request.landed(&waiter, &guard).await {
            Waited::Answer(response) => return Some(RangeOutcome::done(response)),
            Waited::Stale(object) => object,
            Waited::Landed(result) => {
                let stale = stale_check(&result).and_then(|may| self.request.stale(forward, may));
                match (stale, self.object(&guard, &result)) {
                    (Some(object), _) => object,
                    (None, Some(object)) if self.is_for_request(&guard, &object) => object,
                    (None, Some(_)) => return None,
                    (None, None) => {
                        let is_private = matches!(result, FetchResult::Private);
                        let response = waiter.land(&guard, result).map(RangeOutcome::done);
                        let passes = is_private && !core.edge.collapse.is_apart(key, core.mono());
                        return response.or(passes.then_some(RangeOutcome::Pass));
                    }
                }
            }
        };
        // The guard is held until the awaited slice is being read.
        self.request.respond(&object, Some(forward.why)).await.map(RangeOutcome::done)
    }
}

impl FirstSlice<'_> {
    /// The head of the object, if the result of the fetch is an object in slices.
    fn object(&self, guard: &WaiterGuard, result: &FetchResult) -> Option<Stored> {
        match result {
            FetchResult::Shared(partial) => {
                let len = partial.part?.complete_length;
                let body = StoredBody::Sliced { len, size: self.slicing.size };
                let mark = Mark::new(guard.filled(), partial.tags.clone());
                let (head, surrogate) = (&partial.head, &partial.surrogate);
                Some(Stored::new(self.request.key, head, surrogate, body, mark))
            }
            FetchResult::Validated(stored) => {
                Some(stored.clone()).filter(|one| !one.body().is_whole())
            }
            FetchResult::Complete(_)
            | FetchResult::Stored
            | FetchResult::Changed
            | FetchResult::Private
            | FetchResult::Refused { .. }
            | FetchResult::Failed(_) => None,
        }
    }

    /// Whether this request may use the result of the fetch.
    fn is_for_request(&self, guard: &WaiterGuard, object: &Stored) -> bool {
        let SlicedRequest { context: RequestContext { core, client, .. }, key, demand } =
            self.request;
        let tags = object.mark().tags();
        guard.answers(&object.head().vary, &client.headers, &self.forward)
            && core.edge.epochs.may_share(demand, guard.stamp(), &key.resource(), tags)
    }
}

impl<'a> SlicedRequest<'a> {
    fn new(context: &'a RequestContext, key: &'a CacheKey) -> Self {
        let demand = context.core.edge.epochs.demand(&key.resource());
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

    /// Waits for the fetch of a first slice, like [`Waiter::landed`] for other fetches.
    async fn landed(&self, waiter: &Waiter<'_>, guard: &WaiterGuard) -> Waited {
        if !waiter.forward.stale.as_ref().is_some_and(is_sliced) {
            return waiter.landed(guard).await.map_or_else(Waited::Answer, Waited::Landed);
        }
        let patience = self.context.site.resilience.serve_stale_after;
        let stale = self.stale(waiter.forward, may_serve_stale_on_error);
        if let (Some(patience), Some(stale)) = (patience, stale) {
            let result = waiter.patiently(patience, guard.began(), guard.landed()).await;
            return result.map_or(Waited::Stale(stale), Waited::Landed);
        }
        let landed = waiter.in_time(guard.landed()).await;
        Waited::Landed(landed.unwrap_or_else(|error| FetchResult::Failed(Arc::new(error))))
    }

    /// The head of a stale object that may replace an error (RFC 5861 §4).
    fn stale(&self, forward: &Forward<Stored>, may: MayServe) -> Option<Stored> {
        let stale = forward.stale.as_ref()?;
        let RequestContext { core, site, .. } = self.context;
        let standing = core.edge.store.purge_state(self.key.as_str(), stale);
        let is_allowed = may(stale.head(), &site.policy, core.now());
        (is_sliced(stale) && standing != PurgeState::Purged && is_allowed).then(|| stale.clone())
    }

    /// The object with this head, for this request.
    fn object(&self, stored: &Stored) -> Option<Object> {
        let StoredBody::Sliced { size, .. } = *stored.body() else { return None };
        let (context, key) = (self.context.clone(), self.key.clone());
        Some(Object { context, key, stored: stored.clone(), size, demand: self.demand })
    }

    /// Answers from slices. `begun` is the reason if the object had to be fetched. `None` if the
    /// origin has another representation by now.
    async fn respond(&self, stored: &Stored, begun: Option<Fwd>) -> Option<Response<Body>> {
        let RequestContext { core, site, client, .. } = self.context;
        let (view, head) = (self.context.view(), stored.head());
        let ranges = match respond::evaluate_conditions(&view, head) {
            Precondition::Proceed => respond::wanted(&view, head, stored.body().len()),
            Precondition::NotModified | Precondition::Failed => Ranges::Unsatisfiable,
        };
        let object = self.object(stored)?;
        let wanted = match ranges {
            Ranges::Whole => {
                let last = stored.body().len().saturating_sub(1);
                vec![ByteRange { first: 0, last }]
            }
            Ranges::One(range) => vec![range],
            Ranges::Several(ranges) => ranges,
            Ranges::Unsatisfiable => Vec::new(),
        };
        let is_hit = begun.is_none() && object.holds(&wanted);
        let why = begun.unwrap_or(Fwd::Partial);
        let first = match wanted.first() {
            None => None,
            Some(range) => match object.first_slice(range.first / object.size).await {
                Ok(slice) => Some(slice),
                Err(Broken::Changed) => return None,
                Err(Broken::Failed(error)) => return Some(self.failed(&error, why)),
            },
        };
        let now = core.now();
        let ttl = head.ttl(now);
        let status = CacheStatus {
            hit: is_hit,
            fwd: (!is_hit).then_some(why),
            ttl: Some(ttl),
            stored: !is_hit && ttl > 0,
            ..site.cache_status(&core.edge.name, Some(self.key.as_str()))
        };
        let outcome = match status.fwd {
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
            let assembly = Assembly::new(object.clone(), plan, first.take());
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

/// Whether a stale response may be served now.
type MayServe = fn(&StoredHead<HeaderLines>, &Policy, Now) -> bool;

/// Which stale responses may replace this result, if it is a failure.
fn stale_check(result: &FetchResult) -> Option<MayServe> {
    match result {
        FetchResult::Refused { .. } => Some(may_serve_stale_on_error),
        FetchResult::Failed(_) => Some(may_serve_when_disconnected),
        FetchResult::Shared(_)
        | FetchResult::Complete(_)
        | FetchResult::Validated(_)
        | FetchResult::Stored
        | FetchResult::Changed
        | FetchResult::Private => None,
    }
}

fn is_sliced(stored: &Stored) -> bool {
    matches!(stored.body(), StoredBody::Sliced { .. })
}

/// Whether the store has everything that the request needs, for `only-if-cached`.
pub(crate) fn are_here(
    core: &Arc<Core>,
    key: &CacheKey,
    request: &RequestView<'_>,
    stored: &Stored,
) -> bool {
    let StoredBody::Sliced { len, size } = *stored.body() else { return false };
    let wanted = match respond::wanted(request, stored.head(), len) {
        Ranges::Whole => vec![ByteRange { first: 0, last: len.saturating_sub(1) }],
        Ranges::One(range) => vec![range],
        Ranges::Several(ranges) => ranges,
        Ranges::Unsatisfiable => return true,
    };
    wanted.iter().all(|range| {
        let (first, last) = (range.first / size, range.last / size);
        last - first < MAX_LOOKED_FOR
            && (first..=last).all(|index| {
                let slice = Slicing { size, index, of: None }.key(key);
                let found = core.edge.store.lookup(slice.as_str(), request.headers, core.now());
                matches!(found, Lookup::Found(slice)
                    if may_combine(&slice.head().validators, &stored.head().validators))
            })
    })
}

/// Whether memory or the disk has every slice of `stored`. It counts no use, and reads nothing from the disk.
pub(crate) fn has_all_slices(edge: &Edge, stored: &Stored) -> bool {
    let StoredBody::Sliced { len, size } = *stored.body() else { return false };
    let object = CacheKey::from(stored.key());
    (0..len.div_ceil(size)).all(|index| {
        let key = Slicing { size, index, of: None }.key(&object);
        let is_usable = |slice: &Stored| {
            may_combine(&slice.head().validators, &stored.head().validators)
                && edge.store.purge_state(key.as_str(), slice) != PurgeState::Purged
        };
        match edge.store.variants(key.as_str()).as_slice() {
            [] => edge.disk.as_ref().is_some_and(|disk| disk.may_have(key.as_str())),
            slices => slices.iter().any(is_usable),
        }
    })
}

/// Whether the store has all requested slices, so that nothing has to be fetched.
pub(crate) fn is_here(core: &Arc<Core>, key: &CacheKey, client: &ClientRequest) -> bool {
    let view = RequestView { method: &client.method, headers: &client.headers };
    match core.edge.store.lookup(key.as_str(), &client.headers, core.now()) {
        Lookup::Found(stored) => are_here(core, key, &view, &stored),
        Lookup::UriMiss | Lookup::VaryMiss => false,
    }
}
