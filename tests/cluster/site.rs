//! One address that browsers stay on, while the edges behind it come and go; site files, their secrets and tests.

mod advice;
mod builds;
pub(crate) mod changes;
mod dropped_paths;
mod files;
mod homes;
mod live_tests;
mod outage_advice;
mod outage_edits;
mod outage_purges;
mod outage_queries;
mod outage_report;
mod outage_states;
mod presets;
mod rejections;
mod round_trip;
mod secrets;
mod short_reports;
mod static_files;
mod test_command;
mod traffic;
mod uncompressed;
mod withheld_advice;

use std::cell::Cell;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{Method, StatusCode};
use meridian_tests::client::Client;
use meridian_tests::cluster::{Cluster, address};
use meridian_tests::origin::{Gate, ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, scaled};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Clients that ask at once.
const CLIENTS: usize = 4;

/// Answers that each must have before an edge is killed, and after that.
const ENOUGH: usize = 15;

#[tokio::test]
async fn logins_uploads_streams_and_websockets_pass_the_site_address() {
    let origin = ScriptedOrigin::start().await;
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra,nrt"]).await;
    check_login(&origin, &cluster).await;
    check_upload_and_event_stream(&origin, &cluster).await;
    check_websocket(&cluster).await;
}

/// A login stays where it was made, and the origin knows its client.
async fn check_login(origin: &ScriptedOrigin, cluster: &Cluster) {
    origin.script_fn("/login", |_: &ReceivedRequest| {
        status(303).header("location", "/home").header("set-cookie", "session=7; HttpOnly")
    });
    origin.script_fn("/home", |seen: &ReceivedRequest| match seen.header("cookie") {
        Some("session=7") => ok("welcome").header("cache-control", "private, no-store"),
        _ => status(403),
    });
    let site = cluster.file().site;
    let opens = [("sec-fetch-mode", "navigate")];
    let opened = Client::get_with(&format!("{}/login", cluster.file().front), &opens).await;
    assert_eq!(opened.header("location"), Some(format!("{site}/login").as_str()));

    let login = format!("{site}/login");
    let reply = Client::request(Method::POST, &login, &[], Bytes::from("user=a")).await;
    assert_eq!((reply.status, reply.header("location")), (StatusCode::SEE_OTHER, Some("/home")));
    let cookie = reply.header("set-cookie").unwrap().split(';').next().unwrap().to_owned();
    let claims = [("cookie", cookie.as_str()), ("x-forwarded-for", "198.51.100.1")];
    for from in ["fra", "nrt"] {
        let home = format!("{site}/home?meridian-from={from}");
        let visit = async || {
            let reply = Client::get_with(&home, &claims).await;
            assert_eq!((reply.status, reply.text()), (StatusCode::OK, "welcome"));
            reply.cache_status().starts_with(&format!("{from}-1;")).then_some(())
        };
        cluster.tolerate_failover(format!("{from}-1 serves its clients"), visit).await;
    }
    // Another address of this machine, to tell the client from the front door.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    let mut client = socket.connect(address(&site).parse().unwrap()).await.unwrap();
    let ask =
        "GET /home HTTP/1.1\r\nHost: a\r\nCookie: session=7\r\nX-Forwarded-For: 8.8.8.8\r\n\r\n";
    client.write_all(ask.as_bytes()).await.unwrap();
    read_until(&mut client, "welcome").await;
    let seen = origin.requests("/home");
    let mut reported: Vec<_> =
        seen.iter().map(|seen| seen.header("x-forwarded-for").unwrap()).collect();
    reported.dedup();
    assert_eq!(reported, ["127.0.0.1", "127.0.0.2"]);
    let mut names = seen.iter().flat_map(|seen| seen.headers.keys());
    assert!(names.all(|name| !name.as_str().starts_with("meridian-")));
}

