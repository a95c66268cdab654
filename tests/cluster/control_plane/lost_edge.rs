//! `meridian node remove` in a cluster that is not from `meridian init`.

use http::Method;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::process::freeze;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

#[tokio::test]
async fn purges_stop_waiting_for_a_removed_edge() {
    let cluster =
        Cluster::with_default_timeouts(&["--regions", "fra,iad", "--replicas", "1"]).await;
    cluster.run_ok(&["node", "drain", "iad-1"]).await;
    let _frozen = freeze(cluster.edge("iad").pid.unwrap());
    let blocked = cluster.run(&["purge", "--all", "--wait=effective", "--timeout=200ms"]).await;
    assert!(!blocked.status.success(), "{blocked:?}");

    cluster.run_ok(&["node", "remove", "iad-1"]).await;
    assert!(!cluster.run_ok(&["node", "list"]).await.contains("iad-1"));
    cluster.run_ok(&["purge", "--all", "--wait=effective", "--timeout=60s"]).await;

    for (name, reason) in [("iad-1", "is unknown"), ("control-1", "is a replica")] {
        let refused = cluster.run(&["node", "remove", name]).await;
        assert!(!refused.status.success() && refused.stderr.contains(reason), "{refused:?}");
    }
    // A stall of the machine can make it look stopped. It then registers again.
    let control = Control::for_cluster(&cluster);
    eventually("a running edge is refused", WAIT_TIMEOUT, async || {
        let reply = control.call(Method::DELETE, "/v1/nodes/fra-1", &[], "").await;
        (reply.status == 422 && reply.text().contains("stop it first")).then_some(())
    })
    .await;
}
