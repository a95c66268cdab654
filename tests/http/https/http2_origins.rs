//! Origins that choose HTTP/2: shared connections, bodies in both directions, and requests that such an origin
//! does not look at.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use meridian_config::edge::origin_tls::OriginTls;
use meridian_config::edge::{Edge, Upstream};
use meridian_tests::binary::meridian_binary;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::raw_origin::{RawOrigin, send_and_close};
use meridian_tests::size::choose_size;
use meridian_tests::tls_relay::{CloseMode, TestAuthority, TlsRelay, with_http2};
use meridian_tests::variant::keep_origins_direct;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Barrier, Notify};
use tokio::task::JoinSet;
use tokio_rustls::rustls::server::Acceptor;
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor};

const NAME: &str = "shop.example";

/// Offers HTTP/2 to the origin at `address`.
fn offer(address: String, authority: &TestAuthority) -> impl FnOnce(&mut Edge) {
    let tls = OriginTls { http2: true, ..authority.origin_tls() };
    move |edge| {
        edge.peers.insert("origin-1".parse().unwrap(), address.parse().unwrap());
        edge.origin[0].authority = Some(format!("{NAME}:443").parse().unwrap());
        edge.origin[0].tls = Some(tls);
        edge.origin[0].connect_timeout = WAIT_TIMEOUT.into(); // includes the wait for other handshakes
    }
}

#[tokio::test]
async fn one_connection_carries_many_requests() {
    let (authority, origin, gate) =
        (TestAuthority::new(), ScriptedOrigin::start().await, Gate::closed());
    let server = with_http2(authority.server(NAME));
    let relay = TlsRelay::in_front_of(&origin.address(), server, CloseMode::Clean).await;
    let edge = EdgeProcess::start(&origin, offer(relay.address(), &authority)).await;
    let mut asking = JoinSet::new();
    for n in 0..20 {
        let (path, url) = (format!("/{n}"), format!("{}/{n}", edge.url()));
        origin.script(&path, ok(path.clone()).wait_for(&gate));
        asking.spawn(async move { (path, Client::get(&url).await) });
    }
    eventually("all requests arrive at once", WAIT_TIMEOUT, async || {
        (0..20).all(|n| origin.count(&format!("/{n}")) == 1).then_some(())
    })
    .await;
    gate.open();
    for (path, reply) in asking.join_all().await {
        assert_eq!((reply.status.as_u16(), reply.text()), (200, &*path));
    }
    assert_eq!(relay.handshakes(), [1, 0]);
    assert_eq!(origin.requests("/1")[0].header("host"), Some(NAME));
}

#[tokio::test]
async fn bodies_pass_whole_and_broken_ones_are_not_stored() {
    let (authority, origin) = (TestAuthority::new(), ScriptedOrigin::start().await);
    let server = with_http2(authority.server(NAME));
    let relay = TlsRelay::in_front_of(&origin.address(), server, CloseMode::Clean).await;
    let edge = EdgeProcess::start(&origin, offer(relay.address(), &authority)).await;
    let large = Bytes::from(vec![7; 3 << 20]);
    origin.script_fn("/upload", |seen| ok(seen.body.len().to_string()));
    origin.script("/large", ok(large.clone()).header("cache-control", "max-age=60"));
    let gate = Gate::closed();
    gate.open();
    let cut =
        ok("half").header("cache-control", "max-age=60").then_wait_for(&gate, "more").then_abort();
    origin.script("/cut", cut);

    let upload = format!("{}/upload", edge.url());
    let reply = Client::request(Method::POST, &upload, &[], large.clone()).await;
    assert_eq!(reply.text(), large.len().to_string());
    for _ in 0..2 {
        let reply = edge.get("/large").await;
        assert!(reply.body == large, "{} bytes", reply.body.len());
    }
    assert_eq!(origin.count("/large"), 1);
    let cut = format!("{}/cut", edge.url());
    for _ in 0..2 {
        // The origin may break off before the edge has seen the head.
        let reply = Client::try_get(&cut).await;
        assert!(reply.as_ref().map_or(true, |reply| reply.status.as_u16() == 502), "{reply:?}");
    }
    let reply = Client::request(Method::HEAD, &upload, &[], Bytes::new()).await;
    assert_eq!(reply.status.as_u16(), 200);
}

