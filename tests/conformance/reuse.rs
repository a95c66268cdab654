//! Which requests use idle connections to an origin.

use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::raw_origin::{RawOrigin, send_and_close, send_and_keep_open};
use meridian_tests::variant::keep_origins_on_http1;

#[tokio::test]
async fn posts_reuse_connections_only_if_allowed_and_are_never_resent() {
    keep_origins_on_http1();
    for (always_reuse, connections) in [(false, [0, 1, 2]), (true, [0, 0, 0])] {
        let origin = RawOrigin::start(|request| match request.target() {
            "/closes" => send_and_close(""),
            _ => send_and_keep_open("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"),
        });
        let origin = origin.await;
        let edge = EdgeProcess::in_front_of(&origin.address(), |edge| {
            edge.origin[0].always_reuse = always_reuse
        })
        .await;
        // One client connection stays on one core, and so with one pool.
        let mut client = Client::http1(edge.url()).await.unwrap();
        for (path, status) in [("/a", 200), ("/a", 200), ("/closes", 502)] {
            let mut request = get(path).map(|_| "order".into());
            *request.method_mut() = http::Method::POST;
            assert_eq!(client.send(request).await.unwrap().status, status);
        }
        let used: Vec<_> = origin.requests().iter().map(|request| request.connection).collect();
        assert_eq!(used, connections, "always_reuse = {always_reuse}");
    }
}
