//! An origin that accepts requests and answers none.

use std::time::Duration;

use futures_util::future::join_all;
use meridian_config::units::HumanDuration;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, Script, ScriptedOrigin, ok};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, scaled};

use super::{LAST_RESORT, is_copy};
use crate::rules::rules;

/// An edge with a last-resort copy of each path.
async fn start_edge(origin: &ScriptedOrigin, paths: &[&str]) -> EdgeProcess {
    origin.script_default(ok("old"));
    let edge = EdgeProcess::start(origin, |edge| {
        rules(LAST_RESORT)(edge);
        edge.site[0].serve_stale_after = Some(HumanDuration::millis(50));
        edge.origin[0].breaker.slow_call = (slow_time() / 2).into();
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
async fn a_hang_sends_requests_to_the_backup() {
    let [origin, backup] = [ScriptedOrigin::start().await, ScriptedOrigin::start().await];
    origin.script_default(page("old"));
    backup.script_default(page("backup"));
    let edge = EdgeProcess::start(&origin, |edge| {
        rules(LAST_RESORT)(edge);
        edge.origin[0].breaker.slow_call = (slow_time() / 2).into();
        edge.peers.insert("origin-2".parse().unwrap(), backup.address().parse().unwrap());
        edge.origin.push(toml::from_str("name = 'origin-2'").unwrap());
        edge.site[0].backup_origins.push("origin-2".parse().unwrap());
    })
    .await;
    let visit = || join_all(["/a", "/b", "/c"].map(|path| edge.get(path)));
    visit().await;
    let never = Gate::closed();
    origin.script_default(page("new").wait_for(&never));
    visit().await;
    assert_eq!(edge.get("/uncached").await.text(), "backup");
}

#[tokio::test]
async fn one_slow_path_is_no_hang() {
    let origin = ScriptedOrigin::start().await;
    let paths = ["/report?1", "/report?2", "/report?3", "/report?4"];
    let edge = start_edge(&origin, &paths).await;
    origin.script_default(ok("new").with_delay(slow_time()));
    // Users get a copy only if the whole origin hangs.
    let replies = join_all(paths.map(|path| edge.get_with(path, &[("cookie", "id=anna")]))).await;
    assert!(replies.iter().all(|reply| reply.text() == "new"), "{replies:?}");
}

fn page(body: &'static str) -> Script {
    ok(body).header("content-type", "text/html")
}

/// How long a slow response takes, for an edge from [`start_with_home_page`].
fn slow_time() -> Duration {
    scaled(Duration::from_secs(4))
}

/// An edge with a copy of `/`, which has come quickly.
async fn start_with_home_page(origin: &ScriptedOrigin, old: Script) -> EdgeProcess {
    origin.script("/", old);
    let edge = EdgeProcess::start(origin, |edge| {
        rules(LAST_RESORT)(edge);
        edge.site[0].serve_stale_after = Some(HumanDuration::millis(50));
        edge.origin[0].breaker.slow_call = (slow_time() / 2).into();
    })
    .await;
    assert_eq!(edge.get("/").await.text(), "old");
    edge
}

#[tokio::test]
async fn guests_of_one_hung_page_get_its_copy() {
    for old in
        [page("old"), page("old").header("etag", "\"1\"").header("cache-control", "no-cache")]
    {
        let origin = ScriptedOrigin::start().await;
        let edge = start_with_home_page(&origin, old).await;
        let never = Gate::closed();
        origin.script("/", page("new").wait_for(&never));
        let browser = [("sec-fetch-dest", "document"), ("accept", "text/html")];
        let visits = [&[][..], &browser, &[("if-none-match", "\"0\"")], &[]];
        for reply in join_all(visits.map(|headers| edge.get_with("/", headers))).await {
            assert!(reply.status == 200 && reply.text() == "old", "{reply:?}");
        }
        assert!(is_reported(&edge).await);
    }
}

#[tokio::test]
async fn long_polls_and_logged_in_users_wait_for_their_own_response() {
    let rows = [
        (page("old"), ("cookie", "session=1")),
        (page("old"), ("sec-fetch-dest", "empty")),
        (ok("old").header("content-type", "application/json"), ("accept", "*/*")),
    ];
    join_all(rows.map(async |(old, header)| {
        let origin = ScriptedOrigin::start().await;
        let edge = start_with_home_page(&origin, old).await;
        origin.script("/", page("new").with_delay(slow_time()));
        let headers = [header];
        for reply in join_all([(); 4].map(|()| edge.get_with("/", &headers))).await {
            assert_eq!(reply.text(), "new", "{header:?}");
        }
    }))
    .await;
}

#[tokio::test]
async fn guests_wait_again_for_a_page_that_has_become_slow() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_with_home_page(&origin, page("old")).await;
    origin.script("/", page("new").with_delay(slow_time()));
    assert_eq!(edge.get("/").await.text(), "old");
    eventually("the page comes from the origin", WAIT_TIMEOUT, async || {
        let reply = edge.get("/").await;
        (reply.text() == "new" && !is_copy(&reply)).then_some(())
    })
    .await;
}
