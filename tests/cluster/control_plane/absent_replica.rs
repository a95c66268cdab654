//! One replica of three is silent, or has just returned: its callers use the others, and it reports
//! when the next one may stop.

use std::fs;

use bytes::Bytes;
use http::Method;
use meridian_tests::client::Client;
use meridian_tests::control::Control;
use meridian_tests::edge::{bound_address, reserve_port};
use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{FrozenProcess, Process, Signal, freeze};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

const REPLICAS: [&str; 3] = ["control-1", "control-2", "control-3"];
const IN_QUORUM: &str = "/readyz?quorum=true";

async fn start_cluster() -> InitCluster {
    let mut cluster = InitCluster::start().await;
    cluster.add("control", "iad").await;
    cluster.add("control", "nrt").await;
    let list = cluster.node("fra-1").dir.join("replicas.json");
    eventually("the edge knows all replicas", WAIT_TIMEOUT, async || {
        fs::read_to_string(&list).ok().filter(|list| list.contains("control-3"))
    })
    .await;
    cluster
}

fn connect_to(cluster: &InitCluster, replica: &str) -> Control {
    Control::for_url(&cluster.node(replica).admin, &cluster.node("control-1").read_secret("token"))
}

/// Freezes the replica that every list has first, and waits for another leader.
async fn freeze_first_replica(cluster: &InitCluster) -> FrozenProcess {
    let frozen = freeze(cluster.node("control-1").process().pid());
    wait_for_other_leader(cluster, "control-1").await;
    frozen
}

async fn wait_for_other_leader(cluster: &InitCluster, absent: &str) {
    eventually("the others have a leader", WAIT_TIMEOUT * 3, async || {
        let status = cluster.node("control-2").get_admin("/v1/status").await.json();
        (status["leader"].as_str()? != absent).then_some(())
    })
    .await;
}

async fn wait_for_quorum(cluster: &InitCluster) {
    for replica in REPLICAS.map(|name| cluster.node(name)) {
        eventually(format!("{} is in the quorum", replica.name), WAIT_TIMEOUT * 3, async || {
            let reply = Client::try_get(&format!("{}{IN_QUORUM}", replica.admin)).await.ok()?;
            (reply.status == 200).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn callers_pass_an_absent_replica_and_the_others_report_their_quorum() {
    let mut cluster = start_cluster().await;
    check_wait_to_stop(&mut cluster).await;
    check_callers_of_a_silent_replica(&mut cluster).await;
    check_quorum_reports(&mut cluster).await;
}

/// The edge must still follow the first replica, with which it joined. It is stopped afterwards.
async fn check_callers_of_a_silent_replica(cluster: &mut InitCluster) {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    wait_for_quorum(cluster).await;
    cluster.put_site(&origin.url(), "purge_allow = ['127.0.0.1/32']").await;
    let front = cluster.add("front", "fra").await;
    cluster.node_mut(&front).stop(Signal::KILL).await;
    let _frozen = freeze_first_replica(cluster).await;

    let url = format!("{}/", cluster.node("fra-1").url);
    let method = Method::from_bytes(b"PURGE").unwrap();
    let headers = [("host", "shop.example")];
    let (relayed, ()) = tokio::join!(
        Client::request(method, &url, &headers, Bytes::new()),
        cluster.node_mut(&front).start(),
    );
    // Only a replica knows that the token of the edges may not purge.
    assert!(relayed.text().contains("needs the scope purge"), "{relayed:?}");
    assert_eq!(cluster.node(&front).get("/").await.text(), "page");

    cluster.run_json(&["config", "put", "notes/a", "1"]).await; // has no idempotency key
    cluster.run_json(&["purge", "--all", "--wait", "effective", "--timeout", "30s"]).await;

    cluster.node_mut("fra-1").stop(Signal::TERM).await;
    let listed = connect_to(cluster, "control-2").call(Method::GET, "/v1/edges", &[], "").await;
    assert_eq!(listed.json()["edges"], json!([]));
    cluster.node_mut(&front).stop(Signal::KILL).await;
}

/// A replica is in the quorum only if the leader reaches it.
async fn check_quorum_reports(cluster: &mut InitCluster) {
    wait_for_quorum(cluster).await;
    // As with a stale DNS entry: it reaches the others, which still use its former address.
    let port = reserve_port();
    let address = bound_address(&port);
    cluster.node_mut("control-3").stop(Signal::TERM).await;
    wait_for_other_leader(cluster, "control-3").await;
    let moved = cluster.node_mut("control-3");
    let config = fs::read(moved.config()).unwrap();
    let admin = std::mem::replace(&mut moved.admin, format!("http://{address}"));
    moved.edit_config(&format!("listen = '{address}'"));
    moved.start().await;
    assert_eq!(moved.get_admin(IN_QUORUM).await.status, 503);
    assert_eq!(moved.get_admin("/readyz?quorum=yes").await.status, 400);
    fs::write(moved.config(), config).unwrap();
    moved.admin = admin;

    for name in REPLICAS {
        cluster.node_mut(name).stop(Signal::KILL).await;
    }
    cluster.node_mut("control-1").start().await;
    assert_eq!(cluster.node("control-1").get_admin(IN_QUORUM).await.status, 503);
    cluster.node_mut("control-2").start().await;
    cluster.node_mut("control-3").start().await;
    wait_for_quorum(cluster).await;
}

/// A replica waits to stop while the majority needs it.
async fn check_wait_to_stop(cluster: &mut InitCluster) {
    wait_for_quorum(cluster).await;
    cluster.node_mut("control-2").stop(Signal::TERM).await;
    let addresses = REPLICAS.map(|name| cluster.node(name).admin.replace("http://", ""));
    let all = addresses.join(",");
    let [other, stopped, needed] =
        addresses.each_ref().map(|own| ["node", "wait-to-stop", own, "--all", &all]);
    let logs = tempfile::tempdir().unwrap();
    let mut waiting = Process::start(logs.path(), &needed);
    let ended = Process::run(&stopped).await;
    assert!(ended.status.success(), "{ended:?}");
    let is_waiting = async || waiting.stderr().contains(&addresses[2]).then_some(());
    eventually("the command waits", WAIT_TIMEOUT, is_waiting).await;
    assert!(waiting.is_running());

    // As when the replicas are scaled to 0: none will return, so none waits.
    let ended = Process::run(&other).await;
    assert!(ended.status.success(), "{ended:?}");
    assert!(waiting.wait().await.status.success());

    let mut waiting = Process::start(logs.path(), &needed);
    let is_waiting = async || waiting.stderr().contains(&addresses[2]).then_some(());
    eventually("the command waits again", WAIT_TIMEOUT, is_waiting).await;
    cluster.node_mut("control-2").start().await;
    assert!(waiting.wait().await.status.success());
}
