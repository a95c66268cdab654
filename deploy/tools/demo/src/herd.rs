//! Hundreds of clients request one cold object concurrently, and again after it has expired: the
//! origin gets one request per edge.

use std::path::Path;
use std::time::Duration;

use http::uri::PathAndQuery;
use meridian_load::arrivals::{ClientResult, run_burst, unique_paths};
use meridian_support::error::CommandError;
use serde_json::json;

use crate::cluster::{ClusterOptions, DemoCluster};
use crate::load::Paths;
use crate::report::{Bound, Report};
use crate::results::format_share;
use crate::wait::{TIMEOUT, wait_until};

struct Burst {
    results: Vec<ClientResult>,
    origin_requests: u64,
}

pub(crate) async fn run(dir: Option<&Path>, report: &mut Report) -> Result<(), CommandError> {
    let site = report.broken.then(|| json!({ "rule": [{ "name": "demo", "bypass": true }] }));
    let options =
        ClusterOptions { site, ..ClusterOptions::new(report.regions(&["fra", "iad", "nrt"], 2)) };
    let cluster = DemoCluster::open(dir, &options).await?;
    let clients: usize = if report.is_long() { 500 } else { 200 };
    let edges = cluster.info.edges.len();
    let path = unique_paths(&Paths::discover(&cluster).await?.unique, rand::random(), 1)?;
    cluster.set_faults(&json!([{ "delay": "500ms" }])).await?;

    let text = format!("{clients} clients request one uncached page. The origin takes 0.5 s.");
    report.begin_phase("cold", &text);
    let cold = send_burst(&cluster, &path, clients).await?;

    cluster.expire_all().await?;
    report.begin_phase("expired", "The page expires, and all clients request it again.");
    let expired = send_burst(&cluster, &path, clients).await?;
    cluster.set_faults(&json!([])).await?;

    let rest = "simultaneous requests for one uncached page reached the origin";
    report.set_answer(format_share(cold.origin_requests, clients), rest);
    report.show("start", "edges", edges);
    for (when, herd) in [("cold", cold), ("expired", expired)] {
        let origin_requests = herd.origin_requests as f64;
        let claim = format!("{when}: requests that reached the origin");
        report.check_count(&claim, origin_requests, Bound::Exactly(edges as f64));
        let successful =
            herd.results.iter().filter(|result| result.status == Some(200)).count() as f64;
        let claim = format!("{when}: successful clients");
        report.check_count(&claim, successful, Bound::Exactly(clients as f64));
        let slowest = herd.results.iter().map(|result| result.elapsed).max();
        let claim = format!("{when}: time until the last response");
        report.record_time(&claim, slowest);
        report.show(when, "requests that reached the origin", origin_requests);
        report.show(when, "clients served", format_share(successful, clients));
    }
    Ok(())
}

async fn send_burst(
    cluster: &DemoCluster,
    path: &[PathAndQuery],
    clients: usize,
) -> Result<Burst, CommandError> {
    let before = cluster.origin_requests().await?;
    let results =
        run_burst(&cluster.edge_endpoints()?, path, clients, Duration::ZERO, TIMEOUT).await?;
    // All clients may have been served stale before the revalidation reached the origin.
    wait_until(async || cluster.edge_stats().await.in_flight == 0).await;
    Ok(Burst { results, origin_requests: cluster.origin_requests().await? - before })
}
