//! Restarted containers swap their addresses. A node must follow the name.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::Duration;

use http::Method;
use meridian_tests::binary::meridian_binary;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::front::FrontProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::ports::{bound_address, reserve_port};
use meridian_tests::process::Signal;
use meridian_tests::variant::{keep_clients_on_http, keep_origins_direct};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// Less than any container needs to start.
const START_TIME: Duration = Duration::from_millis(150);

/// Shows `server` at `127.0.0.HOST:PORT`, until it is shut down.
async fn start_container(host: u8, port: u16, server: &ScriptedOrigin) -> JoinSet<()> {
    pause(START_TIME).await;
    let listener = TcpListener::bind(format!("127.0.0.{host}:{port}")).await.unwrap();
    let server = server.address();
    let mut container = JoinSet::new();
    container.spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut server = TcpStream::connect(&server).await.unwrap();
            connections.spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    });
    container
}

async fn start_application(name: &'static str) -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok(name).header("cache-control", "max-age=600"));
    origin
}

/// Gives the name `shop` the address `127.0.0.HOST`, for an edge from [`start_edge_with_hosts`].
fn set_address(edge: &EdgeProcess, host: u8) {
    std::fs::write(edge.home().join("hosts"), format!("127.0.0.{host} shop\n")).unwrap();
}

/// An edge for the origin `shop:PORT`, with an `/etc/hosts` of its own. `None`: not allowed here.
async fn start_edge_with_hosts(port: u16) -> Option<EdgeProcess> {
    let unshare = ["--map-root-user", "--mount"];
    if !Command::new("unshare").args(unshare).arg("true").status().is_ok_and(|it| it.success()) {
        println!("skipped: unshare cannot create a mount namespace");
        return None;
    }
    keep_origins_direct();
    let mut edge = EdgeProcess::in_front_of(&format!("shop:{port}"), |_| {}).await;
    set_address(&edge, 2);
    // A missing name must not reach the machine's DNS server.
    std::fs::write(edge.home().join("nsswitch.conf"), "hosts: files\n").unwrap();
    let mounts =
        "mount --bind ~/hosts /etc/hosts && mount --bind ~/nsswitch.conf /etc/nsswitch.conf";
    let script = format!(
        "#!/bin/sh\nexec unshare {} sh -c '{mounts} && exec \"$@\"' sh {:?} \"$@\"\n",
        unshare.join(" "),
        meridian_binary()
    );
    let program = edge.home().join("meridian");
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, Permissions::from_mode(0o755)).unwrap();
    edge.process().signal(Signal::KILL);
    edge.process().wait().await;
    edge.start_again_as(&program, &[]).await;
    Some(edge)
}

#[tokio::test]
async fn no_request_reaches_the_application_that_took_over_an_address() {
    let reserved = reserve_port();
    let port = bound_address(&reserved).port();
    let Some(edge) = start_edge_with_hosts(port).await else { return };
    let (shop, blog) = (start_application("shop").await, start_application("blog").await);
    for (round, (own, other)) in [(2, 3), (3, 2), (2, 3)].into_iter().enumerate() {
        set_address(&edge, own);
        let containers =
            [start_container(other, port, &blog).await, start_container(own, port, &shop).await];
        let url = format!("{}/order", edge.url());
        assert_eq!(edge.get(&format!("/{round}")).await.text(), "shop", "round {round}");
        assert_eq!(Client::request(Method::POST, &url, &[], "1".into()).await.text(), "shop");
        for mut container in containers {
            container.shutdown().await;
        }
    }
    assert_eq!(blog.all_requests().len(), 0);
}

#[tokio::test]
async fn open_connections_leave_an_address_that_the_name_has_lost() {
    let reserved = reserve_port();
    let port = bound_address(&reserved).port();
    let Some(edge) = start_edge_with_hosts(port).await else { return };
    let (old, new) = (start_application("old").await, start_application("new").await);
    let _containers = [start_container(2, port, &old).await, start_container(3, port, &new).await];
    assert_eq!(edge.get("/").await.text(), "old");
    set_address(&edge, 3);
    let mut count = 0;
    eventually("the busy connection is replaced", WAIT_TIMEOUT, async || {
        count += 1;
        (edge.get(&format!("/{count}")).await.text() == "new").then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_breaker_closes_without_a_request_when_the_name_returns() {
    let reserved = reserve_port();
    let port = bound_address(&reserved).port();
    let Some(edge) = start_edge_with_hosts(port).await else { return };
    std::fs::write(edge.home().join("hosts"), "").unwrap();
    let url = format!("{}/order", edge.url());
    let post = async || Client::request(Method::POST, &url, &[], "1".into()).await;
    pause(START_TIME).await;
    let failed = post().await;
    assert!(failed.header("proxy-status").unwrap().contains("dns_error"), "{failed:?}");
    eventually("the breaker is open", WAIT_TIMEOUT, async || {
        (post().await.status == 503).then_some(())
    })
    .await;

    let shop = start_application("shop").await;
    let _container = start_container(2, port, &shop).await;
    set_address(&edge, 2);
    let closed = "edge_breaker_state{upstream=\"origin-1\",state=\"closed\"}";
    eventually("the breaker is closed", WAIT_TIMEOUT, async || {
        (edge.metric(closed).await == 1.0).then_some(())
    })
    .await;
    assert_eq!(shop.all_requests().len(), 0);
}

#[tokio::test]
async fn a_front_door_sends_nothing_to_an_edge_with_another_name() {
    keep_clients_on_http();
    let origin = start_application("shop").await;
    let mut edges = Vec::new();
    for name in ["fra-1", "iad-1", "nrt-1"] {
        edges.push(EdgeProcess::start(&origin, |edge| edge.name = name.parse().unwrap()).await);
    }
    let [fra, iad, nrt] = &edges[..] else { unreachable!() };
    let front = FrontProcess::start(&[nrt], "127.0.0.1", "default_from = 'fra'").await;
    let by_name = |edge: &EdgeProcess| edge.url().replace("127.0.0.1", "localhost");
    let find_edge = async |method| {
        let reply = Client::request(method, &format!("{}/", front.site), &[], "".into()).await;
        assert_eq!(reply.status, 200, "{reply:?}");
        reply.cache_status().split(';').next().unwrap().to_owned()
    };
    // The name of `fra-1` leads to itself, to `nrt-1`, and to itself again.
    for (found, want) in [(fra, "fra-1"), (nrt, "iad-1"), (fra, "fra-1")] {
        front.set_edge_urls(&[(fra, &by_name(found)), (iad, &by_name(iad))]);
        eventually(format!("{want} gets the visitors"), WAIT_TIMEOUT, async || {
            (find_edge(Method::GET).await == want).then_some(())
        })
        .await;
        assert_eq!(find_edge(Method::POST).await, want);
    }
}
