//! Staged rollouts with scripted edges: refusals, secrets, and changes of the leader.

use std::net::SocketAddr;

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::harness::{Answer, CONFIGURER, FakeEdge, Replica, ask, build_ping, eventually};
use crate::secrets::{NEW, OLD, is_on_disk, seal};

const ROLLOUT: &str = "/v1/sites/shop/rollout";
const SITE: &str = "/v1/config/site/shop";
const SECRET: &str = "swordfish";

fn build_order() -> Value {
    let rule = json!({"name": "a", "request_set": [format!("X-Key: {SECRET}")]});
    json!({"value": {"hosts": ["shop.example"], "origins": ["o"], "rule": [rule]}, "stages": ["nrt"], "hold": "0s"})
}

async fn read(at: SocketAddr, target: &str) -> Answer {
    ask(at, "GET", target).bearer(CONFIGURER).send().await
}

async fn post(at: SocketAddr, action: &str, body: Value) -> Answer {
    ask(at, "POST", &format!("{ROLLOUT}{action}")).bearer(CONFIGURER).body(body).send().await
}

async fn start_edges(at: SocketAddr) -> [FakeEdge; 2] {
    [FakeEdge::start(at, "nrt-1", "nrt").await, FakeEdge::start(at, "fra-1", "fra").await]
}

#[tokio::test]
async fn orders_are_checked_and_safe_to_repeat() {
    let replica = Replica::start_with(|_| ()).await;
    let (at, _edges) = (replica.address, start_edges(replica.address).await);
    let old = json!({"value": {"hosts": ["shop.example"], "origins": ["o"]}});
    ask(at, "PUT", SITE).bearer(CONFIGURER).body(&old).send().await;
    for (key, value, status) in [
        ("stages", json!([]), 400),
        ("stages", json!(["syd"]), 400),
        ("stages", json!(["nrt", "nrt"]), 400),
        ("stages", json!(["rest", "nrt"]), 400),
        ("tolerate", json!(2), 400),
        ("min_requests", json!(0), 400),
        ("from", json!(7), 412),
        ("value", json!({"hosts": ["other.example"], "origins": ["o"]}), 422),
        ("value", json!({"hosts": ["shop.example"]}), 422),
    ] {
        let mut order = build_order();
        order[key] = value;
        assert_eq!(post(at, "", order.clone()).await.status, status, "{order}");
    }
    for (action, body, statuses) in [
        ("/abort", json!({}), [404, 404]),
        ("", build_order(), [200, 412]),
        ("/abort", json!({"id": 0}), [412, 412]),
        ("/abort", json!({}), [200, 200]),
        ("", build_order(), [200, 412]),
        ("/promote", json!({"stage": 0}), [200, 412]),
        ("/promote", json!({}), [200, 412]),
        ("/abort", json!({}), [412, 412]),
        ("", build_order(), [200, 200]), // changes nothing
    ] {
        for status in statuses {
            assert_eq!(post(at, action, body.clone()).await.status, status, "{action} {body}");
        }
    }
    let newest = &read(at, "/v1/sites/shop/history").await.json()["revisions"][0];
    assert_eq!((&newest["revision"], &newest["by"]), (&json!(2), &json!("ops")));
    replica.stop().await;
}

#[tokio::test]
async fn secrets_are_encrypted_and_in_no_response_or_backup() {
    let replica = Replica::start_with(|config| seal(config, OLD)).await;
    let (at, _edges) = (replica.address, start_edges(replica.address).await);
    let started = post(at, "", build_order()).await;
    assert!(
        started.text().contains("(secret 1)") && !started.text().contains(SECRET),
        "{started:?}"
    );
    assert!(!is_on_disk(&replica.folder.path().join("data"), SECRET));
    assert!(!read(at, "/v1/config?secrets=stored").await.ok_text().contains("shop"));
    for method in ["GET", "PUT"] {
        assert_eq!(
            ask(at, method, "/v1/config/site_rollout/shop").bearer(CONFIGURER).send().await.status,
            403
        );
    }
    let replica = replica.restart_with(|config| seal(config, &format!("{NEW}\n{OLD}"))).await;
    assert_eq!(
        read(replica.address, ROLLOUT).await.json()["reason"],
        "the encryption key has changed"
    );
    replica.stop().await;
}

/// Starts a rollout, stops the leader, and reports good traffic to the next one.
pub(crate) async fn roll_out_across_leaders(cluster: Cluster) {
    let first = cluster.leader().await;
    let follower = cluster.address((first + 1) % 3);
    let edges = start_edges(follower).await;
    let start = async || post(follower, "", build_order()).await.json()["id"].as_u64();
    let id = eventually("all replicas read rollouts", start).await;
    cluster.stop(first).await;
    let leader = cluster.address(cluster.leader_but(first).await);
    assert_ne!(read(leader, SITE).await.status, 200);
    let counts = json!({"requests": 200, "client_errors": 0, "server_errors": 0, "forwarded": 0});
    let mut sequence = 0;
    eventually("the site is written", async || {
        sequence += 1;
        let stage = read(follower, ROLLOUT).await.json()["stage"].clone();
        let report =
            json!({"site": "shop", "id": id, "stage": stage, "before": counts, "now": counts});
        let beat = build_ping(sequence, &json!({"rollouts": [report]}));
        for FakeEdge { name, secret, .. } in &edges {
            ask(leader, "POST", &format!("/v1/edge/{name}/beat"))
                .bearer(secret)
                .body(&beat)
                .send()
                .await;
        }
        (read(leader, SITE).await.status == 200).then_some(())
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_rollout_survives_its_leader() {
    roll_out_across_leaders(Cluster::start(3).await).await;
}
