//! `meridian region`: drains regions, and adds or removes them.
//!
//! # Invariants
//! - A new region is drained until all of its edges are ready. A removed one is drained before its
//!   first edge stops.

use std::cmp::Ordering;
use std::path::Path;
use std::time::Duration;

use meridian_config::places::{find_place, round_trip};
use meridian_control_wire::seed::{SeedOrder, SeedState, SeedUrl, SeedView};
use meridian_control_wire::{
    EdgeState, Edges, Intent, IntentRequest, RegionState, RegionView, Regions,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::cli::{RegionAction, RegionArgs};
use crate::error::CommandError;
use crate::output::{Format, notice, write_result};
use crate::run::runtime;
use crate::seed::patience::patiently;
use crate::target::{EdgeAddress, Target};
use crate::up::orders::{RegionChange, ask};

/// Interval between status checks.
const LOOK: Duration = Duration::from_millis(50);

/// Time limit until the control plane knows edges that are ready.
const KNOWN_WITHIN: Duration = Duration::from_secs(30);

/// Time until front doors know of a drain, and clients that they sent before have made their
/// requests.
const SETTLES: Duration = Duration::from_secs(1);

/// Limit of responses that a new region fetches from the nearest one.
const WARM: usize = 5_000;

/// The result of `add` or `remove`.
#[derive(Debug, Serialize)]
struct Changed {
    region: String,
    edges: Vec<String>,
    /// Number of responses that it has fetched at the start.
    #[serde(skip_serializing_if = "Option::is_none")]
    seeded: Option<u64>,
}

/// Changes the region in the control plane, and in a running `up` if edges start or stop.
pub(crate) fn region(args: &RegionArgs) -> Result<(), CommandError> {
    let target = Target::find(&args.target)?;
    let format = Format::of(args.target.json);
    let intended = |intent, effect: &str| {
        let answer = runtime(1)?.block_on(intend(&target, args, intent))?;
        write_result(&answer, format, |_| format!("{} is {effect}", args.region))
    };
    let Some(action) = args.action else {
        let shown = runtime(1)?.block_on(state(&target, args.region.as_str()))?;
        return write_result(&shown, format, described);
    };
    match action {
        RegionAction::Drain => intended(Intent::Drained, "drained: it gets no new clients"),
        RegionAction::Undrain => {
            intended(Intent::Active, "active: it gets clients again, if it is healthy")
        }
        RegionAction::Add => {
            let changed = runtime(1)?.block_on(add(&target, args))?;
            write_result(&changed, format, |changed| {
                let seeded = changed.seeded.map(|urls| format!(", with {urls} URLs cached"));
                let (region, edges) = (&changed.region, changed.edges.join(", "));
                format!("{region} now gets clients: {edges}{}", seeded.unwrap_or_default())
            })
        }
        RegionAction::Remove => {
            let changed = runtime(1)?.block_on(remove(&target, args))?;
            write_result(&changed, format, |changed| {
                format!("removed {}: {}", changed.region, changed.edges.join(", "))
            })
        }
    }
}

/// The region as the control plane sees it.
async fn state(target: &Target, region: &str) -> Result<RegionView, CommandError> {
    let all: Regions = target.control.get_edge_state("/v1/regions").await?;
    let known = Vec::from_iter(all.regions.iter().map(|one| one.region.to_string())).join(", ");
    let found = all.regions.into_iter().find(|one| one.region.as_str() == region);
    found.ok_or_else(|| {
        CommandError::Usage(format!("there is no region {region}; the regions are {known}"))
    })
}

/// `fra, Frankfurt: active, 2 of 2 edges healthy`.
fn described(region: &RegionView) -> String {
    let city = if region.city.is_empty() { String::new() } else { format!(", {}", region.city) };
    let effect = match region.state {
        RegionState::Active | RegionState::Degraded => "",
        RegionState::Down | RegionState::Drained => "; it gets no new clients",
    };
    let (state, edges) = (region.state.as_str(), &region.edges);
    format!(
        "{}{city}: {state}, {} of {} edges healthy{effect}",
        region.region, edges.healthy, edges.total
    )
}

async fn intend(
    target: &Target,
    args: &RegionArgs,
    intent: Intent,
) -> Result<RegionView, CommandError> {
    let path = format!("/v1/regions/{}/intent", args.region);
    let order = json!(IntentRequest { state: intent });
    let region = patiently(async || target.control.put(&path, &order).await).await?;
    RegionView::deserialize(region).map_err(|error| CommandError::Failed(error.to_string()))
}

/// The folder of the `up` to change.
fn here(target: &Target) -> Result<&Path, CommandError> {
    if target.cluster.is_some() {
        return Ok(&target.dir);
    }
    let text = "the edges of this cluster are not managed by `up`: drain the region, start the \
                edges there, then undrain it";
    Err(CommandError::Usage(text.to_owned()))
}

async fn ordered(dir: &Path, order: RegionChange) -> Result<Vec<String>, CommandError> {
    let dir = dir.to_owned();
    let ended = tokio::task::spawn_blocking(move || ask(&dir, &order)).await;
    let answer = ended.map_err(|error| CommandError::Failed(error.to_string()))?;
    let answer = answer
        .map_err(|error| CommandError::Failed(format!("cannot reach the running `up`: {error}")))?;
    answer.map_err(CommandError::Failed)
}

async fn add(target: &Target, args: &RegionArgs) -> Result<Changed, CommandError> {
    let dir = here(target)?;
    if find_place(args.region.as_str()).is_none() {
        let text = format!("{} is not a known region", args.region);
        return Err(CommandError::Usage(text));
    }
    let before = target.edges().await?;
    if before.iter().any(|edge| edge.region == args.region) {
        return Err(CommandError::Usage(format!("region {} already has edges", args.region)));
    }
    intend(target, args, Intent::Drained).await?;
    let order = RegionChange::Add { region: args.region.clone(), edges: args.edges.get() };
    let added = async {
        let edges = ordered(dir, order).await?;
        known(target, &edges).await?;
        Ok::<_, CommandError>(edges)
    };
    let edges = match added.await {
        Ok(edges) => edges,
        Err(error) => {
            // Cleans up after a failure: removes the edges and the drain.
            drop(ordered(dir, RegionChange::Remove { region: args.region.clone() }).await);
            drop(intend(target, args, Intent::Active).await);
            return Err(error);
        }
    };
    let seeded = if args.warm { Some(warm(target, args, &before).await?) } else { None };
    intend(target, args, Intent::Active).await?;
    Ok(Changed { region: args.region.to_string(), edges, seeded })
}

/// Waits until the control plane knows the edges.
async fn known(target: &Target, names: &[String]) -> Result<(), CommandError> {
    let end = Instant::now() + KNOWN_WITHIN;
    loop {
        let known: Edges = target.control.get_edge_state("/v1/edges").await?;
        let healthy = |name: &String| {
            let mut edges = known.edges.iter();
            edges.any(|edge| edge.name.as_str() == name && edge.state == EdgeState::Healthy)
        };
        if names.iter().all(healthy) {
            return Ok(());
        }
        if Instant::now() > end {
            let text = "the edges run, but the control plane does not receive their heartbeats; \
                        the region stays drained";
            return Err(CommandError::Failed(text.to_owned()));
        }
        sleep(LOOK).await;
    }
}

/// Lets the new edges fetch what the nearest region has stored. Returns the number of URLs.
async fn warm(
    target: &Target,
    args: &RegionArgs,
    before: &[EdgeAddress],
) -> Result<u64, CommandError> {
    let far = |edge: &EdgeAddress| round_trip(args.region.as_str(), edge.region.as_str());
    let nearest = before.iter().min_by(|a, b| match (far(a), far(b)) {
        (Some(a), Some(b)) => a.cmp(&b),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (None, None) => Ordering::Equal,
    });
    let Some(nearest) = nearest else { return Ok(0) };
    let stored: Vec<SeedUrl> =
        target.edge_reader(nearest)?.get(&format!("/v1/stored?most={WARM}")).await?;
    if stored.is_empty() {
        notice(&format!("{} has no cached responses: {} starts empty", nearest.name, args.region));
        return Ok(0);
    }
    let urls = stored.len();
    let order = SeedOrder { urls: stored, regions: vec![args.region.clone()], pin_until: None };
    let mut view: SeedView = target.control.post("/v1/seeds", &order).await?;
    while view.state == SeedState::Running {
        sleep(LOOK).await;
        let path = format!("/v1/seeds/{}", view.id);
        view = patiently(async || target.control.get(&path).await).await?;
    }
    if view.state != SeedState::Done {
        notice(&format!(
            "not all of {urls} URLs could be fetched: meridian seed --show {}",
            view.id
        ));
    }
    Ok(view.edges.iter().map(|edge| edge.stored).min().unwrap_or(0))
}

async fn remove(target: &Target, args: &RegionArgs) -> Result<Changed, CommandError> {
    let dir = here(target)?;
    target.edges_in(Some(args.region.as_str())).await?;
    intend(target, args, Intent::Drained).await?;
    sleep(SETTLES).await;
    let edges = match ordered(dir, RegionChange::Remove { region: args.region.clone() }).await {
        Ok(edges) => edges,
        Err(error) => {
            intend(target, args, Intent::Active).await?;
            return Err(error);
        }
    };
    for edge in &edges {
        match target.control.delete::<Value>(&format!("/v1/edges/{edge}")).await {
            Ok(_) => {}
            Err(error) if error.is_missing() => {} // it has unregistered itself
            Err(error) => return Err(error.into()),
        }
    }
    intend(target, args, Intent::Active).await?;
    Ok(Changed { region: args.region.to_string(), edges, seeded: None })
}
