//! HTTP/3: the same site as over TCP, large bodies, many streams, clients that move or cancel.

use bytes::Bytes;
use http::{Method, Request};
use meridian_config::edge::Edge;
use meridian_config::tls::ClearText;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::{Client, Reply, get};
use meridian_tests::cluster::address;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::http3::Http3;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::tls::{client_config, tls_handshake};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// Names of the certificate.
const LOCAL: &[&str] = &["127.0.0.1", "localhost"];
/// `H3_REQUEST_CANCELLED` (RFC 9114 §8.1).
const CANCELLED: u32 = 0x10c;

async fn edge(origin: &ScriptedOrigin, change: impl FnOnce(&mut Edge)) -> EdgeProcess {
    EdgeProcess::with_http3(&origin.address(), &[LOCAL], change).await
}

/// Asks for `path` of `localhost` over TCP.
async fn over_tcp(edge: &EdgeProcess, path: &str) -> Reply {
    let stream = TcpStream::connect(address(edge.https())).await.unwrap();
    let stream = tls_handshake(stream, "localhost", client_config(&[])).await.unwrap();
    let mut client = Client::http1_over("https", "localhost", stream).await.unwrap();
    client.send(get(path)).await.unwrap()
}

fn content(length: u32) -> Bytes {
    (0..length).map(|n| u8::try_from(n / 3 % 251).unwrap()).collect()
}

#[tokio::test]
async fn a_site_is_the_same_over_http3() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a").header("cache-control", "max-age=60"));
    let edge = edge(&origin, |edge| {
        edge.site[0].https = ClearText::Only;
        edge.site[0].hsts = HumanDuration::secs(60);
        edge.site[0].hosts = vec!["shop.example".parse().unwrap()];
    })
    .await;
    let port = edge.https().rsplit_once(':').unwrap().1.to_owned();
    let alternative = format!("h3=\":{port}\"; ma=86400");
    let mut client = Http3::connect(edge.https(), "localhost").await.unwrap();
    for state in ["fwd=uri-miss", "hit"] {
        let reply = client.send(get("/a")).await.unwrap();
        assert_eq!((reply.status.as_u16(), reply.text()), (200, "a"));
        assert!(reply.cache_status().contains(state), "{reply:?}");
        assert_eq!(reply.header("alt-svc"), Some(alternative.as_str()));
        assert!(reply.header("date").is_some() && reply.header("connection").is_none());
    }
    let over_tcp = over_tcp(&edge, "/a").await;
    assert!(over_tcp.cache_status().contains("hit"), "the key is the same: {over_tcp:?}");
    assert_eq!(over_tcp.header("alt-svc"), Some(alternative.as_str()));
    assert_eq!(edge.get("/a").await.header("alt-svc"), None, "clear text has no alternative");
    let seen = origin.requests("/a").pop().unwrap();
    assert_eq!(seen.header("x-forwarded-proto"), Some("https"));
    assert_eq!(seen.header("x-forwarded-for"), Some("127.0.0.1"));
    assert_eq!(edge.metric("edge_http3_connections").await, 1.0);
    assert_eq!(edge.metric("edge_http3_handshakes_total{result=\"open\"}").await, 1.0);
}

#[tokio::test]
async fn clients_are_not_led_past_the_edge() {
    let (origin, elsewhere) = (ScriptedOrigin::start().await, "h3=\":1\"");
    let answer = ok("a").header("alt-svc", elsewhere).header("cache-control", "max-age=60");
    origin.script("/a", answer);
    let edge = edge(&origin, |_| {}).await;
    let alternative = format!("h3=\":{}\"; ma=86400", edge.https().rsplit_once(':').unwrap().1);
    for state in ["fwd=uri-miss", "hit"] {
        let reply = over_tcp(&edge, "/a").await;
        assert!(reply.cache_status().contains(state), "{reply:?}");
        let announced = reply.headers.get_all("alt-svc");
        assert!(announced.iter().eq([alternative.as_str()]), "{announced:?}");
    }
    assert_eq!(edge.get("/a").await.header("alt-svc"), Some(elsewhere), "it has none of its own");
}

#[tokio::test]
async fn http3_is_off_by_default() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |_| {}).await;
    assert_eq!(over_tcp(&edge, "/a").await.header("alt-svc"), None);
    let port = edge.https().rsplit_once(':').unwrap().1;
    std::net::UdpSocket::bind(format!("127.0.0.1:{port}")).unwrap();
}

