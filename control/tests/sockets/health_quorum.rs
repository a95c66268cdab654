//! Several replicas observe the edges, and a majority decides.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;
use tokio_util::task::AbortOnDropHandle;

use crate::cluster::Cluster;
use crate::harness::{Door, aside, ask, build_ping, eventually, register, registration, timer};

/// An edge that sends heartbeats to selected replicas.
struct Beating {
    reaches: Vec<Arc<AtomicBool>>,
    _tasks: Vec<AbortOnDropHandle<()>>,
}

impl Beating {
    async fn start(cluster: &Cluster, name: &str, region: &str) -> Self {
        let leader = cluster.address(cluster.leader().await);
        let registered = register(leader, &registration(name, region)).await.json();
        let secret = registered["secret"].as_str().unwrap().to_owned();
        let reaches: Vec<_> = (0..cluster.len()).map(|_| Arc::new(AtomicBool::new(true))).collect();
        let beat = |(n, reaches): (usize, &Arc<AtomicBool>)| {
            let (address, reaches) = (cluster.address(n), Arc::clone(reaches));
            let (target, secret) = (format!("/v1/edge/{name}/beat"), secret.clone());
            aside(async move {
                let mut pace = tokio::time::interval(Duration::from_millis(100));
                for sequence in 1..=u64::MAX {
                    pace.tick().await;
                    if reaches.load(Ordering::Relaxed) {
                        let body = build_ping(sequence, &serde_json::json!({}));
                        let beat = ask(address, "POST", &target).bearer(&secret).body(body);
                        drop(beat.try_send().await);
                    }
                }
            })
        };
        let tasks = reaches.iter().enumerate().map(beat).collect();
        Self { reaches, _tasks: tasks }
    }

    fn reach(&self, n: usize, reaches: bool) {
        self.reaches[n].store(reaches, Ordering::Relaxed);
    }
}

/// The observation of the replica `n`, or the decision of the majority.
async fn state(cluster: &Cluster, n: usize, target: &str, name: &str) -> Option<String> {
    let local = cluster.get(n, target).header("consistency", "local");
    let reported = local.try_send().await?.json();
    let edge = match &reported["edges"] {
        Value::Array(edges) => edges.iter().find(|edge| edge["name"] == name)?.clone(),
        edges => edges[name].clone(),
    };
    edge["state"].as_str().map(str::to_owned)
}

async fn is(cluster: &Cluster, n: usize, name: &str, want: &str) {
    let reported =
        async || state(cluster, n, "/v1/edges", name).await.filter(|state| state == want);
    eventually(&format!("{name} is {want} at replica {n}"), reported).await;
}

#[tokio::test]
async fn an_edge_is_down_only_by_majority() {
    let cluster =
        Cluster::start_with(3, |config| config.health.heartbeat_timeout = timer(1_500)).await;
    let edge = Beating::start(&cluster, "fra-1", "fra").await;
    for n in 0..3 {
        is(&cluster, n, "fra-1", "healthy").await;
    }
    // A single observer changes nothing, not even its own answers.
    edge.reach(0, false);
    let certain = async || {
        let alone = state(&cluster, 0, "/v1/observations", "fra-1").await;
        alone.filter(|state| state == "unhealthy")
    };
    eventually("replica 0 does not hear it", certain).await;
    for n in 0..3 {
        let reported = state(&cluster, n, "/v1/edges", "fra-1").await;
        assert_eq!(reported.as_deref(), Some("healthy"), "replica {n}");
    }
    edge.reach(1, false);
    for n in 0..3 {
        is(&cluster, n, "fra-1", "unhealthy").await;
    }
    edge.reach(0, true);
    for n in 0..3 {
        is(&cluster, n, "fra-1", "healthy").await;
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn clients_leave_a_region_that_fails_with_the_leader() {
    let cluster =
        Cluster::start_with(3, |config| config.health.heartbeat_timeout = timer(1_500)).await;
    let fra = Beating::start(&cluster, "fra-1", "fra").await;
    let _iad = Beating::start(&cluster, "iad-1", "iad").await;
    let leader = cluster.leader().await;
    // The front door tries the leader first.
    let order = [leader, (leader + 1) % 3, (leader + 2) % 3];
    let names = order.map(crate::cluster::name);
    let replicas: Vec<_> =
        names.iter().zip(order).map(|(name, n)| (name.as_str(), cluster.address(n))).collect();
    let door = Door::start(&replicas, |_| ()).await;
    door.until_sends("fra", "http://fra-1.example:8080").await;
    cluster.kill(leader).await;
    for n in 0..3 {
        fra.reach(n, false);
    }
    door.until_sends("fra", "http://iad-1.example:8080").await;
    for n in 0..3 {
        fra.reach(n, true);
    }
    door.until_sends("fra", "http://fra-1.example:8080").await;
    door.stop().await;
    cluster.stop_all().await;
}
