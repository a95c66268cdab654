//! With AP replicas, a purge does not report success and leave the page.

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

async fn run(cluster: &Cluster, command: &str) -> ProcessOutput {
    let dir = ["--dir", cluster.dir().to_str().unwrap()];
    Process::run(&command.split(' ').chain(dir).collect::<Vec<_>>()).await
}

#[tokio::test]
async fn a_forgotten_key_purges_again() {
    for setting in ["journal.key_expiry = '10ms'", "journal.max_keys = 1"] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("{setting}\nlimits.call_timeout = '60s'")).unwrap();
        let origin = ScriptedOrigin::start().await;
        let settings = file.path().to_str().unwrap();
        let words = [&origin.url(), "--consistency", "ap", "--control-settings", settings];
        let cluster = Cluster::with_default_timeouts(&words).await;
        let control = Control::for_cluster(&cluster);
        let url = format!("{}/page", cluster.edge("fra").url);
        for version in ["one", "two"] {
            origin.script_fn("/page", move |_| ok(version).header("cache-control", "max-age=600"));
            eventually("the key is unknown", WAIT_TIMEOUT, async || {
                control.purge(&json!({"tag": "other"}), "").await;
                let query = "ack=effective&timeout=40s";
                let reply =
                    control.try_purge(&json!({"url": "/page"}), query, Some("deploy")).await;
                (reply.unwrap().json()["replayed"] == false).then_some(())
            })
            .await;
            assert_eq!(Client::get(&url).await.text(), version, "{setting}");
        }
    }
}

#[tokio::test]
async fn partitioned_replicas_deliver_purges_and_claim_no_more() {
    let mut cluster =
        Cluster::with_default_timeouts(&["--replicas", "2", "--consistency", "ap"]).await;
    check_partial_knowledge(&cluster, "ap").await;
    check_purges_from_both_sides(&cluster).await;
    check_edge_registered_across_partition(&mut cluster).await;
}

#[tokio::test]
async fn a_partitioned_replica_with_cp_config_does_not_claim_to_know_all_edges() {
    let cluster =
        Cluster::with_default_timeouts(&["--replicas", "2", "--consistency", "purges=ap"]).await;
    check_partial_knowledge(&cluster, "purges=ap").await;
}

/// A partitioned replica does not claim to know all edges.
async fn check_partial_knowledge(cluster: &Cluster, classes: &str) {
    let control = Control::for_cluster(cluster);
    control.purge_everywhere(&json!({"tag": "first"})).await;
    // The edge stays with control-1, which cannot see whether others register at control-2.
    for command in ["net cut control-2 control-1", "net cut control-2 fra-1"] {
        assert!(run(cluster, command).await.status.success());
    }
    let receipt = control.purge_everywhere(&json!({"tag": "a"})).await;
    let token = cluster.token();
    let purge = async |wait: &str, timeout: &str| {
        let words =
            ["purge", "--all", "--control", control.url(), "--wait", wait, "--timeout", timeout];
        Process::run_with(&[("MERIDIAN_TOKEN", &token)], &words).await
    };
    let waits: &[&str] = if classes == "ap" { &["effective", "region:fra"] } else { &[] };
    for wait in waits {
        let ended = eventually("the purge is accepted in time", WAIT_TIMEOUT, async || {
            Some(purge(wait, "500ms").await).filter(|ended| !ended.stdout.is_empty())
        })
        .await;
        assert_eq!(ended.status.code(), Some(1), "{ended:?}");
        assert!(ended.stderr.contains("only unreachable replicas know"), "{ended:?}");
    }
    assert_eq!(receipt["edges"]["partial"], true, "{classes}: {receipt}");
    let ended = purge("quorum", "60s").await;
    assert!(ended.status.success() && ended.stdout.contains("unreachable replicas"), "{ended:?}");

    assert!(run(cluster, "net heal").await.status.success());
    let ended = purge("effective", "60s").await;
    assert!(ended.status.success(), "{classes}: {ended:?}");
}

async fn check_purges_from_both_sides(cluster: &Cluster) {
    let replicas = Control::all(cluster);
    for replica in &replicas {
        replica.purge_everywhere(&json!({"tag": "before"})).await;
    }
    cluster.net(&["cut", "control-1", "control-2"]).await;
    // Twice, because the edge's stream and pings may start at different replicas.
    for replica in replicas.iter().chain(&replicas) {
        replica.purge_everywhere(&json!({"tag": "during"})).await;
    }
    cluster.net(&["heal"]).await;
}

/// No command succeeds without that edge.
async fn check_edge_registered_across_partition(cluster: &mut Cluster) {
    let control = Control::for_cluster(cluster);
    control.purge_everywhere(&json!({"tag": "before"})).await;
    // Unchanged, so that only the purge is pending.
    let file = cluster.home().join("site.toml");
    std::fs::write(&file, cluster.run_ok(&["site", "get", "default"]).await).unwrap();
    let put = format!("site put default {}", file.display());
    assert!(run(cluster, &put).await.status.success());
    for node in ["control-2", "fra-1"] {
        cluster.net(&["cut", "control-1", node]).await;
    }
    let killed = cluster.kill("fra-1");
    cluster.wait_for_restart(&killed).await;
    let token = cluster.token();
    for command in ["purge --all --wait effective", &format!("{put} --purge")] {
        let options = ["--control", control.url(), "--timeout", "2s"];
        let words: Vec<_> = command.split(' ').chain(options).collect();
        let ended = Process::run_with(&[("MERIDIAN_TOKEN", &token)], &words).await;
        assert_eq!(ended.status.code(), Some(1), "{command}: {ended:?}");
        assert!(ended.stderr.contains("only unreachable replicas know"), "{ended:?}");
    }
}
