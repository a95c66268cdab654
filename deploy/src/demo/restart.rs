//! An edge is killed under load, and URLs are purged before it is back. What it had stored answers again
//! from its disk; what was purged does not.

use std::time::Instant;

use http::uri::PathAndQuery;
use meridian_control_wire::edge_status::{DiskStatus, EdgeStatus};
use meridian_control_wire::purge::PurgeOrder;
use meridian_control_wire::selector::Selector;
use meridian_load::seen::Seen;
use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::EdgeEntry;
use crate::demo::scene::{Paths, STORED, Scene};
use crate::demo::stage::{Setup, Stage, StageRef};
use crate::demo::story::{Bound, Story, milliseconds};
use crate::demo::wait::{TIMEOUT, connect, repeat_until, wait_until};
use crate::error::CommandError;

/// URLs that stay, and as many that are purged. The clients ask for others: so the first request for
/// each after the restart is one of this demo.
const URLS: usize = 20;

/// An edge writes to its disk what is requested twice. The third request finds it stored.
const REQUESTS: usize = 3;

/// Requests per second.
const RATE: f64 = 60.0;

/// The hit ratio may be so many points lower than before.
const TOLERANCE: f64 = 2.0;

/// Runs the demo.
pub(crate) async fn play(running: Option<&Stage>, story: &mut Story) -> Result<(), CommandError> {
    let (has_disk_cache, site) = (!story.broken, Some(Setup::long_ttl()));
    let setup = Setup::new(story.regions(&["fra", "iad"], 1));
    let stage = StageRef::of(running, &Setup { has_disk: has_disk_cache, site, ..setup }).await?;
    let paths = Paths::of(&stage).await?;
    let edge = stage.cluster.edges.first().cloned();
    let edge = edge.ok_or_else(|| CommandError::Failed("this cluster has no edge".to_owned()))?;
    let (stay, leave) = (variants(&paths, "stays")?, variants(&paths, "purged")?);
    store(&stage, &paths, &edge, &[&stay[..], &leave[..]].concat()).await?;

    story.narrate(
        "normal",
        &format!(
            "{} has {} URLs cached, in memory and on its disk. {RATE} requests arrive each second, \
             for {STORED} of them.",
            edge.name,
            2 * URLS + STORED
        ),
    )?;
    let phase = story.seconds.div_ceil(2);
    let mut scene = Scene::begin(&stage, &paths, RATE, 0.0, TIMEOUT).await?;
    let mut normal = scene.watch(story, phase).await?;
    normal.seen.add(&scene.drain().await?);

    story.narrate(
        "killed",
        &format!("{} gets SIGKILL, and {URLS} of its URLs are purged.", edge.name),
    )?;
    let killed = Instant::now();
    kill(&edge)?;
    purge(&stage, &leave).await?;
    let purged = Instant::now();
    wait_for_restart(&stage, &edge).await?;
    let is_loaded = |disk: &DiskStatus| disk.state != "loading";
    wait_for(&stage, &edge, |status, asked| {
        has_disk(status, is_loaded) && knows_purges(status, asked, purged)
    })
    .await?;
    let back = killed.elapsed();
    let (old, wrong) = (hits(&edge, stay.iter()).await?, hits(&edge, leave.iter()).await?);
    story.show(&format!(
        "  purged after {:.0} ms, back after {:.0} ms",
        milliseconds(purged.duration_since(killed)),
        milliseconds(back)
    ))?;
    scene.watch(story, 1).await?; // the second in which it was away
    scene.drain().await?;

    story.narrate("back", &format!("{} restarts with its cache intact.", edge.name))?;
    let mut after = scene.watch(story, phase).await?;
    after.seen.add(&scene.end().await?);

    let (of, none) = (format!("of {URLS}"), Bound::Exactly(0.0));
    let claim = "back: URLs whose old content answers the first request";
    story.count(claim, old as f64, &of, Bound::Exactly(URLS as f64));
    story.count("back: purged URLs that are answered from the cache", wrong as f64, &of, none);
    let least = Bound::AtLeast(hit_ratio(&normal.seen) - TOLERANCE);
    story.count("back: hit ratio of the clients, as before", hit_ratio(&after.seen), "%", least);
    let errors = after.seen.all().errors as f64;
    story.count("back: failed requests", errors, "", none);
    story.time("from the kill until it is back", Some(back));
    Ok(())
}

