//! Throughput of AP replicas, and how soon they are equal after a cut.
//!
//! ```text
//! cargo build --profile dist && cargo run --profile dist -p meridian-tests --example bench available
//! ```
//!
//! Replicas and clients share this machine. The only assertions are that every purge is accepted
//! and none is lost.

#![expect(clippy::cast_possible_truncation, reason = "an index is small")]

use std::io::Write;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, Request};
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::process::Process;
use serde_json::{Value, json};
use tokio::task::JoinSet;

/// Concurrent writers, and purges of each.
const WRITERS: usize = 64;
const EACH: usize = 400;
/// Purges on each side of a cut.
const APART: usize = 10_240;

pub(crate) async fn run() -> std::io::Result<()> {
    let cluster = Cluster::with_default_timeouts(&[
        "--regions",
        "fra",
        "--consistency",
        "ap",
        "--replicas",
        "3",
    ])
    .await;
    let controls = Control::all(&cluster);
    let mut out = std::io::stdout();
    writeln!(out, "{:<40}{:>10}{:>10}{:>12}", "", "p50 ms", "p99 ms", "per second")?;
    for level in ["one", "quorum", "all"] {
        let times = in_turn(&controls[..1], level, 500, level).await;
        say(&format!("{level}: one client"), times, None)?;
        let begun = Instant::now();
        let times = many(&controls, level, WRITERS * EACH).await;
        let rate = times.len() as f64 / begun.elapsed().as_secs_f64();
        say(&format!("{level}: {WRITERS} clients, three replicas"), times, Some(rate))?;
    }
    for other in ["control-2", "control-3"] {
        net(&cluster, &["cut", "control-1", other]).await;
    }
    many(&controls[..1], "one", APART).await;
    many(&controls[1..2], "one", APART).await;
    let wanted = last(&controls[1]).await + APART as u64;
    let begun = Instant::now();
    net(&cluster, &["heal"]).await;
    let healed = begun.elapsed();
    for control in &controls {
        while last(control).await < wanted {
            assert!(begun.elapsed() < Duration::from_secs(60), "some are lost");
        }
    }
    let took = begun.elapsed();
    writeln!(
        out,
        "{APART} purges on each side: equal {took:.2?} after the order to heal, which took \
        {healed:.2?}"
    )?;
    out.flush()
}

async fn net(cluster: &Cluster, words: &[&str]) {
    let dir = cluster.dir().to_str().unwrap();
    let ended = Process::run(&[&["net"], words, &["--dir", dir]].concat()).await;
    assert!(ended.status.success(), "{words:?}: {}", ended.stderr);
}

/// Number of operations at a replica.
async fn last(control: &Control) -> u64 {
    let status = control.send(Method::GET, "/v1/status", &[], "").await.unwrap().json();
    status.pointer("/positions/applied").and_then(Value::as_u64).unwrap()
}

async fn many(controls: &[Control], level: &'static str, purges: usize) -> Vec<Duration> {
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let control = controls.get(writer % controls.len()).unwrap().clone();
        let name = format!("{level}-{writer}");
        let each = purges.div_ceil(WRITERS);
        writers.spawn(async move { in_turn(&[control], level, each, &name).await });
    }
    writers.join_all().await.into_iter().flatten().collect()
}

/// Sends purges sequentially over one connection, and returns their durations.
async fn in_turn(controls: &[Control], level: &str, purges: usize, name: &str) -> Vec<Duration> {
    let control = controls.first().unwrap();
    let mut client = Client::http1(control.url()).await.unwrap();
    let mut times = Vec::with_capacity(purges);
    for at in 0..purges {
        let order = json!({"tag": format!("{name}-{at}")}).to_string();
        let request = Request::post("/v1/purges")
            .header("authorization", control.bearer())
            .header("consistency", level)
            .header("content-type", "application/json")
            .body(Bytes::from(order))
            .unwrap();
        let begun = Instant::now();
        let reply = client.send(request).await.unwrap();
        times.push(begun.elapsed());
        assert_eq!(reply.status, 202, "{}", reply.text());
    }
    times
}

/// A line of the table.
fn say(what: &str, mut times: Vec<Duration>, rate: Option<f64>) -> std::io::Result<()> {
    times.sort_unstable();
    let at = |share: f64| {
        let last = times.len().saturating_sub(1);
        let index = (share * last as f64).round() as usize;
        times.get(index).map_or(0.0, |time| time.as_secs_f64() * 1_000.0)
    };
    let rate = rate.map_or(String::new(), |rate| format!("{rate:.0}"));
    writeln!(std::io::stdout(), "{what:<40}{:>10.2}{:>10.2}{rate:>12}", at(0.5), at(0.99))
}
