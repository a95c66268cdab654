//! The table of consistency costs, in normal operation and during a partition.

use http::Method;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

/// A row of a replica's table.
async fn row(control: &Control, operation: &str, condition: &str) -> Option<Value> {
    let reported = control.send(Method::GET, "/v1/pacelc", &[], "").await.ok()?.json();
    let rows = reported.get("rows")?.as_array()?;
    let is = |row: &&Value| row["operation"] == operation && row["condition"] == condition;
    rows.iter().find(is).cloned()
}

/// Needs three replicas with default timeouts. Its purges have the tag `a`.
pub(super) async fn check_rows_of_partitions(cluster: &Cluster) {
    let controls = Control::all(cluster);
    let third = controls.get(2).unwrap();
    let tag = json!({ "tag": "a" });
    eventually("purges are counted as healthy", WAIT_TIMEOUT, async || {
        third.purge(&tag, "").await;
        row(third, "purge", "healthy").await
    })
    .await;
    cluster.run_ok(&["net", "cut", "control-3", "control"]).await;
    let cut = eventually("purges fail for want of a majority", WAIT_TIMEOUT, async || {
        drop(third.try_purge(&tag, "", None).await);
        let row = row(third, "purge", "partitioned").await?;
        (row["error_share"].as_f64()? > 0.5).then_some(row)
    })
    .await;
    assert_eq!((&cut["level"], &cut["engine"]), (&json!("committed"), &json!("cp")));
    let healthy = row(third, "purge", "healthy").await.unwrap();
    // A refusal comes after `raft.quorum_timeout`, and successes stay in their own row.
    assert!(cut["p50_ms"].as_f64() > Some(500.0), "{cut}");
    assert!(healthy["error_share"].as_f64() < Some(1.0), "{healthy}");

    let shown = cluster.run_ok(&["status", "--pacelc"]).await;
    let is_told = |line: &str| line.contains("partitioned") && line.contains("control-3");
    assert!(shown.lines().any(is_told), "{shown}");
    cluster.net(&["heal"]).await;
}
