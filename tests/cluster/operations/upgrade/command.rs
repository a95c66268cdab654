//! `meridian upgrade` says whether a new process has taken over.

use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, is_meridian_process, wait_for_exits};
use serde_json::Value;

use super::Service;

#[tokio::test]
async fn the_command_tells_the_new_process_or_why_there_is_none() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("whole"));
    let mut service = Service::of(EdgeProcess::start(&origin, |_| {}).await);
    let (file, old) = (service.edge.home().join("edge.toml"), service.pid);
    let good = std::fs::read_to_string(&file).unwrap();

    std::fs::write(&file, "nonsense = true").unwrap();
    let said = Process::run(&["upgrade", service.edge.admin()]).await;
    assert_eq!(said.status.code(), Some(1), "{said:?}");
    assert!(said.stderr.contains("the new process has exited"), "{said:?}");
    assert!(is_meridian_process(old));

    std::fs::write(&file, good).unwrap();
    let said = Process::run(&["upgrade", file.to_str().unwrap(), "--json"]).await;
    assert_eq!(said.status.code(), Some(0), "{said:?}");
    let said: Value = serde_json::from_str(&said.stdout).unwrap();
    service.pid = said["process"].as_u64().unwrap().try_into().unwrap();
    wait_for_exits(&[old]).await;
    assert!(is_meridian_process(service.pid));
    assert_eq!(service.edge.get("/").await.text(), "whole");
}

#[tokio::test]
async fn nodes_that_cannot_be_replaced_say_what_to_do() {
    let cluster = Cluster::start(&["--regions", "fra", "--replicas", "1"]).await;
    let rows = [
        ("fra-1", "`meridian up` would lose track of it"),
        ("origin-1", "`meridian up` would lose track of it"),
        ("front", "`meridian up` would lose track of it"),
    ];
    for (node, want) in rows {
        let file = cluster.dir().join(format!("nodes/{node}.toml"));
        let said = Process::run(&["upgrade", file.to_str().unwrap()]).await;
        assert_eq!(said.status.code(), Some(1), "{node}: {said:?}");
        assert!(said.stderr.contains(want), "{node}: {said:?}");
    }
}

#[tokio::test]
async fn the_command_refuses_to_lose_the_only_copies_in_an_outage() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=0, stale-if-error=600"));
    let service = Service::of(EdgeProcess::start(&origin, |_| {}).await);
    service.edge.get("/").await;
    drop(origin);
    assert_eq!(service.edge.get("/").await.text(), "page");
    let refused = Process::run(&["upgrade", service.edge.admin()]).await;
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(refused.stderr.contains("no disk or other edge"), "{refused:?}");
    assert_eq!(service.edge.get("/").await.text(), "page");
}
