//! Answers a request that the cache cannot: by a fetch that clients share, or by one for this client alone.

use std::pin::pin;

use http::{Method, Response, StatusCode, header};
use meridian_control_node::boxed::pin_in_place;
use meridian_edge_rules::cache_status::CacheStatus;
use meridian_edge_rules::decide::{Forward, Fwd};
use meridian_edge_rules::fallback::Failure;
use meridian_edge_rules::invalidate::invalidates;
use meridian_edge_rules::storable::NotStorable;
use parking_lot::Mutex;

use crate::collapse::flight::WaiterGuard;
use crate::collapse::own_fetch::OwnFetch;
use crate::collapse::shared_fetch::{Found, SharedFetch, join_or_lead};
use crate::collapse::{Lead, Role};
use crate::downstream::body::Body;
use crate::error::FetchError;
use crate::fetch;
use crate::fetch::diagnosis::note_not_stored;
use crate::fetch::fallback::{find_fallback, is_covered};
use crate::fetch::priority::Priority;
use crate::fetch::request_head::Purpose;
use crate::fetch::resume::send_upstream;
use crate::fetch::task::{Fetch, remember_passed_error};
use crate::fetch::waiting_request::Waiter;
use crate::http::request_body::RequestBody;
use crate::purge::epochs::Demand;
use crate::range;
use crate::range::slices::serve_fetched;
use crate::request::side_effects::{self, Before};
use crate::respond;
use crate::respond::control_lag_policy::{Closed, ControlLagPolicy};
use crate::respond::from_store::find_again;
use crate::respond::range_outcome::RangeOutcome;
use crate::site::Site;
use crate::site::outcome::Outcome;
use crate::site::rules::Matched;
use crate::state::Core;
use crate::state::request_context::RequestContext;
use crate::store::Stored;
use crate::store::key::CacheKey;
use crate::store::not_stored::Reason;

/// The request body exceeds the limit for requests that match these rules.
pub(super) fn too_large(
    core: &Core,
    site: &Site,
    method: &Method,
    matched: Matched,
) -> Response<Body> {
    let (limit, key) = site.find_body_size(matched, core.edge.settings().accept.body_size.get());
    let detail = format!("the request body is larger than {key} ({limit} bytes)");
    core.edge.log_limit(key, Some(site), &detail);
    let (error, status) = ("http_request_error", StatusCode::PAYLOAD_TOO_LARGE);
    respond::own_error(&core.edge.name, error, method, status, "too_large", &detail)
}

