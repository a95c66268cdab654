//! `meridian init --restore` after the loss of all replicas. `tests/packaging/join/bad-night` adds HTTPS.

use std::cell::Cell;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use http::Method;
use meridian_tests::control::Control;
use meridian_tests::init_cluster::{InitCluster, InitNode};
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, ProcessOutput, Signal};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::joined::outage::wait_for_text;
use crate::joined::removal::wait_until_revoked;
use crate::joined::status::wait_for_problems;

fn write_key(file: &Path, key: &str) {
    fs::write(file, key).unwrap();
    fs::set_permissions(file, Permissions::from_mode(0o600)).unwrap();
}

/// Creates the directory of `replica` again, for its old address.
async fn restore(replica: &InitNode, backup: &Path, key: &Path, more: &[&str]) -> ProcessOutput {
    let port = replica.admin.rsplit(':').next().unwrap();
    let [dir, backup, key] = [&replica.dir, backup, key].map(|path| path.to_str().unwrap());
    let init = ["init", "127.0.0.1", "--region", "fra", "--port", port, "--dir", dir];
    let restore = ["--restore", backup, "--encryption-key-file", key];
    Process::run(&[init.as_slice(), &restore, more].concat()).await
}

async fn lose_replica(replica: &mut InitNode) {
    replica.stop(Signal::KILL).await;
    fs::remove_dir_all(&replica.dir).unwrap();
}

#[tokio::test]
async fn nodes_return_to_a_restored_cluster_and_no_request_fails() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/", |request| match request.header("x-key") {
        Some("site-secret") => ok("page").header("cache-control", "no-store"),
        _ => status(403),
    });
    let mut cluster = InitCluster::start().await;
    for (role, region) in [("edge", "nrt"), ("edge", "syd"), ("front", "fra"), ("control", "iad")] {
        cluster.add(role, region).await;
    }
    let rule = "rule = [{ name = 'all', request_set = ['X-Key: site-secret'] }]";
    cluster.put_site(&origin.url(), rule).await;
    cluster.run_json(&["node", "remove", "syd-1"]).await;
    cluster.run_json(&["node", "drain", "nrt-1"]).await;
    let backup = cluster.home().join("backup.json");
    cluster.run_json(&["backup", backup.to_str().unwrap()]).await;
    assert_eq!(fs::metadata(&backup).unwrap().permissions().mode() & 0o777, 0o600);
    let text = fs::read_to_string(&backup).unwrap();
    let replica = cluster.node("control-1");
    for secret in [&replica.read_secret("token"), "site-secret", "PRIVATE KEY"] {
        assert!(!text.contains(secret), "the backup has {secret}");
    }
    for token in ["read-token", "edge-token", "admin-token"] {
        let control = Control::for_url(&replica.admin, &replica.read_secret(token));
        let refused = control.send(Method::GET, "/v1/cluster-backup", &[], "").await.unwrap();
        assert!(refused.status.is_client_error(), "{token}: {refused:?}");
    }
    let key = cluster.home().join("key");
    let wrong_key = cluster.home().join("wrong-key");
    write_key(&key, &replica.read_secret("encryption-key"));
    write_key(&wrong_key, &"x".repeat(32));

    let position = cluster.nodes.iter().position(|node| node.role == "front").unwrap();
    let front = cluster.nodes.remove(position);
    eventually("the front door has an edge", WAIT_TIMEOUT, async || {
        (front.get("/").await.status == 200).then_some(())
    })
    .await;
    let is_over = Cell::new(false);
    let client = eventually("the restore is over", WAIT_TIMEOUT * 4, async || {
        let reply = front.get("/").await;
        assert!(reply.text() == "page" && reply.cache_status().contains("fra-1"), "{reply:?}");
        is_over.get().then_some(())
    });
    let operator = async {
        lose_replica(cluster.node_mut("control-1")).await;
        lose_replica(cluster.node_mut("control-2")).await;
        cluster.operator = "control-2".to_owned();
        let replica = cluster.node_mut("control-2");
        let refused = restore(replica, &backup, &wrong_key, &[]).await;
        assert!(!refused.status.success() && refused.stderr.contains("wrong-key"), "{refused:?}");
        assert!(!replica.dir.exists());
        for _is_repeated in [false, true] {
            drop(fs::remove_file(replica.config())); // as if it had been interrupted at the end
            let restored = restore(replica, &backup, &key, &[]).await;
            assert!(restored.stdout.starts_with("created control-2"), "{restored:?}");
        }
        replica.start().await;
        // The first purge already waits for both edges.
        let purge = ["purge", "--all", "--wait", "effective", "--timeout", "60s"];
        let purged = cluster.run_json(&purge).await;
        assert_eq!(purged["edges"]["acked"], 2, "{purged}");
        cluster.wait_for_state("fra-1", &["healthy"]).await;
        cluster.wait_for_state("nrt-1", &["drained"]).await;
        cluster.wait_for_state("front-1", &["joined"]).await;
        assert_eq!(cluster.add("edge", "syd").await, "syd-2");
        is_over.set(true);
    };
    tokio::join!(client, operator);

    let removed = cluster.node_mut("syd-1");
    removed.stop(Signal::TERM).await;
    removed.spawn().await;
    wait_until_revoked(removed).await;
    assert_eq!(cluster.add("control", "iad").await, "control-3");
}

