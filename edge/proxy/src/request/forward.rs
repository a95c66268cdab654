//! Serves a cache miss: with a shared fetch, or with a request for this client alone.

use std::pin::pin;

use http::{Method, Response, StatusCode, header};
use meridian_control_node::boxed::pin_in_place;
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_cache::purge::epochs::RequiredEpoch;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::not_stored::NotStoredReason;
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::decide::{Forward, Fwd};
use meridian_edge_semantics::fallback::FallbackCause;
use meridian_edge_semantics::storable::NotStorable;
use parking_lot::Mutex;

use crate::collapse::flight::{Hop, WaiterGuard};
use crate::collapse::inline_fetch::InlineFetch;
use crate::collapse::shared_fetch::{LookupResult, SharedFetch, join_or_lead};
use crate::collapse::{CollapseRole, LeaderGuard};
use crate::downstream::body::Body;
use crate::fetch::diagnosis::record_not_stored;
use crate::fetch::fallback::{find_fallback, has_stale_fallback};
use crate::fetch::request_head::Purpose;
use crate::fetch::resume::send_upstream;
use crate::fetch::send_options::SendOptions;
use crate::fetch::task::{Fetch, remember_passed_error};
use crate::fetch::waiting_request::Waiter;
use crate::range::slices::serve_fetched;
use crate::request::side_effects::{self, SendSnapshot};
use crate::request::unchanged_request::{
    choose_uncached_purpose, must_pass_unchanged, record_shareability,
};
use crate::respond::control_lag_policy::{ControlLagPolicy, FailClosed};
use crate::respond::from_store::find_again;
use crate::respond::range_outcome::RangeOutcome;
use crate::site::Site;
use crate::site::rules::RuleSet;
use crate::state::Core;
use crate::state::request_context::RequestContext;
use crate::traffic::outcome::Outcome;
use crate::{fetch, range, respond};

/// The 413 for a request body that exceeds the limit of these rules.
pub(super) fn reject_too_large(
    core: &Core,
    site: &Site,
    method: &Method,
    matched: RuleSet,
) -> Response<Body> {
    let (limit, key) = site.find_body_size(matched, core.edge.settings().accept.body_size.get());
    let detail = format!("the request body is larger than {key} ({limit} bytes)");
    core.edge.log_limit(key, Some(site), &detail);
    let error = "http_request_error";
    let status = StatusCode::PAYLOAD_TOO_LARGE;
    respond::proxy_error(&core.edge.name, error, method, status, "too_large", &detail)
}

/// Forwards the request of one client. `stale`: the same request, if it has a cache key, so that a
/// cached response may replace a failed or slow one.
pub(super) async fn forward_request(
    context: &RequestContext,
    body: RequestBody,
    purpose: Purpose<'_>,
    reason: Fwd,
    stale: Option<&Waiter<'_>>,
) -> Response<Body> {
    let RequestContext { core, site, client, .. } = context;
    let by_rule = reason == Fwd::Bypass && site.rules.bypasses(client.matched);
    let bypassing_edge = client.child.as_ref().filter(|child| child.is_out_of_step());
    let fail_closed = FailClosed::for_request(core, site, client, reason);
    let fallback = stale.filter(|waiter| has_stale_fallback(context, waiter.key, waiter.forward));
    let lag = fallback.and_then(|waiter| waiter.lag_policy.detail());
    let shield_detail = bypassing_edge
        .map(|child| if child.has_other_version { "rollout" } else { "purges-behind" });
    let detail = by_rule.then_some("rule").or(shield_detail).or(fail_closed.detail()).or(lag);
    let status = site.cache_status(&core.edge.name, None);
    let mut status = CacheStatus { fwd: Some(reason), detail, ..status };
    let snapshot = SendSnapshot::take(context, stale.map(|waiter| waiter.key));
    let mut options = SendOptions::for_client(client, fallback.is_some());
    let hop = stale.map(|waiter| context.choose_hop(waiter.key));
    if let Some(Hop::ToOwner(owner)) = &hop {
        options.owner = Some(owner);
    }
    let mut sending = pin!(send_upstream(context, body, purpose, options));
    let reply = match fallback {
        None => sending.await,
        Some(waiter) => match waiter.wait_or_serve_stale(sending.as_mut()).await {
            Ok(reply) => reply,
            Err(response) => return response,
        },
    };
    if let (Some(waiter), Ok(reply)) = (stale, &reply) {
        remember_passed_error(context, waiter.key, reply);
        if client.method == Method::GET
            && !core.is_rehearsal()
            && must_pass_unchanged(context, waiter.key, waiter.forward)
        {
            record_shareability(
                context,
                waiter.key,
                reply.response.status(),
                reply.response.headers(),
            );
        }
    }
    let stale_response = stale.and_then(|waiter| match &reply {
        Ok(reply) => waiter.stale_for_status(reply.response.status()),
        Err(error) => waiter.stale_for_error(error),
    });
    if let Some(response) = stale_response {
        return response;
    }
    let mut response = match reply {
        Ok(reply) => {
            status.fwd_status = Some(reply.response.status());
            let cacheable = side_effects::apply(context, snapshot, &reply).await;
            match cacheable {
                None => {
                    let response = fetch::prepare_uncached(site, client, reply.response);
                    respond::from_upstream(site, client, response, &status)
                }
                Some(cacheable) => {
                    Box::pin(side_effects::serve_and_store(core, client, cacheable, reply, status))
                        .await
                }
            }
        }
        Err(FetchError::RequestTooLarge { .. }) => {
            reject_too_large(core, site, &client.method, client.matched)
        }
        Err(error) => fail_closed
            .build_error(core, site, client, &error, &status)
            .unwrap_or_else(|| respond::upstream_error(&core.edge.name, client, &error, &status)),
    };
    context.rewrite_links(&mut response);
    context.count_response(Outcome::Forwarded(reason), response)
}

