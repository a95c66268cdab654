//! Answers that take long because there is no news yet, and not because anybody is slow.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is a verdict")]

use std::time::Duration;

use http::{Method, Request};
use http_body_util::BodyExt as _;
use meridian_config::edge::Edge;
use meridian_config::edge::resilience::FirstByte;
use meridian_config::units::ByteSize;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::wait::{PATIENCE, eventually, pause, scaled, timer};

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

/// What comes of an answer of this type that is quiet between its two parts.
async fn outcome(
    origin: &ScriptedOrigin,
    edge: &EdgeProcess,
    method: Method,
    media_type: &str,
    is_http2: bool,
) -> Option<String> {
    let gate = Gate::closed();
    let path = format!("/{method}/{}", media_type.len());
    origin.script(&path, ok("one,").header("content-type", media_type).then_behind(&gate, "two"));
    let connect =
        if is_http2 { Client::http2(edge.url()).await } else { Client::http1(edge.url()).await };
    let mut client = connect.unwrap();
    let request = Request::builder().method(method).uri(path).body(bytes::Bytes::new()).unwrap();
    let answer = client.open(request).await.unwrap();
    pause(scaled(QUIET)).await;
    gate.open();
    let body = answer.into_body().collect().await.ok()?.to_bytes();
    Some(String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test]
async fn an_event_stream_may_be_quiet_and_any_other_body_may_not() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, strict).await;
    let (get, post) = (Method::GET, Method::POST);
    let whole = Some("one,two".to_owned());
    let outcomes = tokio::join!(
        outcome(&origin, &edge, get.clone(), "text/event-stream", false),
        outcome(&origin, &edge, post, "application/x-ndjson; charset=utf-8", true),
        outcome(&origin, &edge, get.clone(), "text/html", false),
    );
    assert_eq!(outcomes, (whole.clone(), whole, None));
}

#[tokio::test]
async fn an_event_stream_ends_with_its_last_client_and_leaves_its_place_to_others() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    let stream = ok("one").header("content-type", "text/event-stream").then_behind(&gate, "two");
    origin.script("/private", stream.clone());
    origin.script("/shared", stream.header("cache-control", "max-age=600"));
    origin.script("/page", ok("page"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.origin[0].max_requests = 2.try_into().unwrap();
        edge.origin[0].between_bytes_timeout = timer(1_000);
    })
    .await;
    let mut clients = Vec::new();
    for path in ["/private", "/shared"] {
        let mut client = Client::http1(edge.url()).await.unwrap();
        let answer = client.open(meridian_tests::client::get(path)).await.unwrap();
        clients.push((client, answer));
    }
    eventually("pages are answered meanwhile", PATIENCE, async || {
        (edge.get("/page").await.text() == "page").then_some(())
    })
    .await;
    drop(clients);
    eventually("nothing is left of them", PATIENCE, async || {
        (edge.metric("edge_fetches").await == 0.0).then_some(())
    })
    .await;
}
