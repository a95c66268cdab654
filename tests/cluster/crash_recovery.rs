//! After a `kill -9` of a node the others continue, and `up` restarts it at the same addresses.

use meridian_tests::client::Client;
use meridian_tests::cluster::{Cluster, Node};
use meridian_tests::process::{Process, Signal, send_signal};
use meridian_tests::site::Site;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

async fn get(edge: &Node, path: &str) -> meridian_tests::client::Reply {
    Client::get(&format!("{}{path}", edge.url)).await
}

#[tokio::test]
async fn killed_edges_are_restarted() {
    let site = Site::small();
    let mut cluster =
        Cluster::with_default_timeouts(&[site.argument(), "--regions", "fra,iad"]).await;
    let other = cluster.edge("iad");
    assert_eq!(get(&other, "/style.css").await.status, 200);

    let killed = cluster.kill("fra-1");
    let stored = get(&other, "/style.css").await;
    assert!(stored.cache_status().contains("; hit"), "{stored:?}");
    assert_eq!(get(&other, "/img/all.png").await.status, 200);

    let back = cluster.wait_for_restart(&killed).await;
    let empty = get(&back, "/style.css").await;
    assert_eq!(empty.status, 200);
    assert!(empty.cache_status().contains("fwd=uri-miss"), "{empty:?}");
    let front = format!("{}/style.css", cluster.file().front);
    eventually("the front door sends clients to it again", WAIT_TIMEOUT, async || {
        let reply = Client::get_with(&front, &[("meridian-from", "fra")]).await;
        (reply.header("location") == Some(format!("{}/style.css", back.url).as_str())).then_some(())
    })
    .await;
}

#[tokio::test]
async fn edges_and_front_door_continue_without_control() {
    let site = Site::small();
    let mut cluster = Cluster::with_default_timeouts(&[
        site.argument(),
        "--regions",
        "fra,iad",
        "--replicas",
        "3",
    ])
    .await;
    let edge = cluster.edge("fra");
    assert_eq!(get(&edge, "/style.css").await.status, 200);

    let names = ["control-1", "control-2", "control-3"];
    let killed = names.map(|name| cluster.kill(name));
    assert!(get(&edge, "/style.css").await.cache_status().contains("; hit"));
    assert_eq!(get(&edge, "/img/all.png").await.status, 200, "misses need no control plane");
    let front = format!("{}/style.css", cluster.file().front);
    let steered = async || {
        let sent = Client::get_with(&front, &[("meridian-from", "fra")]).await;
        assert_eq!(sent.status, 307, "{sent:?}");
        (sent.header("location")? == format!("{}/style.css", edge.url)).then_some(())
    };
    cluster.tolerate_failover("clients of fra keep their edge", steered).await;

    for node in &killed {
        cluster.wait_for_restart(node).await;
    }
    let [back, ..] = &killed;
    eventually("both edges are registered", WAIT_TIMEOUT, async || {
        let edges = Client::get(&format!("{}/v1/edges", back.url)).await.json().to_string();
        (edges.contains("\"fra-1\"") && edges.contains("\"iad-1\"")).then_some(())
    })
    .await;
    let sent = Client::get_with(&front, &[("meridian-from", "iad")]).await;
    assert_eq!(sent.status, 307, "{sent:?}");
}

#[tokio::test]
async fn edges_serve_stored_responses_without_the_origin() {
    let site = Site::small();
    let mut cluster = Cluster::start(&[site.argument(), "--regions", "fra"]).await;
    let edge = cluster.edge("fra");
    let before = get(&edge, "/style.css").await;
    assert_eq!(before.status, 200);

    let killed = cluster.kill("origin-1");
    let stored = get(&edge, "/style.css").await;
    assert!(stored.cache_status().contains("; hit"), "{stored:?}");
    assert_eq!(stored.body, before.body);

    let back = cluster.wait_for_restart(&killed).await;
    assert_eq!(Client::get(&format!("{}/img/all.png", back.url)).await.status, 200);
    assert_eq!(get(&edge, "/img/all.png").await.status, 200);
}

#[tokio::test]
async fn a_killed_front_door_is_restarted() {
    let cluster = Cluster::start(&["--regions", "fra"]).await;
    let front = format!("{}/", cluster.file().front);
    let killed = cluster.kill_front();
    eventually("the front door answers again", WAIT_TIMEOUT, async || {
        let reply = Client::try_get(&front).await.ok()?;
        (reply.status == 307 && cluster.front_pid() != Some(killed)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn stopping_edges_unregister_first() {
    let mut cluster = Cluster::start(&["--regions", "fra,iad"]).await;
    let ended = cluster.file().node("fra-1").clone();
    send_signal(ended.pid.unwrap(), Signal::TERM);
    cluster.wait_for_restart(&ended).await;
    let log = std::fs::read_to_string(cluster.dir().join("log/fra-1.log")).unwrap();
    assert!(log.contains("unregistered from the control plane"), "{log}");
}

#[tokio::test]
async fn goes_on_with_another_site_after_everything_crashed() {
    let site = Site::small();
    let mut cluster = Cluster::start(&["--regions", "fra", "--replicas", "1"]).await;
    let dir = cluster.dir().to_str().unwrap().to_owned();
    for words in [["region", "syd", "add"], ["region", "fra", "drain"]] {
        let ended = Process::run(&[&words[..], &["--dir", &dir]].concat()).await;
        assert_eq!(ended.status.code(), Some(0), "{ended:?}");
    }
    cluster.crash_and_restart(&[site.argument(), "--regions", "fra", "--replicas", "1"]).await;
    assert_eq!(get(&cluster.edge("fra"), "/style.css").await.status, 200);
    let register = format!("{}/v1/edges", cluster.file().controls[0].url);
    let edges = Client::get(&register).await.json();
    let names: Vec<_> = edges["edges"].as_array().unwrap().iter().map(|e| &e["name"]).collect();
    assert_eq!(names, ["fra-1"], "purges would wait for others");
    assert!(cluster.up().stderr().contains("fra is drained"), "{}", cluster.up().stderr());
}
