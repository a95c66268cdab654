//! Limits of clients: heads, connections, time; and graceful shutdown.

use std::num::NonZeroU16;
use std::time::Duration;

use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::process::Signal;
use meridian_tests::raw;
use meridian_tests::variant::keep_clients_on_http;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, scaled, timer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[tokio::test]
async fn refuses_large_heads_and_continues() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let many: String = (0..200).map(|n| format!("X-{n}: y\r\n")).collect();
    let rows =
        [("one large field", format!("X: {}\r\n", "y".repeat(1 << 20))), ("too many fields", many)];
    for (what, fields) in rows {
        let request = format!("GET /a HTTP/1.1\r\nHost: h\r\n{fields}\r\n");
        let text = raw::exchange(edge.url(), request.as_bytes(), raw::is_complete_response).await;
        assert_eq!(raw::status(&text), 431, "{what}: {text}");
        assert_eq!(edge.get("/a").await.status, 200);
    }
    assert_eq!(origin.count("/a"), 2);
}

#[tokio::test]
async fn accepts_many_fields_from_an_origin() {
    let origin = ScriptedOrigin::start().await;
    let many = (0..200).fold(ok("a"), |answer, n| answer.header(&format!("x-{n}"), "y"));
    origin.script("/a", many);
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let request = b"GET /a HTTP/1.1\r\nHost: h\r\n\r\n"; // typical clients accept no more than 100
    let text = raw::exchange(edge.url(), request, raw::is_complete_response).await;
    assert_eq!(raw::status(&text), 200, "{text}");
    assert!(text.contains("x-199: y"), "{text}");
}

#[tokio::test]
async fn large_response_heads_cause_a_clear_error() {
    let origin = ScriptedOrigin::start().await;
    let many = (0..257).fold(ok("a"), |answer, n| answer.header(&format!("x-{n}"), "y"));
    let large = ok("a").header("x", &"y".repeat(64 << 10));
    let reported = "fra-1; error=http_response_header_section_size; next-hop=origin-1; \
                details=\"over origin.max_headers (256) or max_header_size (65536)\"";
    let edge = EdgeProcess::start(&origin, |edge| edge.site[0].resilience = Some(false)).await;
    for (path, answer) in [("/many", many), ("/large", large)] {
        origin.script(path, answer);
        for fields in [&[][..], &[("range", "bytes=0-0")], &[("authorization", "x")]] {
            let reply = Client::get_with(&format!("{}{path}", edge.url()), fields).await;
            assert_eq!(reply.status, 502, "{path} {fields:?}");
            assert_eq!(reply.header("proxy-status"), Some(reported), "{path} {fields:?}");
            assert_eq!(reply.problem_code(), "upstream_http_response_header_section_size");
        }
    }
}

#[tokio::test]
async fn the_size_of_response_heads_is_configurable() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a").header("x", &"y".repeat(9 << 10)));
    for (size, status) in [(ByteSize::kib(8), 502), (ByteSize::kib(16), 200)] {
        let edge = EdgeProcess::start(&origin, |edge| edge.origin[0].max_header_size = size).await;
        assert_eq!(edge.get("/a").await.status, status, "{size}");
    }
}

#[tokio::test]
async fn too_many_ranges_get_the_complete_response() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("abcdefgh").header("cache-control", "max-age=60"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.max_ranges = NonZeroU16::new(2).unwrap();
    })
    .await;
    edge.get("/a").await;
    for (ranges, status) in [("0-0,7-7", 206), ("0-0,4-4,7-7", 200)] {
        let fields = [("range", &*format!("bytes={ranges}"))];
        let reply = Client::get_with(&format!("{}/a", edge.url()), &fields).await;
        assert_eq!(reply.status, status, "{ranges}");
    }
    assert_eq!(origin.count("/a"), 1);
}

