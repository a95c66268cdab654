//! A POST that the origin has answered invalidates its URL, even if its client leaves.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, Script, ScriptedOrigin, ok, status};
use meridian_tests::raw_client::RawClient;
use meridian_tests::variant::keep_origins_on_http1;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

/// A shield's response. After a POST, its group makes the edge notify all other shields.
fn build_page(body: &'static str) -> Script {
    ok(body)
        .header("meridian-node", "iad")
        .header("meridian-verdict", "shared")
        .header("meridian-guest-checked", "yes")
        .header("cache-control", "max-age=3600")
        .header("cache-group-invalidation", "\"pages\"")
}

#[tokio::test]
async fn a_post_invalidates_the_edge_if_its_client_leaves_before_a_shield_confirms() {
    keep_origins_on_http1();
    let origin = ScriptedOrigin::start().await;
    let shields = ScriptedOrigin::start().await;
    let confirmation = Gate::closed();
    shields.script("/page", build_page("old"));
    shields.script("*", status(204).header("meridian-node", "iad").wait_for(&confirmation));
    let home = tempfile::tempdir().unwrap();
    let secret = home.path().join("secret");
    std::fs::write(&secret, "a-secret-of-all-the-nodes").unwrap();
    let edge = EdgeProcess::start(&origin, |edge| {
        let names = ["iad-1", "iad-2"];
        let keys = format!("secret_file = {secret:?}\nnodes = {names:?}\nprobe_timeout = '5m'");
        edge.shield = Some(toml::from_str(&keys).unwrap());
        for name in names {
            edge.origin.push(toml::from_str(&format!("name = {name:?}")).unwrap());
            edge.peers.insert(name.parse().unwrap(), shields.address().parse().unwrap());
        }
    })
    .await;
    assert_eq!(edge.get("/page").await.text(), "old");

    let mut client = RawClient::connect(edge.url()).await;
    let host = edge.address();
    let post = format!("POST /page HTTP/1.1\r\nHost: {host}\r\nContent-Length: 0\r\n\r\n");
    client.send(post.as_bytes()).await;
    eventually("a shield gets the invalidation", WAIT_TIMEOUT, async || {
        shields.requests("*").into_iter().find(|request| request.header("meridian-key").is_some())
    })
    .await;
    drop(client);
    eventually("the edge drops the POST", WAIT_TIMEOUT, async || {
        (edge.metric("edge_requests_in_flight").await == 0.0).then_some(())
    })
    .await;
    // An edge that invalidated before its shields would now cache the old page again.
    assert_eq!(edge.get("/page").await.text(), "old");
    assert_eq!(shields.count("/page"), 2, "only the first GET and the POST");

    shields.script("/page", build_page("new"));
    confirmation.open();
    eventually("the edge serves the new page", WAIT_TIMEOUT, async || {
        (edge.get("/page").await.text() == "new").then_some(())
    })
    .await;
}
