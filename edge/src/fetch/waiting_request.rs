//! A request that waits for a flight, and its result: the shared response, a stored one instead of
//! an error, or nothing.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{Response, StatusCode, header};
use meridian_edge_rules::cache_status::CacheStatus;
use meridian_edge_rules::decide::Forward;
use meridian_edge_rules::fallback::Failure;
use meridian_edge_rules::time::Now;
use meridian_edge_rules::validate::has_range_condition;
use tokio::time::{timeout, timeout_at};

use crate::collapse::flight::{FetchResult, Flight, Partial, WaiterGuard};
use crate::collapse::own_fetch::OwnFetch;
use crate::downstream::body::Body;
use crate::error::FetchError;
use crate::fetch;
use crate::fetch::fallback::find_fallback;
use crate::fetch::last_resort;
use crate::functions::cache_sources::STALE;
use crate::purge::epochs::{Demand, Tags};
use crate::respond;
use crate::respond::control_lag_policy::ControlLagPolicy;
use crate::respond::from_store::stored_meanwhile;
use crate::respond::shield_headers;
use crate::site::fallback::Fallback;
use crate::site::outcome::Outcome;
use crate::state::request_context::RequestContext;
use crate::store::Stored;
use crate::store::key::CacheKey;
use crate::store::not_stored::Reason;
use crate::upstream::stale_patience::Silent;

/// The reason for a stale response: the origin takes too long.
const SLOW: &str = "slow-upstream";
/// The reason for a stale response: the origin is not available.
const BREAKER_OPEN: &str = "breaker-open";

/// The response started but was incomplete.
const BROKE_OFF: &str = "http_response_incomplete";

/// A response replaces a stale one only after this much of its body has arrived, or all of it: an
/// origin that sends its head at once and then hardly anything is slow, too. A distant origin sends
/// this much together with the head (RFC 6928: initially ten segments).
const ENOUGH: u64 = 8 << 10;

/// Additional time for a fetch that ends with its client's deadline to report the reason.
const GRACE: Duration = Duration::from_millis(100);

/// The result of `flight`, after enough of the body has arrived; `None`: the body failed before
/// that.
async fn wait_for_first_bytes(flight: &Flight) -> Option<FetchResult> {
    let result = flight.landed().await;
    match &result {
        FetchResult::Shared(partial) if !partial.flow.grown(ENOUGH).await => None,
        _ => Some(result),
    }
}

/// A request that waits for a flight, as its leader or as a follower.
pub(crate) struct Waiter<'a> {
    pub(crate) context: &'a RequestContext,
    pub(crate) key: &'a CacheKey,
    pub(crate) forward: &'a Forward<Stored>,
    pub(crate) demand: Demand,
    pub(crate) leads: bool,
    /// The restrictions while purges may be missing.
    pub(crate) lag_policy: &'a ControlLagPolicy,
}

