//! An origin that accepts requests and answers none, on a site with too few of them for a breaker.

use std::time::Duration;

use futures_util::future::join_all;
use meridian_config::units::HumanDuration;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::process::Process;

use super::{LAST_RESORT, is_copy};
use crate::rules::rules;

/// An edge with a last-resort copy of each path.
async fn start_edge(origin: &ScriptedOrigin, paths: &[&str]) -> EdgeProcess {
    origin.script_default(ok("old"));
    let edge = EdgeProcess::start(origin, |edge| {
        rules(LAST_RESORT)(edge);
        edge.site[0].serve_stale_after = Some(HumanDuration::millis(50));
        edge.origin[0].breaker.slow_call = HumanDuration::millis(100);
    })
    .await;
    for path in paths {
        edge.get(path).await;
    }
    edge
}

async fn is_reported(edge: &EdgeProcess) -> bool {
    let ended = Process::run(&["status", "--check", "--json", edge.admin()]).await;
    !ended.status.success() && ended.stdout.contains("origin_unhealthy")
}

#[tokio::test]
async fn three_hung_requests_are_reported_and_get_their_copies() {
    let origin = ScriptedOrigin::start().await;
    let paths = ["/a", "/b", "/c"];
    let edge = start_edge(&origin, &paths).await;
    let never = Gate::closed();
    origin.script_default(ok("new").wait_for(&never));
    let mut replies = join_all(paths.map(|path| edge.get(path))).await;
    // This one shares no fetch.
    replies.push(edge.get_with("/a", &[("if-none-match", "\"0\"")]).await);
    for reply in replies {
        assert!(is_copy(&reply) && reply.text() == "old", "{reply:?}");
    }
    assert!(is_reported(&edge).await);

    origin.script_default(ok("new"));
    assert_eq!(edge.get("/uncached").await.text(), "new", "no request is blocked");
    assert!(!is_reported(&edge).await);
}

#[tokio::test]
async fn one_slow_path_is_no_hang() {
    let origin = ScriptedOrigin::start().await;
    let paths = ["/report?1", "/report?2", "/report?3", "/report?4"];
    let edge = start_edge(&origin, &paths).await;
    origin.script_default(ok("new").with_delay(Duration::from_millis(700)));
    let replies = join_all(paths.map(|path| edge.get(path))).await;
    assert!(replies.iter().all(|reply| reply.text() == "new"), "{replies:?}");
}
