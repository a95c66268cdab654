//! Purges during fetches, and a purge that one edge does not receive. No purged response is served
//! after the purge is effective, and the receipt names the missing edge.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use meridian_control_wire::purge::{Delivery, PurgeOrder};
use meridian_control_wire::selector::Selector;
use serde_json::json;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::client::error::ClientError;
use crate::demo::scene::Paths;
use crate::demo::stage::{Setup, Stage, StageRef};
use crate::demo::story::{Bound, Story, milliseconds};
use crate::demo::wait::{connect, wait_until};
use crate::error::CommandError;

/// Delay of the origin's responses: usually long enough for a purge in between.
const DELAY: Duration = Duration::from_secs(1);

/// The delay doubles up to this while the purge comes too late.
const MAX_DELAY: Duration = Duration::from_secs(16);

/// An edge from the view of a client.
#[derive(Debug, Clone)]
struct Edge {
    name: String,
    client: Client,
    /// The path that is purged while it is being fetched.
    path: String,
}

impl Edge {
    /// Whether the edge answered from its store.
    async fn serves_stored(&self) -> Result<bool, ClientError> {
        Ok(self.ask().await?.contains("; hit"))
    }

    async fn ask(&self) -> Result<String, ClientError> {
        self.client.cache_status(&self.path).await
    }
}

/// Runs the demo.
pub(crate) async fn play(running: Option<&Stage>, story: &mut Story) -> Result<(), CommandError> {
    let setup = Setup::new(story.regions(&["fra", "iad", "nrt"], 2));
    let stage = StageRef::of(running, &setup).await?;
    let paths = Paths::of(&stage).await?;
    let path = paths.stored.first().ok_or_else(|| {
        CommandError::Usage("the origin of this cluster has no small file".to_owned())
    })?;
    let edges = edges(&stage, path.as_str())?;
    let rounds: u32 = if story.is_long() { 3 } else { 1 };
    // Purges have no switch, so the broken variant purges the wrong URL.
    let order = order(if story.broken { "/another-page" } else { path.as_str() });
    story.narrate(
        "in flight",
        &format!(
            "The origin takes a second for {path}. Every edge fetches it, and it is purged during \
             these fetches. Their responses may answer the requests from before the purge, but no \
             later ones."
        ),
    )?;
    let (mut delay, mut raced, mut kept, mut requests) = (DELAY, 0, 0, 0);
    while raced < rounds && delay <= MAX_DELAY {
        let slow = json!([{ "path": path.path(), "delay": format!("{}ms", delay.as_millis()) }]);
        stage.faults(&slow).await?;
        if purge_during_fetches(&stage, &edges, &order, story).await? {
            raced += 1;
        } else {
            delay *= 2;
        }
        stage.faults(&json!([])).await?;
        for edge in &edges {
            requests += 1;
            kept += u32::from(edge.serves_stored().await?);
        }
    }
    let claim = "in flight: purges that every edge applied during its fetch";
    story.count(claim, f64::from(raced), "", Bound::Exactly(f64::from(rounds)));
    let (requests, none) = (format!("of {requests}"), Bound::Exactly(0.0));
    story.count("in flight: purged responses in later requests", f64::from(kept), &requests, none);
    cut_off(&stage, &edges, &order, story).await
}

/// Lets every edge fetch its path, and sends `purge` meanwhile. Returns whether it took effect
/// before the first response.
async fn purge_during_fetches(
    stage: &Stage,
    edges: &[Edge],
    purge: &PurgeOrder,
    story: &Story,
) -> Result<bool, CommandError> {
    if let Some(edge) = edges.first() {
        stage.purge_everywhere(&order(&edge.path)).await?;
    }
    let goal = stage.origin_requests().await? + edges.len() as u64;
    let mut fetches = JoinSet::new();
    for edge in edges {
        let edge = edge.clone();
        fetches.spawn(async move { edge.ask().await.map(|_status| Instant::now()) });
    }
    // A fetch that begins after the purge may be stored.
    if !wait_until(async || stage.origin_requests().await.is_ok_and(|count| count >= goal)).await {
        return Err(CommandError::Failed(
            "not every edge has sent a request to the origin".to_owned(),
        ));
    }
    let begun = Instant::now();
    let receipt = stage.purge_everywhere(purge).await?;
    let (purged, mut was_in_time) = (Instant::now(), true);
    for answered in fetches.join_all().await {
        was_in_time &= answered? > purged;
    }
    story.show(&format!(
        "  purged at {} of {} edges in {:.1} ms, {}",
        receipt.edges.acked,
        receipt.edges.total,
        milliseconds(purged - begun),
        if was_in_time { "during their fetches" } else { "too late: again with a slower origin" }
    ))?;
    Ok(was_in_time)
}

/// One edge does not receive a purge.
async fn cut_off(
    stage: &Stage,
    edges: &[Edge],
    order: &PurgeOrder,
    story: &mut Story,
) -> Result<(), CommandError> {
    let Some((away, others)) = edges.split_last() else { return Ok(()) };
    for edge in edges {
        edge.ask().await?; // now stored on every edge
    }
    story.narrate(
        "cut off",
        &format!(
            "The links between {} and the control plane are cut, and {} is purged: a purge that \
             waits for every edge must not report that it is effective.",
            away.name, away.path
        ),
    )?;
    stage.cut(&away.name, "control").await?;
    let is_at_others = |edges: &Delivery| missing(edges).iter().all(|name| *name == away.name);
    let receipt = stage.purge(order, "effective", is_at_others).await?;
    let missing = missing(&receipt.edges);
    let named = missing.len() == 1 && missing.contains(&away.name);
    let mut old = 0;
    for edge in others {
        old += u32::from(edge.serves_stored().await?);
    }
    let still = away.serves_stored().await?;
    story.show(&format!(
        "  missing: {missing:?}; {} {} its cached response",
        away.name,
        if still { "serves" } else { "does not serve" }
    ))?;
    story.check("disconnected: the receipt names exactly this edge", named);
    let none = Bound::Exactly(0.0);
    story.count(
        "disconnected: other edges that serve the purged response",
        f64::from(old),
        "",
        none,
    );

    story.narrate("healed", "All links work again.")?;
    let begun = Instant::now();
    stage.heal().await?;
    let is_everywhere = async || {
        stage.purge_view(&receipt.id).await.is_ok_and(|view| view.edges.acked == view.edges.total)
    };
    wait_until(is_everywhere).await;
    story.time("healed: until it has applied the missed purge", Some(begun.elapsed()));
    let old = f64::from(u8::from(away.serves_stored().await?));
    story.count("healed: it serves the purged response", old, "", none);
    Ok(())
}

/// The edges that have not applied a purge.
fn missing(edges: &Delivery) -> BTreeSet<String> {
    edges.pending.iter().chain(&edges.lapsed).map(ToString::to_string).collect()
}

fn edges(stage: &Stage, path: &str) -> Result<Vec<Edge>, CommandError> {
    let edge = |entry: &crate::cluster::EdgeEntry| {
        let client = connect(&entry.url, None)?;
        Ok(Edge { name: entry.name.to_string(), client, path: path.to_owned() })
    };
    stage.cluster.edges.iter().map(edge).collect()
}

fn order(path: &str) -> PurgeOrder {
    PurgeOrder::new(vec![Selector::Url(path.to_owned())], false)
}
