//! Clients with cookies get the last-resort copy that a rule for requests without cookies has made.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::Signal;

use crate::origin_failures::outage::{
    Headers, add_disk, configure, get_with, is_copy, page, start_tiers, wait_for_disk,
};

const RULES: &str = "
[[rule]]
when.header = [{ name = 'Cookie', present = false }]
set_cookie = 'strip'
last_resort = '1d'
[[rule]]
when.path = ['/keyed']
key_cookies = ['id']
[[rule]]
when.path = ['/bypass']
when.cookie = ['id']
bypass = true
[[rule]]
when.path = ['/edited']
when.header = [{ name = 'Cookie', present = false }]
request_set = ['X-Trial: 1']
[[rule]]
when.path = ['/removed*']
when.header = [{ name = 'Cookie', regex = '^id=' }]
request_remove = ['Cookie']
[[rule]]
when.path = ['/removed-edited']
when.header = [{ name = 'Cookie', regex = '^id=' }]
request_set = ['X-Member: 1']
";

const USER: Headers<'_> = &[("cookie", "id=anna")];

#[tokio::test]
async fn the_copy_replaces_only_a_failure_and_crosses_no_other_rule() {
    let origin = ScriptedOrigin::start().await;
    let [shield, edge] = start_tiers(&origin, RULES).await;
    for (path, is_shared) in [
        ("/", true),
        ("/keyed", false),
        ("/bypass", false),
        ("/edited", false),
        ("/removed", true),
        ("/removed-edited", false),
    ] {
        origin.script(path, page("public", &[("set-cookie", "id=ben")]));
        shield.get(path).await;
        origin.script(path, ok("anna"));
        assert_eq!(get_with(&edge, path, USER).await.text(), "anna");
        origin.script(path, status(503));
        for node in [&shield, &edge] {
            assert_eq!(node.get(path).await.text(), "public", "{path}");
            let reply = get_with(node, path, USER).await;
            assert_eq!(reply.text() == "public", is_shared, "{path}: {reply:?}");
            assert_eq!(reply.header("set-cookie"), None);
        }
    }
}

#[tokio::test]
async fn a_withdrawal_under_either_key_ends_the_copy() {
    let origin = ScriptedOrigin::start().await;
    let [shield, edge] = start_tiers(&origin, RULES).await;
    for (path, node, client) in [("/a", &edge, USER), ("/b", &shield, USER), ("/c", &shield, &[])] {
        origin.script(path, page("public", &[("cache-control", "no-cache"), ("etag", "\"1\"")]));
        edge.get(path).await;
        origin.script(path, status(410));
        get_with(node, path, client).await;
        origin.script(path, status(503));
        assert_eq!(get_with(&edge, path, USER).await.status, 503, "{path}");
    }
}

#[tokio::test]
async fn the_copy_is_read_from_disk() {
    let origin = ScriptedOrigin::start().await;
    let mut edge = EdgeProcess::start(&origin, |edge| {
        configure(RULES)(edge);
        add_disk(edge);
    })
    .await;
    wait_for_disk(&edge, 0).await;
    origin.script("/", ok("public"));
    edge.get("/").await;
    wait_for_disk(&edge, 1).await;
    origin.script("/", status(503));
    edge.restart(Signal::TERM).await;
    wait_for_disk(&edge, 1).await;
    assert!(is_copy(&get_with(&edge, "/", USER).await));
}
