//! Three AP replicas that are cut off, killed and frozen, without losing or duplicating
//! acknowledged changes.

use http::Method;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::process::freeze;
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use meridian_tests::writers::{Writers, assert_each_once};
use serde_json::{Value, json};
use tokio::task::LocalSet;

const NAMES: [&str; 3] = ["control-1", "control-2", "control-3"];

/// The reported staleness of an answer in milliseconds; `None` if unknown.
async fn staleness(control: &Control) -> Option<f64> {
    let reply = control.send(Method::GET, "/v1/purges", &[], "").await.unwrap();
    let reported = reply.header("meridian-consistency").unwrap().to_owned();
    assert!(reported.starts_with("level=one; "), "{reported}");
    reported.split("staleness=").nth(1)?.strip_suffix("ms")?.parse().ok()
}

async fn put(control: &Control, key: &str, value: &str, headers: &[(&str, &str)]) -> Value {
    let target = format!("/v1/config/{key}");
    let body = json!({ "value": value }).to_string();
    let reply = control.send(Method::PUT, &target, headers, body).await.unwrap();
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.json()
}

#[tokio::test]
async fn both_sides_of_a_cut_accept_changes_and_no_fault_loses_one() {
    let arguments =
        ["--regions", "iad,fra", "--consistency", "ap", "--replicas", "3", "--console", "off"];
    let mut cluster = Cluster::with_default_timeouts(&arguments).await;
    check_both_sides_of_a_cut(&cluster).await;
    LocalSet::new().run_until(check_purges_during_faults(&mut cluster)).await;
}

/// Persistent writers at any reachable replica, during many kinds of faults. The tag `other` is not theirs.
async fn check_purges_during_faults(cluster: &mut Cluster) {
    let controls = Control::all(cluster);
    let writers = Writers::start(&controls, choose_size(3, 6));
    let cuts: [&[&str]; 4] = [
        &["control-1 control"],   // one isolated replica
        &["control-1 control-2"], // an open ring
        &["control-1 control", "control-2 control-3"],
        &["control-1 control-2 --one-way", "control-3 control-1 --one-way"],
    ];
    for (round, cut) in cuts.into_iter().enumerate() {
        for link in cut {
            let words: Vec<&str> = ["cut"].into_iter().chain(link.split(' ')).collect();
            cluster.net(&words).await;
        }
        writers.wait_for_more(51 / cuts.len() + 1).await;
        for control in &controls {
            eventually(
                format!("every replica takes purges in round {round}"),
                WAIT_TIMEOUT,
                async || {
                    let reply =
                        control.try_purge(&json!({"tag": "other"}), "", Some("other")).await;
                    (reply.ok()?.status == 202).then_some(())
                },
            )
            .await;
        }
        if round % choose_size(2, 1) == 0 {
            let killed = cluster.kill(NAMES[round % NAMES.len()]);
            cluster.wait_for_restart(&killed).await;
        }
        cluster.net(&["heal"]).await;
        let frozen = freeze(cluster.file().node(NAMES[(round + 1) % NAMES.len()]).pid.unwrap());
        let awake = &controls[(round + 2) % NAMES.len()];
        let order = json!({"tag": "other"});
        let reply = awake.try_purge(&order, "", Some("other")).await.unwrap();
        assert_eq!(reply.status, 202, "nobody waits for who stands still");
        drop(frozen);
    }
    let accepted = writers.stop().await;
    assert!(accepted.len() > 50, "{}", accepted.len());
    for control in &controls {
        eventually("a replica has every purge", WAIT_TIMEOUT, async || {
            let purges = control.history().await;
            let others = purges.iter().filter(|purge| purge["selectors"][0]["tag"] == "other");
            (purges.len() - others.count() >= accepted.len()).then_some(())
        })
        .await;
        let mut history = control.history().await;
        history.retain(|purge| purge["selectors"][0]["tag"] != "other");
        assert_each_once(&history, &accepted);
    }
    for control in &controls {
        control.purge_everywhere(&json!({"tag": control.url()})).await;
    }
}

