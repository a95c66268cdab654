//! Purges with isolated edges, repeated requests and a failing control node.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use http::Method;
use meridian_tests::client::{Reply, metric};
use meridian_tests::cluster::{Cluster, Node};
use meridian_tests::control::Control;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, Signal, freeze, send_signal};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use meridian_tests::writers::{Writers, assert_each_once};
use serde_json::{Value, json};
use tokio::task::{JoinSet, LocalSet};

/// A page with its own tag and a long lifetime.
fn script(origin: &ScriptedOrigin, path: &str, tag: &str) {
    let page = ok(format!("{path} of old"));
    origin.script(path, page.header("cache-control", "max-age=600").header("surrogate-key", tag));
}

async fn warm(edge: &Node, path: &str) {
    edge.get(path).await;
    let reply = edge.get(path).await;
    assert!(reply.is_hit(), "{path} at {}: {reply:?}", edge.name);
}

#[tokio::test]
async fn purges_are_created_once_and_name_the_edges_that_lack_them() {
    let origin = ScriptedOrigin::start().await;
    script(&origin, "/page", "page");
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra,iad,nrt"]).await;
    check_requests_with_one_key(&cluster).await;
    check_plugin_answers(&cluster).await;
    check_isolated_edge(&cluster).await;
}

/// An edge that gets no purges, because it is frozen or its link is cut, is named and catches up.
async fn check_isolated_edge(cluster: &Cluster) {
    let away = cluster.edge("nrt");
    for stands_still in [true, false] {
        warm(&away, "/page").await;
        let frozen = stands_still.then(|| freeze(away.pid.unwrap()));
        if !stands_still {
            cluster.net(&["cut", &away.name, "control"]).await;
        }
        let id = purge_without(cluster, &away, &format!("frozen-{stands_still}")).await;
        if !stands_still {
            assert!(away.get("/page").await.is_hit(), "it cannot know of the purge");
            cluster.net(&["heal"]).await;
        }
        drop(frozen);
        Control::for_cluster(cluster).wait_until_applied(&id, WAIT_TIMEOUT).await;
        assert!(!away.get("/page").await.is_hit(), "a purged page was a hit afterwards");
        assert!(away.get("/page").await.is_hit());
    }
}

/// A plugin gets its 200 only when every edge has applied the purge.
async fn check_plugin_answers(cluster: &Cluster) {
    let control = Control::for_cluster(cluster);
    let earlier = control.history().await.len();
    let (near, far) = (cluster.edge("fra"), cluster.edge("nrt"));
    let plugin = Control::for_url(&near.url, &cluster.token());
    let purge = async || {
        plugin.send(Method::from_bytes(b"PURGE").unwrap(), "/page", &[], "").await.unwrap()
    };

    warm(&far, "/page").await;
    let reply = purge().await;
    assert_eq!(
        (reply.status.as_u16(), &reply.json()["edges"]["acked"]),
        (200, &json!(3)),
        "{reply:?}"
    );
    assert!(!far.get("/page").await.is_hit());

    let frozen = freeze(far.pid.unwrap());
    let reply = purge().await;
    let receipt = reply.json();
    assert_eq!((reply.status.as_u16(), &receipt["applied"]), (202, &json!(false)), "{reply:?}");
    assert_eq!(receipt["edges"]["pending"], json!(["nrt-1"]));
    drop(frozen);
    control.wait_until_applied(receipt["id"].as_str().unwrap(), WAIT_TIMEOUT).await;
    assert!(!far.get("/page").await.is_hit());
    assert_eq!(control.history().await.len(), earlier + 2, "a wait is no further purge");
}

