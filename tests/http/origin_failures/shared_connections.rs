//! One client fails no other through the HTTP/2 connection to an origin that they share.

use bytes::Bytes;
use http::{Method, Request};
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::tls_relay::TestAuthority;
use meridian_tests::variant::{keep_clients_on_http, keep_origins_direct};

use crate::origin_failures::faulty_origin::{ENHANCE_YOUR_CALM, Fault, FaultyOrigin, Link};

async fn start_nodes(faults: &[Fault]) -> (FaultyOrigin, EdgeProcess) {
    keep_clients_on_http();
    keep_origins_direct();
    let mut origin = FaultyOrigin::new(Link::TcpHttp2, &TestAuthority::new(), false);
    origin.state().faults = faults.to_vec();
    origin.start();
    let edge = EdgeProcess::in_front_of("127.0.0.1:1", |edge| {
        edge.peers.clear();
        edge.origin[0] = origin.to_upstream("origin-1");
        edge.origin[0].retry.enabled = Some(false);
    })
    .await;
    (origin, edge)
}

async fn send_request(edge: &EdgeProcess, method: Method) -> u16 {
    let url = format!("{}/", edge.url());
    Client::request(method, &url, &[], Bytes::new()).await.status.as_u16()
}

#[tokio::test]
async fn a_large_download_fails_no_other_request() {
    for method in [Method::GET, Method::POST] {
        let (_origin, edge) = start_nodes(&[Fault::Congest]).await;
        let mut client = Client::http1(edge.url()).await.unwrap();
        let request = Request::get("/large").body(Bytes::new()).unwrap();
        let download = client.send_streaming(request).await.unwrap();
        assert_eq!(download.status(), 200);
        assert_eq!(send_request(&edge, method.clone()).await, 204);
        drop((download, client));
        assert_eq!(send_request(&edge, method).await, 204);
    }
}

#[tokio::test]
async fn a_large_head_ends_only_its_own_connection() {
    let (origin, edge) = start_nodes(&[]).await;
    let cookies = ["a", "b", "c"].map(|name| format!("{name}={}", "x".repeat(3_600))).join("; ");
    assert_eq!(edge.get_with("/", &[("cookie", &cookies)]).await.status, 204);
    let long = format!("/{}", "x".repeat(8_100));
    for (path, value) in [("/", long.as_str()), (long.as_str(), "x")] {
        let before = origin.state().sockets.len();
        origin.state().faults.push(Fault::GoAwayAndClose(ENHANCE_YOUR_CALM));
        assert_eq!(edge.get_with(path, &[("x-a", value)]).await.status, 400);
        assert_eq!(origin.state().sockets.len(), before + 1);
        assert_eq!(send_request(&edge, Method::GET).await, 204);
        assert_eq!(origin.state().sockets.len(), before + 1);
    }
}

#[tokio::test]
async fn the_last_replay_has_its_own_connection() {
    let (origin, edge) = start_nodes(&[Fault::GoAway(0); 3]).await;
    for connections in [4, 5, 5] {
        assert_eq!(send_request(&edge, Method::POST).await, 204);
        assert_eq!(origin.state().sockets.len(), connections);
    }
}
