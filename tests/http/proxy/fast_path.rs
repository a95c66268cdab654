//! The fast path for stored responses gives the same answers as the HTTP library, in the right
//! order.

use std::time::Duration;

use meridian_config::edge::resilience::FirstByte;
use meridian_config::units::HumanDuration;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::process::Signal;
use meridian_tests::raw_client::{RawClient, RawEvent, RawResponse};
use meridian_tests::raw_origin::{RawOrigin, send_and_close};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause};

const LARGE: usize = 12 << 20;

async fn origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    let stored = |body: &str| ok(body.to_owned()).header("Cache-Control", "max-age=3600");
    let text = "text to be coded ".repeat(200);
    origin.script("/a", stored("a"));
    origin.script("/b", stored("b"));
    origin.script("/empty", stored(""));
    origin.script("/large", stored(&"l".repeat(LARGE)));
    origin.script("/tag", stored("tag").header("ETag", "\"t\"").header("Set-Cookie", "a=b"));
    origin.script("/vary", stored("vary").header("Vary", "Accept"));
    origin.script("/text", stored(&text).header("Content-Type", "text/plain"));
    origin.script("/told", stored("told").header("Cache-Status", "other; hit").header("X", "y"));
    origin.script("/stale", ok("stale").header("Cache-Control", "max-age=0"));
    origin.script("/gone", status(404).header("Cache-Control", "max-age=3600").body("gone"));
    origin
}

async fn get(client: &mut RawClient, path: &str, fields: &str) -> RawResponse {
    client.send(format!("GET {path} HTTP/1.1\r\nHost: h\r\n{fields}\r\n").as_bytes()).await;
    answer(client).await
}

async fn answer(client: &mut RawClient) -> RawResponse {
    match client.next_event().await {
        RawEvent::Response(answer) => answer,
        RawEvent::End(rest) => panic!("the connection ended: {}", String::from_utf8_lossy(&rest)),
    }
}

/// Sorted header lines, and the body.
fn said(answer: &RawResponse) -> (Vec<&str>, &[u8]) {
    let mut lines: Vec<&str> = answer.head.lines().collect();
    lines.sort_unstable();
    (lines, &answer.body)
}

#[tokio::test]
async fn fast_answers_equal_those_of_the_library() {
    let origin = origin().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let mut client = RawClient::connect(edge.url()).await;
    let requests = [
        "",
        "Connection: keep-alive\r\n",
        "Accept-Encoding: gzip\r\nCookie: a=b\r\n",
        "Accept-Encoding: identity;q=0\r\n",
        "Accept: text/html\r\n",
        "If-None-Match: \"t\"\r\n",
        "Range: bytes=0-0\r\n",
        "Cache-Control: only-if-cached\r\n",
        "Content-Length: 0\r\n",
        "Host: other\r\n",
    ];
    for path in ["/a", "/empty", "/tag", "/vary", "/text", "/told", "/stale", "/gone", "/a?b"] {
        for fields in requests {
            // Meanwhile a coding may be finished, or a second may pass.
            let mut same = false;
            for _ in 0..20 {
                let plain = get(&mut client, path, fields).await;
                if plain.header("connection") == Some("close") {
                    client = RawClient::connect(edge.url()).await;
                    get(&mut client, "/b", "").await;
                }
                let more = format!("Connection: x-nothing\r\n{fields}");
                let other = get(&mut client, path, &more).await;
                if other.header("connection") == Some("close") {
                    client = RawClient::connect(edge.url()).await;
                    get(&mut client, "/b", "").await;
                }
                same = said(&plain) == said(&other);
                if same {
                    break;
                }
            }
            assert!(same, "{path} {fields:?}");
        }
    }
}

