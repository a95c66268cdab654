//! The memory of uploads that have been fast, and then pause.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_tests::edge::EdgeProcess;
use meridian_tests::process::{raise_open_files, read_proc_memory};
use meridian_tests::variant::{keep_clients_on_http, keep_origins_direct};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const CLIENTS: usize = 200;
const SENT: usize = 1_200_000;

/// Reads from all connections, and counts the bytes.
async fn discard_bytes(listener: TcpListener, count: Arc<AtomicUsize>) {
    let mut connections = JoinSet::new();
    loop {
        let ((mut stream, _), count) = (listener.accept().await.unwrap(), Arc::clone(&count));
        connections.spawn(async move {
            let mut part = vec![0; 64 << 10];
            while let Ok(length @ 1..) = stream.read(&mut part).await {
                count.fetch_add(length, Ordering::Relaxed);
            }
        });
    }
}

#[tokio::test]
async fn paused_uploads_share_a_budget_for_large_buffers() {
    keep_clients_on_http();
    keep_origins_direct();
    raise_open_files();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, received) = (listener.local_addr().unwrap().to_string(), Arc::default());
    let mut origin = JoinSet::new();
    origin.spawn(discard_bytes(listener, Arc::clone(&received)));
    let mut edge = EdgeProcess::in_front_of(&address, |edge| {
        edge.memory = toml::from_str("limit = '256MiB'").unwrap();
    })
    .await;
    let before = read_proc_memory(edge.process().pid(), "RssAnon");

    let head = "POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 100000000\r\n\r\n";
    let request = [head.as_bytes(), &vec![b'x'; SENT]].concat();
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let mut client = TcpStream::connect(edge.address()).await.unwrap();
        client.write_all(&request).await.unwrap();
        clients.push(client);
    }
    eventually("the origin has all that was sent", WAIT_TIMEOUT, async || {
        (received.load(Ordering::Relaxed) >= CLIENTS * SENT).then_some(())
    })
    .await;

    let grown = read_proc_memory(edge.process().pid(), "RssAnon") - before;
    // The allocator still has some freed buffers. Without the budget, it is 130 MiB or more.
    assert!(grown < 100 << 20, "{} MiB for {} clients", grown >> 20, clients.len());
}
