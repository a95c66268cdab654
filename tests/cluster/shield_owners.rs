//! Owners and shields agree on who has a URL, also for the invalidation after a POST.

use bytes::Bytes;
use http::Method;
use meridian_tests::client::{Client, metric};
use meridian_tests::cluster::{Cluster, Node};
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::{Signal, freeze, send_signal};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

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
        let url = format!("{}/{page}/edit", edge.url);
        assert_eq!(Client::request(Method::POST, &url, &[], Bytes::new()).await.status, 303);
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
    let cluster = Cluster::start(&[&[&origin.url(), "--edges", "2"], arguments].concat()).await;
    for edge in &cluster.file().edges {
        wait_for_members(edge, 2.0).await;
    }
    cluster
}

const TWO_SHIELDS: [&str; 4] = ["--regions", "fra,iad", "--shield", "iad"];

#[tokio::test]
async fn a_region_of_shields_fetches_each_url_once() {
    let origin = ScriptedOrigin::start().await;
    let cluster = start_cluster(&origin, &TWO_SHIELDS).await;
    for edge in &cluster.file().edges {
        assert_eq!(read_pages(edge).await, ["old"; PAGES]);
    }
    let fetches: Vec<_> = (0..PAGES).map(|page| origin.count(&format!("/{page}"))).collect();
    assert_eq!(fetches, [1; PAGES]);
}

#[tokio::test]
async fn a_post_invalidates_its_location_at_another_shield() {
    let origin = ScriptedOrigin::start().await;
    let cluster = start_cluster(&origin, &TWO_SHIELDS).await;
    let edge = cluster.edge("fra");
    assert_eq!(read_pages(&edge).await, ["old"; PAGES]);
    publish(&origin, "new");
    edit_pages(&edge).await;
    assert_eq!(read_pages(&edge).await, ["new"; PAGES]);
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
