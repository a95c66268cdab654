//! Clients with slow uploads, and their effect on others.

use std::time::Duration;

use futures_util::future::join_all;
use meridian_config::edge::Edge;
use meridian_config::edge::resilience::FirstByte;
use meridian_config::units::{ByteSize, HumanDuration, Ratio};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::raw;
use meridian_tests::raw_h2::{H2Outcome, RawH2};
use meridian_tests::variant::keep_origins_direct;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause, scaled, timer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::proxy::limit_messages::list_reached_limits;

const SHED: &str = "upstream_connection_limit_reached";
const FILES: &str = "edge_request_body_files_bytes";
const WRITE_TIMEOUTS: &str =
    "edge_fetch_errors_total{upstream=\"origin-1\",error=\"connection_write_timeout\"}";

async fn origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script("/read", ok("read").header("cache-control", "no-store"));
    origin.script("/write", ok("written"));
    origin
}

/// An edge with four slots at its origin and a short queue timeout.
async fn edge(origin: &ScriptedOrigin, change: impl FnOnce(&mut Edge)) -> EdgeProcess {
    EdgeProcess::start(origin, |edge| {
        edge.origin[0].max_requests = Some(4.try_into().unwrap());
        edge.origin[0].max_queue = Some(4.try_into().unwrap());
        edge.origin[0].queue_timeout = HumanDuration::millis(50);
        change(edge);
    })
    .await
}

