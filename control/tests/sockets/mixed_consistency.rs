//! Data in `ap` mode, mostly with purges in `cp` mode.

use meridian_control_wire::frame::Frame;
use serde_json::{Value, json};

use crate::cluster::{Cluster, shorten_timeouts};
use crate::harness::{FakeEdge, PURGER, eventually, registration, timer};
use crate::stream_client::Listening;

/// Three replicas, of which the last will be isolated.
async fn cluster(classes: &str) -> Cluster {
    Cluster::start_with(3, |config| {
        config.consistency = classes.parse().unwrap();
        if config.name.as_str() == "control-3" {
            shorten_timeouts(config);
        }
    })
    .await
}

fn site(origin: &str) -> Value {
    json!({ "default": true, "origins": [origin] })
}

/// Reads the stream until it contains `site/a`, and returns that value.
async fn reported(stream: &mut Listening) -> (String, Option<Value>) {
    loop {
        match stream.next().await.expect("the stream goes on") {
            Frame::Config { cursor, key, value } if key == "site/a" => {
                return (cursor.to_string(), value);
            }
            _ => {}
        }
    }
}

#[tokio::test]
async fn streams_ap_sites_with_cp_purges() {
    let cluster = cluster("config=ap").await;
    let edges = [
        FakeEdge::start(cluster.address(0), "iad-1", "iad").await,
        FakeEdge::start(cluster.address(2), "nrt-1", "nrt").await,
    ];
    let mut here = Listening::open(cluster.address(0), &edges[0], None).await;
    let (_, present) = here.until_bookmark().await;
    let mut there = Listening::open(cluster.address(2), &edges[1], None).await;
    assert_eq!(cluster.put(1, "site/a", &site("one")).send().await.status, 200);
    assert_eq!(
        reported(&mut here).await,
        (present.clone(), Some(site("one"))),
        "no place is passed"
    );
    assert_eq!(reported(&mut there).await.1, Some(site("one")));

    cluster.isolate(2, true);
    eventually("it orders no purges", async || {
        let answer = cluster.purge(2, "refused").try_send().await?;
        (answer.status == 503 && answer.code() == "no_quorum").then_some(())
    })
    .await;
    let found = cluster.get(2, "/v1/config/site/a").send().await;
    let put = cluster.put(2, "site/a", &site("two")).header("if-match", found.header("etag"));
    let put = put.send().await;
    assert_eq!(put.status, 200, "{put:?}");
    assert!(put.header("meridian-consistency").starts_with("level=one"), "{put:?}");
    assert_eq!(reported(&mut there).await.1, Some(site("two")), "its own edges obey at once");

    cluster.isolate(2, false);
    assert_eq!(reported(&mut here).await.1, Some(site("two")));
    drop(here);
    let gone = cluster.ask(0, "DELETE", "/v1/config/site/a").bearer(crate::harness::CONFIGURER);
    let tag = cluster.get(0, "/v1/config/site/a").send().await.header("etag").to_owned();
    assert_eq!(gone.header("if-match", &tag).send().await.status, 204);
    let mut again = Listening::open(cluster.address(1), &edges[0], Some(&present)).await;
    // The cursor does not tell what the edge missed, and this replica may not know the edge yet.
    while reported(&mut again).await.1.is_some() {}
    drop((there, again));
    cluster.stop_all().await;
}

#[tokio::test]
async fn an_edge_gets_the_sites_again_only_if_its_changes_are_lost() {
    for is_lost in [false, true] {
        let cluster =
            Cluster::configured(3, |config| config.consistency = "ap".parse().unwrap()).await;
        for n in 0..3 {
            cluster.resume(n);
            eventually("the replica runs", async || cluster.status(n).await).await;
        }
        let edge = FakeEdge::start(cluster.address(0), "iad-1", "iad").await;
        assert_eq!(cluster.put(0, "site/a", &site("one")).send().await.status, 200);
        let found = eventually("the site is replicated", async || {
            Some(cluster.get(2, "/v1/config/site/a").send().await).filter(|got| got.status == 200)
        })
        .await;
        cluster.isolate(2, true);
        let put = cluster.put(2, "site/a", &site("two")).header("if-match", found.header("etag"));
        assert_eq!(put.send().await.status, 200);
        let (_, ahead) =
            Listening::open(cluster.address(2), &edge, None).await.until_bookmark().await;
        cluster.stop(2).await;

        let is_snapshot = |frame: &Frame| matches!(frame, Frame::SnapBegin { .. });
        let mut stream = Listening::open(cluster.address(0), &edge, Some(&ahead)).await;
        assert!(!stream.until_bookmark().await.0.iter().any(is_snapshot), "it may only be ahead");
        if is_lost {
            std::fs::remove_dir_all(cluster.data(2)).unwrap();
        }
        cluster.isolate(2, false);
        cluster.resume(2);
        let want = site(if is_lost { "one" } else { "two" });
        assert_eq!(reported(&mut stream).await.1, Some(want));
        assert_eq!(stream.until_bookmark().await.0.iter().any(is_snapshot), is_lost);
        drop(stream);
        cluster.stop_all().await;
    }
}

#[tokio::test]
async fn purges_wait_for_edges_registered_elsewhere() {
    let cluster = Cluster::start_with(3, |config| {
        config.consistency = "health=ap".parse().unwrap();
        config.ap.quorum_timeout = timer(10_000); // after it, a replica uses the edges that it knows
    })
    .await;
    for n in 0..12 {
        let edge = format!("iad-{n}");
        let registered = cluster.ask(n % 3, "POST", "/v1/edges").bearer(crate::harness::EDGE);
        let registered = registered.body(registration(&edge, "iad")).send().await;
        assert_eq!(registered.status, 201, "{registered:?}");
        let target = "/v1/purges?ack=effective&timeout=1ms";
        // On a busy machine the leader may change; then the order is refused, and made again.
        let receipt = eventually("a leader takes the purge", async || {
            let order = cluster.ask((n + 1) % 3, "POST", target).bearer(PURGER);
            let receipt = order.body(json!({ "tag": edge })).try_send().await?;
            (receipt.status < 500).then_some(receipt)
        })
        .await;
        let pending = receipt.json()["edges"]["pending"].clone();
        let pending = pending.as_array().map(Vec::as_slice).unwrap_or_default();
        assert!(pending.contains(&json!(edge)), "{receipt:?}");
    }
    cluster.stop_all().await;
}

/// An isolated replica also registers edges. The leader of purges waits for these once it can know
/// them.
#[tokio::test]
async fn purges_wait_for_edges_registered_in_isolation() {
    let cluster = cluster("health=ap").await;
    cluster.isolate(2, true);
    let alone = cluster.ask(2, "POST", "/v1/edges").bearer(crate::harness::EDGE);
    let alone = alone.body(registration("nrt-1", "nrt")).send().await;
    assert_eq!(alone.status, 201, "{alone:?}");
    cluster.isolate(2, false);
    eventually("the others wait for it", async || {
        let order = cluster.ask(0, "POST", "/v1/purges?ack=effective&timeout=1ms").bearer(PURGER);
        let receipt = order.body(json!({ "tag": "last" })).try_send().await?;
        let pending = receipt.json()["edges"]["pending"].clone();
        pending.as_array()?.contains(&json!("nrt-1")).then_some(())
    })
    .await;
    cluster.stop_all().await;
}
