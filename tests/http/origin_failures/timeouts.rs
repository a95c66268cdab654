//! How long clients wait for an origin, and when they get a stale response.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use http::Method;
use meridian_config::edge::Upstream;
use meridian_config::edge::resilience::FirstByte;
use meridian_config::units::HumanDuration;
use meridian_tests::client::{Client, Reply, get};
use meridian_tests::edge::{EdgeProcess, bound_address, reserve_port};
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::raw_origin::{RawOrigin, send_and_close};
use meridian_tests::variant::keep_origins_direct;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause, scaled, timer};
use tokio::task::JoinSet;

/// With `Age: 1`.
const STALE: &str = "max-age=1";

/// Requests `/hangs` from the site `b`, and other paths from the default site.
async fn send(edge: &EdgeProcess, method: Method, path: &str) -> Reply {
    let url = format!("{}{path}", edge.url());
    let host = if path == "/hangs" { "b" } else { "a" };
    Client::request(method, &url, &[("host", host)], String::new().into()).await
}

#[tokio::test]
async fn head_requests_get_stale_responses_on_failure() {
    keep_origins_direct();
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        // Only the site with the hanging page has a short wait: the others must see their failure.
        edge.site[0].serve_stale_after = Some(HumanDuration::secs(600));
        let other = "name = 'b'\nhosts = ['b']\norigins = ['origin-1']\nserve_stale_after = '50ms'";
        edge.site.push(toml::from_str(other).unwrap());
    })
    .await;
    let kept = |extra: &str| {
        ok("kept").header("cache-control", &format!("{STALE}{extra}")).header("age", "1")
    };
    let gate = Gate::closed();
    for path in ["/fails", "/hangs", "/gone", "/strict"] {
        let extra = if path == "/strict" { ", must-revalidate" } else { "" };
        origin.script(path, kept(extra).header("etag", "\"1\""));
        assert_eq!(send(&edge, Method::GET, path).await.text(), "kept");
    }
    origin.script("/fails", status(503));
    origin.script("/strict", status(503));
    origin.script("/hangs", ok("late").wait_for(&gate));
    for (path, detail) in [("/fails", "fwd-status=503"), ("/hangs", "detail=slow-upstream")] {
        let reply = send(&edge, Method::HEAD, path).await;
        assert_eq!(reply.status, 200, "{path}: {reply:?}");
        let reported = reply.cache_status();
        assert!(
            reported.starts_with("fra-1; fwd=stale") && reported.contains(detail),
            "{path}: {reported}"
        );
    }
    assert_eq!(send(&edge, Method::HEAD, "/strict").await.status, 503, "must-revalidate");
    gate.open();
    drop(origin);
    let reply = send(&edge, Method::HEAD, "/gone").await;
    let reported = reply.cache_status();
    assert_eq!((reply.status.as_u16(), reply.text()), (200, ""));
    assert!(reported.contains("detail=connection_refused"), "{reported}");
    assert_eq!(send(&edge, Method::HEAD, "/strict").await.status, 502);
}

#[tokio::test]
async fn unusable_stale_responses_do_not_prevent_retries() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for (path, extra, retried) in [("/may", "", false), ("/may-not", ", must-revalidate", true)] {
        let field = format!("{STALE}{extra}");
        origin.script(path, ok("old").header("cache-control", &field).header("age", "1"));
        assert_eq!(edge.get(path).await.text(), "old");
        let asked = AtomicUsize::new(0);
        origin.script_fn(path, move |_| match asked.fetch_add(1, Ordering::SeqCst) {
            0 => status(503),
            _ => ok("new"),
        });
        let reply = edge.get(path).await;
        assert_eq!(
            (reply.status.as_u16(), reply.text()),
            (200, if retried { "new" } else { "old" })
        );
        assert_eq!(origin.count(path), if retried { 3 } else { 2 }, "{path}");
    }
}

