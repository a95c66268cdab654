//! An origin that does not compress: the hints, and their end.

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{Gate, PROBE, Script, ScriptedOrigin, ok};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

const REMEDY: &str = "turn on compression at the origin";

/// A private page without a length.
fn make_page(size: usize) -> Script {
    let gate = Gate::closed();
    gate.open();
    let page = ok("a").then_wait_for(&gate, "a".repeat(size));
    page.header("content-type", "text/html").header("cache-control", "private")
}

#[tokio::test]
async fn the_hint_ends_when_the_origin_compresses() {
    let origin = ScriptedOrigin::start().await;
    origin.script(PROBE, make_page(20_000));
    origin.script("/", make_page(20_000));
    origin.script("/small", make_page(4_000));
    origin.script("/fixed", make_page(100).header("content-encoding", "gzip"));
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra", "--replicas", "1"]).await;
    eventually("up prints the hint", WAIT_TIMEOUT, async || {
        (cluster.up().stdout() + &cluster.up().stderr()).contains(REMEDY).then_some(())
    })
    .await;
    let is_reported = async |path: &str, coding: &str| {
        let url = format!("{}{path}", cluster.edge("fra").url);
        Client::get_with(&url, &[("accept-encoding", coding)]).await;
        cluster.run_ok(&["traffic", "misses", "default"]).await.contains(REMEDY)
    };
    assert!(!is_reported("/small", "gzip").await);
    assert!(!is_reported("/", "identity").await);
    assert!(is_reported("/", "gzip").await);
    assert!(!is_reported("/fixed", "gzip").await);
    assert!(is_reported("/", "gzip").await);
}
