//! Replicas of several versions, while they are upgraded one after the other.

use serde_json::json;

use crate::cluster::Cluster;
use crate::harness::{Answer, eventually};

/// A tag that replicas of the first version cannot read.
const LATER: &str = "new arrivals";

/// The answer of the replica `n` once it is neither starting nor without a leader.
async fn purged(cluster: &Cluster, n: usize, tag: &str) -> Answer {
    eventually("a purge is answered", async || {
        let answer = cluster.purge(n, tag).try_send().await?;
        (answer.status != 503).then_some(answer)
    })
    .await
}

async fn takes(cluster: &Cluster, n: usize, tag: &str) {
    let done = async || (purged(cluster, n, tag).await.status == 202).then_some(());
    eventually("all replicas read the tag", done).await;
}

/// Starts three replicas with an earlier one among them, which is then upgraded.
async fn upgraded(classes: &str) -> Cluster {
    let change = |config: &mut meridian_config::control::Control| {
        config.consistency = classes.parse().unwrap();
    };
    let cluster = Cluster::configured(3, change).await;
    cluster.hide_versions(2, true);
    for n in 0..3 {
        cluster.resume(n);
    }
    for n in 0..2 {
        assert_eq!(purged(&cluster, n, "sale").await.status, 202);
        let answer = purged(&cluster, n, LATER).await;
        assert_eq!((answer.status, answer.code().as_str()), (501, "not_offered"), "{answer:?}");
        let detail = answer.json()["detail"].clone();
        assert!(detail.as_str().unwrap().contains("upgrade all replicas"), "{detail}");
    }
    cluster.hide_versions(2, false);
    takes(&cluster, 0, LATER).await;
    cluster
}

#[tokio::test]
async fn nothing_is_proposed_that_an_earlier_member_cannot_read() {
    let cluster = upgraded("cp").await;
    // A leader that never heard the third replica knows that it has been upgraded.
    cluster.agree().await;
    cluster.kill(2).await;
    for n in 0..2 {
        cluster.kill(n).await;
        cluster.resume(n);
        assert_eq!(purged(&cluster, n, LATER).await.status, 202);
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn ap_replicas_accept_nothing_that_an_earlier_one_cannot_read() {
    let cluster = upgraded("purges=ap").await;
    takes(&cluster, 1, LATER).await;
    cluster.kill(2).await;
    cluster.kill(1).await;
    cluster.resume(1);
    assert_eq!(purged(&cluster, 1, LATER).await.status, 202);
    cluster.stop_all().await;
}

#[tokio::test]
async fn refuses_messages_of_a_newer_version() {
    let cluster = Cluster::start(3).await;
    let asked = cluster.ask(0, "POST", "/raft/identity").body("null");
    let asked = asked.header("meridian-from-node", "7").header("meridian-holds-version", "99");
    let answer = asked.send().await;
    assert_eq!((answer.status, answer.code().as_str()), (501, "not_offered"), "{answer:?}");
    let detail = answer.json()["detail"].clone();
    assert!(detail.as_str().unwrap().contains("newer Meridian (version 99"), "{detail}");
    let head = json!({"name": "control-2", "has": {}, "chains": {}, "whole": true, "holds": 99});
    let ap = Cluster::start_with(3, |config| config.consistency = "purges=ap".parse().unwrap());
    let ap = ap.await;
    let answer = ap.ask(0, "POST", "/ap/exchange").body(head).send().await;
    assert_eq!((answer.status, answer.code().as_str()), (501, "not_offered"), "{answer:?}");
    cluster.stop_all().await;
    ap.stop_all().await;
}
