//! Malicious clients over HTTP/3: no field of a request becomes framing upstream, bad frames end in the codes of RFC
//! 9114, and half handshakes neither amplify nor hold up others.
//!
//! Malformed requests are those of HTTP/2 ([`crate::hostile::http2_downgrade`]), with the same outcomes.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use meridian_config::edge::Edge;
use meridian_config::units::HumanDuration;
use meridian_tests::client::get;
use meridian_tests::cluster::address;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::http3::{Http3, endpoint};
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::read_proc_memory;
use meridian_tests::raw_client::{RawClient, RawEvent};
use meridian_tests::raw_h3::{H3Outcome, RawH3, encode_h3_frame, encode_section, encode_varint};
use meridian_tests::raw_origin::RawOrigin;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, scaled, timer};
use tokio::time::timeout;

use crate::hostile::http2_downgrade::{Field, MALFORMED, echo, fields};

const NAME: &str = "localhost";

/// The size of the first datagram of a client, at least.
const FIRST: usize = 1_200;
/// After this time a client has sent all of its greeting, and does not repeat it yet.
const QUIET: Duration = Duration::from_millis(100);

async fn edge(origin: &str, change: impl FnOnce(&mut Edge)) -> EdgeProcess {
    EdgeProcess::with_http3(origin, &[&[NAME]], change).await
}

#[tokio::test]
async fn malformed_http3_requests_reach_no_origin() {
    let origin = echo().await;
    let edge = edge(&origin.address(), |_| {}).await;
    let mut wrong = Vec::new();
    for row in MALFORMED {
        let before = origin.requests().len();
        let client = RawH3::connect(edge.https(), NAME).await;
        let fate = client.request(&fields(row), row.2).await;
        let whole = origin.requests().len() - before;
        if matches!(fate, H3Outcome::Response(200, _)) || whole > 0 {
            wrong.push(format!("{}: {fate:?}, {:?}", row.0, origin.requests().last()));
        }
        let mut other = RawClient::connect(edge.url()).await;
        other.send(b"GET /next HTTP/1.1\r\nHost: h\r\n\r\n").await;
        match other.next_event().await {
            RawEvent::Response(answer) if answer.text() == "/next " => {}
            next => wrong.push(format!("after {}: {next:?}", row.0)),
        }
    }
    wrong.extend(origin.malformed());
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n"));
}

#[tokio::test]
async fn http3_bodies_stay_bodies() {
    let origin = echo().await;
    let edge = edge(&origin.address(), |_| {}).await;
    let body: &[u8] = b"0\r\n\r\nGET /smuggled HTTP/1.1\r\nHost: h\r\n\r\n";
    let rows: [&[Field]; 4] =
        [&[], &[(b"content-length", b"40")], &[(b"te", b"trailers")], &[(b"host", b"h")]];
    let client = RawH3::connect(edge.https(), NAME).await;
    for more in rows {
        for _ in 0..2 {
            let want = [b"/row ", body].concat();
            let fate = client.request(&fields(&("", more, None)), Some(body)).await;
            assert_eq!(fate, H3Outcome::Response(200, want), "{more:?}");
        }
    }
    assert_eq!(origin.malformed(), Vec::<String>::new());
    assert!(origin.requests().iter().all(|request| request.body == body));
}

/// A GET that is answered.
fn head() -> Vec<u8> {
    encode_h3_frame(1, &encode_section(&fields(&("", &[(b":method", b"GET")], None))))
}

/// The fate of a request with these bytes: with and without the end of its stream, if that makes no difference.
async fn fate_of(edge: &EdgeProcess, bytes: &[u8], ends: &[bool]) -> Vec<H3Outcome> {
    let mut fates = Vec::new();
    for ends in ends {
        let client = RawH3::connect(edge.https(), NAME).await;
        fates.push(client.exchange(bytes, *ends).await);
    }
    fates
}

