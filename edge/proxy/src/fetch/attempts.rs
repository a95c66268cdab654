//! Upstream attempts of a request: failover, retries and the deadline, up to the response head.
//!
//! # Invariants
//! - All attempts and waits share one deadline. That of `fallback_origin` has the same start.
//! - As long as another attempt is possible, the client has received nothing.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::response::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, Version, header};
use meridian_control_client::traces::span::Span;
use meridian_control_wire::cursor::Cursor;
use meridian_edge_base::error::{BodyError, FetchError};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::header_kinds::HeaderKinds;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_base::message::unkeyed_input::{is_override, vary_by_origin};
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_cache::store::key::strip_unkeyed;
use meridian_edge_semantics::derived::find_client_tag;
use meridian_edge_semantics::exchange::ExchangeTimes;
use meridian_edge_semantics::hop_by_hop::remove_hop_by_hop;
use meridian_edge_semantics::time::Now;
use meridian_edge_semantics::validate::Validators;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::exchange::{ConnectionLease, ExchangeFailure, send_request};
use meridian_edge_upstream::idempotency::is_repeatable;
use meridian_edge_upstream::request::OriginRequest;
use meridian_edge_upstream::resilience::bulkhead::{BulkheadFull, RequestKind};
use meridian_edge_upstream::resilience::deadline::Deadline;
use meridian_edge_upstream::resilience::guard::UpstreamCall;
use meridian_edge_upstream::resilience::permit::BulkheadPermit;
use meridian_edge_upstream::resilience::retry::{
    AttemptResult, RetryContext, RetryDecision, decide_retry,
};
use meridian_edge_upstream::resilience::slow_call::CallTimer;
use meridian_edge_upstream::s3::fetch::fetch_object;
use meridian_edge_upstream::s3::filter_request_headers;
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::shield_protocol::{ShieldCounters, is_from_shield, remove_internal};
use meridian_edge_upstream::shield_response::ShieldFill;
use meridian_edge_upstream::shields::wait_until_abandoned;
use tokio::select;
use tokio::time::sleep;
use tracing::debug;

use crate::downstream::client_request::ClientRequest;
use crate::downstream::tunnel::{OriginEnd, is_upgrade_to};
use crate::fetch::affinity::offer_cookie;
use crate::fetch::origin_path::{OriginPath, reject_for_bucket};
use crate::fetch::priority::{Priority, Urgency};
use crate::fetch::request_head::{ProxyIdentity, Purpose, build_request_head};
use crate::fetch::upstream_order::{
    UpstreamOrder, explain_empty_order, order_upstreams, pin_key, select_fallback_origin,
};
use crate::fetch::{edge_headers, span};
use crate::site::{Site, evaluate};
use crate::state::request_context::RequestContext;
use crate::state::{Core, owner};

/// A response head with its unread body.
pub(crate) struct UpstreamResponse {
    pub(crate) response: Response<UpstreamBody>,
    pub(crate) upstream: Arc<Upstream>,
}

/// Extension of a response from an unknown proxy: see [`ExchangeTimes::is_age_reliable`].
#[derive(Debug, Clone, Copy)]
struct UncertainAge;

impl UpstreamResponse {
    /// The times of the exchange.
    pub(crate) fn times(&self, sent: Now, received: Now) -> ExchangeTimes {
        let is_age_reliable = self.response.extensions().get::<UncertainAge>().is_none();
        ExchangeTimes { sent, received, is_age_reliable }
    }
}

/// A request and the upstreams that may serve it.
struct Attempts<'a> {
    core: &'a Core,
    site: &'a Site,
    client: &'a ClientRequest,
    withheld: &'a WithheldHeaders,
    purpose: Purpose<'a>,
    priority: Priority<'a>,
    /// Whether latency can be attributed to the upstream: any request body is buffered, so no
    /// attempt waits for the client.
    is_timed: bool,
    /// The shields and origins, in the order in which they are tried.
    order: UpstreamOrder<'a>,
}

/// The next upstream to try, by its index in the order, and the call that its circuit breaker has
/// admitted.
struct NextAttempt {
    index: usize,
    call: UpstreamCall,
    /// When the call was admitted, or when the retry delay ended.
    since: Instant,
}

