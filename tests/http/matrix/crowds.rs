//! Many slow requests at once: the default limits follow the resources, on every hop.

use http::Method;
use meridian_config::edge::{Edge, Upstream};
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::process::raise_open_files;
use meridian_tests::variant::{keep_clients_on_http, keep_origins_direct};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tokio::task::JoinSet;

use crate::matrix::nodes::start_front;
use crate::proxy::limit_messages::list_reached_limits;

async fn start_slow_origin(gate: &Gate) -> ScriptedOrigin {
    raise_open_files();
    keep_clients_on_http();
    keep_origins_direct();
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("done").wait_for(gate));
    origin
}

async fn send_post(url: String) -> Reply {
    Client::request(Method::POST, &url, &[], "order".into()).await
}

/// Returns when the origin has all `count` requests at once.
async fn send_crowd(
    origin: &ScriptedOrigin,
    url: &str,
    path: &str,
    count: usize,
) -> JoinSet<Reply> {
    let mut clients = JoinSet::new();
    while clients.len() < count {
        // In groups that fit into the origin's listen backlog.
        for _ in 0..(count - clients.len()).min(100) {
            clients.spawn(send_post(format!("{url}{path}")));
        }
        eventually("the origin has all requests", WAIT_TIMEOUT, async || {
            assert!(clients.try_join_next().is_none(), "a request was refused");
            (origin.count(path) == clients.len()).then_some(())
        })
        .await;
    }
    clients
}

#[tokio::test]
async fn hundreds_of_slow_posts_pass_every_hop() {
    let gate = Gate::closed();
    let origin = start_slow_origin(&gate).await;
    let home = tempfile::tempdir().unwrap();
    let secret = home.path().join("secret");
    std::fs::write(&secret, "a-secret-of-all-the-nodes").unwrap();
    let shield = EdgeProcess::start(&origin, |edge| {
        edge.name = "iad-1".parse().unwrap();
        edge.shield = Some(toml::from_str(&format!("secret_file = {secret:?}")).unwrap());
    })
    .await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.peers.insert("iad-1".parse().unwrap(), shield.address().parse().unwrap());
        edge.origin.push(Upstream { name: "iad-1".parse().unwrap(), ..edge.origin[0].clone() });
        let table = format!("secret_file = {secret:?}\nnodes = ['iad-1']\nprobe_timeout = '1m'");
        edge.shield = Some(toml::from_str(&table).unwrap());
    })
    .await;
    let front = start_front(&edge, &secret, "limits.max_connections = 400").await;
    let clients = send_crowd(&origin, &front.site, "/a", 400).await;
    assert_eq!(shield.metric("edge_upstream_in_flight").await, 400.0);
    assert!(list_reached_limits(edge.admin()).await.is_empty());
    assert_eq!(list_reached_limits(&front.admin).await, ["limits.max_connections"]);
    gate.open();
    assert!(clients.join_all().await.iter().all(|reply| reply.text() == "done"));
}

/// Adds an origin for each of the paths, with the address of the first.
fn add_routes(edge: &mut Edge, names: &[&str]) {
    let address = edge.peers.values().next().unwrap().clone();
    for name in names {
        edge.peers.insert(name.parse().unwrap(), address.clone());
        edge.origin.push(Upstream { name: name.parse().unwrap(), ..edge.origin[0].clone() });
        edge.site[0].origins.push(name.parse().unwrap());
        let rule = format!("when.path = ['/{name}']\norigin = '{name}'");
        edge.site[0].rule.push(toml::from_str(&rule).unwrap());
    }
}

#[tokio::test]
async fn slow_origins_together_stay_within_the_memory_limit() {
    let gate = Gate::closed();
    let origin = start_slow_origin(&gate).await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.memory.limit = Some(ByteSize::mib(260)); // for 520 requests
        edge.origin[0].queue_timeout = HumanDuration::millis(10);
        edge.origin[0].breaker.enabled = Some(false);
        add_routes(edge, &["a", "b", "c"]);
    })
    .await;
    // Each has 256 slots of its own. The first two use up the common ones.
    let mut crowds = Vec::new();
    for (path, count) in [("/a", 520), ("/b", 512), ("/c", 256)] {
        crowds.push(send_crowd(&origin, edge.url(), path, count).await);
        assert_eq!(send_post(format!("{}{path}", edge.url())).await.status, 503);
    }
    assert_eq!(list_reached_limits(edge.admin()).await, ["origin.max_requests"; 3]);
    gate.open();
    for clients in crowds {
        assert!(clients.join_all().await.iter().all(|reply| reply.text() == "done"));
    }
}
