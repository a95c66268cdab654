//! Purges: which responses they remove, and that no fetch restores them.

mod deployments;
mod single_edge;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_config::edge::Edge;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tempfile::TempDir;

use crate::control_plane::mock_replica::Replica;

/// An edge with a control replica and an origin.
pub(crate) struct Followed {
    pub(crate) origin: ScriptedOrigin,
    pub(crate) replica: Replica,
    pub(crate) edge: EdgeProcess,
    pub(crate) home: TempDir,
}

pub(crate) async fn followed(change: impl FnOnce(&mut Edge)) -> Followed {
    followed_by(Replica::start().await, change).await
}

pub(crate) async fn followed_by(replica: Replica, change: impl FnOnce(&mut Edge)) -> Followed {
    let origin = ScriptedOrigin::start().await;
    let home = tempfile::tempdir().unwrap();
    let edge = EdgeProcess::start(&origin, |edge| {
        follow(edge, home.path(), &[&replica]);
        change(edge);
    })
    .await;
    Followed { origin, replica, edge, home }
}

/// Connects an edge to `replicas`; it stores its state in `home`.
pub(crate) fn follow(edge: &mut Edge, home: &Path, replicas: &[&Replica]) {
    let token = home.join("token");
    std::fs::write(&token, "a-token-of-scope-edge\n").unwrap();
    let mut names = Vec::new();
    for (n, replica) in (1..).zip(replicas) {
        let name = format!("control-{n}");
        edge.peers.insert(name.parse().unwrap(), replica.address().parse().unwrap());
        names.push(name);
    }
    let state = home.join("state");
    // An edge that is ready before its first contact later drops what it has stored.
    let text = format!(
        "replicas = {names:?}\ntoken_file = {token:?}\nstate = {state:?}\nready_after = '1h'"
    );
    edge.control = Some(toml::from_str(&text).unwrap());
}

/// Answers with a counter and an entity-tag.
fn counted(origin: &ScriptedOrigin, path: &str, tags: &'static str) -> Arc<AtomicUsize> {
    let version = Arc::new(AtomicUsize::new(0));
    let now = Arc::clone(&version);
    origin.script_fn(path, move |seen: &ReceivedRequest| {
        let etag = format!("\"{}\"", now.load(Ordering::SeqCst));
        let script = if seen.header("if-none-match") == Some(&etag) {
            status(304)
        } else {
            ok(now.load(Ordering::SeqCst).to_string())
        };
        script
            .header("cache-control", "max-age=3600")
            .header("surrogate-key", tags)
            .header("etag", &etag)
    });
    version
}