/// Tries the site's upstreams until one returns a usable response, or no attempt is left.
pub(super) async fn try_upstreams(
    context: &RequestContext,
    body: RequestBody,
    purpose: Purpose<'_>,
    priority: Priority<'_>,
) -> Result<UpstreamResponse, FetchError> {
    let RequestContext { core, site, client, withheld } = context;
    let had_body = body.is_streaming();
    let mut body = buffer_body(core, site, body).await?;
    let is_timed = !body.is_streaming();
    let settings = core.edge.settings.load_full();
    let peers = core.edge.peers.load_full();
    let shields = peers.select_shields(&settings.shields);
    let order = order_upstreams(core, priority.owner, shields, site, client, withheld, purpose);
    *client.owner_outcome.lock() = None; // of an earlier fetch
    let mut attempts =
        Attempts { core, site, client, withheld, purpose, priority, is_timed, order };
    attempts.skip_disagreeing_shields();
    // The time that a client needs to send its body does not count against the origin.
    let since = if had_body { core.mono() } else { priority.since };
    loop {
        let spare_body = attempts.keep_for_fallback(&mut body);
        let reply = attempts.try_in_order(body, since).await?;
        let status = reply.response.status();
        let fallback = select_fallback_origin(site, client, purpose, &reply.upstream, status);
        let Some(fallback) = fallback else { return Ok(reply) };
        // Passing the 404 on instead would withdraw the fallback's cached response.
        body = spare_body.ok_or(FetchError::HttpRequestError {
            reason: "its body is too large to send it to fallback_origin too",
        })?;
        attempts.order = UpstreamOrder::from_elem(fallback, 1);
    }
}

/// Buffers the body if allowed, so that no breaker or permit waits for a slow client.
async fn buffer_body(
    core: &Core,
    site: &Site,
    body: RequestBody,
) -> Result<RequestBody, FetchError> {
    let max = site.origins.iter().map(|upstream| upstream.retry_buffer).max().unwrap_or(0);
    body.buffer(max, &core.edge.body_memory).await.map_err(|error| match error {
        BodyError::TooLarge(limit) => FetchError::RequestTooLarge { limit },
        BodyError::Incomplete
        | BodyError::Stalled(_)
        | BodyError::TooSlow(..)
        | BodyError::ClientGone
        | BodyError::Changed
        | BodyError::Abandoned => {
            FetchError::HttpRequestError { reason: "its body was incomplete" }
        }
    })
}

/// Applies the retry policy. A failed shield is skipped for the next one or the origin, if the
/// request can be repeated or did not reach the shield.
fn choose_next_step(
    upstream: &Upstream,
    retry: &RetryContext,
    result: AttemptResult<'_>,
) -> RetryDecision {
    match result {
        AttemptResult::Failed(error)
            if upstream.is_shield
                && retry.has_others
                && !error.is_client_error()
                && (retry.is_repeatable || error.nothing_was_sent()) =>
        {
            RetryDecision::Failover
        }
        AttemptResult::Failed(_) | AttemptResult::Response(..) => {
            decide_retry(&upstream.guard.retry, retry, result)
        }
    }
}