#[tokio::test]
async fn an_origin_without_http2_gets_http11() {
    let (authority, origin) = (TestAuthority::new(), ScriptedOrigin::start().await);
    origin.script("/a", ok("a"));
    let relay =
        TlsRelay::in_front_of(&origin.address(), authority.server(NAME), CloseMode::Clean).await;
    let edge = EdgeProcess::start(&origin, offer(relay.address(), &authority)).await;
    for _ in 0..5 {
        assert_eq!(edge.get("/a").await.text(), "a");
    }
    assert_eq!(relay.handshakes(), [1, 0], "idle connections are used again");
}

/// `Via` has the version in which the edge received the response.
#[tokio::test]
async fn only_grpc_uses_http2_unless_it_is_configured() {
    let (authority, origin) = (TestAuthority::new(), ScriptedOrigin::start().await);
    origin.script_default(ok("a"));
    let server = with_http2(authority.server("127.0.0.1"));
    let relay = TlsRelay::in_front_of(&origin.address(), server, CloseMode::Clean).await;
    let roots = authority.origin_tls().roots;
    let table = |http2| Some(OriginTls { http2, ..authority.origin_tls() });
    for (tls, usual) in [(None, "1.1"), (table(false), "1.1"), (table(true), "2")] {
        let mut edge = EdgeProcess::start(&origin, |edge| {
            edge.peers.clear();
            edge.origin[0].url = Some(format!("https://{}", relay.address()).parse().unwrap());
            edge.origin[0].tls.clone_from(&tls);
        })
        .await;
        edge.process().signal(Signal::KILL);
        edge.process().wait().await;
        edge.start_again_as(&meridian_binary(), &[("SSL_CERT_FILE", roots.to_str().unwrap())])
            .await;
        let url = format!("{}/a", edge.url());
        for (content_type, want) in [
            ("text/plain", usual),
            ("application/grpc", "2"),
            ("application/grpc-web", usual),
            ("application/grpc+proto", "2"),
            ("application/connect+proto", "2"),
            ("application/proto", usual),
        ] {
            let headers = [("content-type", content_type)];
            let reply = Client::request(Method::POST, &url, &headers, "a".into()).await;
            let version = reply.header("via").and_then(|via| via.split(' ').next());
            assert_eq!((reply.text(), version), ("a", Some(want)), "{content_type}, {tls:?}");
        }
    }
}

/// Like grpcio, it resets the stream of anything but a POST.
async fn serve_only_posts(listener: TcpListener) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let service = service_fn(async |request: Request<Incoming>| {
            (request.method() == Method::POST).then(Response::<String>::default).ok_or("no call")
        });
        let builder = http2::Builder::new(TokioExecutor::new());
        connections.spawn(builder.serve_connection(TokioIo::new(stream), service));
    }
}

#[tokio::test]
async fn reset_streams_open_no_breaker() {
    keep_origins_direct();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let edge = EdgeProcess::in_front_of(&listener.local_addr().unwrap().to_string(), |edge| {
        edge.origin[0].h2c = true;
    })
    .await;
    let calling = async {
        for n in 0..30 {
            assert_eq!(edge.get(&format!("/{n}")).await.status, 502);
        }
        assert_eq!(edge.metric("edge_upstream_up").await, 1.0);
        let url = format!("{}/call", edge.url());
        let headers = [("content-type", "application/grpc")];
        Client::request(Method::POST, &url, &headers, "a".into()).await
    };
    tokio::select! {
        () = serve_only_posts(listener) => panic!("the origin ended"),
        reply = calling => assert_eq!(reply.status, 200, "{reply:?}"),
    }
}

