//! A limit that the edges of a region count together.

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::cluster::{Cluster, Node};
use meridian_tests::control::Control;
use meridian_tests::site::Site;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

/// Requests an hour: more than a test sends while it waits, so that only the other edge uses them up.
const RATE: usize = 1_200;
/// Requests that one edge gets.
const ASKED: usize = 200;

fn rule(name: &str, path: &str, region: bool) -> Value {
    let limit = json!({ "rate": format!("{RATE}/h"), "region": region, "headers": true });
    json!({ "name": name, "when": { "path": [path] }, "rate_limits": [limit] })
}

/// Requests that an edge would let pass now, as it tells its client.
async fn left(edge: &Node, path: &str) -> usize {
    let reply = Client::get(&format!("{}{path}", edge.url)).await;
    let told = reply.header("ratelimit").unwrap_or_else(|| panic!("{path}: {reply:?}"));
    let (_, left) = told.split_once(";a=").unwrap();
    left.split(';').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn edges_of_a_region_share_a_rate_limit() {
    let site = Site::small();
    let words = [site.argument(), "--edges", "2", "--console", "off"];
    let cluster = Cluster::start(&words).await;
    let control = Control::for_cluster(&cluster);
    let rules = [rule("together", "/style.css", true), rule("apart", "/empty.txt", false)];
    let site = json!({ "default": true, "origins": ["origin-1"], "rule": rules });
    let body = json!({ "value": site }).to_string();
    let json = [("content-type", "application/json")];
    let put = control.send(Method::PUT, "/v1/config/site/default", &json, body).await.unwrap();
    assert_eq!(put.status, 200, "{put:?}");
    control.purge_everywhere(&json!({ "tag": "after" })).await;

    let edges = cluster.file().edges;
    let [one, other] = edges.as_slice() else { panic!("two edges: {edges:?}") };
    let mut client = Client::http1(&one.url).await.unwrap();
    for path in ["/style.css", "/empty.txt"] {
        for _ in 0..ASKED {
            assert_eq!(client.get_path(path).await.status, 200, "{path}");
        }
    }
    let mut own = 0;
    eventually("the other edge knows of these requests", WAIT_TIMEOUT, async || {
        own += 1;
        (left(other, "/style.css").await + own + ASKED / 2 < RATE).then_some(())
    })
    .await;
    assert!(left(other, "/empty.txt").await + ASKED / 2 > RATE, "each edge counts for itself");
}
