//! Serves a cache miss with a shared fetch. If that cannot answer the request, it goes on to
//! [`crate::request::pass`].

use http::{Method, Response, header};
use meridian_control_node::boxed::pin_in_place;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_cache::purge::epochs::RequiredEpoch;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::not_stored::NotStoredReason;
use meridian_edge_semantics::decide::{Forward, Fwd};
use meridian_edge_semantics::storable::NotStorable;
use parking_lot::Mutex;

use crate::collapse::flight::WaiterGuard;
use crate::collapse::inline_fetch::InlineFetch;
use crate::collapse::shared_fetch::{LookupResult, SharedFetch, join_or_lead};
use crate::collapse::{CollapseRole, JoinFilter, LeaderGuard};
use crate::downstream::body::Body;
use crate::fetch::diagnosis::record_not_stored;
use crate::fetch::task::Fetch;
use crate::fetch::waiting_request::Waiter;
use crate::range::recovery::{may_end_wait, wait_for_response};
use crate::request::pass::forward_request;
use crate::request::unchanged_request::choose_uncached_purpose;
use crate::respond::control_lag_policy::ControlLagPolicy;
use crate::respond::from_store::find_again;
use crate::respond::range_outcome::RangeOutcome;
use crate::state::request_context::RequestContext;
use crate::{fetch, range, respond};

/// Joins or leads a fetch. `may_inline`: see [`InlineFetch`].
pub(super) async fn serve_miss(
    context: &RequestContext,
    key: &CacheKey,
    forward: Forward<CacheObject>,
    may_inline: bool,
) -> Response<Body> {
    let mut fetch = FullFetch { may_inline, ..FullFetch::new(context, key, forward) };
    // Ranges and sliced files have fetches of their own.
    let served = match range::try_serve(context, key, &fetch.forward).await {
        RangeOutcome::Done(response) => Some(*response),
        RangeOutcome::Pass => None,
        RangeOutcome::FetchFull => join_or_lead(&mut fetch).await,
    };
    match served {
        Some(response) => response,
        None => fetch.forward_alone().await,
    }
}

/// Serves a rehearsal from what this edge, the owner, the shield and siblings have cached. It shares no fetch.
pub(super) async fn rehearse_miss(
    context: &RequestContext,
    key: &CacheKey,
    forward: Forward<CacheObject>,
) -> Response<Body> {
    let has_parts = forward.reason == Fwd::Partial
        || forward.stale.as_ref().is_some_and(|old| !old.body().is_complete());
    if has_parts
        && let RangeOutcome::Done(response) = range::try_serve(context, key, &forward).await
    {
        return *response;
    }
    FullFetch::new(context, key, forward).forward_alone().await
}

/// One request's view of a shared fetch of a complete response.
pub(super) struct FullFetch<'a> {
    context: &'a RequestContext,
    key: &'a CacheKey,
    forward: Forward<CacheObject>,
    /// The purges that the response must take into account.
    required: RequiredEpoch,
    lag_policy: ControlLagPolicy,
    /// Whether this request may poll a fetch that it leads.
    may_inline: bool,
    /// Never locked: the mutex only makes it `Sync`.
    inline: Mutex<Option<InlineFetch<'a>>>,
    slices: SliceCheck,
}

/// Whether to check for a sliced file: another request may have cached its head since this one
/// chose a full fetch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SliceCheck {
    NotDue,
    Due,
    Done,
}

impl<'a> FullFetch<'a> {
    pub(super) fn new(
        context: &'a RequestContext,
        key: &'a CacheKey,
        forward: Forward<CacheObject>,
    ) -> Self {
        let RequestContext { core, site, client, .. } = context;
        let required = core.edge.epochs.required_epoch();
        context.watch_stale(key, &forward);
        let lag_policy = ControlLagPolicy::for_request(core, site, client, &forward, core.mono());
        Self {
            context,
            key,
            forward,
            required,
            lag_policy,
            may_inline: false,
            inline: Mutex::default(),
            slices: SliceCheck::NotDue,
        }
    }

