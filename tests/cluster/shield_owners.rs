//! Owners and shields agree on who has a URL, also for the invalidation after a POST.

use meridian_tests::client::{Client, metric};
use meridian_tests::cluster::{Cluster, Node};
use meridian_tests::control::Control;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::{Signal, freeze, send_signal};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

use crate::region_cache::{make_hot_copy, post};

const PAGES: usize = 12;

fn publish(origin: &ScriptedOrigin, version: &'static str) {
    for page in 0..PAGES {
        let path = format!("/{page}");
        origin.script(&path, ok(version).header("cache-control", "max-age=600"));
        origin.script(&format!("{path}/edit"), status(303).header("location", &path));
    }
}

async fn read_pages(edge: &Node) -> Vec<String> {
    let mut bodies = Vec::new();
    for page in 0..PAGES {
        bodies.push(Client::get(&format!("{}/{page}", edge.url)).await.text().to_owned());
    }
    bodies
}

async fn edit_pages(edge: &Node) {
    for page in 0..PAGES {
        assert_eq!(post(edge, &format!("/{page}/edit")).await.status, 303);
    }
}

async fn wait_for_members(edge: &Node, count: f64) {
    eventually(format!("{} knows {count} members", edge.name), WAIT_TIMEOUT, async || {
        (metric(edge.admin(), "edge_peers").await == count).then_some(())
    })
    .await;
}

/// Starts two edges in each region.
async fn start_cluster(origin: &ScriptedOrigin, arguments: &[&str]) -> Cluster {
    publish(origin, "old");
    let words = [&origin.url(), "--edges", "2", "--console", "off"];
    let cluster = Cluster::start(&[&words, arguments].concat()).await;
    for edge in &cluster.file().edges {
        wait_for_members(edge, 2.0).await;
    }
    cluster
}

#[tokio::test]
async fn a_region_of_shields_fetches_each_url_once_and_follows_posts() {
    let origin = ScriptedOrigin::start().await;
    let cluster = start_cluster(&origin, &["--regions", "fra,iad", "--shield", "iad"]).await;
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    check_location_of_post(&origin, &cluster).await;
    check_single_fetches(&origin, &cluster).await;
    check_hot_copy_after_post(&origin, &cluster).await;
}

async fn check_single_fetches(origin: &ScriptedOrigin, cluster: &Cluster) {
    let edges = cluster.file().edges;
    for page in 0..PAGES {
        let path = format!("/once/{page}");
        for edge in &edges {
            assert_eq!(edge.get(&path).await.text(), "page");
        }
        assert_eq!(origin.count(&path), 1, "{path}");
    }
}

/// A POST invalidates its `Location` at another shield.
async fn check_location_of_post(origin: &ScriptedOrigin, cluster: &Cluster) {
    let edge = cluster.edge("fra");
    assert_eq!(read_pages(&edge).await, ["old"; PAGES]);
    publish(origin, "new");
    edit_pages(&edge).await;
    assert_eq!(read_pages(&edge).await, ["new"; PAGES]);
}

/// A hot copy that was made after a POST in another region replaces no error.
async fn check_hot_copy_after_post(origin: &ScriptedOrigin, cluster: &Cluster) {
    let edges = cluster.file().edges;
    cluster.edge("fra").get("/page").await;
    post(&cluster.edge("iad"), "/page").await;
    origin.script_default(status(503));
    for edge in edges.iter().filter(|edge| edge.name.starts_with("fra")) {
        make_hot_copy(edge, "/page").await;
    }
    Control::for_cluster(cluster).purge_everywhere(&json!({"prefix": "/", "soft": true})).await;
    for edge in &edges {
        let reply = edge.get("/page").await;
        assert_eq!(reply.status, 503, "{reply:?}");
    }
}

#[tokio::test]
async fn an_owner_gets_the_invalidations_that_it_missed_during_a_restart() {
    let origin = ScriptedOrigin::start().await;
    let mut cluster = start_cluster(&origin, &["--direct"]).await;
    let [edge, owner] = ["fra-1", "fra-2"].map(|name| cluster.file().node(name));
    assert_eq!(read_pages(&edge).await, ["old"; PAGES]);
    let supervisor = freeze(cluster.up().pid()); // it would restart the owner at once
    send_signal(owner.pid.unwrap(), Signal::TERM);
    wait_for_members(&edge, 1.0).await;
    publish(&origin, "new");
    edit_pages(&edge).await;
    drop(supervisor);
    let owner = cluster.wait_for_restart(&owner).await;
    wait_for_members(&edge, 2.0).await;
    assert_eq!(read_pages(&edge).await, ["new"; PAGES]);
    eventually("the owner has the new pages", WAIT_TIMEOUT, async || {
        (read_pages(&owner).await == ["new"; PAGES]).then_some(())
    })
    .await;
}
