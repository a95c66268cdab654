//! Checks an origin for a report, with a connection that carries no request. While all pages are
//! cached, nothing else shows that an origin has stopped or returned.
//!
//! # Invariants
//! - A check runs only when a report asks for one, and at most once in [`CHECK_INTERVAL`].
//! - Its result is only reported. It changes no breaker, and not the order of origins.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_control_node::sys;
use meridian_edge_base::error::FetchError;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::restart_probe::open_probe;
use crate::server::Upstream;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A report waits for the checks, so `connect_timeout` applies only up to this.
const MAX_CONNECT_TIME: Duration = Duration::from_secs(3);
/// How long an origin may take to close its side.
const CLOSE_TIME: Duration = Duration::from_secs(1);
/// A report waits no longer. A check that has not ended by then has no result.
const MAX_WAIT: Duration = Duration::from_secs(5);
/// Max origins that one report checks. The next report continues with the others.
const MAX_CHECKS: usize = 256;

/// Checks those `origins` that are due, all at once.
pub async fn check_origins(origins: Vec<Arc<Upstream>>, now: Instant) {
    let mut due = Vec::new();
    for origin in origins {
        let checked_at = origin.check.find_last_time();
        if checked_at.is_none_or(|at| now >= at + CHECK_INTERVAL) {
            due.push((checked_at, origin));
        }
    }
    due.sort_by_key(|(checked_at, _)| *checked_at);
    let mut checks = JoinSet::new();
    for (_, origin) in due.into_iter().take(MAX_CHECKS) {
        checks.spawn(run_check(origin));
    }
    drop(timeout(MAX_WAIT, checks.join_all()).await);
}

async fn run_check(origin: Arc<Upstream>) {
    let mut started_at = origin.check.started_at.lock().await;
    let now = origin.clock.mono();
    if started_at.is_some_and(|at| now < at + CHECK_INTERVAL) {
        return;
    }
    *started_at = Some(now);
    let result = match origin.directory {
        Some(_) => check_directory(&origin).await,
        None => check_server(&origin).await,
    };
    origin.check.record(result, &origin.guard.counters.last_failure, now, origin.clock.mono());
}

async fn check_directory(origin: &Upstream) -> Result<(), FetchError> {
    let path = PathBuf::from(&origin.address);
    let result = sys::blocking(move || path.metadata()).await.map_err(io::Error::other).flatten();
    let upstream = origin.name.clone();
    result.map(drop).map_err(|source| FetchError::ConnectionRefused { upstream, source })
}

async fn check_server(origin: &Upstream) -> Result<(), FetchError> {
    let limit = origin.limits.connect.min(MAX_CONNECT_TIME);
    let mut stream = open_probe(origin, limit).await?;
    if origin.tls.is_some() {
        drop(timeout(CLOSE_TIME, stream.shutdown()).await); // spares its log an error
        return Ok(());
    }
    // A proxy on the way accepts before it has reached a distant origin, and resets the connection
    // if it cannot. Some servers close every connection that way, so a second one decides.
    let closing = async {
        stream.shutdown().await?;
        stream.read(&mut [0]).await
    };
    if matches!(timeout(CLOSE_TIME, closing).await, Ok(Err(_))) {
        open_probe(origin, limit).await?;
    }
    Ok(())
}
