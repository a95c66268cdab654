//! Cacheable responses are compressed as they are sent, until a compressed copy exists.

use std::io::Write;

use bytes::Bytes;
use flate2::write::GzDecoder;
use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::variant::keep_clients_on_http;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::caching::compression::{assert_compressions, coded, decoded, page, text};

const BROWSER: (&str, &str) = ("accept-encoding", "gzip, deflate, br, zstd");

#[tokio::test]
async fn no_request_of_a_browser_gets_the_original() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    // With the head, after it, and longer than one step of the encoder.
    for length in [2_000, 60_000, 128 << 10, 600_000] {
        let (path, body) = (format!("/{length}"), text().repeat(40)[..length].to_owned());
        origin.script(&path, page().body(body.clone()));
        for round in 0..3 {
            let reply = edge.get_with(&path, &[BROWSER]).await;
            assert!(reply.body.len() < length / 4, "{path}, round {round}: {:?}", reply.headers);
            assert_eq!(decoded(&reply), body);
        }
        assert_eq!(edge.get(&path).await.text(), body);
        assert_eq!(origin.count(&path), 1);
    }
}

#[tokio::test]
async fn only_a_second_request_creates_a_copy() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(page());
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for path in ["/1", "/2", "/3"] {
        edge.get_with(path, &[BROWSER]).await;
    }
    coded(&edge, "/3", BROWSER.1, "br").await; // jobs run in order
    assert_compressions(&edge, 1.0).await;
}

#[tokio::test]
async fn the_tag_of_a_stream_validates_but_resumes_nothing() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", page());
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let miss = edge.get_with("/a", &[BROWSER]).await;
    let tag = miss.header("etag").unwrap();
    coded(&edge, "/a", "gzip", "gzip").await;
    let range = ("range", "bytes=9-");
    for (headers, status) in [
        (vec![BROWSER, ("if-none-match", tag)], 304),
        (vec![BROWSER, range, ("if-range", tag)], 200),
        (vec![BROWSER, range, ("if-match", tag)], 412),
    ] {
        assert_eq!(edge.get_with("/a", &headers).await.status, status, "{headers:?}");
    }
    let url = format!("{}/a", edge.url());
    Client::request(Method::PUT, &url, &[("if-match", tag)], Bytes::new()).await;
    assert_eq!(origin.requests("/a").pop().unwrap().header("if-match"), Some("\"v1\""));
}

#[tokio::test]
async fn pages_of_a_user_stay_uncompressed() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for (path, control, header, coding) in [
        ("/private", "private", "x-other", None),
        ("/user", "no-cache", "cookie", None),
        ("/anonymous", "no-cache", "x-other", Some("gzip")),
    ] {
        let html = ok(text()).header("content-type", "text/html").header("etag", "\"1\"");
        origin.script(path, html.header("cache-control", control).header("vary", "Cookie"));
        let reply = edge.get_with(path, &[BROWSER, (header, "session=1")]).await;
        assert_eq!(reply.header("content-encoding"), coding, "{path}");
    }
}

/// HTTP/1.0 has no chunks, so the socket carries only the gzip stream.
#[tokio::test]
async fn a_stream_holds_nothing_back_and_shows_a_cut() {
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for is_cut in [false, true] {
        let gate = Gate::closed();
        let script = page().then_wait_for(&gate, "end");
        origin.script_default(if is_cut { script.then_abort() } else { script });
        let socket = TcpStream::connect(edge.url().trim_start_matches("http://")).await.unwrap();
        let mut socket = BufReader::new(socket);
        let request = format!("GET /{is_cut} HTTP/1.0\r\nhost: a\r\naccept-encoding: gzip\r\n\r\n");
        socket.write_all(request.as_bytes()).await.unwrap();
        while socket.read_line(&mut String::new()).await.unwrap() > 2 {}
        let mut decoder = GzDecoder::new(Vec::new());
        let mut buffer = [0; 4_096];
        while let Ok(length @ 1..) = socket.read(&mut buffer).await {
            decoder.write_all(&buffer[..length]).unwrap();
            decoder.flush().unwrap();
            if decoder.get_ref() == text().as_bytes() {
                gate.open();
            }
        }
        assert!(decoder.get_ref().starts_with(text().as_bytes()));
        assert_eq!(decoder.finish().is_err(), is_cut);
    }
}