/// URLs of their own for this demo, with the content of those that the clients request.
fn variants(paths: &Paths, name: &str) -> Result<Vec<PathAndQuery>, CommandError> {
    let variant = |(number, path): (usize, &PathAndQuery)| {
        PathAndQuery::try_from(format!("{}?{name}={number}", path.path()))
            .map_err(|error| CommandError::Failed(error.to_string()))
    };
    paths.stored.iter().cycle().take(URLS).enumerate().map(variant).collect()
}

/// Has the edge store `own` and what the clients request, in memory and on its disk.
async fn store(
    stage: &Stage,
    paths: &Paths,
    edge: &EdgeEntry,
    own: &[PathAndQuery],
) -> Result<(), CommandError> {
    // What an edge stores before its first contact with the control plane does not outlast that.
    let begun = Instant::now();
    for each in &stage.cluster.edges {
        wait_for(stage, each, |status, asked| knows_purges(status, asked, begun)).await?;
    }
    paths.warm(stage).await?;
    for _ in 0..REQUESTS {
        hits(edge, paths.stored.iter().chain(own)).await?;
    }
    let urls = (STORED + own.len()) as u64;
    let is_written = |disk: &DiskStatus| disk.waiting_bytes == 0 && disk.urls >= urls;
    wait_for(stage, edge, |status, _asked| has_disk(status, is_written)).await
}

/// Requests each path once, and counts the answers from the store.
async fn hits(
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

/// Waits until an edge has this status. `is_so` also gets the time of the question.
async fn wait_for(
    stage: &Stage,
    edge: &EdgeEntry,
    is_so: impl Fn(&EdgeStatus, Instant) -> bool,
) -> Result<(), CommandError> {
    let admin = connect(&edge.admin, stage.token.clone())?;
    let look = async || {
        let asked = Instant::now();
        let status = admin.get::<EdgeStatus>("/v1/status").await;
        (status.as_ref().is_ok_and(|status| is_so(status, asked)), status)
    };
    let (is_ready, status) = repeat_until(look, |(is_ready, _)| *is_ready).await;
    if is_ready {
        return Ok(());
    }
    let EdgeStatus { control, disk, .. } = status?;
    Err(CommandError::Failed(format!("{} is not ready: {control:?}, {disk:?}", edge.name)))
}

/// Whether an edge has all purges that were accepted before `since`, which is before it was `asked`. A
/// restarted edge remembers when it last had all, so that any answer would not do.
fn knows_purges(status: &EdgeStatus, asked: Instant, since: Instant) -> bool {
    let staleness = status.control.as_ref().and_then(|control| control.staleness_seconds);
    staleness.is_some_and(|seconds| seconds < asked.duration_since(since).as_secs_f64())
}

/// An edge without a disk has nothing to wait for; then the claims fail.
fn has_disk(status: &EdgeStatus, in_state: impl Fn(&DiskStatus) -> bool) -> bool {
    status.disk.as_ref().is_none_or(in_state)
}

/// Purges these paths.
async fn purge(stage: &Stage, paths: &[PathAndQuery]) -> Result<(), CommandError> {
    let selectors = paths.iter().map(|path| Selector::Url(path.to_string())).collect();
    let order = PurgeOrder::new(selectors, false);
    // Not "effective": the killed edge could not acknowledge it.
    stage.purge(&order, "none", |_| true).await.map(drop)
}

/// Ends the process at once, like a crash.
fn kill(edge: &EdgeEntry) -> Result<(), CommandError> {
    let pid = edge.pid.and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| {
        CommandError::Usage(format!("{} is not a process of this machine", edge.name))
    })?;
    kill_process(pid, Signal::KILL)
        .map_err(|error| CommandError::System { what: "kill an edge", source: error.into() })
}

/// Waits until `up` has started it again, and it is ready.
async fn wait_for_restart(stage: &Stage, killed: &EdgeEntry) -> Result<(), CommandError> {
    let is_new =
        |edge: &EdgeEntry| edge.name == killed.name && edge.pid.is_some() && edge.pid != killed.pid;
    if wait_until(async || stage.cluster_now().is_ok_and(|now| now.edges.iter().any(is_new))).await
    {
        return Ok(());
    }
    Err(CommandError::Failed(format!("{} does not come back", killed.name)))
}

/// In percent.
fn hit_ratio(seen: &Seen) -> f64 {
    100.0 * seen.stored.hits as f64 / seen.stored.requests.max(1) as f64
}
