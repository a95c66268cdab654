//! Shields from `meridian invite --shield`, and the members of a region of joined edges.

use std::fs;

use meridian_tests::init_cluster::{InitCluster, InitNode};
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, Signal};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

async fn read_metric(node: &InitNode, series: &str) -> Option<u64> {
    let metrics = node.get_admin("/metrics").await;
    metrics
        .text()
        .lines()
        .find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

async fn wait_for_metric(node: &InitNode, series: &str, want: u64) {
    eventually(format!("{series} of {} is {want}", node.name), WAIT_TIMEOUT, async || {
        (read_metric(node, series).await? == want).then_some(())
    })
    .await;
}

#[tokio::test]
async fn all_edges_use_an_invited_shield_without_an_edit() {
    let origin = ScriptedOrigin::start().await;
    let page = |text: &'static str| ok(text).header("cache-control", "max-age=600");
    origin.script_default(page("old"));
    let mut cluster = InitCluster::start().await;
    // An edge outside the region cache uses the shield too.
    let earlier = cluster.node_mut("fra-1");
    let file = fs::read_to_string(earlier.config()).unwrap();
    assert!(file.contains("region_cache = true\n"), "{file}");
    fs::write(earlier.config(), file.replace("region_cache = true\n", "")).unwrap();
    earlier.stop(Signal::TERM).await;
    earlier.start().await;
    cluster.add_with("edge", &["--region", "iad", "--shield"]).await;
    wait_for_metric(cluster.node("fra-1"), "edge_shields", 1).await;
    cluster.add("edge", "nrt").await;
    wait_for_metric(cluster.node("nrt-1"), "edge_shields", 1).await;
    cluster.put_site(&origin.url(), "").await;

    for (text, fetches) in [("old", 1), ("new", 2)] {
        for name in ["fra-1", "nrt-1", "iad-1"] {
            assert_eq!(cluster.node(name).get("/page").await.text(), text, "{name}");
        }
        assert_eq!(origin.requests("/page").len(), fetches);
        origin.script_default(page("new"));
        cluster.run_json(&["purge", "--all", "--wait", "effective", "--timeout", "30s"]).await;
    }

    cluster.run_json(&["node", "remove", "iad-1"]).await;
    wait_for_metric(cluster.node("nrt-1"), "edge_shields", 0).await;
    let reply = cluster.node("nrt-1").get("/page").await;
    assert!(reply.status == 200 && !format!("{:?}", reply.headers).contains("iad-1"), "{reply:?}");
}

/// Only an edge that others reach becomes a shield.
pub(super) async fn check_refused_shields(cluster: &InitCluster) {
    let refused = cluster.run(&["invite", "front", "--region", "iad", "--shield"]).await;
    assert!(refused.stderr.contains("only an edge can be a shield"), "{refused:?}");

    let invited = cluster.run_json(&["invite", "edge", "--region", "iad", "--shield"]).await;
    let token = cluster.home().join("token");
    fs::write(&token, invited["token"].as_str().unwrap()).unwrap();
    let dir = cluster.home().join("shield");
    let url = invited["url"].as_str().unwrap();
    let join =
        ["join", url, "--token-file", token.to_str().unwrap(), "--dir", dir.to_str().unwrap()];
    let addresses = ["--address", "shield.invalid", "--listen", "127.0.0.1:8080"];
    let refused = Process::run(&[&join[..], &addresses].concat()).await;
    assert!(refused.stderr.contains("cannot reach a shield on loopback"), "{refused:?}");
    cluster.wait_for_state(invited["id"].as_str().unwrap(), &["invited"]).await;
}

#[tokio::test]
async fn members_are_fetched_on_change_and_outlast_the_control_plane() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    let mut cluster = InitCluster::start().await;
    for _ in 0..2 {
        cluster.add("edge", "fra").await;
    }
    cluster.put_site(&origin.url(), "max_control_lag = '1h'").await;
    wait_for_metric(cluster.node("fra-1"), "edge_peers", 3).await;
    cluster.node_mut("fra-3").stop(Signal::TERM).await;
    let edges = ["fra-1", "fra-2"];
    for name in edges {
        wait_for_metric(cluster.node(name), "edge_peers", 2).await;
    }

    let count = async |resource: &str| {
        let series = format!("control_requests_total{{resource=\"{resource}\"}}");
        read_metric(cluster.node("control-1"), &series).await.unwrap()
    };
    // A stall of the machine can make an edge unhealthy, which is a change.
    eventually("pings pass without a request for the lists", WAIT_TIMEOUT, async || {
        let fetches = count("peers").await;
        let pings = count("ping").await;
        eventually("both edges ping", WAIT_TIMEOUT, async || {
            (count("ping").await > pings + 1).then_some(())
        })
        .await;
        (count("peers").await == fetches).then_some(())
    })
    .await;

    cluster.node_mut("control-1").stop(Signal::KILL).await;
    for name in edges {
        wait_for_metric(cluster.node(name), "edge_control_reachable", 0).await;
    }
    for path in ["/a", "/b", "/c", "/d"] {
        for name in edges {
            assert_eq!(cluster.node(name).get(path).await.text(), "page");
        }
        assert_eq!(origin.requests(path).len(), 1, "{path}");
    }
}
