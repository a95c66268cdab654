//! Purges: accepted once, stored, sent to edges, and tracked.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::harness::{
    CONFIGURER, EDGE, FakeEdge, OPERATOR, PURGER, Replica, ask, eventually, is_ordered_elsewhere,
    ms, now,
};
use crate::stream_client::{Listening, ack};

async fn wait_for_purges(replica: &Replica, count: usize) -> Vec<Value> {
    eventually("the purges are repeated", async || {
        Some(replica.history().await).filter(|purges| purges.len() >= count)
    })
    .await
}

#[tokio::test]
async fn repeats_each_purge_once_and_softly_also_after_a_restart() {
    for mode in crate::secrets::modes() {
        let replica = Replica::start_with(|config| {
            config.consistency = mode.parse().unwrap();
            config.journal.repeat_after = Some("10m".parse().unwrap());
        })
        .await;
        assert_eq!(replica.purge("/v1/purges", json!({"tag": "a"})).send().await.status, 202);
        let replica =
            replica.restart_with(|config| config.journal.repeat_after = Some(ms(10))).await;
        let purges = wait_for_purges(&replica, 2).await;
        assert_eq!(
            (&purges[1]["selectors"], &purges[1]["soft"]),
            (&json!([{"tag": "a"}]), &json!(true))
        );

        let replica = replica.restart_with(|_| {}).await;
        let order = json!({"all": true, "except_immutable": true});
        assert_eq!(replica.purge("/v1/purges", order).send().await.status, 202);
        let purges = wait_for_purges(&replica, 4).await;
        assert_eq!(purges.len(), 4, "{mode}: {purges:?}");
        assert_eq!(purges[3]["by"], format!("repeat of {}", purges[2]["id"].as_str().unwrap()));
        assert_eq!(purges[3]["except_immutable"], true, "{mode}: it keeps the same responses");
        replica.stop().await;
    }
}

#[tokio::test]
async fn accepts_lists_and_finds_purges() {
    let replica = Replica::start().await;
    let answer = replica.purge("/v1/purges", json!({"tag": "a", "soft": true})).send().await;
    assert_eq!(answer.status, 202, "{answer:?}");
    let first = answer.json();
    assert_eq!(first["replayed"], false);
    assert_eq!(first["edges"], json!({"total": 0, "acked": 0, "pending": [], "lapsed": []}));
    let level = answer.header("meridian-consistency");
    let basis = if is_ordered_elsewhere() { "etcd; term=" } else { "fsync; position=" };
    assert!(level.starts_with(&format!("level=committed; basis={basis}")), "{level}");
    let order = json!({"selectors": [{"url": "/a"}, {"prefix": "http://h/img/"}]});
    let second = replica.purge("/v1/purges", order).send().await.json();
    assert!(second["position"].as_str() > first["position"].as_str());
    let answer = replica.get("/v1/purges").await;
    assert!(answer.header("meridian-consistency").starts_with("level=linearizable; "));
    let history = answer.json();
    assert_eq!(history["next"], Value::Null);
    let purges = history["purges"].as_array().unwrap();
    assert_eq!(purges.len(), 2);
    assert_eq!(purges[0]["id"], first["id"]);
    assert_eq!(purges[0]["soft"], true);
    assert_eq!(purges[0]["by"], "ci");
    assert!(purges[0]["at"].as_str().unwrap().ends_with('Z'));
    assert_eq!(purges[1]["selectors"], json!([{"url": "/a"}, {"prefix": "h/img/"}]));
    let after = first["position"].as_str().unwrap();
    let rest = replica.get(&format!("/v1/purges?after={after}")).await.json();
    assert_eq!(rest["purges"].as_array().unwrap().len(), 1);
    let one = replica.get(&format!("/v1/purges/{}", second["id"].as_str().unwrap())).await.json();
    assert_eq!(one["position"], second["position"]);
    replica.stop().await;
}

