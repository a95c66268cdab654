//! Large bodies, tunnels and proxies over TLS.

use meridian_control_tls::config::{H2, HTTP11};
use meridian_tests::client::{Client, get};
use meridian_tests::cluster::address;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::tls::{client_config, tls_handshake};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::https::clients::{LOCAL, open};

#[tokio::test]
async fn bodies_of_all_sizes_arrive_complete() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |_| {}).await;
    for length in [0, 1, 4_000, 5_000, 16_384, 65_536, 70_000, 1 << 20, (5 << 20) + 7] {
        let body: Vec<u8> = (0..length).map(|n: u32| u8::try_from(n / 3 % 251).unwrap()).collect();
        let path = format!("/{length}");
        origin.script(&path, ok(body.clone()).header("cache-control", "max-age=3600"));
        for protocol in [HTTP11, H2, HTTP11] {
            let stream = open(&edge, "localhost", client_config(&[protocol])).await;
            let mut client = if protocol == H2 {
                Client::http2_over("https", "localhost", stream).await.unwrap()
            } else {
                Client::http1_over("https", "localhost", stream).await.unwrap()
            };
            for _ in 0..2 {
                let reply = client.send(get(&path)).await.unwrap();
                assert!(reply.body == body, "{length}: {} bytes", reply.body.len());
            }
        }
        assert_eq!(origin.count(&path), 1);
    }
}

async fn head(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8(head).unwrap()
}

#[tokio::test]
async fn other_protocols_pass_through_tls() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = listener.local_addr().unwrap();
    let echo = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let asked = head(&mut stream).await;
        assert!(asked.contains("x-forwarded-proto: https\r\n"), "{asked}");
        let switched = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\n\
                         Upgrade: websocket\r\n\r\n";
        stream.write_all(switched).await.unwrap();
        let (mut from, mut to) = stream.split();
        tokio::io::copy(&mut from, &mut to).await.unwrap();
    };
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |edge| {
        edge.peers.insert("origin-1".parse().unwrap(), server.to_string().parse().unwrap());
        edge.site[0].upgrade = vec!["websocket".parse().unwrap()];
    })
    .await;
    let talk = async {
        let mut stream = open(&edge, "localhost", client_config(&[HTTP11])).await;
        let ask = b"GET /chat HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\n\
                    Upgrade: websocket\r\n\r\n";
        stream.write_all(ask).await.unwrap();
        assert!(head(&mut stream).await.starts_with("HTTP/1.1 101 "));
        for length in [1, 20_000, 300_000] {
            let message = vec![7; length];
            let (mut from, mut to) = tokio::io::split(&mut stream);
            let send = async {
                to.write_all(&message).await.unwrap();
                to.flush().await.unwrap();
            };
            let mut echoed = vec![0; length];
            let (read, ()) = tokio::join!(from.read_exact(&mut echoed), send);
            read.unwrap();
            assert!(echoed == message, "{length}");
        }
    };
    tokio::join!(echo, talk);
}

#[tokio::test]
async fn a_proxy_names_its_client_before_the_handshake() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |edge| {
        edge.accept.trusted_proxies = vec!["127.0.0.1".parse().unwrap()].into();
    })
    .await;
    let headers =
        [("PROXY TCP4 192.0.2.7 127.0.0.1 12345 443\r\n", "192.0.2.7"), ("", "127.0.0.1")];
    for (header, client) in headers {
        let mut stream = TcpStream::connect(address(edge.https())).await.unwrap();
        stream.write_all(header.as_bytes()).await.unwrap();
        let stream = tls_handshake(stream, "localhost", client_config(&[])).await.unwrap();
        let mut connection = Client::http1_over("https", "localhost", stream).await.unwrap();
        assert_eq!(connection.send(get("/a")).await.unwrap().status, 200);
        let seen = origin.requests("/a").pop().unwrap();
        assert_eq!(seen.header("x-forwarded-for"), Some(client));
    }
}