/// A client that has sent `sent` bytes of a body with this `length`.
async fn slow(edge: &EdgeProcess, length: usize, sent: usize) -> TcpStream {
    let mut stream = TcpStream::connect(edge.address()).await.unwrap();
    let head = format!(
        "POST /write HTTP/1.1\r\nHost: h\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.write_all(&vec![b'x'; sent]).await.unwrap();
    stream
}

async fn answer(mut client: TcpStream, rest: usize) -> String {
    client.write_all(&vec![b'x'; rest]).await.unwrap();
    let mut answer = String::new();
    client.read_to_string(&mut answer).await.unwrap();
    answer
}

async fn reaches(edge: &EdgeProcess, metric: &str, value: f64) {
    eventually(metric, WAIT_TIMEOUT, async || (edge.metric(metric).await == value).then_some(()))
        .await;
}

#[tokio::test]
async fn buffered_uploads_occupy_the_origin_only_when_complete() {
    let origin = origin().await;
    let edge = edge(&origin, |_| {}).await;
    let mut clients = Vec::new();
    for _ in 0..20 {
        clients.push(slow(&edge, 1_000, 10).await);
    }
    reaches(&edge, "edge_request_bodies_bytes", 20_000.0).await;
    assert_eq!(edge.metric("edge_upstream_in_flight").await, 0.0);
    assert_eq!(edge.get("/read").await.text(), "read");
    assert_eq!(origin.count("/write"), 0, "nobody is asked for half a body");
    drop(clients.split_off(1));
    let written = answer(clients.remove(0), 990).await;
    assert!(written.starts_with("HTTP/1.1 200") && written.ends_with("written"), "{written}");
    assert_eq!(origin.requests("/write")[0].body.len(), 1_000);
    reaches(&edge, "edge_request_bodies_bytes", 0.0).await;
    assert_eq!(origin.count("/write"), 1, "who left half-way has asked for nothing");
}

#[tokio::test]
async fn slow_uploads_delay_only_other_uploads() {
    let large = 100_000; // larger than the buffer
    let origin = origin().await;
    let edge = edge(&origin, |_| {}).await;
    let mut clients = Vec::new();
    for n in [1.0, 2.0] {
        clients.push(slow(&edge, large, 10).await);
        reaches(&edge, "edge_upstream_in_flight", n).await;
    }
    let shed = answer(slow(&edge, large, 10).await, 0).await;
    assert!(shed.starts_with("HTTP/1.1 503") && shed.contains(SHED), "{shed}");
    assert!(shed.contains("retry-after: 1"), "{shed}");
    assert_eq!(list_reached_limits(edge.admin()).await, ["origin.upload_share"]);
    for _ in 0..20 {
        assert_eq!(edge.get("/read").await.text(), "read");
    }
    let written = answer(clients.remove(0), large - 10).await;
    assert!(written.ends_with("written"), "{written}");
}

#[tokio::test]
async fn uploads_are_streamed_without_free_memory() {
    let origin = origin().await;
    let edge = edge(&origin, |edge| edge.accept.body_memory = ByteSize::bytes(1_500)).await;
    let first = slow(&edge, 1_000, 10).await;
    reaches(&edge, "edge_request_bodies_bytes", 1_000.0).await;
    let second = slow(&edge, 1_000, 10).await;
    reaches(&edge, "edge_upstream_in_flight", 1.0).await;
    assert_eq!(edge.metric("edge_request_bodies_bytes").await, 1_000.0);
    for client in [second, first] {
        let written = answer(client, 990).await;
        assert!(written.ends_with("written"), "{written}");
    }
}

#[tokio::test]
async fn without_disk_space_chunks_get_a_length_while_there_is_memory() {
    let origin = origin().await;
    let edge = edge(&origin, |edge| {
        edge.accept.body_memory = ByteSize::bytes(8);
        edge.accept.body_disk = Some(ByteSize::bytes(0));
    })
    .await;
    for (count, status) in [(2, 200), (3, 413)] {
        let chunks = "4\r\npart\r\n".repeat(count);
        let request = format!(
            "POST /write HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}0\r\n\r\n"
        );
        let reply = raw::exchange(edge.url(), request.as_bytes(), raw::is_complete_response).await;
        assert_eq!(raw::status(&reply), status);
        reaches(&edge, "edge_request_bodies_bytes", 0.0).await;
    }
    let [seen] = &origin.requests("/write")[..] else {
        panic!("the second has reached the origin")
    };
    assert_eq!((seen.header("content-length"), &*seen.body), (Some("8"), &b"partpart"[..]));
    assert_eq!(list_reached_limits(edge.admin()).await, ["accept.body_disk"]);
}

/// Negative control for the tests above.
#[tokio::test]
async fn without_limits_slow_uploads_block_the_origin() {
    let origin = origin().await;
    let edge = edge(&origin, |edge| {
        edge.origin[0].retry_buffer = ByteSize::bytes(0);
        edge.origin[0].upload_share = Ratio::new(1.0);
    })
    .await;
    let mut clients = Vec::new();
    for n in [1.0, 2.0, 3.0, 4.0] {
        clients.push(slow(&edge, 1_000, 10).await);
        reaches(&edge, "edge_upstream_in_flight", n).await;
    }
    assert_eq!(edge.get("/read").await.problem_code(), SHED);
}

#[tokio::test]
async fn gives_up_on_origins_that_stop_reading() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap(); // the kernel accepts, but nothing reads
    let address = listener.local_addr().unwrap().to_string();
    let edge = EdgeProcess::in_front_of(&address, |edge| {
        edge.origin[0].between_bytes_timeout = HumanDuration::millis(300);
        edge.origin[0].first_byte_timeout = Some(FirstByte::Fixed(HumanDuration::millis(300)));
    })
    .await;
    let length = 64 << 20; // more than all buffers on the way
    let (mut answers, mut client) = slow(&edge, length, 0).await.into_split();
    let mut uploading = JoinSet::new();
    uploading.spawn(async move {
        drop(client.write_all(&vec![b'x'; length]).await); // the edge may close the connection
        client
    });
    let mut head = [0; 12];
    answers.read_exact(&mut head).await.unwrap();
    assert_eq!(&head, b"HTTP/1.1 504");
    assert_eq!(edge.metric(WRITE_TIMEOUTS).await, 1.0);
}

#[tokio::test]
async fn a_busy_origin_may_leave_an_upload_unread_as_long_as_a_request() {
    keep_origins_direct();
    let length = 24 << 20; // more than all buffers on the way
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let edge = EdgeProcess::in_front_of(&listener.local_addr().unwrap().to_string(), |edge| {
        edge.origin[0].between_bytes_timeout = HumanDuration::millis(10);
    })
    .await;
    let (mut answers, mut client) = slow(&edge, length, 0).await.into_split();
    let mut uploading = JoinSet::new();
    uploading.spawn(async move {
        drop(client.write_all(&vec![b'x'; length]).await); // the edge may close the connection
        client
    });
    let (mut at_origin, _) = listener.accept().await.unwrap();
    pause(scaled(Duration::from_millis(300))).await; // the origin is busy
    at_origin.read_exact(&mut vec![0; length]).await.unwrap();
    at_origin.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
    let mut head = [0; 12];
    answers.read_exact(&mut head).await.unwrap();
    assert_eq!(&head, b"HTTP/1.1 204");
}

