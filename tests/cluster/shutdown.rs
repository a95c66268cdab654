//! `up` never leaves anything behind.

use std::net::SocketAddr;

use meridian_config::units::HumanDuration;
use meridian_tests::client::{Client, get};
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::front::FrontProcess;
use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::process::{IS_PORTABLE, Process, Signal};
use meridian_tests::site::Site;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

#[tokio::test]
async fn ctrl_c_leaves_no_process_and_no_port() {
    let ended = Cluster::with_defaults_of_up().await.stop(Signal::INT).await;
    assert_eq!(ended.status.code(), Some(0), "{ended:?}");
    assert!(ended.stdout.contains("3 edges in iad, fra, nrt"), "{}", ended.stdout);
    let is_error = |line: &&str| line.split_whitespace().nth(2) == Some("error:");
    let errors: Vec<&str> = ended.stderr.lines().filter(is_error).collect();
    assert!(errors.is_empty(), "nothing went wrong: {errors:#?}");
}

#[tokio::test]
async fn clusters_stop_one_by_one_and_leave_no_process_and_no_port() {
    let site = Site::from_files([
        ("/slow.txt", b"slow and whole".to_vec()),
        ("/index.html", b"home".to_vec()),
    ]);
    let one = Cluster::start(&[site.argument()]).await;
    let two = Cluster::start(&["--edges", "2"]).await;
    check_independence(&one, &two).await;
    two.kill_supervisor().await;
    check_request_in_flight(one).await;
}

/// After SIGTERM, requests in flight finish.
async fn check_request_in_flight(cluster: Cluster) {
    let fault = serde_json::json!([{"path": "/slow.txt", "delay": "1s"}]);
    assert!(cluster.set_faults(fault).await.status.is_success());
    let mut client = Client::http1(&cluster.edge("fra").url).await.unwrap();
    let asking = async { client.send(get("/slow.txt")).await };
    let stopping = async {
        eventually("the request has reached the origin", WAIT_TIMEOUT, async || {
            (cluster.origin_requests(Some("/slow.txt")).await == 1).then_some(())
        })
        .await;
        cluster.stop(Signal::TERM).await
    };
    let (reply, ended) = tokio::join!(asking, stopping);
    assert_eq!(reply.unwrap().text(), "slow and whole");
    assert_eq!(ended.status.code(), Some(0), "{ended:?}");
}

#[tokio::test]
async fn an_edge_confirms_purges_while_it_finishes_requests() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    origin.script_default(ok("page").wait_for(&gate));
    let mut cluster = InitCluster::start().await;
    let edge = cluster.node_mut("fra-1");
    edge.stop(Signal::TERM).await;
    edge.edit_config("accept.drain_timeout = '5m'");
    edge.start().await;
    cluster.put_site(&origin.url(), "").await;
    let edge = cluster.node("fra-1");
    let purging = async {
        eventually("the origin has the request", WAIT_TIMEOUT, async || {
            (origin.count("/") == 1).then_some(())
        })
        .await;
        edge.process().signal(Signal::TERM);
        eventually("the edge accepts no clients", WAIT_TIMEOUT, async || {
            Client::http1(&edge.url).await.err()
        })
        .await;
        cluster.run_json(&["purge", "--all", "--wait", "effective", "--timeout", "30s"]).await;
        gate.open();
    };
    let (reply, ()) = tokio::join!(edge.get("/"), purging);
    assert_eq!(reply.text(), "page");
}

#[tokio::test]
async fn idle_clients_do_not_delay_shutdown() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/", ok("page"));
    // Both are longer than the test waits: the edge ends only if it closes the connection itself.
    let mut edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.drain_timeout = HumanDuration::secs(600);
        edge.accept.idle_timeout = HumanDuration::secs(600);
    })
    .await;
    let mut idle = Client::http1(edge.url()).await.unwrap();
    assert_eq!(idle.get_path("/").await.status, 200);
    edge.process().signal(Signal::TERM);
    assert_eq!(edge.process().wait().await.status.code(), Some(0));
}

/// In a container, bytes that are still in the kernel at the exit are lost.
#[tokio::test]
async fn a_stopping_node_waits_for_the_end_of_a_slow_download() {
    let origin = ScriptedOrigin::start().await;
    let body = "x".repeat(32 << 10);
    origin.script("/", ok(body.clone()));
    let mut edge =
        EdgeProcess::start(&origin, |edge| edge.accept.drain_timeout = HumanDuration::secs(600))
            .await;
    let mut front =
        FrontProcess::start(&[&edge], "localhost", "limits.drain_timeout = '10m'").await;
    let site = front.site.trim_start_matches("http://").parse().unwrap();
    for (address, node) in
        [(site, &mut front.process), (edge.address().parse().unwrap(), edge.process())]
    {
        let mut stream = stop_during_download(address, node).await;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with(&body));
        let ended = node.wait().await;
        assert!(ended.status.success() && !ended.stderr.contains("exiting before"), "{ended:?}");
    }
}

#[tokio::test]
async fn a_second_signal_ends_the_wait_for_a_slow_download() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/", ok("x".repeat(32 << 10)));
    let mut edge =
        EdgeProcess::start(&origin, |edge| edge.accept.drain_timeout = HumanDuration::secs(600))
            .await;
    let _stream = stop_during_download(edge.address().parse().unwrap(), edge.process()).await;
    if !IS_PORTABLE {
        edge.process().signal(Signal::TERM);
    }
    let ended = edge.process().wait().await;
    assert_eq!(ended.status.code(), Some(i32::from(!IS_PORTABLE)), "{ended:?}");
}

/// Stops `node`, and returns once it waits for a client that has only read one byte.
async fn stop_during_download(address: SocketAddr, node: &mut Process) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4 << 10).unwrap();
    let mut stream = socket.connect(address).await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    stream.read_u8().await.unwrap();
    node.signal(Signal::TERM);
    eventually("it waits", WAIT_TIMEOUT, async || {
        let log = node.stderr();
        let is_waiting = IS_PORTABLE || log.contains("waiting for clients to receive");
        assert!(is_waiting || !log.contains("drained"), "{log}");
        is_waiting.then_some(())
    })
    .await;
    stream
}

/// Clusters are independent and one folder holds one.
async fn check_independence(one: &Cluster, two: &Cluster) {
    let (a, b) = (one.file().addresses(), two.file().addresses());
    assert!(a.iter().all(|address| !b.contains(address)), "{a:?} {b:?}");

    let dir = one.dir().to_str().unwrap();
    let third = Process::run(&["up", "--port", "0", "--regions", "fra", "--dir", dir]).await;
    assert_eq!(third.status.code(), Some(1), "{third:?}");
    assert!(third.stderr.contains(dir), "{}", third.stderr);
    assert_eq!(Client::get(&format!("{}/", one.edge("fra").url)).await.status, 200);
}