#[tokio::test]
async fn forwarded_answers_are_equal_with_and_without_the_library() {
    let heads = [
        "200 OK\r\nContent-Length: 4\r\n",
        "200 Sure\r\nContent-Length: 4\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT\r\n",
        "200 OK\r\n",
        "200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: X\r\n",
        "204 No Content\r\n",
        "304 Not Modified\r\nContent-Length: 4\r\n",
        "302 Found\r\nLocation: /\r\nContent-Length: 0\r\n",
        "404 Not Found\r\nContent-Length: 4\r\nConnection: X\r\nX: y\r\n",
        "503 Service Unavailable\r\nContent-Length: 4\r\n",
        "200 OK\r\nContent-Length: 5\r\n", // it is cut off
        "200 OK\r\nContent-Length: x\r\n",
        "101 Switching Protocols\r\nUpgrade: x\r\n",
    ];
    let origin = RawOrigin::start(move |request| {
        let mut named = request.target().trim_start_matches('/').splitn(3, '/');
        let head = heads[named.next().unwrap().parse::<usize>().unwrap()];
        let lifetime = if named.next() == Some("stored") { "max-age=60" } else { "no-store" };
        let body = match head {
            head if head.contains("chunked") => "4\r\nbody\r\n0\r\nX: y\r\n\r\n",
            head if head.starts_with("204")
                || head.starts_with("304")
                || head.contains("Length: 0") =>
            {
                ""
            }
            _ => "body",
        };
        send_and_close(format!("HTTP/1.1 {head}Cache-Control: {lifetime}\r\n\r\n{body}"))
    })
    .await;
    let edge = EdgeProcess::in_front_of(&origin.address(), |edge| {
        edge.origin[0].breaker.enabled = Some(false);
    })
    .await;
    for (number, head) in heads.into_iter().enumerate() {
        for lifetime in ["stored", "not"] {
            let mut answers = Vec::new();
            for (way, field) in ["", "Connection: x-nothing\r\n"].into_iter().enumerate() {
                let mut client = RawClient::connect(edge.url()).await;
                let request =
                    format!("GET /{number}/{lifetime}/{way} HTTP/1.1\r\nHost: h\r\n{field}\r\n");
                client.send(request.as_bytes()).await;
                let text = match client.next_event().await {
                    RawEvent::Response(answer) => format!("{}{}", answer.head, answer.text()),
                    RawEvent::End(bytes) => String::from_utf8(bytes).unwrap() + "(end)",
                };
                let lines = text.lines().filter(|line| !line.starts_with("date: "));
                let mut lines: Vec<_> = lines.map(str::to_owned).collect();
                lines.sort_unstable();
                answers.push(lines);
            }
            assert_eq!(answers[0], answers[1], "{lifetime}: {head}");
        }
    }
}

#[tokio::test]
async fn notices_clients_that_leave_before_their_answer() {
    let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
    origin.script("/slow", ok("slow").wait_for(&gate));
    let edge = EdgeProcess::start(&origin, |edge| {
        // Longer than the test, so that this timeout does not end the connection.
        edge.origin[0].first_byte_timeout = Some(FirstByte::Fixed(HumanDuration::secs(300)));
        edge.origin[0].total_timeout = Some(HumanDuration::secs(300));
    })
    .await;
    for field in ["", "Connection: x-nothing\r\n"] {
        let mut client = RawClient::connect(edge.url()).await;
        let head = format!("GET /slow HTTP/1.1\r\nHost: h\r\n{field}\r\n");
        client.send(head.as_bytes()).await;
        eventually("it is served", WAIT_TIMEOUT, async || is(&edge, 1.0).await).await;
        drop(client);
        eventually("it is gone", WAIT_TIMEOUT, async || is(&edge, 0.0).await).await;
    }
}

#[tokio::test]
async fn answers_clients_that_close_their_side() {
    let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
    origin.script("/a", ok("late").wait_for(&gate));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    // hyper is needed for the second and the last.
    let requests = [
        "GET /a HTTP/1.1\r\nHost: h\r\n\r\n",
        "GET /a HTTP/1.1\r\nHost: h\r\nConnection: x-nothing\r\n\r\n",
        "POST /a HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\nhi",
        "PUT /a HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\nhi",
    ];
    let mut clients = Vec::new();
    for request in requests {
        let mut client = RawClient::connect(edge.url()).await;
        client.send(request.as_bytes()).await;
        client.finish().await;
        clients.push(client);
    }
    eventually("they are served", WAIT_TIMEOUT, async || {
        (edge.metric("edge_requests_in_flight").await == 4.0).then_some(())
    })
    .await;
    pause(Duration::from_secs(1)).await; // several checks of the edge
    gate.open();
    for (mut client, request) in clients.into_iter().zip(requests) {
        let RawEvent::Response(answer) = client.next_event().await else {
            panic!("{request}: no answer")
        };
        assert_eq!((answer.status, answer.text().as_str()), (200, "late"), "{request}");
        assert!(answer.head.starts_with("HTTP/1.1 200 OK\r\n"), "{request}: {}", answer.head);
        assert_eq!(client.next_event().await, RawEvent::End(Vec::new()), "{request}");
    }
}

