//! `purges = "ap"` while replicas join, fail and leave.

use std::fs;

use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, Signal};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

/// Changes the page, purges it at `replica`, and waits until the edge serves the new one.
async fn deploy(cluster: &mut InitCluster, origin: &ScriptedOrigin, replica: &str, text: &str) {
    origin.script("/", ok(text.to_owned()).header("cache-control", "max-age=600"));
    replica.clone_into(&mut cluster.operator);
    cluster.run_json(&["purge", "--all", "--wait", "none"]).await;
    eventually("the edge serves the new page", WAIT_TIMEOUT, async || {
        (cluster.node("fra-1").get("/").await.text() == text).then_some(())
    })
    .await;
}

#[tokio::test]
async fn joined_replicas_exchange_purges_also_without_a_majority() {
    let origin = ScriptedOrigin::start().await;
    let mut cluster = InitCluster::with_settings("consistency.purges = 'ap'").await;
    cluster.put_site(&origin.url(), "").await;
    deploy(&mut cluster, &origin, "control-1", "alone").await;

    let second = cluster.add("control", "iad").await;
    let third = cluster.add("control", "nrt").await;
    deploy(&mut cluster, &origin, &third, "joined").await;
    cluster.run_json(&["purge", "--tag", "a", "--wait", "effective", "--timeout", "30s"]).await;

    // The replica that was removed must not count as one that is missing.
    cluster.operator = second.clone();
    cluster.node_mut(&third).stop(Signal::TERM).await;
    cluster.run_json(&["node", "remove", &third]).await;
    eventually("the edge knows how current it is", WAIT_TIMEOUT, async || {
        let status = cluster.node("fra-1").get_admin("/v1/status").await.json();
        status["control"]["staleness_seconds"].as_f64().filter(|seconds| *seconds < 1.0)
    })
    .await;

    cluster.node_mut("control-1").stop(Signal::KILL).await;
    deploy(&mut cluster, &origin, &second, "without a majority").await;
    eventually("status says what still works", WAIT_TIMEOUT, async || {
        let status = cluster.run(&["status"]).await;
        status.stdout.contains("purges work, but site changes are refused").then_some(())
    })
    .await;

    let settings = cluster.home().join("settings.toml");
    fs::write(&settings, "consistency.purges = 'cp'").unwrap();
    let [dir, settings] =
        [&cluster.node("control-1").dir, &settings].map(|it| it.to_str().unwrap());
    let changed = Process::run(&["host", "run", "control", dir, "--settings", settings]).await;
    assert!(changed.stderr.contains("but this cluster was created with"), "{changed:?}");
}
