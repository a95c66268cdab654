//! What an idle edge costs the replicas. `tests/bench/idle.py` also measures bytes and CPU time.

use std::time::{Duration, Instant};

use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::ScriptedOrigin;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause};

/// The requests that all replicas have received from edges, including forwarded ones.
async fn count_requests(cluster: &InitCluster) -> f64 {
    let mut total = 0.0;
    for replica in cluster.nodes.iter().filter(|node| node.role == "control") {
        let metrics = replica.get_admin("/metrics").await;
        for resource in ["beat", "ping", "ack", "limits", "peers", "replicas", "edges"] {
            let series = format!("control_requests_total{{resource=\"{resource}\"}} ");
            let value = metrics.text().lines().find_map(|line| line.strip_prefix(&series));
            total += value.unwrap_or("0").parse::<f64>().unwrap();
        }
    }
    total
}

/// Waits for a period in which the requests per second satisfy `is_wanted`. Any one period may have
/// an election, if the machine stalls.
async fn wait_for_rate(cluster: &InitCluster, what: &str, is_wanted: impl Fn(f64) -> bool) {
    eventually(what, WAIT_TIMEOUT * 2, async || {
        let started = Instant::now();
        let before = count_requests(cluster).await;
        pause(Duration::from_secs(6)).await;
        let requests = count_requests(cluster).await - before;
        is_wanted(requests / started.elapsed().as_secs_f64()).then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_idle_edge_sends_under_two_requests_a_second_unless_a_site_needs_more() {
    let origin = ScriptedOrigin::start().await;
    let mut cluster = InitCluster::start().await;
    cluster.add("control", "iad").await;
    cluster.add("control", "nrt").await;
    cluster.put_site(&origin.url(), "").await;
    wait_for_rate(&cluster, "the edge is quiet", |rate| (1.0..2.0).contains(&rate)).await;
    // Otherwise the edge would be beyond this limit half of the time.
    cluster.put_site(&origin.url(), "max_control_lag = '1s'").await;
    wait_for_rate(&cluster, "the edge pings for the site", |rate| rate > 3.0).await;
}
