//! A front door that stops and starts.

use std::fs;

use meridian_config::control::Front;
use meridian_config::edge::Accept;
use meridian_tests::client::Client;
use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, Signal};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

#[tokio::test]
async fn no_client_is_lost_without_the_control_plane() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    let mut cluster = InitCluster::start().await;
    cluster.add("front", "fra").await;
    cluster.put_site(&origin.url(), "").await;
    check_drain_timeout(&cluster);
    check_saved_edges(&mut cluster).await;
    check_holder(&mut cluster).await;
}

/// The front door uses its last edges while no replica answers.
async fn check_saved_edges(cluster: &mut InitCluster) {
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

/// The front door leaves clients with the holder until an edge runs.
async fn check_holder(cluster: &mut InitCluster) {
    for name in ["front-1", "fra-1"] {
        cluster.node_mut(name).stop(Signal::KILL).await;
    }
    let socket = cluster.home().join("holder");
    let _holder = Process::start(cluster.home(), &["hold", socket.to_str().unwrap()]);
    eventually("the holder runs", WAIT_TIMEOUT, async || socket.exists().then_some(())).await;

    let front = cluster.node_mut("front-1");
    front.edit_config(&format!("holder = '{}'", socket.display()));
    front.spawn().await;
    eventually("the front door waits", WAIT_TIMEOUT, async || {
        front.process().stderr().contains("waiting for an edge").then_some(())
    })
    .await;
    let url = format!("{}/", front.url);
    let request = Client::get_with(&url, &[("host", "shop.example")]);
    let (reply, ()) = tokio::join!(request, cluster.node_mut("fra-1").spawn());
    assert_eq!(reply.text(), "page");
}

/// The front door gives requests as long to finish as an edge.
fn check_drain_timeout(cluster: &InitCluster) {
    let text = fs::read_to_string(cluster.node("front-1").config()).unwrap();
    let front: Front = toml::from_str(&text).unwrap();
    assert_eq!(front.limits.drain_timeout, Accept::default().drain_timeout);
}