/// Asks upstream for one client. `stale`: the same request, if it has a cache key, so that a cached
/// response may replace a failed or late one.
pub(super) async fn forward_to(
    context: &RequestContext,
    body: RequestBody,
    purpose: Purpose<'_>,
    why: Fwd,
    stale: Option<&Waiter<'_>>,
) -> Response<Body> {
    let RequestContext { core, site, client, .. } = context;
    let by_rule = why == Fwd::Bypass && site.rules.bypasses(client.matched);
    let passing = client.child.as_ref().filter(|child| child.passes);
    let closed = Closed::of(core, site, client, why);
    let covered = stale.filter(|waiter| is_covered(context, waiter.key, waiter.forward));
    let lag = covered.and_then(|waiter| waiter.lag_policy.detail());
    let behind =
        passing.map(|child| if child.has_other_site { "rollout" } else { "purges-behind" });
    let detail = by_rule.then_some("rule").or(behind).or(closed.detail()).or(lag);
    let status = site.cache_status(&core.edge.name, None);
    let mut status = CacheStatus { fwd: Some(why), detail, ..status };
    let before = Before::of(context, stale.map(|waiter| waiter.key));
    let priority = Priority::of_client(client, covered.is_some());
    let mut sending = pin!(send_upstream(context, body, purpose, priority));
    let answered = match covered {
        None => sending.await,
        Some(waiter) => match waiter.patient(sending.as_mut()).await {
            Ok(answered) => answered,
            Err(response) => return response,
        },
    };
    if let (Some(waiter), Ok(answered)) = (stale, &answered) {
        remember_passed_error(context, waiter.key, answered);
    }
    let instead = stale.and_then(|waiter| match &answered {
        Ok(answered) => waiter.instead_of_answer(answered.response.status()),
        Err(error) => waiter.instead_of(error),
    });
    if let Some(response) = instead {
        return response;
    }
    let mut response = match answered {
        Ok(answered) => {
            status.fwd_status = Some(answered.response.status());
            let keep = side_effects::apply(context, before, &answered);
            if invalidates(&client.method, answered.response.status()) {
                core.edge.journal.keep_own().await;
            }
            match keep {
                None => {
                    let (matched, response) = (client.matched, answered.response);
                    let response =
                        fetch::for_client(site, matched, client.child.as_deref(), response);
                    respond::from_upstream(site, client, response, &status)
                }
                Some(keep) => {
                    Box::pin(side_effects::serve_and_store(core, client, keep, answered, status))
                        .await
                }
            }
        }
        Err(FetchError::RequestTooLarge { .. }) => {
            too_large(core, site, &client.method, client.matched)
        }
        Err(error) => closed
            .refused(core, site, client, &error, &status)
            .unwrap_or_else(|| respond::upstream_error(&core.edge.name, client, &error, &status)),
    };
    context.lead_back(&mut response);
    context.counted(Outcome::Forwarded(why), response)
}

/// Joins or leads a fetch. `may_own`: see [`OwnFetch`].
pub(super) async fn serve_miss(
    context: &RequestContext,
    key: &CacheKey,
    forward: Forward<Stored>,
    may_own: bool,
) -> Response<Body> {
    let mut fetch = WholeFetch { may_own, ..WholeFetch::new(context, key, forward) };
    let answer = match range::try_serve(context, key, &fetch.forward).await {
        RangeOutcome::Done(response) => Some(*response),
        RangeOutcome::Pass => None,
        RangeOutcome::Whole => join_or_lead(&mut fetch).await,
    };
    match answer {
        Some(response) => response,
        None => fetch.pass().await,
    }
}

/// Answers a rehearsal from what this edge and its shield have cached. It shares no fetch.
pub(super) async fn rehearse_miss(
    context: &RequestContext,
    key: &CacheKey,
    forward: Forward<Stored>,
) -> Response<Body> {
    let has_parts = forward.why == Fwd::Partial
        || forward.stale.as_ref().is_some_and(|old| !old.body().is_whole());
    if has_parts
        && let RangeOutcome::Done(response) = range::try_serve(context, key, &forward).await
    {
        return *response;
    }
    WholeFetch::new(context, key, forward).pass().await
}

/// A shared fetch from the view of one request.
pub(super) struct WholeFetch<'a> {
    context: &'a RequestContext,
    key: &'a CacheKey,
    forward: Forward<Stored>,
    /// The purges that the response must take into account.
    demand: Demand,
    lag_policy: ControlLagPolicy,
    /// Whether this request may poll a fetch that it leads.
    may_own: bool,
    /// Never locked: the mutex only makes it `Sync`.
    own: Mutex<Option<OwnFetch<'a>>>,
    slices: SliceCheck,
}

/// Another request may have stored the head of a sliced file since this one chose a whole fetch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SliceCheck {
    NotDue,
    Due,
    Done,
}

impl<'a> WholeFetch<'a> {
    pub(super) fn new(
        context: &'a RequestContext,
        key: &'a CacheKey,
        forward: Forward<Stored>,
    ) -> Self {
        let RequestContext { core, site, client, .. } = context;
        let demand = core.edge.epochs.demand();
        context.watch_stale(key, &forward);
        let lag_policy = ControlLagPolicy::of(core, site, client, &forward, core.mono());
        Self {
            context,
            key,
            forward,
            demand,
            lag_policy,
            may_own: false,
            own: Mutex::default(),
            slices: SliceCheck::NotDue,
        }
    }

