//! Leases of edges with `fail_closed` routes, and purges that wait for their expiry.

use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::{Ask, Replica, ask, build_ping, eventually, now, register, registration};

/// A heartbeat with the closed routes and the lease of the edge.
fn beat(replica: &Replica, secret: &str, sequence: u64, closed: &str, by: &Value) -> Ask {
    let body = build_ping(sequence, &json!({"fail_closed": closed, "lease_by": by}));
    ask(replica.address, "POST", "/v1/edge/fra-1/ping").bearer(secret).body(body)
}

async fn effective(replica: &Replica, timeout: &str) -> Value {
    let target = format!("/v1/purges?ack=effective&timeout={timeout}");
    replica.purge(&target, json!({"tag": "a"})).send().await.json()["edges"].clone()
}

#[tokio::test]
async fn purges_wait_for_the_lease_of_a_silent_edge() {
    let replica =
        Replica::start_with(|config| config.stream.max_wait = crate::harness::NEVER).await;
    let registered = register(replica.address, &registration("fra-1", "fra")).await.json();
    let secret = registered["secret"].as_str().unwrap();
    let pong = beat(&replica, secret, 1, "none", &Value::Null).send().await.json();
    assert_eq!(pong["lease"], Value::Null, "it asks for none");
    let pong = beat(&replica, secret, 2, "all", &Value::Null).send().await.json();
    let by = &pong["lease"]["by"];
    assert_eq!(pong["lease"]["ms"], 600);

    // The edge has not confirmed a lease of this replica: the heartbeat may be a late copy.
    let pending = json!({"total": 1, "acked": 0, "pending": ["fra-1"], "lapsed": []});
    assert_eq!(effective(&replica, "900ms").await, pending);

    let start = now();
    beat(&replica, secret, 3, "all", by).send().await;
    let lapsed = json!({"total": 1, "acked": 0, "pending": [], "lapsed": ["fra-1"]});
    // The timeout is longer than the test waits: the end of the lease ends the request.
    assert_eq!(effective(&replica, "5m").await, lapsed);
    let took = start.elapsed();
    assert!(took >= Duration::from_millis(300), "{took:?}");

    // Pings alone do not renew the old lease.
    let id = replica.history().await.last().unwrap()["id"].clone();
    let mut sequence = 3;
    let target = format!("/v1/purges/{}", id.as_str().unwrap());
    eventually("it has lapsed for that purge", async || {
        sequence += 1;
        beat(&replica, secret, sequence, "all", by).send().await;
        Some(replica.get(&target).await.json()).filter(|one| one["edges"] == lapsed)
    })
    .await;

    // A route is not closed any more, and a late copy does not change that.
    beat(&replica, secret, sequence + 1, "some", by).send().await;
    beat(&replica, secret, sequence, "all", by).send().await;
    assert_eq!(effective(&replica, "900ms").await, pending);
    replica.stop().await;
}

#[tokio::test]
async fn registration_resets_the_lease() {
    let replica = Replica::start().await;
    let edge = registration("fra-1", "fra");
    let first = register(replica.address, &edge).await.json()["secret"].clone();
    let first = first.as_str().unwrap();
    let pong = beat(&replica, first, 1, "all", &Value::Null).send().await.json();
    beat(&replica, first, 2, "all", &pong["lease"]["by"]).send().await;
    register(replica.address, &edge).await;
    let pending = json!({"total": 1, "acked": 0, "pending": ["fra-1"], "lapsed": []});
    assert_eq!(effective(&replica, "900ms").await, pending);
    replica.stop().await;
}