    fn waiter(&self, is_leader: bool) -> Waiter<'_> {
        let Self { context, key, forward, required, lag_policy, .. } = self;
        Waiter { context, key, forward, required: *required, is_leader, lag_policy }
    }

    /// Forwards the request for this client alone. Boxed, because thousands of requests wait at a
    /// time, and few need this.
    pub(super) async fn forward_alone(&self) -> Response<Body> {
        let RequestContext { core, client, .. } = self.context;
        // Traffic reports show why a GET that could have filled the cache did not.
        if client.method == Method::GET && (self.forward.store || self.forward.stale.is_some()) {
            let reason = if client.has_http_auth() {
                NotStoredReason(NotStorable::Authorization.token())
            } else if let Some(reason) = self.context.identity().find_rejection()
                && self.forward.is_for_others()
            {
                NotStoredReason(reason.token())
            } else if client.headers.contains_key(header::RANGE) {
                NotStoredReason(NotStorable::Partial.token())
            } else if let Some(last) = core.edge.not_stored.last(self.key) {
                last.reason
            } else {
                NotStoredReason::NOT_SHARED
            };
            record_not_stored(self.context, reason);
        }
        let body = RequestBody::Empty;
        let reason = self.forward.reason;
        let waiter = self.waiter(true);
        let purpose = choose_uncached_purpose(self.context, &body);
        Box::pin(forward_request(self.context, body, purpose, reason, Some(&waiter))).await
    }
}

impl SharedFetch for FullFetch<'_> {
    type Output = Response<Body>;

    async fn lookup(&mut self) -> LookupResult<Response<Body>> {
        if self.slices == SliceCheck::Due && range::is_sliced(self.context, self.key) {
            self.slices = SliceCheck::Done;
            let forward = Forward { reason: Fwd::Partial, ..self.forward.clone() };
            let outcome = Box::pin(range::try_serve(self.context, self.key, &forward)).await;
            if let RangeOutcome::Done(response) = outcome {
                return LookupResult::Hit(*response);
            }
        }
        LookupResult::Miss
    }

    fn join(&self, filter: JoinFilter<'_>) -> Option<CollapseRole> {
        // Waiting for the fetch of another client would be in vain.
        let role = if self.forward.is_for_others() {
            CollapseRole::Uncollapsed(self.context.lead_alone(self.key))
        } else {
            self.context.join_fetch(self.key, filter.with_cached(&self.forward), self.required)
        };
        // The response is not shared, so the client's own range or condition may go upstream.
        if matches!(role, CollapseRole::Uncollapsed(_))
            && self.context.client.is_client_specific()
            && !self.context.client.is_revalidating_child()
        {
            return None;
        }
        Some(role)
    }

    fn lookup_again(&mut self) -> LookupResult<Response<Body>> {
        let found = find_again(self.context, self.key, &mut self.forward);
        // Serving slices has to wait, which only `lookup` can.
        if matches!(found, LookupResult::Miss)
            && self.forward.reason == Fwd::Partial
            && self.slices != SliceCheck::Done
            && range::is_sliced(self.context, self.key)
        {
            self.slices = SliceCheck::Due;
            return LookupResult::Outdated;
        }
        found
    }

    fn start(&mut self, leader: LeaderGuard) {
        let context = self.context.clone();
        let key = self.key.clone();
        let mut forward = self.forward.clone();
        // A 304 would confirm parts that do not answer this request.
        forward.validate.take_if(|stored| {
            matches!(stored.body(), StoredBody::Parts(_))
                && !respond::can_satisfy(&context.view(), stored)
        });
        let task = Fetch { context, key, forward, leader };
        let core = &self.context.core;
        let fetch = pin_in_place(|| fetch::run(task));
        // A client with a fallback also waits for timers and the first bytes of the body, so its
        // fetch cannot run inline.
        if self.may_inline && !may_end_wait(&self.waiter(true)) {
            *self.inline.get_mut() = Some(InlineFetch::new(fetch, &core.tasks));
        } else {
            drop(core.tasks.spawn(fetch));
        }
    }

    async fn wait_for_response(
        &mut self,
        guard: WaiterGuard,
        is_leader: bool,
    ) -> Option<Response<Body>> {
        // While the edge may be missing purges, an old fetch is as suspect as an old response.
        if !is_leader && !self.lag_policy.allows(guard.started_at(), self.context.core.mono()) {
            return None;
        }
        // The fetch may find a large file, and cache it in slices.
        if self.slices == SliceCheck::NotDue {
            self.slices = SliceCheck::Due;
        }
        let inline = self.inline.get_mut().take();
        wait_for_response(&self.waiter(is_leader), &guard, inline).await
    }
}