/// Purges while one of three edges is away, by API and by command, and returns the id of the last purge.
async fn purge_without(cluster: &Cluster, away: &Node, key: &str) -> String {
    let dir = cluster.dir().to_str().unwrap();
    let command = ["purge", "--tag", "page", "--dir", dir, "--wait"];
    let run = async |words: &[&str]| {
        let ended = Process::run(&[&command, words].concat()).await;
        let pending = ended.stdout.lines().find(|line| line.starts_with("pending"));
        (pending.unwrap_or_default().to_owned(), ended)
    };
    for wait in ["quorum", "region:iad"] {
        let (pending, ended) = run(&[wait, "--timeout", "30s"]).await;
        assert_eq!(ended.status.code(), Some(0), "{wait}: {ended:?}");
        assert!(pending.contains("nrt-1") && !ended.stderr.contains("nrt-1"), "{wait}: {ended:?}");
    }

    // Waits that must time out are short, so they repeat one purge that the other edges have applied.
    let (control, order) = (Control::for_cluster(cluster), json!({"tag": "page"}));
    let receipt = eventually("the other edges have applied the purge", WAIT_TIMEOUT, async || {
        let began = Instant::now();
        let reply = control.try_purge(&order, "ack=effective&timeout=500ms", Some(key)).await;
        let receipt = reply.unwrap().json();
        let acked = receipt["edges"]["acked"].as_u64()?;
        assert!(began.elapsed() >= Duration::from_millis(500), "it gave up early: {receipt}");
        (acked >= 2).then_some(receipt)
    })
    .await;
    let edges = &receipt["edges"];
    assert_eq!((&edges["total"], &edges["acked"]), (&json!(3), &json!(2)), "{receipt}");
    assert_eq!(edges["pending"], json!([away.name]), "{receipt}");
    for wait in ["region:nrt", "effective"] {
        let (pending, ended) = run(&[wait, "--timeout", "300ms", "--idempotency-key", key]).await;
        assert_eq!(ended.status.code(), Some(1), "{wait}: {ended:?}");
        assert!(ended.stderr.contains(&away.name), "{wait}: {ended:?}");
        let is_alone = pending.starts_with("pending: nrt-1") && !pending.contains(", ");
        assert!(is_alone, "{wait}: {ended:?}");
    }
    receipt["id"].as_str().unwrap().to_owned()
}

