//! An edge that uses another edge, its shield, before the origin: the fields between them, and
//! purges through both.

mod abandoned_posts;
mod console_requests;
mod decisions;
mod origin_failures;
mod purge_race;
mod restore;
mod site_mismatch;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use http::Method;
use meridian_config::edge::{Edge, RangeFill};
use meridian_tests::client::{Client, Reply, metric};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::process::Signal;
use meridian_tests::variant::keep_origins_on_http1;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::caching::origin_file::{File, bytes};
use crate::control_plane::mock_replica::Replica;

const SECRET: &str = "a-secret-of-all-the-nodes";

/// A child, its shield and the origin. Each edge has its own control replica, so that the test
/// decides when each gets a purge.
pub(crate) struct Tiers {
    pub(crate) origin: ScriptedOrigin,
    pub(crate) shield: EdgeProcess,
    pub(crate) child: EdgeProcess,
    pub(crate) above: Replica,
    pub(crate) below: Replica,
    _home: TempDir,
}

pub(crate) async fn tiers(change: impl Fn(&mut Edge)) -> Tiers {
    let (origin, home) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    let (above, below) = (Replica::start().await, Replica::start().await);
    let shield = node(&origin, &above, &home, None, &change).await;
    let at = shield.address().to_owned();
    let child = node(&origin, &below, &home, Some(&at), &change).await;
    Tiers { origin, shield, child, above, below, _home: home }
}

/// The shield, or the child of the shield `at`.
async fn node(
    origin: &ScriptedOrigin,
    replica: &Replica,
    home: &TempDir,
    at: Option<&str>,
    change: &impl Fn(&mut Edge),
) -> EdgeProcess {
    let (secret, token) = (home.path().join("secret"), home.path().join("token"));
    std::fs::write(&secret, SECRET).unwrap();
    std::fs::write(&token, "a-token-of-scope-edge\n").unwrap();
    EdgeProcess::start(origin, |edge| {
        let control =
            format!("replicas = [\"control-1\"]\ntoken_file = {token:?}\nready_after = '1h'");
        edge.control = Some(toml::from_str(&control).unwrap());
        edge.peers.insert("control-1".parse().unwrap(), replica.address().parse().unwrap());
        let nodes = if at.is_some() { "nodes = [\"iad-1\"]" } else { "" };
        // Long enough to be observed, short enough for a test.
        let shield = format!("{nodes}\nsecret_file = {secret:?}\ncatch_up = \"300ms\"");
        edge.shield = Some(toml::from_str(&shield).unwrap());
        match at {
            Some(at) => {
                edge.peers.insert("iad-1".parse().unwrap(), at.parse().unwrap());
                edge.origin.push(toml::from_str("name = \"iad-1\"").unwrap());
            }
            None => edge.name = "iad-1".parse().unwrap(),
        }
        change(edge);
    })
    .await
}

/// The fingerprint that a child sends for the unchanged site of `origin`.
async fn record_fingerprint(origin: &ScriptedOrigin) -> String {
    let parent = ScriptedOrigin::start().await;
    let replica = Replica::start().await;
    let home = tempfile::tempdir().unwrap();
    let child = node(origin, &replica, &home, Some(&parent.address()), &|_| {}).await;
    child.get("/recorded").await;
    parent.requests("/recorded")[0].header("meridian-fingerprint").unwrap().to_owned()
}

/// Answers with the version number.
fn versioned(origin: &ScriptedOrigin, path: &str, tags: &'static str) -> Arc<AtomicUsize> {
    let version = Arc::new(AtomicUsize::new(0));
    let now = Arc::clone(&version);
    origin.script_fn(path, move |seen: &ReceivedRequest| {
        let etag = format!("\"{}\"", now.load(Ordering::SeqCst));
        let script = if seen.header("if-none-match") == Some(&etag) {
            status(304)
        } else {
            ok(now.load(Ordering::SeqCst).to_string())
        };
        let script = script.header("cache-control", "max-age=60").header("etag", &etag);
        script.header("surrogate-key", tags)
    });
    version
}

/// Sends a request with fields that only edges may send.
async fn ask(edge: &EdgeProcess, path: &str, fields: &[(&str, &str)]) -> Reply {
    let url = format!("{}{path}", edge.url());
    Client::try_request(Method::GET, &url, fields, "".into()).await.unwrap()
}

