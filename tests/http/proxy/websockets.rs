//! Protocol upgrades (RFC 9110 §7.8, RFC 6455), where a site allows them.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use meridian_config::edge::Edge;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::ScriptedOrigin;
use meridian_tests::process::{Signal, raise_open_files};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, scaled, timer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::proxy::limit_messages::{list_reached_limits, wait_for_key};
use crate::reports::access_log;
use crate::rules::rules;

const ASK: &str = "GET /chat HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: WebSocket\r\n\
                   Sec-WebSocket-Key: abc\r\n\r\n";

/// An origin that answers each request with `answer`, reports its head, and then returns all bytes
/// with a prefix.
async fn echoing(answer: &'static str) -> (SocketAddr, mpsc::Receiver<String>, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (heads, received) = mpsc::channel(16);
    let mut serving = JoinSet::new();
    serving.spawn(async move {
        let mut open = JoinSet::new();
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let heads = heads.clone();
            open.spawn(async move {
                let mut head = Vec::new();
                while !String::from_utf8_lossy(&head).contains("\r\n\r\n")
                    && stream.read_buf(&mut head).await.unwrap() > 0
                {}
                heads.send(String::from_utf8(head).unwrap()).await.unwrap();
                stream.write_all(answer.as_bytes()).await.unwrap();
                let mut part = [0; 1024];
                while let Ok(n @ 1..) = stream.read(&mut part).await {
                    let echo = [b">", part.get(..n).unwrap()].concat();
                    if stream.write_all(&echo).await.is_err() {
                        break;
                    }
                }
            });
        }
    });
    (address, received, serving)
}

const SWITCHED: &str = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\n\
                        Upgrade: websocket\r\nSec-WebSocket-Accept: xyz\r\n\r\n";

async fn edge(origin: SocketAddr, change: impl FnOnce(&mut Edge)) -> EdgeProcess {
    let unused = ScriptedOrigin::start().await;
    EdgeProcess::start(&unused, |edge| {
        edge.peers.insert("origin-1".parse().unwrap(), origin.to_string().parse().unwrap());
        change(edge);
    })
    .await
}

/// Reads until the bytes end with `end`.
async fn read_to(stream: &mut TcpStream, end: &str) -> String {
    let mut read = Vec::new();
    let reading = async {
        while !read.ends_with(end.as_bytes()) {
            let n = stream.read_buf(&mut read).await.unwrap();
            assert!(n > 0, "it ended before {end:?}: {}", String::from_utf8_lossy(&read));
        }
    };
    timeout(scaled(WAIT_TIMEOUT), reading).await.expect("it comes in time");
    String::from_utf8(read).unwrap()
}

async fn open(edge: &EdgeProcess) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(edge.address()).await.unwrap();
    stream.write_all(ASK.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    let reading = async {
        // A refusal has a body after its head.
        while !String::from_utf8_lossy(&head).contains("\r\n\r\n") {
            assert!(stream.read_buf(&mut head).await.unwrap() > 0, "it ended before its head");
        }
    };
    timeout(scaled(WAIT_TIMEOUT), reading).await.expect("it comes in time");
    (stream, String::from_utf8(head).unwrap())
}

async fn ends(stream: &mut TcpStream) {
    let mut rest = Vec::new();
    let ended = timeout(scaled(WAIT_TIMEOUT), stream.read_to_end(&mut rest)).await;
    assert!(ended.is_ok(), "the tunnel ends");
}

