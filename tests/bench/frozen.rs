//! GETs through the front door while each edge and shield in turn is frozen, with default timeouts.
//!
//! ```text
//! cargo build --release && cargo run --release -p meridian-tests --example bench frozen
//! ```

use std::io::{self, Write};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok};
use meridian_tests::process::freeze;
use tokio::time::interval;

use crate::visitors::Visitors;

const CLIENTS: usize = 32;
const PAGE: usize = 2_000;
/// More than socket buffers take, so that some are in transfer when a node freezes.
const FILE: usize = 4 << 20;
/// The time before, during and after a freeze. A shield that has failed is avoided for ten seconds.
const PHASE: Duration = Duration::from_secs(6);

pub(crate) async fn run() -> io::Result<()> {
    let (origin, file) = (ScriptedOrigin::start().await, Bytes::from(vec![b'x'; FILE]));
    origin.script_fn("", move |seen: &ReceivedRequest| {
        let length = if seen.path.starts_with("/file") { FILE } else { PAGE };
        let delay = Duration::from_millis(if seen.path.starts_with("/slow") { 200 } else { 0 });
        let script = ok(file.slice(..length)).with_delay(delay).header("etag", "\"1\"");
        script.header("cache-control", "max-age=600")
    });
    let layout = ["--regions", "fra,iad", "--edges", "2", "--shield", "iad"];
    let cluster = Cluster::with_default_timeouts(&[&[&*origin.url()], &layout[..]].concat()).await;
    let (file, mut phases) = (cluster.file(), interval(PHASE));
    for (turn, edge) in file.edges.iter().enumerate() {
        phases.tick().await;
        let visitors = Visitors::start(&file.site, turn * CLIENTS..(turn + 1) * CLIENTS, choose);
        phases.tick().await;
        let frozen = freeze(edge.pid.unwrap());
        phases.tick().await;
        let tally = visitors.finish().await;
        drop(frozen);
        phases.reset();
        writeln!(io::stdout(), "{} frozen: {tally}", edge.name)?;
    }
    Ok(())
}

/// Hits, misses, misses of a slow origin, and a few large misses, from both regions.
fn choose(visitor: usize, round: usize) -> (Request<Bytes>, usize) {
    let (path, length) = match (visitor + round) % 24 {
        0 => (format!("/file/{visitor}/{round}"), FILE),
        1..5 => (format!("/slow/{visitor}/{round}"), PAGE),
        5..14 => (format!("/miss/{visitor}/{round}"), PAGE),
        _ => (format!("/hit/{}", round % 50), PAGE),
    };
    let region = if visitor.is_multiple_of(3) { "iad" } else { "fra" };
    (Request::get(path).header("meridian-from", region).body(Bytes::new()).unwrap(), length)
}