    fn waiter(&self, leads: bool) -> Waiter<'_> {
        let Self { context, key, forward, demand, lag_policy, .. } = self;
        Waiter { context, key, forward, demand: *demand, leads, lag_policy }
    }

    /// Asks upstream for this client alone. Boxed, because thousands of requests wait at a time,
    /// and few need this.
    pub(super) async fn pass(&self) -> Response<Body> {
        let RequestContext { core, client, .. } = self.context;
        if client.method == Method::GET && (self.forward.store || self.forward.stale.is_some()) {
            let last = || core.edge.not_stored.last(self.key).map(|refusal| refusal.why);
            let why = if client.has_credentials() {
                Reason(NotStorable::Authorization.token())
            } else if client.headers.contains_key(header::RANGE) {
                Reason(NotStorable::Partial.token())
            } else {
                last().unwrap_or(Reason::NOT_SHARED)
            };
            note_not_stored(self.context, why);
        }
        let (body, why, waiter) = (RequestBody::Empty, self.forward.why, self.waiter(true));
        Box::pin(forward_to(self.context, body, Purpose::Pass, why, Some(&waiter))).await
    }
}

impl SharedFetch for WholeFetch<'_> {
    type Answer = Response<Body>;

    async fn look(&mut self) -> Found<Response<Body>> {
        if self.slices == SliceCheck::Due && range::is_sliced(self.context, self.key) {
            self.slices = SliceCheck::Done;
            let forward = Forward { why: Fwd::Partial, ..self.forward.clone() };
            let outcome = Box::pin(range::try_serve(self.context, self.key, &forward)).await;
            if let RangeOutcome::Done(response) = outcome {
                return Found::Answer(*response);
            }
        }
        Found::Nothing
    }

    fn join(&self, tried: &[u64]) -> Option<Role> {
        let role = self.context.join_fetch(self.key, tried, self.demand);
        // The response is not shared, so the client's own range or condition may go upstream.
        let is_for_client = matches!(role, Role::Apart(_)) && self.context.client.is_particular();
        (!is_for_client).then_some(role)
    }

    fn look_again(&mut self) -> Found<Response<Body>> {
        let found = find_again(self.context, self.key, &mut self.forward);
        if matches!(found, Found::Nothing)
            && self.forward.why == Fwd::Partial
            && self.slices != SliceCheck::Done
            && range::is_sliced(self.context, self.key)
        {
            self.slices = SliceCheck::Due;
            return Found::Outdated;
        }
        found
    }

    fn start(&mut self, lead: Lead) {
        let (context, key) = (self.context.clone(), self.key.clone());
        let task = Fetch { context, key, forward: self.forward.clone(), lead };
        let RequestContext { core, site, .. } = self.context;
        let fetch = pin_in_place(|| fetch::run(task));
        // A client with a stale alternative also waits for the first bytes of the body.
        let may_serve_stale = site.resilience.serve_stale_after.is_some()
            && find_fallback(self.context, self.key, &self.forward, Failure::Slow).is_some();
        if self.may_own && !may_serve_stale {
            *self.own.get_mut() = Some(OwnFetch::new(fetch, &core.tasks));
        } else {
            drop(core.tasks.spawn(fetch));
        }
    }

    async fn take(&mut self, guard: WaiterGuard, leads: bool) -> Option<Response<Body>> {
        if !leads && !self.lag_policy.allows(guard.began(), self.context.core.mono()) {
            return None;
        }
        let response = match self.own.get_mut().take() {
            Some(own) => self.waiter(leads).take_own(&guard, own).await,
            None => self.waiter(leads).take(&guard).await,
        };
        if response.is_some() {
            return response;
        }
        if self.slices == SliceCheck::NotDue {
            self.slices = SliceCheck::Due;
        }
        Box::pin(serve_fetched(&self.waiter(leads), &guard)).await
    }
}
