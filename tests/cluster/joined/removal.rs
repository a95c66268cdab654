//! `meridian node remove` revokes a running edge or front door.

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::control::Control;
use meridian_tests::init_cluster::{InitCluster, InitNode};
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "no-store"));
    origin
}

async fn put_secret(cluster: &InitCluster, origin: &ScriptedOrigin, secret: &str) {
    let rule = format!("rule = [{{ name = 'all', request_set = ['X-Key: {secret}'] }}]");
    cluster.put_site(&origin.url(), &rule).await;
}

/// The secret that `edge` sends to the origin.
async fn read_secret(edge: &InitNode, origin: &ScriptedOrigin) -> String {
    assert_eq!(edge.get("/secret").await.status, 200);
    origin.requests("/secret").pop().unwrap().header("x-key").unwrap().to_owned()
}

pub(super) async fn wait_until_revoked(edge: &InitNode) {
    eventually(format!("{} is told that it is revoked", edge.name), WAIT_TIMEOUT, async || {
        edge.get_admin("/v1/status").await.text().contains("certificate is revoked").then_some(())
    })
    .await;
    assert_eq!(Client::get(&format!("{}/readyz", edge.admin)).await.status, 503);
}

#[tokio::test]
async fn a_removed_edge_is_refused_but_not_the_next_one_of_its_name() {
    let origin = start_origin().await;
    let mut cluster = InitCluster::start().await;
    cluster.add("edge", "nrt").await;
    put_secret(&cluster, &origin, "first").await;

    // The broken variant: an edge that is only deregistered comes back, and gets the next secret.
    let replica = cluster.node("control-1");
    let control = Control::for_url(&replica.admin, &replica.read_secret("token"));
    assert_eq!(control.send(Method::DELETE, "/v1/edges/nrt-1", &[], "").await.unwrap().status, 204);
    cluster.wait_for_state("nrt-1", &["healthy"]).await;
    put_secret(&cluster, &origin, "second").await;
    assert_eq!(read_secret(cluster.node("nrt-1"), &origin).await, "second");

    let backup = cluster.home().join("backup.json").to_str().unwrap().to_owned();
    cluster.run_json(&["node", "drain", "nrt-1"]).await;
    cluster.run_json(&["backup", &backup]).await;
    cluster.run_json(&["node", "remove", "nrt-1"]).await;
    wait_until_revoked(cluster.node("nrt-1")).await;
    assert!(!cluster.run_json(&["node", "list"]).await.to_string().contains("nrt-1"));

    cluster.node_mut("control-1").stop(Signal::TERM).await;
    cluster.node_mut("control-1").start().await;
    let removed = cluster.nodes.len() - 1;
    cluster.nodes[removed].stop(Signal::KILL).await;
    cluster.nodes[removed].spawn().await;
    cluster.add_with("edge", &["--region", "nrt", "--name", "nrt-1"]).await; // healthy, not drained
    let restored = cluster.run(&["restore", &backup]).await;
    assert!(
        restored.status.success() && restored.stderr.contains("nrt-1 is not drained"),
        "{restored:?}"
    );
    cluster.wait_for_state("nrt-1", &["healthy"]).await;

    put_secret(&cluster, &origin, "third").await;
    wait_until_revoked(&cluster.nodes[removed]).await;
    assert_eq!(read_secret(cluster.node("nrt-1"), &origin).await, "third");
    assert_eq!(read_secret(&cluster.nodes[removed], &origin).await, "second");
}

/// Waits until a request to `node` passes the edge `via`, or no longer does.
async fn wait_for_route(node: &InitNode, via: &str, is_used: bool) {
    eventually(format!("{} uses {via}: {is_used}", node.name), WAIT_TIMEOUT, async || {
        let path = format!("/{}", rand::random::<u64>());
        (node.get(&path).await.cache_status().contains(via) == is_used).then_some(())
    })
    .await;
}

#[tokio::test]
async fn shields_and_edges_refuse_removed_nodes_also_without_the_control_plane() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=60"));
    let mut cluster = InitCluster::start().await;
    cluster.add("edge", "nrt").await;
    let shield = cluster.node("fra-1").url.replace("http://", "");
    let child = cluster.node_mut("nrt-1");
    child.edit_config(&format!(
        "shield.nodes = ['fra-1']\norigin = [{{ name = 'fra-1' }}]\npeers.fra-1 = '{shield}'"
    ));
    child.stop(Signal::TERM).await;
    child.start().await;
    cluster.put_site(&origin.url(), "").await;
    wait_for_route(cluster.node("nrt-1"), "fra-1", true).await;

    cluster.run_json(&["node", "remove", "nrt-1"]).await;
    // Only now, or it might keep using the removed edge, which learns of no further removal.
    cluster.add("front", "fra").await;
    wait_for_route(cluster.node("front-1"), "fra-1", true).await;
    cluster.run_json(&["node", "remove", "front-1"]).await;
    wait_for_route(cluster.node("nrt-1"), "fra-1", false).await;
    let front = cluster.node("front-1");
    eventually("the replica refuses the front door", WAIT_TIMEOUT, async || {
        front.process().stderr().contains("answered 403").then_some(())
    })
    .await;
    let saved = cluster.node("fra-1").dir.join("revoked.json");
    eventually("the shield has saved both", WAIT_TIMEOUT, async || {
        std::fs::read_to_string(&saved).ok()?.contains("front-1").then_some(())
    })
    .await;
    assert_eq!(front.get("/").await.status, 503, "it would hide its clients from access rules");

    cluster.node_mut("control-1").stop(Signal::KILL).await;
    for name in ["fra-1", "nrt-1"] {
        cluster.node_mut(name).stop(Signal::TERM).await;
        cluster.node_mut(name).spawn().await;
    }
    let reply = cluster.node("nrt-1").get("/after-the-restart").await;
    assert!(reply.status == 200 && !reply.cache_status().contains("fra-1"), "{reply:?}");
}
