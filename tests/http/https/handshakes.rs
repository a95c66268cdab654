//! Protocols, certificates by name, renewed files, sessions that resume.

use std::sync::Arc;

use http::Version;
use meridian_config::tls::TlsVersion;
use meridian_control_tls::config::{H2, HTTP11};
use meridian_tests::client::{Client, get};
use meridian_tests::cluster::address;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::tls::{client_config, save_certificate, tls_handshake};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, HandshakeKind, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::https::clients::{LOCAL, ask, open};

/// Settings for one version of TLS.
fn only(version: &'static SupportedProtocolVersion, protocols: &[&[u8]]) -> ClientConfig {
    let common = client_config(protocols);
    let provider = Arc::clone(common.crypto_provider());
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_protocol_versions(&[version]).unwrap();
    let roots =
        meridian_control_tls::roots::from_pem(meridian_tests::tls::root_pem().as_bytes()).unwrap();
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = common.alpn_protocols;
    config
}

#[tokio::test]
async fn clients_choose_protocol_and_version() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |_| {}).await;
    for version in [&TLS12, &TLS13] {
        for protocols in [&[][..], &[HTTP11], &[H2], &[H2, HTTP11]] {
            let stream = open(&edge, "localhost", only(version, protocols)).await;
            let chosen = stream.get_ref().1.alpn_protocol().map(<[u8]>::to_vec);
            assert_eq!(chosen.as_deref(), protocols.first().copied(), "{protocols:?}");
            let mut client = if chosen.as_deref() == Some(H2) {
                Client::http2_over("https", "localhost", stream).await.unwrap()
            } else {
                Client::http1_over("https", "localhost", stream).await.unwrap()
            };
            let answer = client.send_streaming(get("/a")).await.unwrap();
            assert_eq!(answer.status(), 200, "{version:?} {protocols:?}");
            assert_eq!(answer.version() == Version::HTTP_2, chosen.as_deref() == Some(H2));
        }
    }
    let seen = origin.requests("/a").pop().unwrap();
    let rows = [("x-forwarded-proto", "https"), ("x-forwarded-for", "127.0.0.1")];
    for (name, want) in rows {
        assert_eq!(seen.header(name), Some(want), "{name}");
    }
    assert_eq!(edge.metric("edge_tls_handshakes_total").await, 8.0);
    eventually("all connections are closed", WAIT_TIMEOUT, async || {
        (edge.metric("edge_tls_connections").await == 0.0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn old_versions_are_refused_where_a_newer_one_is_demanded() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |edge| {
        edge.tls.as_mut().unwrap().min_version = TlsVersion::Tls13;
    })
    .await;
    let stream = TcpStream::connect(address(edge.https())).await.unwrap();
    tls_handshake(stream, "localhost", only(&TLS12, &[])).await.unwrap_err();
    open(&edge, "localhost", only(&TLS13, &[])).await;
}

#[tokio::test]
async fn each_name_has_its_certificate() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let certificates: [&[&str]; 2] = [&["a.example", "www.a.example"], &["b.example", "127.0.0.1"]];
    let edge = EdgeProcess::with_tls(&origin, &certificates, |_| {}).await;
    for name in ["a.example", "www.a.example", "b.example"] {
        assert_eq!(ask(&edge, name, "/a").await.status, 200, "{name}");
    }
    // Without a name, clients get the first certificate, which does not have the address.
    for name in ["c.example", "127.0.0.1"] {
        let stream = TcpStream::connect(address(edge.https())).await.unwrap();
        tls_handshake(stream, name, client_config(&[])).await.unwrap_err();
    }
    let refused = "edge_tls_handshakes_total{result=\"no_certificate\"}";
    eventually("the unknown name is counted", WAIT_TIMEOUT, async || {
        (edge.metric(refused).await == 1.0).then_some(())
    })
    .await;
    let left = edge.metric("edge_certificate_validity_seconds{name=\"a.example\"}").await;
    assert!((29.0..=30.0).contains(&(left / 86_400.0)), "{left}");
}

#[tokio::test]
async fn a_connection_carries_the_hosts_of_its_certificate() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let certificates: [&[&str]; 2] = [&["a.example", "www.a.example"], &["b.example"]];
    let edge = EdgeProcess::with_tls(&origin, &certificates, |_| {}).await;
    let stream = open(&edge, "a.example", client_config(&[HTTP11])).await;
    let mut client = Client::http1_over("https", "a.example", stream).await.unwrap();
    let rows = [
        ("a.example", 200),
        ("www.a.example:443", 200),
        ("b.example", 421),
        ("without.example", 200), // no other connection would have its certificate
    ];
    for (host, status) in rows {
        let mut request = get("/a");
        request.headers_mut().insert("host", host.parse().unwrap());
        let reply = client.send(request).await.unwrap();
        assert_eq!(reply.status, status, "{host}");
        if status == 421 {
            assert_eq!(reply.problem_code(), "other_certificate");
        }
    }
}

#[tokio::test]
async fn renewed_files_are_taken_over_while_it_runs() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = EdgeProcess::with_tls(&origin, &[&["a.example"]], |_| {}).await;
    assert_eq!(ask(&edge, "a.example", "/a").await.status, 200);
    save_certificate(edge.home(), "0", &["a.example", "new.example"]);
    eventually("the new name has a certificate", WAIT_TIMEOUT, async || {
        let stream = TcpStream::connect(address(edge.https())).await.unwrap();
        tls_handshake(stream, "new.example", client_config(&[])).await.ok()
    })
    .await;
    assert_eq!(ask(&edge, "a.example", "/a").await.status, 200);
}

#[tokio::test]
async fn sessions_resume_at_every_core() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |edge| {
        edge.cores = Some(4.try_into().unwrap());
    })
    .await;
    for version in [&TLS12, &TLS13] {
        let settings = Arc::new(only(version, &[]));
        for number in 0..12 {
            let stream = TcpStream::connect(address(edge.https())).await.unwrap();
            let mut stream =
                tls_handshake(stream, "localhost", Arc::clone(&settings)).await.unwrap();
            let kind = stream.get_ref().1.handshake_kind();
            let want = if number == 0 { HandshakeKind::Full } else { HandshakeKind::Resumed };
            assert_eq!(kind, Some(want), "{version:?}, connection {number}");
            // Tickets of TLS 1.3 come with the first answer.
            let request = b"GET /a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
            stream.write_all(request).await.unwrap();
            let mut answer = Vec::new();
            stream.read_to_end(&mut answer).await.unwrap(); // fails without a last word of TLS
            assert!(answer.starts_with(b"HTTP/1.1 200 "), "{}", String::from_utf8_lossy(&answer));
        }
    }
    assert_eq!(edge.metric("edge_tls_handshakes_total{result=\"resumed\"}").await, 22.0);
}