impl<'a> Attempts<'a> {
    /// Tries the upstreams of `order`, within a timeout that starts at `since`.
    async fn try_in_order(
        &self,
        mut body: RequestBody,
        since: Instant,
    ) -> Result<UpstreamResponse, FetchError> {
        let core = self.core;
        let first =
            self.order.first().ok_or_else(|| explain_empty_order(self.site, self.client))?;
        let now = core.mono();
        // An announced edge has no configured timeout of its own.
        let configured = self.order.iter().find(|upstream| upstream.discovered.is_none());
        let total = configured.unwrap_or(first).limits.total;
        let limit = total.min(self.site.resilience.total_timeout).min(self.priority.timeout);
        let deadline = Deadline::after(since, limit);
        if deadline.remaining(now).is_zero() {
            return Err(FetchError::HttpResponseTimeout { upstream: first.name.clone(), limit });
        }
        let mut attempt = self.admit_next(0, self.order.len(), now)?;
        self.upstream_of(&attempt)?.guard.record_request(core.meters.edge, now);
        let mut retries = 0;
        let mut prior_attempts = 0;
        loop {
            let upstream = Arc::clone(self.upstream_of(&attempt)?);
            let index = attempt.index;
            let body_copy = body.try_clone();
            let outcome =
                self.run_attempt(&upstream, attempt, body, deadline, prior_attempts).await;
            prior_attempts += 1;
            let (outcome, unsent) = match outcome {
                Ok(response) => (Ok(response), None),
                Err(ExchangeFailure { error, unsent }) => (Err(error), unsent),
            };
            let result = match &outcome {
                Ok(response) => AttemptResult::Response(response.status(), response.headers()),
                Err(error) => AttemptResult::Failed(error),
            };
            let with_upstream = |outcome: Result<_, _>| {
                outcome
                    .map(|response| UpstreamResponse { response, upstream: Arc::clone(&upstream) })
            };
            let next =
                choose_next_step(&upstream, &self.retry_context(&upstream, index, retries), result);
            let Some(retry_body) = body_copy.or(unsent).filter(|_| next != RetryDecision::Stop)
            else {
                return with_upstream(outcome);
            };
            let left = self.order.len() - 1 - index.min(self.order.len() - 1);
            let count = if next == RetryDecision::Failover { left } else { self.order.len() };
            let following = self.admit_next(index + 1, count, core.mono());
            let Ok(mut following) = following else { return with_upstream(outcome) };
            if next == RetryDecision::Retry {
                let Some(delay) =
                    self.retry_delay(&upstream, &following, &outcome, retries, deadline)
                else {
                    return with_upstream(outcome);
                };
                drop(outcome); // releases the permit and the connection during the pause
                sleep(delay).await;
                following.since = core.mono();
                retries += 1;
            }
            (attempt, body) = (following, retry_body);
        }
    }

    /// The body for `fallback_origin`: a copy, or else `body` itself if only files are tried first.
    fn keep_for_fallback(&self, body: &mut RequestBody) -> Option<RequestBody> {
        let fallback = self.site.find_fallback_origin(self.client.matched)?;
        let needs_no_body =
            |upstream: &&Arc<Upstream>| upstream.has_only_files() && upstream.name != fallback.name;
        body.try_clone().or_else(|| {
            self.order
                .iter()
                .all(needs_no_body)
                .then(|| std::mem::replace(body, RequestBody::Empty))
        })
    }

    /// Skips the shields if they would treat the request differently, as their response would not
    /// belong under this edge's key. A shield matches the rules again, on a request that lacks
    /// dropped parameters, checked credentials and more.
    fn skip_disagreeing_shields(&mut self) {
        let Self { site, client, .. } = *self;
        let Some(shield) = self.order.first().filter(|first| first.is_shield) else { return };
        if !site.rules.has_conditional_request_effects() {
            return;
        }
        let at_shield =
            self.build_request(shield, RequestBody::Empty, None).ok().and_then(|request| {
                Some(evaluate::match_rules(
                    site,
                    &request.method,
                    &Destination::resolve(&request.target.parse().ok()?),
                    &request.headers.to_map()?,
                    &client.visitor,
                ))
            });
        if !at_shield
            .is_some_and(|matched| site.rules.have_same_request_effects(matched, client.matched))
        {
            self.order.retain(|upstream| !upstream.is_shield);
        }
    }

    fn upstream_of(&self, attempt: &NextAttempt) -> Result<&Arc<Upstream>, FetchError> {
        let index = attempt.index % self.order.len().max(1);
        self.order.get(index).copied().ok_or(FetchError::ProxyInternalError)
    }

    /// The first of `count` upstreams, cyclically from index `from`, whose circuit breaker admits a
    /// call.
    ///
    /// # Errors
    /// The last breaker's error, if none admits the call.
    fn admit_next(
        &self,
        from: usize,
        count: usize,
        now: Instant,
    ) -> Result<NextAttempt, FetchError> {
        let mut last_error = FetchError::ProxyInternalError;
        for index in from..from + count {
            let Some(upstream) = self.order.get(index % self.order.len().max(1)) else { continue };
            if upstream.guard.is_hung() {
                continue; // only shields are marked as hung, so an origin comes later
            }
            let client =
                self.client.client_network(|address| self.core.edge.is_trusted_proxy(address));
            let call_key = upstream.guard.call_key(client, &self.client.target);
            if self.core.is_rehearsal() {
                return Ok(NextAttempt {
                    index,
                    call: upstream.guard.admit_unreported(call_key),
                    since: now,
                });
            }
            match upstream.guard.admit(
                call_key,
                self.site.resilience.is_enabled,
                self.is_timed,
                now,
            ) {
                Ok(call) => return Ok(NextAttempt { index, call, since: now }),
                Err(error) => {
                    let meter = self.core.meters.edge;
                    meter.increment(&upstream.guard.counters.rejected);
                    meter.record(|| upstream.counters.count_error(&error));
                    last_error = error;
                }
            }
        }
        Err(last_error)
    }

