//! An origin that does not compress for proxies, as nginx by default: the hints, and their remedies.

use std::fs;

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{Gate, PROBE, ReceivedRequest, Script, ScriptedOrigin, ok};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

const REMEDY: &str = "gzip_proxied any";

/// A private page without a length.
fn make_page(size: usize) -> Script {
    let gate = Gate::closed();
    gate.open();
    let page = ok("a").then_wait_for(&gate, "a".repeat(size));
    page.header("content-type", "text/html").header("cache-control", "private")
}

fn compress_unless_proxied(seen: &ReceivedRequest) -> Script {
    if seen.header("via").is_none() && seen.header("accept-encoding").is_some() {
        return make_page(100).header("content-encoding", "gzip");
    }
    make_page(20_000)
}

#[tokio::test]
async fn the_hint_ends_with_either_remedy() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn(PROBE, compress_unless_proxied);
    origin.script_fn("/", compress_unless_proxied);
    origin.script("/small", make_page(4_000));
    origin.script("/fixed", make_page(100).header("content-encoding", "gzip"));
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra", "--replicas", "1"]).await;
    eventually("up prints the hint", WAIT_TIMEOUT, async || {
        (cluster.up().stdout() + &cluster.up().stderr()).contains(REMEDY).then_some(())
    })
    .await;
    let is_reported = async |path: &str, coding: &str| {
        let url = format!("{}{path}", cluster.edge("fra").url);
        Client::get_with(&url, &[("accept-encoding", coding), ("via", "1.1 outer")]).await;
        cluster.run_ok(&["traffic", "misses", "default"]).await.contains(REMEDY)
    };
    assert!(!is_reported("/small", "gzip").await);
    assert!(!is_reported("/", "identity").await);
    assert!(is_reported("/", "gzip").await);
    assert!(!is_reported("/fixed", "gzip").await);
    assert!(is_reported("/", "gzip").await);

    let file = cluster.home().join("site.toml");
    let site = cluster.run_ok(&["site", "get", "default"]).await;
    fs::write(&file, site + "\n[[rule]]\nrequest_remove = ['Via']\n").unwrap();
    cluster.run_ok(&["site", "put", "default", file.to_str().unwrap()]).await;
    assert!(!is_reported("/", "gzip").await);
    let seen = origin.requests("/").pop().unwrap();
    assert!(seen.header("via").is_none() && seen.header("cdn-loop").is_some(), "{seen:?}");
}
