//! Bodies that arrive too slowly from the origin, or are cut off: they are ended and not stored,
//! and slow clients do not count against the origin. Quiet streams: [`quiet_streams`].

mod quiet_streams;

use std::time::Duration;

use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Script, ScriptedOrigin, ok};
use meridian_tests::raw_client::{RawClient, RawEvent};
use meridian_tests::raw_origin::{RawOrigin, ok_response, send_and_close};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause, scaled, timer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const EVERY: Duration = Duration::from_millis(100);
const ENDED: &str =
    "edge_fetch_errors_total{upstream=\"origin-1\",error=\"http_response_incomplete\"}";

/// Sends 10 bytes per second.
fn drip() -> Script {
    ok("new").header("cache-control", "max-age=600").then_drip(EVERY)
}

/// An edge with one connection to its origin, and optionally a minimum rate of 100 bytes per
/// second.
async fn edge(origin: &ScriptedOrigin, has_rate: bool) -> EdgeProcess {
    EdgeProcess::start(origin, |edge| {
        let origin = &mut edge.origin[0];
        origin.max_requests = Some(1.try_into().unwrap());
        origin.min_rate = ByteSize::bytes(if has_rate { 100 } else { 0 });
        origin.rate_grace = timer(500);
        edge.accept.min_rate = ByteSize::bytes(0);
        if has_rate {
            edge.site[0].serve_stale_after = Some(HumanDuration::secs(600)); // the rate ends the wait
            edge.site[0].failure_ttl = Some(timer(1_000));
        } else {
            edge.site[0].serve_stale_after = None; // the default of the profile ends the wait
        }
    })
    .await
}

async fn asks(edge: &EdgeProcess, path: &str) -> RawClient {
    let mut client = RawClient::connect(edge.url()).await;
    client.send(format!("GET {path} HTTP/1.1\r\nHost: h\r\n\r\n").as_bytes()).await;
    client
}

#[tokio::test]
async fn ends_slow_bodies_and_serves_the_stale_response() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("kept").header("cache-control", "max-age=1").header("age", "9"));
    origin.script("/other", ok("other"));
    let edge = edge(&origin, true).await;
    assert_eq!(edge.get("/a").await.text(), "kept");
    for path in ["/a", "/b", "/unstored"] {
        origin.script(path, drip());
    }
    origin.script(
        "/unstored",
        drip().header("cache-control", "no-store").header("content-length", "9999"),
    );
    for (number, path) in ["/a", "/b", "/unstored"].into_iter().enumerate() {
        if path == "/a" {
            for which in ["the one who fetches", "the next"] {
                let reply = edge.get(path).await;
                assert_eq!((reply.status.as_u16(), reply.text()), (200, "kept"), "{which}");
                let reported = reply.cache_status();
                assert!(
                    reported.contains("detail=http_response_incomplete"),
                    "{which}: {reported}"
                );
            }
            assert_eq!(origin.count(path), 2, "the next was not asked for");
        } else {
            let RawEvent::End(bytes) = asks(&edge, path).await.next_event().await else {
                panic!("{path}: taken for a whole answer");
            };
            let text = String::from_utf8_lossy(&bytes);
            assert!(text.starts_with("HTTP/1.1 200") && text.contains("new"), "{path}: {text}");
            assert!(!text.ends_with("0\r\n\r\n"), "{path}: {text}");
        }
        // The only connection is free again.
        assert_eq!(edge.get("/other").await.text(), "other", "{path}");
        eventually("the place is free", WAIT_TIMEOUT, async || {
            (edge.metric("edge_upstream_in_flight").await == 0.0).then_some(())
        })
        .await;
        assert_eq!(edge.metric(ENDED).await, (number + 1) as f64);
    }
    // Later the origin is asked again, and nothing of the slow body is stored.
    origin.script("/a", ok("whole"));
    origin.script("/b", ok("whole"));
    eventually("the origin is asked again", WAIT_TIMEOUT, async || {
        (edge.get("/a").await.text() == "whole").then_some(())
    })
    .await;
    assert_eq!(edge.get("/b").await.text(), "whole");
}

#[tokio::test]
async fn clients_get_the_stale_response_during_a_slow_body() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("kept").header("cache-control", "max-age=1").header("age", "1"));
    let edge = edge(&origin, false).await;
    assert_eq!(edge.get("/a").await.text(), "kept");
    origin.script("/a", drip());
    for _ in 0..3 {
        let reply = timeout(scaled(WAIT_TIMEOUT), edge.get("/a")).await.expect("it never ends");
        assert_eq!((reply.status.as_u16(), reply.text()), (200, "kept"));
        assert!(reply.cache_status().contains("detail=slow-upstream"), "{}", reply.cache_status());
    }
    assert_eq!(origin.count("/a"), 2, "one fetch goes on behind them");
}