#[tokio::test]
async fn slow_origins_get_the_complete_upload() {
    keep_origins_direct();
    let length = 12 << 20; // much more than the kernel buffers for it
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let edge = EdgeProcess::in_front_of(&listener.local_addr().unwrap().to_string(), |edge| {
        edge.origin[0].between_bytes_timeout = timer(3_000);
        edge.origin[0].first_byte_timeout = Some(FirstByte::Fixed(timer(3_000)));
    })
    .await;
    let (mut answers, mut client) = slow(&edge, length, 0).await.into_split();
    let mut uploading = JoinSet::new();
    uploading.spawn(async move {
        drop(client.write_all(&vec![b'x'; length]).await); // the edge may close the connection
        client
    });
    let (mut at_origin, _) = listener.accept().await.unwrap();
    let (mut room, mut left) = (vec![0; 64 << 10], length);
    while left > 0 {
        let read = at_origin.read(&mut room).await.unwrap();
        assert_ne!(read, 0, "it was given up with {left} bytes left");
        left = left.saturating_sub(read);
        // Slow for longer than the timeout; a full send buffer would not become writable in time.
        if length - left < (1536 << 10) {
            pause(scaled(Duration::from_millis(200))).await;
        }
    }
    at_origin.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
    let mut head = [0; 12];
    answers.read_exact(&mut head).await.unwrap();
    assert_eq!(&head, b"HTTP/1.1 204");
}

#[tokio::test]
async fn uploads_continue_after_an_early_answer() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let edge = EdgeProcess::in_front_of(&address, |edge| {
        edge.origin[0].retry_buffer = ByteSize::bytes(0);
    })
    .await;
    let mut client = slow(&edge, 1_000, 10).await;
    let (mut at_origin, _) = listener.accept().await.unwrap();
    let mut came = Vec::new();
    while !came.ends_with(b"\r\n\r\nxxxxxxxxxx") {
        at_origin.read_buf(&mut came).await.unwrap();
    }
    at_origin.write_all(b"HTTP/1.1 202 Accepted\r\nContent-Length: 5\r\n\r\nearly").await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"early") {
        assert_ne!(client.read_buf(&mut answer).await.unwrap(), 0);
    }
    client.write_all(&[b'y'; 990]).await.unwrap();
    let mut rest = vec![0; 990];
    at_origin.read_exact(&mut rest).await.unwrap();
    assert_eq!(rest, [b'y'; 990]);
}

/// A connection to an origin that has read `read` of an upload and begun its answer.
async fn answering(listener: &TcpListener, read: &[u8], answer: &str) -> TcpStream {
    let (mut at_origin, _) = listener.accept().await.unwrap();
    let mut came = Vec::new();
    while !came.ends_with(read) {
        assert_ne!(at_origin.read_buf(&mut came).await.unwrap(), 0);
    }
    at_origin.write_all(answer.as_bytes()).await.unwrap();
    at_origin
}

