//! Handshakes that are slow, many or none, and the limits of connections over TLS.

use std::io::{Read as _, Write as _};

use bytes::Bytes;
use meridian_config::tls::Tls;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::{Client, get};
use meridian_tests::cluster::address;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::process::{Signal, raise_open_files, read_proc_memory};
use meridian_tests::tls::client_config;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, scaled, timer};
use rustls::ClientConnection;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::https::clients::{LOCAL, open};

/// The first message of a client.
fn greeting() -> Vec<u8> {
    let name = ServerName::try_from("localhost").unwrap();
    let mut client = ClientConnection::new(client_config(&[]).into(), name).unwrap();
    let mut bytes = Vec::new();
    client.write_tls(&mut bytes).unwrap();
    bytes
}

/// So many records of 16 KiB, of a greeting that has 64 KiB.
fn long_greeting(records: usize) -> Vec<u8> {
    let record = [&[22, 3, 1, 0x40, 0, 1, 0, 0xff, 0xf0][..], &[0; (16 << 10) - 4]].concat();
    record.repeat(records)
}

async fn edge(origin: &ScriptedOrigin, change: impl FnOnce(&mut Tls)) -> EdgeProcess {
    EdgeProcess::with_tls(origin, &[LOCAL], |edge| change(edge.tls.as_mut().unwrap())).await
}

async fn result(edge: &EdgeProcess, result: &str, want: f64) {
    let name = format!("edge_tls_handshakes_total{{result=\"{result}\"}}");
    eventually(format!("{want} are {result}"), WAIT_TIMEOUT, async || {
        (edge.metric(&name).await == want).then_some(())
    })
    .await;
}

/// Reads until the edge closes the connection.
async fn rest(stream: &mut TcpStream) -> Vec<u8> {
    let mut rest = Vec::new();
    let ended = timeout(scaled(WAIT_TIMEOUT), stream.read_to_end(&mut rest)).await;
    drop(ended.expect("the edge closes the connection")); // a reset is an end, too
    rest
}

#[tokio::test]
async fn unfinished_handshakes_end_and_do_not_hold_up_others() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = edge(&origin, |tls| {
        tls.handshake_timeout = timer(8_000); // longer than a busy machine takes for the rest
        tls.max_handshakes = 1.try_into().unwrap();
    })
    .await;
    let greeting = greeting();
    let mut halves = Vec::new();
    for bytes in [&greeting[..], &greeting[..100], &greeting[..1], b""] {
        for _ in 0..(if bytes.len() == greeting.len() { 1 } else { 100 }) {
            let mut stream = TcpStream::connect(address(edge.https())).await.unwrap();
            stream.write_all(bytes).await.unwrap();
            halves.push(stream);
        }
    }
    let whole = Client::get(&format!("{}/a", edge.https())).await;
    assert_eq!(whole.status, 200);
    assert_eq!(edge.metric("edge_tls_handshakes_total{result=\"handshake_timeout\"}").await, 0.0);
    for mut half in halves {
        rest(&mut half).await;
    }
    result(&edge, "handshake_timeout", 301.0).await;
}

/// Clients that stop in the middle of a long greeting.
const HALVES: u32 = 1_500;
/// Those that may be connected at the same time, and what the edge may use for each.
const PLACES: u32 = 300;
const EACH: u64 = 128 << 10;

/// An edge with so many places for connections, the memory that it begins with, and clients that end when it closes
/// their connections.
async fn halves(places: u32, timeout: HumanDuration) -> (EdgeProcess, u64, JoinSet<()>) {
    raise_open_files();
    let origin = ScriptedOrigin::start().await;
    let mut edge = EdgeProcess::with_tls(&origin, &[LOCAL], |edge| {
        edge.accept.max_connections = Some(places.try_into().unwrap());
        edge.tls.as_mut().unwrap().handshake_timeout = timeout;
    })
    .await;
    let before = read_proc_memory(edge.process().pid(), "VmRSS");
    let (half, at) = (Bytes::from(long_greeting(2)), address(edge.https()).to_owned());
    let mut clients = JoinSet::new();
    for _ in 0..HALVES {
        let (half, at) = (half.clone(), at.clone());
        clients.spawn(async move {
            let mut stream = TcpStream::connect(at).await.unwrap();
            drop(stream.write_all(&half).await);
            drop(stream.read(&mut [0]).await);
        });
    }
    (edge, before, clients)
}

#[tokio::test]
async fn the_connection_limit_bounds_the_memory_of_unfinished_handshakes() {
    let bound = u64::from(PLACES) * EACH;
    let (mut edge, before, clients) = halves(PLACES, timer(1_000)).await;
    result(&edge, "handshake_timeout", f64::from(HALVES)).await;
    let most = read_proc_memory(edge.process().pid(), "VmHWM").saturating_sub(before);
    clients.join_all().await;
    assert!(most < bound, "{most} bytes for {PLACES} places");

    // The broken variant has a place for all of them.
    let (mut edge, before, _clients) = halves(2 * HALVES, HumanDuration::secs(60)).await;
    let pid = edge.process().pid();
    eventually("without that limit they take more", WAIT_TIMEOUT, async || {
        (read_proc_memory(pid, "VmRSS") > before + bound).then_some(())
    })
    .await;
}

