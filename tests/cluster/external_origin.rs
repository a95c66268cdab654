//! A CDN in front of another web server, and its behaviour when that server fails.

use std::time::{Duration, SystemTime};

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};

/// `Last-Modified` of `hours` ago, in the format of RFC 9110 section 5.6.7.
fn hours_ago(hours: u64) -> String {
    httpdate::fmt_http_date(SystemTime::now() - Duration::from_secs(hours * 3_600))
}

fn ttl(cache_status: &str) -> i64 {
    let ttl = cache_status.split("; ").find_map(|parameter| parameter.strip_prefix("ttl="));
    ttl.unwrap_or_else(|| panic!("no ttl in {cache_status:?}")).parse().unwrap()
}

#[tokio::test]
async fn up_caches_and_purges_the_files_of_another_server() {
    let origin = ScriptedOrigin::start().await;
    let cluster =
        Cluster::start(&[&origin.url(), "--regions", "fra,iad", "--console", "off"]).await;
    check_heuristic_lifetimes(&origin, &cluster).await;
    check_purge_by_public_name(&origin, &cluster).await;
}

async fn check_heuristic_lifetimes(origin: &ScriptedOrigin, cluster: &Cluster) {
    let style = |body| ok(body).header("content-type", "text/css");
    origin.script("/five.css", style("five").header("last-modified", &hours_ago(5)));
    origin.script("/old.css", style("old").header("last-modified", &hours_ago(10_000)));
    origin.script("/never.css", style("never"));
    for edge in cluster.file().edges {
        // A tenth of their age, limited to two minutes (RFC 9111 section 4.2.2).
        for (path, body, lifetime) in [("/five.css", "five", 120), ("/old.css", "old", 120)] {
            let first = Client::get(&format!("{}{path}", edge.url)).await;
            let second = Client::get(&format!("{}{path}", edge.url)).await;
            assert_eq!((first.text(), second.text()), (body, body));
            let said = second.cache_status();
            assert!(said.starts_with(&format!("{}; hit", edge.name)), "{path}: {said}");
            assert!((lifetime - 30..=lifetime + 1).contains(&ttl(said)), "{path}: {said}");
        }
        for _ in 0..2 {
            let reply = Client::get(&format!("{}/never.css", edge.url)).await;
            assert!(reply.cache_status().contains("fwd="), "{reply:?}");
        }
    }
    // Once for each edge; without a basis for a lifetime, each time.
    assert_eq!(origin.count("/five.css"), 2);
    assert_eq!(origin.count("/old.css"), 2);
    assert_eq!(origin.count("/never.css"), 4);
    let seen = origin.requests("/five.css");
    let senders = seen.iter().filter_map(|seen| seen.header("cdn-loop")?.split(';').next());
    let mut senders: Vec<_> = senders.collect();
    senders.sort_unstable();
    assert_eq!(senders, ["fra-1", "iad-1"]);
}

async fn check_purge_by_public_name(origin: &ScriptedOrigin, cluster: &Cluster) {
    origin.script("/page", ok("page").header("cache-control", "max-age=3600"));
    for url in ["https://www.shop.example/page", "https://www.shop.example/pa*"] {
        cluster.edge("fra").get("/page").await;
        let count = origin.count("/page");
        cluster.run_ok(&["purge", url, "--wait", "effective"]).await;
        cluster.edge("fra").get("/page").await;
        assert_eq!(origin.count("/page"), count + 1, "{url}");
    }
}

#[tokio::test]
async fn cut_bodies_are_neither_stored_nor_passed_off_as_complete() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/cut", ok("half").header("cache-control", "max-age=60").then_abort());
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let broken = Client::try_get(&format!("{}/cut", edge.url())).await;
    let reported = broken.as_ref().map_or(true, |reply| reply.status == 502);
    assert!(reported, "half a body was passed off as whole: {broken:?}");

    origin.script("/cut", ok("half and half").header("cache-control", "max-age=60"));
    assert_eq!(edge.get("/cut").await.text(), "half and half");
}

#[tokio::test]
async fn dead_origins_cause_a_502_with_a_reason() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    drop(origin);
    let reply = edge.get("/a").await;
    assert_eq!(reply.status.as_u16(), 502, "{reply:?}");
    assert!(reply.problem_code().starts_with("upstream_"), "{}", reply.problem_code());
    assert!(reply.header("proxy-status").is_some(), "{reply:?}");
}
