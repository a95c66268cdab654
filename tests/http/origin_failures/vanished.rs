//! An origin whose machine vanishes without closing its connections.

use std::time::Duration;

use futures_util::future::join_all;
use http::Method;
use meridian_config::edge::resilience::FirstByte;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::tls_relay::TestAuthority;
use meridian_tests::variant::keep_origins_direct;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause, timer};
use socket2::SockFilter;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy, sink};
use tokio::net::TcpListener;

use crate::origin_failures::faulty_origin::{FaultyOrigin, Link};

/// The packet filter `ret #0`.
const DROP_ALL: [SockFilter; 1] = [SockFilter::new(6, 0, 0, 0)];

async fn check_vanished(link: Link, method: Method, want: u16) {
    let authority = TestAuthority::new();
    let mut origin = FaultyOrigin::new(link, &authority, false);
    origin.start();
    let backup = ScriptedOrigin::start().await;
    backup.script_default(ok("backup"));
    let edge = EdgeProcess::start(&backup, |edge| {
        let mut main = origin.to_upstream("main");
        main.connect_timeout = timer(1_000);
        main.first_byte_timeout = Some(FirstByte::Fixed(timer(20_000)));
        main.idle_timeout = HumanDuration::secs(600);
        edge.origin.push(main);
        edge.site[0].origins.insert(0, "main".parse().unwrap());
    })
    .await;
    let url = format!("{}/", edge.url());
    let min_idle = if matches!(link, Link::Tcp | Link::Tls) { 2.0 } else { 1.0 };
    let count_idle =
        async || edge.metric("edge_upstream_idle_connections{upstream=\"main\"}").await;
    eventually("the pool has connections", WAIT_TIMEOUT, async || {
        join_all((0..4).map(|_| Client::request(Method::PUT, &url, &[], "".into()))).await;
        (count_idle().await >= min_idle).then_some(())
    })
    .await;
    let filtered = {
        let state = origin.state();
        let mut sockets = state.sockets.iter().map(|socket| &**socket).chain(&state.listener);
        sockets.try_for_each(|socket| socket.attach_filter(&DROP_ALL))
    };
    if let Err(error) = filtered {
        return eprintln!("skipped: cannot attach a packet filter: {error}");
    }
    let reply = Client::request(method, &format!("{url}page"), &[], "".into()).await;
    assert_eq!(reply.status, want, "{link:?}");
    assert_eq!(backup.count("/page"), usize::from(want == 200), "{link:?}");
    assert_eq!(count_idle().await, 0.0, "{link:?}");
}

#[tokio::test]
async fn one_request_finds_that_idle_connections_are_dead() {
    keep_origins_direct();
    let rows = [
        (Link::Tcp, Method::GET, 200),
        (Link::Tls, Method::GET, 200),
        (Link::TlsHttp2, Method::GET, 200),
        (Link::Tcp, Method::POST, 502),
    ];
    join_all(rows.map(|(link, method, want)| check_vanished(link, method, want))).await;
}

#[tokio::test]
async fn a_busy_origin_has_not_vanished() {
    const UPLOAD: usize = 2 << 20;
    keep_origins_direct();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let edge = EdgeProcess::in_front_of(&listener.local_addr().unwrap().to_string(), |edge| {
        edge.origin[0].connect_timeout = HumanDuration::secs(2);
        edge.origin[0].retry_buffer = ByteSize::mib(2); // with the key, makes the upload repeatable
        edge.origin[0].retry.idempotency_keys = true;
    })
    .await;
    // The seconds for which each request stays unread, and its length.
    let requests = [(0, 0), (3, 0), (3, UPLOAD)];
    let serving = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        drop(listener);
        for (seconds, length) in requests {
            pause(Duration::new(seconds, 1)).await;
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            copy(&mut (&mut stream).take(length as u64), &mut sink()).await.unwrap();
            stream.write_all(b"HTTP/1.1 204 \r\n\r\n").await.unwrap();
        }
    };
    let sending = async {
        let url = format!("{}/", edge.url());
        let key = [("idempotency-key", "\"k\"")];
        for (_, length) in requests {
            let reply = Client::request(Method::PUT, &url, &key, vec![0; length].into()).await;
            assert_eq!(reply.status, 204);
        }
    };
    tokio::join!(serving, sending);
}