#[tokio::test]
async fn the_last_answer_announces_the_close() {
    let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
    // On a single core, all connections are informed before any continues.
    let mut edge = EdgeProcess::start(&origin, |edge| {
        edge.cores = Some(1.try_into().unwrap());
        edge.accept.drain_timeout = HumanDuration::secs(60);
    })
    .await;
    let mut clients = Vec::new();
    for (path, lifetime) in [("/stored", "max-age=60"), ("/not", "no-store")] {
        for field in ["", "Connection: x-nothing\r\n"] {
            let path = format!("{path}/{}", clients.len());
            origin.script(&path, ok("body").header("cache-control", lifetime).wait_for(&gate));
            let mut client = RawClient::connect(edge.url()).await;
            client.send(format!("GET {path} HTTP/1.1\r\nHost: h\r\n{field}\r\n").as_bytes()).await;
            eventually("it is asked for", WAIT_TIMEOUT, async || {
                (origin.count(&path) == 1).then_some(())
            })
            .await;
            clients.push(client);
        }
    }
    let mut idle = RawClient::connect(edge.url()).await;
    assert_eq!(get(&mut idle, "/none", "").await.status, 404);
    edge.process().signal(Signal::TERM);
    assert_eq!(idle.next_event().await, RawEvent::End(Vec::new()));
    gate.open();
    for mut client in clients {
        let answer = answer(&mut client).await;
        assert_eq!((answer.text().as_str(), answer.header("connection")), ("body", Some("close")));
        assert_eq!(client.next_event().await, RawEvent::End(Vec::new()));
    }
}

async fn is(edge: &EdgeProcess, connections: f64) -> Option<()> {
    (edge.metric("edge_connections").await == connections).then_some(())
}

#[tokio::test]
async fn heads_in_two_parts_are_one_request() {
    let origin = origin().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let mut client = RawClient::connect(edge.url()).await;
    for path in ["/a", "/b", "/a", "/b"] {
        assert_eq!(get(&mut client, path, "").await.text(), path.trim_start_matches('/'));
    }
    client.send(b"GET /a HTTP/1.1\r\nX: ").await;
    assert_eq!(client.read_until_idle().await, []);
    client.send(b"GET /b HTTP/1.1\r\nHost: h\r\n\r\n").await;
    assert_eq!(answer(&mut client).await.text(), "a", "the second part is a value of the first");
    client.send(b"GET /b HTTP/1.1\r\nHost: h\nX: y\r\n\r\n").await;
    assert_eq!(answer(&mut client).await.status, 400, "a bare LF");
    assert_eq!(client.next_event().await, RawEvent::End(Vec::new()));
}

#[tokio::test]
async fn answers_keep_the_order_of_requests() {
    let (origin, gate) = (origin().await, Gate::closed());
    origin.script("/slow", ok("slow").wait_for(&gate));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let mut client = RawClient::connect(edge.url()).await;
    for path in ["/a", "/large", "/a"] {
        get(&mut client, path, "").await;
    }
    client.send(b"GET /slow HTTP/1.1\r\nHost: h\r\n\r\n").await;
    assert_eq!(client.read_until_idle().await, []);
    client.send(b"GET /a HTTP/1.1\r\nHost: h\r\n\r\n").await;
    assert_eq!(client.read_until_idle().await, [], "it has to wait for the one before");
    gate.open();
    assert_eq!(answer(&mut client).await.text(), "slow");
    assert_eq!(answer(&mut client).await.text(), "a");
    // Larger than the socket's buffer, and unread when the next request arrives.
    for path in ["/large", "/a", "/large", "/b"] {
        client.send(format!("GET {path} HTTP/1.1\r\nHost: h\r\n\r\n").as_bytes()).await;
        client.wait_for_head().await;
    }
    let mut lengths = Vec::new();
    for _ in 0..4 {
        lengths.push(answer(&mut client).await.body.len());
    }
    assert_eq!(lengths, [LARGE, 1, LARGE, 1]);
}
