//! Slow downloads of large files stay within the memory limits, and other clients do not notice them.

use std::net::SocketAddr;

use bytes::Bytes;
use http::Method;
use meridian_config::edge::Edge;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::process::{Process, measure_memory, raise_open_files};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

const MIB: u64 = 1 << 20;
/// More than socket buffers take.
const FILE: usize = 8 << 20;
/// Together, these files exceed the 100 MiB by which a bounded edge may grow.
const DOWNLOADS: usize = 14;

/// An origin that answers every unscripted path with a file.
async fn files() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok(Bytes::from(vec![b'x'; FILE])).header("cache-control", "max-age=600"));
    origin
}

/// An edge that does not close the connections of clients that have paused.
async fn edge(origin: &ScriptedOrigin, change: impl FnOnce(&mut Edge)) -> EdgeProcess {
    EdgeProcess::start(origin, |edge| {
        edge.accept.send_timeout = HumanDuration::secs(3_600);
        edge.accept.min_rate = ByteSize::bytes(0);
        edge.cache.max_body = ByteSize::mib(16);
        change(edge);
    })
    .await
}

/// A client that has read the response head, and no more.
struct Paused {
    stream: TcpStream,
    head: String,
}

impl Paused {
    async fn start(edge: &EdgeProcess, path: &str) -> Self {
        let address: SocketAddr = edge.url().trim_start_matches("http://").parse().unwrap();
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(64 << 10).unwrap();
        let mut stream = socket.connect(address).await.unwrap();
        let request =
            format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        let head = String::from_utf8(head).unwrap();
        assert!(head.starts_with("HTTP/1.1 200"), "{path}: {head}");
        Self { stream, head }
    }

    async fn finish(mut self) {
        let mut body = Vec::new();
        self.stream.read_to_end(&mut body).await.unwrap();
        assert!(body == vec![b'x'; FILE], "{} bytes after {}", body.len(), self.head);
    }
}

async fn read_status(edge: &EdgeProcess) -> Value {
    Client::get(&format!("{}/v1/status", edge.admin())).await.json()["memory"].clone()
}

/// Starts the downloads. Returns them, and how many files were cached for a while.
async fn download_past_the_cache(edge: &EdgeProcess) -> (Vec<Paused>, usize) {
    let (mut downloads, mut cached) = (Vec::new(), 0);
    for number in 0..DOWNLOADS {
        let download = Paused::start(edge, &format!("/{number}")).await;
        cached += usize::from(!download.head.contains("no-room"));
        eventually("the file is cached or passed through", WAIT_TIMEOUT, async || {
            (edge.metric("edge_fetches").await == 0.0).then_some(())
        })
        .await;
        downloads.push(download);
    }
    (downloads, cached)
}

#[tokio::test]
async fn evicted_bodies_that_clients_read_use_up_the_in_flight_limit() {
    let origin = files().await;
    let page = ok(vec![b'p'; 200_000]).header("cache-control", "max-age=600");
    origin.script("/page", page);
    let with_limit = async |in_flight| {
        edge(&origin, |edge| {
            edge.cache.capacity = ByteSize::mib(20);
            edge.cache.in_flight = ByteSize::mib(in_flight);
        })
        .await
    };
    let mut bounded = with_limit(32).await;
    let (pid, mut client) = (bounded.process().pid(), Client::http1(bounded.url()).await.unwrap());
    let before = measure_memory(pid);
    let (downloads, cached) = download_past_the_cache(&bounded).await;
    assert_eq!(cached, 6, "two in the cache, and four evicted");
    let growth = measure_memory(pid) - before;
    assert!(growth < 100 * MIB, "{growth} bytes");
    eventually("the status shows them", WAIT_TIMEOUT, async || {
        (read_status(&bounded).await["evicted_bytes"] == 32 * MIB).then_some(())
    })
    .await;
    client.get_path("/page").await;
    assert!(client.get_path("/page").await.cache_status().contains("hit"));
    for download in downloads {
        download.finish().await;
    }
    eventually("the memory is released", WAIT_TIMEOUT, async || {
        (bounded.metric("edge_in_flight_bytes").await == 0.0).then_some(())
    })
    .await;

    // The broken variant has room for all of them.
    let mut unbounded = with_limit(1_024).await;
    let (_downloads, cached) = download_past_the_cache(&unbounded).await;
    assert_eq!(cached, DOWNLOADS);
    assert!(measure_memory(unbounded.process().pid()) > (DOWNLOADS * FILE) as u64);
}

#[tokio::test]
async fn slow_misses_hold_at_most_a_quarter_of_the_limit() {
    let origin = files().await;
    let edge = edge(&origin, |edge| edge.memory.limit = Some(ByteSize::mib(256))).await;
    let (_downloads, cached) = download_past_the_cache(&edge).await;
    assert_eq!(cached, 8, "the cache alone has room for more");
}