#[tokio::test]
async fn waiting_requests_replace_abandoned_fetches() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    for path in ["/1", "/2", "/3"] {
        origin.script(path, ok("late").header("cache-control", "max-age=60").wait_for(&gate));
    }
    origin.script("/other", ok("other"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.origin[0].max_requests = Some(1.try_into().unwrap());
        edge.origin[0].queue_timeout = HumanDuration::secs(30);
    })
    .await;
    // One in flight and two in the queue, whose clients leave.
    let mut leaving = Vec::new();
    for (path, queued) in [("/1", 0.0), ("/2", 1.0), ("/3", 2.0)] {
        let mut client = Client::http1(edge.url()).await.unwrap();
        let mut asking = JoinSet::new();
        asking.spawn(async move { client.send(get(path)).await });
        leaving.push(asking);
        eventually("it is taken in", WAIT_TIMEOUT, async || {
            let has_place = edge.metric("edge_upstream_in_flight").await == 1.0;
            (has_place && edge.metric("edge_upstream_queue").await == queued).then_some(())
        })
        .await;
    }
    drop(leaving.remove(1));
    eventually("who waits for a place for nobody leaves the queue", WAIT_TIMEOUT, async || {
        (edge.metric("edge_upstream_queue").await == 1.0).then_some(())
    })
    .await;
    drop(leaving.remove(0));
    eventually("the place goes to the one who is left", WAIT_TIMEOUT, async || {
        (origin.count("/3") == 1).then_some(())
    })
    .await;
    assert_eq!(origin.count("/2"), 0);
    drop(leaving);
    let url = format!("{}/other", edge.url());
    let other = tokio::time::timeout(scaled(WAIT_TIMEOUT), Client::get(&url)).await.unwrap();
    assert_eq!(other.text(), "other");
    assert_eq!(edge.metric("edge_breaker_changes_total").await, 0.0, "no origin has failed");
    gate.open();
    assert_eq!(edge.get("/2").await.text(), "late", "who comes later begins anew");
}

#[tokio::test]
async fn waiting_time_counts_across_fetches() {
    let origin = ScriptedOrigin::start().await;
    let (first, never) = (Gate::closed(), Gate::closed());
    let (opened, hangs) = (first.clone(), never.clone());
    let asked = Arc::new(AtomicUsize::new(0));
    origin.script_fn("/a", move |_| {
        let mine = ok("mine").header("cache-control", "private");
        mine.wait_for(if asked.fetch_add(1, Ordering::SeqCst) == 0 { &opened } else { &hangs })
    });
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.origin[0].connect_timeout = timer(4_000);
        edge.origin[0].first_byte_timeout = Some(FirstByte::Fixed(timer(4_000)));
        edge.origin[0].total_timeout = Some(timer(4_000));
    })
    .await;
    let url = format!("{}/a", edge.url());
    let mut clients = JoinSet::new();
    let began = Instant::now();
    for _ in 0..2 {
        let url = url.clone();
        clients.spawn(async move { (Client::get(&url).await, began.elapsed()) });
    }
    eventually("both wait for one answer", WAIT_TIMEOUT, async || {
        (edge.metric("edge_requests_in_flight").await == 2.0).then_some(())
    })
    .await;
    pause(scaled(Duration::from_secs(2))).await;
    // This request begins before the second fetch, so it would end first if that had a new timeout.
    origin.script("/later", ok("never").wait_for(&never));
    let mut ended = tokio::select! {
        biased;
        ended = async {
            eventually("the later request waits", WAIT_TIMEOUT, async || (origin.count("/later") > 0).then_some(())).await;
            first.open();
            clients.join_all().await
        } => ended,
        later = edge.get("/later") => panic!("the timeout began again: {later:?}"),
    };
    ended.sort_by_key(|(_, took)| *took);
    assert_eq!(ended[0].0.text(), "mine");
    let (late, _) = &ended[1];
    assert_eq!((late.status.as_u16(), origin.count("/a")), (504, 2), "{late:?}");
    never.open();
}

#[tokio::test]
async fn requests_end_when_their_clients_leave() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    origin.script("/a", ok("late").wait_for(&gate));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.origin[0].max_requests = Some(2.try_into().unwrap());
        edge.origin[0].queue_timeout = HumanDuration::secs(60);
    })
    .await;
    let url = format!("{}/a", edge.url());
    let mut clients = JoinSet::new();
    for (in_flight, queued) in [(1.0, 0.0), (2.0, 0.0), (2.0, 1.0)] {
        let url = url.clone();
        clients.spawn(async move { Client::request(Method::POST, &url, &[], "x".into()).await });
        eventually("it is taken in", WAIT_TIMEOUT, async || {
            let taken = edge.metric("edge_upstream_in_flight").await == in_flight
                && edge.metric("edge_upstream_queue").await == queued;
            taken.then_some(())
        })
        .await;
    }
    clients.shutdown().await;
    // Long before any deadline: connections, slots, queue and buffered bodies are free.
    let names = [
        "edge_upstream_in_flight",
        "edge_upstream_queue",
        "edge_requests_in_flight",
        "edge_request_bodies_bytes",
    ];
    for name in names {
        eventually(name, WAIT_TIMEOUT, async || (edge.metric(name).await == 0.0).then_some(()))
            .await;
    }
    assert_eq!(edge.metric("edge_fetch_errors_total").await, 0.0, "the origin has not failed");
    gate.open();
}

