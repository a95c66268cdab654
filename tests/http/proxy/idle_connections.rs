//! Connections between two requests. A second after a request they have no task.

use std::time::Duration;

use meridian_config::units::HumanDuration;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, scaled, timer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const REQUEST: &[u8] = b"GET /a HTTP/1.1\r\nHost: h\r\n\r\n";
const BODY: &str = "the answer";

/// The preface of HTTP/2 with empty settings, a request, and a ping.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const HEADERS: &[u8] = b"\0\0\x06\x01\x05\0\0\0\x01\x82\x86\x84\x01\x01h";
const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0anybody?";
const GOAWAY: u8 = 7;

async fn sending(edge: &EdgeProcess, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(edge.address()).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    stream
}

/// Whether the answer comes before the end of the connection.
async fn is_answered(stream: &mut TcpStream) -> bool {
    let mut said = Vec::new();
    while !said.ends_with(BODY.as_bytes()) {
        if !matches!(
            timeout(scaled(WAIT_TIMEOUT), stream.read_buf(&mut said)).await.unwrap(),
            Ok(1..)
        ) {
            return false;
        }
    }
    true
}

/// The types of these frames.
fn kinds(mut frames: &[u8]) -> Vec<u8> {
    let mut kinds = Vec::new();
    while let Some((&[a, b, c, kind, ..], after)) = frames.split_first_chunk::<9>() {
        kinds.push(kind);
        let length = usize::try_from(u32::from_be_bytes([0, a, b, c])).unwrap();
        frames = after.get(length..).unwrap_or_default();
    }
    kinds
}

#[tokio::test]
async fn an_idle_connection_ends_at_its_limit_and_is_counted_once() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok(BODY));
    let idle_timeout = HumanDuration::secs(3);
    let edge = EdgeProcess::start(&origin, |edge| edge.accept.idle_timeout = idle_timeout).await;
    let mut stream = sending(&edge, REQUEST).await;
    assert!(is_answered(&mut stream).await);
    assert_eq!(timeout(scaled(WAIT_TIMEOUT), stream.read(&mut [0])).await.unwrap().unwrap(), 0);
    eventually("it is counted", WAIT_TIMEOUT, async || {
        let overdue = edge.metric("edge_connections_overdue_total").await;
        (overdue == 1.0 && edge.metric("edge_connections").await == 0.0).then_some(())
    })
    .await;
}

/// In a crowd the older connections lose their tasks at once.
#[tokio::test]
async fn requests_that_came_before_a_shutdown_are_answered() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok(BODY));
    // Each request goes to the origin, which takes a busy machine seconds.
    let mut edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.drain_timeout = WAIT_TIMEOUT.into();
        edge.origin[0].queue_timeout = WAIT_TIMEOUT.into();
        edge.origin[0].connect_timeout = WAIT_TIMEOUT.into();
    })
    .await;
    let mut crowd = Vec::new();
    for _ in 0..400 {
        let mut stream = sending(&edge, REQUEST).await;
        assert!(is_answered(&mut stream).await);
        crowd.push(stream);
    }
    edge.process().signal(Signal::STOP);
    for stream in &mut crowd {
        stream.write_all(REQUEST).await.unwrap();
    }
    edge.process().signal(Signal::TERM);
    edge.process().signal(Signal::CONT);
    for (number, stream) in crowd.iter_mut().enumerate() {
        assert!(is_answered(stream).await, "{number}");
    }
}

#[tokio::test]
async fn idle_http2_clients_get_a_goaway() {
    gets_a_goaway(timer(300), b"").await;
}

#[tokio::test]
async fn idle_http2_clients_get_a_goaway_after_a_request() {
    gets_a_goaway(HumanDuration::secs(2), HEADERS).await;
}

/// A client sends the preface and these `frames`, and then nothing.
async fn gets_a_goaway(idle_timeout: HumanDuration, frames: &[u8]) {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| edge.accept.idle_timeout = idle_timeout).await;
    let (mut stream, mut said) = (sending(&edge, &[PREFACE, frames].concat()).await, Vec::new());
    timeout(scaled(WAIT_TIMEOUT), stream.read_to_end(&mut said)).await.unwrap().unwrap();
    assert!(kinds(&said).contains(&GOAWAY), "RFC 9113 §6.8: {:?}", kinds(&said));
    let overdue = edge.metric("edge_connections_overdue_total").await;
    assert_eq!(overdue, 1.0, "it did not leave by itself");
}

/// Each ping comes when the connection has lost its task, and well before the limit.
#[tokio::test]
async fn pings_do_not_start_the_idle_time_anew() {
    let (origin, idle_timeout) = (ScriptedOrigin::start().await, HumanDuration::secs(4));
    let edge = EdgeProcess::start(&origin, |edge| edge.accept.idle_timeout = idle_timeout).await;
    let (mut stream, mut said) = (sending(&edge, &[PREFACE, HEADERS].concat()).await, Vec::new());
    let mut pings = 0;
    while !kinds(&said).contains(&GOAWAY) {
        if let Ok(read) = timeout(Duration::from_millis(1_800), stream.read_buf(&mut said)).await {
            assert!(read.unwrap() > 0, "the edge has left without a GOAWAY");
        } else {
            pings += 1;
            assert!(pings < 15, "pings keep the connection open");
            stream.write_all(PING).await.unwrap();
        }
    }
}
