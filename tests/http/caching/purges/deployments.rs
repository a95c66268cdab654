//! A purge after a deployment, while kept connections still lead to the old process.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::raw_origin::{RawOrigin, ok_response};
use meridian_tests::tls_relay::{CloseMode, TestAuthority, TlsRelay, with_http2};
use meridian_tests::variant::{keep_origins_direct, keep_origins_on_http1};

async fn purge(edge: &EdgeProcess, selector: &'static str) {
    let url = format!("{}/v1/purges", edge.admin());
    let reply = Client::request(Method::POST, &url, &[], Bytes::from(selector)).await;
    assert!(reply.status.is_success(), "{reply:?}");
}

#[tokio::test]
async fn no_fill_uses_a_connection_from_before_the_purge() {
    keep_origins_on_http1();
    // Each connection stays with the version that was current at its first request.
    let version = Arc::new(AtomicUsize::new(0));
    let versions = std::sync::Mutex::new(std::collections::HashMap::new());
    let current = Arc::clone(&version);
    let origin = RawOrigin::start(move |request| {
        let mut versions = versions.lock().unwrap();
        let version = versions.entry(request.connection).or_insert(current.load(Ordering::SeqCst));
        ok_response("Cache-Control: max-age=600\r\nSurrogate-Key: page\r\n", &version.to_string())
    })
    .await;
    let edge = EdgeProcess::in_front_of(&origin.address(), |_| {}).await;
    assert_eq!(edge.get("/a").await.text(), "0");
    for selector in [r#"{"all":true}"#, r#"{"url":"/a"}"#, r#"{"prefix":"/"}"#, r#"{"tag":"page"}"#]
    {
        let new = version.fetch_add(1, Ordering::SeqCst) + 1;
        purge(&edge, selector).await;
        assert_eq!(edge.get("/a").await.text(), new.to_string(), "{selector}");
    }

    let mut client = Client::http1(edge.url()).await.unwrap();
    for number in 0..10 {
        client.send(meridian_tests::client::get(&format!("/{number}"))).await.unwrap();
    }
    assert!(origin.requests().last().unwrap().nth > 1, "the new connections are kept");
}

#[tokio::test]
async fn a_purge_replaces_a_connection_with_http2_once() {
    keep_origins_direct();
    let (authority, origin) = (TestAuthority::new(), ScriptedOrigin::start().await);
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    let server = with_http2(authority.server("shop.example"));
    let relay = TlsRelay::in_front_of(&origin.address(), server, CloseMode::Clean).await;
    let edge = EdgeProcess::in_front_of(&relay.address(), |edge| {
        edge.origin[0].authority = Some("shop.example:443".parse().unwrap());
        edge.origin[0].tls.insert(authority.origin_tls()).http2 = true;
    })
    .await;
    for connections in 1..=3 {
        for path in ["/a", "/b", "/c"] {
            assert_eq!(edge.get(path).await.text(), "page");
        }
        assert_eq!(relay.handshakes().iter().sum::<usize>(), connections);
        purge(&edge, r#"{"all":true}"#).await;
    }
}
