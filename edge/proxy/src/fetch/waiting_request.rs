//! A request that waits for a shared fetch, and the response that it gets of the result or of a
//! cached one. [`crate::range::recovery`] decides which.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{Response, StatusCode, header};
use meridian_edge_base::error::FetchError;
use meridian_edge_cache::purge::epochs::{RequiredEpoch, Tags};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::not_stored::NotStoredReason;
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::decide::Forward;
use meridian_edge_semantics::fallback::FallbackCause;
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_semantics::time::Now;
use meridian_edge_semantics::validate::has_range_condition;
use tokio::time::timeout_at;

use crate::collapse::flight::{ArrivingResponse, FetchResult, Flight, WaiterGuard};
use crate::collapse::inline_fetch::InlineFetch;
use crate::downstream::body::Body;
use crate::fetch::{self, last_resort};
use crate::respond::control_lag_policy::ControlLagPolicy;
use crate::respond::{self, gzip, negotiate, shield_headers};
use crate::site::fallback::Fallback;
use crate::state::request_context::RequestContext;
use crate::traffic::outcome::Outcome;

/// The reason for a stale response: the origin's circuit breaker is open.
const BREAKER_OPEN: &str = "breaker-open";

/// Added to a client's deadline, so that a fetch with the same deadline has time to report why it
/// failed.
const GRACE: Duration = Duration::from_millis(100);

/// Why a client gets no response from upstream.
#[derive(Clone, Copy)]
pub(crate) struct Failure {
    pub(crate) cause: FallbackCause,
    /// For `Cache-Status`, like the next.
    status: Option<StatusCode>,
    detail: Option<&'static str>,
}

impl Failure {
    /// The origin answers no request.
    pub(crate) const HUNG: Self =
        Self { cause: FallbackCause::Disconnected, status: None, detail: Some("slow-upstream") };

    /// The origin takes too long.
    pub(crate) const SLOW: Self =
        Self { cause: FallbackCause::Slow, status: None, detail: Some("slow-upstream") };
    /// The origin's response started but was incomplete.
    pub(crate) const INCOMPLETE: Self = Self {
        cause: FallbackCause::Incomplete,
        status: None,
        detail: Some("http_response_incomplete"),
    };

    pub(crate) fn from_error(error: &FetchError) -> Self {
        let is_open = matches!(*error, FetchError::DestinationUnavailable { .. });
        let detail = Some(if is_open { BREAKER_OPEN } else { error.token() });
        Self { cause: FallbackCause::Disconnected, status: None, detail }
    }

    pub(crate) const fn from_status(status: StatusCode) -> Self {
        Self { cause: FallbackCause::ServerError, status: Some(status), detail: None }
    }
}

/// A request that waits for an in-flight fetch, as its leader or as a follower.
pub(crate) struct Waiter<'a> {
    pub(crate) context: &'a RequestContext,
    pub(crate) key: &'a CacheKey,
    pub(crate) forward: &'a Forward<CacheObject>,
    pub(crate) required: RequiredEpoch,
    pub(crate) is_leader: bool,
    /// Restrictions that apply while the edge may be missing purges.
    pub(crate) lag_policy: &'a ControlLagPolicy,
}