/// A proxy may reset every stream while its application is down.
#[tokio::test]
async fn skips_an_origin_that_resets_what_another_serves() {
    keep_origins_direct();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let backup = ScriptedOrigin::start().await;
    backup.script_default(ok("backup"));
    let edge = EdgeProcess::in_front_of(&listener.local_addr().unwrap().to_string(), |edge| {
        let name = || "backup".parse().unwrap();
        edge.peers.insert(name(), backup.address().parse().unwrap());
        edge.origin.push(Upstream { name: name(), ..edge.origin[0].clone() });
        edge.origin[0].h2c = true;
        edge.origin[0].health.passive_failures = 3;
        edge.site[0].backup_origins.push("backup".parse().unwrap());
    })
    .await;
    let visiting = async {
        for n in 0..30 {
            assert_eq!(edge.get(&format!("/{n}")).await.text(), "backup", "{n}");
        }
        assert_eq!(edge.metric("edge_upstream_up").await, 1.0, "one of the two");
    };
    tokio::select! {
        () = serve_only_posts(listener) => panic!("the origin ended"),
        () = visiting => {}
    }
}

/// Like gRPC servers, it refuses an offer of HTTP/1.1 with an alert, or closes after the handshake.
async fn serve_only_http2(listener: TcpListener, authority: &TestAuthority, sends_alert: bool) {
    while let Ok((stream, _)) = listener.accept().await {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await.unwrap();
        let has_http2 = start.client_hello().alpn().unwrap().any(|name| name == b"h2");
        let mut config = authority.server(NAME);
        config.alpn_protocols =
            if has_http2 || sends_alert { vec![b"h2".to_vec()] } else { Vec::new() };
        let stream = start.into_stream(Arc::new(config)).await;
        if has_http2 {
            let service = service_fn(|_| async { Ok::<_, !>(Response::new(String::new())) });
            let builder = http2::Builder::new(TokioExecutor::new());
            drop(builder.serve_connection(TokioIo::new(stream.unwrap()), service).await);
        }
    }
}

#[tokio::test]
async fn an_origin_without_http11_gets_http2() {
    for sends_alert in [false, true] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let authority = TestAuthority::new();
        let edge = EdgeProcess::in_front_of("127.0.0.1:1", |edge| {
            offer(listener.local_addr().unwrap().to_string(), &authority)(edge);
            edge.origin[0].tls = Some(authority.origin_tls());
            edge.origin[0].retry.enabled = Some(true);
        })
        .await;
        tokio::select! {
            () = serve_only_http2(listener, &authority, sends_alert) => panic!("the origin ended"),
            reply = edge.get("/") => assert_eq!(reply.status, 200, "{sends_alert}"),
        }
    }
}

/// An HTTP/2 server that takes `most` requests at once on a connection, and ends each after `each` of them. It
/// answers none before `together` have come.
async fn server(
    authority: &TestAuthority,
    most: u32,
    each: usize,
    together: usize,
) -> (SocketAddr, Served) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(with_http2(authority.server(NAME))));
    let served = Arc::new(AtomicUsize::new(0));
    let (requests, all) = (Arc::clone(&served), Arc::new(Barrier::new(together)));
    let mut serving = JoinSet::new();
    serving.spawn(async move {
        let mut open = JoinSet::new();
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let (acceptor, served, all) = (acceptor.clone(), Arc::clone(&served), Arc::clone(&all));
            open.spawn(async move {
                let stream = acceptor.accept(stream).await.unwrap();
                let (here, enough) = (Arc::new(AtomicUsize::new(0)), Arc::new(Notify::new()));
                let end = Arc::clone(&enough);
                let service = service_fn(move |request: Request<Incoming>| {
                    let is_last = here.fetch_add(1, Ordering::Relaxed) + 1 >= each;
                    let (served, enough) = (Arc::clone(&served), Arc::clone(&enough));
                    let all = Arc::clone(&all);
                    async move {
                        let body = request.into_body().collect().await.unwrap().to_bytes();
                        all.wait().await;
                        tokio::task::yield_now().await;
                        served.fetch_add(1, Ordering::Relaxed);
                        if is_last {
                            enough.notify_one();
                        }
                        Ok::<_, !>(Response::new(Full::new(body)))
                    }
                });
                let mut builder = http2::Builder::new(TokioExecutor::new());
                builder.max_concurrent_streams(most);
                let connection = builder.serve_connection(TokioIo::new(stream), service);
                let mut connection = std::pin::pin!(connection);
                tokio::select! {
                    _ = connection.as_mut() => return,
                    () = end.notified() => connection.as_mut().graceful_shutdown(),
                }
                drop(connection.await);
            });
        }
    });
    (address, Served { requests, _serving: serving })
}

