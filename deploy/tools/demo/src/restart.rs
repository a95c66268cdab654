//! An edge is killed under load, and URLs are purged before it is back. It then serves its cache
//! from disk, except for the purged URLs.

use std::path::Path;
use std::time::Instant;

use http::uri::PathAndQuery;
use meridian_control_wire::edge_status::{DiskStatus, EdgeStatus};
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::selector::Selector;
use meridian_load::client_stats::ClientStats;
use meridian_support::cluster::EdgeEntry;
use meridian_support::error::CommandError;
use rustix::process::Signal;

use crate::cluster::{ClusterOptions, DemoCluster, signal_edge};
use crate::load::{CACHED_PATHS, Load, Paths};
use crate::report::{Bound, Report};
use crate::results::{format_share, format_time};
use crate::wait::{TIMEOUT, connect, repeat_until};

/// Number of URLs that stay cached, and of those that are purged. The background load uses other
/// URLs, so that the demo sends the first request for each after the restart.
const URLS: usize = 20;

/// Requests per URL to warm the cache. An edge writes a response to disk on its second request; the
/// third finds it there.
const WARM_UP_REQUESTS: usize = 3;

/// Requests per second.
const RATE: f64 = 60.0;

/// Percentage points by which the hit ratio may drop.
const TOLERANCE: f64 = 2.0;

pub(crate) async fn run(dir: Option<&Path>, report: &mut Report) -> Result<(), CommandError> {
    let site = Some(ClusterOptions::long_ttl());
    let options = ClusterOptions::new(report.regions(&["fra", "iad"], 1));
    let cluster =
        DemoCluster::open(dir, &ClusterOptions { has_disk: !report.broken, site, ..options })
            .await?;
    let paths = Paths::discover(&cluster).await?;
    let edge = cluster.info.edges.first().cloned();
    let edge = edge.ok_or_else(|| CommandError::Failed("this cluster has no edge".to_owned()))?;
    let cached_urls = build_urls(&paths, "stays")?;
    let purged_urls = build_urls(&paths, "purged")?;
    fill_cache(&cluster, &paths, &edge, &[&cached_urls[..], &purged_urls[..]].concat()).await?;

    let text = format!("{RATE} requests for cached pages arrive each second.");
    report.begin_phase("normal", &text);
    let phase = report.seconds.div_ceil(2);
    let mut load = Load::start(&cluster, &paths, RATE, 0.0, TIMEOUT).await?;
    let mut normal = load.measure_for(report, phase).await;
    normal.traffic.merge(&load.drain().await?);

    let text = format!("{} is killed, and {URLS} of its pages are purged.", edge.name);
    report.begin_phase("killed", &text);
    let killed = Instant::now();
    signal_edge(&edge, Signal::KILL)?;
    purge(&cluster, &purged_urls).await?;
    let purged = Instant::now();
    cluster.wait_for_restart(&edge).await?;
    let is_loaded = |disk: &DiskStatus| disk.state != "loading";
    wait_for_status(&edge, |status, queried_at| {
        disk_matches(status, is_loaded) && has_purges_until(status, queried_at, purged)
    })
    .await?;
    let downtime = killed.elapsed();
    let cached_hits = count_hits(&edge, cached_urls.iter()).await?;
    let purged_hits = count_hits(&edge, purged_urls.iter()).await?;
    let kept = format_share(cached_hits, URLS);
    report.show("before", "hit ratio", format!("{:.0} %", hit_ratio(&normal.traffic)));
    report.show("edge is killed", "time until it is back", format_time(Some(downtime)));
    report.show("it is back", "pages still cached", &kept);
    report.show("it is back", "purged pages still cached", format_share(purged_hits, URLS));
    report.set_answer(kept, "pages were still cached after their edge was killed and restarted");
    load.measure_for(report, 1).await; // the second in which the edge was down
    load.drain().await?;

    report.begin_phase("back", "The requests continue.");
    let mut after = load.measure_for(report, phase).await;
    after.traffic.merge(&load.stop().await?);

    let total = format!("of {URLS}");
    let zero = Bound::Exactly(0.0);
    let claim = "back: URLs whose old content answers the first request";
    report.check_amount(claim, cached_hits as f64, &total, Bound::Exactly(URLS as f64));
    report.check_amount(
        "back: purged URLs that are answered from the cache",
        purged_hits as f64,
        &total,
        zero,
    );
    let min = Bound::AtLeast(hit_ratio(&normal.traffic) - TOLERANCE);
    report.check_amount(
        "back: hit ratio of the clients, as before",
        hit_ratio(&after.traffic),
        "%",
        min,
    );
    let errors = after.traffic.total().errors as f64;
    report.check_count("back: failed requests", errors, zero);
    report.record_time("from the kill until it is back", Some(downtime));
    Ok(())
}