/// A hundred requests create one purge, the first of the cluster.
async fn check_requests_with_one_key(cluster: &Cluster) {
    let control = Control::for_cluster(cluster);
    let mut clients = JoinSet::new();
    for _ in 0..100 {
        let control = control.clone();
        clients.spawn(async move {
            control.try_purge(&json!({"tag": "a"}), "ack=none", Some("one-key")).await.unwrap()
        });
    }
    let replies = clients.join_all().await;
    let answers: Vec<Value> = replies.iter().map(Reply::json).collect();
    assert!(replies.iter().all(|reply| reply.status == 202), "{answers:?}");
    let first: Vec<_> = answers.iter().filter(|answer| answer["replayed"] == false).collect();
    assert_eq!(first.len(), 1, "{first:?}");
    for answer in &answers {
        assert_eq!((&answer["id"], &answer["position"]), (&first[0]["id"], &first[0]["position"]));
    }
    let history = control.history().await;
    assert_eq!(history.len(), 1, "{history:?}");

    // The quoted form is the same key; with another request it is refused.
    let quoted = control.try_purge(&json!({"tag": "a"}), "", Some("\"one-key\"")).await.unwrap();
    assert_eq!(quoted.json()["id"], first[0]["id"], "{quoted:?}");
    let other = control.try_purge(&json!({"tag": "b"}), "", Some("one-key")).await.unwrap();
    assert_eq!(
        (other.status.as_u16(), other.problem_code()),
        (422, "idempotency_mismatch".to_owned())
    );
    assert_eq!(control.history().await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purges_outlast_failures_of_the_control_node_and_its_link() {
    let origin = ScriptedOrigin::start().await;
    let mut cluster = Cluster::start(&[&origin.url()]).await;
    LocalSet::new().run_until(check_writers_during_kills(&mut cluster)).await;
    check_many_missed_purges(&origin, &cluster).await;
    check_restored_control_node(&origin, &mut cluster).await;
}

/// Persistent writers while the control node is killed repeatedly: each purge is in the history
/// once, whatever answers were lost.
async fn check_writers_during_kills(cluster: &mut Cluster) {
    const WRITERS: usize = 8;
    let deaths = choose_size(3, 10);
    let control = Control::for_cluster(cluster);
    let writers = Writers::start(std::slice::from_ref(&control), WRITERS);
    for _ in 0..deaths {
        writers.wait_for_more(WRITERS + 1).await;
        let killed = cluster.kill("control-1");
        cluster.wait_for_restart(&killed).await;
    }
    let accepted = writers.stop().await;
    assert_each_once(&control.history().await, &accepted);
    assert!(accepted.len() > deaths * WRITERS, "{}", accepted.len());
    control.purge_everywhere(&json!({"tag": "last"})).await;
}

/// An edge gets exactly the purges that it missed: the other half of its responses stays.
async fn check_many_missed_purges(origin: &ScriptedOrigin, cluster: &Cluster) {
    const BATCHES: usize = 90;
    let pages = choose_size(20, 100);
    let single_purges = choose_size(950, 10_000); // with the batches, more than a page of the log
    let batch_size = choose_size(20, 1_000);
    let control = Control::for_cluster(cluster);
    let away = cluster.edge("fra");
    let applied_before = metric(away.admin(), "edge_purge_operations_total").await;
    let paths: Vec<String> = (0..pages).map(|at| format!("/page/{at}")).collect();
    for (at, path) in paths.iter().enumerate() {
        script(origin, path, &format!("page-{at}"));
        warm(&away, path).await;
    }

    cluster.net(&["cut", &away.name, "control"]).await;
    // Every other page: half of them in single purges, half in a batch.
    let mut alone: Vec<String> = (0..pages).step_by(4).map(|at| format!("page-{at}")).collect();
    alone.extend((alone.len()..single_purges).map(|at| format!("alone-{at}")));
    order_alone(&control, alone).await;
    let mut of_pages = (2..pages).step_by(4).map(|at| format!("page-{at}"));
    let batches = (0..BATCHES).map(|batch| {
        let others = (0..).map(|at| format!("batch-{batch}-{at}"));
        let tags = of_pages.next().into_iter().chain(others).take(batch_size);
        json!({"selectors": tags.map(|tag| json!({"tag": tag})).collect::<Vec<_>>()})
    });
    control.purge_sequentially(batches).await;
    let last = control.purge(&json!({"tag": "last"}), "ack=none").await;
    for path in &paths {
        assert!(away.get(path).await.is_hit(), "{path}: it cannot know of any purge");
    }

    cluster.net(&["heal"]).await;
    let began = Instant::now();
    control.wait_until_applied(last["id"].as_str().unwrap(), WAIT_TIMEOUT).await;
    eprintln!("caught up in {:?}", began.elapsed());
    for (at, path) in paths.iter().enumerate() {
        let reply = away.get(path).await;
        assert_eq!(reply.is_hit(), at % 2 == 1, "{path}: {reply:?}");
    }
    let applied = metric(away.admin(), "edge_purge_operations_total").await;
    assert_eq!(applied - applied_before, (single_purges + BATCHES + 1) as f64, "each once");
    assert_eq!(metric(away.admin(), "edge_purge_drops_total").await, 0.0);
}

/// Purges each tag separately, many concurrently.
async fn order_alone(control: &Control, tags: Vec<String>) {
    const WRITERS: usize = 32;
    let mut writers = JoinSet::new();
    for share in tags.chunks(tags.len().div_ceil(WRITERS)) {
        let (control, share) = (control.clone(), share.to_vec());
        writers.spawn(async move {
            control.purge_sequentially(share.into_iter().map(|tag| json!({"tag": tag}))).await;
        });
    }
    writers.join_all().await;
}

/// A control node restored from a backup does not know its latest purges, so edges revalidate
/// everything once. A normal restart costs nothing.
async fn check_restored_control_node(origin: &ScriptedOrigin, cluster: &mut Cluster) {
    script(origin, "/page", "page");
    let control = Control::for_cluster(cluster);
    let edges = cluster.file().edges;
    script(origin, "/purged", "purged");
    // The copy has this purge, which must not apply a second time.
    control.purge_everywhere(&json!({"tag": "page"})).await;
    for edge in &edges {
        warm(edge, "/page").await;
        warm(edge, "/purged").await;
    }
    let killed = cluster.kill("control-1");
    let control_node = cluster.wait_for_restart(&killed).await;
    control.purge_everywhere(&json!({"tag": "after-a-restart"})).await;
    for edge in &edges {
        assert!(edge.get("/page").await.is_hit(), "a restart alone costs nothing");
    }

    let data = cluster.dir().join("data").join("control-1");
    let older = cluster.dir().join("older");
    let frozen = freeze(control_node.pid.unwrap());
    copy(&data, &older);
    drop(frozen);
    control.purge_everywhere(&json!({"tag": "after-the-copy"})).await;
    let absent: Vec<_> = edges.iter().map(|edge| freeze(edge.pid.unwrap())).collect();
    let frozen = freeze(control_node.pid.unwrap());
    std::fs::rename(&data, cluster.dir().join("newer")).unwrap();
    std::fs::rename(&older, &data).unwrap();
    send_signal(control_node.pid.unwrap(), Signal::KILL);
    drop(frozen);
    cluster.wait_for_restart(&control_node).await;

    control.purge(&json!({"tag": "purged"}), "").await;
    drop(absent);
    control.purge_everywhere(&json!({"tag": "after-the-restore"})).await;
    for edge in &edges {
        let reply = edge.get("/page").await;
        assert!(
            reply.cache_status().contains("control-lag=unknown") && !reply.is_hit(),
            "{reply:?}"
        );
        let reply = edge.get("/purged").await;
        assert!(reply.cache_status().contains("fwd=uri-miss"), "{reply:?}");
        assert!(edge.get("/page").await.is_hit(), "it was revalidated more than once");
    }
    assert_eq!(origin.count("/page"), 2 * edges.len());
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    let entries = std::fs::read_dir(from).unwrap();
    let files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    assert!(!files.is_empty(), "{} is empty", from.display());
    for file in files {
        std::fs::copy(&file, to.join(file.file_name().unwrap())).unwrap();
    }
}