    fn retry_context(&self, upstream: &Upstream, index: usize, retries: u32) -> RetryContext {
        let is_sent =
            |name: &&HeaderName| !(self.purpose.is_shared() && is_override(name.as_str()));
        let names = self.client.headers.keys().filter(is_sent);
        RetryContext {
            is_enabled: upstream.guard.retry.enabled.unwrap_or(self.site.resilience.is_enabled),
            retries,
            is_repeatable: is_repeatable(&self.client.method, names),
            has_others: index + 1 < self.order.len(),
            is_needed: self.priority.urgency == Urgency::Client && !self.core.is_rehearsal(),
        }
    }

    /// The pause before a retry; `None`: no retry.
    fn retry_delay(
        &self,
        failed: &Upstream,
        following: &NextAttempt,
        outcome: &Result<Response<UpstreamBody>, FetchError>,
        retries: u32,
        deadline: Deadline,
    ) -> Option<Duration> {
        let now = self.core.now();
        let headers = outcome.as_ref().ok().map(Response::headers);
        let delay = failed.guard.retry.delay(retries, headers, now.wall)?;
        let fits = delay < deadline.remaining(now.mono);
        (fits
            && self
                .upstream_of(following)
                .ok()?
                .guard
                .try_spend_retry(self.core.meters.edge, now.mono))
        .then_some(delay)
    }

    /// Makes one attempt, and records the result in the upstream's circuit breaker and health
    /// state. `prior_attempts`: the number of earlier attempts.
    async fn run_attempt(
        &self,
        upstream: &Arc<Upstream>,
        attempt: NextAttempt,
        body: RequestBody,
        deadline: Deadline,
        prior_attempts: u32,
    ) -> Result<Response<UpstreamBody>, ExchangeFailure> {
        if let Some(rejection) = reject_for_bucket(self.site, self.client, upstream) {
            return Ok(rejection);
        }
        let NextAttempt { mut call, since, index } = attempt;
        let retry = upstream.is_shield.then(|| self.retry_context(upstream, index, 0));
        let can_fail_over =
            retry.is_some_and(|retry| retry.is_repeatable) && body.try_clone().is_some();
        let span = span::start_span(self.client, upstream, prior_attempts);
        let span_ref = span.as_ref();
        let exchanged = select! {
            biased;
            exchanged = self.exchange(upstream, &mut call, since, body, deadline, span_ref) => exchanged,
            error = wait_until_abandoned(upstream, can_fail_over) => Err(error.into()),
            // Preemption is not an upstream failure, so it is not recorded.
            () = self.priority.wait_until_preempted(upstream) => return Err(FetchError::Cancelled.into()),
        };
        let head = exchanged.as_ref().map(|(response, ..)| response.status());
        span::end_span(span, head.map_err(|failed| &failed.error));
        match exchanged {
            Ok((mut response, latency, now)) => {
                upstream.silence.record_response(now);
                if let Some(liveness) = &upstream.guard.liveness {
                    liveness.record_response();
                    // Waits for this edge count as silence of the origins behind it.
                    let origins = self.site.origins_for(self.client.matched);
                    origins.iter().for_each(|origin| origin.silence.record_response(now));
                    if let UpstreamBody::Arriving(transfer) = response.body_mut() {
                        transfer.watch_shield(liveness, can_fail_over);
                    }
                } else if let Some(bytes) =
                    self.core.meters.edge.select(&self.site.traffic.origin_bytes)
                {
                    response.body_mut().count_bytes_in(bytes);
                }
                if let Some(call) = call.report_response(response.status(), latency, now) {
                    response.body_mut().report_to(call, now);
                }
                if let Some(latency) = latency {
                    adapt_limit(upstream, latency);
                }
                Ok(response)
            }
            Err(failed) => {
                let error = &failed.error;
                debug!(upstream = upstream.name, %error, "no usable response");
                self.core.meters.edge.record(|| upstream.record_failure(error));
                if upstream.is_peer() {
                    self.core.meters.edge.increment(&self.core.edge.peers.counters.failures);
                }
                call.report_error(error, self.core.mono());
                if let FetchError::HttpResponseTimeout { limit, .. } = error {
                    adapt_limit(upstream, *limit); // the origin takes at least that long
                }
                Err(failed)
            }
        }
    }