#[tokio::test]
async fn slow_bodies_are_streamed_without_a_stale_response() {
    let origin = ScriptedOrigin::start().await;
    let strict = "max-age=0, must-revalidate";
    origin.script("/a", ok("kept").header("cache-control", strict));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site[0].serve_stale_after = Some(HumanDuration::secs(600));
    })
    .await;
    assert_eq!(edge.get("/a").await.text(), "kept");
    origin.script("/a", drip());
    let mut client = asks(&edge, "/a").await;
    timeout(scaled(WAIT_TIMEOUT), client.wait_for_head()).await.expect("its head comes at once");
}

#[tokio::test]
async fn slow_bodies_continue_without_a_minimum_rate() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", drip());
    origin.script("/events", drip().header("content-type", "text/event-stream"));
    for (has_rate, path) in [(false, "/a"), (true, "/events")] {
        let edge = edge(&origin, has_rate).await;
        let mut client = asks(&edge, path).await;
        let early = timeout(scaled(Duration::from_secs(3)), client.next_event()).await;
        assert!(early.is_err(), "{path}: {early:?}");
        assert_eq!(edge.metric(ENDED).await, 0.0, "{path}");
        let places = edge.metric("edge_upstream_in_flight").await;
        assert_eq!(places, if has_rate { 0.0 } else { 1.0 }, "{path}: events leave their place");
    }
}

/// An origin that never completes an answer is treated like a dead one.
#[tokio::test]
async fn incomplete_bodies_open_the_breaker() {
    let origin = RawOrigin::start(|request| match request.target() {
        "/whole" => ok_response("Cache-Control: no-store\r\n", "whole"),
        _ => send_and_close("HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf"),
    })
    .await;
    let edge = EdgeProcess::in_front_of(&origin.address(), |edge| {
        edge.origin[0].breaker.consecutive_failures = 5;
        edge.origin[0].breaker.cool_down = HumanDuration::secs(600);
        edge.origin[0].breaker.cool_down_max = HumanDuration::secs(600);
    })
    .await;
    for number in 0..8 {
        if number == 3 {
            assert_eq!(edge.get("/whole").await.text(), "whole", "and the count begins anew");
        }
        let RawEvent::End(bytes) = asks(&edge, &format!("/{number}")).await.next_event().await
        else {
            panic!("{number}: taken for a whole answer");
        };
        assert!(bytes.starts_with(b"HTTP/1.1 200"), "{number}");
    }
    let refused = edge.get("/whole").await;
    assert_eq!(refused.problem_code(), "upstream_destination_unavailable");
    assert_eq!(origin.requests_for("/whole").len(), 1);
}

#[tokio::test]
async fn slow_clients_do_not_count_against_the_origin() {
    const LARGE: usize = 32 << 20;
    let origin = ScriptedOrigin::start().await;
    origin.script("/large", ok(vec![b'x'; LARGE]).header("cache-control", "no-store"));
    origin.script("/other", ok("other"));
    let edge = edge(&origin, true).await;
    let mut slow = asks(&edge, "/large").await;
    slow.wait_for_head().await;
    assert_eq!(edge.metric("edge_upstream_in_flight").await, 1.0, "not all of it fits in between");
    eventually("the only place is free for others", WAIT_TIMEOUT, async || {
        (edge.get("/other").await.text() == "other").then_some(())
    })
    .await;
    pause(scaled(Duration::from_secs(3))).await; // six times the grace period without reading
    let RawEvent::Response(answer) = slow.next_event().await else { panic!("it was ended") };
    assert_eq!(answer.body.len(), LARGE);
    assert_eq!(edge.metric(ENDED).await, 0.0);
}

#[tokio::test]
async fn a_download_may_pause_for_13_seconds_by_default() {
    let origin = ScriptedOrigin::start().await;
    let export = ok("a").then_drip(Duration::from_secs(13)).header("content-length", "2");
    origin.script("/export", export.header("cache-control", "no-store"));
    // An origin that is only a URL has the program's own defaults.
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site[0].origins = vec![origin.url().parse().unwrap()];
    })
    .await;
    let mut client = TcpStream::connect(edge.address()).await.unwrap();
    client
        .write_all(b"GET /export HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    assert_eq!(response.split_once("\r\n\r\n").unwrap().1.len(), 2, "{response}");
}
