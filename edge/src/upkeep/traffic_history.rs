//! Samples the counters of all sites into their histories.

use std::sync::Arc;
use std::time::Duration;

use meridian_control_wire::series::SAMPLE_SECONDS;
use meridian_edge_proxy::site::Site;
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::tls::unix_time;
use meridian_edge_proxy::traffic::counts::TrafficCounts;
use meridian_edge_proxy::traffic::history::{TrafficHistory, compute_share};
use tokio::task::yield_now;
use tokio::time::sleep;

/// Sites to sample before other tasks get their turn.
const BATCH: usize = 100;

/// Samples at multiples of the interval by the wall clock, so that the steps of all edges line up.
pub(super) async fn sample_traffic(edge: Arc<Edge>) -> Option<!> {
    let read_clock = || unix_time(edge.clock.now().wall);
    *edge.traffic.history.lock() = TrafficHistory::new(read_clock().as_secs());
    let mut last = read_clock().as_secs() / SAMPLE_SECONDS;
    loop {
        let now = read_clock();
        let step = now.as_secs() / SAMPLE_SECONDS;
        if std::mem::replace(&mut last, step) == step {
            sleep(Duration::from_secs((step + 1) * SAMPLE_SECONDS).saturating_sub(now)).await;
        } else {
            take_sample(&edge, now.as_secs()).await;
        }
    }
}

async fn take_sample(edge: &Edge, now: u64) {
    let sites = edge.sites.load_full();
    let is_used = |site: &&Arc<Site>| site.counters.iter().any(|core| core.requests() > 0);
    let share = compute_share(sites.all().iter().filter(is_used).count());
    // The total grows by the increase of each site, so it does not fall when one is removed.
    let mut total = edge.traffic.history.lock().read_sample();
    let mut waiting = 0;
    for batch in sites.all().chunks(BATCH) {
        for site in batch {
            let counts = TrafficCounts::read(&site.counters, &site.traffic.origin_bytes);
            let mut history = site.traffic.history.lock();
            total.add(&history.advance(now, &counts, share));
            history.waiting = site.counters.iter().map(|core| core.sample_waiting()).sum();
            waiting += history.waiting;
        }
        yield_now().await;
    }
    let mut history = edge.traffic.history.lock();
    history.advance(now, &total, compute_share(1));
    history.waiting = waiting;
}
