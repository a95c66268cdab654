//! Large stored bodies, which the kernel sends from memory files: complete for every kind of
//! client, even slow ones.

use bytes::Bytes;
use http::Method;
use meridian_config::edge::Edge;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::IS_PORTABLE;
use meridian_tests::raw_client::{RawClient, RawEvent};
use meridian_tests::variant::keep_origins_on_http1;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, timer};
use rustix::process::Signal;

/// Larger than the socket buffers between edge and client.
const LARGE: usize = 12 << 20;
const FILES: &str = "edge_memory_files";

/// Bytes that identify their body and position.
fn body(seed: usize, len: usize) -> Vec<u8> {
    // Byte by byte, a debug build would take seconds for each body.
    let mut body = Vec::with_capacity(len + 8);
    while body.len() < len {
        body.extend_from_slice(&(body.len() / 8 * 31 + seed).to_le_bytes());
    }
    body.truncate(len);
    body
}

async fn origin(bodies: &[(&str, usize)]) -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    for (seed, (path, len)) in bodies.iter().enumerate() {
        origin.script(path, ok(body(seed, *len)).header("Cache-Control", "max-age=3600"));
    }
    origin
}

async fn ask(client: &mut RawClient, path: &str, fields: &str) {
    client.send(format!("GET {path} HTTP/1.1\r\nHost: h\r\n{fields}\r\n").as_bytes()).await;
}

async fn read(client: &mut RawClient) -> Vec<u8> {
    match client.next_event().await {
        RawEvent::Response(answer) => answer.body,
        RawEvent::End(rest) => panic!("the connection ended after {} bytes", rest.len()),
    }
}

#[tokio::test]
async fn all_clients_get_the_same_bytes() {
    const PIECE: usize = 1 << 20;
    let lengths = [
        ("/0", 65_535),
        ("/1", 65_536),
        ("/2", 65_537),
        ("/3", PIECE),
        ("/4", PIECE + 1),
        ("/5", LARGE + 4_095),
    ];
    keep_origins_on_http1(); // over HTTP/2, 64 KiB can arrive with the head, and then get no file
    let origin = origin(&lengths).await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let mut client = RawClient::connect(edge.url()).await;
    for (seed, (path, len)) in lengths.into_iter().enumerate() {
        let whole = body(seed, len);
        for fields in ["", "", "Connection: x-nothing\r\n", ""] {
            ask(&mut client, path, fields).await;
            assert!(read(&mut client).await == whole, "{path} {fields:?}");
        }
        let mut http2 = Client::http2(edge.url()).await.unwrap();
        assert!(http2.send(get(path)).await.unwrap().body == whole, "{path} over HTTP/2");
        for (first, last) in [(0, 0), (PIECE - 2, PIECE + 2), (len - 3, len - 1)] {
            if last < len {
                ask(&mut client, path, &format!("Range: bytes={first}-{last}\r\n")).await;
                assert_eq!(read(&mut client).await, whole[first..=last], "{path} {first}");
            }
        }
        assert_eq!(origin.count(path), 1);
    }
    assert_eq!(
        edge.metric(FILES).await,
        if IS_PORTABLE { 0.0 } else { 5.0 },
        "all but the smallest"
    );
}

#[tokio::test]
async fn bodies_being_sent_survive_eviction() {
    let others: Vec<String> = (0..12).map(|n| format!("/other/{n}")).collect();
    let mut bodies = vec![("/a", LARGE)];
    bodies.extend(others.iter().map(|path| (path.as_str(), LARGE)));
    let origin = origin(&bodies).await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.cache.capacity = ByteSize::mib(32);
        edge.cache.max_body = ByteSize::mib(16);
    })
    .await;
    assert_eq!(edge.get("/a").await.body.len(), LARGE);
    let mut slow = RawClient::connect(edge.url()).await;
    ask(&mut slow, "/a", "").await;
    slow.wait_for_head().await;
    let url = format!("{}/a", edge.url());
    assert_eq!(Client::request(Method::DELETE, &url, &[], Bytes::new()).await.status, 200);
    for path in &others {
        assert_eq!(edge.get(path).await.body.len(), LARGE);
    }
    assert!(read(&mut slow).await == body(0, LARGE));
    ask(&mut slow, "/other/11", "").await;
    assert!(read(&mut slow).await == body(12, LARGE), "the connection goes on");
    drop(slow);
    eventually("what is stored no more has no file", WAIT_TIMEOUT, async || {
        (edge.metric(FILES).await <= 2.0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn copies_bodies_beyond_the_file_limit() {
    let origin = origin(&[("/a", LARGE), ("/b", LARGE)]).await;
    for places in [0, 1] {
        let edge = EdgeProcess::start(&origin, |edge| edge.cache.memory_files = places).await;
        let mut client = RawClient::connect(edge.url()).await;
        for (seed, path) in ["/a", "/b", "/a", "/b"].into_iter().enumerate() {
            ask(&mut client, path, "").await;
            assert!(read(&mut client).await == body(seed % 2, LARGE), "{path}");
        }
        assert_eq!(edge.metric(FILES).await, if IS_PORTABLE { 0.0 } else { f64::from(places) });
    }
}

#[tokio::test]
async fn cuts_clients_that_read_nothing() {
    let origin = origin(&[("/a", LARGE)]).await;
    for limit in ["send_timeout", "least_rate"] {
        let edge = EdgeProcess::start(&origin, |edge| {
            if limit == "least_rate" {
                edge.accept.rate_grace = timer(500);
            } else {
                edge.accept.send_timeout = timer(500);
            }
        })
        .await;
        // A client of the whole body would be cut, too, if it stalled.
        Client::get_with(&format!("{}/a", edge.url()), &[("range", "bytes=0-0")]).await;
        eventually("it is stored", WAIT_TIMEOUT, async || {
            (edge.metric("edge_store_urls").await == 1.0).then_some(())
        })
        .await;
        let mut stuck = RawClient::connect(edge.url()).await;
        ask(&mut stuck, "/a", "").await;
        stuck.wait_for_head().await;
        let cut = format!("edge_connections_overdue_total{{limit=\"{limit}\"}}");
        eventually("it is cut", WAIT_TIMEOUT, async || {
            (edge.metric(&cut).await == 1.0).then_some(())
        })
        .await;
        assert!(matches!(stuck.next_event().await, RawEvent::End(rest) if rest.len() < LARGE));
    }
}

#[tokio::test]
async fn draining_completes_responses() {
    let origin = origin(&[("/a", LARGE)]).await;
    let patient = |edge: &mut Edge| edge.accept.drain_timeout = HumanDuration::secs(60);
    let mut edge = EdgeProcess::start(&origin, patient).await;
    assert_eq!(edge.get("/a").await.body.len(), LARGE);
    let mut slow = RawClient::connect(edge.url()).await;
    ask(&mut slow, "/a", "").await;
    slow.wait_for_head().await;
    edge.process().signal(Signal::TERM);
    eventually("it accepts nobody any more", WAIT_TIMEOUT, async || {
        Client::try_get(edge.url()).await.is_err().then_some(())
    })
    .await;
    assert!(read(&mut slow).await == body(0, LARGE));
    assert_eq!(slow.next_event().await, RawEvent::End(Vec::new()));
    assert_eq!(edge.process().wait().await.status.code(), Some(0));
}