#[tokio::test]
async fn a_connection_carries_only_hosts_of_its_certificate() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let certificates: [&[&str]; 2] = [&["a.example", "www.a.example"], &["b.example"]];
    let edge = EdgeProcess::with_http3(&origin.address(), &certificates, |_| {}).await;
    let mut client = Http3::connect(edge.https(), "a.example").await.unwrap();
    for (host, status) in [("a.example", 200), ("www.a.example", 200), ("b.example", 421)] {
        client.requests.authority = host.to_owned();
        assert_eq!(client.send(get("/a")).await.unwrap().status, status, "{host}");
    }
    Http3::connect(edge.https(), "unknown.example").await.unwrap_err();
    let refused = "edge_http3_handshakes_total{result=\"no_certificate\"}";
    eventually("the unknown name is counted", WAIT_TIMEOUT, async || {
        (edge.metric(refused).await == 1.0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn bodies_of_all_sizes_arrive_complete_in_both_directions() {
    let origin = ScriptedOrigin::start().await;
    let edge = edge(&origin, |edge| {
        edge.cache.max_body = ByteSize::mib(64);
    })
    .await;
    let mut client = Http3::connect(edge.https(), "localhost").await.unwrap();
    for length in [0, 1, 4_000, 70_000, 1 << 20, (20 << 20) + 7] {
        let (path, body) = (format!("/{length}"), content(length));
        origin.script(&path, ok(body.clone()).header("cache-control", "max-age=3600"));
        for _ in 0..2 {
            let reply = client.send(get(&path)).await.unwrap();
            assert!(reply.body == body, "{length}: {} bytes", reply.body.len());
        }
        assert_eq!(origin.count(&path), 1);
        let put = Request::builder().method(Method::PUT).uri(&path).body(body.clone()).unwrap();
        assert_eq!(client.send(put).await.unwrap().status, 200);
        let seen = origin.requests(&path).pop().unwrap();
        assert!(seen.method == Method::PUT && seen.body == body, "{} bytes", seen.body.len());
    }
}

#[tokio::test]
async fn many_requests_share_a_connection() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/n", |seen| ok(seen.header("x-n").unwrap().to_owned()));
    let edge = edge(&origin, |_| {}).await;
    let client = Http3::connect(edge.https(), "localhost").await.unwrap();
    let mut tasks = JoinSet::new();
    for number in 0..500 {
        let mut requests = client.requests.clone();
        tasks.spawn(async move {
            let mut request = get("/n");
            request.headers_mut().insert("x-n", number.into());
            let reply = requests.send(request).await.unwrap();
            assert_eq!(reply.text(), number.to_string());
        });
    }
    tasks.join_all().await;
}

#[tokio::test]
async fn a_client_that_moves_keeps_its_connection() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = edge(&origin, |edge| edge.cores = Some(4.try_into().unwrap())).await;
    let mut client = Http3::connect_migrating(edge.https(), "localhost").await.unwrap();
    for number in 0..20 {
        client.migrate();
        let reply = client.send(get("/a")).await;
        assert_eq!(reply.unwrap().text(), "a", "request {number}");
    }
    assert_eq!(edge.metric("edge_http3_handshakes_total{result=\"open\"}").await, 1.0);
    assert!(edge.metric("edge_http3_moved_datagrams_total{result=\"handed_over\"}").await > 0.0);
}

#[tokio::test]
async fn a_cancelled_request_leaves_the_others_alone() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    origin.script("/slow", ok("slow").wait_for(&gate));
    origin.script("/a", ok("a"));
    let edge = edge(&origin, |_| {}).await;
    let mut client = Http3::connect(edge.https(), "localhost").await.unwrap();
    let mut asked =
        client.requests.send_head(Request::get("/slow").body(()).unwrap()).await.unwrap();
    asked.finish().await.unwrap();
    eventually("the origin is asked", WAIT_TIMEOUT, async || {
        (origin.count("/slow") == 1).then_some(())
    })
    .await;
    asked.stop_sending(h3::error::Code::from(u64::from(CANCELLED)));
    drop(asked);
    assert_eq!(client.send(get("/a")).await.unwrap().text(), "a");
    gate.open();
}
