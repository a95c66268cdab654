//! The metrics that all roles share, and responses by status code.

use std::time::{SystemTime, UNIX_EPOCH};

use meridian_tests::init_cluster::{InitCluster, InitNode};
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

/// The series whose names start with `prefix`, without it.
async fn list_series(node: &InitNode, prefix: &str) -> Vec<String> {
    let metrics = node.get_admin("/metrics").await;
    metrics.text().lines().filter_map(|line| line.strip_prefix(prefix)).map(str::to_owned).collect()
}

async fn read_value(node: &InitNode, name: &str) -> f64 {
    list_series(node, &format!("{name} ")).await[0].parse().unwrap()
}

fn read_unix_time() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}

#[tokio::test]
async fn nodes_export_their_process_and_status_codes() {
    let before = read_unix_time();
    let mut cluster = InitCluster::start().await;
    let front = cluster.add("front", "fra").await;
    let after = read_unix_time();
    for node in &cluster.nodes {
        let version = concat!("meridian_build_info{version=\"", env!("CARGO_PKG_VERSION"), "\",");
        assert_eq!(list_series(node, version).await.len(), 1, "{}", node.name);
        let start = read_value(node, "process_start_time_seconds").await;
        assert!((before..after).contains(&start), "{} started at {start}", node.name);
        let cpu = read_value(node, "process_cpu_seconds_total").await;
        assert!(read_value(node, "process_cpu_seconds_total").await > cpu, "{}", node.name);
    }

    let origin = ScriptedOrigin::start().await;
    origin.script("/200", ok("page").header("cache-control", "max-age=600"));
    for code in [404, 418, 451] {
        origin.script(&format!("/{code}"), status(code));
    }
    cluster.put_site(&origin.url(), "").await;
    let front = cluster.node(&front);
    for code in [200, 200, 200, 404, 418, 451] {
        assert_eq!(front.get(&format!("/{code}")).await.status, code);
    }
    let want = [r#"code="200"} 3"#, r#"code="404"} 1"#, r#"code="other"} 2"#];
    assert_eq!(list_series(front, "front_responses_by_code_total{").await, want);
    eventually("the edge has counted all responses", WAIT_TIMEOUT, async || {
        let prefix = r#"edge_responses_by_code_total{site="shop","#;
        (list_series(cluster.node("fra-1"), prefix).await == want).then_some(())
    })
    .await;
}
