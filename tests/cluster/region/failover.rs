//! Failures of edges and whole regions, even with the leader: clients move to other regions in
//! time.

use futures_util::future::join_all;
use http::Method;
use meridian_tests::client::{Client, metric};
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::process::{Process, freeze};
use meridian_tests::site::Site;
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

/// Concurrent clients.
const CLIENTS: usize = 4;

/// The edge that the front door chooses for clients from `from`.
async fn steered(front: &str, from: &str) -> Option<String> {
    let (url, fields) = (format!("{front}/style.css"), [("meridian-from", from)]);
    let reply = Client::try_request(Method::GET, &url, &fields, "".into()).await.ok()?;
    reply.header("location").map(str::to_owned)
}

async fn is_steered_to(cluster: &Cluster, from: &str, region: &str) {
    let (front, want) = (cluster.file().front, format!("{}/style.css", cluster.edge(region).url));
    eventually(format!("clients of {from} are sent to {region}"), WAIT_TIMEOUT, async || {
        (steered(&front, from).await? == want).then_some(())
    })
    .await;
}

/// Clients of `from` are sent to `region` while the front door polls several times.
async fn stays_steered_to(cluster: &Cluster, from: &str, region: &str) {
    let (front, there) = (cluster.file().front, format!("{}/style.css", cluster.edge(region).url));
    let controls = Control::all(cluster); // it may use any of them
    let asked = async || {
        let mut sum = 0.0;
        for control in &controls {
            sum += metric(control.url(), r#"control_requests_total{resource="edges"}"#).await;
        }
        sum
    };
    let before = asked().await;
    eventually("the front door has asked again", WAIT_TIMEOUT, async || {
        assert_eq!(steered(&front, from).await.as_ref(), Some(&there));
        (asked().await > before + 3.0).then_some(())
    })
    .await;
}

/// Makes `name` the leader, and waits until this is known.
async fn lead(cluster: &Cluster, name: &str) {
    let controls = Control::all(cluster);
    eventually(format!("{name} leads"), WAIT_TIMEOUT, async || {
        let first = controls.first()?;
        let status = first.send(Method::GET, "/v1/status", &[], "").await.ok()?.json();
        if status.get("leader")?.as_str()? == name {
            return Some(());
        }
        let order = serde_json::json!({ "to": name }).to_string();
        drop(first.send(Method::POST, "/v1/admin/transfer-leader", &[], order).await);
        None
    })
    .await;
}

#[tokio::test]
async fn clients_move_only_when_most_replicas_lose_their_edge() {
    let site = Site::small();
    let words = [site.argument(), "--regions", "iad,fra", "--replicas", "3", "--console", "off"];
    let cluster = Cluster::with_default_timeouts(&words).await;
    check_verdict_of_one_replica(&cluster).await;
    check_loss_of_leaders_region(&cluster).await;
}

async fn check_loss_of_leaders_region(cluster: &Cluster) {
    lead(cluster, "control-2").await; // which is in fra
    is_steered_to(cluster, "fra", "fra").await;
    let stored = format!("{}/style.css", cluster.edge("fra").url);
    assert_eq!(Client::get(&stored).await.status, 200);
    cluster.net(&["cut", "fra", "rest"]).await;
    is_steered_to(cluster, "fra", "iad").await;
    assert_eq!(Client::get(&stored).await.status, 200, "who is there already is served");
    cluster.net(&["heal"]).await;
    is_steered_to(cluster, "fra", "fra").await;
}

/// One replica cannot mark an edge as down, but two can.
async fn check_verdict_of_one_replica(cluster: &Cluster) {
    is_steered_to(cluster, "fra", "fra").await;
    cluster.net(&["cut", "fra-1", "control-1"]).await;
    let first = Control::for_cluster(cluster);
    eventually("control-1 does not hear fra-1", WAIT_TIMEOUT, async || {
        let seen = first.send(Method::GET, "/v1/observations", &[], "").await.ok()?.json();
        (seen.pointer("/edges/fra-1/state")? == "unhealthy").then_some(())
    })
    .await;
    stays_steered_to(cluster, "fra", "fra").await;
    cluster.net(&["cut", "fra-1", "control-3"]).await;
    is_steered_to(cluster, "fra", "iad").await;
    cluster.net(&["heal"]).await;
    is_steered_to(cluster, "fra", "fra").await;
}

#[tokio::test]
async fn clients_are_steered_while_replicas_have_lost_all_edges() {
    let cluster =
        Cluster::with_default_timeouts(&["--regions", "iad,fra,nrt", "--console", "off"]).await;
    let region = async |region: &str, to: &str| {
        let dir = cluster.dir().to_str().unwrap();
        let ended = Process::run(&["region", region, to, "--dir", dir]).await;
        assert!(ended.status.success(), "{}", ended.stderr);
    };
    region("nrt", "drain").await;
    is_steered_to(&cluster, "nrt", "iad").await;
    cluster.net(&["cut", "edge", "control"]).await;
    let (front, first) = (cluster.file().front, Control::for_cluster(&cluster));
    eventually("no edge is healthy", WAIT_TIMEOUT, async || {
        assert!(steered(&front, "fra").await.is_some(), "a client was refused");
        let edges = first.send(Method::GET, "/v1/edges", &[], "").await.ok()?.json();
        let edges = edges["edges"].as_array()?;
        edges.iter().all(|edge| edge["state"] == "unhealthy").then_some(())
    })
    .await;
    is_steered_to(&cluster, "fra", "fra").await;
    stays_steered_to(&cluster, "fra", "fra").await;
    stays_steered_to(&cluster, "nrt", "iad").await;
    region("fra", "drain").await;
    is_steered_to(&cluster, "fra", "iad").await;
    cluster.net(&["heal"]).await;
    region("fra", "undrain").await;
    is_steered_to(&cluster, "fra", "fra").await;
}

async fn wait_for_monitoring(cluster: &Cluster) {
    let edge = cluster.edge("fra");
    eventually("the front door has connected to the edge", WAIT_TIMEOUT, async || {
        (metric(edge.admin(), "edge_connections").await > 0.0).then_some(())
    })
    .await;
    is_steered_to(cluster, "fra", "fra").await;
}

/// Each client from `fra` follows `count` redirects, which must all lead to a response.
async fn assert_clients_are_served(front: &str, count: usize) {
    join_all((0..CLIENTS).map(async |_| {
        for _ in 0..count {
            let url = steered(front, "fra").await.expect("the front door answers");
            assert_eq!(Client::get(&url).await.status, 200, "{url}");
        }
    }))
    .await;
}

#[tokio::test]
async fn the_front_door_notices_a_killed_edge_and_then_no_request_fails() {
    let site = Site::small();
    // The links are direct, so that `up` can be frozen.
    let words = [site.argument(), "--regions", "iad,fra", "--direct", "--console", "off"];
    let mut cluster = Cluster::start(&words).await;
    check_requests_after_kill(&mut cluster).await;
    check_kill_without_replica(&mut cluster).await;
}

async fn check_requests_after_kill(cluster: &mut Cluster) {
    wait_for_monitoring(cluster).await;
    let front = cluster.file().front;
    assert_clients_are_served(&front, choose_size(3, 15)).await;

    let frozen = freeze(cluster.up().pid()); // delays the restart
    let killed = cluster.kill("fra-1");
    is_steered_to(cluster, "fra", "iad").await;
    assert_clients_are_served(&front, choose_size(10, 50)).await;

    drop(frozen);
    eventually("clients return to the restarted edge", WAIT_TIMEOUT, async || {
        assert_clients_are_served(&front, 1).await;
        (steered(&front, "fra").await? == format!("{}/style.css", killed.url)).then_some(())
    })
    .await;
    assert_clients_are_served(&front, choose_size(10, 50)).await;
    cluster.wait_for_restart(&killed).await;

    let log = std::fs::read_to_string(cluster.dir().join("log/front.log")).unwrap();
    assert!(log.contains("refuses=true"), "it must not wait for missing heartbeats: {log}");
}

async fn check_kill_without_replica(cluster: &mut Cluster) {
    wait_for_monitoring(cluster).await;
    // No replica can report the edge as down, and `up` cannot restart it.
    let frozen = [cluster.file().node("control-1").pid.unwrap(), cluster.up().pid()].map(freeze);
    let killed = cluster.kill("fra-1");
    is_steered_to(cluster, "fra", "iad").await;
    drop(frozen);
    cluster.wait_for_restart(&killed).await;
    is_steered_to(cluster, "fra", "fra").await;
    assert_eq!(killed.get("/style.css").await.status, 200);
}
