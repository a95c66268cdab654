//! Requests of the edge itself, which no client shares.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http_body_util::{BodyExt, Limited};
use meridian_edge_semantics::hop_by_hop::remove_hop_by_hop;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use crate::body::UpstreamBody;
use crate::exchange::send_request;
use crate::request::OriginRequest;
use crate::resilience::bulkhead::RequestKind;
use crate::resilience::deadline::Deadline;
use crate::resilience::guard::UpstreamCall;
use crate::resilience::slow_call::CallTimer;
use crate::restart_probe::watch_for_restart;
use crate::server::Upstream;

const MAX_BODY_SIZE: usize = 64 << 10;

/// Sends `request` once, over the connections of `core`. `call` must have been admitted by the
/// circuit breaker of `upstream`.
///
/// # Errors
/// If there is no complete response within `limit`.
pub async fn send_subrequest(
    upstream: &Arc<Upstream>,
    mut call: UpstreamCall,
    request: OriginRequest<'_>,
    limit: Duration,
    core: usize,
    tasks: &TaskTracker,
) -> Result<Response<Bytes>, String> {
    let clock = &*upstream.clock;
    let timed_out = |_| format!("no complete response within {limit:?}");
    let deadline = Deadline::after(clock.mono(), limit);
    let Ok(Ok(permit)) = timeout(limit, upstream.bulkhead.acquire(RequestKind::Client)).await
    else {
        upstream.bulkhead.record_refusal(RequestKind::Client, clock.mono());
        return Err("its max_requests is reached".to_owned());
    };
    upstream.counters.requests.fetch_add(1, Ordering::Relaxed);
    let started_at = clock.mono();
    let mut timer = CallTimer { started_at, deadline, slow_at: None, call: &mut call, clock };
    let (response, lease) =
        match send_request(upstream, core, permit, request, &|_, _| {}, &mut timer, tasks).await {
            Ok(exchanged) => exchanged,
            Err(failure) => {
                upstream.record_failure(&failure.error);
                call.report_error(&failure.error, clock.mono());
                watch_for_restart(upstream, &failure.error, tasks);
                return Err(failure.error.to_string());
            }
        };
    let (mut head, ()) = response.into_parts();
    let now = clock.mono();
    remove_hop_by_hop(&mut head.headers);
    let mut body = UpstreamBody::new(lease, upstream, &mut head.headers, now);
    if let Some(call) =
        call.report_response(head.status, Some(now.saturating_duration_since(started_at)), now)
    {
        body.report_to(call, now);
    }
    let body = timeout(deadline.remaining(now), Limited::new(body, MAX_BODY_SIZE).collect())
        .await
        .map_err(timed_out)?;
    let body = body.map_err(|error| format!("its body, which may have 64KiB: {error}"))?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

/// Sends `request` once, past the circuit breaker and the health state. The caller limits the time.
///
/// # Errors
/// If there is no response head.
pub async fn send_unreported(
    upstream: &Arc<Upstream>,
    request: OriginRequest<'_>,
    core: usize,
    tasks: &TaskTracker,
) -> Result<Response<UpstreamBody>, String> {
    let clock = &*upstream.clock;
    let permit = upstream.bulkhead.try_acquire_background();
    let permit = permit.map_err(|full| format!("the limit {} is reached", full.limit))?;
    let mut call = upstream.guard.admit_unreported(upstream.guard.call_key((), "*"));
    let started_at = clock.mono();
    let deadline = Deadline::after(started_at, upstream.limits.total);
    let mut timer = CallTimer { started_at, deadline, slow_at: None, call: &mut call, clock };
    let sent = send_request(upstream, core, permit, request, &|_, _| {}, &mut timer, tasks).await;
    let (response, lease) = sent.map_err(|failure| failure.error.to_string())?;
    let (mut head, ()) = response.into_parts();
    let body = UpstreamBody::new(lease, upstream, &mut head.headers, clock.mono());
    Ok(Response::from_parts(head, body))
}
