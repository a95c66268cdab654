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
async fn the_others_continue_without_an_edge_or_all_replicas() {
    let site = Site::small();
    let arguments =
        [site.argument(), "--regions", "fra,iad", "--replicas", "3", "--console", "off"];
    let mut cluster = Cluster::with_default_timeouts(&arguments).await;
    check_killed_edge(&mut cluster).await;
    check_killed_replicas(&mut cluster).await;
}

async fn check_killed_edge(cluster: &mut Cluster) {
    let other = cluster.edge("fra");
    assert_eq!(get(&other, "/style.css").await.status, 200);

    let killed = cluster.kill("iad-1");
    let stored = get(&other, "/style.css").await;
    assert!(stored.cache_status().contains("; hit"), "{stored:?}");
    assert_eq!(get(&other, "/img/all.png").await.status, 200);

    let back = cluster.wait_for_restart(&killed).await;
    let empty = get(&back, "/style.css").await;
    assert_eq!(empty.status, 200);
    assert!(empty.cache_status().contains("fwd=uri-miss"), "{empty:?}");
    let front = format!("{}/style.css", cluster.file().front);
    eventually("the front door sends clients to it again", WAIT_TIMEOUT, async || {
        let reply = Client::get_with(&front, &[("meridian-from", "iad")]).await;
        (reply.header("location") == Some(format!("{}/style.css", back.url).as_str())).then_some(())
    })
    .await;
}

async fn check_killed_replicas(cluster: &mut Cluster) {
    let edge = cluster.edge("fra");
    assert_eq!(get(&edge, "/style.css").await.status, 200);

    let names = ["control-1", "control-2", "control-3"];
    let killed = names.map(|name| cluster.kill(name));
    assert!(get(&edge, "/style.css").await.cache_status().contains("; hit"));
    assert_eq!(get(&edge, "/a/b/c/d/deep.json").await.status, 200, "misses need no control plane");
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
async fn the_origin_the_front_door_an_edge_and_up_itself_return() {
    let mut cluster = Cluster::start(&[]).await;
    check_killed_origin(&mut cluster).await;
    check_killed_front_door(&cluster).await;
    check_stopped_edge(&mut cluster).await;
    check_another_site_after_a_crash(&mut cluster).await;
}

async fn check_killed_origin(cluster: &mut Cluster) {
    let edge = cluster.edge("fra");
    let before = get(&edge, "/styles.css").await;
    assert_eq!(before.status, 200);

    let killed = cluster.kill("origin-1");
    let stored = get(&edge, "/styles.css").await;
    assert!(stored.cache_status().contains("; hit"), "{stored:?}");
    assert_eq!(stored.body, before.body);

    let back = cluster.wait_for_restart(&killed).await;
    assert_eq!(Client::get(&format!("{}/app.js", back.url)).await.status, 200);
    assert_eq!(get(&edge, "/app.js").await.status, 200);
}

async fn check_killed_front_door(cluster: &Cluster) {
    let front = format!("{}/", cluster.file().front);
    let killed = cluster.kill_front();
    eventually("the front door answers again", WAIT_TIMEOUT, async || {
        let reply = Client::try_get(&front).await.ok()?;
        (reply.status == 307 && cluster.front_pid() != Some(killed)).then_some(())
    })
    .await;
}

async fn check_stopped_edge(cluster: &mut Cluster) {
    let ended = cluster.file().node("fra-1").clone();
    send_signal(ended.pid.unwrap(), Signal::TERM);
    cluster.wait_for_restart(&ended).await;
    let log = std::fs::read_to_string(cluster.dir().join("log/fra-1.log")).unwrap();
    assert!(log.contains("unregistered from the control plane"), "{log}");
}

async fn check_another_site_after_a_crash(cluster: &mut Cluster) {
    let site = Site::small();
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
