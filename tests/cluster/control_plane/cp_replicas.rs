//! Three control replicas with failures and cuts: acknowledged changes are neither lost nor
//! duplicated nor reported wrongly.

use std::time::Instant;

use http::Method;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::linear::{RecordedCall, Register, RegisterCall, WriteOutcome, is_linearizable};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, scaled};
use meridian_tests::writers::{Writers, assert_each_once};
use serde_json::{Value, json};
use tokio::task::{JoinSet, LocalSet};
use tokio_util::sync::CancellationToken;

use super::pacelc::check_rows_of_partitions;

async fn start_cluster(replicas: &str) -> Cluster {
    Cluster::with_default_timeouts(&["--replicas", replicas, "--console", "off"]).await
}

/// The status of a replica.
async fn status(control: &Control) -> Option<Value> {
    let reply = control.send(Method::GET, "/v1/status", &[], "").await.ok()?;
    (reply.status == 200).then(|| reply.json())
}

/// The leader, once all reachable replicas agree on it.
async fn leader(controls: &[Control]) -> String {
    eventually("the replicas have a leader", WAIT_TIMEOUT, async || {
        let mut names = Vec::new();
        for control in controls {
            names.push(status(control).await?["leader"].as_str()?.to_owned());
        }
        let first = names.first()?.clone();
        names.iter().all(|name| *name == first).then_some(first)
    })
    .await
}

/// The history of each replica, which must be the same.
async fn same_history(controls: &[Control]) -> Vec<Value> {
    let mut all = Vec::new();
    for control in controls {
        all.push(control.history().await);
    }
    let first = all.remove(0);
    for other in all {
        let lengths = (first.len(), other.len());
        let differs = first.iter().zip(&other).find(|(one, other)| one != other);
        assert!(first == other, "replicas tell different histories: {lengths:?}, {differs:?}");
    }
    first
}

#[tokio::test]
async fn failures_of_leaders_and_of_all_replicas_execute_each_purge_once() {
    LocalSet::new().run_until(dying()).await;
}

async fn dying() {
    let (count, deaths) = (choose_size(3, 6), choose_size(2, 6));
    let mut cluster = start_cluster("3").await;
    let controls = Control::all(&cluster);
    let writers = Writers::start(&controls, count);
    for _ in 0..deaths {
        writers.wait_for_more(count + 1).await;
        check_leader_failure(&mut cluster).await;
    }
    for _ in 0..choose_size(1, 3) {
        writers.wait_for_more(count + 1).await;
        check_common_failure(&mut cluster).await;
    }
    let accepted = writers.stop().await;
    leader(&controls).await;
    let mut history = same_history(&controls).await;
    history.retain(|purge| purge["selectors"][0]["tag"] != "other");
    assert_each_once(&history, &accepted);
    assert!(accepted.len() > deaths * count, "{}", accepted.len());
    controls.first().unwrap().purge_everywhere(&json!({"tag": "last"})).await;
}

async fn check_leader_failure(cluster: &mut Cluster) {
    let controls = Control::all(cluster);
    let killed = cluster.kill(&leader(&controls).await);
    takes(controls.iter().find(|one| !one.has_url(&killed.url)).unwrap(), "other").await;
    cluster.wait_for_restart(&killed).await;
}

async fn check_common_failure(cluster: &mut Cluster) {
    for node in ["control-1", "control-2", "control-3"].map(|name| cluster.kill(name)) {
        cluster.wait_for_restart(&node).await;
    }
}

#[tokio::test]
async fn minorities_refuse_and_registers_stay_linearizable() {
    let mut cluster = start_cluster("3").await;
    check_rows_of_partitions(&cluster).await;
    check_refusals_of_a_minority(&cluster).await;
    LocalSet::new().run_until(check_registers(&mut cluster)).await;
}