#[tokio::test]
async fn interrupted_uploads_look_incomplete() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let edge = EdgeProcess::in_front_of(&listener.local_addr().unwrap().to_string(), |edge| {
        edge.origin[0].between_bytes_timeout = timer(1_000); // it never ends its answers
        edge.origin[0].buffer_uploads = Some(false);
    })
    .await;
    let early = "HTTP/1.1 202 Accepted\r\nContent-Length: 6\r\n\r\nearly"; // one byte is missing
    let mut ends = Vec::new();

    let mut client = TcpStream::connect(edge.address()).await.unwrap();
    let head = "POST /a HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n4\r\npart\r\n";
    client.write_all(head.as_bytes()).await.unwrap();
    let mut at_origin = answering(&listener, b"4\r\npart\r\n", early).await;
    client.read_exact(&mut [0; 9]).await.unwrap();
    drop(client);
    let mut rest = Vec::new();
    drop(at_origin.read_to_end(&mut rest).await);
    ends.push(rest);

    let mut client = RawH2::connect(edge.url(), &[]).await;
    let fields: [(&[u8], &[u8]); 4] =
        [(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a"), (b":authority", b"h")];
    client.open_stream(1, &fields, false).await;
    client.send_data(1, b"part", false).await;
    let mut at_origin = answering(&listener, b"4\r\npart\r\n", early).await;
    client.wait_for_head(1).await;
    client.reset(1).await;
    let mut rest = Vec::new();
    drop(at_origin.read_to_end(&mut rest).await);
    ends.push(rest);

    assert_eq!(ends, [b"", b""], "no last chunk");
}

#[tokio::test]
async fn shortened_bodies_never_reach_an_origin() {
    let origin = origin().await;
    let edge = edge(&origin, |_| {}).await;
    assert_eq!(edge.get("/read").await.text(), "read"); // keeps a connection open
    let mut client = RawH2::connect(edge.url(), &[]).await;
    let fields = |path: &'static [u8]| -> [(&[u8], &[u8]); 4] {
        [(b":method", b"POST"), (b":scheme", b"http"), (b":path", path), (b":authority", b"h")]
    };
    let said: (&[u8], &[u8]) = (b"content-length", b"100");
    client.open_stream(1, &[&fields(b"/write")[..], &[said]].concat(), false).await;
    client.send_data(1, b"part", false).await;
    reaches(&edge, "edge_request_bodies_bytes", 100.0).await;
    client.reset(1).await;
    reaches(&edge, "edge_request_bodies_bytes", 0.0).await;
    client.open_stream(3, &fields(b"/read"), true).await;
    assert_eq!(client.outcome(3).await, H2Outcome::Response(200, b"read".to_vec()));
    assert_eq!(origin.count("/write"), 0);
}

#[tokio::test]
async fn uploads_continue_while_the_client_does_not_read() {
    let length = 32 << 20; // more than all buffers on the way, in both directions
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let edge = EdgeProcess::in_front_of(&listener.local_addr().unwrap().to_string(), |_| {}).await;
    let mut client = slow(&edge, length, 10).await;
    let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n");
    let (mut uploaded, mut answers) = answering(&listener, b"xxxxxxxxxx", &head).await.into_split();
    let mut answering = JoinSet::new();
    answering.spawn(async move {
        answers.write_all(&vec![b'y'; length]).await.unwrap();
        answers
    });
    answering.spawn(async move {
        let mut came = vec![0; length - 10];
        uploaded.read_exact(&mut came).await.unwrap();
        std::future::pending().await
    });
    client.write_all(&vec![b'x'; length - 10]).await.unwrap();
    let mut answer = Vec::new();
    client.read_to_end(&mut answer).await.unwrap();
    assert!(answer.len() > length && answer.ends_with(b"yyy"));
}

/// A body in which a part that is lost, repeated or out of order shows.
fn make_body(length: usize) -> String {
    (0..).flat_map(|n: u32| format!("{n} ").into_bytes()).take(length).map(char::from).collect()
}

/// A chunked PUT of `length` bytes, without its last chunk.
async fn start_chunked(edge: &EdgeProcess, length: usize) -> TcpStream {
    let mut client = TcpStream::connect(edge.address()).await.unwrap();
    let head = "PUT /write HTTP/1.1\r\nHost: h\r\nConnection: close\r\nTransfer-Encoding: chunked";
    let start = format!("{head}\r\n\r\n{length:x}\r\n{}\r\n", make_body(length));
    client.write_all(start.as_bytes()).await.unwrap();
    client
}

/// Ends the upload, checks that all of it arrived, and returns whether it had a length.
async fn finish_chunked(mut client: TcpStream, origin: &ScriptedOrigin, length: usize) -> bool {
    client.write_all(b"0\r\n\r\n").await.unwrap();
    let written = answer(client, 0).await;
    assert!(written.ends_with("written"), "{written}");
    let seen = origin.requests("/write").pop().unwrap();
    assert!(seen.body == make_body(length), "{} of {length} bytes", seen.body.len());
    seen.header("content-length").is_some()
}

#[tokio::test]
async fn large_uploads_get_a_length_by_default() {
    let origin = origin().await;
    let edge = edge(&origin, |edge| edge.accept.body_memory = ByteSize::mib(1)).await;
    for length in [70_000, 3_000_000] {
        let client = start_chunked(&edge, length).await;
        assert!(finish_chunked(client, &origin, length).await, "{length} bytes have no length");
    }
    reaches(&edge, "edge_request_bodies_bytes", 0.0).await;
    reaches(&edge, FILES, 0.0).await;
}

