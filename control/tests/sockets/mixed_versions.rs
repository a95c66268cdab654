//! Nodes that are too old or too new for a replica.

use serde_json::json;

use crate::cluster::Cluster;
use crate::harness::{Replica, ask, register, registration};

#[tokio::test]
async fn refuses_a_replica_that_is_too_old() {
    for (classes, target) in [("cp", "/raft/identity"), ("purges=ap", "/ap/copy")] {
        let cluster =
            Cluster::start_with(3, |config| config.consistency = classes.parse().unwrap()).await;
        let message = ask(cluster.address(0), "POST", target).header("meridian-from-node", "7");
        let answer = message.body("null").send().await;
        assert!(answer.status == 403 && answer.text().contains("older than 0.8.0"), "{answer:?}");
        cluster.stop_all().await;
    }
}

#[tokio::test]
async fn refuses_an_edge_that_is_too_old() {
    let replica = Replica::start().await;
    let registered = register(replica.address, &registration("fra-1", "fra")).await.json();
    let secret = registered["secret"].as_str().unwrap();
    let body = json!({
        "active_requests": 0, "requests_total": 0, "store_bytes": 0, "store_entries": 0,
        "sequence": 1,
    });
    for target in ["/v1/edge/fra-1/beat", "/v1/edge/fra-1/ping"] {
        let answer = ask(replica.address, "POST", target).bearer(secret).body(&body).send().await;
        assert!(answer.status == 400 && answer.text().contains("older than 0.8.0"), "{answer:?}");
    }
    replica.stop().await;
}

#[tokio::test]
async fn a_purge_that_keeps_immutable_responses_survives_a_restart() {
    for mode in crate::secrets::modes() {
        let replica =
            Replica::start_with(|config| config.consistency = mode.parse().unwrap()).await;
        let order = json!({"all": true, "except_immutable": true});
        let answer = replica.purge("/v1/purges", order).send().await;
        assert_eq!(answer.status, 202, "{mode}: {answer:?}");
        let replica = replica.restart_with(|_| {}).await;
        let history = replica.history().await;
        assert_eq!((history.len(), &history[0]["except_immutable"]), (1, &json!(true)), "{mode}");
        replica.stop().await;
    }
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
    let head = json!({
        "name": "control-2", "has": {}, "chains": {}, "whole": true, "reads": 99, "holds": 99,
    });
    let ap = Cluster::start_with(3, |config| config.consistency = "purges=ap".parse().unwrap());
    let ap = ap.await;
    let answer = ap.ask(0, "POST", "/ap/exchange").body(head).send().await;
    assert_eq!((answer.status, answer.code().as_str()), (501, "not_offered"), "{answer:?}");
    cluster.stop_all().await;
    ap.stop_all().await;
}
