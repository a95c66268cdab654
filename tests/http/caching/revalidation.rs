//! Validation (RFC 9111 §4.3), and stale responses instead of errors (RFC 5861).

mod cookies_and_preconditions;

use std::time::Instant;

use http::Method;
use http_body_util::BodyExt;
use meridian_config::edge::resilience::FirstByte;
use meridian_config::units::HumanDuration;
use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::raw;
use meridian_tests::variant::{has_http2_origins, keep_origins_direct, keep_origins_on_http1};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, scaled};

#[tokio::test]
async fn a_304_freshens_a_stale_response() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        if seen.header("if-none-match") == Some("\"v1\"") {
            status(304).header("cache-control", "max-age=60").header("x-round", "2")
        } else {
            ok("body")
                .header("cache-control", "max-age=0")
                .header("etag", "\"v1\"")
                .header("x-round", "1")
        }
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    assert_eq!(edge.get("/a").await.header("x-round"), Some("1"));
    let began = Instant::now();
    let second = edge.get("/a").await;
    assert_eq!(second.text(), "body");
    assert_eq!(second.header("x-round"), Some("2"), "a 304 updates stored fields (§3.2)");
    let (outcome, ttl) = second.cache_status().split_once("; ttl=").unwrap();
    assert_eq!(outcome, "fra-1; fwd=stale; fwd-status=304; stored");
    // The duration of the fetch counts as age.
    let min_ttl = 60 - began.elapsed().as_secs();
    assert!((min_ttl..=60).contains(&ttl.parse().unwrap()), "{second:?}");
    let third = edge.get("/a").await;
    assert!(third.cache_status().starts_with("fra-1; hit"), "{}", third.cache_status());
    assert_eq!(origin.count("/a"), 2);
}

#[tokio::test]
async fn a_304_for_another_representation_is_ignored() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        if seen.header("if-none-match").is_some() {
            status(304).header("etag", "\"other\"").header("cache-control", "max-age=60")
        } else {
            ok("body").header("cache-control", "max-age=0").header("etag", "\"v1\"")
        }
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    edge.get("/a").await;
    let second = edge.get("/a").await;
    assert_eq!((second.status.as_u16(), second.text()), (200, "body"));
    assert_eq!(origin.count("/a"), 3, "asked again without conditions");
}

#[tokio::test]
async fn stale_while_revalidate_answers_at_once() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    let fields = "max-age=0, stale-while-revalidate=60";
    origin.script("/a", ok("old").header("cache-control", fields).header("etag", "\"1\""));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    edge.get("/a").await;
    origin.script("/a", ok("new").header("cache-control", "max-age=60").wait_for(&gate));
    for _ in 0..3 {
        let stale = edge.get("/a").await;
        assert_eq!(stale.text(), "old");
        assert!(stale.cache_status().starts_with("fra-1; hit; ttl="), "{}", stale.cache_status());
    }
    gate.open();
    eventually("the refreshed response", WAIT_TIMEOUT, async || {
        (edge.get("/a").await.text() == "new").then_some(())
    })
    .await;
    assert_eq!(origin.count("/a"), 2, "one refresh for all who asked");
}

#[tokio::test]
async fn stale_responses_replace_errors() {
    keep_origins_direct();
    let origin = ScriptedOrigin::start().await;
    let edge =
        EdgeProcess::start(&origin, crate::access::fixtures::site("failure_ttl = '0s'")).await;
    let keep =
        ok("kept").header("cache-control", "max-age=1").header("age", "9").header("etag", "\"1\"");
    let strict = "max-age=0, must-revalidate";
    origin.script("/a", keep.clone());
    origin.script("/strict", ok("kept").header("cache-control", strict).header("etag", "\"1\""));
    edge.get("/a").await;
    edge.get("/strict").await;

    origin.script("/a", status(503));
    origin.script("/strict", status(503));
    let stale = edge.get("/a").await;
    assert_eq!((stale.status.as_u16(), stale.text()), (200, "kept"));
    let reported = stale.cache_status();
    assert!(reported.starts_with("fra-1; fwd=stale; fwd-status=503; ttl=-"), "{reported}");
    assert_eq!(edge.get("/strict").await.status, 503, "must-revalidate forbids it");

    drop(origin);
    eventually("the origin is gone", WAIT_TIMEOUT, async || {
        let reply = edge.get("/strict").await;
        (reply.status == 502 && reply.problem_code() == "upstream_connection_refused").then_some(())
    })
    .await;
    let stale = edge.get("/a").await;
    assert_eq!((stale.status.as_u16(), stale.text()), (200, "kept"));
    let reported = stale.cache_status();
    assert!(
        reported.contains("fwd=stale") && reported.contains("detail=connection_refused"),
        "{reported}"
    );
}

