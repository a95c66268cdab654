//! `meridian region`: drains regions, and adds or removes them.
//!
//! # Invariants
//! - A new region is drained until all of its edges are ready. A removed one is drained before its
//!   first edge stops.
//! - In an origin outage, adding or removing a region moves no clients: pages do not follow them.

use std::cmp::Ordering;
use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use meridian_config::places::{find_place, round_trip};
use meridian_control_wire::edge_admin::StoreView;
use meridian_control_wire::seed::{SeedOrder, SeedState, SeedUrl, SeedView};
use meridian_control_wire::{
    EdgeState, Edges, Intent, IntentRequest, RegionState, RegionView, Regions,
};
use meridian_support::discovery::Search;
use meridian_support::error::CommandError;
use meridian_support::origin_outage::confirm_outage;
use meridian_support::output::{Format, print_notice, write_result};
use meridian_support::runtime::runtime;
use meridian_support::target::{EdgeAddress, Target};
use meridian_up::admin_socket::{RegionChange, send_request};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::cli::{RegionAction, RegionArgs};
use crate::commands::seed::retry::with_retries;

/// Interval between status checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Timeout for ready edges to become healthy in the control plane.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for front doors to learn of a drain, and for clients that they already redirected to send
/// their requests.
const DRAIN_DELAY: Duration = Duration::from_secs(1);

/// Max time for finding out whether a drain needs a warning.
const WARNING_TIMEOUT: Duration = Duration::from_secs(8);

/// Max responses that a new region fetches from the nearest one.
const MAX_WARM_URLS: usize = 5_000;

/// The result of `add_region` or `remove_region`.
#[derive(Debug, Serialize)]
struct ChangeResult {
    region: String,
    edges: Vec<String>,
    /// Number of responses cached by `--warm`.
    #[serde(skip_serializing_if = "Option::is_none")]
    seeded: Option<u64>,
}

/// Changes the region in the control plane, and in a running `up` if edges start or stop.
pub(crate) fn run_region(args: &RegionArgs) -> Result<(), CommandError> {
    let search = if args.action.is_none() { Search::Machine } else { Search::Here };
    let target = Target::search(&args.target, search)?;
    let format = Format::from_flag(args.target.json);
    let apply = |intent, effect: &str| {
        let response = runtime(1)?.block_on(set_intent(&target, args, intent))?;
        write_result(&response, format, |_| format!("{} is {effect}", args.region))
    };
    let Some(action) = args.action else {
        let view = runtime(1)?.block_on(fetch_region(&target, args.region.as_str()))?;
        return write_result(&view, format, format_region);
    };
    match action {
        RegionAction::Drain => {
            apply(Intent::Drained, "drained: it gets no new clients")?;
            runtime(1)?.block_on(warn_of_outage(&target, args));
            Ok(())
        }
        RegionAction::Undrain => {
            apply(Intent::Active, "active: it gets clients again, if it is healthy")
        }
        RegionAction::Add => {
            let changed = runtime(1)?.block_on(add_region(&target, args))?;
            write_result(&changed, format, |changed| {
                let seeded = changed.seeded.map(|urls| format!(", with {urls} URLs cached"));
                let region = &changed.region;
                let edges = changed.edges.join(", ");
                format!("{region} now gets clients: {edges}{}", seeded.unwrap_or_default())
            })
        }
        RegionAction::Remove => {
            let changed = runtime(1)?.block_on(remove_region(&target, args))?;
            write_result(&changed, format, |changed| {
                format!("removed {}: {}", changed.region, changed.edges.join(", "))
            })
        }
    }
}

/// The region as the control plane sees it.
async fn fetch_region(target: &Target, region: &str) -> Result<RegionView, CommandError> {
    let all: Regions = target.control.get_edge_state("/v1/regions").await?;
    let names = Vec::from_iter(all.regions.iter().map(|view| view.region.to_string())).join(", ");
    let found = all.regions.into_iter().find(|view| view.region.as_str() == region);
    found.ok_or_else(|| {
        CommandError::Usage(format!("there is no region {region}; the regions are {names}"))
    })
}

/// Formats a region, for example `fra, Frankfurt: active, 2 of 2 edges healthy`.
fn format_region(region: &RegionView) -> String {
    let city = if region.city.is_empty() { String::new() } else { format!(", {}", region.city) };
    let effect = match region.state {
        RegionState::Active | RegionState::Degraded => "",
        RegionState::Down | RegionState::Drained => "; it gets no new clients",
    };
    let state = region.state.as_str();
    let edges = &region.edges;
    format!(
        "{}{city}: {state}, {} of {} edges healthy{effect}",
        region.region, edges.healthy, edges.total
    )
}