async fn check_refusals_of_a_minority(cluster: &Cluster) {
    let controls = Control::all(cluster);
    let first = controls.first().unwrap();
    first.call(Method::PUT, "/v1/config/a", &[], r#"{"value":1}"#).await;
    let minority = leader(&controls).await;
    let names = ["control-1", "control-2", "control-3"];
    cluster.net(&["cut", &minority, "control"]).await;
    let at = names.iter().position(|name| **name == minority).unwrap();
    let (cut_off, other) = (&controls[at], &controls[(at + 1) % names.len()]);

    // What it begins in the moment of the cut has an unknown outcome.
    eventually("it knows that it is alone", WAIT_TIMEOUT, async || {
        let reply = cut_off.send(Method::GET, "/v1/config/a", &[], "").await.ok()?;
        (reply.status == 503).then_some(())
    })
    .await;
    let calls: [(Method, &str, &str); 4] = [
        (Method::PUT, "/v1/config/a", r#"{"value":2}"#),
        (Method::POST, "/v1/purges", r#"{"tag":"refused"}"#),
        (Method::GET, "/v1/config/a", ""),
        (Method::DELETE, "/v1/config/a", ""),
    ];
    for (method, target, body) in calls {
        let reply = cut_off.send(method.clone(), target, &[], body).await.unwrap();
        assert_eq!(
            (reply.status.as_u16(), reply.problem_code()),
            (503, "no_quorum".to_owned()),
            "{target}"
        );
        assert!(reply.header("retry-after").is_some(), "{reply:?}");
    }
    eventually("the majority takes the write", WAIT_TIMEOUT, async || {
        let put = other.send(Method::PUT, "/v1/config/a", &[], r#"{"value":3}"#).await.ok()?;
        (put.status == 200).then_some(())
    })
    .await;
    cluster.net(&["heal"]).await;
    for control in &controls {
        eventually("it tells what the majority wrote", WAIT_TIMEOUT, async || {
            let reply = control.send(Method::GET, "/v1/config/a", &[], "").await.ok()?;
            let reported = reply.status == 200 && reply.json()["value"] == 3;
            reported.then_some(())
        })
        .await;
    }
    let history = same_history(&controls).await;
    let has_only_earlier = history.iter().all(|purge| purge["selectors"][0]["tag"] == "a");
    assert!(has_only_earlier, "what was refused has no effect: {history:?}");
}

/// A leader whose messages do not arrive is replaced. Of five replicas two may be missing, but not
/// three.
#[tokio::test]
async fn five_replicas_tolerate_two_failures_and_one_way_links() {
    let cluster = start_cluster("5").await;
    let controls = Control::all(&cluster);
    let first = leader(&controls).await;
    let names: Vec<String> = (1..=5).map(|n| format!("control-{n}")).collect();
    let at = |name: &str| &controls[names.iter().position(|other| other == name).unwrap()];
    for other in names.iter().filter(|name| **name != first) {
        cluster.net(&["cut", &first, other, "--one-way"]).await;
    }
    let others: Vec<&String> = names.iter().filter(|name| **name != first).collect();
    takes(at(others[0]), "unheard").await;
    reads_nothing(at(&first)).await; // its forwarded requests are lost

    // One more is cut off: three of five are a majority.
    cluster.net(&["cut", others[3], "control"]).await;
    takes(at(others[0]), "three").await;
    refuses(at(others[3])).await;
    for (level, basis) in [("lease", "lease"), ("bounded=1s", "quorum-ack")] {
        let headers = [("consistency", level)];
        let want = format!("level={level}; basis={basis}; term=");
        // The leader has no lease while any one of the three is late.
        eventually(format!("a read reports {want}"), WAIT_TIMEOUT, async || {
            let reply = at(others[1]).call(Method::GET, "/v1/purges", &headers, "").await;
            reply.header("meridian-consistency")?.starts_with(&want).then_some(())
        })
        .await;
    }
    // Two of five are not.
    cluster.net(&["cut", others[2], "control"]).await;
    refuses(at(others[0])).await;
    cluster.net(&["heal"]).await;
    takes(at(&first), "healed").await;
    let history = same_history(&controls).await;
    let tags: Vec<&Value> = history.iter().map(|purge| &purge["selectors"][0]["tag"]).collect();
    assert_eq!(tags, ["unheard", "three", "healed"]);
}

/// Waits until `control` accepts the purge of a tag.
async fn takes(control: &Control, tag: &str) {
    eventually(format!("{tag} is purged"), WAIT_TIMEOUT, async || {
        let reply = control.try_purge(&json!({ "tag": tag }), "", Some(tag)).await.ok()?;
        (reply.status == 202).then_some(())
    })
    .await;
}

/// Waits until `control` reports that it has no majority, which it may have had a moment ago.
async fn reads_nothing(control: &Control) {
    eventually("it has no majority", WAIT_TIMEOUT, async || {
        let reply = control.send(Method::GET, "/v1/config/none", &[], "").await.ok()?;
        (reply.status == 503 && reply.problem_code() == "no_quorum").then_some(())
    })
    .await;
}

/// The same, also for writes.
async fn refuses(control: &Control) {
    reads_nothing(control).await;
    let order = json!({"tag": "refused"});
    let reply = control.try_purge(&order, "", None).await.unwrap();
    assert_eq!(
        (reply.status.as_u16(), reply.problem_code()),
        (503, "no_quorum".to_owned()),
        "{reply:?}"
    );
    assert!(reply.header("retry-after").is_some(), "{reply:?}");
}

/// Clients of all replicas use registers while links are cut and healed; the history of each
/// register must be linearizable.
async fn check_registers(cluster: &mut Cluster) {
    let controls = Control::all(cluster);
    let first = leader(&controls).await;
    let (begun, enough) = (Instant::now(), CancellationToken::new());
    let mut clients = JoinSet::new();
    for client in 0..4_usize {
        clients.spawn_local(use_register(controls.clone(), client, begun, enough.clone()));
    }
    let names = ["control-1", "control-2", "control-3"];
    let victims = names.into_iter().cycle().skip_while(|name| *name != first);
    for victim in victims.take(choose_size(1, 4)) {
        cluster.net(&["cut", victim, "control"]).await;
        let others: Vec<&Control> = names
            .iter()
            .zip(&controls)
            .filter(|(name, _)| **name != victim)
            .map(|(_, c)| c)
            .collect();
        eventually("the others take a write", WAIT_TIMEOUT, async || {
            let put = others.first()?.send(Method::PUT, "/v1/config/x", &[], r#"{"value":0}"#);
            (put.await.ok()?.status == 200).then_some(())
        })
        .await;
        cluster.net(&["heal"]).await;
        let killed = cluster.kill(victim);
        cluster.wait_for_restart(&killed).await;
    }
    leader(&controls).await;
    enough.cancel();
    let history: Vec<_> = clients.join_all().await.into_iter().flatten().collect();
    let history = Register::without_unobserved(&history);
    let answered = history.iter().filter(|recorded| recorded.answered.is_some()).count();
    assert!(answered > 50, "only {answered} calls were answered: this says nothing");
    assert!(is_linearizable::<Register>(&history), "{answered} calls: {history:?}");

    // Negative control: with one stale read the history is not linearizable.
    let mut stale = history.clone();
    let last = stale.iter().filter_map(|recorded| recorded.answered).max().unwrap();
    let call = RegisterCall::Read(None);
    stale.push(RecordedCall { call, sent: last + 1, answered: Some(last + 2) });
    assert!(!is_linearizable::<Register>(&stale), "the check sees nothing");
}

/// A client that writes and reads one register at changing replicas.
async fn use_register(
    controls: Vec<Control>,
    client: usize,
    begun: Instant,
    enough: CancellationToken,
) -> Vec<RecordedCall<RegisterCall>> {
    let nanos = || u64::try_from(begun.elapsed().as_nanos()).unwrap();
    let mut history: Vec<RecordedCall<RegisterCall>> = Vec::new();
    for turn in 0_usize.. {
        // A slow machine goes on until the four clients have enough answers to judge.
        let answered = history.iter().filter(|recorded| recorded.answered.is_some()).count();
        let is_overdue = begun.elapsed() > scaled(WAIT_TIMEOUT * 5);
        if enough.is_cancelled() && (answered > 12 || is_overdue) {
            break;
        }
        let control = &controls[(client + turn) % controls.len()];
        let value = u64::try_from(1 + client + 10 * turn).unwrap();
        let writes = turn % 3 == 0;
        let (method, body) = if writes {
            (Method::PUT, json!({ "value": value }).to_string())
        } else {
            (Method::GET, String::new())
        };
        let sent = nanos();
        let reply = control.send(method, "/v1/config/judged", &[], body).await.ok();
        let moment = Some(nanos());
        let known = reply.filter(|reply| matches!(reply.status.as_u16(), 200 | 404 | 503));
        let call = |outcome| RegisterCall::Write { expected: None, value, outcome };
        match known {
            Some(reply) if reply.status == 503 => {} // it had no effect
            Some(reply) if writes => {
                let outcome = WriteOutcome::Revision(revision(&reply));
                history.push(RecordedCall { call: call(outcome), sent, answered: moment });
            }
            Some(reply) if reply.status == 404 => {
                history.push(RecordedCall {
                    call: RegisterCall::Read(None),
                    sent,
                    answered: moment,
                });
            }
            Some(reply) => {
                let found = (revision(&reply), reply.json()["value"].as_u64().unwrap());
                let call = RegisterCall::Read(Some(found));
                history.push(RecordedCall { call, sent, answered: moment });
            }
            None if writes => {
                history.push(RecordedCall {
                    call: call(WriteOutcome::Unknown),
                    sent,
                    answered: None,
                });
            }
            None => {}
        }
    }
    history
}

fn revision(reply: &meridian_tests::client::Reply) -> u64 {
    reply.header("etag").unwrap().trim_matches('"').parse().unwrap()
}
