//! One attempt: gets a permit, sends the request, and records the result in the upstream's circuit
//! breaker and health state.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, Method, Response, StatusCode};
use http_body::Body as _;
use meridian_control_client::traces::span::Span;
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::script_request::is_from_script;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::exchange::{ExchangeFailure, send_request};
use meridian_edge_upstream::resilience::bulkhead::{BulkheadFull, RequestKind};
use meridian_edge_upstream::resilience::deadline::Deadline;
use meridian_edge_upstream::resilience::guard::{PastOpenBreaker, UpstreamCall};
use meridian_edge_upstream::resilience::permit::BulkheadPermit;
use meridian_edge_upstream::resilience::slow_call::CallTimer;
use meridian_edge_upstream::restart_probe::watch_for_restart;
use meridian_edge_upstream::s3::fetch::fetch_object;
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::shields::wait_until_abandoned;
use tokio::select;
use tracing::debug;

use crate::fetch::attempts::{Attempt, Attempts};
use crate::fetch::origin_path::reject_for_bucket;
use crate::fetch::send_options::Urgency;
use crate::fetch::span;
use crate::fetch::uncompressed::record_encoding;
use crate::fetch::upstream_order::is_read;

/// When a response head arrived, and its latency if that is attributable to the upstream.
struct Arrival {
    at: Instant,
    latency: Option<Duration>,
}

