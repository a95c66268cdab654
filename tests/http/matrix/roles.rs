//! Every listener of every role treats a connection in the same way.

use meridian_tests::cluster::Cluster;
use meridian_tests::raw_client::{RawClient, RawEvent};

use crate::matrix::client::{Client, Protocol, Received};
use crate::matrix::exchange::{Exchange, Message, make_body};

/// The name of each listener, and its URL.
fn list_listeners(cluster: &Cluster) -> Vec<(&'static str, String)> {
    let file = cluster.file();
    let (edge, origin) = (&file.edges[0], &file.origins[0]);
    vec![
        ("edge", edge.url.clone()),
        ("edge admin", edge.admin().to_owned()),
        ("front door", file.site.clone()),
        ("front door redirects", file.front.clone()),
        ("origin", origin.url.clone()),
        ("origin admin", origin.admin().to_owned()),
        ("replica", file.controls[0].url.clone()),
        ("console", file.console.as_ref().unwrap().url.clone()),
    ]
}

/// Sends `bytes`, half-closes if asked, and returns the statuses until the connection ends.
async fn read_statuses(url: &str, bytes: &str, half_closes: bool) -> Vec<u16> {
    let mut client = RawClient::connect(url).await;
    client.send(bytes.as_bytes()).await;
    if half_closes {
        client.finish().await;
    }
    let (responses, rest) = client.read_all().await;
    assert!(rest.is_empty(), "{url}: {:?} after {responses:?}", String::from_utf8_lossy(&rest));
    responses.iter().map(|response| response.status).collect()
}

/// The rows of HTTP/1, whose results differ from `status`, that of a usual request.
async fn compare_http1(name: &str, url: &str, status: u16) -> Vec<String> {
    let get =
        |id: u8, headers: &str| format!("GET /?{id} HTTP/1.1\r\nhost: 127.0.0.1\r\n{headers}\r\n");
    let close = "connection: close\r\n";
    let many_headers: String = (0..300).map(|number| format!("x-{number}: 1\r\n")).collect();
    let rows = [
        ("close", get(1, close), false, vec![status]),
        ("HTTP/1.0", get(2, "").replace("1.1", "1.0"), false, vec![status]),
        ("half-close", get(3, ""), true, vec![status]),
        ("half-close at hyper", get(4, "connection: x-none\r\n"), true, vec![status]),
        ("pipeline", get(5, "") + &get(6, close), false, vec![status; 2]),
        ("pipeline and half-close", get(7, "") + &get(8, ""), true, vec![status; 2]),
        ("too many headers", get(9, &many_headers), false, vec![431]),
        ("two lengths", get(9, "content-length: 1\r\ncontent-length: 2\r\n"), false, vec![400]),
    ];
    let mut differences = Vec::new();
    for (row, bytes, half_closes, want) in rows {
        let got = read_statuses(url, &bytes, half_closes).await;
        if got != want {
            differences.push(format!("{name}, {row}: {got:?} instead of {want:?}"));
        }
    }
    differences
}

/// The requests whose status depends on the client's protocol.
async fn compare_protocols(name: &str, url: &str) -> Vec<String> {
    let requests = [
        Message::new("GET /"),
        Message::new("HEAD /"),
        Message::new("POST /nothing").sized("x"),
        Message::new("POST /nothing").streamed(make_body(5_000)),
    ];
    let mut differences = Vec::new();
    for request in requests {
        let exchange = Exchange::refuse(request, "any");
        let mut statuses = Vec::new();
        for protocol in [Protocol::First, Protocol::H2c] {
            let mut received = Received::default();
            let result = Client::new(protocol, url).run_exchange(&exchange, &mut received).await;
            assert!(result.is_ok(), "{name}, {protocol:?}, {}: {result:?}", exchange.request.start);
            statuses.push(received.response.unwrap().start);
        }
        if statuses[0] != statuses[1] {
            differences.push(format!("{name}, {}: {statuses:?}", exchange.request.start));
        }
    }
    differences
}

#[tokio::test]
async fn every_role_serves_connections_in_the_same_way() {
    let cluster = Cluster::start(&["--regions", "fra", "--replicas", "1"]).await;
    let mut differences = Vec::new();
    for (name, url) in list_listeners(&cluster) {
        let mut client = RawClient::connect(&url).await;
        client.send(b"GET /?0 HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n").await;
        let RawEvent::Response(usual) = client.next_event().await else { panic!("{name} closed") };
        differences.extend(compare_http1(name, &url, usual.status).await);
        differences.extend(compare_protocols(name, &url).await);
    }
    assert!(differences.is_empty(), "{differences:#?}");
}
