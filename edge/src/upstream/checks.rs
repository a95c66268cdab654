//! Health checks of an origin: a regular GET over a separate connection.
//!
//! [`crate::upstream::resilience::health`] judges the results.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use http::{HeaderValue, Response, header};
use meridian_config::edge::resilience::Health;
use tokio::time::sleep;
use tracing::{debug, warn};

use crate::http::host::folded;
use crate::upstream::Upstream;
use crate::upstream::connect::{Connected, Offer, connect};
use crate::upstream::exchange::{failure, unanswered};
use crate::upstream::field_lines::FieldLines;
use crate::upstream::http2::answer;
use crate::upstream::request::OriginRequest;
use crate::upstream::resilience::deadline::Deadline;
use crate::upstream::resilience::health::Sign;

/// Checks `upstream` regularly, forever, if configured. `find_host` returns the `Host` that sites send
/// to it now, unless that is its own authority.
///
/// Cancel-safe.
pub(crate) async fn check(
    upstream: Arc<Upstream>,
    find_host: impl Fn(&Upstream) -> Option<String>,
) -> Option<Infallible> {
    let path = upstream.checks.path.clone()?;
    let mut was_good = true;
    loop {
        let host = upstream.checks.host.as_ref().map(ToString::to_string);
        let host = host.or_else(|| find_host(&upstream));
        let host = host.and_then(|host| HeaderValue::from_str(&folded(&host)).ok());
        let host = host.unwrap_or_else(|| upstream.authority.clone());
        let result = run_check(&upstream, &path, &host).await;
        if let Err(error) = &result {
            let origin = upstream.name.as_str();
            if was_good {
                warn!(origin, ?host, error, "health checks started to fail");
            } else {
                debug!(origin, error, "health check failed");
            }
        }
        was_good = result.is_ok();
        let sign = if was_good { Sign::CheckGood } else { Sign::CheckFailed };
        upstream.guard.see(sign, upstream.clock.mono());
        sleep(pause(&upstream.checks, rand::random())).await;
    }
}

/// The pause before the next check; `chance` is at least 0 and less than 1.
fn pause(checks: &Health, chance: f64) -> Duration {
    checks.interval.get().mul_f64(1.0 + checks.jitter.get() * (chance - 0.5))
}

async fn run_check(upstream: &Arc<Upstream>, path: &str, host: &HeaderValue) -> Result<(), String> {
    let (now, timeout) = (upstream.clock.mono(), upstream.checks.timeout.get());
    let deadline = Deadline::after(now, timeout);
    let answer = deadline.bound(now, timeout, ask(upstream, path, host, deadline)).await;
    let late = |_limit| format!("no response within origin.health.timeout ({timeout:?})");
    match answer.map_err(late)??.status().as_u16() {
        300..400 if upstream.bucket.is_some() => Err("a redirect: see s3.region".to_owned()),
        0..400 => Ok(()),
        status @ 400..500 if upstream.bucket.is_some() => {
            Err(format!("status {status}: see origin.health.path and the key of the bucket"))
        }
        status @ 400..500 => Err(format!("status {status}: see origin.health.path and host")),
        status => Err(format!("status {status}")),
    }
}

async fn ask(
    upstream: &Arc<Upstream>,
    path: &str,
    host: &HeaderValue,
    deadline: Deadline,
) -> Result<Response<()>, String> {
    let target: PathAndQuery = path.parse().map_err(|error| format!("{error}"))?;
    let mut fields = FieldLines::default();
    fields.extend([
        (header::HOST, host.clone()),
        (header::USER_AGENT, HeaderValue::from_static("Meridian-check")),
        (header::CONNECTION, HeaderValue::from_static("close")),
    ]);
    let target = target.to_string();
    let mut request = OriginRequest::get(&target, fields);
    if let Some(bucket) = &upstream.bucket {
        request = bucket
            .sign_request(&upstream.authority, upstream.clock.now().wall, &request)
            .map_err(|error| error.to_string())?;
    }
    let connected = connect(upstream, Offer::Http2, deadline).await;
    let answered = match connected.map_err(|error| error.to_string())? {
        Connected::Http1(mut wire) => {
            request.begin(&mut wire);
            wire.read_head(&|_, _| {}).await.map_err(|broken| failure(upstream, broken))
        }
        Connected::Http2(connection) => {
            let now = upstream.clock.mono();
            let asked =
                answer::ask(upstream, connection.carry(), &mut request, now, deadline).await;
            asked.map(|(answer, _body)| answer).map_err(|why| unanswered(upstream, why))
        }
    };
    answered.map_err(|error| error.to_string())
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
            let got = pause(&checks, chance).as_secs_f64();
            assert!((got - want).abs() < 0.001, "{chance}: {got}");
        }
    }
}
