//! A breaker from opening to recovery, as seen by clients, the command line, the log and the
//! origin.

use meridian_config::units::HumanDuration;
use meridian_tests::client::{Client, Reply};
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

/// The parameters of `Cache-Status` after the name of the edge.
fn parameters(reply: &Reply) -> Vec<&str> {
    reply.cache_status().split("; ").skip(1).collect()
}

fn has(reply: &Reply, parameter: &str) -> bool {
    parameters(reply).contains(&parameter)
}

#[tokio::test]
async fn outages_serve_stale_responses_and_fail_fast() {
    let origin = ScriptedOrigin::start().await;
    let kept = ok("kept").header("cache-control", "max-age=0").header("etag", "\"1\"");
    origin.script("/kept", kept.clone());
    origin.script("/kept-too", kept);
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.origin[0].breaker.refuse_after_errors = true;
        edge.origin[0].breaker.cool_down = HumanDuration::secs(600);
        edge.origin[0].breaker.cool_down_max = HumanDuration::secs(600);
    })
    .await;
    for path in ["/kept", "/kept-too"] {
        assert_eq!(edge.get(path).await.text(), "kept");
    }
    drop(origin);

    // The request was forwarded, but the origin was down.
    let browser = [("accept", "text/html")];
    let stale = edge.get_with("/kept", &browser).await;
    assert_eq!((stale.status.as_u16(), stale.text()), (200, "kept"));
    assert!(has(&stale, "fwd=stale") && has(&stale, "detail=connection_refused"), "{stale:?}");
    assert!(parameters(&stale).iter().any(|parameter| parameter.starts_with("ttl=-")), "{stale:?}");

    for n in 0..20 {
        let failed = edge.get(&format!("/{n}")).await;
        assert!([502, 503].contains(&failed.status.as_u16()), "{failed:?}");
    }
    // The breaker is open: nothing was forwarded, so RFC 9211 calls it a hit, with the reason.
    let stale = edge.get_with("/kept-too", &browser).await;
    assert_eq!((stale.status.as_u16(), stale.text()), (200, "kept"));
    assert!(has(&stale, "hit") && has(&stale, "detail=breaker-open"), "{stale:?}");

    let attempts = edge.metric("edge_upstream_requests_total").await;
    let mut client = Client::http1(edge.url()).await.unwrap();
    for n in 0..300 {
        let refused = client.get_path(&format!("/unstored/{n}")).await;
        assert_eq!(
            (refused.status.as_u16(), &*refused.problem_code()),
            (503, "upstream_destination_unavailable")
        );
        assert!(refused.header("retry-after").is_some(), "{refused:?}");
    }
    assert_eq!(edge.metric("edge_upstream_requests_total").await, attempts, "nobody was asked");
}

/// The logged transitions in order, as `from`, `to` and reason.
fn transitions(log: &str) -> Vec<(String, String, String)> {
    let value = |line: &str, name: &str| {
        let (_, rest) = line.split_once(&format!(" {name}="))?;
        Some(rest.split_whitespace().next()?.trim_matches('"').to_owned())
    };
    let events = log.lines().filter(|line| line.contains("breaker state changed"));
    events
        .filter_map(|line| Some((value(line, "from")?, value(line, "to")?, value(line, "reason")?)))
        .collect()
}