impl Waiter<'_> {
    /// Waits for the fetch and takes its response. `None`: the response is not for this request.
    pub(crate) async fn take(&self, guard: &WaiterGuard) -> Option<Response<Body>> {
        let result = match self.landed(guard).await {
            Ok(result) => result,
            Err(response) => return Some(response),
        };
        if matches!(result, FetchResult::Stored | FetchResult::Cancelled)
            && let Ok(response) = stored_meanwhile(self.context, self.key)
        {
            return Some(response);
        }
        self.land(guard, result)
    }

    /// The same for a leader that polls its `own` fetch.
    pub(crate) async fn take_own(
        &self,
        guard: &WaiterGuard,
        own: OwnFetch<'_>,
    ) -> Option<Response<Body>> {
        let landing = own.run_until_landed(guard);
        let has_limit = ends_in_time(self.context, guard.began());
        let landed =
            if has_limit { Ok(landing.await) } else { in_time(self.context, landing).await };
        match landed {
            Ok(result) => self.land(guard, result),
            Err(error) => self.land(guard, FetchResult::Failed(Arc::new(error))),
        }
    }

    /// The result of `flight`. If the client's patience ends first, returns a stale response
    /// instead of a slow one, or a timeout. The fetch continues.
    pub(crate) async fn landed(&self, flight: &Flight) -> Result<FetchResult, Response<Body>> {
        let has_stale = || self.find_fallback(Failure::Slow).is_some();
        if let Some(patience) =
            self.context.site.resilience.serve_stale_after.filter(|_| has_stale())
        {
            let result =
                self.patiently(patience, flight.began(), wait_for_first_bytes(flight)).await;
            let why = match result {
                Some(Some(result)) => return Ok(result),
                Some(None) => BROKE_OFF,
                None => SLOW,
            };
            if let Some(stale) = self.serve_fallback(Failure::Slow, None, Some(why)) {
                return Err(stale);
            }
        }
        self.in_time(flight.landed())
            .await
            .map_err(|error| self.instead_of(&error).unwrap_or_else(|| self.failed(&error)))
    }

    /// The result of `waiting`, unless it takes longer than a client with a stale alternative waits
    /// for origins that were asked at `since`.
    pub(crate) async fn patiently<T>(
        &self,
        patience: Duration,
        since: Instant,
        waiting: impl Future<Output = T>,
    ) -> Option<T> {
        let silent = Silent(self.context.site.origins_for(self.context.client.matched));
        let mut waiting = pin!(waiting);
        let left = |limit: Duration| {
            limit.saturating_sub(self.context.core.mono().saturating_duration_since(since))
        };
        if let Ok(done) = timeout(left(silent.patience(patience)), waiting.as_mut()).await {
            return Some(done);
        }
        if !silent.lasts(since)
            && let Ok(done) = timeout(left(patience), waiting).await
        {
            return Some(done);
        }
        silent.begins(since);
        None
    }

    /// The result of `waiting` within the client's deadline.
    ///
    /// # Errors
    /// If the deadline passes.
    pub(crate) async fn in_time<T>(
        &self,
        waiting: impl Future<Output = T>,
    ) -> Result<T, FetchError> {
        in_time(self.context, waiting).await
    }

    /// The result of `asking`, or a stale response if that may replace a slow one.
    pub(crate) async fn patient<T>(
        &self,
        asking: impl Future<Output = T>,
    ) -> Result<T, Response<Body>> {
        let mut asking = pin!(asking);
        if let Some(patience) = self.context.site.resilience.serve_stale_after {
            let since = self.context.core.mono();
            if let Some(answered) = self.patiently(patience, since, asking.as_mut()).await {
                return Ok(answered);
            }
            if let Some(stale) = self.serve_fallback(Failure::Slow, None, Some(SLOW)) {
                return Err(stale);
            }
        }
        Ok(asking.await)
    }

    /// The stale response that may replace an error.
    pub(crate) fn instead_of(&self, error: &FetchError) -> Option<Response<Body>> {
        let is_open = matches!(*error, FetchError::DestinationUnavailable { .. });
        let detail = if is_open { BREAKER_OPEN } else { error.token() };
        self.serve_fallback(Failure::Disconnected, None, Some(detail))
    }

    /// The stale response that may replace a response with this status.
    pub(crate) fn instead_of_answer(&self, status: StatusCode) -> Option<Response<Body>> {
        if !status.is_server_error() {
            return None;
        }
        self.serve_fallback(Failure::ServerError, Some(status), None)
    }

    /// The response for this request; `None` if the result is not for it.
    pub(crate) fn land(&self, flight: &Flight, result: FetchResult) -> Option<Response<Body>> {
        let mut response = match result {
            FetchResult::Complete(stored) => self.serve_complete(flight, &stored),
            FetchResult::Shared(partial) => self.serve_arriving(flight, &partial),
            FetchResult::Validated(stored)
                if flight.answers(
                    &stored.head().vary,
                    &self.context.client.headers,
                    self.forward,
                ) =>
            {
                self.serve_validated(flight, &stored, true)
            }
            FetchResult::ValidatedForLeader(stored) if self.leads => {
                self.serve_validated(flight, &stored, false)
            }
            FetchResult::Validated(_)
            | FetchResult::ValidatedForLeader(_)
            | FetchResult::Stored
            | FetchResult::Cancelled
            | FetchResult::Sliced { .. } => None,
            FetchResult::Private => return self.own(flight),
            FetchResult::Refused { upstream, status } => {
                return self.instead_of_answer(status).or_else(|| self.own(flight)).or_else(|| {
                    let upstream = upstream.to_string();
                    Some(self.failed(&FetchError::SharedFailure { upstream, status }))
                });
            }
            FetchResult::Failed(error) => {
                return self.instead_of(&error).or_else(|| Some(self.failed(&error)));
            }
        }?;
        if self.leads {
            flight.add_personal_headers(response.headers_mut());
        }
        Some(response)
    }

    fn serve_validated(
        &self,
        flight: &Flight,
        stored: &Stored,
        is_stored: bool,
    ) -> Option<Response<Body>> {
        if !respond::suffices(&self.context.view(), stored)
            || !self.may_share(flight, stored.mark().tags())
        {
            return None;
        }
        let now = self.context.core.now();
        let status = CacheStatus {
            fwd_status: Some(StatusCode::NOT_MODIFIED),
            ttl: is_stored.then(|| stored.head().ttl(now)),
            stored: is_stored, // also for followers: they got this response
            detail: flight.not_stored.get().map(|why| why.0).or(self.lag_policy.detail()),
            ..self.status()
        };
        Some(self.counted(self.reused(stored, now, &status)))
    }

    fn serve_arriving(&self, flight: &Flight, partial: &Partial) -> Option<Response<Body>> {
        if !flight.answers(&partial.head.vary, &self.context.client.headers, self.forward)
            || !self.may_share(flight, &partial.tags)
        {
            return None;
        }
        let reader = partial.flow.read()?;
        if let Some(shadow) = &self.context.client.shadow {
            shadow.set_shared(&partial.head, &partial.surrogate);
        }
        let now = self.context.core.now();
        let status = CacheStatus {
            fwd_status: Some(match partial.part {
                Some(_) => StatusCode::PARTIAL_CONTENT,
                None => partial.head.status,
            }),
            ttl: Some(partial.head.ttl(now)),
            stored: true, // also for followers: they got this response
            ..self.status()
        };
        let age = partial.head.current_age(now);
        let (request, client) = (self.context.view(), &*self.context.client);
        let lines = partial.lines.as_ref().filter(|_| !partial.has_forms);
        let head =
            lines.map(|lines| respond::write_head(client, &partial.head, lines, 0, age, &status));
        let mut response = match head.flatten() {
            Some(head) => Response::new(Body::arriving(reader, partial.length, None).behind(head)),
            None => respond::from_partial(&request, partial, reader, age, &status),
        };
        if let Some(child) = &client.child {
            shield_headers::of_fetched(child, &partial.head, &partial.surrogate, &mut response);
        }
        Some(self.counted(response))
    }

    fn serve_complete(&self, flight: &Flight, stored: &Stored) -> Option<Response<Body>> {
        let RequestContext { core, client, .. } = self.context;
        let head = stored.head();
        if !flight.answers(&head.vary, &client.headers, self.forward)
            || !self.may_share(flight, stored.mark().tags())
        {
            return None;
        }
        if let Some(shadow) = &client.shadow {
            shadow.set_stored(stored);
        }
        let age = head.current_age(core.now());
        let ttl = Some(head.ttl_at(age));
        let status =
            CacheStatus { fwd_status: Some(head.status), ttl, stored: true, ..self.status() };
        let mut response = respond::from_complete(client, stored, age, &status);
        if let Some(child) = &client.child {
            shield_headers::of_fetched(child, head, &stored.surrogate(), &mut response);
        }
        Some(self.counted(response))
    }

    /// Whether the fetch started after every matching purge that was applied before this request
    /// arrived, and after every withdrawal. The tags of the response are known now.
    pub(crate) fn may_share(&self, flight: &Flight, tags: &Tags) -> bool {
        let epochs = &self.context.core.edge.epochs;
        let place = || self.key.resource();
        if let Some(sources) = self.context.client.cache_sources() {
            sources.add_tags(tags);
        }
        // A response through a shield may be older than a fetch of this edge. It may still be
        // served if only a soft purge has made it stale.
        let may_follow = || {
            epochs.may_share(self.demand, flight.stamp(), &place(), tags)
                && !flight.ticket().is_void()
        };
        (self.leads || may_follow())
            && (!flight.is_older() || flight.filled() >= epochs.newest(&place(), tags).hard)
    }

    fn status(&self) -> CacheStatus<'_> {
        CacheStatus {
            fwd: Some(self.forward.why),
            collapsed: !self.leads,
            detail: self.lag_policy.detail(),
            ..self.context.site.cache_status(&self.context.core.edge.name, Some(self.key.as_str()))
        }
    }

    fn counted(&self, mut response: Response<Body>) -> Response<Body> {
        self.context.lead_back_shared(&mut response);
        let outcome =
            if self.leads { Outcome::Forwarded(self.forward.why) } else { Outcome::Collapsed };
        self.context.counted(outcome, response)
    }

    /// A response for the leader only, if the leader can use it.
    fn own(&self, flight: &Flight) -> Option<Response<Body>> {
        let response = if self.leads {
            flight.take()?
        } else {
            return None;
        };
        let is_whole = response.status() == StatusCode::OK;
        if is_whole && self.context.client.headers.contains_key(header::RANGE) {
            // The fetch was for the whole response, which turned out not to be shareable. The range
            // for this client needs its own fetch.
            return None;
        }
        let is_of_range = [StatusCode::PARTIAL_CONTENT, StatusCode::RANGE_NOT_SATISFIABLE]
            .contains(&response.status());
        let request = self.context.view();
        if is_of_range && has_range_condition(request.method, request.headers) {
            return None; // the origin has not seen the client's conditions
        }
        let why = flight.not_stored.get().map(|why| why.0);
        let code = Some(response.status());
        let detail = why.or(self.lag_policy.detail());
        let status = CacheStatus { fwd_status: code, detail, ..self.status() };
        let child = self.context.client.child.as_deref();
        let response =
            fetch::for_client(&self.context.site, self.context.client.matched, child, response);
        let RequestContext { site, client, .. } = self.context;
        Some(self.counted(respond::from_upstream(site, client, response, &status)))
    }

    /// The cached response that may replace `failure`, if it has all that the request needs.
    fn find_fallback(&self, failure: Failure) -> Option<Fallback> {
        let fallback = find_fallback(self.context, self.key, self.forward, failure)?;
        respond::suffices(&self.context.view(), fallback.stored()).then_some(fallback)
    }

    fn serve_fallback(
        &self,
        failure: Failure,
        code: Option<StatusCode>,
        detail: Option<&str>,
    ) -> Option<Response<Body>> {
        let fallback = self.find_fallback(failure)?;
        let RequestContext { core, site, client, .. } = self.context;
        let (stored, now) = (fallback.stored(), core.now());
        let ttl = Some(stored.head().ttl(now));
        if let Some(sources) = client.cache_sources() {
            sources.forbid_puts(STALE);
        }
        if fallback.is_last_resort() {
            let (ttl, detail) = (ttl.min(Some(0)), Some(Reason::LAST_RESORT.0));
            let status = CacheStatus { fwd_status: code, ttl, detail, ..self.status() };
            core.count_stale(site);
            return Some(self.counted(last_resort::serve_copy(self.context, stored, &status)));
        }
        if detail == Some(BREAKER_OPEN) {
            // No request was forwarded.
            let status = site.cache_status(&core.edge.name, Some(self.key.as_str()));
            let status = CacheStatus { hit: true, ttl, detail, ..status };
            let mut response = self.reused(stored, now, &status);
            self.context.lead_back_shared(&mut response);
            return Some(core.counted(site, Outcome::HitStale, response));
        }
        let detail = self.lag_policy.detail().or(detail);
        let status = CacheStatus { fwd_status: code, ttl, detail, ..self.status() };
        core.count_stale(site);
        Some(self.counted(self.reused(stored, now, &status)))
    }

    fn reused(&self, stored: &Stored, now: Now, status: &CacheStatus<'_>) -> Response<Body> {
        let (core, age) = (&self.context.core, stored.head().current_age(now));
        let mut response = respond::from_stored(
            core,
            &self.context.site,
            &self.context.view(),
            stored,
            age,
            status,
        );
        let child = self.context.client.child.as_deref();
        shield_headers::of_stored(core, child, self.key.as_str(), stored, &mut response);
        response
    }

    fn failed(&self, error: &FetchError) -> Response<Body> {
        let status = self.status();
        let name = &self.context.core.edge.name;
        self.counted(respond::upstream_error(name, &self.context.client, error, &status))
    }
}

/// Whether a fetch that `began` then reaches its own deadline before that of [`in_time`], whichever upstream it asks.
fn ends_in_time(context: &RequestContext, began: Instant) -> bool {
    let RequestContext { core, site, client, .. } = context;
    let [first, others @ ..] = site.origins_for(client.matched) else { return false };
    others.iter().all(|other| other.limits.total <= first.limits.total)
        && client.child.is_none()
        && core.edge.settings().shields.is_empty()
        && began <= client.since + GRACE
}

/// The result of `waiting` within the client's deadline.
///
/// # Errors
/// If the deadline passes.
pub(crate) async fn in_time<T>(
    context: &RequestContext,
    waiting: impl Future<Output = T>,
) -> Result<T, FetchError> {
    let RequestContext { site, client, .. } = context;
    let Some(origin) = site.origins_for(client.matched).first() else { return Ok(waiting.await) };
    let limit = origin.limits.total.min(site.resilience.total);
    let end = client.since + (limit + GRACE).min(client.time());
    let limit = limit.min(client.time());
    timeout_at(end.into(), waiting).await.map_err(|_elapsed| {
        let upstream = origin.name.clone();
        FetchError::HttpResponseTimeout { upstream, limit }
    })
}
