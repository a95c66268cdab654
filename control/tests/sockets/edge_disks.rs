//! What a replica remembers of the disks of edges.

use serde_json::{Value, json};

use crate::harness::{CONFIGURER, OPERATOR, Replica, ask, build_ping, register, registration};

fn disk(starts: u64, own_purges: u64, run: u32) -> Value {
    json!({"starts": starts, "own_purges": own_purges, "run": run})
}

/// Registers an edge with this disk. Returns its secret, and what was known of the disk.
async fn enrol(replica: &Replica, disk: Value) -> (String, Value) {
    let mut body = registration("fra-1", "fra");
    body["disk"] = disk;
    let answer = register(replica.address, &body).await.json();
    (answer["secret"].as_str().unwrap().to_owned(), answer["disk"].clone())
}

#[tokio::test]
async fn an_edge_learns_that_its_disk_is_an_older_copy() {
    let replica = Replica::start().await;
    let (secret, known) = enrol(&replica, disk(1, 0, 7)).await;
    assert_eq!(known, Value::Null);
    let ping = build_ping(1, &json!({"disk": disk(1, 5, 7)}));
    let ping = ask(replica.address, "POST", "/v1/edge/fra-1/ping").bearer(&secret).body(ping);
    assert_eq!(ping.send().await.status, 200);
    assert_eq!(replica.edge("fra-1").await.unwrap()["own_purges"], 5);
    let (_, known) = enrol(&replica, disk(2, 5, 8)).await;
    assert_eq!(known, disk(1, 5, 7));

    // Also after a restart, and as often as it asks.
    let replica = replica.pause().await.resume().await;
    for _ in 0..2 {
        assert_eq!(enrol(&replica, disk(1, 0, 9)).await.1, disk(2, 5, 8));
    }
    let (secret, _) = enrol(&replica, disk(3, 5, 9)).await;
    let leave = ask(replica.address, "DELETE", "/v1/edges/fra-1").bearer(&secret);
    assert_eq!(leave.body(json!({"disk": disk(3, 6, 9)})).send().await.status, 204);
    assert_eq!(enrol(&replica, disk(4, 5, 10)).await.1, disk(3, 6, 9));

    // What it purges while it runs without the disk is missing there.
    for _ in 0..2 {
        assert_eq!(enrol(&replica, Value::Null).await.1, Value::Null);
    }
    assert_eq!(enrol(&replica, disk(5, 6, 11)).await.1, disk(5, 6, 0));

    let config = ask(replica.address, "GET", "/v1/config").bearer(CONFIGURER);
    assert_eq!(config.send().await.json()["registers"], json!([]));
    let leave = ask(replica.address, "DELETE", "/v1/edges/fra-1").bearer(OPERATOR);
    assert_eq!(leave.send().await.status, 204);
    replica.stop().await;
}
