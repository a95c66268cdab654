//! A file that cannot be written stops no process that can serve without it.

use std::fs;

use meridian_tests::cluster::Cluster;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

#[tokio::test]
async fn up_restarts_an_edge_while_it_can_write_no_file() {
    let mut cluster = Cluster::start(&[]).await;
    let before = cluster.file();
    // A directory in the place of a file fails its writes, also those of root.
    let files = ["prometheus.json.new", "cluster.json.new", "options.json.new", "log/fra-1.log"];
    let files = files.map(|name| cluster.dir().join(name));
    fs::remove_file(&files[3]).unwrap();
    files.iter().for_each(|file| fs::create_dir(file).unwrap());

    let killed = cluster.kill("fra-1");
    eventually("`up` reports the files", WAIT_TIMEOUT, async || {
        let text = cluster.up().stderr();
        (text.contains("prometheus.json") && text.contains("cluster.json")).then_some(())
    })
    .await;
    assert_eq!(killed.get("/").await.status, 200);
    assert_eq!(cluster.file(), before);

    files.iter().for_each(|file| fs::remove_dir(file).unwrap());
    cluster.wait_for_restart(&killed).await; // reads `cluster.json`, which `up` has written again
}
