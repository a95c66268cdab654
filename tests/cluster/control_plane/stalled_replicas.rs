//! Control replicas on a machine that is short of CPU, and the visitors' path without a quorum.

use std::time::Duration;

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::process::{FrozenProcess, freeze};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause};
use serde_json::Value;

/// Longer than the default lease and election timeout together.
const STALL: Duration = Duration::from_secs(2);

fn freeze_replica(cluster: &Cluster, control: &Control) -> FrozenProcess {
    let node = cluster.file().controls.into_iter().find(|node| control.has_url(&node.url));
    freeze(node.unwrap().pid.unwrap())
}

async fn get(control: &Control, target: &str) -> Option<Value> {
    let reply = control.send(Method::GET, target, &[], "").await.ok()?;
    (reply.status == 200).then(|| reply.json())
}

/// The name of the leader and its term, once each of `controls` has confirmed a read with it.
async fn wait_for_leader(controls: &[Control]) -> (String, u64) {
    eventually("the replicas have a leader", WAIT_TIMEOUT * 3, async || {
        let mut views = Vec::new();
        for control in controls {
            get(control, "/v1/purges").await?;
            let status = get(control, "/v1/status").await?;
            views.push((status["leader"].as_str()?.to_owned(), status["term"].as_u64()?));
        }
        views.dedup();
        views.pop().filter(|_| views.is_empty())
    })
    .await
}

/// The leader, and the other replicas.
fn split(cluster: &Cluster, leader: &str) -> (Control, Vec<Control>) {
    let url = cluster.file().node(leader).url;
    let (mut leader, others): (Vec<_>, _) =
        Control::all(cluster).into_iter().partition(|control| control.has_url(&url));
    (leader.remove(0), others)
}

#[tokio::test]
async fn stalled_replicas_keep_their_leader_and_steer_without_a_quorum() {
    let cluster = Cluster::with_default_timeouts(&["--replicas", "3", "--console", "off"]).await;
    check_leader_during_stalls(&cluster).await;
    check_steering_without_a_quorum(&cluster).await;
}

/// The replicas keep their leader until it is really gone.
async fn check_leader_during_stalls(cluster: &Cluster) {
    const ROUNDS: usize = 4;
    let controls = Control::all(cluster);
    let mut terms = vec![wait_for_leader(&controls).await];
    for _ in 0..ROUNDS {
        let (leader, followers) = split(cluster, &terms.last().unwrap().0);
        let frozen: Vec<_> = followers.iter().map(|one| freeze_replica(cluster, one)).collect();
        let frozen_leader = freeze_replica(cluster, &leader);
        pause(STALL).await;
        // The worst order: the followers run again before the leader does.
        drop(frozen);
        pause(STALL / 2).await;
        drop(frozen_leader);
        terms.push(wait_for_leader(&controls).await);
    }
    terms.dedup();
    // Without the delay each round causes an election. The machine itself may cause one.
    assert!(terms.len() < ROUNDS, "{terms:?}");

    let (name, term) = terms.pop().unwrap();
    let (leader, followers) = split(cluster, &name);
    let _frozen = freeze_replica(cluster, &leader);
    let (next, next_term) = wait_for_leader(&followers).await;
    assert!(next != name && next_term > term, "{next} in term {next_term} after {name} in {term}");
}

async fn check_steering_without_a_quorum(cluster: &Cluster) {
    let controls = Control::all(cluster);
    wait_for_leader(&controls).await;
    let (alone, others) = controls.split_first().unwrap();
    let steer = "/v1/steer?from=fra";
    let chooses_the_edge = async || {
        let chosen = get(alone, steer).await?;
        (chosen["edge"]["name"] == "fra-1").then_some(())
    };
    eventually("the replica knows the edge", WAIT_TIMEOUT, chooses_the_edge).await;
    let _frozen: Vec<_> = others.iter().map(|one| freeze_replica(cluster, one)).collect();

    // Consistent reads and writes are still refused.
    let requests = [
        (Method::GET, steer, &[("consistency", "linearizable")][..], ""),
        (Method::GET, "/v1/edges", &[], ""),
        (Method::PUT, "/v1/regions/fra/intent", &[], r#"{"state":"active"}"#),
    ];
    for (method, target, headers, body) in requests {
        eventually(format!("{target} is refused"), WAIT_TIMEOUT, async || {
            let reply = alone.send(method.clone(), target, headers, body).await.ok()?;
            assert!(reply.status.is_server_error(), "{target}: {reply:?}");
            (reply.json()["code"] == "no_quorum").then_some(())
        })
        .await;
    }

    let reply = alone.send(Method::GET, steer, &[], "").await.unwrap();
    assert_eq!(reply.status, 200, "{reply:?}");
    assert_eq!(reply.json()["ranking"][0]["edge"], "fra-1");
    let level = reply.header("meridian-consistency").unwrap();
    assert!(level.starts_with("level=local; basis=this-replica;"), "{level}");
    let file = cluster.file();
    for (url, status) in [(file.front, 307), (file.site, 200)] {
        eventually(format!("{url} answers {status}"), WAIT_TIMEOUT, async || {
            (Client::get(&format!("{url}/app.js")).await.status == status).then_some(())
        })
        .await;
    }
}
