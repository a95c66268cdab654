//! A request of the edge itself, with a small response that is not cached.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http_body_util::{BodyExt, Limited};
use meridian_edge_rules::hop_by_hop::remove_hop_by_hop;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use crate::upstream::Upstream;
use crate::upstream::body::UpstreamBody;
use crate::upstream::exchange::exchange;
use crate::upstream::request::OriginRequest;
use crate::upstream::resilience::bulkhead::Rank;
use crate::upstream::resilience::deadline::Deadline;
use crate::upstream::resilience::guard::Call;
use crate::upstream::resilience::slow_call::CallTimer;

/// The largest response body.
const MAX_BODY: usize = 64 << 10;

/// Sends `request` once, over the connections of `core`. `call` is from the breaker of `upstream`.
///
/// # Errors
/// Why there is no complete response within `limit`.
pub(crate) async fn send_subrequest(
    upstream: &Arc<Upstream>,
    mut call: Call,
    request: OriginRequest<'_>,
    limit: Duration,
    core: usize,
    tasks: &TaskTracker,
) -> Result<Response<Bytes>, String> {
    let (clock, late) = (&*upstream.clock, |_| format!("no complete response within {limit:?}"));
    let deadline = Deadline::after(clock.mono(), limit);
    let permit = timeout(limit, upstream.bulkhead.enter(Rank::Client)).await.map_err(late)?;
    let permit = permit.map_err(|full| format!("the limit {} is reached", full.limit))?;
    upstream.counters.requests.fetch_add(1, Ordering::Relaxed);
    let began = clock.mono();
    let mut timer = CallTimer { began, deadline, slow_at: None, call: &mut call, clock };
    let (response, lease) =
        match exchange(upstream, core, permit, request, &|_, _| {}, &mut timer, tasks).await {
            Ok(answered) => answered,
            Err(failed) => {
                upstream.failed(&failed.error);
                call.failed(&failed.error, clock.mono());
                return Err(failed.error.to_string());
            }
        };
    let ((mut head, ()), now) = (response.into_parts(), clock.mono());
    remove_hop_by_hop(&mut head.headers);
    let mut body = UpstreamBody::new(lease, upstream, &mut head.headers, now);
    if let Some(call) = call.answered(head.status, Some(now.saturating_duration_since(began)), now)
    {
        body.report_to(call, now);
    }
    let body =
        timeout(deadline.left(now), Limited::new(body, MAX_BODY).collect()).await.map_err(late)?;
    let body = body.map_err(|error| format!("its body, which may have 64KiB: {error}"))?;
    Ok(Response::from_parts(head, body.to_bytes()))
}
