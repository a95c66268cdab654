//! A region is added under load: it gets clients when its stores are filled, and they notice
//! nothing.

use std::time::{Duration, Instant};

use meridian_control_wire::steering::Steering;
use meridian_load::catalogue::list_origin;

use crate::client::Client;
use crate::demo::stage::{Setup, Stage};
use crate::demo::story::{Bound, Story, milliseconds};
use crate::demo::visitors::Visitors;
use crate::demo::wait::connect;
use crate::error::CommandError;

/// The added region.
const COLD: &str = "syd";

/// Clients in Sydney, each with one request at a time.
const CLIENTS: usize = 4;

/// How long a removed region still answers clients that were sent there.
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
    /// To another one, because the heartbeats of the added edges were late.
    Failover,
    Elsewhere,
}

/// Runs the demo.
pub(crate) async fn play(running: Option<&Stage>, story: &mut Story) -> Result<(), CommandError> {
    if running.is_some() {
        let text = "this demo needs its own cluster: omit --dir, or try `meridian region syd add \
                    --warm`";
        return Err(CommandError::Usage(text.to_owned()));
    }
    let setup = Setup::new(story.regions(&["nrt", "iad"], 1));
    let stage = Stage::open(&Setup { site: Some(Setup::long_ttl()), ..setup }).await?;
    let edges = if story.is_long() { "2" } else { "1" };
    let watched = Duration::from_secs(u64::from(story.seconds)) / 2;
    let listed = list_origin(&stage.origin_admin()?).await;
    let listed = listed.map_err(|error| CommandError::Failed(error.to_string()))?;
    let paths: Vec<String> = listed.into_iter().map(|listed| listed.path.to_string()).collect();
    let text = format!(
        "{CLIENTS} clients in Sydney request {} files; Tokyo is the nearest region.",
        paths.len()
    );
    story.narrate("without", &text)?;
    let tokyo = connect_to_tokyo(&stage)?;
    for path in &paths {
        tokyo.bytes(path).await?; // slow clients would not reach every path in time
    }
    let clients = start_clients(&stage, &paths)?;
    clients.watch(watched).await?;

    story.narrate("coming", "Edges start in Sydney and fetch what Tokyo has cached.")?;
    let begun = Instant::now();
    let mut add = vec!["region", COLD, "add", "--edges", edges];
    add.extend((!story.broken).then_some("--warm"));
    stage.meridian(&add).await?;
    let there = Instant::now();
    story
        .show(&format!("  the region gets clients after {:.0} ms", milliseconds(there - begun)))?;
    let (misses, others) = first_requests(&stage, &paths).await?;
    clients.watch(watched).await?;

    story.narrate("going", "The region is removed.")?;
    let leaving = Instant::now();
    stage.meridian(&["region", COLD, "remove"]).await?;
    clients.watch(watched).await?;
    let visits = clients.stop().await;

    let none = Bound::Exactly(0.0);
    let first = format!("of {} per edge", paths.len());
    // The first request for a path may be that of a client.
    let missed = visits.iter().filter(|visit| visit.result == Some(Route::Cold { is_hit: false }));
    let misses = f64::from(misses) + missed.count() as f64;
    story.count("added: first requests that were not hits", misses, "", none);
    story.count("added: responses that differ from Tokyo's", f64::from(others), &first, none);
    let during = visits.iter().filter(|visit| visit.begun >= there && visit.ended < leaving);
    let count = |route| during.clone().filter(|visit| visit.result == Some(route)).count() as f64;
    let of = format!("of {}", during.clone().count());
    let claim = "added: clients in Sydney sent to other regions";
    story.count(claim, count(Route::Elsewhere), &of, none);
    story.measure("added: failovers while heartbeats were late", count(Route::Failover), &of);
    let errors = visits.iter().filter(|visit| visit.result.is_none()).count() as f64;
    story.count("whole demo: errors", errors, &format!("of {}", visits.len()), none);
    Ok(())
}

fn connect_to_tokyo(stage: &Stage) -> Result<Client, CommandError> {
    let edge = stage.cluster.edges.iter().find(|edge| edge.region.as_str() == "nrt");
    let edge = edge.ok_or_else(|| CommandError::Failed("no edge in nrt".to_owned()))?;
    Ok(connect(&edge.url, None)?)
}

/// Requests each of `paths` from each new edge. Returns how many were not hits, and how many had a
/// different body than in the nearest region.
async fn first_requests(stage: &Stage, paths: &[String]) -> Result<(u32, u32), CommandError> {
    let (mut misses, mut others) = (0, 0);
    let cluster = stage.cluster_now()?;
    let next = connect_to_tokyo(stage)?;
    for edge in cluster.edges.iter().filter(|edge| edge.region.as_str() == COLD) {
        let edge = connect(&edge.url, None)?;
        for path in paths {
            misses += u32::from(!edge.cache_status(path).await?.contains("; hit"));
            others += u32::from(edge.bytes(path).await? != next.bytes(path).await?);
        }
    }
    Ok((misses, others))
}

/// Starts clients in Sydney that request one path after the other, through `/v1/steer`.
fn start_clients(stage: &Stage, paths: &[String]) -> Result<Visitors<Route>, CommandError> {
    let control = stage.cluster.controls.first();
    let control = control.ok_or_else(|| CommandError::Failed("no control replica".to_owned()))?;
    let (control, paths) = (connect(&control.url, None)?, paths.to_vec());
    Ok(Visitors::start(CLIENTS, move |number| {
        let path = paths.get(number % paths.len().max(1)).cloned().unwrap_or_default();
        let control = control.clone();
        async move {
            let begun = Instant::now();
            match visit(&control, &path).await {
                // This client was too slow to use the answer; that is no fault of the drain.
                Err(_) if begun.elapsed() > DRAIN => visit(&control, &path).await,
                result => result,
            }
        }
    }))
}

/// Requests `path` from the edge that the control plane chooses.
async fn visit(control: &Client, path: &str) -> Result<Route, CommandError> {
    let Steering { ranking, .. } =
        control.get(&format!("/v1/steer?from={COLD}&url={path}")).await?;
    // Like the front door, it tries an unhealthy edge if there is no other.
    let usable = ranking.iter().find(|edge| edge.usable);
    let edge = usable.or_else(|| ranking.iter().find(|edge| edge.reason == UNHEALTHY));
    let edge = edge.ok_or_else(|| CommandError::Failed("no edge".to_owned()))?;
    let status = connect(&edge.url.to_string(), None)?.cache_status(path).await?;
    if edge.region.as_str() == COLD {
        return Ok(Route::Cold { is_hit: status.contains("; hit") });
    }
    let is_late =
        ranking.iter().any(|edge| edge.region.as_str() == COLD && edge.reason == UNHEALTHY);
    Ok(if is_late { Route::Failover } else { Route::Elsewhere })
}