#[tokio::test]
async fn malformed_heads_never_reach_an_origin() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let rows: [&[u8]; 8] = [
        b"\x00\x01\x02\x03\r\n\r\n",
        b"GET /a\r\n\r\n",
        b"GET /a HTTP/9.9\r\nHost: h\r\n\r\n",
        b"GET /a HTTP/1.1\r\nHost: h\r\nX Y: z\r\n\r\n",
        b"GET /a HTTP/1.1\r\nHost: h\r\nX: a\x00b\r\n\r\n",
        b"GET /a HTTP/1.1\r\nHost: h\r\nContent-Length: -1\r\n\r\n",
        b"GET /a HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nxx",
        b"GET /a HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: gzip\r\n\r\n",
    ];
    for request in rows {
        let text = raw::exchange(edge.url(), request, raw::is_complete_response).await;
        let shown = String::from_utf8_lossy(request);
        assert!(text.is_empty() || raw::status(&text) == 400, "{shown:?}: {text}");
        assert_eq!(edge.get("/b").await.status, 404, "the edge goes on after {shown:?}");
    }
    assert_eq!(origin.count("/a"), 0);
}

#[tokio::test]
async fn cuts_clients_with_slow_heads() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.header_timeout = timer(300);
        edge.accept.idle_timeout = HumanDuration::secs(60);
    })
    .await;
    let mut slow = Vec::new();
    for start in ["P", "PRI * HTTP/2.0\r\n", "GET /a HTTP/1.1\r\nHost: "] {
        let mut stream = TcpStream::connect(edge.address()).await.unwrap();
        stream.write_all(start.as_bytes()).await.unwrap();
        slow.push(stream);
    }
    let mut idle = TcpStream::connect(edge.address()).await.unwrap();
    for mut stream in slow {
        let mut rest = Vec::new();
        let ended = tokio::time::timeout(scaled(WAIT_TIMEOUT), stream.read_to_end(&mut rest)).await;
        assert!(ended.is_ok(), "the edge ends it");
    }
    idle.write_all(b"GET /a HTTP/1.1\r\nHost: h\r\n\r\n").await.unwrap();
    let mut first = [0; 12];
    idle.read_exact(&mut first).await.unwrap();
    assert_eq!(&first, b"HTTP/1.1 200", "who said nothing yet was not cut");
    assert_eq!(edge.metric("edge_connections_overdue_total").await, 3.0);
}

#[tokio::test]
async fn connections_beyond_the_limit_wait() {
    keep_clients_on_http(); // a handshake would wait too
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.max_connections = Some(2.try_into().unwrap());
    })
    .await;
    let mut first = Client::http1(edge.url()).await.unwrap();
    let mut second = Client::http1(edge.url()).await.unwrap();
    first.get_path("/a").await;
    second.get_path("/a").await;
    let mut third = Client::http1(edge.url()).await.unwrap();
    {
        let waiting = third.send(get("/a"));
        tokio::pin!(waiting);
        let early = tokio::time::timeout(Duration::from_millis(200), &mut waiting).await;
        assert!(early.is_err(), "there is no place for a third");
        drop(first);
        assert_eq!(waiting.await.unwrap().status, 200);
    }
    assert_eq!(second.get_path("/a").await.status, 200);
}

#[tokio::test]
async fn requests_beyond_the_origins_queue_are_rejected() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    for path in ["/1", "/2", "/3"] {
        origin.script(path, ok("a").wait_for(&gate));
    }
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.origin[0].max_requests = Some(1.try_into().unwrap());
        edge.origin[0].max_queue = Some(1.try_into().unwrap());
        edge.origin[0].queue_timeout = HumanDuration::secs(60);
    })
    .await;
    let mut tasks = tokio::task::JoinSet::new();
    for (path, in_flight, queued) in [("/1", 1.0, 0.0), ("/2", 1.0, 1.0)] {
        let url = format!("{}{path}", edge.url());
        tasks.spawn(async move { Client::get(&url).await });
        eventually("it is taken in", WAIT_TIMEOUT, async || {
            let taken = edge.metric("edge_upstream_in_flight").await == in_flight
                && edge.metric("edge_upstream_queue").await == queued;
            taken.then_some(())
        })
        .await;
    }
    let shed = edge.get("/3").await;
    assert_eq!(shed.status, 503);
    assert_eq!(shed.problem_code(), "upstream_connection_limit_reached");
    assert_eq!(shed.header("retry-after"), Some("1"));
    gate.open();
    assert!(tasks.join_all().await.iter().all(|reply| reply.status == 200));
}