struct Served {
    requests: Arc<AtomicUsize>,
    _serving: JoinSet<()>,
}

#[tokio::test]
async fn unprocessed_requests_are_retried() {
    for (most, each, together) in [(1, usize::MAX, 1), (100, 1, 1), (5, usize::MAX, 30)] {
        let authority = TestAuthority::new();
        let (address, served) = server(&authority, most, each, together).await;
        let edge =
            EdgeProcess::in_front_of("127.0.0.1:1", offer(address.to_string(), &authority)).await;
        let mut asking = JoinSet::new();
        for n in 0..30 {
            let url = format!("{}/{n}", edge.url());
            asking.spawn(async move {
                let order = Bytes::from(format!("order {n}"));
                (order.clone(), Client::request(Method::POST, &url, &[], order).await)
            });
        }
        for (order, reply) in asking.join_all().await {
            assert_eq!((reply.status.as_u16(), &reply.body), (200, &order), "{most} {each}");
        }
        assert_eq!(served.requests.load(Ordering::Relaxed), 30, "each order once");
    }
}

/// An HTTP/2 server that answers two requests on its first connection with data of no stream, which ends it. It
/// answers all later ones.
async fn broken_once(authority: &TestAuthority) -> (SocketAddr, JoinSet<()>) {
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const WHOLE: u8 = 5; // the flags END_STREAM and END_HEADERS
    const OK: u8 = 0x88; // `:status: 200` (RFC 7541, Appendix A)
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(with_http2(authority.server(NAME))));
    let mut serving = JoinSet::new();
    serving.spawn(async move {
        let mut is_first = true;
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = acceptor.accept(stream).await.unwrap();
            stream.write_all(&[0, 0, 0, SETTINGS, 0, 0, 0, 0, 0]).await.unwrap();
            stream.flush().await.unwrap();
            stream.read_exact(&mut [0; 24]).await.unwrap(); // the preface
            let (mut head, mut requests) = ([0; 9], 0);
            while stream.read_exact(&mut head).await.is_ok() {
                let [a, b, c, kind, _, w, x, y, z] = head;
                let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
                if stream.read_exact(&mut payload).await.is_err() {
                    break;
                }
                requests += usize::from(kind == HEADERS);
                let answer = match (kind, is_first) {
                    (HEADERS, false) => vec![0, 0, 1, HEADERS, WHOLE, w, x, y, z, OK],
                    (HEADERS, true) if requests == 2 => vec![0; 9],
                    _ => continue,
                };
                if stream.write_all(&answer).await.is_err() || stream.flush().await.is_err() {
                    break;
                }
            }
            is_first = false;
        }
    });
    (address, serving)
}

#[tokio::test]
async fn a_broken_answer_fails_no_other_request() {
    let authority = TestAuthority::new();
    let (address, _serving) = broken_once(&authority).await;
    let edge =
        EdgeProcess::in_front_of("127.0.0.1:1", offer(address.to_string(), &authority)).await;
    let (one, other) = tokio::join!(edge.get("/1"), edge.get("/2"));
    assert_eq!([one.status.as_u16(), other.status.as_u16()], [200; 2], "{one:?} {other:?}");
}

