//! A region is added under load: it gets clients when its caches are warm, and they notice
//! nothing.

use std::time::{Duration, Instant};

use meridian_control_wire::steering::Steering;
use meridian_load::catalogue::list_origin;
use meridian_report::client::Client;
use meridian_support::error::CommandError;

use crate::clients::ClientPool;
use crate::cluster::{ClusterOptions, DemoCluster};
use crate::report::{Bound, Report};
use crate::results::{format_share, format_time};
use crate::wait::connect;

const NEW_REGION: &str = "syd";

/// Clients in Sydney, each with one request at a time.
const CLIENTS: usize = 4;

/// How long a removed region still serves clients that were steered to it.
const DRAIN: Duration = Duration::from_secs(1);

/// The reason in a ranking for an edge whose heartbeats are late.
const UNHEALTHY: &str = "unhealthy";

/// Where a request went.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Route {
    /// To the added region.
    Cold {
        is_hit: bool,
    },
    /// To another region, because the heartbeats of the added edges were late.
    Failover,
    OtherRegion,
}

pub(crate) async fn run(report: &mut Report) -> Result<(), CommandError> {
    let options = ClusterOptions::new(report.regions(&["nrt", "iad"], 1));
    let cluster =
        DemoCluster::start(&ClusterOptions { site: Some(ClusterOptions::long_ttl()), ..options })
            .await?;
    let edges = if report.is_long() { "2" } else { "1" };
    let observe_time = Duration::from_secs(u64::from(report.seconds)) / 2;
    let listed = list_origin(&cluster.origin_admin()?).await;
    let listed = listed.map_err(|error| CommandError::Failed(error.to_string()))?;
    let paths: Vec<String> = listed.into_iter().map(|listed| listed.path.to_string()).collect();
    let text = format!(
        "{CLIENTS} clients in Sydney request {} files; Tokyo is the nearest region.",
        paths.len()
    );
    report.begin_phase("without", &text);
    let tokyo = connect_to_tokyo(&cluster)?;
    for path in &paths {
        tokyo.get_bytes(path).await?; // slow clients would not reach every path in time
    }
    let clients = start_clients(&cluster, &paths)?;
    clients.run_for(observe_time).await?;

    report.begin_phase("added", "A region is added in Sydney.");
    let started = Instant::now();
    let mut add = vec!["region", NEW_REGION, "add", "--edges", edges];
    add.extend((!report.broken).then_some("--warm"));
    cluster.run_command(&add).await?;
    let added = Instant::now();
    report.show(
        "Sydney is added",
        "time until it gets clients",
        format_time(Some(added - started)),
    );
    let (misses, mismatches) = check_first_requests(&cluster, &paths).await?;
    clients.run_for(observe_time).await?;

    report.begin_phase("removed", "The region is removed.");
    let removal_started = Instant::now();
    cluster.run_command(&["region", NEW_REGION, "remove"]).await?;
    clients.run_for(observe_time).await?;
    let records = clients.stop().await;

    let zero = Bound::Exactly(0.0);
    let first = format!("of {} per edge", paths.len());
    // The first request for a path may be that of a client.
    let missed =
        records.iter().filter(|record| record.result == Some(Route::Cold { is_hit: false }));
    let misses = f64::from(misses) + missed.count() as f64;
    report.check_count("added: first requests that were not hits", misses, zero);
    report.check_amount(
        "added: responses that differ from Tokyo's",
        f64::from(mismatches),
        &first,
        zero,
    );
    let during =
        records.iter().filter(|record| record.started >= added && record.ended < removal_started);
    let count = |route| during.clone().filter(|record| record.result == Some(route)).count() as f64;
    let total = format!("of {}", during.clone().count());
    let claim = "added: clients in Sydney sent to other regions";
    report.check_amount(claim, count(Route::OtherRegion), &total, zero);
    report.record_value(
        "added: failovers while heartbeats were late",
        count(Route::Failover),
        &total,
    );
    let errors = records.iter().filter(|record| record.result.is_none()).count() as f64;
    report.check_amount("whole demo: errors", errors, &format!("of {}", records.len()), zero);
    report.show("Sydney is added", "cache misses", misses);
    report.show("Sydney is added", "files that differ from Tokyo's", mismatches);
    report.show("whole demo", "failed requests", format_share(errors, records.len()));
    report.set_answer(misses, "requests missed the cache in a region that was added under load");
    Ok(())
}

fn connect_to_tokyo(cluster: &DemoCluster) -> Result<Client, CommandError> {
    let edge = cluster.info.edges.iter().find(|edge| edge.region.as_str() == "nrt");
    let edge = edge.ok_or_else(|| CommandError::Failed("no edge in nrt".to_owned()))?;
    Ok(connect(&edge.url, None)?)
}

/// Requests each of `paths` from each new edge. Returns how many were not hits, and how many had a
/// different body than in the nearest region.
async fn check_first_requests(
    cluster: &DemoCluster,
    paths: &[String],
) -> Result<(u32, u32), CommandError> {
    let mut misses = 0;
    let mut mismatches = 0;
    let info = cluster.reload_info()?;
    let tokyo = connect_to_tokyo(cluster)?;
    for edge in info.edges.iter().filter(|edge| edge.region.as_str() == NEW_REGION) {
        let edge = connect(&edge.url, None)?;
        for path in paths {
            misses += u32::from(!edge.cache_status(path).await?.contains("; hit"));
            mismatches += u32::from(edge.get_bytes(path).await? != tokyo.get_bytes(path).await?);
        }
    }
    Ok((misses, mismatches))
}

/// Starts clients in Sydney that request one path after the other, through `/v1/steer`.
fn start_clients(
    cluster: &DemoCluster,
    paths: &[String],
) -> Result<ClientPool<Route>, CommandError> {
    let control = cluster.info.controls.first();
    let control = control.ok_or_else(|| CommandError::Failed("no control replica".to_owned()))?;
    let control = connect(&control.url, cluster.token.clone())?;
    let paths = paths.to_vec();
    Ok(ClientPool::start(CLIENTS, move |number| {
        let path = paths.get(number % paths.len().max(1)).cloned().unwrap_or_default();
        let control = control.clone();
        async move {
            let started = Instant::now();
            match request_steered(&control, &path).await {
                // The client was too slow to use its steering decision before the drain ended, so
                // it retries.
                Err(_) if started.elapsed() > DRAIN => request_steered(&control, &path).await,
                result => result,
            }
        }
    }))
}

/// Requests `path` from the edge that the control plane chooses.
async fn request_steered(control: &Client, path: &str) -> Result<Route, CommandError> {
    let Steering { ranking, .. } =
        control.get(&format!("/v1/steer?from={NEW_REGION}&url={path}")).await?;
    // Like the front door, it tries an unhealthy edge if there is no other.
    let usable = ranking.iter().find(|edge| edge.usable);
    let edge = usable.or_else(|| ranking.iter().find(|edge| edge.reason == UNHEALTHY));
    let edge = edge.ok_or_else(|| CommandError::Failed("no edge".to_owned()))?;
    let status = connect(&edge.url.to_string(), None)?.cache_status(path).await?;
    if edge.region.as_str() == NEW_REGION {
        return Ok(Route::Cold { is_hit: status.contains("; hit") });
    }
    let is_late =
        ranking.iter().any(|edge| edge.region.as_str() == NEW_REGION && edge.reason == UNHEALTHY);
    Ok(if is_late { Route::Failover } else { Route::OtherRegion })
}