#[tokio::test]
async fn post_uses_another_origin_only_if_the_first_got_nothing() {
    keep_origins_direct();
    // It reads the request, and closes the connection without an answer.
    let mute = RawOrigin::start(|_| send_and_close("")).await;
    let next = ScriptedOrigin::start().await;
    next.script("/a", ok("next"));
    let closed = reserve_port();
    let gone = bound_address(&closed).to_string();
    let key: &[_] = &[("idempotency-key", "\"k\"")];
    // The first origin, the fields, the client's status, and the number of requests at the first
    // origin.
    let rows = [(gone, &[][..], 200), (mute.address(), &[], 502), (mute.address(), key, 200)];
    for (row, (first, fields, want)) in rows.into_iter().enumerate() {
        let before = (mute.requests().len(), next.count("/a"));
        let edge = EdgeProcess::start(&next, |edge| {
            let second = edge.peers.insert("origin-1".parse().unwrap(), first.parse().unwrap());
            edge.peers.insert("origin-2".parse().unwrap(), second.unwrap());
            edge.origin[0].retry.idempotency_keys = true;
            let origin = edge.origin[0].clone();
            edge.origin.push(Upstream { name: "origin-2".parse().unwrap(), ..origin });
            edge.site[0].origins.push("origin-2".parse().unwrap());
        })
        .await;
        let url = format!("{}/a", edge.url());
        let reply = Client::request(Method::POST, &url, fields, "an order".into()).await;
        assert_eq!(reply.status, want, "row {row}: {reply:?}");
        let seen = mute.requests().len() - before.0;
        assert_eq!(seen, usize::from(row > 0), "row {row}");
        let passed_on = next.requests("/a").split_off(before.1);
        assert_eq!(passed_on.len(), usize::from(want == 200), "row {row}");
        assert!(passed_on.iter().all(|seen| seen.body == "an order"), "row {row}: all of it");
    }
}

#[tokio::test]
async fn sites_can_shorten_the_deadline() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    origin.script("/a", ok("late").wait_for(&gate));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site[0].total_timeout = Some(HumanDuration::millis(300)); // the origin's own is 65 s
        edge.origin[0].deadline_header = Some("request-timeout".to_owned());
    })
    .await;
    for method in [Method::GET, Method::POST] {
        let url = format!("{}/a", edge.url());
        let reply = Client::request(method.clone(), &url, &[], "".into()).await;
        assert_eq!(reply.problem_code(), "upstream_http_response_timeout", "{method}");
        assert!(reply.header("proxy-status").unwrap().contains("within 300ms"), "{reply:?}");
    }
    for seen in origin.requests("/a") {
        let reported: u64 = seen.header("request-timeout").unwrap().parse().unwrap();
        assert!(reported <= 300, "{reported}");
    }
    gate.open();
}

/// A leader has no timer of its own if its fetch ends in time. This one's would not.
#[tokio::test]
async fn clients_wait_as_long_as_for_the_first_origin() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    origin.script("/a", ok("late").wait_for(&gate));
    let edge = EdgeProcess::start(&origin, |edge| {
        let (first, second) = (edge.origin[0].clone(), "origin-2".parse().unwrap());
        edge.peers.insert("origin-2".parse().unwrap(), edge.peers[&first.name].clone());
        edge.origin.push(Upstream { name: second, weight: 1_000.try_into().ok(), ..first });
        edge.site[0].origins.push("origin-2".parse().unwrap());
        edge.site[0].spread = true;
        edge.origin[0].connect_timeout = timer(400);
        edge.origin[0].first_byte_timeout = Some(FirstByte::Fixed(timer(400)));
        edge.origin[0].total_timeout = Some(timer(400));
    })
    .await;
    let reply = edge.get("/a").await;
    assert_eq!(reply.problem_code(), "upstream_http_response_timeout");
    assert!(reply.header("proxy-status").unwrap().contains("origin-1"), "{reply:?}");
    gate.open();
}