    /// Sends the request. Returns the response, its latency if that is attributable to the
    /// upstream, and its arrival time.
    async fn exchange(
        &self,
        upstream: &Arc<Upstream>,
        call: &mut UpstreamCall,
        since: Instant,
        body: RequestBody,
        deadline: Deadline,
        span: Option<&Span>,
    ) -> Result<(Response<UpstreamBody>, Option<Duration>, Instant), ExchangeFailure> {
        let core = self.core;
        // The time that a client needs to send its body does not count as upstream latency.
        let is_timed = !body.is_streaming();
        let rank = match (self.priority.urgency, is_timed) {
            (Urgency::Background, _) => None,
            (Urgency::Client | Urgency::HasFallback, true) => Some(RequestKind::Client),
            (Urgency::Client | Urgency::HasFallback, false) => Some(RequestKind::Upload),
        };
        // Read the cursor after all purge stamps that the response may get have been taken.
        let need = if upstream.is_shield { self.find_required_cursor() } else { None };
        let mut request = self.build_request(upstream, body, need.as_ref())?;
        span::add_trace_headers(&mut request.headers, self.client, span, self.purpose.is_shared());
        let permit = match self.acquire_permit(upstream, rank, since, deadline).await {
            Ok(permit) => permit,
            Err(BulkheadFull { limit }) => {
                let upstream = upstream.name.clone();
                let error = FetchError::ConnectionLimitReached { upstream, limit };
                return Err(ExchangeFailure { error, unsent: Some(request.body) });
            }
        };
        let started_at = core.mono();
        let interims =
            |status: StatusCode, headers: &HeaderMap| self.client.forward_interim(status, headers);
        // Held until the response: a gRPC call stays a stream after its request has ended.
        let upload = request.body.open_ended_rate();
        let upload_failed = request.body.watch_failure();
        let core_index = core.index;
        let tasks = &core.tasks;
        core.meters.edge.increment(&upstream.counters.requests);
        let slow_at =
            started_at.checked_add(upstream.guard.slow_call_threshold()).filter(|_| is_timed);
        let mut timer = CallTimer { started_at, deadline, slow_at, call, clock: &*core.edge.clock };
        let (response, lease) = if let Some(bucket) = &upstream.bucket {
            Box::pin(fetch_object(bucket, upstream, core_index, permit, request, &mut timer, tasks))
                .await?
        } else {
            send_request(upstream, core_index, permit, request, &interims, &mut timer, tasks)
                .await?
        };
        let now = core.mono();
        let latency = now.saturating_duration_since(started_at);
        let mut response = self.process_response(upstream, response, lease, need.as_ref(), now)?;
        if let UpstreamBody::Arriving(transfer) = response.body_mut() {
            transfer.upload_failed = upload_failed;
        }
        if let Some(upload) = upload.filter(|_| response.body().is_stream()) {
            upload.mark_as_stream();
        }
        Ok((response, (is_timed && !core.is_rehearsal()).then_some(latency), now))
    }

    /// The last purge that another edge must have applied: this edge's own, or that of the peer
    /// whose purges it lacks.
    fn find_required_cursor(&self) -> Option<Cursor> {
        match self.client.child.as_ref().filter(|child| child.bypass) {
            Some(child) => child.required_cursor.clone(),
            None => self.core.edge.cursors.required_cursor(),
        }
    }