#[tokio::test]
async fn lists_the_newest_first_with_counts_of_edges() {
    let replica = Replica::start().await;
    let edge = FakeEdge::start(replica.address, "fra-1", "fra").await;
    let mut stream = Listening::open(replica.address, &edge, None).await;
    for n in 0..5 {
        replica.purge("/v1/purges", json!({"tag": format!("t{n}")})).send().await;
        let change = json!({"value": n}).to_string(); // the log has other entries, too
        let put = ask(replica.address, "PUT", "/v1/config/a").bearer(CONFIGURER);
        assert_eq!(put.body(change).send().await.status, 200);
    }
    let (_, cursor) = stream.purge().await;
    assert_eq!(ack(replica.address, &edge, &cursor).await.status, 204);
    let (mut seen, mut before) = (Vec::new(), String::new());
    loop {
        let page = replica.get(&format!("/v1/purges?most=2{before}")).await.json();
        let purges = page["purges"].as_array().unwrap();
        assert!(purges.len() <= 2, "{page}");
        seen.extend(
            purges.iter().map(|purge| {
                (purge["selectors"][0]["tag"].clone(), purge["edges"]["acked"].clone())
            }),
        );
        let Some(next) = page["next"].as_str() else { break };
        before = format!("&before={next}");
    }
    let want = [("t4", 0), ("t3", 0), ("t2", 0), ("t1", 0), ("t0", 1)];
    assert_eq!(seen, want.map(|(tag, acked)| (json!(tag), json!(acked))));
    let oldest = replica.get("/v1/purges").await.json();
    assert_eq!(
        (&oldest["purges"][0]["selectors"][0]["tag"], &oldest["purges"][0]["edges"]),
        (&json!("t0"), &Value::Null)
    );
    for query in ["most=0", "most=1001", "most=x", "before=x", "most=1&after=00000000000000000001"]
    {
        assert_eq!(replica.get(&format!("/v1/purges?{query}")).await.status, 400, "{query}");
    }
    replica.stop().await;
}

#[tokio::test]
async fn rejects_invalid_purges() {
    let replica = Replica::start().await;
    let tag = |n: usize| json!({"tag": "x".repeat(n)});
    let many = json!({"selectors": vec![json!({"tag": "a"}); 10_000]});
    let rows = [
        ("", json!({}), 400, "bad_request"),
        ("", json!({"soft": true}), 400, "bad_request"),
        ("", json!({"tga": "a"}), 400, "bad_request"),
        ("", tag(10_000), 400, "bad_request"),
        ("", tag(1_025), 400, "bad_request"),
        ("", many, 400, "bad_request"),
        ("", tag(2 << 20), 413, "too_large"),
        ("?ack=some", json!({"tag": "a"}), 400, "bad_request"),
        ("?ack=region:nrt", json!({"tag": "a"}), 400, "bad_request"),
        ("?ack=region:N%20", json!({"tag": "a"}), 400, "bad_request"),
        ("?timeout=soon", json!({"tag": "a"}), 400, "bad_request"),
        ("?timeout=2h", json!({"tag": "a"}), 400, "bad_request"),
    ];
    for (query, order, status, code) in rows {
        let target = format!("/v1/purges{query}");
        let answer = replica.purge(&target, order).send().await;
        assert_eq!((answer.status, answer.code().as_str()), (status, code), "{answer:?}");
    }
    let order = |secret| ask(replica.address, "POST", "/v1/purges").bearer(secret).body("{}");
    assert_eq!(order(OPERATOR).send().await.code(), "forbidden");
    assert_eq!(order(EDGE).send().await.code(), "forbidden");
    assert_eq!(order("nobody-0123456789").send().await.code(), "unauthorized");
    for key in ["", "a b", "\"a", &"x".repeat(256)] {
        let answer = order(PURGER).header("idempotency-key", key).send().await;
        assert_eq!(answer.code(), "bad_request", "{key:?}");
    }
    for level in ["one", "quorum", "all"] {
        let answer = order(PURGER).header("consistency", level).send().await;
        assert_eq!((answer.status, answer.code().as_str()), (501, "not_offered"));
    }
    for target in ["/v1/purges?after=x", "/v1/purges?after="] {
        assert_eq!(replica.get(target).await.status, 400, "{target}");
    }
    for id in ["1-0", "zz", "0-0", "ffffffffffffffff-0"] {
        assert_eq!(replica.get(&format!("/v1/purges/{id}")).await.status, 404, "{id}");
    }
    assert!(replica.history().await.is_empty());
    replica.stop().await;
}

