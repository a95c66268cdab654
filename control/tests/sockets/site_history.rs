//! The history of sites and rollbacks, with every engine.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};

use meridian_control_wire::frame::Frame;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::harness::{
    Answer, CONFIGURER, FakeEdge, OPERATOR, Replica, ask, count, eventually, is_ordered_elsewhere,
};
use crate::secrets::modes;
use crate::stream_client::Listening;

const SITE: &str = "/v1/config/site/shop";

/// Each way that sites and purges can reach an edge.
fn list_mixed_modes() -> &'static [&'static str] {
    if is_ordered_elsewhere() {
        return &["cp"];
    }
    &["cp", "ap", "purges=ap,config=cp", "purges=cp,config=ap"]
}

fn build_site(days: u32) -> Value {
    json!({"hosts": ["shop.example"], "origins": ["o"], "stale_max": format!("{days}d")})
}

async fn send(at: SocketAddr, method: &str, target: &str) -> Answer {
    ask(at, method, target).bearer(CONFIGURER).send().await
}

async fn put_site(at: SocketAddr, site: Value) {
    let read = send(at, "GET", SITE).await;
    let put = ask(at, "PUT", SITE).bearer(CONFIGURER).body(json!({"value": site}));
    let put = if read.status == 200 { put.header("if-match", read.header("etag")) } else { put };
    assert_eq!(put.send().await.status, 200);
}

async fn roll_back(at: SocketAddr, order: Value) -> Answer {
    ask(at, "POST", "/v1/sites/shop/rollback").bearer(CONFIGURER).body(order).send().await
}

/// Number, author and value of each revision, and the target of the next rollback.
async fn read_history(at: SocketAddr) -> String {
    let history = send(at, "GET", "/v1/sites/shop/history").await.json();
    let all = history["revisions"].as_array().into_iter().flatten();
    let all =
        all.map(|one| format!("{} {} {}", one["revision"], one["by"], one["value"]["stale_max"]));
    format!("{} -> {}", Vec::from_iter(all).join(", "), history["previous"]).replace('"', "")
}

async fn await_history(at: SocketAddr, want: &str) {
    eventually(want, async || (read_history(at).await == want).then_some(())).await;
}

#[tokio::test]
async fn rollbacks_go_further_back_and_can_be_repeated() {
    for mode in modes() {
        let replica = Replica::start_with(|config| {
            config.consistency = mode.parse().unwrap();
            config.journal.site_revisions = count(4);
            config.journal.keep = count(1); // the log cannot be the source
        })
        .await;
        for days in [1, 2, 3, 3] {
            put_site(replica.address, build_site(days)).await;
        }
        let replica = replica.restart_with(|_| ()).await;
        let at = replica.address;
        assert_eq!(read_history(at).await, "3 ops 3d, 2 ops 2d, 1 ops 1d -> 2");
        assert_eq!(roll_back(at, json!({"to": 1, "from": 2})).await.status, 412);
        assert_eq!(roll_back(at, json!({"to": 9})).await.status, 404);
        roll_back(at, json!({"to": 2})).await;
        assert_eq!(read_history(at).await, "4 ops 2d, 3 ops 3d, 2 ops 2d, 1 ops 1d -> 1");
        for _ in 0..2 {
            let receipt =
                roll_back(at, json!({"to": 1, "from": 4, "keep_cached": false})).await.json();
            assert!(receipt["revision"] == 5 && receipt["purge"].is_object(), "{receipt}");
        }
        send(at, "DELETE", SITE).await;
        assert_eq!(read_history(at).await, "6 ops null, 5 ops 1d, 4 ops 2d, 3 ops 3d -> 5");
        assert_eq!(roll_back(at, json!({"to": 6})).await.status, 400);
        roll_back(at, json!({"to": 5})).await;
        assert_eq!(replica.get(SITE).await.json()["value"], build_site(1));

        // The state that a crash can leave: a site without a history.
        send(at, "DELETE", "/v1/config/site_history/shop").await;
        let mut site = build_site(2);
        site["function"] = json!({"code": format!("sha256:{}", "0".repeat(64))});
        put_site(at, site).await;
        assert_eq!(read_history(at).await, "2 ops 2d, 1 null 1d -> 1");
        assert_eq!(roll_back(at, json!({"to": 1})).await.status, 200);
        assert_eq!(roll_back(at, json!({"to": 2})).await.status, 422, "its code is missing");
        replica.stop().await;
    }
}

#[tokio::test]
async fn histories_are_bounded_and_fail_no_change() {
    let replica = Replica::start_with(|config| config.journal.max_registers = count(1)).await;
    put_site(replica.address, build_site(1)).await;
    let replica = replica.restart_with(|config| {
        config.journal.max_registers = count(1_000);
        config.limits.body_size = "4KiB".parse().unwrap();
    });
    let replica = replica.await;
    let at = replica.address;
    for days in 2..=20 {
        put_site(at, build_site(days)).await;
    }
    for n in 0..101 {
        let target = format!("/v1/config/site/s{n}");
        ask(at, "PUT", &target)
            .bearer(CONFIGURER)
            .body(json!({"value": build_site(1)}))
            .send()
            .await;
        send(at, "DELETE", &target).await;
    }
    assert_eq!(send(at, "GET", "/v1/sites/s0/history").await.status, 404);
    assert_eq!(send(at, "GET", "/v1/sites/s1/history").await.status, 200);
    let history = read_history(at).await;
    assert!(history.starts_with("20 ops 20d, 19 ops") && !history.contains(" 2d"), "{history}");
    replica.stop().await;
}

