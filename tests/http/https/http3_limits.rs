//! The limits of connections over HTTP/3, and their end when the edge stops.

use bytes::Bytes;
use http::Request;
use meridian_config::edge::Edge;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::http3::{Http3, RequestSender};
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::process::Signal;
use meridian_tests::raw_h3::{H3Outcome, RawH3, encode_h3_frame, encode_section};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, timer};
use tokio::task::JoinSet;

/// Names of the certificate.
const LOCAL: &[&str] = &["127.0.0.1", "localhost"];
/// `H3_NO_ERROR` (RFC 9114 §8.1).
const NO_ERROR: u64 = 0x100;
/// `H3_INTERNAL_ERROR`.
const INTERNAL_ERROR: u64 = 0x102;

async fn edge(origin: &ScriptedOrigin, change: impl FnOnce(&mut Edge)) -> EdgeProcess {
    EdgeProcess::with_http3(&origin.address(), &[LOCAL], change).await
}

async fn exceeded(edge: &EdgeProcess, limit: &str) {
    let name = format!("edge_connections_overdue_total{{limit=\"{limit}\"}}");
    eventually(format!("{limit} is exceeded"), WAIT_TIMEOUT, async || {
        (edge.metric(&name).await == 1.0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn time_limits_hold_over_http3() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/large", ok(Bytes::from(vec![7; 64 << 20])));
    let edge = edge(&origin, |edge| {
        edge.accept.header_timeout = timer(300);
        edge.accept.idle_timeout = timer(600);
        edge.accept.min_rate = ByteSize::mib(1);
        edge.accept.rate_grace = timer(500);
    })
    .await;
    let idle = RawH3::connect(edge.https(), "localhost").await;
    assert_eq!(idle.wait_for_close().await, H3Outcome::Closed(NO_ERROR));

    let slow = RawH3::connect(edge.https(), "localhost").await;
    assert_eq!(slow.exchange(&[1, 9, 0], false).await, H3Outcome::Reset(0x10b));
    exceeded(&edge, "head_timeout").await;

    // The client reads nothing of its response.
    let mut client = Http3::connect(edge.https(), "localhost").await.unwrap();
    let mut asked =
        client.requests.send_head(Request::get("/large").body(()).unwrap()).await.unwrap();
    asked.finish().await.unwrap();
    exceeded(&edge, "least_rate").await;
}

#[tokio::test]
async fn the_limits_of_heads_are_those_of_http2() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = edge(&origin, |edge| edge.accept.max_header_size = ByteSize::kib(8)).await;
    let client = RawH3::connect(edge.https(), "localhost").await;
    let room = 8192 - "GET /a HTTP/1.1\r\nhost: localhost\r\nx-0: \r\n\r\n".len();
    for (fields, length, status) in
        [(90, 10, 200), (101, 10, 431), (1, room, 200), (1, room + 1, 431), (90, 120, 431)]
    {
        let names: Vec<String> = (0..fields).map(|number| format!("x-{number}")).collect();
        let value = "a".repeat(length);
        let mut head: Vec<(&[u8], &[u8])> = vec![
            (b":method", b"GET"),
            (b":scheme", b"https"),
            (b":authority", b"localhost"),
            (b":path", b"/a"),
        ];
        head.extend(names.iter().map(|name| (name.as_bytes(), value.as_bytes())));
        let H3Outcome::Response(found, _) = client.request(&head, None).await else { panic!() };
        assert_eq!(found, status, "{fields} fields of {length} bytes");
    }
}

#[tokio::test]
async fn connections_beyond_the_limit_are_refused() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge =
        edge(&origin, |edge| edge.accept.max_connections = Some(4.try_into().unwrap())).await;
    let mut open = Vec::new();
    let refused = loop {
        match Http3::connect(edge.https(), "localhost").await {
            Ok(client) => open.push(client),
            Err(refused) => break refused,
        }
        assert!(open.len() < 5);
    };
    assert!(refused.to_string().contains("refused"), "{refused}");
    let mut client = open.pop().unwrap();
    assert_eq!(client.send(get("/a")).await.unwrap().text(), "a");
}

#[tokio::test]
async fn a_client_that_spoils_many_requests_loses_its_connection() {
    let origin = ScriptedOrigin::start().await;
    let edge = edge(&origin, |_| {}).await;
    let client = RawH3::connect(edge.https(), "localhost").await;
    for _ in 0..1_000 {
        let Ok((mut without_head, _)) = client.quic.open_bi().await else { break };
        drop(without_head.finish());
    }
    assert_eq!(client.wait_for_close().await, H3Outcome::Closed(NO_ERROR));
}

/// Sends requests until the connection ends. Each is answered, or refused so that it can be repeated elsewhere.
async fn load(mut requests: RequestSender) -> usize {
    let mut answered = 0;
    loop {
        match requests.send(get("/a")).await {
            Ok(reply) => assert_eq!(reply.text(), "a"),
            Err(error) => {
                let error = format!("{error:?}");
                let clean = ["RemoteClosing", "H3_REQUEST_REJECTED", "H3_NO_ERROR"];
                assert!(clean.iter().any(|word| error.contains(word)), "{error}");
                return answered;
            }
        }
        answered += 1;
    }
}

#[tokio::test]
async fn a_stop_under_load_loses_no_request() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    origin.script("/a", ok("a").header("cache-control", "no-store"));
    let paths = [0, 1, 2, 3].map(|number| format!("/slow/{number}"));
    for path in &paths {
        origin.script(path, ok("slow").wait_for(&gate));
    }
    let mut edge = edge(&origin, |edge| {
        edge.accept.drain_timeout = HumanDuration::secs(60);
    })
    .await;
    let mut clients = Vec::new();
    let (mut loads, mut slow) = (JoinSet::new(), JoinSet::new());
    for path in paths.clone() {
        let client = Http3::connect(edge.https(), "localhost").await.unwrap();
        for _ in 0..4 {
            loads.spawn(load(client.requests.clone()));
        }
        let mut requests = client.requests.clone();
        slow.spawn(async move { requests.send(get(&path)).await.unwrap().text().to_owned() });
        clients.push(client);
    }
    eventually("the slow requests are at the origin", WAIT_TIMEOUT, async || {
        let asked = paths.iter().all(|path| origin.count(path) == 1);
        (asked && origin.count("/a") > 50).then_some(())
    })
    .await;
    let idle = RawH3::connect(edge.https(), "localhost").await;
    edge.process().signal(Signal::TERM);
    assert_eq!(idle.wait_for_close().await, H3Outcome::Closed(NO_ERROR));
    let refused = Client::try_get(&format!("{}/a", edge.https())).await;
    refused.unwrap_err();
    gate.open();
    assert_eq!(slow.join_all().await, ["slow"; 4]);
    assert!(loads.join_all().await.iter().sum::<usize>() > 50);
    assert_eq!(edge.process().wait().await.status.code(), Some(0));
}

#[tokio::test]
async fn a_response_that_breaks_off_does_not_hold_up_a_stop() {
    let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
    origin.script("/cut", ok("half").then_wait_for(&gate, "more").then_abort());
    let mut edge = edge(&origin, |edge| {
        edge.accept.drain_timeout = HumanDuration::secs(60);
    })
    .await;
    let client = RawH3::connect(edge.https(), "localhost").await;
    let head: [(&[u8], &[u8]); 4] = [
        (b":method", b"GET"),
        (b":scheme", b"https"),
        (b":authority", b"localhost"),
        (b":path", b"/cut"),
    ];
    let (mut to, mut from) = client.quic.open_bi().await.unwrap();
    to.write_all(&encode_h3_frame(1, &encode_section(&head))).await.unwrap();
    to.finish().unwrap();
    from.read_chunk(1, true).await.unwrap().unwrap(); // the response has begun
    gate.open();
    assert_eq!(client.read_outcome(&mut from).await, H3Outcome::Reset(INTERNAL_ERROR));
    edge.process().signal(Signal::TERM);
    assert_eq!(client.wait_for_close().await, H3Outcome::Closed(NO_ERROR));
}
