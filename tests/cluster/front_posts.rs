//! A front door reuses a connection for POSTs only as long as the edge keeps it open.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use meridian_tests::client::{Client, ClientError, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::front::FrontProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tempfile::TempDir;

const SECRET: &str = "only-for-the-test-of-posts";
const POSTS: u32 = 50;
/// What a front door adds to a request.
const FRONT_HEADERS: [(&str, &str); 2] =
    [("meridian-secret", SECRET), ("x-forwarded-for", "192.0.2.1")];

struct Nodes {
    origin: ScriptedOrigin,
    edge: EdgeProcess,
    /// The setting that makes a node use the edge's secret.
    secret_file: String,
    _home: TempDir,
}

async fn start_nodes() -> Nodes {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("secret");
    fs::write(&file, SECRET).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    let secret_file = format!("secret_file = {file:?}");
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("done").header("keep-alive", "timeout=600"));
    let shield = toml::from_str(&secret_file).unwrap();
    let edge = EdgeProcess::start(&origin, |edge| edge.shield = Some(shield)).await;
    Nodes { origin, edge, secret_file, _home: home }
}

async fn post(client: &mut Client, headers: &[(&str, &str)]) -> Result<Reply, ClientError> {
    let mut request = Request::post("/order");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    client.send(request.body(Bytes::from_static(b"one book")).unwrap()).await
}

/// How many connections these `posts` open at the edge, through a front door with `settings`.
async fn count_connections(nodes: &Nodes, settings: &str, posts: u32) -> f64 {
    let front = FrontProcess::start(&[&nodes.edge], "127.0.0.1", settings).await;
    let mut client = Client::http1(&front.site).await.unwrap();
    let before = nodes.edge.metric("edge_connections_accepted_total").await;
    let earlier_posts = nodes.origin.count("/order");
    for _ in 0..posts {
        let reply = post(&mut client, &[]).await.unwrap();
        assert_eq!((reply.text(), reply.header("keep-alive")), ("done", None));
    }
    assert_eq!(nodes.origin.count("/order") - earlier_posts, posts as usize);
    nodes.edge.metric("edge_connections_accepted_total").await - before
}

#[tokio::test]
async fn posts_share_a_connection_only_for_the_announced_time() {
    let nodes = start_nodes().await;
    check_shared_connection(&nodes).await;
    check_posts_without_announcement(&nodes).await;
    check_deletes_without_announcement(&nodes).await;
    check_slow_responses(&nodes).await;
}

/// Posts share a connection.
async fn check_shared_connection(nodes: &Nodes) {
    let connections = count_connections(nodes, &nodes.secret_file, POSTS).await;
    // Each stall of the machine costs one more.
    assert!(connections < f64::from(POSTS / 2), "{connections} connections");
}

/// The announced time starts with the response.
async fn check_slow_responses(nodes: &Nodes) {
    nodes.origin.script_default(ok("done").with_delay(Duration::from_millis(1_100)));
    assert!(count_connections(nodes, &nodes.secret_file, 4).await < 4.0);
}

/// Each post has a connection if the edge announces nothing.
async fn check_posts_without_announcement(nodes: &Nodes) {
    assert!(count_connections(nodes, "", POSTS).await >= f64::from(POSTS));
}

/// On an idle connection that the edge has just closed, a `DELETE` would have to be sent again.
async fn check_deletes_without_announcement(nodes: &Nodes) {
    let front = FrontProcess::start(&[&nodes.edge], "127.0.0.1", "").await;
    let mut client = Client::http1(&front.site).await.unwrap();
    let before = nodes.edge.metric("edge_connections_accepted_total").await;
    for _ in 0..POSTS {
        let delete = Request::delete("/order").body(Bytes::new()).unwrap();
        assert_eq!(client.send(delete).await.unwrap().text(), "done");
    }
    let connections = nodes.edge.metric("edge_connections_accepted_total").await - before;
    assert!(connections >= f64::from(POSTS), "{connections} connections");
}

#[tokio::test]
async fn a_stopping_edge_keeps_the_connection_for_the_announced_time() {
    let mut nodes = start_nodes().await;
    let mut client = Client::http1(nodes.edge.url()).await.unwrap();
    assert_eq!(post(&mut client, &[]).await.unwrap().header("keep-alive"), None);
    let sent_at = Instant::now();
    let reply = post(&mut client, &FRONT_HEADERS).await.unwrap();
    assert_eq!(reply.header("keep-alive"), Some("timeout=2"));
    nodes.edge.process().signal(Signal::TERM);
    eventually("the edge closes the connection", WAIT_TIMEOUT, async || {
        post(&mut client, &FRONT_HEADERS).await.err()
    })
    .await;
    // The edge's clock may lag by a few milliseconds.
    assert!(sent_at.elapsed() > Duration::from_millis(1_950));
    assert!(nodes.edge.process().wait().await.status.success());
}