#[tokio::test]
async fn allowed_protocols_pass_in_both_directions() {
    let (origin, mut received, _serving) = echoing(SWITCHED).await;
    let edge = edge(origin, |edge| edge.accept.idle_timeout = timer(500)).await;
    let (mut stream, head) = open(&edge).await;
    assert!(head.starts_with("HTTP/1.1 101 Switching Protocols\r\n"), "{head}");
    for line in ["connection: upgrade", "upgrade: websocket", "sec-websocket-accept: xyz"] {
        assert!(head.contains(&format!("\r\n{line}\r\n")), "{line}: {head}");
    }
    let reported = received.recv().await.unwrap();
    for line in ["connection: upgrade", "upgrade: websocket", "sec-websocket-key: abc"] {
        assert!(reported.contains(&format!("\r\n{line}\r\n")), "{line}: {reported}");
    }
    for message in ["one", "two\r\n\r\n", "GET /other HTTP/1.1\r\nHost: h\r\n\r\n"] {
        stream.write_all(message.as_bytes()).await.unwrap();
        assert_eq!(read_to(&mut stream, message).await, format!(">{message}"));
    }
    assert_eq!(edge.metric("edge_tunnels").await, 1.0);
    // The timeout for connections without a request does not apply.
    timeout(scaled(Duration::from_millis(1500)), stream.read_u8()).await.unwrap_err();
    stream.write_all(b"three").await.unwrap();
    assert_eq!(read_to(&mut stream, "three").await, ">three");
    stream.shutdown().await.unwrap();
    ends(&mut stream).await;
    eventually("its place is free", WAIT_TIMEOUT, async || {
        (edge.metric("edge_tunnels").await == 0.0).then_some(())
    })
    .await;
    let said = "one".len() + "two\r\n\r\n".len() + "three".len();
    let said = said + "GET /other HTTP/1.1\r\nHost: h\r\n\r\n".len();
    assert_eq!(edge.metric("edge_tunnel_bytes_total").await, (2 * said + 4) as f64);
    assert_eq!(edge.metric("edge_upstream_in_flight").await, 0.0);
}

#[tokio::test]
async fn other_upgrades_are_ignored() {
    let answer = "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 4\r\n\r\nhttp";
    let (origin, mut received, _serving) = echoing(answer).await;
    let edge = edge(origin, |edge| edge.accept.max_tunnels = Some(1.try_into().unwrap())).await;
    let rows = [
        (ASK.replace(": WebSocket", ": h2c"), false),
        (ASK.replace("Connection: Upgrade\r\n", ""), false),
        (ASK.replace("HTTP/1.1", "HTTP/1.0"), false),
        (ASK.replace("GET", "PUT"), false),
        (ASK.replace("Sec-", "Content-Length: 1\r\nSec-").replace("\r\n\r\n", "\r\n\r\nx"), false),
        (ASK.replace(": WebSocket", ": other, websocket"), true),
        (ASK.to_owned(), true), // the origin declines with a normal answer
    ];
    for (ask, goes_on) in rows {
        let ask = ask.replace("GET /chat", &format!("GET /{}", ask.len()));
        let mut stream = TcpStream::connect(edge.address()).await.unwrap();
        stream.write_all(ask.as_bytes()).await.unwrap();
        let text = read_to(&mut stream, "http").await;
        assert!(text.contains(" 200 OK\r\n"), "{ask}: {text}");
        assert!(!text.contains("upgrade"), "{ask}: {text}");
        let reported = received.recv().await.unwrap();
        assert_eq!(reported.contains("\r\nupgrade: websocket\r\n"), goes_on, "{ask}: {reported}");
    }
}

#[tokio::test]
async fn unrequested_upgrades_are_origin_errors() {
    for answer in [
        "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: other\r\n\r\n",
        "HTTP/1.1 101 Switching Protocols\r\n\r\n",
    ] {
        let (origin, _heard, _serving) = echoing(answer).await;
        let edge = edge(origin, |_| {}).await;
        let mut stream = TcpStream::connect(edge.address()).await.unwrap();
        stream.write_all(ASK.as_bytes()).await.unwrap();
        let text = read_to(&mut stream, "}").await;
        assert!(text.starts_with("HTTP/1.1 502 "), "{text}");
        assert!(text.contains("error=http_protocol_error"), "{text}");
        assert_eq!(edge.metric("edge_tunnels").await, 0.0);
    }
}

#[tokio::test]
async fn limits_number_and_idle_time_of_tunnels() {
    let (origin, _heard, _serving) = echoing(SWITCHED).await;
    let mut edge = edge(origin, |edge| {
        edge.accept.max_tunnels = Some(1.try_into().unwrap());
        edge.accept.tunnel_idle_timeout = timer(1_000);
    })
    .await;
    let (mut first, head) = open(&edge).await;
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    let (_second, head) = open(&edge).await;
    assert!(head.starts_with("HTTP/1.1 503 "), "one past the limit: {head}");
    ends(&mut first).await;
    let third = eventually("there is a place again", WAIT_TIMEOUT, async || {
        let (stream, head) = open(&edge).await;
        head.starts_with("HTTP/1.1 101 ").then_some(stream)
    })
    .await;
    drop(third);
    assert_eq!(list_reached_limits(edge.admin()).await, ["accept.max_tunnels"]);
    wait_for_key(&mut edge, "accept.max_tunnels").await;
    wait_for_key(&mut edge, "accept.tunnel_idle_timeout").await;
}