/// A site with 4 KiB of JSON, which nearly doubles in a history.
fn build_large_site(days: u32) -> Value {
    let mut site = build_site(days);
    site["rule"] =
        json!([{"when": {"path": ["/a"]}, "respond": {"status": 200, "body": "\"".repeat(1_900)}}]);
    site
}

#[tokio::test]
async fn the_largest_site_can_be_rolled_back_and_restored() {
    let start = || Replica::start_with(|config| config.limits.body_size = "4KiB".parse().unwrap());
    let replica = start().await;
    let at = replica.address;
    for site in [build_site(1), build_large_site(2), build_large_site(3), build_large_site(4)] {
        put_site(at, site).await;
    }
    assert_eq!(read_history(at).await, "4 ops 4d, 3 ops 3d, 1 ops 1d -> 3");

    let restored = start().await;
    let backup = send(at, "GET", "/v1/config?secrets=stored").await.json();
    for register in backup["registers"].as_array().unwrap().iter().rev() {
        let target = format!("/v1/config/{}", register["key"].as_str().unwrap());
        let put = ask(restored.address, "PUT", &target).bearer(CONFIGURER);
        let answer = put.body(json!({"value": register["value"]})).send().await;
        assert_eq!(answer.status, 200, "{answer:?}");
    }
    assert_eq!(roll_back(restored.address, json!({"to": 3})).await.status, 200);
    let history = read_history(restored.address).await;
    assert_eq!(history, "5 ops 3d, 4 ops 4d, 1 ops 1d -> null", "2 is gone, and is not skipped");
    replica.stop().await;
    restored.stop().await;
}

#[tokio::test]
async fn any_replica_rolls_back() {
    for classes in ["cp", "config=ap", "purges=ap"] {
        let cluster =
            Cluster::start_with(3, |config| config.consistency = classes.parse().unwrap()).await;
        let leader = cluster.leader().await;
        put_site(cluster.address(leader), build_site(1)).await;
        put_site(cluster.address(leader), build_site(2)).await;
        let [follower, other] = [1, 2].map(|n| cluster.address((leader + n) % 3));
        await_history(follower, "2 ops 2d, 1 ops 1d -> 1").await;
        let answer = roll_back(follower, json!({"to": 1, "from": 2})).await;
        assert_eq!(answer.status, 200, "{classes}: {answer:?}");
        await_history(other, "3 ops 1d, 2 ops 2d, 1 ops 1d -> null").await;
        cluster.stop_all().await;
    }
}

#[tokio::test]
async fn both_sides_of_a_partition_stay_in_the_history() {
    let cluster = Cluster::start_with(3, |config| {
        config.consistency = "purges=ap,config=ap".parse().unwrap()
    })
    .await;
    let (here, there) = (cluster.address(0), cluster.address(2));
    put_site(here, build_site(1)).await;
    await_history(there, "1 ops 1d -> null").await;
    cluster.isolate(2, true);
    put_site(here, build_site(2)).await;
    put_site(there, build_site(3)).await;
    cluster.isolate(2, false);
    for at in [here, there] {
        await_history(at, "3 ops 3d, 2 ops 2d, 1 ops 1d -> 2").await;
    }
    let conflicts = ask(here, "GET", "/v1/conflicts").bearer(OPERATOR).send().await;
    assert!(!conflicts.ok_text().contains("site_history"));
    assert_eq!(roll_back(here, json!({"to": 1})).await.status, 412);
    put_site(here, build_site(4)).await;
    await_history(there, "4 ops 4d, 3 ops 3d, 2 ops 2d, 1 ops 1d -> 3").await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_snapshot_reports_a_lost_host_that_the_history_no_longer_has() {
    for mode in list_mixed_modes() {
        let mut replica = Replica::start_with(|config| {
            config.consistency = mode.parse().unwrap();
            config.journal.keep = count(2);
            config.journal.site_revisions = count(2);
        })
        .await;
        let edge = FakeEdge::start(replica.address, "fra-1", "fra").await;
        let (_, start) = Listening::open(replica.address, &edge, None).await.until_bookmark().await;
        for hosts in [&["shop.example"][..], &["shop.example", "alias.example"]] {
            put_site(replica.address, json!({"hosts": hosts, "origins": ["o"]})).await;
            for days in 1..4 {
                put_site(replica.address, build_site(days)).await;
            }
            for _ in 0..8 {
                let answer =
                    replica.purge("/v1/purges", json!({"host": "alias.example"})).send().await;
                assert_eq!(answer.status, 202, "{answer:?}");
            }
            replica = replica.pause().await.resume().await; // its memory has the whole log
            let mut stream = Listening::open(replica.address, &edge, Some(&start)).await;
            let mut has_reset = false;
            loop {
                match stream.news().await {
                    Frame::Config { key, .. } => has_reset |= key == "site_reset/shop",
                    Frame::SnapBegin { .. } => break,
                    // Every stream begins with all sites there.
                    Frame::Op { .. } if *mode == "purges=cp,config=ap" => break,
                    other => panic!("{mode}: {other:?}"),
                }
            }
            assert_eq!(has_reset, hosts.len() == 2, "{mode}");
        }
        replica.stop().await;
    }
}

/// What happens to the history after a site has lost a host.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Loss {
    Erased,
    /// Between the removal of the site and its return.
    ErasedWhileRemoved,
    /// The state after a crash between the writes of the site and of its history.
    Unwritten,
}