#[tokio::test]
async fn a_request_that_the_origin_gives_up_ends_no_connection() {
    let (authority, origin) =
        (TestAuthority::new(), RawOrigin::start(|_| send_and_close("")).await);
    let server = with_http2(authority.server(NAME));
    let relay = TlsRelay::in_front_of(&origin.address(), server, CloseMode::Clean).await;
    let offered = offer(relay.address(), &authority);
    let edge = EdgeProcess::in_front_of("127.0.0.1:1", |edge| {
        offered(edge);
        edge.origin[0].retry.enabled = Some(false);
    })
    .await;
    for n in 0..3 {
        let url = format!("{}/{n}", edge.url());
        let reply = Client::request(Method::DELETE, &url, &[], Bytes::new()).await;
        assert_eq!(reply.status.as_u16(), 502);
    }
    assert_eq!(origin.requests().len(), 3, "only retries ask again");
    assert_eq!(relay.handshakes(), [1, 0]);
}

/// Answers the first request of an h2c connection with `headers`. Its windows take any upload, but
/// it reads nothing while it is `busy`.
async fn answer_once(listener: TcpListener, busy: Duration, headers: &[[&str; 2]]) -> TcpStream {
    const SETTINGS: &[u8] = &[0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 4, 0x40, 0, 0, 0];
    const WINDOW_UPDATE: &[u8] = &[0, 0, 4, 8, 0, 0, 0, 0, 0, 0x40, 0, 0, 0];
    let (mut stream, _) = listener.accept().await.unwrap();
    stream.write_all(&[SETTINGS, WINDOW_UPDATE].concat()).await.unwrap();
    pause(busy).await;
    stream.read_exact(&mut [0; 24]).await.unwrap(); // the preface
    let mut head = [0; 9];
    // Until stream 1 has the flag END_STREAM.
    while head[8] != 1 || head[4] & 1 == 0 {
        stream.read_exact(&mut head).await.unwrap();
        let length = u16::from_be_bytes([head[1], head[2]]);
        stream.read_exact(&mut vec![0; length.into()]).await.unwrap();
    }
    let mut block = vec![0x88]; // `:status: 200`
    for header in headers {
        block.push(0);
        for text in header {
            block.push(text.len().try_into().unwrap());
            block.extend(text.bytes());
        }
    }
    let head = [0, 0, block.len().try_into().unwrap(), 1, 5, 0, 0, 0, 1];
    stream.write_all(&[&head[..], &block].concat()).await.unwrap();
    stream
}

async fn start_h2c_edge() -> (EdgeProcess, TcpListener) {
    keep_origins_direct();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let edge = EdgeProcess::in_front_of(&listener.local_addr().unwrap().to_string(), |edge| {
        edge.origin[0].h2c = true;
        edge.origin[0].between_bytes_timeout = Duration::from_secs(10).into();
    })
    .await;
    (edge, listener)
}

#[tokio::test]
async fn hop_by_hop_headers_are_removed_as_over_http11() {
    let (edge, listener) = start_h2c_edge().await;
    let headers = [
        ["upgrade", "h2,h2c"],
        ["connection", "x-hop"],
        ["x-hop", "1"],
        ["keep-alive", "timeout=5"],
        ["proxy-connection", "close"],
    ];
    let (_open, reply) =
        tokio::join!(answer_once(listener, Duration::ZERO, &headers), edge.get("/"));
    assert_eq!(reply.status, 200);
    assert_eq!(headers.map(|[name, _]| reply.header(name)), [None; 5]);
}

/// The timeout for a vanished machine is at least 10 s, which only the full size outlasts.
#[tokio::test]
async fn a_busy_origin_keeps_its_connection() {
    let (edge, listener) = start_h2c_edge().await;
    let busy = Duration::from_secs(choose_size(0, 15));
    let url = format!("{}/", edge.url());
    let posting = Client::request(Method::POST, &url, &[], vec![0; 2 << 20].into());
    let (_open, reply) = tokio::join!(answer_once(listener, busy, &[]), posting);
    assert_eq!(reply.status, 200);
}
