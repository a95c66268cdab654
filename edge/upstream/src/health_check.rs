//! Health checks of an origin: a regular GET over a separate connection.
//!
//! [`crate::resilience::health`] judges the results.

use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Response, header};
use meridian_config::edge::resilience::Health;
use meridian_edge_base::message::host::normalize_authority;
use tokio::time::sleep;
use tracing::{debug, warn};

use crate::connect::{NewConnection, choose_offer, connect};
use crate::exchange::{map_exchange_error, map_http2_error};
use crate::http2::stream;
use crate::request::OriginRequest;
use crate::request_headers::RequestHeaderLines;
use crate::resilience::deadline::Deadline;
use crate::resilience::health::HealthSignal;
use crate::resilience::last_failure::HEALTH_CHECK;
use crate::server::Upstream;

const MIN_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks `upstream` periodically and forever, if configured. `find_host` returns the `Host` that
/// sites currently send to it, or `None` if that is the upstream's own authority.
///
/// Cancel-safe.
pub async fn run_health_checks(
    upstream: Arc<Upstream>,
    find_host: impl Fn(&Upstream) -> Option<String>,
) -> Option<!> {
    let path = upstream.health_check.path.clone()?;
    let mut was_healthy = true;
    loop {
        let host = upstream.health_check.host.as_ref().map(ToString::to_string);
        let host = host.or_else(|| find_host(&upstream).filter(|_| !upstream.has_fixed_host));
        let host = host.and_then(|host| HeaderValue::from_str(&normalize_authority(&host)).ok());
        let host = host.unwrap_or_else(|| upstream.authority.clone());
        let result = run_check(&upstream, &path, &host).await;
        let last_failure = &upstream.guard.counters.last_failure;
        if let Err(error) = &result {
            let message = format!("the health check failed: {error}");
            last_failure.record(HEALTH_CHECK, message, upstream.clock.mono());
            let origin = upstream.name.as_str();
            if was_healthy {
                warn!(origin, ?host, error, "health checks started to fail");
            } else {
                debug!(origin, error, "health check failed");
            }
        } else {
            last_failure.record_success(true);
        }
        was_healthy = result.is_ok();
        let signal =
            if was_healthy { HealthSignal::CheckPassed } else { HealthSignal::CheckFailed };
        upstream.guard.record_health(signal, upstream.clock.mono());
        sleep(jittered_interval(&upstream.health_check, rand::random())).await;
    }
}

/// The delay before the next check; `random` is in `0.0..1.0`.
fn jittered_interval(checks: &Health, random: f64) -> Duration {
    checks.interval.get().mul_f64(1.0 + checks.jitter.get() * (random - 0.5))
}

async fn run_check(upstream: &Arc<Upstream>, path: &str, host: &HeaderValue) -> Result<(), String> {
    let now = upstream.clock.mono();
    let timeout = upstream.health_check.timeout.get();
    let deadline = Deadline::after(now, timeout);
    let sending = send_check(upstream, Method::GET, path, host, deadline);
    let response = deadline.timeout(now, timeout, sending).await;
    let timed_out = |_limit| format!("no response within origin.health.timeout ({timeout:?})");
    match response.map_err(timed_out)??.status().as_u16() {
        300..400 if upstream.bucket.is_some() => Err("a redirect: see s3.region".to_owned()),
        0..400 => Ok(()),
        status @ 400..500 if upstream.bucket.is_some() => {
            Err(format!("status {status}: see origin.health.path and the key of the bucket"))
        }
        status @ 400..500 => Err(format!("status {status}: see origin.health.path and host")),
        status => Err(format!("status {status}")),
    }
}

/// Whether `upstream` gives any response to `OPTIONS *`, which costs a server next to nothing. A
/// connection alone would not show that: a proxy or firewall on the way may accept it.
pub async fn is_reachable(upstream: &Arc<Upstream>) -> bool {
    let now = upstream.clock.mono();
    let timeout = upstream.limits.connect.max(MIN_PROBE_TIMEOUT);
    let deadline = Deadline::after(now, timeout);
    let sending = send_check(upstream, Method::OPTIONS, "*", &upstream.authority, deadline);
    matches!(deadline.timeout(now, timeout, sending).await, Ok(Ok(_)))
}

/// Whether the health path of `upstream`, or else `/`, gets a server error or no response in time.
/// `host` is the `Host` that sites send, unless that is the upstream's own authority.
pub async fn is_failing(upstream: &Arc<Upstream>, host: Option<&str>, timeout: Duration) -> bool {
    let path = upstream.health_check.path.as_deref().unwrap_or("/");
    let host = host.filter(|_| !upstream.has_fixed_host);
    let host = host.and_then(|host| HeaderValue::from_str(&normalize_authority(host)).ok());
    let host = host.unwrap_or_else(|| upstream.authority.clone());
    let now = upstream.clock.mono();
    let deadline = Deadline::after(now, timeout);
    let sending = send_check(upstream, Method::GET, path, &host, deadline);
    match deadline.timeout(now, timeout, sending).await {
        Ok(Ok(response)) => response.status().is_server_error(),
        Ok(Err(_)) | Err(_) => true,
    }
}

async fn send_check(
    upstream: &Arc<Upstream>,
    method: Method,
    path: &str,
    host: &HeaderValue,
    deadline: Deadline,
) -> Result<Response<()>, String> {
    let target: PathAndQuery = path.parse().map_err(|error| format!("{error}"))?;
    let mut headers = RequestHeaderLines::default();
    headers.extend([
        (header::HOST, host.clone()),
        (header::USER_AGENT, HeaderValue::from_static("Meridian-check")),
        (header::CONNECTION, HeaderValue::from_static("close")),
    ]);
    let target = target.to_string();
    let mut request = OriginRequest { method, ..OriginRequest::get(&target, headers) };
    if let Some(bucket) = upstream.bucket.as_ref().filter(|_| request.method == Method::GET) {
        request = bucket
            .sign_request(&upstream.authority, upstream.clock.now().wall, &request)
            .map_err(|error| error.to_string())?;
    }
    let connected = connect(upstream, choose_offer(upstream, &request), deadline).await;
    let result = match connected.map_err(|error| error.to_string())? {
        NewConnection::Http1(mut conn) => {
            request.start_sending(&mut conn);
            let sent = conn.read_head(&|_, _| {}).await;
            upstream.http1_support.record_exchange(&sent);
            sent.map_err(|exchange_error| map_exchange_error(upstream, exchange_error))
        }
        NewConnection::Http2(connection) => {
            let now = upstream.clock.mono();
            let sent = stream::send_http2_request(
                upstream,
                connection.reserve_stream(),
                &mut request,
                now,
                deadline,
            )
            .await;
            sent.map(|(response, _body)| response).map_err(|cause| map_http2_error(upstream, cause))
        }
    };
    result.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use meridian_config::units::{HumanDuration, Ratio};

    use super::*;

    #[test]
    fn spreads_checks_around_their_interval() {
        let checks = Health {
            interval: HumanDuration::secs(10),
            jitter: Ratio::new(0.2),
            ..Health::default()
        };
        for (chance, want) in [(0.0, 9.0), (0.5, 10.0), (0.999_999, 11.0)] {
            let got = jittered_interval(&checks, chance).as_secs_f64();
            assert!((got - want).abs() < 0.001, "{chance}: {got}");
        }
    }
}
