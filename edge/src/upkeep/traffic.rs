//! Closes the minutes of the traffic history, ends idle tails, and replays trials.

use std::sync::Arc;

use meridian_control_node::sys;
use meridian_edge_proxy::site::traffic::history::{MAX_MINUTES, TrafficCounts};
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::tls::unix_time;

/// Minutes of history for all sites together, 112 bytes each: a day for 100 sites with traffic.
const MAX_ROWS: usize = 100 * MAX_MINUTES;

/// Call it once a second. `minute` is that of the last call.
pub(super) async fn maintain_traffic(edge: &Edge, minute: &mut u64) {
    let now = edge.clock.now();
    let traffic = Arc::clone(&edge.traffic);
    traffic.refill_samplers();
    traffic.tails.expire(now.mono);
    let seconds = unix_time(now.wall).as_secs();
    if std::mem::replace(minute, seconds / 60) != seconds / 60 {
        close_minute(edge, seconds);
    }
    if traffic.trials.is_active()
        && let Err(error) = sys::blocking(move || traffic.trials.replay_queued(now.mono)).await
    {
        tracing::error!(%error, "cannot replay a trial");
    }
}

fn close_minute(edge: &Edge, now: u64) {
    let sites = edge.sites.load();
    let counts: Vec<TrafficCounts> =
        sites.all().iter().map(|site| TrafficCounts::read(&site.counters)).collect();
    let active = counts.iter().filter(|counts| counts.requests() > 0).count();
    let max = (MAX_ROWS / active.max(1)).clamp(1, MAX_MINUTES);
    for (site, counts) in sites.all().iter().zip(counts) {
        site.traffic.history.lock().advance(now, counts, max);
    }
}