/// Joins or leads a fetch. `may_inline`: see [`InlineFetch`].
pub(super) async fn serve_miss(
    context: &RequestContext,
    key: &CacheKey,
    forward: Forward<CacheObject>,
    may_inline: bool,
) -> Response<Body> {
    let mut fetch = FullFetch { may_inline, ..FullFetch::new(context, key, forward) };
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

/// Serves a rehearsal from what this edge, the owner and the shield have cached. It shares no fetch.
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
        if client.method == Method::GET && (self.forward.store || self.forward.stale.is_some()) {
            let last = || core.edge.not_stored.last(self.key).map(|entry| entry.reason);
            let reason = if client.has_credentials() {
                NotStoredReason(NotStorable::Authorization.token())
            } else if client.headers.contains_key(header::RANGE) {
                NotStoredReason(NotStorable::Partial.token())
            } else {
                last().unwrap_or(NotStoredReason::NOT_SHARED)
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

    fn join(&self, tried: &[u64]) -> Option<CollapseRole> {
        let role = self.context.join_fetch(self.key, tried, self.required);
        // The response is not shared, so the client's own range or condition may go upstream.
        let is_for_client = matches!(role, CollapseRole::Uncollapsed(_))
            && self.context.client.is_client_specific()
            && !self.context.client.is_revalidating_child();
        (!is_for_client).then_some(role)
    }

    fn lookup_again(&mut self) -> LookupResult<Response<Body>> {
        let found = find_again(self.context, self.key, &mut self.forward);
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
        let RequestContext { core, site, .. } = self.context;
        let fetch = pin_in_place(|| fetch::run(task));
        // A client with a stale fallback also waits for the first bytes of the body, so its fetch
        // cannot run inline.
        let may_serve_stale = site.resilience.serve_stale_after.is_some()
            && find_fallback(self.context, self.key, &self.forward, FallbackCause::Slow).is_some();
        if self.may_inline && !may_serve_stale {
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
        if !is_leader && !self.lag_policy.allows(guard.started_at(), self.context.core.mono()) {
            return None;
        }
        let response = match self.inline.get_mut().take() {
            Some(inline) => self.waiter(is_leader).run_inline(&guard, inline).await,
            None => self.waiter(is_leader).wait_for_response(&guard).await,
        };
        if response.is_some() {
            return response;
        }
        if self.slices == SliceCheck::NotDue {
            self.slices = SliceCheck::Due;
        }
        Box::pin(serve_fetched(&self.waiter(is_leader), &guard)).await
    }
}
