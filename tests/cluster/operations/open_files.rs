//! Idle connections beyond the open file limit block neither new clients nor health checks.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use meridian_config::units::HumanDuration;
use meridian_tests::binary::meridian_binary;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Signal, raise_open_files};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tokio::net::TcpStream;

const IDLE: usize = 1_100;

/// An edge that was started after `ulimit` with these arguments, and idle connections to it.
async fn crowd_edge(origin: &ScriptedOrigin, ulimit: &str) -> (EdgeProcess, Vec<TcpStream>) {
    raise_open_files();
    origin.script("/a", ok("a").header("cache-control", "no-store"));
    let mut edge = EdgeProcess::start(origin, |edge| {
        edge.accept.idle_timeout = HumanDuration::secs(3_600);
        edge.accept.header_timeout = HumanDuration::secs(300);
    })
    .await;
    edge.process().signal(Signal::TERM);
    edge.process().wait().await;
    let script = edge.home().join("limited");
    fs::write(&script, format!("#!/bin/sh\nulimit {ulimit} && exec \"$PROGRAM\" \"$@\"\n"))
        .unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    edge.start_again_as(&script, &[("PROGRAM", meridian_binary().to_str().unwrap())]).await;
    let mut idle = Vec::new();
    for _ in 0..IDLE {
        idle.push(TcpStream::connect(edge.url().split_once("://").unwrap().1).await.unwrap());
    }
    (edge, idle)
}

#[tokio::test]
async fn the_soft_limit_is_raised() {
    let origin = ScriptedOrigin::start().await;
    let (edge, _idle) = crowd_edge(&origin, "-Sn 1024").await;
    eventually("all are accepted", WAIT_TIMEOUT, async || {
        (edge.metric("edge_connections").await == IDLE as f64).then_some(())
    })
    .await;
    assert_eq!(edge.get("/a").await.text(), "a");
}

#[tokio::test]
async fn at_the_hard_limit_idle_connections_make_room() {
    let origin = ScriptedOrigin::start().await;
    let (mut edge, _idle) = crowd_edge(&origin, "-n 1024").await;
    assert_eq!(Client::get(&format!("{}/healthz", edge.admin())).await.status, 200);
    assert_eq!(edge.get("/a").await.text(), "a");
    let log = edge.process().stderr();
    assert!(log.contains("accept.max_connections") && !log.contains("cannot accept"), "{log}");
    assert!(log.contains("admin_connections"), "each lowered limit is logged: {log}");
}

#[tokio::test]
async fn the_status_reports_that_all_connections_are_in_use() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.max_connections = Some(4.try_into().unwrap());
        edge.accept.idle_timeout = HumanDuration::secs(3_600);
        edge.accept.header_timeout = HumanDuration::secs(300);
    })
    .await;
    let (mut clients, status) = (Vec::new(), format!("{}/v1/status", edge.admin()));
    for _ in 0..4 {
        clients.push(TcpStream::connect(edge.url().split_once("://").unwrap().1).await.unwrap());
    }
    for want in [true, false] {
        eventually(format!("connections_full is {want}"), WAIT_TIMEOUT, async || {
            (Client::get(&status).await.text().contains("connections_full") == want).then_some(())
        })
        .await;
        clients.clear();
    }
}