impl Waiter<'_> {
    /// The result of a fetch that its leader polls inline.
    pub(crate) async fn run_inline(
        &self,
        guard: &WaiterGuard,
        inline: InlineFetch<'_>,
    ) -> FetchResult {
        let running = inline.run_until_result(guard);
        // A fetch that times out first saves this request a timer.
        let has_limit = has_earlier_deadline(self.context, guard.started_at());
        let outcome =
            if has_limit { Ok(running.await) } else { with_deadline(self.context, running).await };
        outcome.unwrap_or_else(|error| FetchResult::Failed(Arc::new(error)))
    }

    /// Whether this request gets the failure of a fetch that was not its own. A guest's error says
    /// nothing about the page of a logged-in user, unless they share a cached one.
    pub(crate) fn may_share_failure(&self, flight: &Flight, result: &FetchResult) -> bool {
        let may_be_personal =
            matches!(result, FetchResult::ServerError { .. }) && !flight.is_anonymous();
        self.is_leader
            || self.forward.find_own_stale().is_some()
            || self.context.is_guest() && !may_be_personal
    }

    /// Builds the response for this request; `None` if `result` cannot serve it.
    pub(crate) fn serve_result(
        &self,
        flight: &Flight,
        result: FetchResult,
    ) -> Option<Response<Body>> {
        let mut response = match result {
            FetchResult::Complete(stored) => self.serve_complete(flight, &stored),
            FetchResult::Shared(arriving) => self.serve_arriving(flight, &arriving),
            FetchResult::Validated(stored)
                if flight.can_serve(
                    &stored.head().vary,
                    &self.context.client.headers,
                    self.forward,
                ) =>
            {
                self.serve_validated(flight, &stored, true)
            }
            FetchResult::ValidatedForLeader(stored) if self.is_leader => {
                self.serve_validated(flight, &stored, false)
            }
            FetchResult::Validated(_)
            | FetchResult::ValidatedForLeader(_)
            | FetchResult::AlreadyCached
            | FetchResult::Cancelled
            | FetchResult::Sliced { .. } => None,
            FetchResult::Private => return self.serve_private(flight),
            FetchResult::ServerError { upstream, status } => {
                // The origin's error page may be personal, so followers get one from the edge.
                if let Some(own) = self.serve_private(flight) {
                    return Some(own);
                }
                let upstream = upstream.to_string();
                return Some(self.serve_error(&FetchError::SharedFailure { upstream, status }));
            }
            FetchResult::Failed(error) => return Some(self.serve_error(&error)),
        }?;
        if self.is_leader {
            flight.add_personal_headers(response.headers_mut());
        }
        Some(response)
    }

    fn serve_validated(
        &self,
        flight: &Flight,
        stored: &CacheObject,
        is_stored: bool,
    ) -> Option<Response<Body>> {
        if !respond::can_satisfy(&self.context.view(), stored)
            || !self.may_share(flight, stored.head(), stored.mark().tags())
        {
            return None;
        }
        let now = self.context.core.now();
        let status = CacheStatus {
            fwd_status: Some(StatusCode::NOT_MODIFIED),
            ttl: is_stored.then(|| stored.head().report_ttl(stored.head().current_age(now))),
            stored: is_stored, // also for followers: they got this response
            detail: flight.not_stored.get().map(|reason| reason.0).or(self.lag_policy.detail()),
            ..self.cache_status()
        };
        let mut response = self.serve_cached(stored, now, &status);
        if !is_stored {
            // The merged head does not show another edge why the 304 was for one client.
            shield_headers::mark_personal(&mut response);
        } else if !self.context.site.is_unconfirmed(stored) {
            // Otherwise the 304 came from a shield that could not confirm it either.
            self.report_source(flight, stored.head(), stored.mark().tags(), &mut response);
        }
        Some(self.finish_response(response))
    }

    fn serve_arriving(
        &self,
        flight: &Flight,
        arriving: &ArrivingResponse,
    ) -> Option<Response<Body>> {
        if !flight.can_serve(&arriving.head.vary, &self.context.client.headers, self.forward)
            || !self.may_share(flight, &arriving.head, &arriving.tags)
        {
            return None;
        }
        let reader = arriving.body.new_reader()?;
        if let Some(shadow) = &self.context.client.shadow {
            shadow.set_shared(&arriving.head, &arriving.surrogate);
        }
        let now = self.context.core.now();
        let status = CacheStatus {
            fwd_status: Some(match arriving.part {
                Some(_) => StatusCode::PARTIAL_CONTENT,
                None => arriving.head.status,
            }),
            ttl: Some(arriving.head.report_ttl(arriving.head.current_age(now))),
            stored: !flight.is_transient(), // also for followers: they got this response
            ..self.cache_status()
        };
        let age = arriving.head.current_age(now);
        let request = self.context.view();
        let client = &*self.context.client;
        // Prepared header lines are cheaper, but describe only the encoding that arrives.
        let head = match &arriving.header_lines {
            Some(lines) if !arriving.has_encodings => {
                respond::write_head(client, &arriving.head, lines, 0, age, &status)
            }
            _ => None,
        };
        let mut response = match head {
            Some(head) => {
                Response::new(Body::arriving(reader, arriving.length, None).with_head(head))
            }
            None => {
                respond::from_arriving(client.recipient(), &request, arriving, reader, age, &status)
            }
        };
        if arriving.has_encodings
            && self.may_gzip(arriving.head.ttl(now))
            && !gzip::must_keep_length(client, &response)
        {
            gzip::compress_cacheable(&self.context.core, &self.context.site, &mut response);
        }
        if let Some(child) = &client.child {
            let ArrivingResponse { head, surrogate, .. } = arriving;
            let core = &self.context.core;
            shield_headers::add_for_fetched(core, child, flight, head, surrogate, &mut response);
        }
        self.report_source(flight, &arriving.head, &arriving.tags, &mut response);
        Some(self.finish_response(response))
    }

    fn serve_complete(&self, flight: &Flight, stored: &CacheObject) -> Option<Response<Body>> {
        let RequestContext { core, client, .. } = self.context;
        let head = stored.head();
        if !flight.can_serve(&head.vary, &client.headers, self.forward)
            || !self.may_share(flight, stored.head(), stored.mark().tags())
        {
            return None;
        }
        if let Some(shadow) = &client.shadow {
            shadow.set_stored(stored);
        }
        let age = head.current_age(core.now());
        let ttl = Some(head.report_ttl(age));
        let status = CacheStatus {
            fwd_status: Some(head.status),
            ttl,
            stored: !flight.is_transient(),
            ..self.cache_status()
        };
        let needs_gzip = stored.encodings().is_some() && self.may_gzip(head.ttl_at(age));
        let mut response = respond::from_complete(client, stored, needs_gzip, age, &status);
        if needs_gzip {
            gzip::compress_cacheable(core, &self.context.site, &mut response);
        }
        if let Some(child) = &client.child {
            let surrogate = stored.surrogate();
            shield_headers::add_for_fetched(core, child, flight, head, &surrogate, &mut response);
        }
        self.report_source(flight, head, stored.mark().tags(), &mut response);
        Some(self.finish_response(response))
    }

    /// Whether this client gets a gzip stream of a compressible miss.
    fn may_gzip(&self, ttl: i64) -> bool {
        let RequestContext { site, client, .. } = self.context;
        if client.child.is_some() || !negotiate::accepts_gzip_stream(site, &self.context.view()) {
            return false; // another edge caches the original, and compresses for its own client
        }
        !gzip::may_reveal_secret(site, self.context.identity(), ttl > 0)
    }

    /// Whether the fetch started after every matching purge that was applied before this request
    /// arrived, and after every withdrawal, and whether the response is for this client. The
    /// head and tags of the response are known now.
    pub(crate) fn may_share<F>(&self, flight: &Flight, head: &StoredHead<F>, tags: &Tags) -> bool {
        let epochs = &self.context.core.edge.epochs;
        let resource = || self.key.resource();
        // The leader arrived before its fetch started, so only a follower can be too late.
        if !self.is_leader {
            let is_purged = !epochs.may_share(self.required, flight.stamp(), &resource(), tags);
            if is_purged || flight.ticket().is_void() {
                return false;
            }
            if head.needs_own_fetch() || !self.context.admits(head) {
                return false;
            }
        }
        // A response from a shield may be older than this edge's fetch. It may still be served if
        // only a soft purge has made it stale.
        if flight.is_older_than_fetch() {
            return flight.fill_stamp() >= epochs.newest(&resource(), tags).hard;
        }
        true
    }

    /// Reports a fetched response to the Cache API, unless a shield had it from before a purge.
    pub(crate) fn report_source<F>(
        &self,
        flight: &Flight,
        head: &StoredHead<F>,
        tags: &Tags,
        response: &mut Response<Body>,
    ) {
        if self.context.client.cache_sources().is_some() && flight.fill_stamp() >= flight.stamp() {
            self.context.report_source(head, tags, response);
        }
    }

    fn cache_status(&self) -> CacheStatus<'_> {
        CacheStatus {
            fwd: Some(self.forward.reason),
            collapsed: !self.is_leader,
            detail: self.lag_policy.detail(),
            ..self.context.site.cache_status(&self.context.core.edge.name, Some(self.key.as_str()))
        }
    }

    fn finish_response(&self, mut response: Response<Body>) -> Response<Body> {
        self.context.rewrite_shared_links(&mut response);
        // `Collapsed` counts as a hit, which a shared failure is not.
        let outcome = if self.is_leader || response.status().is_server_error() {
            Outcome::Forwarded(self.forward.reason)
        } else {
            Outcome::Collapsed
        };
        self.context.count_response(outcome, response)
    }

    /// A response for the leader only, if the leader can use it.
    fn serve_private(&self, flight: &Flight) -> Option<Response<Body>> {
        if !self.is_leader {
            return None;
        }
        let response = flight.take_private_response()?;
        let is_full = response.status() == StatusCode::OK;
        if is_full && self.context.client.headers.contains_key(header::RANGE) {
            // The fetch was for the full response, which turned out not to be shareable. The range
            // for this client needs its own fetch.
            return None;
        }
        let is_range_status = [StatusCode::PARTIAL_CONTENT, StatusCode::RANGE_NOT_SATISFIABLE]
            .contains(&response.status());
        let request = self.context.view();
        if is_range_status && has_range_condition(request.method, request.headers) {
            return None; // the origin has not seen the client's conditions
        }
        let reason = flight.not_stored.get().map(|reason| reason.0);
        let code = Some(response.status());
        let detail = reason.or(self.lag_policy.detail());
        let status = CacheStatus { fwd_status: code, detail, ..self.cache_status() };
        let RequestContext { core, site, client, .. } = self.context;
        let response = fetch::prepare_uncached(site, client, response);
        Some(self.finish_response(respond::from_upstream(core, site, client, response, &status)))
    }

    /// Serves a cached body in place of `failure`.
    pub(crate) fn serve_fallback(&self, fallback: &Fallback, failure: Failure) -> Response<Body> {
        let Failure { status: code, detail, .. } = failure;
        let RequestContext { core, site, client, .. } = self.context;
        let stored = fallback.stored();
        let now = core.now();
        let ttl = Some(stored.head().ttl(now));
        if fallback.is_last_resort() {
            let ttl = ttl.min(Some(0));
            let detail = Some(NotStoredReason::LAST_RESORT.0);
            let status = CacheStatus { fwd_status: code, ttl, detail, ..self.cache_status() };
            let copy = last_resort::serve_copy(self.context, stored, &status);
            return self.finish_fallback(copy);
        }
        let serve = |status: &CacheStatus<'_>| {
            let mut response = self.serve_cached(stored, now, status);
            // A child would keep another encoding as this client's own variant, after the outage too.
            if !stored.head().vary.matches(&client.headers) {
                shield_headers::mark_substitute(&mut response);
            }
            response
        };
        let is_breaker_open = detail == Some(BREAKER_OPEN);
        let lag = site.describe_unconfirmed(stored, now.mono);
        let detail = lag.as_deref().or(detail);
        if is_breaker_open {
            // No request was forwarded.
            let status = site.cache_status(&core.edge.name, Some(self.key.as_str()));
            let status = CacheStatus { hit: true, ttl, detail, ..status };
            let mut response = serve(&status);
            self.context.rewrite_shared_links(&mut response);
            return core.count_response(site, Outcome::HitStale, response);
        }
        let detail = self.lag_policy.detail().or(detail);
        let status = CacheStatus { fwd_status: code, ttl, detail, ..self.cache_status() };
        self.finish_fallback(serve(&status))
    }

    fn finish_fallback(&self, mut response: Response<Body>) -> Response<Body> {
        self.context.rewrite_shared_links(&mut response);
        self.context.count_fallback(self.forward.reason, response)
    }

    fn serve_cached(
        &self,
        stored: &CacheObject,
        now: Now,
        status: &CacheStatus<'_>,
    ) -> Response<Body> {
        let core = &self.context.core;
        let age = stored.head().current_age(now);
        let recipient = self.context.client.recipient();
        let mut response = respond::from_stored(
            core,
            &self.context.site,
            recipient,
            &self.context.view(),
            stored,
            age,
            status,
        );
        let request = &self.context.client.headers;
        let key = self.key.as_str();
        shield_headers::add_for_cached(core, recipient, request, key, stored, &mut response);
        response
    }

    fn serve_error(&self, error: &FetchError) -> Response<Body> {
        let status = self.cache_status();
        let core = &self.context.core;
        self.finish_response(respond::upstream_error(core, &self.context.client, error, &status))
    }
}

