//! Answers that take long because there is no news yet, and not because anybody is slow.

use std::time::Duration;

use http::Request;
use http_body_util::BodyExt as _;
use meridian_config::edge::Edge;
use meridian_config::edge::resilience::FirstByte;
use meridian_config::units::ByteSize;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::variant::keep_origins_on_http1;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause, scaled, timer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// Longer than all limits of [`strict`] together, and than the edge looks for what exceeds them.
const QUIET: Duration = Duration::from_secs(4);

/// Limits that end whatever stalls.
fn strict(edge: &mut Edge) {
    let short = timer(400);
    edge.accept.send_timeout = short;
    edge.accept.rate_grace = short;
    edge.accept.min_rate = ByteSize::mib(1);
    let origin = &mut edge.origin[0];
    origin.first_byte_timeout = Some(FirstByte::Fixed(short));
    origin.connect_timeout = short;
    origin.total_timeout = Some(short);
    origin.between_bytes_timeout = short;
    origin.rate_grace = short;
    origin.min_rate = ByteSize::mib(1);
}

/// Whether a response with these headers arrives whole although it is quiet between its two parts.
async fn survives(
    origin: &ScriptedOrigin,
    edge: &EdgeProcess,
    request: &str,
    headers: &[(&str, &str)],
) -> bool {
    let (gate, (method, path)) = (Gate::closed(), request.split_once(' ').unwrap());
    let script =
        headers.iter().fold(ok("one,"), |script, (name, value)| script.header(name, value));
    origin.script(path, script.then_wait_for(&gate, "two"));
    let connect = if method == "POST" {
        Client::http2(edge.url()).await
    } else {
        Client::http1(edge.url()).await
    };
    let mut client = connect.unwrap();
    let request = Request::builder().method(method).uri(path).body(bytes::Bytes::new()).unwrap();
    let answer = client.send_streaming(request).await.unwrap();
    pause(scaled(QUIET)).await;
    gate.open();
    answer.into_body().collect().await.is_ok_and(|body| body.to_bytes() == "one,two")
}

#[tokio::test]
async fn only_a_body_without_a_length_that_is_not_cached_may_be_quiet() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, strict).await;
    let (html, cached) = (("content-type", "text/html"), ("cache-control", "max-age=600"));
    let camera = ("content-type", "multipart/x-mixed-replace; boundary=a");
    let rows: [&[_]; 7] = [
        &[("content-type", "text/event-stream"), cached],
        &[("content-type", "application/grpc-web")],
        &[html, ("cache-control", "private")],
        &[camera, ("cache-control", "no-cache")],
        &[("content-type", "application/json")],
        &[html, cached],
        &[html, ("cache-control", "private"), ("content-length", "7")],
    ];
    let outcomes = tokio::join!(
        survives(&origin, &edge, "GET /events", rows[0]),
        survives(&origin, &edge, "POST /call", rows[1]),
        survives(&origin, &edge, "GET /rendered", rows[2]),
        survives(&origin, &edge, "GET /camera", rows[3]),
        survives(&origin, &edge, "GET /watch", rows[4]),
        survives(&origin, &edge, "GET /cached", rows[5]),
        survives(&origin, &edge, "GET /file", rows[6]),
    );
    assert_eq!(outcomes, (true, true, true, true, true, false, false));
}

/// Whether the end of a chunked upload reaches the origin after a pause, if that sends `head` at once.
async fn upload_survives(head: &str) -> bool {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let edge = EdgeProcess::in_front_of(&listener.local_addr().unwrap().to_string(), strict).await;
    let mut client = TcpStream::connect(edge.address()).await.unwrap();
    // The type must not be enough, with an origin that cannot serve gRPC.
    let request = "POST / HTTP/1.1\r\nHost: h\r\nContent-Type: application/grpc\r\n\
                   Transfer-Encoding: chunked\r\n\r\n3\r\none\r\n";
    client.write_all(request.as_bytes()).await.unwrap();
    let (mut origin, mut received) = (listener.accept().await.unwrap().0, Vec::new());
    origin.write_all(head.as_bytes()).await.unwrap();
    pause(scaled(QUIET)).await;
    drop(client.write_all(b"3\r\ntwo\r\n0\r\n\r\n").await);
    while !received.ends_with(b"two\r\n0\r\n\r\n") {
        if !matches!(origin.read_buf(&mut received).await, Ok(1..)) {
            return false;
        }
    }
    true
}

#[tokio::test]
async fn an_upload_may_pause_only_while_its_response_is_a_stream() {
    keep_origins_on_http1();
    let stream = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
    assert_eq!(tokio::join!(upload_survives(stream), upload_survives("")), (true, false));
}

#[tokio::test]
async fn an_event_stream_ends_with_its_last_client_and_leaves_its_place_to_others() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    let stream = ok("one").header("content-type", "text/event-stream").then_wait_for(&gate, "two");
    origin.script("/private", stream.clone());
    origin.script("/shared", stream.header("cache-control", "max-age=600"));
    origin.script("/page", ok("page"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.origin[0].max_requests = Some(2.try_into().unwrap());
        edge.origin[0].between_bytes_timeout = timer(1_000);
    })
    .await;
    let mut clients = Vec::new();
    for path in ["/private", "/shared"] {
        let mut client = Client::http1(edge.url()).await.unwrap();
        let answer = client.send_streaming(meridian_tests::client::get(path)).await.unwrap();
        clients.push((client, answer));
    }
    eventually("pages are answered meanwhile", WAIT_TIMEOUT, async || {
        (edge.get("/page").await.text() == "page").then_some(())
    })
    .await;
    drop(clients);
    eventually("nothing is left of them", WAIT_TIMEOUT, async || {
        (edge.metric("edge_fetches").await == 0.0).then_some(())
    })
    .await;
}