/// The reset of the site that a new stream reports.
async fn read_reset(at: SocketAddr, edge: &FakeEdge) -> Option<Value> {
    let (frames, _) = Listening::open(at, edge, None).await.until_bookmark().await;
    frames.into_iter().find_map(|frame| match frame {
        Frame::Config { key, value, .. } if key == "site_reset/shop" => value,
        _ => None,
    })
}

/// With `purges=ap`, a site reaches the streams after its write is answered. A stream that opens
/// before that gets each version, and needs no reset.
async fn await_streamed_site(at: SocketAddr, edge: &FakeEdge, site: &Value) {
    let is_site = |frame: &Frame| {
        matches!(frame, Frame::Config { key, value: Some(value), .. }
            if key == "site/shop" && value.get("hosts") == site.get("hosts"))
    };
    eventually("a stream has the site", async || {
        let (frames, _) = Listening::open(at, edge, None).await.until_bookmark().await;
        frames.iter().any(is_site).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_lost_host_is_reported_without_its_revision() {
    let history = "/v1/config/site_history/shop";
    let aliased = json!({"hosts": ["shop.example", "alias.example"], "origins": ["o"]});
    for mode in list_mixed_modes() {
        for loss in [Loss::Erased, Loss::ErasedWhileRemoved, Loss::Unwritten] {
            let replica =
                Replica::start_with(|config| config.consistency = mode.parse().unwrap()).await;
            let at = replica.address;
            let edge = FakeEdge::start(at, "fra-1", "fra").await;
            if loss == Loss::Unwritten {
                put_site(at, build_site(1)).await;
                assert_eq!(send(at, "DELETE", history).await.status, 204);
                let record = json!({"revision": 1, "site": aliased.to_string()});
                let old = json!({"value": {"records": [record], "newest": 1}});
                let answer = ask(at, "PUT", history).bearer(CONFIGURER).body(old).send().await;
                assert_eq!(answer.status, 200, "{answer:?}");
            } else {
                put_site(at, aliased.clone()).await;
                await_streamed_site(at, &edge, &aliased).await;
                assert_eq!(read_reset(at, &edge).await, None, "{mode}");
                if loss == Loss::ErasedWhileRemoved {
                    send(at, "DELETE", SITE).await;
                    assert_eq!(send(at, "DELETE", history).await.status, 204);
                    assert_eq!(send(at, "GET", "/v1/sites/shop/history").await.status, 404);
                }
                put_site(at, build_site(1)).await;
                assert_eq!(send(at, "DELETE", history).await.status, 204);
                let stored = send(at, "GET", "/v1/config?secrets=stored").await;
                assert!(!stored.ok_text().contains("alias.example"), "{mode}: {stored:?}");
            }
            await_streamed_site(at, &edge, &build_site(1)).await;
            let reset = read_reset(at, &edge).await;
            assert!(reset.is_some(), "{mode}, {loss:?}");
            // Otherwise each new connection would purge the site again.
            assert_eq!(read_reset(at, &edge).await, reset, "{mode}, {loss:?}");
            replica.stop().await;
        }
    }
}

/// While all other threads are busy, a request that parses a site waits, and the replica goes on.
#[test]
fn sites_are_not_parsed_on_the_thread_that_answers() {
    const THREADS: usize = 8;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.max_blocking_threads(THREADS).enable_all().build().unwrap().block_on(async {
        let replica = Replica::start().await;
        let at = replica.address;
        put_site(at, build_site(1)).await;
        let requests = [
            (ask(at, "PUT", SITE).body(json!({"value": {"hosts": 1}})), 422),
            (ask(at, "GET", "/v1/sites/shop/diff"), 200),
        ];
        for (request, status) in requests {
            let release = Arc::new(OnceLock::new());
            for _ in 0..THREADS {
                let release = Arc::clone(&release);
                tokio::task::spawn_blocking(move || *release.wait());
            }
            let mut response = pin!(request.bearer(CONFIGURER).send());
            let send_others = async {
                for _ in 0..20 {
                    replica.get("/healthz").await;
                }
            };
            let has_waited = tokio::select! {
                _ = &mut response => false,
                () = send_others => true,
            };
            release.set(()).unwrap();
            assert!(has_waited, "{status}");
            assert_eq!(response.await.status, status);
        }
    });
}