#[tokio::test]
async fn only_a_trusted_proxy_reports_port_prefix_and_real_ip() {
    let origin = ScriptedOrigin::start().await;
    let claims = [
        ("x-forwarded-port", "8443"),
        ("x-forwarded-prefix", "/shop"),
        ("x-real-ip", "198.51.100.1"),
    ];
    origin.script_fn("/a", move |seen: &ReceivedRequest| {
        let values = claims.map(|(name, _)| seen.header(name).unwrap_or("-"));
        ok(format!("{} end", values.join(" ")))
    });
    let url = origin.url();
    let cluster =
        Cluster::start(&[&url, "--regions", "fra", "--trust-proxy", "127.0.0.2/32"]).await;
    let site = cluster.file().site;
    let lines = claims.map(|(name, value)| format!("{name}: {value}\r\n")).concat();
    for (from, want) in [("127.0.0.2", "8443 /shop 198.51.100.1 end"), ("127.0.0.3", "- - - end")] {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
        let mut client = socket.connect(address(&site).parse().unwrap()).await.unwrap();
        let request = format!("GET /a HTTP/1.1\r\nHost: a\r\n{lines}\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        read_until(&mut client, want).await;
    }
}

async fn check_upload_and_event_stream(origin: &ScriptedOrigin, cluster: &Cluster) {
    let gate = Gate::closed();
    origin.script_fn("/upload", |seen: &ReceivedRequest| ok(seen.body.len().to_string()));
    let first = ok("data: 1\n\n").header("content-type", "text/event-stream");
    origin.script("/events", first.then_wait_for(&gate, "data: 2\n\n"));
    let site = cluster.file().site;
    let body = Bytes::from(vec![7; 5 << 20]);
    let upload = format!("{site}/upload");
    let reply = Client::request(Method::POST, &upload, &[], body).await;
    assert_eq!(reply.text(), (5 << 20).to_string());

    let mut events = TcpStream::connect(address(&site)).await.unwrap();
    events.write_all(b"GET /events HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    read_until(&mut events, "data: 1").await;
    gate.open();
    read_until(&mut events, "data: 2").await;
}

async fn read_until(stream: &mut TcpStream, end: &str) {
    let mut read = Vec::new();
    let reading = async {
        while !read.ends_with(end.as_bytes()) {
            read.push(stream.read_u8().await.expect("more bytes"));
        }
    };
    let in_time = timeout(scaled(WAIT_TIMEOUT), reading).await.is_ok();
    assert!(in_time, "{end:?} does not come after {:?}", String::from_utf8_lossy(&read));
}

async fn check_websocket(cluster: &Cluster) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = format!("http://{}", listener.local_addr().unwrap());
    let mut serving = JoinSet::new();
    serving.spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            read_until(&mut stream, "\r\n\r\n").await;
            let switched = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\n\
                            Upgrade: websocket\r\n\r\n";
            stream.write_all(switched.as_bytes()).await.unwrap();
            let (mut from, mut to) = stream.split();
            drop(tokio::io::copy(&mut from, &mut to).await);
        }
    });
    let control = cluster.file().controls.first().unwrap().url.clone();
    let chat = json!({"hosts": ["chat.test"], "origins": [origin], "upgrade": ["websocket"]});
    let chat = json!({"value": chat}).to_string();
    let key = format!("{control}/v1/config/site/chat");
    let reply = Client::put_json(&key, &chat, Some(&cluster.token())).await;
    assert!(reply.status.is_success(), "{reply:?}");
    let mut client = eventually("the edge offers a WebSocket", WAIT_TIMEOUT, async || {
        let mut client = TcpStream::connect(address(&cluster.file().site)).await.unwrap();
        let ask = "GET /chat HTTP/1.1\r\nHost: chat.test\r\nConnection: Upgrade\r\n\
                   Upgrade: websocket\r\n\r\n";
        client.write_all(ask.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        timeout(scaled(WAIT_TIMEOUT), client.read_exact(&mut status)).await.unwrap().unwrap();
        (&status == b"HTTP/1.1 101").then_some(client)
    })
    .await;
    read_until(&mut client, "\r\n\r\n").await;
    for word in ["one", "two"] {
        client.write_all(word.as_bytes()).await.unwrap();
        read_until(&mut client, word).await;
    }
}

/// Sends `count` requests on each connection, which must all succeed. Calls `on_response` with the
/// number of responses so far.
async fn send_requests(clients: &mut [Client], count: usize, on_response: impl Fn(usize)) {
    let served = Cell::new(0);
    join_all(clients.iter_mut().enumerate().map(async |(index, client)| {
        for n in 0..count {
            let reply = client.get_path(&format!("/styles.css?n={index}-{}", n % ENOUGH)).await;
            assert_eq!(reply.status, 200, "{reply:?}");
            served.set(served.get() + 1);
            on_response(served.get());
        }
    }))
    .await;
}

#[tokio::test]
async fn clients_notice_nothing_of_an_edge_that_is_killed() {
    let mut cluster =
        Cluster::with_default_timeouts(&["--regions", "fra", "--edges", "2", "--console", "off"])
            .await;
    let file = cluster.file();
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(Client::http1(&file.site).await.unwrap());
    }
    for edge in &file.edges[..choose_size(1, 2)] {
        // The other clients have requests in flight at the kill.
        send_requests(&mut clients, 2 * ENOUGH, |served| {
            if served == CLIENTS * ENOUGH {
                cluster.kill(&edge.name);
            }
        })
        .await;
        let is_back = Cell::new(false);
        let restart = async {
            cluster.wait_for_restart(edge).await;
            all_usable(&cluster).await;
            is_back.set(true);
        };
        let traffic = eventually("the edge is back", WAIT_TIMEOUT * 3, async || {
            send_requests(&mut clients, 3, |_| ()).await;
            is_back.get().then_some(())
        });
        tokio::join!(restart, traffic);
    }
}

/// Waits until the front door sends clients to both edges again.
async fn all_usable(cluster: &Cluster) {
    let file = cluster.file();
    for edge in &file.edges {
        eventually(format!("{} has clients", edge.name), WAIT_TIMEOUT, async || {
            for n in 0..32 {
                let reply = Client::get(&format!("{}/styles.css?n={n}", file.front)).await;
                if reply.header("location")?.starts_with(&format!("{}/", edge.url)) {
                    return Some(());
                }
            }
            None
        })
        .await;
    }
}