async fn set_intent(
    target: &Target,
    args: &RegionArgs,
    intent: Intent,
) -> Result<RegionView, CommandError> {
    let path = format!("/v1/regions/{}/intent", args.region);
    let request = json!(IntentRequest { state: intent });
    let region = with_retries(async || target.control.put(&path, &request).await).await?;
    RegionView::deserialize(region).map_err(|error| CommandError::Failed(error.to_string()))
}

/// The directory of the running `up`. Fails if `up` does not manage the cluster.
fn local_dir(target: &Target) -> Result<&Path, CommandError> {
    if target.cluster.is_some() {
        return Ok(&target.dir);
    }
    let text = "the edges of this cluster are not managed by `up`: drain the region, start the \
                edges there, then undrain it";
    Err(CommandError::Usage(text.to_owned()))
}

async fn request_change(dir: &Path, request: RegionChange) -> Result<Vec<String>, CommandError> {
    let dir = dir.to_owned();
    let joined = tokio::task::spawn_blocking(move || send_request(&dir, &request)).await;
    let response = joined.map_err(|error| CommandError::Failed(error.to_string()))?;
    let response = response
        .map_err(|error| CommandError::Failed(format!("cannot reach the running `up`: {error}")))?;
    response.map_err(CommandError::Failed)
}

async fn add_region(target: &Target, args: &RegionArgs) -> Result<ChangeResult, CommandError> {
    let dir = local_dir(target)?;
    if find_place(args.region.as_str()).is_none() {
        let text = format!("{} is not a known region", args.region);
        return Err(CommandError::Usage(text));
    }
    let existing = target.edges().await?;
    if existing.iter().any(|edge| edge.region == args.region) {
        return Err(CommandError::Usage(format!("region {} already has edges", args.region)));
    }
    set_intent(target, args, Intent::Drained).await?;
    let request = RegionChange::Add { region: args.region.clone(), edges: args.edges.get() };
    let added = async {
        let edges = request_change(dir, request).await?;
        wait_healthy(target, &edges).await?;
        Ok::<_, CommandError>(edges)
    };
    let edges = match added.await {
        Ok(edges) => edges,
        Err(error) => {
            // Cleans up after a failure: removes the edges and the drain.
            drop(request_change(dir, RegionChange::Remove { region: args.region.clone() }).await);
            drop(set_intent(target, args, Intent::Active).await);
            return Err(error);
        }
    };
    if let Some(origin) = find_unshielded_outage(target).await? {
        return Err(CommandError::Failed(format!(
            "{region} has started, but stays drained: {origin} is failing, and the new edges have no \
         pages. To send it clients: meridian region {region} undrain",
            region = args.region
        )));
    }
    let seeded = if args.warm { Some(warm_region(target, args, &existing).await?) } else { None };
    set_intent(target, args, Intent::Active).await?;
    Ok(ChangeResult { region: args.region.to_string(), edges, seeded })
}

/// The name of a failing origin, if each region has only its own pages.
async fn find_unshielded_outage(target: &Target) -> Result<Option<String>, CommandError> {
    let outage = confirm_outage(target).await?;
    Ok(outage.filter(|outage| !outage.has_shield).map(|outage| outage.origin))
}

/// A drain is urgent and can be undone, so it is not refused, and this check comes after it.
async fn warn_of_outage(target: &Target, args: &RegionArgs) {
    if let Ok(Ok(Some(origin))) = timeout(WARNING_TIMEOUT, find_unshielded_outage(target)).await {
        print_notice(&format!(
            "warning: {origin} is failing, so pages that only {region} has are unavailable until: \
             meridian region {region} undrain",
            region = args.region
        ));
    }
}

