//! Operating a cluster from `init` while its origin is down loses no page.

use std::fs;

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, Signal, send_signal, wait_for_exits};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

/// Caches the pages through `edge`, and stops the origin.
async fn start_outage(cluster: &InitCluster, edge: &str) {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    cluster.put_site(&origin.url(), "max_control_lag = '1h'").await;
    assert_pages(cluster, edge).await;
}

async fn assert_pages(cluster: &InitCluster, edge: &str) {
    for page in 0..12 {
        let reply = cluster.node(edge).get(&format!("/{page}")).await;
        assert_eq!(reply.text(), "page", "/{page} at {edge}");
    }
}

pub(super) async fn wait_for_text(cluster: &InitCluster, edge: &str, path: &str, text: &str) {
    eventually(format!("{path} of {edge} has {text}"), WAIT_TIMEOUT, async || {
        cluster.node(edge).get_admin(path).await.text().contains(text).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_new_shield_serves_the_pages_of_its_region() {
    let mut cluster = InitCluster::start().await;
    start_outage(&cluster, "fra-1").await;
    cluster.add_with("edge", &["--region", "fra", "--shield"]).await;
    assert_pages(&cluster, "fra-2").await;
    assert_pages(&cluster, "fra-1").await;
}

#[tokio::test]
async fn a_drained_shield_leaves_its_pages_to_its_region() {
    let mut cluster = InitCluster::start().await;
    cluster.add_with("edge", &["--region", "fra", "--shield"]).await;
    wait_for_text(&cluster, "fra-1", "/metrics", "edge_shields 1").await;
    start_outage(&cluster, "fra-2").await;
    cluster.run_json(&["node", "drain", "fra-2"]).await;
    wait_for_text(&cluster, "fra-1", "/metrics", "edge_shields 0").await;
    assert_pages(&cluster, "fra-1").await;
}

#[tokio::test]
async fn a_removal_waits_for_the_cache_unless_it_is_forced() {
    let mut cluster = InitCluster::start().await;
    check_waiting_removal(&mut cluster).await;
    check_forced_removal(&mut cluster).await;
}

/// A removal waits until the cache has moved.
async fn check_waiting_removal(cluster: &mut InitCluster) {
    cluster.add("edge", "fra").await;
    start_outage(cluster, "fra-1").await;
    cluster.run_json(&["node", "remove", "fra-1"]).await;
    cluster.node_mut("fra-1").stop(Signal::KILL).await;
    wait_for_text(cluster, "fra-2", "/metrics", "edge_peers 1").await;
    assert_pages(cluster, "fra-2").await;
}

#[tokio::test]
async fn an_edge_that_restarts_without_a_replica_serves_the_pages_of_its_sibling() {
    let mut cluster = InitCluster::start().await;
    cluster.add("edge", "fra").await;
    for edge in ["fra-1", "fra-2"] {
        wait_for_text(&cluster, edge, "/metrics", "edge_peers 2").await;
    }
    start_outage(&cluster, "fra-1").await;
    cluster.node_mut("control-1").stop(Signal::TERM).await;
    cluster.node_mut("fra-2").stop(Signal::TERM).await;
    cluster.node_mut("fra-2").start().await;
    wait_for_text(&cluster, "fra-2", "/metrics", "edge_peers 2").await;
    assert_pages(&cluster, "fra-2").await;
    assert_pages(&cluster, "fra-1").await;
}

async fn start_sibling_without_handovers() -> InitCluster {
    let mut cluster = InitCluster::start().await;
    let edge = cluster.node_mut("fra-1");
    edge.stop(Signal::TERM).await;
    edge.edit_config("shield.handover_timeout = '0s'");
    edge.start().await;
    cluster.wait_for_state("fra-1", &["healthy"]).await;
    cluster.add("edge", "fra").await;
    wait_for_text(&cluster, "fra-2", "/metrics", "edge_peers 2").await;
    cluster
}

/// The process from an upgrade, which is no child of the test.
struct NewProcess(u32);

impl Drop for NewProcess {
    fn drop(&mut self) {
        send_signal(self.0, Signal::KILL);
    }
}

#[tokio::test]
async fn a_removal_moves_the_cache_to_a_sibling_that_was_upgraded() {
    let mut cluster = start_sibling_without_handovers().await;
    start_outage(&cluster, "fra-2").await;
    let sibling = cluster.node("fra-1");
    sibling.edit_config("shield.handover_timeout = '20s'");
    let receipt = cluster.run_json(&["upgrade", sibling.dir.to_str().unwrap()]).await;
    let _new = NewProcess(receipt["process"].as_u64().unwrap().try_into().unwrap());
    wait_for_exits(&[sibling.process().pid()]).await;
    cluster.run_json(&["node", "remove", "fra-2"]).await;
    cluster.node_mut("fra-2").stop(Signal::KILL).await;
    wait_for_text(&cluster, "fra-1", "/metrics", "edge_peers 1").await;
    assert_pages(&cluster, "fra-1").await;
}

#[tokio::test]
async fn a_removal_says_why_the_cache_cannot_move() {
    let cluster = start_sibling_without_handovers().await;
    for (edge, cause) in [("fra-2", "handovers are off"), ("fra-1", "no active edge")] {
        let removed = cluster.run(&["node", "remove", edge]).await;
        assert!(removed.status.success() && removed.stderr.contains(cause), "{removed:?}");
    }
}

/// A forced removal does not wait and the last drain warns.
async fn check_forced_removal(cluster: &mut InitCluster) {
    let last = cluster.add("edge", "fra").await;
    let removed = cluster.run(&["node", "remove", "fra-2", "--force"]).await;
    assert!(removed.status.success() && !removed.stderr.contains("waiting"), "{removed:?}");
    let drained = cluster.run(&["node", "drain", &last]).await;
    assert!(drained.status.success() && drained.stderr.contains("no active edge"), "{drained:?}");
}

#[tokio::test]
async fn an_upgrade_is_refused_if_the_disk_folder_is_changed_or_deleted() {
    let cluster = InitCluster::start().await;
    start_outage(&cluster, "fra-1").await;
    let edge = cluster.node("fra-1");
    assert_ne!(edge.get("/uncached").await.status, 200);
    let upgrade = ["upgrade", edge.dir.to_str().unwrap()];

    edge.edit_config("disk.folder = 'other'");
    let refused = Process::run(&upgrade).await;
    assert!(refused.stderr.contains("disk.folder does not have"), "{refused:?}");

    edge.edit_config("disk.folder = 'disk'");
    // Unlike a deletion, this cannot race with a new file.
    fs::rename(edge.dir.join("disk"), edge.dir.join("deleted")).unwrap();
    wait_for_text(&cluster, "fra-1", "/v1/status", "folder was deleted").await;
    let refused = Process::run(&upgrade).await;
    assert!(refused.stderr.contains("no disk or other edge"), "{refused:?}");
    assert_pages(&cluster, "fra-1").await;
}

#[tokio::test]
async fn an_edge_that_misses_a_key_rotation_purges_the_sites_that_it_cannot_read() {
    let format_rules = |secret: &str| {
        format!("[[rule]]\nwhen.path = ['/changed']\nrequest_set = ['X-Key: {secret}']")
    };
    let mut cluster = InitCluster::start().await;
    let origin = ScriptedOrigin::start().await;
    let url = origin.url();
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    cluster.put_site(&url, &format_rules("old")).await;
    let paths = ["/other", "/purged", "/changed"];
    for path in paths {
        assert_eq!(cluster.node("fra-1").get(path).await.text(), "page");
    }
    wait_for_text(&cluster, "fra-1", "/metrics", "edge_disk_urls 3").await;
    cluster.node_mut("fra-1").stop(Signal::TERM).await;
    origin.script_default(status(503));
    cluster.run_json(&["purge", "--url", "http://shop.example/purged"]).await;

    let key = "0123456789abcdef".repeat(4);
    fs::write(cluster.node("fra-1").dir.join("secrets/encryption-key"), &key).unwrap();
    let replica = cluster.node_mut("control-1");
    replica.stop(Signal::TERM).await;
    let both = format!("{key}\n{}\n", replica.read_secret("encryption-key"));
    fs::write(replica.dir.join("secrets/encryption-key"), both).unwrap();
    replica.start().await;
    let file = cluster.home().join("site.toml");
    fs::write(
        &file,
        format!("hosts = ['shop.example']\norigin = '{url}'\n{}", format_rules("new")),
    )
    .unwrap();
    cluster.run_json(&["site", "put", "shop", file.to_str().unwrap()]).await;

    for _ in 0..2 {
        cluster.node_mut("fra-1").start().await;
        wait_for_text(&cluster, "fra-1", "/metrics", r#"edge_disk_gate{state="current"} 1"#).await;
        for path in paths {
            assert_eq!(cluster.node("fra-1").get(path).await.status, 503, "{path}");
        }
        cluster.node_mut("fra-1").stop(Signal::TERM).await;
    }
}

#[tokio::test]
async fn an_upgrade_with_a_failed_disk_is_refused_before_the_edge_notices_the_outage() {
    let cluster = InitCluster::start().await;
    start_outage(&cluster, "fra-1").await;
    let edge = cluster.node("fra-1");
    fs::rename(edge.dir.join("disk"), edge.dir.join("deleted")).unwrap();
    wait_for_text(&cluster, "fra-1", "/v1/status", "folder was deleted").await;
    let refused = Process::run(&["upgrade", edge.dir.to_str().unwrap()]).await;
    let _new = refused.stdout.split(' ').find_map(|word| word.parse().ok()).map(NewProcess);
    assert!(refused.stderr.contains("its disk cache is off"), "{refused:?}");
    assert_pages(&cluster, "fra-1").await;
}

#[tokio::test]
async fn a_rejected_site_takes_no_page_away() {
    let mut cluster = InitCluster::start().await;
    start_outage(&cluster, "fra-1").await;
    check_rejected_put(&cluster).await;
    check_edge_without_site(&mut cluster).await;
}

/// A put that every edge rejects is not saved.
async fn check_rejected_put(cluster: &InitCluster) {
    let before = cluster.run_json(&["config", "get", "site/shop"]).await;
    let file = cluster.home().join("rejected.toml");
    fs::write(&file, "hosts = ['new.example']\norigin = 'http://[::1]:9'").unwrap();
    let refused = cluster.run(&["site", "put", "shop", file.to_str().unwrap()]).await;
    assert!(!refused.status.success() && refused.stderr.contains("origin_networks"), "{refused:?}");
    assert_eq!(cluster.run_json(&["config", "get", "site/shop"]).await, before);
}

/// A front door avoids a new edge that lacks a rejected site.
async fn check_edge_without_site(cluster: &mut InitCluster) {
    // Outside `origin_networks`.
    let site = r#"{"hosts": ["shop.example"], "origin": "http://[::1]:9"}"#;
    cluster.run_json(&["config", "put", "site/shop", site, "--force"]).await;
    cluster.add("edge", "fra").await;
    wait_for_text(cluster, "fra-2", "/v1/status", "site_rejected").await;
    cluster.add("front", "fra").await;
    assert_eq!(cluster.node("fra-2").get("/0").await.status, 421);
    assert_pages(cluster, "front-1").await;
    for page in 0..12 {
        let url = format!("{}/{page}", cluster.node("front-1").url);
        let reply =
            Client::request(Method::POST, &url, &[("host", "shop.example")], "a".into()).await;
        assert_ne!(reply.status, 421, "{reply:?}");
    }
}
