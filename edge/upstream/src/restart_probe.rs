//! Probes an origin that refuses connections, so that its errors end with its restart.
//!
//! A probe is a connection without a request. While it is refused it costs the origin nothing, and
//! the first that succeeds is the last. [`crate::resilience::restart`] judges the results.

use std::io::ErrorKind;
use std::sync::{Arc, Weak};
use std::time::Duration;

use meridian_control_node::stream::Stream;
use meridian_control_tls::handshake::HandshakeError;
use meridian_edge_base::error::FetchError;
use tokio::io::AsyncReadExt as _;
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;

use crate::connect::{AlpnOffer, open_stream};
use crate::resilience::breaker::BreakerPhase;
use crate::resilience::restart::is_refusal;
use crate::server::Upstream;

const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// How long a probe must stay open. A port forwarder, such as Docker's, accepts connections for a
/// server that is down, and then closes them.
const MIN_OPEN_TIME: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProbeResult {
    Up,
    Down,
    Unknown,
}

/// Starts probes if `error` suggests that `upstream` is down. Call it after the breaker has counted
/// the error.
pub fn watch_for_restart(upstream: &Arc<Upstream>, error: &FetchError, tasks: &TaskTracker) {
    if upstream.is_shield {
        return; // requests go around it
    }
    let now = upstream.clock.mono();
    let is_down = is_refusal(error);
    // Probe after a broken connection too: the requests that die with an origin can open its
    // breaker before any is refused.
    let needs_check = is_broken_connection(error)
        && (!upstream.restart.max_wait.is_zero()
            || upstream.guard.breaker(now).phase == BreakerPhase::Open);
    if (is_down || needs_check) && upstream.restart.request_probes(is_down, now) {
        drop(tasks.spawn(run_probes(Arc::downgrade(upstream))));
    }
}

fn is_broken_connection(error: &FetchError) -> bool {
    matches!(
        error,
        FetchError::ConnectionTerminated { .. }
            | FetchError::TlsHandshake { source: HandshakeError::Protocol(_), .. }
    )
}

/// Also ends if a reload removes the upstream.
async fn run_probes(upstream: Weak<Upstream>) {
    while let Some(upstream) = upstream.upgrade() {
        let result = send_probe(&upstream).await;
        let now = upstream.clock.mono();
        if result == ProbeResult::Up {
            if upstream.restart.record_success(now) {
                upstream.guard.record_restart(now);
            }
            return;
        }
        if !upstream.restart.record_failure(result == ProbeResult::Down, now) {
            return;
        }
        sleep(PROBE_INTERVAL).await;
    }
}

async fn send_probe(upstream: &Upstream) -> ProbeResult {
    match open_probe(upstream, upstream.limits.connect).await {
        Err(error) if is_refusal(&error) || is_broken_connection(&error) => ProbeResult::Down,
        // Waiting does not cure a wrong certificate.
        Ok(_) | Err(FetchError::TlsHandshake { .. }) => ProbeResult::Up,
        Err(_) => ProbeResult::Unknown,
    }
}

/// Opens a connection within `limit`, and makes sure that a server is at its end.
pub(crate) async fn open_probe(upstream: &Upstream, limit: Duration) -> Result<Stream, FetchError> {
    let name = || upstream.name.clone();
    let started_at = upstream.clock.mono();
    let opened = timeout(limit, open_stream(upstream, AlpnOffer::Http2, limit)).await;
    let mut stream =
        opened.map_err(|_elapsed| FetchError::ConnectionTimeout { upstream: name(), limit })??;
    if upstream.tls.is_some() {
        return Ok(stream); // it has answered the handshake
    }
    let round_trip =
        upstream.clock.mono().saturating_duration_since(started_at).min(PROBE_INTERVAL);
    match timeout(round_trip + MIN_OPEN_TIME, stream.read_u8()).await {
        Ok(Err(_closed)) => {
            let source = ErrorKind::ConnectionReset.into();
            Err(FetchError::ConnectionRefused { upstream: name(), source })
        }
        Ok(Ok(_)) | Err(_) => Ok(stream),
    }
}