    /// Converts an upstream response to the edge's own HTTP version, and cleans its headers.
    fn process_response(
        &self,
        upstream: &Upstream,
        response: Response<()>,
        lease: ConnectionLease,
        need: Option<&Cursor>,
        now: Instant,
    ) -> Result<Response<UpstreamBody>, FetchError> {
        let core = self.core;
        let fill = self.read_shield_fill(upstream, response.headers(), need)?;
        if upstream.is_peer() {
            owner::record_report(core, self.client, response.headers());
        }
        let (mut head, ()) = response.into_parts();
        if head.status == StatusCode::SWITCHING_PROTOCOLS {
            return match self.purpose {
                Purpose::Upgrade(protocol) if is_upgrade_to(&head.headers, protocol) => {
                    Ok(build_upgrade_response(core, head, OriginEnd::new(lease)))
                }
                _ => {
                    let upstream = upstream.name.clone();
                    let reason = "it switched protocols unasked";
                    Err(FetchError::HttpProtocolError { upstream, reason })
                }
            };
        }
        let received = std::mem::replace(&mut head.version, Version::HTTP_11); // RFC 9110 §2.5
        let kinds = HeaderKinds::classify(&head.headers);
        if kinds.contains(HeaderKinds::HOP_BY_HOP) {
            remove_hop_by_hop(&mut head.headers);
        }
        if kinds.contains(HeaderKinds::INTERNAL) {
            remove_internal(&mut head.headers);
        }
        // An edge of this CDN sends `Age`; other proxies may not.
        if fill.is_none() && kinds.contains(HeaderKinds::PROXIED) {
            head.extensions.insert(UncertainAge);
        }
        self.restore_etag(&mut head);
        if let Some(path) = OriginPath::for_origin(self.site, self.client, upstream) {
            path.map_links(&self.find_target(), &mut head.headers);
        }
        offer_cookie(self.site, self.client, self.withheld, upstream, &mut head.extensions);
        if kinds.contains(HeaderKinds::CORS) {
            vary_by_origin(&mut head.headers);
        }
        core.edge.via.add(&mut head.headers, received);
        if let Some(fill) = fill {
            head.extensions.insert(fill);
        }
        let body = UpstreamBody::new(lease, upstream, &mut head.headers, now);
        Ok(Response::from_parts(head, body))
    }

    /// A 304 to a client's own condition confirms the encoding that the client has (RFC 9111
    /// §4.3.4).
    fn restore_etag(&self, head: &mut Parts) {
        if head.status == StatusCode::NOT_MODIFIED
            && matches!(self.purpose, Purpose::Pass)
            && let Some(tag) = Validators::from_headers(&head.headers).etag
            && let Some(client_tag) = find_client_tag(&self.client.headers, &tag)
        {
            head.headers.insert(header::ETAG, client_tag.to_value());
        }
    }

    /// Purge state and lifetime of a response that came through a shield.
    fn read_shield_fill(
        &self,
        upstream: &Upstream,
        headers: &HeaderMap,
        need: Option<&Cursor>,
    ) -> Result<Option<ShieldFill>, FetchError> {
        let Some(protocol) = self.core.edge.shield_protocol.as_ref().filter(|_| upstream.is_shield)
        else {
            return Ok(None);
        };
        if is_from_shield(headers) {
            let cursors = &self.core.edge.cursors;
            let discarded = ShieldCounters::default();
            let counters = self.core.meters.shield.select(&protocol.counters).unwrap_or(&discarded);
            return Ok(Some(ShieldFill::from_headers(headers, need, cursors, counters)));
        }
        // The upstream is not acting as a shield and has ignored the required purges, so its
        // response may be of any age.
        protocol.counters.rejected.fetch_add(1, Ordering::Relaxed);
        let upstream = upstream.name.clone();
        let reason = "it is not a shield of this edge: check the secret and the site";
        Err(FetchError::HttpProtocolError { upstream, reason })
    }

