//! The job of a Compose file that applies its site. It starts together with the nodes.

use std::fs;

use meridian_tests::init_cluster::InitCluster;
use meridian_tests::process::{Process, Signal};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

/// The job waits for the replicas and an edge.
pub(super) async fn check_early_job(cluster: &mut InitCluster) {
    for name in ["fra-1", "control-1"] {
        cluster.node_mut(name).stop(Signal::KILL).await;
    }
    let file = cluster.home().join("site.toml");
    fs::write(&file, "hosts = ['shop.example']\norigin = 'http://127.0.0.1:1'").unwrap();
    let dir = cluster.node("control-1").dir.to_str().unwrap();
    let file = file.to_str().unwrap();
    let put = ["site", "put", "shop", file, "--home=site.toml", "--timeout=10m", "--dir", dir];
    let mut job = Process::start(cluster.home(), &put);
    eventually("the job waits", WAIT_TIMEOUT, async || {
        assert!(job.is_running(), "{}", job.stderr());
        job.stderr().contains("waiting for").then_some(())
    })
    .await;
    for name in ["control-1", "fra-1"] {
        cluster.node_mut(name).start().await;
    }
    let ended = job.wait().await;
    assert!(ended.status.success() && ended.stdout.contains("in use at 1 edge"), "{ended:?}");
}