/// Separate cache keys for the files that the background load requests.
fn build_urls(paths: &Paths, name: &str) -> Result<Vec<PathAndQuery>, CommandError> {
    let variant = |(number, path): (usize, &PathAndQuery)| {
        PathAndQuery::try_from(format!("{}?{name}={number}", path.path()))
            .map_err(|error| CommandError::Failed(error.to_string()))
    };
    paths.cached.iter().cycle().take(URLS).enumerate().map(variant).collect()
}

/// Makes the edge cache `extra` and the paths of the background load, in memory and on disk.
async fn fill_cache(
    cluster: &DemoCluster,
    paths: &Paths,
    edge: &EdgeEntry,
    extra: &[PathAndQuery],
) -> Result<(), CommandError> {
    // An edge drops what it has cached before its first contact with the control plane.
    let started = Instant::now();
    for other in &cluster.info.edges {
        wait_for_status(other, |status, queried_at| has_purges_until(status, queried_at, started))
            .await?;
    }
    paths.warm(cluster).await?;
    for _ in 0..WARM_UP_REQUESTS {
        count_hits(edge, paths.cached.iter().chain(extra)).await?;
    }
    let urls = (CACHED_PATHS + extra.len()) as u64;
    let is_written = |disk: &DiskStatus| disk.waiting_bytes == 0 && disk.urls >= urls;
    wait_for_status(edge, |status, _queried_at| disk_matches(status, is_written)).await
}

/// Requests each path once, and returns the number of hits.
async fn count_hits(
    edge: &EdgeEntry,
    paths: impl Iterator<Item = &PathAndQuery>,
) -> Result<usize, CommandError> {
    let client = connect(&edge.url, None)?;
    let mut hits = 0;
    for path in paths {
        hits += usize::from(client.cache_status(path.as_str()).await?.contains("; hit"));
    }
    Ok(hits)
}

/// Waits until the edge's status satisfies `condition`, which also gets the time of the query.
async fn wait_for_status(
    edge: &EdgeEntry,
    condition: impl Fn(&EdgeStatus, Instant) -> bool,
) -> Result<(), CommandError> {
    let admin = connect(&edge.admin, None)?;
    let attempt = async || {
        let queried_at = Instant::now();
        let status = admin.get::<EdgeStatus>("/v1/status").await;
        (status.as_ref().is_ok_and(|status| condition(status, queried_at)), status)
    };
    let (is_ready, status) = repeat_until(attempt, |(is_ready, _)| *is_ready).await;
    if is_ready {
        return Ok(());
    }
    let EdgeStatus { control, disk, .. } = status?;
    Err(CommandError::Failed(format!("{} is not ready: {control:?}, {disk:?}", edge.name)))
}

/// Whether an edge has all purges that were accepted before `since`. A restarted edge remembers its
/// last sync, so it is not enough that it reports a staleness.
fn has_purges_until(status: &EdgeStatus, queried_at: Instant, since: Instant) -> bool {
    let staleness = status.control.as_ref().and_then(|control| control.staleness_seconds);
    staleness.is_some_and(|seconds| seconds < queried_at.duration_since(since).as_secs_f64())
}

/// Whether the disk status satisfies `condition`. True without a disk: there is nothing to wait
/// for, and the checks will fail.
fn disk_matches(status: &EdgeStatus, condition: impl Fn(&DiskStatus) -> bool) -> bool {
    status.disk.as_ref().is_none_or(condition)
}

async fn purge(cluster: &DemoCluster, paths: &[PathAndQuery]) -> Result<(), CommandError> {
    let selectors = paths.iter().map(|path| Selector::Url(path.to_string())).collect();
    let request = PurgeSpec::new(selectors, false);
    // Not "effective": the killed edge could not acknowledge it.
    cluster.purge(&request, "none", |_| true).await.map(drop)
}

/// The hit ratio of cached paths, in percent.
fn hit_ratio(traffic: &ClientStats) -> f64 {
    100.0 * traffic.cached.hits as f64 / traffic.cached.requests.max(1) as f64
}
