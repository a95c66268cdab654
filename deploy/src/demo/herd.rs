//! Hundreds of clients request one cold object at once, and again after it has expired: the origin
//! gets one request per edge.

use std::time::Duration;

use http::uri::PathAndQuery;
use meridian_load::arrivals::{ClientResult, burst, unique_paths};
use serde_json::json;

use crate::demo::scene::Paths;
use crate::demo::stage::{Setup, Stage, StageRef};
use crate::demo::story::{Bound, Story};
use crate::demo::wait::{TIMEOUT, wait_until};
use crate::error::CommandError;

/// The result of one burst.
struct Herd {
    results: Vec<ClientResult>,
    /// Requests that the origin counted.
    seen: u64,
}

/// Runs the demo.
pub(crate) async fn play(running: Option<&Stage>, story: &mut Story) -> Result<(), CommandError> {
    let site = story.broken.then(|| json!({ "rule": [{ "name": "demo", "bypass": true }] }));
    let setup = Setup { site, ..Setup::new(story.regions(&["fra", "iad", "nrt"], 2)) };
    let stage = StageRef::of(running, &setup).await?;
    let clients: usize = if story.is_long() { 500 } else { 200 };
    let edges = stage.cluster.edges.len();
    let path = unique_paths(&Paths::of(&stage).await?.unique, rand::random(), 1)?;
    stage.faults(&json!([{ "delay": "500ms" }])).await?;

    story.narrate(
        "cold",
        &format!(
            "{clients} clients, each with its own connection, request one object that is not \
             cached from {edges} edges. The origin takes half a second for it."
        ),
    )?;
    let cold = herd(&stage, &path, clients).await?;
    print_burst(story, &cold)?;

    stage.expire_all().await?;
    story.narrate(
        "expired",
        "Every edge marks the object as stale, and all clients request it again at once.",
    )?;
    let expired = herd(&stage, &path, clients).await?;
    print_burst(story, &expired)?;
    stage.faults(&json!([])).await?;

    for (when, herd) in [("cold", cold), ("expired", expired)] {
        let seen = herd.seen as f64;
        let claim = format!("{when}: requests that reached the origin");
        story.count(&claim, seen, "", Bound::Exactly(edges as f64));
        let good = herd.results.iter().filter(|results| results.status == Some(200)).count() as f64;
        let claim = format!("{when}: successful clients");
        story.count(&claim, good, "", Bound::Exactly(clients as f64));
        let slowest = herd.results.iter().map(|results| results.took).max();
        let claim = format!("{when}: time until the last response");
        story.time(&claim, slowest);
    }
    Ok(())
}

async fn herd(stage: &Stage, path: &[PathAndQuery], clients: usize) -> Result<Herd, CommandError> {
    let before = stage.origin_requests().await?;
    let results = burst(&stage.edges()?, path, clients, Duration::ZERO, TIMEOUT).await?;
    // Stale responses may have answered all clients before the revalidation reached the origin.
    wait_until(async || stage.pulse().await.in_flight == 0).await;
    Ok(Herd { results, seen: stage.origin_requests().await? - before })
}

fn print_burst(story: &Story, herd: &Herd) -> Result<(), CommandError> {
    let shared = herd.results.iter().filter(|results| results.is_collapsed).count();
    let clients = herd.results.len();
    story.show(&format!(
        "  {clients} responses, {shared} of them from a shared fetch; requests to the origin: {}",
        herd.seen
    ))
}
