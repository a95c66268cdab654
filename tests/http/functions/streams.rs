//! Bodies that functions stream, clone and compress, as seen by clients and the origin.

use std::io::Read;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use http::Method;
use http_body_util::BodyExt;
use meridian_tests::client::{Client, get};
use meridian_tests::origin::{Gate, ReceivedRequest, ScriptedOrigin, ok};

use crate::functions::edge;

const GZIP: (&str, &str) = ("accept-encoding", "gzip");

fn read_all(mut reader: impl Read) -> Vec<u8> {
    let mut all = Vec::new();
    reader.read_to_end(&mut all).unwrap();
    all
}

#[tokio::test]
async fn rewritten_html_arrives_before_its_end_and_an_error_cuts_it() {
    let code = "export default { async fetch(request) {
        return new HTMLRewriter()
            .on('b', { element(b) { b.tagName = 'i'; } })
            .on('hr', { element() { throw new Error('no'); } })
            .transform(await fetch(request));
    } };";
    let origin = ScriptedOrigin::start().await;
    let (edge, _file) = edge(&origin, code, "").await;
    for (rest, want) in [("<b>2</b>", Some("<i>2</i>")), ("<hr>", None)] {
        for client in [Client::http1(edge.url()).await, Client::http2(edge.url()).await] {
            let (mut client, gate) = (client.unwrap(), Gate::closed());
            let page = ok("<b>1</b>").header("cache-control", "no-store");
            origin.script("/a", page.then_wait_for(&gate, rest));
            let mut body = client.send_streaming(get("/a")).await.unwrap().into_body();
            assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "<i>1</i>");
            gate.open();
            assert_eq!(body.collect().await.ok().map(|all| all.to_bytes()), want.map(Bytes::from));
        }
    }
}

#[tokio::test]
async fn created_bodies_are_compressed_unless_they_may_have_secrets() {
    let code = "export default { fetch: async (request) => new HTMLRewriter().transform(await fetch(request)) };";
    let (origin, page) = (ScriptedOrigin::start().await, "<p>Hello</p>".repeat(50_000));
    let encoded = read_all(GzEncoder::new(page.as_bytes(), Compression::fast()));
    let (edge, _file) = edge(&origin, code, "").await;
    let cookie = ("cookie", "session=1");
    let rows = [
        ("max-age=60", vec![GZIP, cookie], true),
        ("no-cache", vec![GZIP], true),
        ("max-age=60", vec![], false),
        ("no-cache", vec![GZIP, cookie], false),
        ("max-age=60, Private", vec![GZIP], false),
        ("no-transform", vec![GZIP], false),
    ];
    for (row, (control, headers, is_compressed)) in rows.into_iter().enumerate() {
        let (path, script) = (format!("/{row}"), ok(encoded.clone()));
        let script = script.header("content-type", "text/html").header("content-encoding", "gzip");
        origin.script(&path, script.header("cache-control", control));
        let reply = edge.get_with(&path, &headers).await;
        assert_eq!(reply.header("content-encoding"), is_compressed.then_some("gzip"), "{row}");
        if is_compressed {
            assert_eq!(reply.header("vary"), Some("Accept-Encoding"));
            assert!(read_all(GzDecoder::new(&reply.body[..])) == page.as_bytes(), "{row}");
        } else {
            assert!(reply.text() == page, "{row}");
        }
    }
}

#[tokio::test]
async fn a_body_that_is_passed_on_keeps_its_encoding() {
    let code =
        "export default { fetch: async (request) => new Response((await fetch(request)).body) };";
    let origin = ScriptedOrigin::start().await;
    let encoded = read_all(GzEncoder::new(&b"hello"[..], Compression::fast()));
    origin.script("/a", ok(encoded.clone()).header("content-encoding", "gzip"));
    let (edge, _file) = edge(&origin, code, "").await;
    let reply = edge.get_with("/a", &[GZIP]).await;
    assert_eq!((reply.header("content-encoding"), &reply.body[..]), (Some("gzip"), &encoded[..]));
}

#[tokio::test]
async fn a_clone_is_read_while_the_response_goes_to_the_client() {
    let code = "let copy; export default { async fetch(request) {
        if (copy) return new Response(await copy);
        const response = await fetch(request);
        copy = response.clone().text();
        return response;
    } };";
    let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
    origin.script("/a", ok("first").then_wait_for(&gate, "second"));
    let (edge, _file) = edge(&origin, code, "").await;
    let mut client = Client::http1(edge.url()).await.unwrap();
    let mut body = client.send_streaming(get("/a")).await.unwrap().into_body();
    assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "first");
    gate.open();
    assert_eq!(body.collect().await.unwrap().to_bytes(), "second");
    assert_eq!(client.get_path("/copy").await.text(), "firstsecond");
}

#[tokio::test]
async fn a_transformed_upload_has_a_length() {
    let code = "export default { fetch: (request) => fetch(request, { body: request.body.pipeThrough(new TransformStream()) }) };";
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        ok(format!("{} {}", seen.body.len(), seen.header("content-length").unwrap_or("chunked")))
    });
    let (edge, _file) = edge(&origin, code, "").await;
    for (size, want) in [(200_000, "200000 200000"), (3_000_000, "3000000 3000000")] {
        let (url, body) = (format!("{}/a", edge.url()), Bytes::from(vec![7; size]));
        assert_eq!(Client::request(Method::POST, &url, &[], body).await.text(), want);
    }
}