    /// The client's target, without unkeyed query parameters if the response is shared: it must not
    /// depend on anything outside the cache key.
    fn find_target(&self) -> Cow<'a, str> {
        let Self { site, client, .. } = *self;
        let key_query =
            self.purpose.is_shared().then(|| evaluate::query_policy(site, client.matched));
        let target = key_query.and_then(|query| strip_unkeyed(&client.target, query));
        target.map_or(Cow::Borrowed(&client.target), Cow::Owned)
    }

    fn build_request(
        &self,
        upstream: &Upstream,
        body: RequestBody,
        need: Option<&Cursor>,
    ) -> Result<OriginRequest<'a>, FetchError> {
        let edge = &self.core.edge;
        let site = self.site;
        let client = self.client;
        let sender = ProxyIdentity {
            via: &edge.via,
            cdn_loop: &edge.cdn_loop,
            preserve_host: site.preserve_host,
            default_host: site.default_host.as_deref(),
            forwards_host: !self.purpose.is_shared()
                || (site.preserve_host && client.effective_host() == client.authority.as_deref())
                || client.effective_host().is_some_and(|host| edge.is_configured_host(site, host)),
        };
        let mut target = self.find_target();
        if let Some(path) = OriginPath::for_origin(site, client, upstream) {
            target = path.map_target(&target)?.into();
        }
        // A shield applies the rules itself, so it needs the headers that they match on.
        let withheld = upstream.is_shield.then_some(self.withheld);
        let mut request =
            build_request_head(client, withheld, target, body, upstream, &sender, self.purpose)?;
        // Deltas are made from unencoded bodies.
        if self.purpose.is_shared()
            && site.rules.find_delta_pattern(client.all_targets()).is_some()
            && !client.is_signed()
        {
            request.headers.set(&header::ACCEPT_ENCODING, &HeaderValue::from_static("identity"));
        }
        // The cached response may be from the other origin, whose dates say nothing about this one's.
        if self.purpose.is_shared()
            && site.find_fallback_origin(client.matched).is_some()
            && request.headers.get("if-none-match").is_some()
        {
            request.headers.remove(&header::IF_MODIFIED_SINCE);
        }
        if upstream.bucket.is_some() {
            filter_request_headers(&mut request.headers);
        }
        if upstream.is_shield {
            edge_headers::add_all(&mut request.headers, self.core, site, client, upstream, need);
        } else {
            let values = client.variable_values();
            site.rules.edit_upstream_headers(client.matched, &mut request.headers, &values);
        }
        // Credentials that a rule sets are the site's: the client must not inherit their login.
        let own =
            || client.headers.get_all(header::AUTHORIZATION).iter().map(HeaderValue::as_bytes);
        request.pin =
            pin_key(site, client, self.purpose).filter(|_| request.credentials().eq(own()));
        Ok(request)
    }

    /// Waits for a bulkhead permit. `rank`: the priority of the waiting client; `None` for a
    /// background fetch, which does not wait.
    async fn acquire_permit(
        &self,
        upstream: &Upstream,
        rank: Option<RequestKind>,
        now: Instant,
        deadline: Deadline,
    ) -> Result<BulkheadPermit, BulkheadFull> {
        let Some(rank) = rank else { return upstream.bulkhead.try_acquire_background() };
        if let Ok(permit) = upstream.bulkhead.try_acquire(rank) {
            return Ok(permit);
        }
        let acquiring = upstream.bulkhead.acquire(rank);
        let acquired = deadline.timeout(now, upstream.limits.queue, acquiring).await;
        acquired.unwrap_or_else(|_limit| Err(upstream.bulkhead.full_error()))
    }
}

/// Adapts the limit of concurrent requests to the latency of `upstream`, if configured.
fn adapt_limit(upstream: &Upstream, latency: Duration) {
    if let Some(limit) =
        upstream.guard.update_adaptive_limit(latency, upstream.bulkhead.in_flight())
    {
        upstream.bulkhead.set_adaptive_limit(limit);
    }
}

/// The head of a 101 for the client, with the origin's end of the tunnel.
fn build_upgrade_response(
    core: &Core,
    mut head: Parts,
    origin_end: OriginEnd,
) -> Response<UpstreamBody> {
    let protocol = head.headers.get(header::UPGRADE).cloned();
    let received = std::mem::replace(&mut head.version, Version::HTTP_11);
    remove_hop_by_hop(&mut head.headers);
    core.edge.via.add(&mut head.headers, received);
    if let Some(protocol) = protocol {
        head.headers.insert(header::UPGRADE, protocol);
    }
    head.headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    head.extensions.insert(origin_end);
    Response::from_parts(head, UpstreamBody::Complete(Bytes::new()))
}
