//! Replicas whose data folder was put back from an older copy.

use std::path::Path;

use serde_json::Value;

use crate::cluster::Cluster;
use crate::harness::{Ask, eventually};

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

async fn purged(cluster: &Cluster, n: usize, tag: &str) {
    eventually("a purge is accepted", async || {
        let purge = cluster.purge(n, tag).header("idempotency-key", tag);
        (purge.try_send().await?.status == 202).then_some(())
    })
    .await;
}

fn message(cluster: &Cluster, n: usize, rpc: &str) -> Ask {
    cluster.ask(n, "POST", &format!("/raft/{rpc}")).header("meridian-from-node", "1")
}

/// What the replica `n` tells the others.
async fn identity(cluster: &Cluster, n: usize) -> Option<Value> {
    let answer = message(cluster, n, "identity").body("null").try_send().await?;
    (answer.status == 200).then(|| answer.json())
}

/// Why the replica `n` refuses a message of another one, if it does.
async fn refusal(cluster: &Cluster, n: usize) -> Option<String> {
    let node = identity(cluster, n).await?["node"].to_string();
    let append = message(cluster, n, "append").header("meridian-to-node", &node).body("{}");
    let answer = append.try_send().await?;
    (answer.status == 503).then(|| answer.json()["detail"].to_string())
}

#[tokio::test]
async fn an_older_copy_elects_no_leader_without_acknowledged_purges() {
    let cluster = Cluster::start(3).await;
    if std::fs::metadata(cluster.data(2)).unwrap().created().is_err() {
        return; // copies cannot be recognised here
    }
    purged(&cluster, 0, "before").await;
    cluster.agree().await;
    cluster.stop(2).await;
    let old = tempfile::tempdir().unwrap();
    copy(&cluster.data(2), old.path());
    cluster.resume(2);
    // Only the first and the third know what follows.
    cluster.kill(1).await;
    for n in 0..5 {
        purged(&cluster, 0, &format!("t{n}")).await;
    }
    cluster.kill(0).await;
    cluster.kill(2).await;
    std::fs::remove_dir_all(cluster.data(2)).unwrap();
    copy(old.path(), &cluster.data(2));
    cluster.resume(1);
    cluster.resume(2);
    let why = eventually("it does not participate", async || refusal(&cluster, 2).await).await;
    assert!(why.contains("is a copy"), "{why}");

    cluster.resume(0);
    purged(&cluster, 2, "after").await;
    let history = cluster.agree().await;
    let tags: Vec<&Value> = history.iter().map(|purge| &purge["selectors"][0]["tag"]).collect();
    assert_eq!(tags, ["before", "t0", "t1", "t2", "t3", "t4", "after"]);
    // It is a replica like the others again, and two of them are enough.
    eventually("it knows that it has everything", async || {
        (identity(&cluster, 2).await?["held"]["forgetful"] == false).then_some(())
    })
    .await;
    cluster.kill(0).await;
    cluster.kill(2).await;
    cluster.resume(2);
    purged(&cluster, 1, "two").await;
    cluster.stop_all().await;
}