#[tokio::test]
async fn other_protocols_get_a_clear_answer_or_none() {
    let origin = ScriptedOrigin::start().await;
    let edge = edge(&origin, |_| {}).await;
    let greeting = greeting();
    let endless = long_greeting(3);
    let rows = [
        (&b"GET / HTTP/1.1\r\nHost: h\r\n\r\n"[..], "clear_text", "use https:// instead"),
        (b"\0\x01garbage", "failed", ""),
        (&endless, "failed", ""),
        (&greeting[..9], "client_left", ""),
    ];
    for (bytes, counted, want) in rows {
        let mut stream = TcpStream::connect(address(edge.https())).await.unwrap();
        drop(stream.write_all(bytes).await); // the edge may have closed it
        drop(stream.shutdown().await);
        let answer = rest(&mut stream).await;
        let answer = String::from_utf8_lossy(&answer);
        assert!(answer.contains(want) && answer.starts_with("HTTP") != want.is_empty(), "{answer}");
        result(&edge, counted, if counted == "failed" && bytes.len() > 9 { 2.0 } else { 1.0 })
            .await;
    }
}

/// Reads what has come from the edge.
async fn receive(client: &mut ClientConnection, stream: &mut TcpStream) {
    let mut part = [0; 4096];
    let length = stream.read(&mut part).await.unwrap();
    assert!(length > 0, "the edge has closed the connection");
    let mut came = &part[..length];
    while !came.is_empty() {
        client.read_tls(&mut came).unwrap();
        client.process_new_packets().unwrap();
    }
}

#[tokio::test]
async fn large_requests_may_come_with_the_end_of_the_handshake() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = edge(&origin, |_| {}).await;
    let name = ServerName::try_from("localhost").unwrap();
    let mut client = ClientConnection::new(client_config(&[]).into(), name).unwrap();
    let mut stream = TcpStream::connect(address(edge.https())).await.unwrap();
    let request = "POST /a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 50000\r\n\r\n";
    for sent in ["", &(request.to_owned() + &"x".repeat(50_000))] {
        client.writer().write_all(sent.as_bytes()).unwrap();
        let mut bytes = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut bytes).unwrap();
        }
        stream.write_all(&bytes).await.unwrap();
        while client.is_handshaking() {
            receive(&mut client, &mut stream).await;
        }
    }
    let mut answer = Vec::new();
    while answer.is_empty() {
        receive(&mut client, &mut stream).await;
        drop(client.reader().read_to_end(&mut answer)); // more may follow
    }
    assert!(answer.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&answer));
}

#[tokio::test]
async fn limits_of_connections_hold_over_tls() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/large", ok(Bytes::from(vec![7; 32 << 20])));
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |edge| {
        edge.accept.header_timeout = timer(300);
        edge.accept.idle_timeout = timer(600);
        edge.accept.send_timeout = timer(900);
        edge.cache.max_body = ByteSize::mib(64);
    })
    .await;
    let rows = [
        ("", "idle_timeout"),
        ("GET /", "head_timeout"),
        ("GET /large HTTP/1.1\r\nHost: localhost\r\n\r\n", "send_timeout"),
        ("GET /large HTTP/1.1\r\nHost: localhost\r\nTE: trailers\r\n\r\n", "send_timeout"),
    ];
    for (number, (bytes, limit)) in rows.into_iter().enumerate() {
        let mut stream = open(&edge, "localhost", client_config(&[])).await;
        stream.write_all(bytes.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        let name = format!("edge_connections_overdue_total{{limit=\"{limit}\"}}");
        let want = if number == 3 { 2.0 } else { 1.0 };
        eventually(format!("{limit} is exceeded"), WAIT_TIMEOUT, async || {
            (edge.metric(&name).await == want).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_slow_reader_gets_everything() {
    let origin = ScriptedOrigin::start().await;
    let body: Vec<u8> = (0..3_u32 << 20).map(|n| u8::try_from(n % 251).unwrap()).collect();
    origin.script("/large", ok(body.clone()).header("cache-control", "max-age=3600"));
    let edge = edge(&origin, |_| {}).await;
    for _ in 0..2 {
        let mut stream = open(&edge, "localhost", client_config(&[])).await;
        let request = b"GET /large HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        stream.write_all(request).await.unwrap();
        stream.flush().await.unwrap();
        let (mut answer, mut part) = (Vec::new(), [0; 1_000]);
        while let n @ 1.. = stream.read(&mut part).await.unwrap() {
            answer.extend_from_slice(&part[..n]);
            tokio::task::yield_now().await;
        }
        assert!(answer.ends_with(&body), "{} bytes", answer.len());
    }
}

#[tokio::test]
async fn a_drain_finishes_requests_and_announces_the_end() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    origin.script("/slow", ok("slow").wait_for(&gate));
    let mut edge = EdgeProcess::with_tls(&origin, &[LOCAL], |edge| {
        edge.accept.drain_timeout = HumanDuration::secs(60);
    })
    .await;
    let mut idle = open(&edge, "localhost", client_config(&[])).await;
    let busy = open(&edge, "localhost", client_config(&[])).await;
    let mut client = Client::http1_over("https", "localhost", busy).await.unwrap();
    let answered = async {
        let reply = client.send(get("/slow")).await.unwrap();
        assert_eq!(reply.text(), "slow");
    };
    let stopping = async {
        eventually("the origin is asked", WAIT_TIMEOUT, async || {
            (origin.count("/slow") == 1).then_some(())
        })
        .await;
        edge.process().signal(Signal::TERM);
        let mut rest = Vec::new();
        let ended = timeout(scaled(WAIT_TIMEOUT), idle.read_to_end(&mut rest)).await;
        assert_eq!(ended.unwrap().unwrap(), 0, "an end with the last word of TLS");
        gate.open();
    };
    tokio::join!(answered, stopping);
    drop(client);
    assert_eq!(edge.process().wait().await.status.code(), Some(0));
}

#[tokio::test]
async fn the_lowest_limit_leaves_a_place_at_each_port() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |edge| {
        edge.accept.max_connections = Some(1.try_into().unwrap());
    })
    .await;
    for server in [edge.url(), edge.https()] {
        assert_eq!(Client::get(&format!("{server}/a")).await.text(), "a", "{server}");
    }
}