#[tokio::test]
async fn shutdown_finishes_running_requests() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    origin.script("/a", ok("whole").wait_for(&gate));
    let mut edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.drain_timeout = HumanDuration::secs(60);
    })
    .await;
    let url = format!("{}/a", edge.url());
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(async move { Client::get(&url).await });
    eventually("it is under way", WAIT_TIMEOUT, async || (origin.count("/a") == 1).then_some(()))
        .await;
    edge.process().signal(Signal::TERM);
    eventually("no new connections", WAIT_TIMEOUT, async || {
        TcpStream::connect(edge.address()).await.is_err().then_some(())
    })
    .await;
    gate.open();
    assert_eq!(tasks.join_all().await[0].text(), "whole");
    let ended = edge.process().wait().await;
    assert_eq!(ended.status.code(), Some(0), "{}", ended.stderr);
}

#[tokio::test]
async fn silent_connections_do_not_delay_shutdown() {
    let origin = ScriptedOrigin::start().await;
    // The edge waits for the PROXY header of a trusted proxy in another place.
    for trusted in [vec![], vec!["127.0.0.0/8".parse().unwrap()]] {
        let mut edge = EdgeProcess::start(&origin, |edge| {
            edge.accept.drain_timeout = HumanDuration::secs(3_600);
            edge.accept.trusted_proxies = trusted.into();
        })
        .await;
        let silent = TcpStream::connect(edge.address()).await.unwrap();
        eventually("it is accepted", WAIT_TIMEOUT, async || {
            (edge.metric("edge_connections").await == 1.0).then_some(())
        })
        .await;
        edge.process().signal(Signal::TERM);
        assert_eq!(edge.process().wait().await.status.code(), Some(0));
        drop(silent);
    }
}

#[tokio::test]
async fn fetches_finish_for_readers_on_another_core() {
    // The kernel assigns connections to cores, so several rounds cover both cases.
    for round in 1..=6 {
        let origin = ScriptedOrigin::start().await;
        let gate = Gate::closed();
        let answer = ok("first, ").header("cache-control", "max-age=60");
        origin.script("/a", answer.then_wait_for(&gate, "last"));
        let mut edge = EdgeProcess::start(&origin, |edge| {
            edge.cores = Some(2.try_into().unwrap());
            edge.accept.drain_timeout = HumanDuration::secs(60);
        })
        .await;
        let url = format!("{}/a", edge.url());
        let in_flight = async |count: f64| {
            eventually("so many are in flight", WAIT_TIMEOUT, async || {
                (edge.metric("edge_requests_in_flight").await == count).then_some(())
            })
            .await;
        };
        let mut leader = Client::http1(&url).await.unwrap();
        let body = leader.send_streaming(get("/a")).await.unwrap();
        let mut follower = tokio::task::JoinSet::new();
        follower.spawn(async move { Client::get(&url).await });
        in_flight(2.0).await;
        drop((body, leader));
        in_flight(1.0).await;
        edge.process().signal(Signal::TERM);
        eventually("no new connections", WAIT_TIMEOUT, async || {
            TcpStream::connect(edge.address()).await.is_err().then_some(())
        })
        .await;
        gate.open();
        assert_eq!(follower.join_all().await[0].text(), "first, last", "round {round}");
        assert_eq!(edge.process().wait().await.status.code(), Some(0));
        assert_eq!(origin.count("/a"), 1);
    }
}
