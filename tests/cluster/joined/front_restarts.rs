//! A front door that stops and starts.

use std::fs;

use meridian_config::control::Front;
use meridian_config::edge::Accept;
use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

#[tokio::test]
async fn uses_its_last_edges_while_no_replica_answers() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    let mut cluster = InitCluster::start().await;
    cluster.add("front", "fra").await;
    cluster.put_site(&origin.url(), "").await;
    let file = cluster.node("front-1").dir.join("state/edges.json");
    eventually("the edge is saved", WAIT_TIMEOUT, async || {
        fs::read_to_string(&file).ok().filter(|saved| saved.contains(r#""healthy""#))
    })
    .await;

    cluster.node_mut("control-1").stop(Signal::KILL).await;
    let front = cluster.node_mut("front-1");
    front.stop(Signal::KILL).await;
    front.start().await;
    assert_eq!(front.get("/").await.text(), "page");
    assert!(front.get_admin("/v1/status").await.text().contains("control_unreachable"));
}

#[tokio::test]
async fn gives_requests_as_long_to_finish_as_an_edge() {
    let mut cluster = InitCluster::start().await;
    cluster.add("front", "fra").await;
    let text = fs::read_to_string(cluster.node("front-1").config()).unwrap();
    let front: Front = toml::from_str(&text).unwrap();
    assert_eq!(front.limits.drain_timeout, Accept::default().drain_timeout);
}
