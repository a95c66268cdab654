//! The members of a region's cache, and the announced shields.

use std::net::SocketAddr;

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::harness::{
    Ask, FakeEdge, OPERATOR, Replica, ask, eventually, ping, register, registration, timer,
};

/// The registration of an edge for which `role`, `region_cache` or `shield`, is set.
fn listed(name: &str, role: &str) -> Value {
    let mut edge = registration(name, &name[..3]);
    edge["peer_url"] = json!(format!("http://{name}.internal:80"));
    edge[role] = json!(true);
    edge
}

fn request_peers(control: SocketAddr, edge: &FakeEdge) -> Ask {
    ask(control, "GET", &format!("/v1/edge/{}/peers", edge.name)).bearer(&edge.secret)
}

/// The names of the members, a slash, and those of the shields.
fn format_names(list: &Value) -> String {
    let names = ["peers", "shields"].map(|key| {
        let peers = list[key].as_array().into_iter().flatten();
        peers.map(|peer| peer["name"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
    });
    names.join("/")
}

/// Waits until `edge` gets the lists `want`, and returns their `ETag`.
async fn wait_for_names(control: SocketAddr, edge: &FakeEdge, want: &str) -> String {
    eventually(&format!("{} gets {want}", edge.name), async || {
        let answer = request_peers(control, edge).send().await;
        let is_wanted = answer.status == 200 && format_names(&answer.json()) == want;
        is_wanted.then(|| answer.header("etag").to_owned())
    })
    .await
}

#[tokio::test]
async fn the_lists_follow_health_drains_and_removal() {
    let replica = Replica::start_with(|config| config.health.heartbeat_timeout = timer(500)).await;
    let control = replica.address;
    let start = async |name, role| FakeEdge::start_as(control, &listed(name, role)).await;
    let first = start("fra-1", "region_cache").await;
    let mut second = start("fra-2", "region_cache").await;
    let _distant = start("nrt-1", "region_cache").await;
    let shield = start("iad-1", "shield").await;
    let plain = FakeEdge::start(control, "fra-3", "fra").await;
    let all = wait_for_names(control, &first, "fra-1 fra-2/iad-1").await;
    wait_for_names(control, &plain, "/iad-1").await;
    wait_for_names(control, &shield, "/").await;

    second.die();
    assert_ne!(wait_for_names(control, &first, "fra-1/iad-1").await, all);
    second.live(control, 1_000_000);
    assert_eq!(wait_for_names(control, &first, "fra-1 fra-2/iad-1").await, all);

    for region in ["fra", "iad"] {
        assert_eq!(replica.intend(region, "drained").await.status, 200);
    }
    let drain = ask(control, "PUT", "/v1/edges/fra-2/intent").bearer(OPERATOR);
    assert_eq!(drain.body(json!({"state": "drained"})).send().await.status, 204);
    wait_for_names(control, &second, "fra-1/iad-1").await;
    assert_eq!(ask(control, "DELETE", "/v1/edges/iad-1").bearer(OPERATOR).send().await.status, 204);
    wait_for_names(control, &first, "fra-1/").await;
    replica.stop().await;
}

/// Registers an edge that sends no heartbeats.
async fn register_silent(control: SocketAddr, registration: &Value) -> FakeEdge {
    let mut edge = FakeEdge::start_as(control, registration).await;
    edge.die();
    edge
}

#[tokio::test]
async fn a_pong_has_the_etag_and_only_the_edge_gets_the_list() {
    let replica = Replica::start().await;
    let control = replica.address;
    let plain = register_silent(control, &registration("nrt-1", "nrt")).await;
    let edge = register_silent(control, &listed("fra-1", "region_cache")).await;
    let etag = wait_for_names(control, &edge, "fra-1/").await;
    let members = json!([{"name": "fra-1", "url": "http://fra-1.internal:80"}]);
    let groups = json!([{"owners": members, "drained": []}]);
    let want = json!({"peers": members, "shields": [], "groups": groups});
    assert_eq!(request_peers(control, &edge).send().await.json(), want);
    assert_eq!(replica.edge("fra-1").await.unwrap()["peer_url"], "http://fra-1.internal:80");
    let pong = ping(control, "fra-1", &edge.secret, 100).send().await.json();
    assert_eq!(pong["peers"].to_string(), etag);
    let pong = ping(control, "nrt-1", &plain.secret, 100).send().await.json();
    assert!(pong.get("cursor").is_some() && pong.get("peers").is_none(), "{pong}");
    for (known, status) in [(etag.as_str(), 304), ("\"other\"", 200)] {
        let answer = request_peers(control, &edge).header("if-none-match", known).send().await;
        assert_eq!((answer.status, answer.header("etag")), (status, etag.as_str()));
    }
    let request = || ask(control, "GET", "/v1/edge/fra-1/peers");
    assert_eq!(request().send().await.status, 401);
    for other in [plain.secret.as_str(), OPERATOR] {
        assert_eq!(request().bearer(other).send().await.status, 403);
    }
    replica.stop().await;
}

#[tokio::test]
async fn a_member_is_listed_once_caught_up_and_across_a_restart_of_the_replica() {
    let replica = Replica::start().await;
    let mut starting = listed("fra-1", "region_cache");
    starting["catching_up"] = json!(true);
    let secret = register(replica.address, &starting).await.json()["secret"].take();
    let other = register_silent(replica.address, &listed("fra-2", "region_cache")).await;
    wait_for_names(replica.address, &other, "fra-2/").await;
    assert_eq!(
        ping(replica.address, "fra-1", secret.as_str().unwrap(), 1).send().await.status,
        200
    );
    let before = wait_for_names(replica.address, &other, "fra-1 fra-2/").await;

    let replica = replica.pause().await.resume().await;
    assert_eq!(request_peers(replica.address, &other).send().await.header("etag"), before);
    replica.stop().await;
}

#[tokio::test]
async fn rejects_a_peer_url_that_edges_cannot_use() {
    let replica = Replica::start().await;
    let rows = [
        ("peer_url", json!("https://a:1"), "must start with http://"),
        ("peer_url", json!("http://a"), "must be http://host:port"),
        ("peer_url", json!("http://[::]:1"), "wildcard"),
        ("peer_url", json!(null), "is required"),
        ("shield", json!(false), "needs region_cache or shield"),
    ];
    for (field, value, want) in rows {
        let mut edge = listed("iad-1", "shield");
        edge[field] = value;
        let answer = register(replica.address, &edge).await;
        assert!(answer.code() == "invalid_value" && answer.text().contains(want), "{answer:?}");
    }
    assert_eq!(replica.edge("iad-1").await, None);
    replica.stop().await;
}

#[tokio::test]
async fn all_replicas_have_the_same_etag_in_every_mode() {
    for mode in ["cp", "health=ap", "purges=ap"] {
        let cluster = Cluster::start_with(2, |config| {
            config.consistency = mode.parse().unwrap();
            config.health.heartbeat_timeout = timer(60_000);
        })
        .await;
        let start = async |replica, edge| {
            eventually("the replica accepts the edge", async || {
                register(cluster.address(replica), &edge).await.json().get("secret").cloned()
            })
            .await
        };
        let secret = start(0, listed("fra-1", "region_cache")).await;
        start(1, listed("iad-1", "shield")).await;
        let mut etags = Vec::new();
        for replica in 0..cluster.len() {
            let etag = eventually("the replica lists both", async || {
                let request = cluster.get(replica, "/v1/edge/fra-1/peers");
                let answer = request.bearer(secret.as_str().unwrap()).send().await;
                (format_names(&answer.json()) == "fra-1/iad-1")
                    .then(|| answer.header("etag").to_owned())
            });
            etags.push(etag.await);
        }
        assert_eq!(etags[0], etags[1], "{mode}");
        cluster.stop_all().await;
    }
}
