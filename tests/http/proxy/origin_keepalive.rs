//! Which requests use idle connections to an origin.

use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::raw_origin::{RawOrigin, ok_response, send_and_close};
use meridian_tests::variant::keep_origins_on_http1;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

/// An origin that sends these header lines, and closes the connection at a request for `/closes`.
async fn start_origin(headers: &'static str) -> RawOrigin {
    keep_origins_on_http1();
    RawOrigin::start(move |request| match request.target() {
        "/closes" => send_and_close(""),
        _ => ok_response(headers, "ok"),
    })
    .await
}

/// Returns the status, and the number of the connection on which the origin got the request.
async fn post(edge: &EdgeProcess, origin: &RawOrigin, path: &str) -> (u16, usize) {
    let before = origin.requests().len();
    let mut request = get(path).map(|_| "order".into());
    *request.method_mut() = http::Method::POST;
    let reply = Client::http1(edge.url()).await.unwrap().send(request).await.unwrap();
    let requests = origin.requests().split_off(before);
    assert_eq!(requests.len(), 1, "it is sent once");
    (reply.status.as_u16(), requests[0].connection)
}

#[tokio::test]
async fn posts_share_a_connection_and_are_never_resent() {
    // The announcement keeps the connection safe through a stall of this test.
    for (always_reuse, headers) in [(false, "Keep-Alive: timeout=60\r\n"), (true, "")] {
        let origin = start_origin(headers).await;
        let edge = EdgeProcess::in_front_of(&origin.address(), |edge| {
            edge.origin[0].always_reuse = always_reuse;
        })
        .await;
        for _ in 0..20 {
            assert_eq!(post(&edge, &origin, "/a").await, (200, 0), "{always_reuse}");
        }
        assert_eq!(post(&edge, &origin, "/closes").await, (502, 0), "{always_reuse}");
        if always_reuse {
            assert_eq!(post(&edge, &origin, "/a").await, (200, 1));
            assert_eq!(post(&edge, &origin, "/a").await, (200, 1), "despite the lost request");
        }
    }
}

#[tokio::test]
async fn posts_avoid_idle_connections_after_a_lost_request_until_one_stays_open() {
    let origin = start_origin("Keep-Alive: timeout=60\r\n").await;
    let edge = EdgeProcess::in_front_of(&origin.address(), |_| {}).await;
    let is_reused = async || post(&edge, &origin, "/a").await == post(&edge, &origin, "/a").await;
    assert!(is_reused().await);
    // The effect lasts about a second, which a stall can skip.
    eventually("posts get new connections", WAIT_TIMEOUT, async || {
        assert_eq!(post(&edge, &origin, "/closes").await.0, 502);
        (!is_reused().await).then_some(())
    })
    .await;
    eventually("posts share one again", WAIT_TIMEOUT, async || is_reused().await.then_some(()))
        .await;
}