/// Whether a fetch that started at `started_at` reaches its own deadline before the client's,
/// whichever upstream it uses.
fn has_earlier_deadline(context: &RequestContext, started_at: Instant) -> bool {
    let RequestContext { core, site, client, .. } = context;
    let [first, others @ ..] = site.origins_for(client.plan.rules()) else { return false };
    others.iter().all(|other| other.limits.total <= first.limits.total)
        && client.child.is_none()
        && core.edge.settings().shields.is_empty()
        && started_at <= client.received_at + GRACE
}

/// The result of `waiting` within the client's deadline.
///
/// # Errors
/// If the deadline passes.
pub(crate) async fn with_deadline<T>(
    context: &RequestContext,
    waiting: impl Future<Output = T>,
) -> Result<T, FetchError> {
    let RequestContext { site, client, .. } = context;
    let first = site.origins_for(client.plan.rules()).first();
    let origins = site.find_fallback_origin(client.plan.rules()).into_iter().chain(first);
    let slowest = origins.max_by_key(|origin| origin.limits.total);
    let Some(origin) = slowest else { return Ok(waiting.await) };
    let limit = origin.limits.total.min(site.resilience.total_timeout);
    let end = client.received_at + (limit + GRACE).min(client.child_timeout());
    let limit = limit.min(client.child_timeout());
    timeout_at(end.into(), waiting).await.map_err(|_elapsed| {
        let upstream = origin.name.clone();
        FetchError::HttpResponseTimeout { upstream, limit }
    })
}