#[tokio::test]
async fn the_cache_shrinks_to_fit_the_memory_limit() {
    let origin = files().await;
    let mut edge = edge(&origin, |edge| edge.memory.limit = Some(ByteSize::mib(128))).await;
    for number in 0..18 {
        assert_eq!(edge.get(&format!("/{number}")).await.body.len(), FILE);
        let used = measure_memory(edge.process().pid());
        assert!(used < 128 * MIB, "{used} bytes after {number} files");
    }
    let status = read_status(&edge).await;
    assert_eq!(
        (&status["limit_source"], &status["pressure"]),
        (&"memory.limit".into(), &"high".into())
    );
    assert!(edge.metric("edge_store_bytes").await > FILE as f64, "it still caches: {status}");
    assert_eq!(edge.metric("edge_memory_limit_bytes").await, (128 * MIB) as f64);
    assert_eq!(edge.metric("edge_memory_pressure").await, 1.0);
    assert!(edge.process().stderr().contains("cache.capacity is lowered"));
    let shown = Process::run(&["status", edge.admin()]).await.stdout;
    for part in ["memory_pressure", "128.0 MiB", "evicted"] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
}

#[tokio::test]
async fn new_connections_wait_while_nothing_can_be_freed() {
    const CLIENTS: usize = 300;
    raise_open_files();
    let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
    origin.script("/upload", ok("stored").wait_for(&gate));
    let edge = edge(&origin, |edge| {
        edge.memory.limit = Some(ByteSize::mib(128));
        edge.accept.body_memory = ByteSize::mib(256);
        edge.accept.header_timeout = HumanDuration::secs(300);
        edge.origin[0].retry_buffer = ByteSize::mib(16);
    })
    .await;
    let (mut uploads, body) = (JoinSet::new(), Bytes::from(vec![b'u'; 16 << 20]));
    for _ in 0..8 {
        let (url, body) = (format!("{}/upload", edge.url()), body.clone());
        uploads.spawn(async move { Client::request(Method::PUT, &url, &[], body).await });
    }
    eventually("the uploads fill the memory", WAIT_TIMEOUT, async || {
        let is_critical = read_status(&edge).await["pressure"] == "critical";
        (origin.count("/upload") == 8 && is_critical).then_some(())
    })
    .await;
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(Client::http1(edge.url()).await.unwrap());
    }
    let count_open = async || edge.metric("edge_connections").await;
    eventually("the first are accepted", WAIT_TIMEOUT, async || {
        (count_open().await >= 250.0).then_some(())
    })
    .await;
    origin.script("/page", ok("page"));
    assert_eq!(clients[0].get_path("/page").await.text(), "page");
    assert!(count_open().await < CLIENTS as f64, "the others wait");
    gate.open();
    assert!(uploads.join_all().await.iter().all(|reply| reply.text() == "stored"));
    assert_eq!(clients[CLIENTS - 1].get_path("/page").await.text(), "page");
}

#[tokio::test]
async fn open_connections_get_no_large_miss_while_nothing_can_be_freed() {
    let origin = files().await;
    let gate = Gate::closed();
    origin.script("/upload", ok("stored").wait_for(&gate));
    origin.script("/page", ok(vec![b'p'; 200_000]));
    let edge = edge(&origin, |edge| {
        edge.memory.limit = Some(ByteSize::mib(128));
        edge.accept.body_memory = ByteSize::mib(256);
        edge.origin[0].retry_buffer = ByteSize::mib(16);
    })
    .await;
    let mut downloads = Vec::new();
    for number in 0..48 {
        downloads.push(Paused::start(&edge, &format!("/{number}")).await);
    }
    // Uploads fill the rest sooner than a thousand further downloads.
    let mut uploads = JoinSet::new();
    for _ in 0..6 {
        let url = format!("{}/upload", edge.url());
        let body = Bytes::from(vec![b'u'; 16 << 20]);
        uploads.spawn(async move { Client::request(Method::PUT, &url, &[], body).await });
    }
    let refused = eventually("a download is refused", WAIT_TIMEOUT, async || {
        (origin.count("/upload") == 6).then_some(())?;
        Some(edge.get("/late").await).filter(|reply| reply.status != 200)
    })
    .await;
    assert!(
        refused.status == 503 && format!("{refused:?}").contains("memory.limit"),
        "{refused:?}"
    );
    assert_eq!(edge.get("/page").await.body.len(), 200_000);
    downloads.pop().unwrap().finish().await;
}

/// More slow downloads than `origin.max_requests`, next to a client with misses.
async fn check_slow_downloads(count: usize, change: impl FnOnce(&mut Edge)) {
    raise_open_files();
    let origin = files().await;
    let mut edge = edge(&origin, |edge| {
        edge.memory.limit = Some(ByteSize::mib(256));
        change(edge);
    })
    .await;
    let (mut downloads, mut client) = (Vec::new(), Client::http1(edge.url()).await.unwrap());
    for number in 0..count {
        downloads.push(Paused::start(&edge, &format!("/{number}")).await);
        let page = format!("/page/{number}");
        origin.script(&page, ok("page").header("cache-control", "max-age=600"));
        assert_eq!(client.get_path(&page).await.text(), "page");
    }
    assert!(client.get_path(&format!("/page/{}", count - 1)).await.cache_status().contains("hit"));
    let used = measure_memory(edge.process().pid());
    assert!(used < 256 * MIB, "{used} bytes: {}", read_status(&edge).await);
    for download in downloads.into_iter().step_by(100) {
        download.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_downloads_leave_the_origin_to_other_clients() {
    check_slow_downloads(48, |edge| {
        edge.origin[0].max_requests = Some(24.try_into().unwrap());
        edge.origin[0].max_slow_requests = Some(4_096.try_into().unwrap());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_downloads_leave_the_origin_to_other_clients_at_scale() {
    check_slow_downloads(600, |_| {}).await;
}
