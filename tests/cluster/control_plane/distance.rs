//! Replicas on three continents, with the timers of `meridian init` and narrow links.

use std::fs;
use std::time::Duration;

use http::Method;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause};
use serde_json::{Value, json};

const TIMERS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/src/commands/join/timers.toml");
/// Longer than any timeout between replicas.
const STALL: Duration = Duration::from_secs(3);

async fn read_status(control: &Control) -> Option<Value> {
    Some(control.send(Method::GET, "/v1/status", &[], "").await.ok()?.json())
}

/// Once no replica reports a problem, each of them takes a purge at the first attempt.
async fn check_progress(cluster: &Cluster) {
    let controls = Control::all(cluster);
    eventually("no replica reports a problem", WAIT_TIMEOUT, async || {
        for control in &controls {
            read_status(control).await.filter(|status| status["problems"] == json!([]))?;
        }
        Some(())
    })
    .await;
    for control in &controls {
        control.purge_everywhere(&json!({"tag": "progress"})).await;
    }
}

async fn put_large_site(cluster: &Cluster, version: u32) {
    let format_row = |row| format!("/archive/article-{row},/{version}/articles/{row},301\n");
    let rows = String::from_iter((0..10_000).map(format_row));
    let head = "hosts = ['shop.example']\norigin = 'origin-1'";
    let file = cluster.home().join("shop.toml");
    fs::write(&file, format!("{head}\n[[rule]]\nredirects = '''\n{rows}'''")).unwrap();
    cluster.run_ok(&["site", "put", "shop", file.to_str().unwrap(), "--timeout", "60s"]).await;
}

/// It has no generous timeouts, so it runs alone.
#[tokio::test]
async fn distant_replicas_make_progress_at_scale() {
    for consistency in ["cp", "purges=ap", "ap"] {
        let distance = ["--rtt", "real", "--regions", "iad,fra,nrt", "--replicas", "3"];
        let settings = ["--control-settings", TIMERS, "--consistency", consistency];
        let cluster = Cluster::with_default_timeouts(&[&distance[..], &settings].concat()).await;
        check_progress(&cluster).await;

        for region in ["nrt", "iad"] {
            cluster.net(&["cut", region, "rest"]).await;
            pause(STALL).await;
            cluster.net(&["heal"]).await;
            check_progress(&cluster).await;
        }

        cluster.net(&["rate", "control", "control", "250KB"]).await;
        let purge_steadily = async {
            for control in Control::all(&cluster).iter().cycle() {
                control.purge(&json!({"tag": "meanwhile"}), "").await;
                pause(STALL / 10).await;
            }
        };
        let change_site = async {
            put_large_site(&cluster, 1).await;
            put_large_site(&cluster, 2).await;
            cluster.run_ok(&["site", "rollback", "shop", "--timeout", "60s"]).await;
        };
        tokio::select! {
            () = change_site => {}
            () = purge_steadily => unreachable!("the cluster has replicas"),
        }
        check_progress(&cluster).await;
    }
}
