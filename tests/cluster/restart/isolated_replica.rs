//! An edge that restarts at an AP replica which is cut off from the others.

use meridian_tests::client::metric;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

use super::{Conditions, World, loaded};

#[tokio::test]
async fn an_isolated_replica_confirms_nothing_on_disk() {
    let mut world = World::start(&["--replicas", "2", "--consistency", "ap"]).await;
    let pages = ["/purged", "/kept"];
    for path in pages {
        world.offer(path, Conditions::Decide, &[]);
    }
    world.control.purge_everywhere(&json!({"tag": "first"})).await;
    world.keep(&world.cluster.edge("fra"), &pages).await;
    for node in ["control-2", "fra-1"] {
        world.cluster.net(&["cut", "control-1", node]).await;
    }
    let new = world.change();
    world.control.purge(&json!({"url": "/purged"}), "ack=none").await;
    let killed = world.cluster.kill("fra-1");
    let edge = world.cluster.wait_for_restart(&killed).await;
    loaded(&edge).await;
    eventually("the edge has all that its replica has", WAIT_TIMEOUT, async || {
        (metric(edge.admin(), r#"edge_disk_gate{state="current"}"#).await > 0.0).then_some(())
    })
    .await;
    let reply = edge.get("/purged").await;
    assert_eq!(reply.text(), new, "{}", reply.cache_status());

    world.cluster.net(&["heal"]).await;
    eventually("the edge is in sync", WAIT_TIMEOUT, async || {
        let reply = edge.get("/purged").await;
        let status = reply.cache_status();
        (status.contains("; hit") && !status.contains("control-lag")).then_some(())
    })
    .await;
    assert_eq!(edge.get("/kept").await.text(), "version 0", "from the disk");
}
