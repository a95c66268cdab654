//! Three control replicas with AP purges and agreed configuration: one is cut off, and each data
//! class keeps its guarantees.

use http::Method;
use meridian_tests::client::{Client, Reply, metric};
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

/// A site whose responses show the edge's current setting.
fn site(setting: &str) -> String {
    let rule = json!({ "name": "told", "response_set": [format!("x-setting: {setting}")] });
    json!({ "value": { "default": true, "origins": ["origin-1"], "rule": [rule] } }).to_string()
}

async fn put(control: &Control, setting: &str) -> Reply {
    control.send(Method::PUT, "/v1/config/site/default", &[], site(setting)).await.unwrap()
}

fn level(reply: &Reply) -> String {
    let reported = reply.header("meridian-consistency").unwrap_or_default();
    reported.split(';').next().unwrap_or_default().to_owned()
}

/// Waits until every edge uses `setting`.
async fn obeyed(cluster: &Cluster, setting: &str) {
    for edge in cluster.file().edges {
        let mut asked = 0;
        eventually(format!("{} has the setting {setting}", edge.name), WAIT_TIMEOUT, async || {
            asked += 1; // a unique path, because stored responses keep their old fields
            let reply = Client::try_get(&format!("{}/?{setting}={asked}", edge.url)).await.ok()?;
            (reply.header("x-setting") == Some(setting)).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn isolated_replicas_accept_purges_and_refuse_configuration() {
    let classes = "purges=ap,config=cp";
    let cluster = Cluster::with_default_timeouts(&[
        "--regions",
        "iad,fra",
        "--console",
        "off",
        "--consistency",
        classes,
        "--replicas",
        "3",
    ])
    .await;
    assert_eq!(cluster.file().consistency, "purges=ap,config=cp,health=cp");
    let controls = Control::all(&cluster);
    let (other, alone) = (&controls[0], &controls[1]);
    // Any replica forwards it.
    let first = alone.call(Method::PUT, "/v1/config/site/default", &[], site("first")).await;
    assert_eq!((first.status.as_u16(), level(&first)), (200, "level=committed".to_owned()));
    obeyed(&cluster, "first").await;
    other.purge_everywhere(&json!({"tag": "before"})).await;

    cluster.net(&["cut", "control-2", "control"]).await;
    // It may have had a majority a moment ago.
    eventually("it reads no configuration", WAIT_TIMEOUT, async || {
        let reply = alone.send(Method::GET, "/v1/config/site/default", &[], "").await.ok()?;
        (reply.status == 503 && reply.problem_code() == "no_quorum").then_some(())
    })
    .await;
    let refused = put(alone, "refused").await;
    assert_eq!((refused.status.as_u16(), refused.problem_code()), (503, "no_quorum".to_owned()));
    assert_eq!(level(&refused), "level=committed");
    let mut purges = Vec::new();
    for (control, tag) in [(alone, "alone"), (other, "other")] {
        let reply = control.try_purge(&json!({ "tag": tag }), "", Some(tag)).await.unwrap();
        assert_eq!((reply.status.as_u16(), level(&reply)), (202, "level=one".to_owned()), "{tag}");
        purges.push(reply.json()["id"].as_str().unwrap().to_owned());
    }
    let second = eventually("the others agree", WAIT_TIMEOUT, async || {
        let reply = put(other, "second").await;
        (reply.status == 200).then_some(reply)
    })
    .await;

    cluster.net(&["heal"]).await;
    obeyed(&cluster, "second").await;
    for control in &controls {
        for id in &purges {
            eventually("a replica has the purge", WAIT_TIMEOUT, async || {
                let reply = control.send(Method::GET, &format!("/v1/purges/{id}"), &[], "").await;
                (reply.ok()?.status == 200).then_some(())
            })
            .await;
            control.wait_until_applied(id, WAIT_TIMEOUT).await;
        }
        let read = control.call(Method::GET, "/v1/config/site/default", &[], "").await;
        assert_eq!((read.status.as_u16(), level(&read)), (200, "level=linearizable".to_owned()));
        assert_eq!(read.header("etag"), second.header("etag"));
        assert_eq!(read.json()["value"], second.json()["value"]);
        let left = control.send(Method::GET, "/v1/conflicts", &[], "").await.unwrap();
        assert_eq!(left.json(), json!({"conflicts": []}));
    }
    for edge in cluster.file().edges {
        let applied = metric(edge.admin(), "edge_purge_operations_total").await;
        assert_eq!(applied, 3.0, "{} has each purge once", edge.name);
    }
}

/// In every combination of engines, any replica accepts every kind of change, even after a restart.
#[tokio::test]
async fn every_mix_of_engines_accepts_all_changes() {
    // The first two have each engine for each class.
    let mixes = [
        "purges=ap,health=ap",
        "config=ap",
        "purges=ap,config=ap",
        "purges=ap",
        "health=ap",
        "config=ap,health=ap",
    ];
    for classes in mixes.into_iter().take(choose_size(2, mixes.len())) {
        let words =
            ["--regions", "iad", "--consistency", classes, "--replicas", "3", "--console", "off"];
        let mut cluster = Cluster::start(&words).await;
        let before = Control::all(&cluster);
        written(&before[2], "before").await;
        let killed = cluster.kill("control-2");
        cluster.wait_for_restart(&killed).await;
        let controls = Control::all(&cluster);
        // A change by a replica that does not know the last one would be a second value next to it.
        eventually("it has caught up", WAIT_TIMEOUT, async || {
            let target = "/v1/config/site/default";
            let found = controls[1].send(Method::GET, target, &[], "").await.ok()?;
            found.text().contains("before").then_some(())
        })
        .await;
        written(&controls[1], "after").await;
        obeyed(&cluster, "after").await;
        for control in &controls {
            control.purge_everywhere(&json!({"tag": classes})).await;
        }
        for (control, state) in [(&controls[1], "drained"), (&controls[2], "active")] {
            let intent = json!({ "state": state }).to_string();
            let asked = control.call(Method::PUT, "/v1/regions/iad/intent", &[], intent).await;
            assert_eq!(asked.status, 200, "{classes}");
            eventually(format!("all know of it: {state}"), WAIT_TIMEOUT, async || {
                for control in &controls {
                    let reply = control.send(Method::GET, "/v1/regions", &[], "").await.ok()?;
                    (reply.json()["regions"][0]["state"] == state).then_some(())?;
                }
                Some(())
            })
            .await;
        }
        let order = json!({"urls": ["/"]}).to_string();
        let reply = controls[1].call(Method::POST, "/v1/seeds", &[], order).await;
        if classes.contains("config=ap") {
            assert_eq!(
                (reply.status.as_u16(), reply.problem_code()),
                (501, "not_offered".to_owned())
            );
            continue;
        }
        assert_eq!(reply.status, 202, "{}", reply.text());
        let target = format!("/v1/seeds/{}", reply.json()["id"].as_str().unwrap());
        eventually("the edge has fetched what it was told to", WAIT_TIMEOUT, async || {
            let reply = controls[2].send(Method::GET, &target, &[], "").await.ok()?;
            (reply.json()["state"] == "done").then_some(())
        })
        .await;
    }
}

/// Sets the site with knowledge of existing values, so that no conflict remains.
async fn written(control: &Control, setting: &str) {
    eventually(format!("{setting} is written"), WAIT_TIMEOUT, async || {
        let target = "/v1/config/site/default";
        let found = control.send(Method::GET, target, &[], "").await.ok()?;
        let tag = found.header("etag").unwrap_or("*");
        let field = if found.status == 404 { "if-none-match" } else { "if-match" };
        let reply = control.send(Method::PUT, target, &[(field, tag)], site(setting)).await.ok()?;
        (reply.status == 200).then_some(())
    })
    .await;
}