#[tokio::test]
async fn logs_each_transition_once_with_its_reason() {
    let origin = ScriptedOrigin::start().await;
    for n in 0..10 {
        origin.script(&format!("/{n}"), status(503));
    }
    let mut edge = EdgeProcess::start(&origin, |edge| {
        let origin = &mut edge.origin[0];
        origin.retry.enabled = Some(false);
        origin.breaker.cool_down = HumanDuration::millis(300);
        origin.breaker.ramp_up = HumanDuration::millis(300);
        origin.breaker.probes = 1.try_into().unwrap();
    })
    .await;
    for n in 0..10 {
        assert_eq!(edge.get(&format!("/{n}")).await.status, 503);
    }
    let probed = async || edge.metric("edge_breaker_probes_total").await;
    eventually("a probe has failed", WAIT_TIMEOUT, async || {
        edge.get("/0").await;
        (probed().await >= 1.0).then_some(())
    })
    .await;
    for n in 0..10 {
        origin.script(&format!("/{n}"), ok("back"));
    }
    eventually("it is closed for good", WAIT_TIMEOUT, async || {
        edge.get("/0").await;
        let reported = Client::get(&format!("{}/metrics", edge.admin())).await;
        let closed = "edge_breaker_state{upstream=\"origin-1\",state=\"closed\"} 1";
        reported.text().contains(closed).then_some(())
    })
    .await;
    let changes = edge.metric("edge_breaker_changes_total").await;
    let reported = transitions(&edge.process().stderr());
    assert_eq!(reported.len() as f64, changes, "{reported:?}");
    let reported: Vec<_> =
        reported.iter().map(|(a, b, c)| (a.as_str(), b.as_str(), c.as_str())).collect();
    let tripped = ("closed", "open", "consecutive-failures");
    let (half, failed) =
        (("open", "half-open", "cooled-down"), ("half-open", "open", "probe-failed"));
    let good = ("half-open", "ramping-up", "probes-succeeded");
    let ends = [half, good, ("ramping-up", "closed", "ramped-up")];
    assert_eq!(reported.first(), Some(&tripped), "{reported:?}");
    assert!(reported.ends_with(&ends), "{reported:?}");
    let between = &reported[1..reported.len() - ends.len()];
    assert!(!between.is_empty() && between.len() % 2 == 0, "{reported:?}");
    assert!(between.chunks(2).all(|pair| pair == [half, failed]), "{reported:?}");
}

#[tokio::test]
async fn status_and_explain_show_the_breaker() {
    let cluster = Cluster::start(&["--regions", "fra"]).await;
    let (dir, edge) = (cluster.dir().to_str().unwrap().to_owned(), cluster.edge("fra"));
    let run = async |arguments: &[&str]| {
        let mut all = arguments.to_vec();
        all.extend(["--dir", &dir]);
        let ended = Process::run(&all).await;
        assert_eq!(ended.status.code(), Some(0), "{ended:?}");
        ended.stdout
    };
    assert!(!run(&["explain", "/"]).await.contains("breaker"), "a closed one is no news");

    assert!(cluster.set_faults(json!([{ "status": 503 }])).await.status.is_success());
    let state = async || {
        let reported = run(&["status", "--json"]).await;
        let status: serde_json::Value = serde_json::from_str(&reported).unwrap();
        let nodes = status["nodes"].as_array().unwrap();
        nodes.iter().find(|node| node["name"] == "fra-1").unwrap()["origins"][0].clone()
    };
    let mut asked = 0;
    let view = eventually("its breaker opens", WAIT_TIMEOUT, async || {
        asked += 1;
        Client::get(&format!("{}/?unstored={asked}", edge.url)).await;
        let view = state().await;
        (view["breaker"] != "closed").then_some(view)
    })
    .await;
    let (attempts, misses) =
        (view["asked"].as_u64().unwrap(), view["amplification"].as_f64().unwrap());
    assert!(attempts >= 1 && misses > 1.0, "failures were asked for again: {view}");
    assert!(misses <= 2.0, "at most once each: {view}");

    let table = run(&["status"]).await;
    let head = table.lines().find(|line| line.contains("attempts per request"));
    assert!(head.is_some_and(|head| head.contains("breaker")), "{table}");
    let row = table.lines().find(|line| line.contains("origin-1") && line.starts_with("fra-1"));
    let shown =
        ["open", "half-open"].iter().any(|state| row.is_some_and(|row| row.contains(state)));
    assert!(shown, "{table}");
    assert!(row.is_some_and(|row| row.contains(&format!(" {misses:.2} "))), "{table}");

    // A breaker set by an operator is marked as such.
    let url = format!("{}/v1/origins/origin-1/breaker", edge.admin());
    let token = cluster.token();
    let held = Client::put_json(&url, "{\"state\":\"open\"}", Some(&token)).await;
    assert_eq!(held.status, 200, "{held:?}");
    let reported = run(&["explain", "/"]).await;
    assert!(reported.contains("its breaker is forced open"), "{reported}");
}