/// Waits until the control plane lists the edges as healthy.
async fn wait_healthy(target: &Target, names: &[String]) -> Result<(), CommandError> {
    let deadline = Instant::now() + REGISTER_TIMEOUT;
    loop {
        let registry: Edges = target.control.get_edge_state("/v1/edges").await?;
        let healthy = |name: &String| {
            let mut edges = registry.edges.iter();
            edges.any(|edge| edge.name.as_str() == name && edge.state == EdgeState::Healthy)
        };
        if names.iter().all(healthy) {
            return Ok(());
        }
        if Instant::now() > deadline {
            let text = "the region was not added: the control plane did not receive the \
                        heartbeats of its edges";
            return Err(CommandError::Failed(text.to_owned()));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Seeds the new edges with the most used URLs of the nearest region. Returns their number.
async fn warm_region(
    target: &Target,
    args: &RegionArgs,
    existing: &[EdgeAddress],
) -> Result<u64, CommandError> {
    let rtt = |edge: &EdgeAddress| round_trip(args.region.as_str(), edge.region.as_str());
    let nearest = existing.iter().min_by(|a, b| match (rtt(a), rtt(b)) {
        (Some(a), Some(b)) => a.cmp(&b),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (None, None) => Ordering::Equal,
    });
    let Some(nearest) = nearest else { return Ok(0) };
    // With a front door or a region cache, each edge has only its share of the URLs.
    let mut lists = Vec::new();
    let mut failure = None;
    for edge in existing.iter().filter(|edge| edge.region == nearest.region) {
        match target.edge_reader(edge)?.get(&format!("/v1/stored?most={MAX_WARM_URLS}")).await {
            Ok(list) => lists.push(list),
            Err(error) => {
                print_notice(&format!("cannot list the URLs of {}: {error}", edge.name));
                failure = Some(error);
            }
        }
    }
    if let Some(error) = failure.filter(|_| lists.is_empty()) {
        return Err(error.into());
    }
    let stored = select_urls(&lists, find_warm_budget(target, args).await?);
    if stored.is_empty() {
        print_notice(&format!(
            "{} has no cached responses: {} starts empty",
            nearest.region, args.region
        ));
        return Ok(0);
    }
    let urls = stored.len();
    let request =
        SeedOrder { urls: stored, regions: vec![args.region.clone()], ..SeedOrder::default() };
    let mut view: SeedView = target.control.post("/v1/seeds", &request).await?;
    while view.state == SeedState::Running {
        sleep(POLL_INTERVAL).await;
        let path = format!("/v1/seeds/{}", view.id);
        view = with_retries(async || target.control.get(&path).await).await?;
    }
    if view.state != SeedState::Done {
        print_notice(&format!(
            "not all of {urls} URLs could be fetched: meridian seed --show {}",
            view.id
        ));
    }
    Ok(view.edges.iter().map(|edge| edge.stored).min().unwrap_or(0))
}

/// The memory that the seed may take at each new edge. A tenth stays free, since the memory of a
/// response is only estimated, and the last URLs would evict the most used ones.
async fn find_warm_budget(target: &Target, args: &RegionArgs) -> Result<u64, CommandError> {
    let registry: Edges = target.control.get_edge_state("/v1/edges").await?;
    let mut capacity = u64::MAX;
    for edge in registry.edges.into_iter().filter(|edge| edge.region == args.region) {
        let url = edge.url.to_string();
        let admin = edge.admin.to_string();
        let address = EdgeAddress { name: edge.name, region: edge.region, url, admin };
        let store: StoreView = target.edge_reader(&address)?.get("/v1/store").await?;
        capacity = capacity.min(store.capacity);
    }
    Ok(capacity / 10 * 9)
}

/// Takes URLs from each list in turn, up to [`MAX_WARM_URLS`] that fit into `budget` bytes. Each
/// list starts with its most used URL.
fn select_urls(lists: &[Vec<SeedUrl>], mut budget: u64) -> Vec<SeedUrl> {
    let longest = lists.iter().map(Vec::len).max().unwrap_or(0);
    let ranked = (0..longest).flat_map(|rank| lists.iter().filter_map(move |list| list.get(rank)));
    let mut seen = HashSet::new();
    let fitting = ranked.filter(|url| seen.insert(&url.url)).filter(|url| {
        budget.checked_sub(url.min_memory()).inspect(|rest| budget = *rest).is_some()
    });
    fitting.take(MAX_WARM_URLS).cloned().collect()
}

async fn remove_region(target: &Target, args: &RegionArgs) -> Result<ChangeResult, CommandError> {
    let dir = local_dir(target)?;
    target.edges_in(Some(args.region.as_str())).await?;
    if let Some(origin) = find_unshielded_outage(target).await?
        && fetch_region(target, args.region.as_str()).await?.state != RegionState::Drained
    {
        return Err(CommandError::Failed(format!(
            "{region} was not removed: {origin} is failing, and pages that only {region} has would be \
         lost. To remove it anyway, first run: meridian region {region} drain",
            region = args.region
        )));
    }
    set_intent(target, args, Intent::Drained).await?;
    sleep(DRAIN_DELAY).await;
    let edges =
        match request_change(dir, RegionChange::Remove { region: args.region.clone() }).await {
            Ok(edges) => edges,
            Err(error) => {
                set_intent(target, args, Intent::Active).await?;
                return Err(error);
            }
        };
    for edge in &edges {
        match target.control.delete::<Value>(&format!("/v1/edges/{edge}")).await {
            Ok(_) => {}
            Err(error) if error.is_not_found() => {} // it has unregistered itself
            Err(error) => return Err(error.into()),
        }
    }
    set_intent(target, args, Intent::Active).await?;
    Ok(ChangeResult { region: args.region.to_string(), edges, seeded: None })
}
