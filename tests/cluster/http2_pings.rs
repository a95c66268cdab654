//! HTTP/2 clients that ping: every listener answers them, and slows down those that do nothing else.

use std::time::Duration;

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::raw_h2::{H2Outcome, RawH2};

const TIME: Duration = Duration::from_millis(500);

/// Answers that a client may get in this time. Without a limit there are many times as many.
const MAX_ANSWERS: usize = 3_000;

const GET: [(&[u8], &[u8]); 4] =
    [(b":method", b"GET"), (b":scheme", b"http"), (b":authority", b"localhost"), (b":path", b"/")];

#[tokio::test]
async fn every_listener_slows_down_clients_that_only_ping() {
    let cluster = Cluster::start(&["--regions", "fra", "--replicas", "1"]).await;
    let file = cluster.file();
    let (edge, origin, control) = (&file.edges[0], &file.origins[0], &file.controls[0]);
    let listeners = [&edge.url, edge.admin(), &file.front, &file.site, &origin.url, &control.url];
    for listener in listeners {
        let mut client = RawH2::connect(listener, &[]).await;
        for request in 0..3 {
            for _ in 0..100 {
                client.ping().await;
            }
            client.open_stream(2 * request + 1, &GET, true).await;
            let outcome = client.outcome(2 * request + 1).await;
            assert!(matches!(outcome, H2Outcome::Response(..)), "{listener}: {outcome:?}");
        }
        let answered = client.ping_for(100, TIME).await;
        assert!((100..MAX_ANSWERS).contains(&answered), "{listener} answered {answered} pings");
        assert!(Client::try_get(listener).await.is_ok(), "{listener} answers others");
    }
}