#[tokio::test]
async fn an_upload_with_a_pause_gets_a_length_by_default() {
    let origin = origin().await;
    let edge = edge(&origin, |_| {}).await;
    let client = start_chunked(&edge, 10_000).await;
    pause(Duration::from_secs(1)).await; // the client's pause
    assert!(finish_chunked(client, &origin, 10_000).await);
}

/// Sends an upload that exceeds the memory, which must be refused for this cause and this limit.
async fn check_refusal(edge: &EdgeProcess, origin: &ScriptedOrigin, cause: &str, limit: &str) {
    let mut client = start_chunked(edge, 1_500_000).await;
    client.write_all(b"0\r\n\r\n").await.unwrap();
    let refusal = answer(client, 0).await;
    assert!(refusal.starts_with("HTTP/1.1 503") && refusal.contains(cause), "{refusal}");
    assert_eq!(origin.count("/write"), 0);
    assert_eq!(list_reached_limits(edge.admin()).await, [limit]);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn an_upload_that_cannot_be_written_is_refused() {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let origin = origin().await;
    let mut edge = edge(&origin, |edge| edge.accept.body_memory = ByteSize::kib(512)).await;
    let pid = Pid::from_raw(edge.process().pid().try_into().unwrap());
    prlimit(pid, Resource::Fsize, Rlimit { current: Some(500_000), maximum: Some(500_000) })
        .unwrap();
    check_refusal(&edge, &origin, "the disk is full", "free disk space for uploads").await;
}

#[tokio::test]
async fn an_upload_leaves_the_space_that_the_disk_cache_keeps_free() {
    let origin = origin().await;
    let edge = edge(&origin, |edge| {
        edge.accept.body_memory = ByteSize::kib(512);
        edge.disk = Some(toml::from_str("folder = 'disk'\nkeep_free = '1TiB'").unwrap());
    })
    .await;
    check_refusal(&edge, &origin, "disk.keep_free", "disk.keep_free").await;
}

#[tokio::test]
async fn an_abandoned_upload_frees_its_file() {
    let origin = origin().await;
    let edge = edge(&origin, |_| {}).await;
    let client = start_chunked(&edge, 900_000).await;
    reaches(&edge, FILES, f64::from(1 << 20)).await;
    drop(client);
    reaches(&edge, FILES, 0.0).await;
    assert_eq!(origin.count("/write"), 0);
}

#[tokio::test]
async fn without_buffer_uploads_every_upload_streams() {
    let origin = origin().await;
    let edge = edge(&origin, |edge| edge.origin[0].buffer_uploads = Some(false)).await;
    let client = start_chunked(&edge, 10).await;
    reaches(&edge, "edge_upstream_in_flight", 1.0).await;
    assert!(!finish_chunked(client, &origin, 10).await);
}

#[tokio::test]
async fn parallel_uploads_get_a_length_from_disk_and_memory() {
    let origin = origin().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.body_disk = Some(ByteSize::mib(2));
    })
    .await;
    for client in join_all((0..4).map(|_| start_chunked(&edge, 2_000_000))).await {
        assert!(finish_chunked(client, &origin, 2_000_000).await);
    }
    reaches(&edge, "edge_request_bodies_bytes", 0.0).await;
}

#[tokio::test]
async fn what_cannot_get_a_length_is_refused() {
    let origin = origin().await;
    let edge = edge(&origin, |edge| {
        edge.accept.body_memory = ByteSize::kib(64);
        edge.accept.body_disk = Some(ByteSize::bytes(0));
    })
    .await;
    let too_large = answer(start_chunked(&edge, 65 << 10).await, 0).await;
    assert!(too_large.starts_with("HTTP/1.1 413") && too_large.contains("accept.body_disk"));
    reaches(&edge, "edge_request_bodies_bytes", 0.0).await;
    let first = start_chunked(&edge, 64 << 10).await;
    reaches(&edge, "edge_request_bodies_bytes", 65_536.0).await;
    let second = answer(start_chunked(&edge, 1).await, 0).await;
    assert!(second.starts_with("HTTP/1.1 503") && second.contains("retry-after: 1"), "{second}");
    assert!(finish_chunked(first, &origin, 64 << 10).await);
    assert_eq!(origin.count("/write"), 1);
}