#[tokio::test]
async fn one_key_takes_effect_once() {
    let replica = Replica::start().await;
    let order = || {
        let order = replica.purge("/v1/purges", json!({"tag": "a"}));
        order.header("idempotency-key", "\"deploy-17\"").send()
    };
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..100 {
        clients.spawn(order());
    }
    let answers: Vec<_> = clients.join_all().await;
    let ids: BTreeSet<String> = answers.iter().map(|a| a.json()["id"].to_string()).collect();
    assert_eq!(ids.len(), 1);
    let replayed = |answer: &&crate::harness::Answer| answer.json()["replayed"] == true;
    assert_eq!(answers.iter().filter(replayed).count(), 99);
    for answer in &answers {
        let marked = answer.header("idempotency-replayed") == "true";
        assert_eq!(marked, answer.json()["replayed"] == true);
    }
    assert_eq!(replica.history().await.len(), 1);
    replica.stop().await;
}

#[tokio::test]
async fn purges_keys_and_registers_survive_a_restart() {
    let replica = Replica::start().await;
    let keyed = |replica: &Replica, key: &str, tag: &str| {
        replica.purge("/v1/purges", json!({"tag": tag})).header("idempotency-key", key).send()
    };
    let first = keyed(&replica, "k", "a").await.json();
    let unkeyed = replica.purge("/v1/purges", json!({"tag": "a"})).send().await.json();
    assert_ne!(unkeyed["id"], first["id"]);
    let replica = replica.pause().await.resume().await;
    let again = keyed(&replica, "\"k\"", "a").await; // a quoted key is the same key
    assert_eq!((again.status, again.json()["id"].clone()), (202, first["id"].clone()));
    assert_eq!(again.json()["position"], first["position"]);
    assert_eq!(again.json()["replayed"], true);
    let other = keyed(&replica, "k", "b").await;
    assert_eq!((other.status, other.code().as_str()), (422, "idempotency_mismatch"));
    let third = keyed(&replica, "l", "b").await.json();
    assert!(third["position"].as_str() > unkeyed["position"].as_str());
    assert_eq!(replica.history().await.len(), 3);
    replica.stop().await;
}

#[tokio::test]
async fn keys_expire() {
    let replica = Replica::start_with(|config| config.journal.key_expiry = ms(10)).await;
    let order =
        || replica.purge("/v1/purges", json!({"tag": "a"})).header("idempotency-key", "k").send();
    let first = order().await.json()["id"].clone();
    let fresh = async || Some(order().await.json()).filter(|answer| answer["id"] != first);
    let second = eventually("the key expires", fresh).await;
    assert_eq!(second["replayed"], false);
    replica.stop().await;
}