#[tokio::test]
async fn a_restore_in_an_outage_loses_only_purged_pages() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    let mut cluster = InitCluster::start().await;
    for _ in 0..2 {
        cluster.add("edge", "fra").await;
    }
    cluster.put_site(&origin.url(), "").await;
    let backup = cluster.home().join("backup.json");
    cluster.run_json(&["backup", backup.to_str().unwrap()]).await;
    let key = cluster.home().join("key");
    write_key(&key, &cluster.node("control-1").read_secret("encryption-key"));
    // Otherwise pages move to their owners later, as expired copies that report no lag.
    for name in ["fra-1", "fra-2", "fra-3"] {
        wait_for_text(&cluster, name, "/metrics", "edge_peers 3").await;
    }
    let paths: Vec<String> = (0..12).map(|n| format!("/{n}")).collect();
    for path in paths.iter().map(String::as_str).chain(["/before", "/after"]) {
        assert_eq!(cluster.node("fra-2").get(path).await.text(), "page");
    }
    origin.script_default(status(503));
    let purge = |url| ["purge", url, "--wait", "effective", "--timeout", "60s"];
    cluster.run_json(&purge("http://shop.example/before")).await;

    let replica = cluster.node_mut("control-1");
    lose_replica(replica).await;
    assert!(restore(replica, &backup, &key, &[]).await.status.success());
    replica.start().await;
    cluster.run_json(&purge("http://shop.example/after")).await;
    for edge in ["fra-1", "fra-2"].map(|name| cluster.node(name)) {
        for path in &paths {
            let reply = edge.get(path).await;
            assert_eq!(reply.text(), "page", "{reply:?}");
            assert!(reply.cache_statuses().contains("control-lag=unknown"), "{reply:?}");
        }
        for path in ["/before", "/after"] {
            assert!(edge.get(path).await.status.is_server_error(), "{path}");
        }
    }
}

#[tokio::test]
async fn nodes_that_the_backup_lacks_are_reported_until_they_are_removed() {
    let mut cluster = InitCluster::start().await;
    cluster.add("front", "fra").await;
    let backup = cluster.home().join("backup.json");
    cluster.run_json(&["backup", backup.to_str().unwrap()]).await;
    let key = cluster.home().join("key");
    write_key(&key, &cluster.node("control-1").read_secret("encryption-key"));
    cluster.add("edge", "fra").await;
    cluster.add("front", "fra").await;

    let replica = cluster.node_mut("control-1");
    lose_replica(replica).await;
    assert!(restore(replica, &backup, &key, &[]).await.status.success());
    replica.start().await;
    let unlisted = ["control-1 edge_not_joined fra-2", "control-1 front_not_joined front-2"];
    wait_for_problems(&cluster, &unlisted).await;
    cluster.node_mut("fra-2").stop(Signal::TERM).await;
    cluster.node_mut("front-2").stop(Signal::KILL).await;
    wait_for_problems(&cluster, &unlisted).await;
    for (role, name, left) in [("edge", "fra-2", &unlisted[1..]), ("front", "front-2", &[])] {
        assert_ne!(cluster.add(role, "fra").await, name);
        cluster.run_json(&["node", "remove", name]).await;
        wait_for_problems(&cluster, left).await;
    }
}

#[tokio::test]
async fn backups_of_released_versions_are_restored() {
    let mut cluster = InitCluster::start().await;
    // A backup of 0.3.0 becomes a new cluster.
    let flags = ["--origin-networks", "127.0.0.0/8"];
    let restored = restore_released_backup(&mut cluster, "00dd6080", &flags).await;
    assert!(restored.stderr.contains("new cluster"), "{restored:?}");
    for (version, commit) in [("0.4.0", "68695bb8"), ("0.7.0", "a0efdb4d"), ("0.8.0", "c5e5e84d")] {
        let restored = restore_released_backup(&mut cluster, commit, &[]).await;
        assert!(!restored.stderr.contains("new cluster"), "{version}: {restored:?}");
    }
}

/// Checks that the recorded site, its secret and the drain return. Returns the output of `init`.
async fn restore_released_backup(
    cluster: &mut InitCluster,
    commit: &str,
    flags: &[&str],
) -> ProcessOutput {
    let backup =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("released/{commit}/backup.json"));
    let key = cluster.home().join("key");
    write_key(&key, "the-encryption-key-of-the-recorded-backup");
    let old_edge = cluster.nodes.last_mut().unwrap();
    old_edge.stop(Signal::TERM).await;
    let replica = cluster.node_mut("control-1");
    lose_replica(replica).await;
    let restored = restore(replica, &backup, &key, flags).await;
    assert!(restored.status.success(), "{restored:?}");
    replica.start().await;

    let origin = ScriptedOrigin::start().await;
    origin.script("/", ok("page"));
    let edge = cluster.add("edge", "fra").await;
    // The backup may list an edge of its own, for which the purge would wait.
    if edge != "fra-1" {
        cluster.run_json(&["node", "remove", "fra-1"]).await;
    }
    let url = format!("origin={}", origin.url());
    cluster.run_json(&["config", "set", "site/shop", &url, "origins=null"]).await;
    cluster.run_json(&["purge", "--all", "--wait", "effective", "--timeout", "30s"]).await;
    assert_eq!(cluster.node(&edge).get("/").await.text(), "page");
    assert_eq!(origin.requests("/")[0].header("x-key"), Some("recorded-secret"));
    assert!(cluster.run(&["region", "nrt"]).await.stdout.contains("drained"));
    restored
}
