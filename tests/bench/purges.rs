//! Throughput of purges at the control plane: sequential, from many writers, until effective at
//! twenty edges, and during the failure of a leader.
//!
//! ```text
//! cargo build --profile dist && cargo run --profile dist -p meridian-tests --example bench purges
//! ```
//!
//! Replicas and clients share this machine, and each accepted purge is on the disks of a majority.
//! The speed of the disk is measured in the same run and printed first. The only assertion is that
//! every purge is accepted.

#![expect(clippy::cast_possible_truncation, reason = "an index is small")]

use std::fs::File;
use std::io::Write;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, Request};
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use serde_json::{Value, json};
use tokio::task::JoinSet;

/// Purges of a single client, and of each of many.
const ALONE: usize = 3_000;
const EACH: usize = 300;
const WRITERS: usize = 64;
/// Purges that wait for every edge.
const EFFECTIVE: usize = 500;
const EDGES: &str = "20";
/// Writes to the disk.
const SYNCS: usize = 500;

pub(crate) async fn run() -> std::io::Result<()> {
    let cluster = Cluster::with_default_timeouts(&[
        "--regions",
        "fra",
        "--edges",
        EDGES,
        "--direct",
        "--replicas",
        "3",
    ])
    .await;
    let mut out = std::io::stdout();
    writeln!(
        out,
        "{:<44}{:>10}{:>10}{:>10}{:>12}",
        "", "p50 ms", "p99 ms", "max ms", "per second"
    )?;
    say("fdatasync of 4 KiB, this disk", syncs(cluster.dir())?, None)?;
    let controls = Control::all(&cluster);
    let (leader, follower) = roles(&controls).await;
    for (what, control) in [("leader", &leader), ("follower", &follower)] {
        let begun = Instant::now();
        let times = in_turn(control, "/v1/purges", ALONE, what).await;
        let rate = ALONE as f64 / begun.elapsed().as_secs_f64();
        say(&format!("purges in turn, at the {what}"), times, Some(rate))?;
    }
    for (what, targets) in
        [("the leader", vec![&leader]), ("all replicas", controls.iter().collect())]
    {
        let begun = Instant::now();
        let mut writers = JoinSet::new();
        for (writer, control) in (0..WRITERS).zip(targets.into_iter().cycle()) {
            let control = control.clone();
            let name = format!("{}-{writer}", what.replace(' ', "-"));
            writers.spawn(async move { in_turn(&control, "/v1/purges", EACH, &name).await });
        }
        let times: Vec<Duration> = writers.join_all().await.into_iter().flatten().collect();
        let rate = times.len() as f64 / begun.elapsed().as_secs_f64();
        say(&format!("purges of {WRITERS} writers, at {what}"), times, Some(rate))?;
    }
    let target = "/v1/purges?ack=effective&timeout=10s";
    let times = in_turn(&leader, target, EFFECTIVE, "effective").await;
    say(&format!("purges until effective at {EDGES} edges"), times, None)?;
    deaths(cluster, &mut out).await
}

/// The leader, and a follower.
async fn roles(controls: &[Control]) -> (Control, Control) {
    let (mut leader, mut follower) = (None, None);
    for control in controls {
        let status = control.send(Method::GET, "/v1/status", &[], "").await.unwrap().json();
        match status.get("role").and_then(Value::as_str) {
            Some("leader" | "single") => leader = Some(control.clone()),
            _ => follower = Some(control.clone()),
        }
    }
    let leader = leader.expect("a cluster that is ready has a leader");
    let follower = follower.unwrap_or_else(|| leader.clone());
    (leader, follower)
}

/// Sends purges sequentially over one connection, and returns their durations.
async fn in_turn(control: &Control, target: &str, purges: usize, name: &str) -> Vec<Duration> {
    let mut client = Client::http1(control.url()).await.unwrap();
    let mut times = Vec::with_capacity(purges);
    for at in 0..purges {
        let order = json!({"tag": format!("{name}-{at}")}).to_string();
        let request = Request::post(target)
            .header("authorization", control.bearer())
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

/// Duration of appends with a sync.
fn syncs(folder: &std::path::Path) -> std::io::Result<Vec<Duration>> {
    let path = folder.join("syncs");
    let mut file = File::create(&path)?;
    let mut times = Vec::with_capacity(SYNCS);
    for _ in 0..SYNCS {
        let begun = Instant::now();
        file.write_all(&[7; 4096])?;
        file.sync_data()?;
        times.push(begun.elapsed());
    }
    std::fs::remove_file(path)?;
    Ok(times)
}

/// Time from the failure of the leader until another replica accepts a purge.
async fn deaths(mut cluster: Cluster, out: &mut impl Write) -> std::io::Result<()> {
    let mut times = Vec::new();
    for death in 0..5 {
        let controls = Control::all(&cluster);
        let (leader, other) = roles(&controls).await;
        let node =
            cluster.file().controls.into_iter().find(|node| leader.has_url(&node.url)).unwrap();
        let begun = Instant::now();
        let killed = cluster.kill(&node.name);
        let key = format!("death-{death}");
        loop {
            let order = json!({"tag": key});
            let reply = other.try_purge(&order, "", Some(&key)).await;
            if reply.is_ok_and(|reply| reply.status == 202) {
                break;
            }
        }
        times.push(begun.elapsed());
        cluster.wait_for_restart(&killed).await;
    }
    say("leader killed, until a purge is accepted", times, None)?;
    out.flush()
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
    let (p50, p99, max) = (at(0.5), at(0.99), at(1.0));
    writeln!(std::io::stdout(), "{what:<44}{p50:>10.2}{p99:>10.2}{max:>10.2}{rate:>12}")
}
