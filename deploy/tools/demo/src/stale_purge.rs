//! Purges during fetches, and a purge that one edge does not receive. No purged response is served
//! after the purge is effective, and the receipt names the missing edge.

use std::path::Path;
use std::time::{Duration, Instant};

use meridian_control_wire::purge::{Delivery, PurgeSpec};
use meridian_lab::scenarios::{build_purge, list_missing};
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::error::CommandError;
use serde_json::json;
use tokio::task::JoinSet;

use crate::cluster::{ClusterOptions, DemoCluster};
use crate::load::Paths;
use crate::report::{Bound, Report};
use crate::results::format_share;
use crate::wait::{connect, wait_until};

/// Delay of the origin's responses: usually long enough for a purge in between.
const DELAY: Duration = Duration::from_secs(1);

/// Max delay of the origin. The delay doubles each time the purge takes effect only after the
/// fetches.
const MAX_DELAY: Duration = Duration::from_secs(16);

/// An edge as a client sees it.
#[derive(Debug, Clone)]
struct Edge {
    name: String,
    client: Client,
    /// The path that is purged while it is being fetched.
    path: String,
}

impl Edge {
    async fn serves_hit(&self) -> Result<bool, ClientError> {
        Ok(self.fetch().await?.contains("; hit"))
    }

    /// Requests `path`, and returns the `Cache-Status`.
    async fn fetch(&self) -> Result<String, ClientError> {
        self.client.cache_status(&self.path).await
    }
}

pub(crate) async fn run(dir: Option<&Path>, report: &mut Report) -> Result<(), CommandError> {
    let options = ClusterOptions::new(report.regions(&["fra", "iad", "nrt"], 2));
    let cluster = DemoCluster::open(dir, &options).await?;
    let paths = Paths::discover(&cluster).await?;
    let path = paths.cached.first().ok_or_else(|| {
        CommandError::Usage("the origin of this cluster has no small file".to_owned())
    })?;
    let edges = connect_edges(&cluster, path.as_str())?;
    let rounds: u32 = if report.is_long() { 3 } else { 1 };
    // Purging cannot be turned off, so `--broken` purges the wrong URL.
    let request = build_purge(if report.broken { "/another-page" } else { path.as_str() }, false);
    report.begin_phase("in flight", "A purge arrives while every edge is fetching a page.");
    let mut delay = DELAY;
    let mut raced = 0;
    let mut stale_hits = 0;
    let mut requests = 0;
    while raced < rounds && delay <= MAX_DELAY {
        let slow = json!([{ "path": path.path(), "delay": format!("{}ms", delay.as_millis()) }]);
        cluster.set_faults(&slow).await?;
        if purge_during_fetches(&cluster, &edges, &request).await? {
            raced += 1;
        } else {
            delay *= 2;
        }
        cluster.set_faults(&json!([])).await?;
        for edge in &edges {
            requests += 1;
            stale_hits += u32::from(edge.serves_hit().await?);
        }
    }
    let claim = "in flight: purges that every edge applied during its fetch";
    report.check_count(claim, f64::from(raced), Bound::Exactly(f64::from(rounds)));
    let share = format_share(stale_hits, requests);
    report.show("purge during a fetch", "old pages afterwards", &share);
    report.set_answer(share, "requests got the old page after a purge that raced with its fetch");
    let requests = format!("of {requests}");
    let zero = Bound::Exactly(0.0);
    report.check_amount(
        "in flight: purged responses in later requests",
        f64::from(stale_hits),
        &requests,
        zero,
    );
    purge_with_isolated_edge(&cluster, &edges, &request, report).await
}

/// Lets every edge fetch its path, and sends `purge` meanwhile. Returns whether it took effect
/// before the first response.
async fn purge_during_fetches(
    cluster: &DemoCluster,
    edges: &[Edge],
    purge: &PurgeSpec,
) -> Result<bool, CommandError> {
    if let Some(edge) = edges.first() {
        cluster.purge_everywhere(&build_purge(&edge.path, false)).await?;
    }
    let target = cluster.origin_requests().await? + edges.len() as u64;
    let mut fetches = JoinSet::new();
    for edge in edges {
        let edge = edge.clone();
        fetches.spawn(async move { edge.fetch().await.map(|_status| Instant::now()) });
    }
    // A fetch that begins after the purge may be cached.
    if !wait_until(async || cluster.origin_requests().await.is_ok_and(|count| count >= target))
        .await
    {
        return Err(CommandError::Failed(
            "not every edge has sent a request to the origin".to_owned(),
        ));
    }
    cluster.purge_everywhere(purge).await?;
    let purged = Instant::now();
    let mut was_in_time = true;
    for responded_at in fetches.join_all().await {
        was_in_time &= responded_at? > purged;
    }
    Ok(was_in_time)
}

/// Checks a purge that one disconnected edge does not receive.
async fn purge_with_isolated_edge(
    cluster: &DemoCluster,
    edges: &[Edge],
    request: &PurgeSpec,
    report: &mut Report,
) -> Result<(), CommandError> {
    let Some((isolated, others)) = edges.split_last() else { return Ok(()) };
    for edge in edges {
        edge.fetch().await?; // now cached on every edge
    }
    let text = format!("{} is cut off from the control plane before a purge.", isolated.name);
    report.begin_phase("cut off", &text);
    cluster.cut(&isolated.name, "control").await?;
    let is_at_others =
        |edges: &Delivery| list_missing(edges).iter().all(|name| *name == isolated.name);
    let receipt = cluster.purge(request, "effective", is_at_others).await?;
    let missing = list_missing(&receipt.edges);
    let named = missing.len() == 1 && missing.contains(&isolated.name);
    let mut stale_hits = 0;
    for edge in others {
        stale_hits += u32::from(edge.serves_hit().await?);
    }
    let is_still_cached = isolated.serves_hit().await?;
    let phase = "one edge is cut off";
    report.show(phase, "edges that the purge reports missing", missing.len());
    report.show(phase, "old pages from that edge", format_share(u8::from(is_still_cached), 1));
    report.show(phase, "old pages from the others", format_share(stale_hits, others.len()));
    report.check("disconnected: the receipt names exactly this edge", named);
    let zero = Bound::Exactly(0.0);
    report.check_count(
        "disconnected: other edges that serve the purged response",
        f64::from(stale_hits),
        zero,
    );

    report.begin_phase("healed", "The links are restored.");
    let started = Instant::now();
    cluster.heal().await?;
    let is_everywhere = async || {
        cluster.purge_view(&receipt.id).await.is_ok_and(|view| view.edges.acked == view.edges.total)
    };
    wait_until(is_everywhere).await;
    report.record_time(
        "healed: until the edge has applied the missed purge",
        Some(started.elapsed()),
    );
    let stale_hits = f64::from(u8::from(isolated.serves_hit().await?));
    report.show("healed", "old pages from that edge", format_share(stale_hits, 1));
    report.check_count("healed: purged responses from that edge", stale_hits, zero);
    Ok(())
}

fn connect_edges(cluster: &DemoCluster, path: &str) -> Result<Vec<Edge>, CommandError> {
    let edge = |entry: &meridian_support::cluster::EdgeEntry| {
        let client = connect(&entry.url, None)?;
        Ok(Edge { name: entry.name.to_string(), client, path: path.to_owned() })
    };
    cluster.info.edges.iter().map(edge).collect()
}