impl Attempts<'_> {
    pub(super) async fn run_attempt(
        &self,
        attempt: Attempt<'_>,
        body: RequestBody,
        deadline: Deadline,
    ) -> Result<Response<UpstreamBody>, ExchangeFailure> {
        let Attempt { position, mut call, since } = attempt;
        let upstream = position.upstream;
        let target = self.candidates.first().map_or(self.client.target.as_str(), |it| &it.path);
        if let Some(rejection) = reject_for_bucket(self.site, self.client, target, upstream) {
            return Ok(rejection);
        }
        let can_fail_over =
            upstream.is_shield && self.is_repeatable() && body.try_clone().is_some();
        let fallbacks =
            can_fail_over.then(|| self.order.get(position.index + 1..).unwrap_or_default());
        let span = span::start_span(self.client, upstream, position.prior_attempts);
        let span_ref = span.as_ref();
        let exchanged = select! {
            biased;
            exchanged = self.exchange(upstream, &mut call, since, body, deadline, span_ref) => exchanged,
            error = wait_until_abandoned(upstream, fallbacks) => Err(error.into()),
            // Preemption is not an upstream failure, so it is not recorded.
            () = self.options.wait_until_preempted(upstream) => return Err(FetchError::Cancelled.into()),
        };
        let head = exchanged.as_ref().map(|(response, _)| response.status());
        span::end_span(span, head.map_err(|failed| &failed.error));
        match exchanged {
            Ok((mut response, arrival)) => {
                self.record_response(upstream, call, &mut response, &arrival, can_fail_over);
                Ok(response)
            }
            Err(failed) => {
                self.client.is_sent.store(false, Ordering::Relaxed);
                self.record_failure(upstream, call, &failed.error);
                Err(failed)
            }
        }
    }

    /// Sends the request, and waits for the response head. `since`: when the attempt started.
    async fn exchange(
        &self,
        upstream: &Arc<Upstream>,
        call: &mut UpstreamCall,
        since: Instant,
        body: RequestBody,
        deadline: Deadline,
        span: Option<&Span>,
    ) -> Result<(Response<UpstreamBody>, Arrival), ExchangeFailure> {
        let core = self.core;
        // The time that a client needs to send its body does not count as upstream latency.
        let is_timed = !body.is_streaming();
        let rank = match (self.options.urgency, is_timed) {
            (Urgency::Background, _) => None,
            (Urgency::Client | Urgency::HasFallback, true) => Some(RequestKind::Client),
            (Urgency::Client | Urgency::HasFallback, false) => Some(RequestKind::Upload),
        };
        // Read the cursor after all purge stamps that the response may get have been taken.
        let need = if upstream.is_shield { self.find_required_cursor() } else { None };
        let mut request = self.build_request(upstream, body, need.as_ref())?;
        span::add_trace_headers(&mut request.headers, self.client, span, self.purpose.is_shared());
        let (permit, started_at) = match self.acquire_permit(upstream, rank, since, deadline).await
        {
            Ok(acquired) => acquired,
            Err(BulkheadFull { limit }) => {
                let upstream = upstream.name.clone();
                let error = FetchError::ConnectionLimitReached { upstream, limit };
                return Err(ExchangeFailure { error, unsent: Some(request.body) });
            }
        };
        let interims =
            |status: StatusCode, headers: &HeaderMap| self.client.forward_interim(status, headers);
        // Held until the response: a gRPC call stays a stream after its request has ended.
        let upload = request.body.open_ended_rate();
        let upload_failed = request.body.watch_failure();
        self.client.is_sent.store(true, Ordering::Relaxed);
        let core_index = core.index;
        let tasks = &core.tasks;
        core.meters.edge.increment(&upstream.counters.requests);
        if let Some(counters) = self.site.counters.get(core_index).filter(|_| !upstream.is_shield) {
            core.meters.edge.increment(&counters.origin_requests);
        }
        if !core.is_rehearsal() {
            upstream.silence.record_request(started_at);
        }
        let headers = &self.client.headers;
        if is_read(self.client) && !is_from_script(headers) {
            call.watch_for_hang(headers.keys().any(|name| matches!(*name, COOKIE | AUTHORIZATION)));
        }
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
        let mut response = self.process_response(upstream, response, lease, need.as_ref(), now)?;
        if let UpstreamBody::Arriving(transfer) = response.body_mut() {
            transfer.upload_failed = upload_failed;
            self.admit_download(upstream, &response)?;
        }
        if let Some(upload) = upload.filter(|_| response.body().is_stream()) {
            upload.mark_as_stream();
        }
        let latency = (is_timed && !core.is_rehearsal()).then(|| now.duration_since(started_at));
        Ok((response, Arrival { at: now, latency }))
    }

    /// Refuses a large download if slow ones have used up the memory. Holding back connections is
    /// not enough, because open ones can start more. A range passes: it may be the next slice of a
    /// download that has started.
    fn admit_download(
        &self,
        upstream: &Upstream,
        response: &Response<UpstreamBody>,
    ) -> Result<(), FetchError> {
        if upstream.bulkhead.has_many_slow_clients()
            && self.client.method == Method::GET
            && response.status() == StatusCode::OK
            && !self.core.edge.memory.can_stream(response.body().size_hint().lower())
        {
            return Err(FetchError::MemoryLimitReached { upstream: upstream.name.clone() });
        }
        Ok(())
    }

    /// Waits for a bulkhead permit, and returns it with the time at which the wait ended. `rank`:
    /// the priority of the waiting client; `None` for a background fetch, which does not wait.
    async fn acquire_permit(
        &self,
        upstream: &Upstream,
        rank: Option<RequestKind>,
        now: Instant,
        deadline: Deadline,
    ) -> Result<(BulkheadPermit, Instant), BulkheadFull> {
        let Some(rank) = rank else {
            return Ok((upstream.bulkhead.try_acquire_background()?, now));
        };
        if let Ok(permit) = upstream.bulkhead.try_acquire(rank) {
            return Ok((permit, now));
        }
        let acquiring = upstream.bulkhead.acquire(rank);
        let acquired = Box::pin(deadline.timeout(now, upstream.limits.queue, acquiring)).await;
        let Ok(Ok(permit)) = acquired else {
            upstream.bulkhead.record_refusal(rank, self.core.mono());
            return Err(upstream.bulkhead.full_error());
        };
        Ok((permit, self.core.mono()))
    }

    fn record_response(
        &self,
        upstream: &Upstream,
        mut call: UpstreamCall,
        response: &mut Response<UpstreamBody>,
        &Arrival { at: now, latency }: &Arrival,
        can_fail_over: bool,
    ) {
        upstream.silence.record_response(now);
        if let Some(liveness) = &upstream.guard.liveness {
            liveness.record_response();
            // Record a response for the origins too, since waiting for this edge counts as their
            // silence.
            let origins = self.site.origins_for(self.client.plan.rules());
            origins.iter().for_each(|origin| origin.silence.record_response(now));
            if let UpstreamBody::Arriving(transfer) = response.body_mut() {
                transfer.watch_shield(liveness, can_fail_over);
            }
        } else if let Some(bytes) = self.core.meters.edge.select(&self.site.traffic.origin_bytes) {
            response.body_mut().count_bytes_in(bytes);
            record_encoding(self.site, self.client, upstream, response);
        }
        if call.is_past_open() {
            response.extensions_mut().insert(PastOpenBreaker);
        }
        if ContentKind::from_headers(response.headers()) == ContentKind::Other {
            call.stop_watching();
        }
        if let Some(call) = call.report_response(response.status(), latency, now) {
            response.body_mut().report_to(call, now);
        }
        if let Some(latency) = latency {
            adapt_limit(upstream, latency);
        }
    }

    #[cold]
    fn record_failure(&self, upstream: &Arc<Upstream>, call: UpstreamCall, error: &FetchError) {
        debug!(upstream = upstream.name, %error, "no usable response");
        if let FetchError::SiteMismatch { .. } = error {
            return; // the edge works, and still serves other sites
        }
        if error.is_answer() {
            self.core.meters.edge.record(|| upstream.counters.count_error(error));
            return upstream.silence.record_response(self.core.mono());
        }
        self.core.meters.edge.record(|| upstream.record_failure(error));
        if upstream.is_peer() {
            self.core.meters.edge.increment(&self.core.edge.peers.counters.failures);
        }
        call.report_error(error, self.core.mono());
        watch_for_restart(upstream, error, &self.core.tasks);
        if let FetchError::HttpResponseTimeout { limit, .. } = error {
            adapt_limit(upstream, *limit); // the origin takes at least that long
        }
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
