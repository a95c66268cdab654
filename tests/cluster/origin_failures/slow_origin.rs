//! An origin that is slow under load, which is worse than a dead one.

use std::time::Duration;

use meridian_tests::client::{Client, Reply, metric};
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::process::Process;
use meridian_tests::size::choose_size;
use meridian_tests::wait::{eventually, scaled};
use tokio::task::JoinSet;

/// Longer than any deadline of an edge: requests that take longer are hanging.
const DEADLINE: Duration = Duration::from_secs(40);
const STORED: usize = 20;

async fn all(url: &str, paths: impl Iterator<Item = String>) -> Vec<Reply> {
    let mut asking = JoinSet::new();
    for path in paths {
        let url = format!("{url}{path}");
        asking.spawn(async move {
            let request = Client::get_with(&url, &[("accept", "text/html")]);
            let reply = tokio::time::timeout(scaled(DEADLINE), request).await;
            reply.expect("no client waits longer than its deadline")
        });
    }
    asking.join_all().await
}

fn stored() -> impl Iterator<Item = String> {
    (0..STORED).map(|n| format!("/stored/{n}"))
}

fn unstored() -> impl Iterator<Item = String> {
    (0..choose_size(60, 300)).map(|n| format!("/unstored/{n}"))
}

#[tokio::test]
async fn a_hanging_origin_does_not_affect_stored_paths() {
    let origin = ScriptedOrigin::start().await;
    for path in stored() {
        let kept = ok("kept").header("cache-control", "max-age=0").header("etag", "\"1\"");
        origin.script(&path, kept);
    }
    // There are fewer places than unstored paths.
    let places = choose_size(48, 256);
    let settings = format!("total_timeout = \"15s\"\nmax_requests = {places}\n");
    let cluster =
        Cluster::with_origin_settings(&settings, &[&origin.url(), "--regions", "fra"]).await;
    let edge = cluster.edge("fra");
    let warm = all(&edge.url, stored()).await;
    assert!(warm.iter().all(|reply| reply.status == 200));

    let gate = Gate::closed();
    for path in stored().chain(unstored()) {
        origin.script(&path, ok("late").header("cache-control", "max-age=0").wait_for(&gate));
    }
    // Concurrent requests: stored paths are answered stale once they have hung.
    let (kept, lost) = tokio::join!(all(&edge.url, stored()), all(&edge.url, unstored()));
    assert!(kept.iter().all(|reply| reply.status == 200 && reply.text() == "kept"), "{kept:?}");
    assert!(lost.iter().all(|reply| [503, 504].contains(&reply.status.as_u16())), "{lost:?}");
    let seen = unstored().map(|path| origin.count(&path)).sum::<usize>();
    assert!(seen <= places, "places are bounded: {seen}");

    // The breaker has opened, so failures are immediate and need no network.
    let reported =
        Process::run(&["status", "--json", "--dir", cluster.dir().to_str().unwrap()]).await;
    let status: serde_json::Value = serde_json::from_str(&reported.stdout).unwrap();
    let nodes = status["nodes"].as_array().unwrap();
    let view = nodes.iter().find(|node| node["name"] == "fra-1").unwrap();
    assert_ne!(view["origins"][0]["breaker"], "closed", "{view}");
    for reply in all(&edge.url, stored()).await {
        assert_eq!((reply.status.as_u16(), reply.text()), (200, "kept"), "{reply:?}");
    }

    gate.open();
    eventually("the origin is asked again as ever", DEADLINE, async || {
        let replies = all(&edge.url, stored().chain(unstored().take(10))).await;
        let is_back = replies.iter().all(|reply| reply.status == 200 && reply.text() == "late");
        is_back.then_some(())
    })
    .await;
    let admin = edge.admin();
    for name in ["edge_upstream_in_flight", "edge_upstream_queue", "edge_fetches"] {
        eventually("nothing is left of it", DEADLINE, async || {
            (metric(admin, name).await == 0.0).then_some(())
        })
        .await;
    }
}