#[tokio::test]
async fn bad_frames_end_as_http3_says() {
    let origin = echo().await;
    let edge = edge(&origin.address(), |_| {}).await;
    let (head, both) = (head(), &[false, true][..]);
    let long = |kind: u8| [&[kind][..], &encode_varint(48 << 20)].concat();
    let mut rows = vec![
        (
            "a head that never ends",
            [long(1), vec![0; 9_000]].concat(),
            both,
            H3Outcome::Response(431, vec![]),
        ),
        ("content before a head", encode_h3_frame(0, b"a"), both, H3Outcome::Closed(0x105)),
        ("a cut head", head[..9].to_vec(), &[true][..], H3Outcome::Closed(0x106)),
        ("no head", vec![], &[true], H3Outcome::Reset(0x10d)),
        ("cut content", [&head[..], &[0, 9, 1]].concat(), &[true], H3Outcome::Closed(0x106)),
        (
            "fields that nothing decodes",
            encode_h3_frame(1, &[0, 0, 0x80]),
            both,
            H3Outcome::Closed(0x200),
        ),
        ("an empty head", encode_h3_frame(1, &[]), both, H3Outcome::Closed(0x200)),
        (
            "an unknown frame that never ends",
            [&head[..], &long(0x21)].concat(),
            both,
            H3Outcome::Closed(0x107),
        ),
        (
            "an unknown frame",
            [&encode_h3_frame(0x21, b"abc")[..], &head].concat(),
            &[true],
            H3Outcome::Response(200, b"/row ".to_vec()),
        ),
        (
            "an empty frame of content",
            [&head[..], &[0, 0]].concat(),
            &[true],
            H3Outcome::Response(200, b"/row ".to_vec()),
        ),
    ];
    for kind in [2, 3, 4, 5, 6, 7, 8, 9, 0xd] {
        rows.push((
            "a frame of another place",
            [&encode_h3_frame(kind, &[0])[..], &head].concat(),
            both,
            H3Outcome::Closed(0x105),
        ));
    }
    let mut wrong = Vec::new();
    for (what, bytes, ends, want) in rows {
        let fates = fate_of(&edge, &bytes, ends).await;
        if fates.iter().any(|fate| *fate != want) {
            wrong.push(format!("{what} ({:?}): {fates:?}, not {want:?}", bytes.first()));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(origin.malformed(), Vec::<String>::new());
}

#[tokio::test]
async fn bad_control_streams_end_the_connection() {
    let origin = echo().await;
    let mut edge = edge(&origin.address(), |_| {}).await;
    let rows: [(&str, &[&[u8]], bool, u64); 10] = [
        ("no settings", &[&[0, 7, 1, 0]], false, 0x10a),
        ("settings twice", &[&[0, 4, 0, 4, 0]], false, 0x105),
        ("a setting of HTTP/2", &[&[0, 4, 2, 2, 0]], false, 0x109),
        ("two control streams", &[&[0, 4, 0], &[0, 4, 0]], false, 0x103),
        ("the end of the control stream", &[&[0, 4, 0]], true, 0x104),
        ("a push", &[&[1, 0]], false, 0x103),
        ("a head", &[&[0, 4, 0, 1, 2, 0, 0]], false, 0x105),
        ("a number that is none", &[&[0, 4, 0, 7, 0]], false, 0x106),
        ("endless settings", &[&[0, 4, 0x82, 0, 0, 0]], false, 0x107),
        ("the same after a long type", &[&[0x40, 0, 4, 0x82, 0, 0, 0]], false, 0x107),
    ];
    for (what, streams, ends, code) in rows {
        let client = RawH3::connect_quic(edge.https(), NAME).await;
        let mut open = Vec::new();
        for bytes in streams {
            let mut stream = client.quic.open_uni().await.unwrap();
            stream.write_all(bytes).await.unwrap();
            if ends {
                stream.finish().unwrap();
            }
            open.push(stream);
        }
        assert_eq!(client.wait_for_close().await, H3Outcome::Closed(code), "{what}");
    }
    let mut sound = Http3::connect(edge.https(), NAME).await.unwrap();
    assert_eq!(sound.send(get("/a")).await.unwrap().text(), "/a ");
    assert!(edge.process().is_running() && !edge.process().stderr().contains("panicked"));
}

/// What so many clients send first, each in one or more datagrams, when the server does not answer.
async fn greetings(count: usize) -> Vec<Vec<Vec<u8>>> {
    let (mut greetings, mut room) = (Vec::new(), [0; 2_000]);
    for _ in 0..count {
        // One for each client: a shared socket would mix in the last datagram of the client before.
        let server = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let client = endpoint();
        let _connecting = client.connect(server.local_addr().unwrap(), NAME).unwrap();
        let (mut greeting, mut wait) = (Vec::new(), scaled(WAIT_TIMEOUT));
        while let Ok(length) = timeout(wait, server.recv(&mut room)).await {
            greeting.push(room[..length.unwrap()].to_vec());
            wait = QUIET;
        }
        greetings.push(greeting);
    }
    greetings
}

/// The bytes that have arrived at a socket, and the first byte of each datagram.
fn answers(socket: &UdpSocket) -> (usize, Vec<u8>) {
    let (mut sum, mut kinds, mut room) = (0, Vec::new(), [0; 2_000]);
    while let Ok(length) = socket.recv(&mut room) {
        sum += length;
        kinds.push(room[0]);
    }
    (sum, kinds)
}

#[tokio::test]
async fn half_handshakes_amplify_nothing_and_hold_up_no_client() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = edge(&origin.address(), |edge| {
        let tls = edge.tls.as_mut().unwrap();
        tls.max_handshakes = 4.try_into().unwrap();
        tls.handshake_timeout = timer(2_000);
    })
    .await;
    let mut sockets = Vec::new();
    for greeting in greetings(20).await {
        let sent: usize = greeting.iter().map(Vec::len).sum();
        assert!(sent >= FIRST);
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        socket.set_nonblocking(true).unwrap();
        socket.connect(address(edge.https())).unwrap();
        for datagram in &greeting {
            socket.send(datagram).unwrap();
        }
        sockets.push((socket, sent));
    }
    let unproven = "edge_http3_handshakes_total{result=\"address_unproven\"}";
    eventually("further clients have to prove their address", WAIT_TIMEOUT, async || {
        (edge.metric(unproven).await >= 16.0).then_some(())
    })
    .await;
    let mut client = Http3::connect(edge.https(), NAME).await.unwrap();
    assert_eq!(client.send(get("/a")).await.unwrap().text(), "a");
    let late = "edge_http3_handshakes_total{result=\"handshake_timeout\"}";
    eventually("the edge gives up", WAIT_TIMEOUT, async || {
        (edge.metric(late).await == 4.0).then_some(())
    })
    .await;
    // Retransmissions reach the limit after 5 s, and quinn then completes the datagram that crosses it.
    let excess = if timer(2_000).get().as_secs() < 5 { 0 } else { FIRST - 1 };
    let mut retries = 0;
    for (socket, sent) in &sockets {
        let (got, kinds) = answers(socket);
        assert!((1..=3 * sent + excess).contains(&got), "{got} bytes for {sent}");
        let is_retry = |kind: &u8| kind & 0xb0 == 0xb0; // RFC 9000 §17.2.5; another bit is random
        retries += usize::from(kinds.iter().all(is_retry));
    }
    assert_eq!(retries, 16);
}

#[tokio::test]
async fn endless_heads_take_no_memory() {
    let origin = RawOrigin::start(|_| panic!("no request is whole")).await;
    let mut edge = edge(&origin.address(), |edge| {
        edge.accept.header_timeout = HumanDuration::secs(60);
    })
    .await;
    let client = RawH3::connect(edge.https(), NAME).await;
    let before = read_proc_memory(edge.process().pid(), "VmRSS");
    let mut streams = Vec::new();
    for _ in 0..100 {
        let (mut to, from) = client.quic.open_bi().await.unwrap();
        // Within the limit, but it never ends. What comes after it is not read.
        to.write_all(&[&[1][..], &encode_varint(32 << 10), &[0; 2_000]].concat()).await.unwrap();
        streams.push((to, from));
    }
    let mut endless = client.quic.open_bi().await.unwrap();
    endless.0.write_all(&[&[1][..], &encode_varint(1 << 29)].concat()).await.unwrap();
    let part = vec![0; 64 << 10];
    let sent = async {
        let mut sent = 0;
        while endless.0.write_all(&part).await.is_ok() {
            sent += part.len();
        }
        sent
    };
    let sent = timeout(scaled(WAIT_TIMEOUT), sent).await.unwrap();
    assert!(sent < 8 << 20, "{sent} bytes until the edge refuses the rest");
    let more = read_proc_memory(edge.process().pid(), "VmRSS").saturating_sub(before);
    assert!(more < 16 << 20, "{more} bytes for 100 unfinished heads");
}
