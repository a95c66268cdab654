//! Opens a connection in advance, so that a POST after a pause needs no handshake. The pool decides
//! when.
//!
//! # Invariants
//! - Each core has at most one task per upstream, which ends [`SPARE_PERIOD`] after the last request
//!   that could not be repeated.
//! - Only to other edges, or with `tls.spare_connection`. Many servers give a new connection one of
//!   their few threads until its first request. An edge cannot see that before the spares of all
//!   edges have taken the last one.
//! - Only over TLS. A plaintext connection opens even if the server is busy, so nothing would show
//!   that a spare blocks a single-threaded one.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tokio_util::task::TaskTracker;
use tracing::debug;

use crate::connect::connect_http1;
use crate::http1::Http1Connection;
use crate::resilience::deadline::Deadline;
use crate::server::Upstream;

/// Enough to fill in the next form.
const SPARE_PERIOD: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a spare could not be opened or kept.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);

/// Keeps a connection ready after `conn` has carried a request that could not be repeated.
pub(crate) fn request_spares(
    upstream: &Arc<Upstream>,
    core: usize,
    conn: &Http1Connection,
    now: Instant,
    tasks: &TaskTracker,
) {
    if conn.is_tls()
        && upstream.allows_spares
        && upstream.pools.request_spares(core, now + SPARE_PERIOD)
    {
        drop(tasks.spawn(open_spares(Arc::downgrade(upstream), core)));
    }
}

/// Also ends if a reload removes the upstream.
async fn open_spares(upstream: Weak<Upstream>, core: usize) {
    let mut pause = CHECK_INTERVAL;
    loop {
        sleep(pause).await;
        let Some(upstream) = upstream.upgrade() else { return };
        let now = upstream.clock.mono();
        if !upstream.pools.wants_spares(core, now) {
            return;
        }
        let has_failed =
            upstream.pools.needs_spare(core, now) && !open_spare(&upstream, core, now).await;
        pause = if has_failed { FAILURE_PAUSE } else { CHECK_INTERVAL };
    }
}

/// Returns whether the pool has a new spare. No client waits for it, so a failure does not count
/// against the upstream.
async fn open_spare(upstream: &Upstream, core: usize, now: Instant) -> bool {
    let deadline = Deadline::after(now, upstream.limits.connect);
    match Box::pin(connect_http1(upstream, deadline)).await {
        Ok(conn) => conn.is_tls() && upstream.pools.put_spare(core, conn, upstream.clock.mono()),
        Err(error) => {
            debug!(upstream = upstream.name, %error, "cannot open a spare connection");
            false
        }
    }
}
