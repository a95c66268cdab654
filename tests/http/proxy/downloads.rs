//! Clients that slow down during a download, or close their side of the connection.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::wait::WAIT_TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Requests `/`, and reads until the response has `text`.
async fn start_download(edge: &EdgeProcess, text: &str) -> TcpStream {
    let mut client = TcpStream::connect(edge.address()).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n").await.unwrap();
    let mut received = Vec::new();
    while !received.ends_with(text.as_bytes()) {
        received.push(client.read_u8().await.unwrap());
    }
    client
}

/// The state of the edge's end of the connection, and its unacknowledged bytes.
#[cfg(target_os = "linux")]
fn read_edge_socket(client: &TcpStream) -> Option<(String, u64)> {
    let [edge, own] = [client.peer_addr(), client.local_addr()].map(|it| it.map(|it| it.port()));
    let ports = format!(":{:04X} 0100007F:{:04X} ", edge.ok()?, own.ok()?);
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let mut fields = table.split_once(&ports)?.1.split([' ', ':']);
    Some((fields.next()?.to_owned(), u64::from_str_radix(fields.next()?, 16).ok()?))
}

/// Shuts down the sending side, and waits until that has reached the edge's socket.
#[cfg(target_os = "linux")]
async fn half_close(client: &mut TcpStream) {
    client.shutdown().await.unwrap();
    meridian_tests::wait::eventually(
        "the edge has the end of the request",
        WAIT_TIMEOUT,
        async || read_edge_socket(client).is_none_or(|(state, _)| state != "01").then_some(()),
    )
    .await;
}

/// The edge sees progress only when half of these bytes have gone, which must take less than
/// `send_timeout`. The portable code cannot limit them without limiting the rate.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[tokio::test]
async fn a_fast_client_has_few_unsent_bytes_when_it_slows_down() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/", ok(vec![0; 60 << 20]).header("cache-control", "no-store"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let mut client = start_download(&edge, "\r\n\r\n").await;
    socket2::SockRef::from(&client).set_recv_buffer_size(64 << 10).unwrap();
    let mut max = 0;
    for _ in 0..meridian_tests::size::choose_size(20, 200) {
        // Reading the table is slow enough to fill the queue.
        max = max.max(read_edge_socket(&client).map_or(0, |(_, queued)| queued));
        client.read_exact(&mut vec![0; 256 << 10]).await.unwrap();
    }
    assert!((1..512 << 10).contains(&max), "{max} bytes");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_client_that_half_closes_gets_the_rest_of_its_file() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    origin.script("/", ok("first").header("content-length", "9").then_wait_for(&gate, "rest"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let mut client = start_download(&edge, "first").await;
    half_close(&mut client).await;
    assert_eq!(edge.metric("edge_upstream_in_flight").await, 1.0);
    gate.open();
    let mut rest = String::new();
    client.read_to_string(&mut rest).await.unwrap();
    assert_eq!(rest, "rest");
}

/// The cache hands over this body in one piece, so the response has ended while most of it is unsent.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_half_close_does_not_discard_the_unsent_end_of_a_response() {
    const SIZE: usize = 1_000_000;
    let origin = ScriptedOrigin::start().await;
    origin.script("/", ok(vec![7; SIZE]).header("cache-control", "public, max-age=3600"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for _ in 0..4 {
        let mut client = start_download(&edge, "\r\n\r\n").await;
        half_close(&mut client).await;
        let mut body = Vec::new();
        client.read_to_end(&mut body).await.unwrap();
        assert_eq!(body.len(), SIZE);
    }
}

#[tokio::test]
async fn a_silent_stream_ends_with_its_client() {
    let origin = ScriptedOrigin::start().await;
    let never = Gate::closed();
    let events = ok("data: 1").header("content-type", "text/event-stream");
    origin.script("/", events.then_wait_for(&never, "data: 2"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let mut client = start_download(&edge, "data: 1").await;
    client.shutdown().await.unwrap();
    let ended =
        tokio::time::timeout(WAIT_TIMEOUT, client.read_to_end(&mut Vec::new())).await.is_ok();
    assert!(ended, "the stream stays open");
}
