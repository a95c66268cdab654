//! A region joins and leaves a running cluster while clients send requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause, scaled};
use serde_json::json;
use tokio::task::JoinSet;

use crate::region::owners::assert_local_hit;

/// How long a removed region still answers clients that were sent there.
const DRAIN: Duration = Duration::from_secs(1);

/// Between two requests of a client. Without it, clients take the CPU from the starting edges.
const THINK_TIME: Duration = Duration::from_millis(20);

async fn region(cluster: &Cluster, words: &[&str]) -> ProcessOutput {
    let dir = cluster.dir().to_str().unwrap();
    Process::run(&[&["region"], words, &["--dir", dir]].concat()).await
}

/// The edge that serves a client from Sydney, and its answer.
async fn from_sydney(front: &str) -> (String, String, String) {
    loop {
        let began = Instant::now();
        let sent = Client::get_with(&format!("{front}/page"), &[("meridian-from", "syd")]).await;
        assert_eq!(sent.status, 307, "{sent:?}");
        let place = sent.header("location").unwrap().to_owned();
        let reply = match Client::try_get(&place).await {
            Err(_) if began.elapsed() > DRAIN => continue, // this client was too slow for its redirect
            reply => reply.unwrap(),
        };
        assert_eq!(reply.status, 200, "{reply:?}");
        return (place, reply.text().to_owned(), reply.cache_status().to_owned());
    }
}

#[tokio::test]
async fn new_regions_get_clients_only_while_they_are_ready() {
    let origin = ScriptedOrigin::start().await;
    let page = |text: &'static str| ok(text).header("cache-control", "max-age=3600");
    origin.script("/page", page("old"));
    let cluster =
        Cluster::start(&[&origin.url(), "--regions", "iad,nrt", "--console", "off"]).await;
    let front = cluster.file().front;
    assert_eq!(from_sydney(&front).await.1, "old");
    origin.script("/page", page("new"));
    Control::for_cluster(&cluster).purge_everywhere(&json!({"url": "/page"})).await;
    from_sydney(&front).await; // stored again in the nearest region

    let (stop, asked) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let mut clients = JoinSet::new();
    for _ in 0..2 {
        let (stop, asked, front) = (Arc::clone(&stop), Arc::clone(&asked), front.clone());
        clients.spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                assert_eq!(from_sydney(&front).await.1, "new");
                asked.fetch_add(1, Ordering::Relaxed);
                pause(scaled(THINK_TIME)).await;
            }
        });
    }
    let added = region(&cluster, &["syd", "add", "--edges", "2", "--warm"]).await;
    assert_eq!(added.status.code(), Some(0), "{added:?}");
    let there = cluster.file().edges.into_iter().filter(|edge| edge.region == "syd");
    let there: Vec<_> = there.collect();
    assert_eq!(there.len(), 2, "{:?}", cluster.file());
    let is_there = |place: &str| there.iter().any(|edge| place.starts_with(&edge.url));
    for edge in &there {
        assert_local_hit(edge, "/page").await;
        assert_eq!(Client::get(&format!("{}/page", edge.url)).await.text(), "new");
    }
    eventually("clients from Sydney are served there", WAIT_TIMEOUT, async || {
        is_there(&from_sydney(&front).await.0).then_some(())
    })
    .await;
    let again = region(&cluster, &["syd", "add"]).await;
    assert_eq!(again.status.code(), Some(2), "{again:?}");

    let removed = region(&cluster, &["syd", "remove"]).await;
    assert_eq!(removed.status.code(), Some(0), "{removed:?}");
    assert!(!is_there(&from_sydney(&front).await.0));
    assert!(cluster.file().edges.iter().all(|edge| edge.region != "syd"));
    stop.store(true, Ordering::Relaxed);
    while let Some(client) = clients.join_next().await {
        client.expect("no client from Sydney saw an error, or the old page");
    }
    assert!(asked.load(Ordering::Relaxed) > 0);
}

#[tokio::test]
async fn warms_with_the_most_used_urls_of_all_edges_that_fit() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok(vec![0_u8; 48 << 10]).header("cache-control", "max-age=3600"));
    let layout = ["--regions", "nrt", "--edges", "2", "--capacity", "1MiB", "--console", "off"];
    let cluster = Cluster::start(&[&[origin.url().as_str()], &layout[..]].concat()).await;
    // The two edges can hold these 24 URLs together, but a new edge only 18.
    let is_popular = |page: &u32| page.is_multiple_of(3);
    let site = cluster.file().site;
    for page in 0..24 {
        for _ in 0..if is_popular(&page) { 5 } else { 1 } {
            assert_eq!(Client::get(&format!("{site}/{page}")).await.status, 200);
        }
    }
    for edge in cluster.file().edges {
        let listed = Client::get(&format!("{}/v1/stored?most=2", edge.admin())).await.json();
        let urls = listed.as_array().unwrap().iter().map(|entry| entry["url"].as_str().unwrap());
        let pages = urls.map(|url| url.rsplit('/').next().unwrap().parse().unwrap());
        assert_eq!(pages.filter(is_popular).count(), 2, "{listed}");
    }

    let added = region(&cluster, &["syd", "add", "--edges", "2", "--warm"]).await;
    assert!(added.stdout.contains("with 18 URLs cached"), "{added:?}");
    for edge in cluster.file().edges.iter().filter(|edge| edge.region == "syd") {
        for page in (0..24).filter(is_popular) {
            assert_local_hit(edge, &format!("/{page}")).await;
        }
    }
}