#[tokio::test]
async fn selectors_remove_only_matching_responses() {
    let Followed { origin, replica, edge, .. } = followed(|_| {}).await;
    let paths = ["/img/a?x=1", "/img/b", "/c/"];
    for (path, tags) in paths.into_iter().zip(["red blue", "blue", "green"]) {
        counted(&origin, path, tags);
    }
    let rows = [
        (r#"{"all":true}"#, [true, true, true]),
        (r#"{"host":"127.0.0.1:1234"}"#, [true, true, true]),
        (r#"{"url":"/img/a?x=1"}"#, [true, false, false]),
        (r#"{"url":"https://any.example/img/%61?x=1"}"#, [true, false, false]),
        (r#"{"url":"/img/a"}"#, [false, false, false]),
        (r#"{"url":"/c/index.html"}"#, [false, false, true]),
        (r#"{"prefix":"/im"}"#, [true, true, false]),
        (r#"{"prefix":"http://any.example/img/b"}"#, [false, true, false]),
        (r#"{"tag":"blue"}"#, [true, true, false]),
        (r#"{"tag":"green"}"#, [false, false, true]),
        (r#"{"tag":"gree"}"#, [false, false, false]),
    ];
    for (n, (selector, takes)) in rows.into_iter().enumerate() {
        for path in paths {
            edge.get(path).await;
            assert!(edge.get(path).await.is_hit(), "{path} is stored");
        }
        replica.purged(&format!("purge-{n}"), selector, false).await;
        for (path, takes) in paths.into_iter().zip(takes) {
            let reply = edge.get(path).await;
            assert_eq!(reply.is_hit(), !takes, "{selector}: {path}: {}", reply.cache_status());
        }
    }
    assert_eq!(edge.metric("edge_purge_operations_total").await, rows.len() as f64);
}

#[tokio::test]
async fn soft_purges_keep_responses_for_validation_and_errors() {
    let Followed { origin, replica, edge, .. } = followed(|_| {}).await;
    counted(&origin, "/a", "red");
    edge.get("/a").await;
    replica.purged("first", r#"{"tag":"red"}"#, true).await;
    let reply = edge.get("/a").await;
    assert!(reply.cache_status().contains("fwd=stale; fwd-status=304"), "{}", reply.cache_status());
    assert_eq!(origin.requests("/a")[1].header("if-none-match"), Some("\"0\""));
    assert!(edge.get("/a").await.is_hit(), "the 304 freshened it");

    replica.purged("second", r#"{"tag":"red"}"#, true).await;
    origin.script("/a", status(503));
    let reply = edge.get("/a").await;
    assert_eq!(reply.status, 200, "{}", reply.cache_status());
    assert_eq!(reply.text(), "0");
}

#[tokio::test]
async fn hard_purges_remove_responses_completely() {
    let Followed { origin, replica, edge, .. } = followed(|_| {}).await;
    counted(&origin, "/a", "red");
    edge.get("/a").await;
    replica.purged("first", r#"{"tag":"red"}"#, false).await;
    edge.get("/a").await;
    assert_eq!(origin.requests("/a")[1].header("if-none-match"), None);

    replica.purged("second", r#"{"tag":"red"}"#, false).await;
    origin.script("/a", status(503));
    assert_eq!(edge.get("/a").await.status, 503);
}

#[tokio::test]
async fn requests_after_a_purge_ignore_older_fetches() {
    for selector in [r#"{"all":true}"#, r#"{"url":"/a"}"#, r#"{"prefix":"/"}"#, r#"{"tag":"red"}"#]
    {
        let Followed { origin, replica, edge, .. } = followed(|_| {}).await;
        let gate = Gate::closed();
        let answer = |body: &'static str| {
            ok(body).header("cache-control", "max-age=60").header("surrogate-key", "red")
        };
        origin.script("/a", answer("old").wait_for(&gate));
        let url = format!("{}/a", edge.url());
        let before = tokio::task::JoinSet::from_iter([async move { Client::get(&url).await }]);
        eventually("it is under way", WAIT_TIMEOUT, async || {
            (origin.count("/a") == 1).then_some(())
        })
        .await;
        origin.script("/a", answer("new"));
        replica.purged("first", selector, false).await;
        let url = format!("{}/a", edge.url());
        let after = tokio::task::JoinSet::from_iter([async move { Client::get(&url).await }]);
        eventually("who came after is there", WAIT_TIMEOUT, async || {
            let arrived = edge.metric("edge_requests_in_flight").await >= 2.0;
            (arrived || origin.count("/a") == 2).then_some(())
        })
        .await;
        gate.open(); // the old answer arrives now
        assert_eq!(before.join_all().await[0].text(), "old", "{selector}: it came before");
        assert_eq!(after.join_all().await[0].text(), "new", "{selector}");
        for _ in 0..3 {
            assert_eq!(edge.get("/a").await.text(), "new", "{selector}");
        }
    }
}

#[tokio::test]
async fn a_304_does_not_restore_purged_responses() {
    let Followed { origin, replica, edge, .. } = followed(|_| {}).await;
    let gate = Gate::closed();
    let fields = |script: meridian_tests::origin::Script| {
        script.header("cache-control", "max-age=60").header("etag", "\"0\"")
    };
    origin.script("/a", fields(ok("old")));
    edge.get("/a").await;
    replica.purged("soft", r#"{"url":"/a"}"#, true).await;
    origin.script("/a", fields(status(304)).wait_for(&gate));
    let url = format!("{}/a", edge.url());
    let before = tokio::task::JoinSet::from_iter([async move { Client::get(&url).await }]);
    eventually("it is being validated", WAIT_TIMEOUT, async || {
        (origin.count("/a") == 2).then_some(())
    })
    .await;
    assert_eq!(origin.requests("/a")[1].header("if-none-match"), Some("\"0\""));
    replica.purged("hard", r#"{"url":"/a"}"#, false).await;
    gate.open();
    assert_eq!(before.join_all().await[0].text(), "old", "it came before");
    origin.script("/a", ok("new").header("cache-control", "max-age=60"));
    assert_eq!(edge.get("/a").await.text(), "new");
    assert_eq!(origin.requests("/a")[2].header("if-none-match"), None);
}

#[tokio::test]
async fn broken_streams_resume_without_repetitions() {
    let Followed { origin, replica, edge, .. } = followed(|_| {}).await;
    for path in ["/a", "/b", "/c"] {
        counted(&origin, path, "red");
        edge.get(path).await;
    }
    replica.purged("first", r#"{"url":"/a"}"#, false).await;
    edge.get("/a").await;
    replica.cut();
    replica.purge("second", r#"{"url":"/b"}"#, false);
    // A repeated operation, as in a merged log, changes nothing.
    let last = replica.purge("first", r#"{"url":"/a"}"#, false);
    replica.acked(&last).await;
    assert_eq!(replica.opened()[..2], [None, Some("c1".to_owned())]);
    let hits: Vec<bool> = [edge.get("/a").await, edge.get("/b").await, edge.get("/c").await]
        .iter()
        .map(Reply::is_hit)
        .collect();
    assert_eq!(hits, [true, false, true]);
    assert_eq!(edge.metric("edge_purge_repeated_total").await, 1.0);
    eventually("the knowledge is fresh", WAIT_TIMEOUT, async || {
        (edge.metric("edge_control_staleness_seconds").await < 1.0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn catches_up_with_many_missed_purges() {
    let purges: u32 = choose_size(5_000, 100_000);
    let Followed { origin, replica, edge, .. } = followed(|_| {}).await;
    for path in ["/a", "/b", "/c"] {
        counted(&origin, path, "red");
        edge.get(path).await;
    }
    replica.hold(true);
    replica.cut();
    for n in 0..purges - 2 {
        replica.purge(&format!("n{n}"), &format!(r#"{{"url":"/none/{n}"}}"#), false);
    }
    replica.purge("a", r#"{"url":"/a"}"#, false);
    let last = replica.purge("b", r#"{"tag":"blue"}"#, false);
    replica.hold(false);
    replica.acked_within(3 * WAIT_TIMEOUT, &last).await;
    assert_eq!(edge.metric("edge_purge_operations_total").await, f64::from(purges));
    assert_eq!(edge.metric("edge_purge_folded_selectors_total").await, 0.0);
    let (a, b, c) = (edge.get("/a").await, edge.get("/b").await, edge.get("/c").await);
    assert_eq!([a.is_hit(), b.is_hit(), c.is_hit()], [false, true, true]);
}

#[tokio::test]
async fn applies_snapshots_and_drops_everything_if_untrusted() {
    let Followed { origin, replica, edge, .. } = followed(|_| {}).await;
    for path in ["/a", "/b"] {
        counted(&origin, path, "red");
        edge.get(path).await;
    }
    replica.answer_with(
        "event: snap-begin\ndata: {\"cursor\":\"c8\",\"purge_all\":false}\n\n\
         event: snap-item\ndata: {\"selectors\":[{\"url\":\"/a\"}],\"soft\":false}\n\n\
         event: snap-end\nid: c8\ndata: {}\n\n",
    );
    replica.cut();
    replica.acked("c8").await;
    assert!(!edge.get("/a").await.is_hit() && edge.get("/b").await.is_hit());
    replica.answer_with(
        "event: snap-begin\ndata: {\"cursor\":\"c9\",\"purge_all\":true}\n\n\
         event: snap-end\nid: c9\ndata: {}\n\n",
    );
    replica.cut();
    replica.acked("c9").await;
    assert!(!edge.get("/a").await.is_hit() && !edge.get("/b").await.is_hit());
    assert_eq!(edge.metric("edge_purge_snapshots_total").await, 2.0);
}

#[tokio::test]
async fn sites_change_at_run_time_and_invalid_ones_are_refused() {
    let Followed { origin, replica, edge, home } = followed(|_| {}).await;
    counted(&origin, "/a?utm_x=1", "red");
    counted(&origin, "/a", "red"); // unkeyed parameters are not forwarded
    edge.get("/a?utm_x=1").await;
    assert_eq!(edge.get("/a?utm_z=3").await.status, 404, "the query belongs to the key");
    let site = r#"{"default":true,"origins":["origin-1"],"query":{"drop":["utm_*"]}}"#;
    replica.acked(&replica.configure("site/default", site)).await;
    assert_eq!(edge.get("/a?utm_x=1").await.status, 200);
    let reply = edge.get("/a?utm_y=2").await;
    assert!(reply.is_hit(), "{}", reply.cache_status());
    let kept = std::fs::read_to_string(home.path().join("state/sites.json")).unwrap();
    assert!(kept.contains("utm_*"), "{kept}");

    let bad = r#"{"default":true,"origins":["nobody"]}"#;
    replica.acked(&replica.configure("site/default", bad)).await;
    assert!(edge.get("/a?utm_y=2").await.is_hit(), "the last good one stays");
    assert_eq!(edge.metric("edge_site_refusals_total").await, 1.0);
    replica.acked(&replica.configure("site/default", "null")).await;
    assert!(!edge.get("/a?utm_y=2").await.is_hit(), "the site of the file is back");
}

#[tokio::test]
async fn starting_edges_apply_site_changes_among_purges() {
    let replica = Replica::start().await;
    let site = r#"{"default":true,"origins":["origin-1"],"query":{"drop":["utm_*"]}}"#;
    let purge = r#"{"id":"p","selectors":[{"tag":"other"}],"soft":false,"at_ms":0}"#;
    replica.answer_with(&format!(
        "event: config\nid: c0\ndata: {{\"key\":\"site/default\",\"value\":{site}}}\n\n\
         event: op\nid: c1\ndata: {purge}\n\n\
         event: bookmark\nid: c1\ndata: {{}}\n\n"
    ));
    let Followed { origin, replica, edge, .. } = followed_by(replica, |_| {}).await;
    counted(&origin, "/a", "red");
    replica.acked("c1").await;
    assert_eq!(edge.get("/a?utm_x=1").await.status, 200, "the site names what does not count");
}

#[tokio::test]
async fn explain_names_the_purge() {
    let Followed { origin, replica, edge, .. } = followed(|_| {}).await;
    counted(&origin, "/a", "red blue");
    edge.get("/a").await;
    let explain = format!("{}/v1/explain?url=/a", edge.admin());
    let stored = &Client::get(&explain).await.json()["stored"][0];
    assert_eq!(stored["standing"], "current");
    let named: Vec<String> = stored["selectors"]
        .as_array()
        .unwrap()
        .iter()
        .map(|matching| matching["selector"].to_string())
        .collect();
    let want = [
        r#"{"all":true}"#,
        r#"{"host":"default"}"#,
        r#"{"url":"/a"}"#,
        r#"{"tag":"red"}"#,
        r#"{"tag":"blue"}"#,
    ];
    assert_eq!(named, want, "what would purge it");
    replica.purged("the-one", r#"{"tag":"blue"}"#, false).await;
    let reported = Client::get(&explain).await.json();
    let stored = &reported["stored"][0];
    assert_eq!(
        (&stored["standing"], &reported["next"]["fwd"]),
        (&"purged".into(), &"uri-miss".into())
    );
    let blue = &stored["selectors"][4];
    assert_eq!(blue["hard"]["id"], "the-one");
    assert_eq!(blue["effect"], "purged");
    assert_eq!(stored["selectors"][3]["hard"], serde_json::Value::Null);
}

#[tokio::test]
async fn responses_from_before_the_first_contact_are_dropped_once() {
    let replica = Replica::start().await;
    replica.hold(true);
    // It becomes ready without a stream.
    let Followed { origin, replica, edge, .. } = followed_by(replica, |edge| {
        edge.control.as_mut().unwrap().ready_after = "100ms".parse().unwrap();
    })
    .await;
    counted(&origin, "/a", "red");
    edge.get("/a").await;
    assert!(edge.get("/a").await.cache_status().contains("fwd=stale"), "cached, but unconfirmed");
    replica.hold(false);
    replica.acked("c0").await;
    assert_eq!(edge.metric("edge_purge_drops_total").await, 1.0);
    assert!(
        !edge.get("/a").await.is_hit(),
        "it may have been purged, and nobody would have reported"
    );
    assert!(edge.get("/a").await.is_hit());
}