#[tokio::test]
async fn waits_for_the_requested_edges_only() {
    let replica = Replica::start_with(|config| config.health.heartbeat_timeout = ms(2_000)).await;
    let address = replica.address;
    let fra = FakeEdge::start(address, "fra-1", "fra").await;
    let nrt = FakeEdge::start(address, "nrt-1", "nrt").await;
    let iad = FakeEdge::start(address, "iad-1", "iad").await;
    let mut streams = Vec::new();
    for edge in [&fra, &nrt, &iad] {
        streams.push(Listening::open(address, edge, None).await);
    }
    let start = now();
    let order = replica.purge("/v1/purges?ack=effective&timeout=50ms", json!({"tag": "a"}));
    let receipt = order.send().await.json();
    assert!(start.elapsed().as_millis() >= 50);
    assert_eq!(receipt["edges"]["pending"], json!(["fra-1", "iad-1", "nrt-1"]));
    let (id, cursor) = streams[0].purge().await;
    assert_eq!(receipt["id"], id);
    // Only the slowest edge of the level determines when the answer comes.
    let wait = |level: &str| {
        let target = format!("/v1/purges?ack={level}&timeout=20s");
        let order = replica.purge(&target, json!({"tag": "a"}));
        order.header("idempotency-key", "the-same").send()
    };
    let first = replica.purge("/v1/purges", json!({"tag": "a"}));
    let first = first.header("idempotency-key", "the-same").send().await.json();
    let (id, cursor_2) = streams[0].purge().await;
    assert_eq!(first["id"], id);
    assert_eq!(ack(address, &fra, &cursor_2).await.status, 204);
    assert_eq!(ack(address, &fra, &cursor).await.status, 204); // a late copy
    assert_eq!(wait("region:fra").await.json()["edges"]["acked"], 1);
    let (answer, acked) = tokio::join!(wait("quorum"), ack(address, &nrt, &cursor_2));
    assert_eq!((acked.status, answer.json()["edges"]["acked"].clone()), (204, json!(2)));
    let (answer, acked) = tokio::join!(wait("effective"), ack(address, &iad, &cursor_2));
    assert_eq!(acked.status, 204);
    let whole = json!({"total": 3, "acked": 3, "pending": [], "lapsed": []});
    assert_eq!(answer.json()["edges"], whole);
    let one = replica.get(&format!("/v1/purges/{id}")).await.json();
    assert_eq!(one["edges"], whole);
    for delivery in one["delivery"].as_array().unwrap() {
        assert_eq!(delivery["state"], "acked");
        assert!(delivery["latency_ms"].as_f64().unwrap() > 0.0, "{delivery}");
    }
    // An edge that registers again is empty and has not applied anything yet.
    let mut again = FakeEdge::start(address, "fra-1", "fra").await;
    assert!(again.secret != fra.secret);
    let one = replica.get(&format!("/v1/purges/{id}")).await.json();
    assert_eq!(one["edges"]["pending"], json!(["fra-1"]));
    // It is silent: unreachable, not only behind.
    again.die();
    eventually("it is told from one that is behind", async || {
        let one = replica.get(&format!("/v1/purges/{id}")).await.json();
        let lost = |one: &Value| one["edge"] == "fra-1" && one["state"] == "unreachable";
        one["delivery"].as_array()?.iter().any(lost).then_some(())
    })
    .await;
    replica.stop().await;
}

#[tokio::test]
async fn pages_the_history_up_to_its_compacted_start() {
    let replica = Replica::start_with(|config| {
        config.journal.keep = crate::harness::count(1_200);
    })
    .await;
    let mut answers = Vec::new();
    for group in 0..11 {
        // All at once could take longer than a call may, on a busy machine with etcd.
        let mut clients = tokio::task::JoinSet::new();
        for n in 0..100 {
            let tag = json!({"tag": format!("t{group}-{n}")});
            clients.spawn(replica.purge("/v1/purges", tag).send());
        }
        answers.extend(clients.join_all().await);
    }
    let refused: Vec<_> = answers.iter().filter(|answer| answer.status != 202).collect();
    assert!(refused.is_empty(), "{} of them, such as {:?}", refused.len(), refused.first());
    let page = replica.get("/v1/purges").await.json();
    assert_eq!(page["purges"].as_array().unwrap().len(), 1_000);
    assert_eq!(page["next"], page["purges"][999]["position"]);
    let ids: BTreeSet<String> =
        replica.history().await.iter().map(|purge| purge["id"].to_string()).collect();
    let answered: BTreeSet<String> = answers.iter().map(|a| a.json()["id"].to_string()).collect();
    assert_eq!(ids, answered);
    let oldest = page["purges"][0].clone();
    for _ in 0..200 {
        replica.purge("/v1/purges", json!({"tag": "more"})).send().await;
    }
    let gone = oldest["position"].as_str().unwrap();
    let answer = replica.get(&format!("/v1/purges?after={gone}")).await;
    assert_eq!((answer.status, answer.code().as_str()), (410, "cursor_compacted"));
    let answer = replica.get(&format!("/v1/purges/{}", oldest["id"].as_str().unwrap())).await;
    assert_eq!(answer.status, 404);
    replica.stop().await;
}