async fn check_both_sides_of_a_cut(cluster: &Cluster) {
    let controls = Control::all(cluster);
    let (alone, other) = (&controls[1], &controls[0]);
    let first = put(alone, "a", "before", &[]).await;
    assert_eq!(first["value"], "before");
    eventually("the others tell it", WAIT_TIMEOUT, async || {
        let reply = other.send(Method::GET, "/v1/config/a", &[], "").await.ok()?;
        (reply.status == 200).then_some(())
    })
    .await;
    // A replica that never reached another one cannot know what it lacks.
    eventually("it has heard both others", WAIT_TIMEOUT, async || staleness(alone).await).await;
    cluster.net(&["cut", "control-2", "control"]).await;
    eventually("it says that it may be stale", WAIT_TIMEOUT, async || {
        staleness(alone).await.filter(|ms| *ms > 1_000.0)
    })
    .await;
    for (control, value) in [(alone, "alone"), (other, "other")] {
        let found = control.send(Method::GET, "/v1/config/a", &[], "").await.unwrap();
        let tag = found.header("etag").unwrap().to_owned();
        assert_eq!(put(control, "a", value, &[("if-match", &tag)]).await["value"], value);
    }
    let quorum = [("consistency", "quorum")];
    let read = alone.send(Method::GET, "/v1/config/a", &quorum, "").await.unwrap();
    assert_eq!((read.status.as_u16(), read.problem_code()), (503, "no_quorum".to_owned()));
    let write =
        alone.send(Method::POST, "/v1/purges", &quorum, r#"{"tag":"other"}"#).await.unwrap();
    assert_eq!((write.status.as_u16(), write.problem_code()), (504, "durability_short".to_owned()));
    assert!(write.json()["detail"].as_str().unwrap().contains("on 1 of 3 disks"), "{write:?}");
    let write = other.call(Method::POST, "/v1/purges", &quorum, r#"{"tag":"other"}"#).await;
    assert_eq!(write.status, 202, "two of three are a majority");

    cluster.net(&["heal"]).await;
    for control in &controls {
        let register = eventually("both values are there", WAIT_TIMEOUT, async || {
            let reply = control.send(Method::GET, "/v1/config/a", &[], "").await.ok()?;
            let register = reply.json();
            register["siblings"].as_array()?;
            Some(register)
        })
        .await;
        let mut values: Vec<&str> = register["siblings"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|s| s["value"].as_str())
            .collect();
        values.sort_unstable();
        assert_eq!(values, ["alone", "other"], "{register}");
        assert_eq!(
            register["effective"], "before",
            "what counted before does until it is resolved"
        );
    }
    let resolve = "/v1/conflicts/a/resolve";
    let body = r#"{"value":"both"}"#;
    let resolved = controls[2].send(Method::POST, resolve, &[], body).await.unwrap();
    assert_eq!((resolved.status.as_u16(), &resolved.json()["value"]), (200, &json!("both")));
    for control in &controls {
        eventually("the conflict is over", WAIT_TIMEOUT, async || {
            let reply = control.send(Method::GET, "/v1/config/a", &[], "").await.ok()?;
            (reply.json()["value"] == "both").then_some(())
        })
        .await;
        let left = control.send(Method::GET, "/v1/conflicts", &[], "").await.unwrap();
        assert_eq!(left.json(), json!({"conflicts": []}));
    }
}

/// Levels that need a common order are refused.
#[tokio::test]
async fn ap_replicas_offer_their_own_levels_and_etags() {
    let cluster =
        Cluster::start(&["--regions", "fra", "--replicas", "1", "--consistency", "ap"]).await;
    let control = Control::for_cluster(&cluster);
    assert_eq!(cluster.file().consistency, "ap");
    put(&control, "a", "one", &[("consistency", "all")]).await;
    for level in ["linearizable", "lease"] {
        let reply = control.send(Method::GET, "/v1/config/a", &[("consistency", level)], "").await;
        assert_eq!(reply.unwrap().status, 501, "{level}");
    }
    // A write without knowledge of existing values replaces none.
    let both = put(&control, "a", "two", &[]).await;
    assert_eq!(both["siblings"].as_array().map(Vec::len), Some(2), "{both}");
    let wrong =
        control.send(Method::PUT, "/v1/config/a", &[("if-match", "\"12\"")], "{\"value\":1}");
    assert_eq!(wrong.await.unwrap().problem_code(), "rev_conflict");
    let gone = control.send(Method::DELETE, "/v1/config/a", &[], "").await.unwrap();
    assert_eq!(gone.status, 204);
    let none = control.send(Method::GET, "/v1/config/a", &[], "").await.unwrap();
    assert_eq!(none.status, 404);
    assert_eq!(put(&control, "a", "three", &[]).await["value"], "three");
    let receipt = control.purge_everywhere(&json!({"tag": "x"})).await;
    let view = control.purge_view(receipt["id"].as_str().unwrap()).await;
    assert_eq!(view["selectors"][0]["tag"], "x");
    control.wait_until_applied(receipt["id"].as_str().unwrap(), WAIT_TIMEOUT).await;
}