async fn count(edge: &EdgeProcess, name: &str, label: &str) -> f64 {
    let text = Client::get(&format!("{}/metrics", edge.admin())).await;
    let lines = text.text().lines().filter(|line| line.starts_with(name) && line.contains(label));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

#[tokio::test]
async fn edges_share_the_shields_responses() {
    keep_origins_on_http1();
    let tiers = tiers(|_| {}).await;
    versioned(&tiers.origin, "/a", "red");
    let first = tiers.child.get("/a").await;
    let reported = first.cache_statuses();
    let (above, below) = reported.split_once(", ").unwrap();
    assert!(above.starts_with("iad-1; fwd=uri-miss; fwd-status=200; stored"), "{reported}");
    assert!(below.starts_with("fra-1; fwd=uri-miss; fwd-status=200; stored"), "{reported}");
    assert_eq!(first.header("via"), Some("1.1 iad-1"), "{first:?}");
    assert_eq!(first.headers.get_all("via").iter().nth(1).unwrap(), "1.1 fra-1");
    assert!(tiers.child.get("/a").await.cache_statuses().contains("fra-1; hit"));
    assert!(tiers.shield.get("/a").await.cache_statuses().starts_with("iad-1; hit"));
    let seen = &tiers.origin.requests("/a")[..];
    assert_eq!(seen.len(), 1);
    assert_eq!(seen[0].headers.get_all("cdn-loop").iter().count(), 2);
    assert_eq!(seen[0].header("x-forwarded-for"), Some("127.0.0.1"));
    assert_eq!(count(&tiers.child, "edge_shield_fetches_total", "current").await, 1.0);
    assert_eq!(count(&tiers.shield, "edge_shield_needs_total", "met").await, 1.0);
    let explained = format!("{}/v1/explain?url=/a", tiers.child.admin());
    let explained = Client::get(&explained).await.json();
    assert_eq!(explained["origins"][0]["name"], "iad-1", "{explained}");
    assert_eq!(explained["origins"][0]["shield"], true);
    assert_eq!(explained["stored"][0]["tags"][0], "red", "{explained}");
}

#[tokio::test]
async fn only_edges_get_internal_fields() {
    let tiers = tiers(|_| {}).await;
    versioned(&tiers.origin, "/a", "red");
    let internal = |reply: &Reply| {
        let names = reply.headers.keys().map(|name| name.as_str().to_owned());
        let ours = |name: &String| name.starts_with("meridian-") || name == "surrogate-key";
        names.filter(ours).collect::<Vec<_>>()
    };
    let claims = [
        ("meridian-node", "fra-1"),
        ("meridian-site", "default"),
        ("meridian-need-cursor", "c0"),
        ("meridian-secret", "a-secret-of-all-the-node"),
    ];
    for edge in [&tiers.child, &tiers.shield] {
        for path in ["/a", "/a", "/missing", "/missing?2"] {
            let reply = ask(edge, path, &claims).await;
            assert_eq!(internal(&reply), [""; 0], "{path}: {reply:?}");
        }
    }
    for path in ["/a", "/missing", "/missing?2"] {
        for seen in tiers.origin.requests(path) {
            let names: Vec<_> = seen.headers.keys().map(|name| name.as_str()).collect();
            assert!(!names.iter().any(|name| name.starts_with("meridian-")), "{names:?}");
        }
    }
    // With the secret it gets everything, but nothing if the required purges are unknown.
    let fingerprint = record_fingerprint(&tiers.origin).await;
    let proof = [("meridian-secret", SECRET), ("meridian-fingerprint", fingerprint.as_str())];
    let claims = [&claims[..3], &proof].concat();
    let reply = ask(&tiers.shield, "/a", &claims).await;
    let want = [
        "meridian-fill-cursor",
        "meridian-for-anyone",
        "meridian-guest-checked",
        "meridian-lifetime",
        "meridian-node",
        "meridian-outcome",
        "meridian-verdict",
        "surrogate-key",
    ];
    let mut reported = internal(&reply);
    reported.sort();
    assert_eq!(reported, want, "{reply:?}");
    assert_eq!(reply.header("meridian-fill-cursor"), Some("c0"));
    assert_eq!(reply.header("meridian-lifetime"), Some("60"));
    assert!(reply.cache_status().starts_with("iad-1; hit"), "{reply:?}");
}

#[tokio::test]
async fn origins_cannot_send_internal_fields() {
    let tiers = tiers(|_| {}).await;
    let script = ok("page").header("cache-control", "max-age=60");
    let script = script.header("meridian-lifetime", "0").header("meridian-fill-cursor", "c99");
    tiers.origin.script("/a", script.header("meridian-node", "iad-9"));
    let reply = tiers.child.get("/a").await;
    assert!(!reply.headers.keys().any(|name| name.as_str().starts_with("meridian-")), "{reply:?}");
    assert!(tiers.child.get("/a").await.cache_statuses().contains("fra-1; hit"));
}

/// The child has a purge that the shield lacks: the shield's store and fetches must not be used.
#[tokio::test]
async fn a_lagging_shield_is_bypassed() {
    let tiers = tiers(|_| {}).await;
    let version = versioned(&tiers.origin, "/a", "red");
    tiers.child.get("/a").await;
    version.store(1, Ordering::SeqCst);
    tiers.below.purged("p", r#"{"tag":"red"}"#, false).await;
    let reply = tiers.child.get("/a").await;
    assert_eq!(reply.text(), "1", "{}", reply.cache_statuses());
    assert!(
        reply.cache_statuses().contains("iad-1; fwd=bypass; fwd-status=200; detail=purges-behind")
    );
    assert_eq!(tiers.shield.get("/a").await.text(), "0", "the shield knows of no purge");
    assert!(tiers.child.get("/a").await.cache_statuses().contains("fra-1; hit"), "it was stored");
    assert_eq!(count(&tiers.shield, "edge_shield_needs_total", "bypassed").await, 1.0);

    // When it has the purge, it is used again.
    tiers.above.purged("p", r#"{"tag":"red"}"#, false).await;
    assert_eq!(tiers.shield.get("/a").await.text(), "1");
    let asked = tiers.origin.count("/a");
    for edge in [&tiers.below, &tiers.above] {
        edge.purged("q", r#"{"tag":"blue"}"#, false).await;
    }
    assert!(tiers.child.get("/a").await.cache_statuses().contains("fra-1; hit"));
    assert_eq!(tiers.origin.count("/a"), asked);
}

#[tokio::test]
async fn waits_briefly_for_a_lagging_shield() {
    let tiers = tiers(|edge| {
        if let Some(shield) = &mut edge.shield {
            shield.catch_up = "10s".parse().unwrap();
        }
    })
    .await;
    let version = versioned(&tiers.origin, "/a", "red");
    tiers.shield.get("/a").await;
    version.store(1, Ordering::SeqCst);
    tiers.below.purged("p", r#"{"tag":"red"}"#, false).await;
    let (reply, ()) = tokio::join!(tiers.child.get("/a"), async {
        eventually("the child's request waits", WAIT_TIMEOUT, async || {
            let waits = metric(tiers.shield.admin(), "edge_requests_in_flight").await;
            (waits > 0.0).then_some(())
        })
        .await;
        tiers.above.purged("p", r#"{"tag":"red"}"#, false).await;
    });
    assert_eq!(reply.text(), "1");
    assert!(reply.cache_statuses().contains("iad-1; fwd=uri-miss"), "{}", reply.cache_statuses());
    assert_eq!(count(&tiers.shield, "edge_shield_needs_total", "caught_up").await, 1.0);
}

/// A fetch of the shield from before a purge does not answer a child's request from after it.
#[tokio::test]
async fn requests_after_a_purge_ignore_older_shield_fetches() {
    let tiers = tiers(|_| {}).await;
    let (gate, version) = (Gate::closed(), Arc::new(AtomicUsize::new(0)));
    let (held, now) = (gate.clone(), Arc::clone(&version));
    tiers.origin.script_fn("/a", move |_| {
        let n = now.load(Ordering::SeqCst);
        let script = ok(n.to_string()).header("cache-control", "max-age=60");
        let script = script.header("surrogate-key", "red");
        if n == 0 { script.wait_for(&held) } else { script }
    });
    let url = format!("{}/a", tiers.shield.url());
    let mut early = JoinSet::new();
    early.spawn(async move { Client::get(&url).await });
    eventually("the shield fetches", WAIT_TIMEOUT, async || {
        (tiers.origin.count("/a") == 1).then_some(())
    })
    .await;
    version.store(1, Ordering::SeqCst);
    for replica in [&tiers.below, &tiers.above] {
        replica.purged("p", r#"{"tag":"red"}"#, false).await;
    }
    let url = format!("{}/a", tiers.child.url());
    let mut late = JoinSet::new();
    late.spawn(async move { Client::get(&url).await });
    // The tag is known only from the answer, so the child's request may wait for the older fetch.
    eventually("the child has asked", WAIT_TIMEOUT, async || {
        (metric(tiers.shield.admin(), "edge_requests_in_flight").await > 1.0).then_some(())
    })
    .await;
    gate.open();
    assert_eq!(early.join_next().await.unwrap().unwrap().text(), "0");
    assert_eq!(late.join_next().await.unwrap().unwrap().text(), "1");
    assert_eq!(tiers.child.get("/a").await.text(), "1");
    assert_eq!(tiers.shield.get("/a").await.text(), "1");
}

/// A response that is stale at the shield is also stale at the child, and its lifetime does not
/// restart.
#[tokio::test]
async fn a_second_tier_does_not_extend_freshness() {
    let tiers = tiers(|_| {}).await;
    let page = |lifetime: &str| {
        ok("page").header("cache-control", lifetime).header("surrogate-key", "red")
    };
    tiers.origin.script("/aged", page("max-age=60").header("age", "20"));
    let began = Instant::now();
    tiers.shield.get("/aged").await;
    let reply = tiers.child.get("/aged").await;
    let age: u64 = reply.header("age").unwrap().parse().unwrap();
    // Each tier adds the duration of its fetch, and may round up.
    assert!((20..=22 + began.elapsed().as_secs()).contains(&age), "{age}");
    let explain = async |path: &str| {
        let url = format!("{}/v1/explain?url={path}", tiers.child.admin());
        Client::get(&url).await.json()["stored"][0].clone()
    };
    let stored = explain("/aged").await;
    assert_eq!(stored["lifetime_seconds"], 60, "{stored}");
    assert!(stored["ttl_seconds"].as_i64().unwrap() <= 40, "{stored}");

    // The shield serves a soft purged response during its refresh, and marks it as stale.
    let gate = Gate::closed();
    tiers.origin.script("/soft", page("max-age=60, stale-while-revalidate=600"));
    tiers.shield.get("/soft").await;
    for replica in [&tiers.above, &tiers.below] {
        replica.purged("soft", r#"{"tag":"red"}"#, true).await;
    }
    tiers.origin.script("/soft", page("max-age=60").wait_for(&gate));
    let reply = tiers.child.get("/soft").await;
    assert_eq!(reply.text(), "page");
    assert!(reply.cache_statuses().contains("iad-1; hit; ttl=0"), "{}", reply.cache_statuses());
    let stored = explain("/soft").await;
    assert_eq!((&stored["fresh"], &stored["standing"]), (&false.into(), &"outdated".into()));
    assert_eq!(count(&tiers.child, "edge_shield_fetches_total", "older").await, 1.0);
    gate.open();
}

#[tokio::test]
async fn the_shield_confirms_validations() {
    let tiers = tiers(|_| {}).await;
    versioned(&tiers.origin, "/a", "red");
    tiers.child.get("/a").await;
    for replica in [&tiers.above, &tiers.below] {
        replica.purged("soft", r#"{"tag":"red"}"#, true).await;
    }
    let reply = tiers.child.get("/a").await;
    assert!(
        reply.cache_statuses().contains("fra-1; fwd=stale; fwd-status=304"),
        "{}",
        reply.cache_statuses()
    );
    assert!(
        tiers.child.get("/a").await.cache_statuses().contains("fra-1; hit"),
        "it is current again"
    );
    let conditional: Vec<_> =
        tiers.origin.requests("/a").iter().map(|s| s.header("if-none-match").is_some()).collect();
    assert_eq!(conditional, [false, true]);
}

#[tokio::test]
async fn ranges_slices_and_errors_pass_both_tiers() {
    for fill in [RangeFill::Whole, RangeFill::Slices, RangeFill::Pass] {
        let tiers = tiers(|edge| edge.site[0].range_fill = Some(fill)).await;
        let body = bytes(40_000, 1);
        File::at(&tiers.origin, "/file", body.clone(), "\"1\"");
        for _ in 0..2 {
            let reply = ask(&tiers.child, "/file", &[("range", "bytes=100-199")]).await;
            let part = body.slice(100..200);
            assert_eq!((reply.status.as_u16(), &reply.body), (206, &part), "{fill:?}");
        }
        assert_eq!(tiers.child.get("/file").await.body, body, "{fill:?}");
        assert!(tiers.child.get("/file").await.cache_statuses().contains("fra-1; hit"), "{fill:?}");
        tiers.origin.script("/gone", status(404).header("cache-control", "max-age=60"));
        assert_eq!(tiers.child.get("/gone").await.status, 404);
        assert!(tiers.child.get("/gone").await.cache_statuses().contains("fra-1; hit"));
        tiers.origin.script("/broken", status(500));
        assert_eq!(tiers.child.get("/broken").await.status, 500);
    }
}

#[tokio::test]
async fn unsafe_requests_invalidate_both_tiers() {
    let tiers = tiers(|_| {}).await;
    let version = versioned(&tiers.origin, "/a", "red");
    tiers.child.get("/a").await;
    version.store(1, Ordering::SeqCst);
    let url = format!("{}/a", tiers.child.url());
    let posted = Client::try_request(Method::POST, &url, &[], "x".into()).await.unwrap();
    assert_eq!(posted.status, 200);
    assert_eq!(tiers.child.get("/a").await.text(), "1");
    assert!(
        tiers.child.get("/a").await.cache_statuses().contains("fra-1; hit"),
        "it may be stored again"
    );
}

#[tokio::test]
async fn uses_the_origin_without_its_shield() {
    let mut tiers = tiers(|_| {}).await;
    versioned(&tiers.origin, "/a", "red");
    versioned(&tiers.origin, "/b", "red");
    tiers.child.get("/a").await;
    tiers.shield.process().signal(Signal::KILL);
    tiers.shield.process().wait().await;
    let reply = tiers.child.get("/b").await;
    assert_eq!((reply.status.as_u16(), reply.text()), (200, "0"));
    assert!(!reply.cache_statuses().contains("iad-1"), "{}", reply.cache_statuses());
    assert!(tiers.child.get("/b").await.cache_statuses().contains("fra-1; hit"));
}

/// An edge without the right secret may have ignored the required purges.
#[tokio::test]
async fn edges_with_another_secret_are_not_shields() {
    let strangers: [fn(&mut Edge); 3] = [
        |edge| edge.shield = None,
        |edge| edge.site[0].name = "another".parse().unwrap(),
        |edge| {
            let shield = edge.shield.as_mut().unwrap();
            shield.nodes = vec!["origin-2".parse().unwrap()];
            let address = edge.peers.values().next().unwrap().clone();
            edge.peers.insert("origin-2".parse().unwrap(), address);
            edge.origin.push(toml::from_str("name = \"origin-2\"").unwrap());
        },
    ];
    for stranger in strangers {
        let tiers = tiers(|edge| {
            if edge.name.as_str() == "iad-1" {
                stranger(edge);
            }
        })
        .await;
        versioned(&tiers.origin, "/a", "red");
        let reply = tiers.child.get("/a").await;
        assert_eq!((reply.status.as_u16(), reply.text()), (200, "0"), "{reply:?}");
        assert!(!reply.cache_statuses().contains("iad-1"), "{}", reply.cache_statuses());
        assert_eq!(count(&tiers.child, "edge_shield_fetches_total", "refused").await, 1.0);
    }
}

#[tokio::test]
async fn sites_can_bypass_the_shield() {
    let tiers = tiers(|edge| edge.site[0].shielded = false).await;
    versioned(&tiers.origin, "/a", "red");
    assert!(!tiers.child.get("/a").await.cache_statuses().contains("iad-1"));
}

/// Requests for purged pages go to the origin if the shield does not know the required position,
/// because it has restarted or follows another log.
#[tokio::test]
async fn unknown_positions_bypass_the_shield() {
    let tiers = tiers(|_| {}).await;
    let version = versioned(&tiers.origin, "/a", "red");
    tiers.child.get("/a").await;
    version.store(1, Ordering::SeqCst);
    // The child's log was restored: it drops everything and continues at another position.
    tiers.below.answer_with(
        "event: snap-begin\ndata: {\"cursor\":\"other\",\"purge_all\":true}\n\n\
         event: snap-end\nid: other\ndata: {}\n\n",
    );
    tiers.below.cut();
    eventually("the child has dropped everything", WAIT_TIMEOUT, async || {
        (tiers.child.metric("edge_purge_snapshots_total").await > 0.0).then_some(())
    })
    .await;
    let reply = tiers.child.get("/a").await;
    assert_eq!(reply.text(), "1", "{}", reply.cache_statuses());
    assert!(reply.cache_statuses().contains("iad-1; fwd=bypass"), "{}", reply.cache_statuses());
}