#[tokio::test]
async fn the_default_limit_of_tunnels_follows_the_memory() {
    raise_open_files();
    let (origin, mut heads, _serving) = echoing(SWITCHED).await;
    let edge = edge(origin, |edge| edge.memory.limit = Some(ByteSize::mib(512))).await;
    let mut tunnels = Vec::new();
    for _ in 0..1_100 {
        let (stream, head) = open(&edge).await;
        assert!(head.starts_with("HTTP/1.1 101 "), "{}: {head}", tunnels.len());
        heads.recv().await.unwrap();
        tunnels.push(stream);
    }
}

#[tokio::test]
async fn open_tunnels_leave_the_slots_of_the_origin_free() {
    let (origin, _heard, _serving) = echoing(SWITCHED).await;
    let edge = edge(origin, |edge| edge.origin[0].max_requests = Some(1.try_into().unwrap())).await;
    let mut tunnels = Vec::new();
    for _ in 0..3 {
        let (mut stream, head) = open(&edge).await;
        assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
        stream.write_all(b"abc").await.unwrap();
        read_to(&mut stream, ">abc").await;
        tunnels.push(stream);
    }
    assert_eq!(edge.metric("edge_tunnels").await, 3.0);
    assert_eq!(edge.metric("edge_upstream_in_flight").await, 0.0);
}

#[tokio::test]
async fn tunnels_are_requests_in_flight() {
    let (origin, _heard, _serving) = echoing(SWITCHED).await;
    let limit = rules("[[rule]]\nname = 'all'\nrate_limits = [{ in_flight = 1 }]");
    let edge = edge(origin, limit).await;
    let (first, head) = open(&edge).await;
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    let (_second, head) = open(&edge).await;
    assert!(head.starts_with("HTTP/1.1 429 "), "{head}");
    drop(first);
    eventually("the place is free again", WAIT_TIMEOUT, async || {
        open(&edge).await.1.starts_with("HTTP/1.1 101 ").then_some(())
    })
    .await;
}

#[tokio::test]
async fn draining_ends_tunnels() {
    let (origin, _heard, _serving) = echoing(SWITCHED).await;
    let mut edge = edge(origin, |edge| {
        edge.accept.drain_timeout = HumanDuration::secs(3_600);
    })
    .await;
    let (mut stream, _head) = open(&edge).await;
    edge.process().signal(Signal::TERM);
    ends(&mut stream).await;
    assert_eq!(edge.process().wait().await.status.code(), Some(0));
}

#[tokio::test]
async fn refuses_connect() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let mut stream = TcpStream::connect(edge.address()).await.unwrap();
    stream.write_all(b"CONNECT h:443 HTTP/1.1\r\nHost: h:443\r\n\r\n").await.unwrap();
    let text = read_to(&mut stream, "}").await;
    assert!(text.starts_with("HTTP/1.1 501 "), "{text}");
    let mut client = Client::http2(edge.url()).await.unwrap();
    let request = Request::builder().method(Method::CONNECT).uri("/").body(Bytes::new()).unwrap();
    let reply = client.send(request).await;
    assert!(reply.is_err() || reply.is_ok_and(|reply| reply.status == 501));
    assert_eq!(edge.get("/a").await.status, 404, "the edge goes on");
}

#[tokio::test]
async fn tunnels_are_logged_when_they_end() {
    let (origin, _received, _serving) = echoing(SWITCHED).await;
    let edge = edge(origin, access_log::in_json).await;
    let (mut stream, head) = open(&edge).await;
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    stream.write_all(b"abc").await.unwrap();
    read_to(&mut stream, ">abc").await;
    assert_eq!(edge.metric("edge_responses_total").await, 1.0, "it is answered");
    assert!(access_log::lines(&edge).is_empty(), "and goes on");
    drop(stream);
    let lines = eventually("it is logged", WAIT_TIMEOUT, async || {
        Some(access_log::lines(&edge)).filter(|lines| !lines.is_empty())
    })
    .await;
    assert_eq!(lines[0]["http.response.status_code"], 101, "{lines:?}");
    assert_eq!(lines[0]["http.response.body.size"], 4, "{lines:?}");
    assert_eq!(edge.metric("edge_sent_bytes_total").await, 4.0);
}