#[tokio::test]
async fn hanging_origins_cost_at_most_the_deadline() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    origin.script("/a", ok("late").wait_for(&gate));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.origin[0].first_byte_timeout = Some(FirstByte::Fixed(HumanDuration::millis(200)));
    })
    .await;
    let reply = tokio::time::timeout(scaled(WAIT_TIMEOUT), edge.get("/a")).await.unwrap();
    assert_eq!(reply.status, 504);
    assert_eq!(reply.problem_code(), "upstream_http_response_timeout");
    assert_eq!(
        reply.header("proxy-status"),
        Some(
            "fra-1; error=http_response_timeout; next-hop=origin-1; details=\"no response within 200ms\""
        )
    );
}

#[tokio::test]
async fn cut_bodies_are_visible_and_not_stored() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for (path, length) in [("/chunked", None), ("/sized", Some("100"))] {
        for round in 1..=2 {
            let gate = Gate::closed();
            let cut = ok("half").header("cache-control", "max-age=60");
            let cut = length.iter().fold(cut, |cut, n| cut.header("content-length", n));
            origin.script(path, cut.then_wait_for(&gate, "more").then_abort());
            let mut client = Client::http1(edge.url()).await.unwrap();
            let body = client.send_streaming(get(path)).await.unwrap().into_body();
            gate.open();
            assert!(body.collect().await.is_err(), "{path}: the client can tell");
            assert_eq!(origin.count(path), round, "{path} is fetched again");
        }
    }
}

#[tokio::test]
async fn freshening_keeps_governing_fields_without_duplicates() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        let answer = if seen.header("if-none-match").is_some() {
            status(304) // RFC 9110 §15.4.5 does not require Surrogate-Control here
        } else {
            ok("body").header("surrogate-control", "max-age=60").header("surrogate-key", "k")
        };
        // Stale on arrival by the governing field.
        answer.header("cache-control", "no-store").header("etag", "\"1\"").header("age", "60")
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    edge.get("/a").await;
    for round in 2..=4 {
        let reply = edge.get("/a").await;
        let reported = reply.cache_status();
        assert!(
            reported.starts_with("fra-1; fwd=stale; fwd-status=304; stored"),
            "{round}: {reported}"
        );
        assert_eq!(reply.headers.get_all("via").iter().count(), 1, "round {round}: {reply:?}");
        assert_eq!(origin.count("/a"), round);
    }
    let explained = format!("{}/v1/explain?url=/a", edge.admin());
    let explained = Client::get(&explained).await.json();
    assert_eq!(explained["stored"][0]["lifetime_seconds"], 60, "{explained}");
    assert_eq!(explained["stored"][0]["tags"][0], "k", "{explained}");
}

#[tokio::test]
async fn an_origin_that_closes_a_kept_connection_under_a_request_fails_no_request() {
    let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
    let (address, _serving) = raw::closing_origin(answer).await;
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.peers.insert("origin-1".parse().unwrap(), address.to_string().parse().unwrap());
        edge.origin[0].retry.idempotency_keys = true;
    })
    .await;
    assert_eq!(edge.get("/1").await.text(), "ok");
    assert_eq!(edge.get("/2").await.text(), "ok", "asked again over a new connection");
    let url = format!("{}/3", edge.url());
    let key: &[_] = &[("idempotency-key", "\"k\"")];
    // `reuse` has the requests that cannot be sent twice.
    let rows =
        [(Method::DELETE, false, 0), (Method::PUT, false, 64 << 10), (Method::POST, true, 5)];
    for (method, is_keyed, length) in rows {
        let fields = if is_keyed { key } else { &[] };
        let body = vec![b'x'; length].into();
        let reply = Client::request(method.clone(), &url, fields, body).await;
        assert_eq!(reply.status, 200, "{method} {fields:?} {length}");
    }
    let attempts = ["edge_upstream_asked", "edge_upstream_retries", "edge_upstream_replays"];
    let mut sum = 0.0;
    for name in attempts {
        let count = edge.metric(&format!("{name}_total")).await;
        // The relay for HTTP/2 keeps no connection to the origin, so none is closed under a request.
        let may_be_none = name != "edge_upstream_replays" || has_http2_origins();
        assert!(count > 0.0 || may_be_none, "{name}");
        sum += count;
    }
    let counted = edge.metric("edge_upstream_requests_total").await;
    assert_eq!(counted, sum, "replays are attempts, as the amplification has it");
}

#[tokio::test]
async fn closes_idle_connections_before_the_origin_does() {
    keep_origins_on_http1();
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let idle = "edge_upstream_idle_connections";
    origin.script("/once", ok("a").header("keep-alive", "timeout=1"));
    edge.get("/once").await;
    assert_eq!(edge.metric(idle).await, 0.0, "a second is no time to rely on");
    origin.script("/twice", ok("a").header("keep-alive", "timeout=3"));
    edge.get("/twice").await;
    assert_eq!(edge.metric(idle).await, 1.0);
    eventually("the idle connection is closed", WAIT_TIMEOUT, async || {
        (edge.metric(idle).await == 0.0).then_some(())
    })
    .await;
}
