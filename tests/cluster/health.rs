//! `meridian status` and the console say what visitors get and which part fails, also without traffic.

use std::fs;
use std::net::TcpListener;
use std::time::Instant;

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, Signal, freeze};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::console::Console;

const SITE_LOST: &str = "Visitors cannot reach the site.";

fn list_titles(list: &Value) -> Vec<&str> {
    let problems = list["problems"].as_array().unwrap().iter();
    problems.map(|problem| problem["title"].as_str().unwrap()).collect()
}

/// The output of `status` with these `arguments`, once it has `text`.
async fn wait_for_status(cluster: &Cluster, arguments: &[&str], text: &str) -> String {
    let token = cluster.token();
    eventually(format!("status says {text:?}"), WAIT_TIMEOUT, async || {
        let ended = match arguments {
            [] => cluster.run(&["status"]).await,
            _ => {
                let words = [&["status"], arguments].concat();
                Process::run_with(&[("MERIDIAN_TOKEN", &token)], &words).await
            }
        };
        Some(ended.stdout).filter(|shown| shown.contains(text))
    })
    .await
}

/// Waits until the status of the first replica fits. That is much cheaper than polling the command.
async fn wait_for_replica(cluster: &Cluster, fits: impl Fn(&Value) -> bool) {
    let url = format!("{}/v1/status", cluster.file().controls[0].url);
    eventually("the replica has the expected status", WAIT_TIMEOUT, async || {
        fits(&Client::get(&url).await.json()).then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_origin_that_stops_and_returns_is_noticed_without_traffic() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra,nrt"]).await;
    let console = Console::of(&cluster);
    let address = origin.address();
    cluster.edge("fra").get("/").await;
    drop(origin);

    let title = format!("Origin {address} refuses connections");
    let list = console.read_until("/v1/problems", |list| list_titles(list) == [&title]).await;
    assert_eq!(list["origins"][0]["summary"], "Failing at 2 of 2 edges");
    wait_for_status(&cluster, &[], &format!("{title}.")).await;
    assert!(cluster.edge("fra").get("/").await.is_hit());
    assert_eq!(cluster.edge("nrt").get("/miss").await.status, 502);

    let origin = ScriptedOrigin::start_at(&address).await;
    let is_healthy = |list: &Value| list["origins"][0]["summary"] == "Healthy";
    let list = console.read_until("/v1/problems", is_healthy).await;
    assert_eq!(list["problems"], json!([]));
    let shown = wait_for_status(&cluster, &[], "No problems").await;
    assert!(shown.lines().next().unwrap().ends_with(" nodes ready."), "{shown}");
    // Edges probe an origin with `OPTIONS *` after a request of theirs got no response.
    assert!(origin.all_requests().iter().all(|request| request.path == "*"));
}

#[tokio::test]
async fn a_check_runs_only_for_reports_and_refuses_no_request() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let address = origin.address();
    drop(origin);
    let read_origin = async |query: &str| {
        let reply = Client::get(&format!("{}/v1/status{query}", edge.admin())).await;
        reply.json()["origins"][0].take()
    };
    assert_eq!(read_origin("").await["last_error"], Value::Null, "nobody has asked for a check");
    let failed = read_origin("?check=origins").await;
    assert_eq!((&failed["check_failed"], &failed["up"]), (&json!(true), &json!(true)));
    assert_eq!(failed["breaker"]["state"], "closed");

    let origin = ScriptedOrigin::start_at(&address).await;
    origin.script_default(ok("page"));
    assert_eq!(edge.get("/").await.status, 200);
    assert_eq!(read_origin("").await["check_failed"], false, "the origin has the last word");
    let refused = Client::get(&format!("{}/v1/status?check=all", edge.admin())).await;
    assert_eq!(refused.status, 400);
}

#[tokio::test]
async fn reports_share_one_connection_in_ten_seconds() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let edge = EdgeProcess::in_front_of(&listener.local_addr().unwrap().to_string(), |_| {}).await;
    let started_at = Instant::now();
    let target = format!("{}/v1/status?check=origins", edge.admin());
    for _ in 0..5 {
        let (one, other) = tokio::join!(Client::get(&target), Client::get(&target));
        assert!([one, other].iter().all(|it| it.json()["origins"][0]["reached_at"].is_u64()));
    }
    listener.set_nonblocking(true).unwrap();
    let connections = listener.incoming().map_while(Result::ok).count() as u64;
    assert!((1..=1 + started_at.elapsed().as_secs() / 10).contains(&connections), "{connections}");
}

#[tokio::test]
async fn what_visitors_get_comes_from_the_front_door() {
    let cluster = Cluster::start(&["--regions", "fra,iad"]).await;
    let console = Console::of(&cluster);
    let file = cluster.file();
    let remote = ["--control", file.controls[0].url.as_str()];

    for edge in ["fra-1", "iad-1"] {
        cluster.net(&["cut", edge, "control"]).await;
    }
    wait_for_replica(&cluster, |it| it["problems"].to_string().matches("edge_down").count() == 2)
        .await;
    for arguments in [&[][..], &remote] {
        wait_for_status(&cluster, arguments, "edge_down iad-1").await;
        let shown = wait_for_status(&cluster, arguments, "edge_down fra-1").await;
        assert!(!shown.contains("cannot reach the site"), "{shown}");
    }
    let shown = wait_for_status(&cluster, &[], "The replicas get no heartbeats from ").await;
    assert!(shown.contains("visitors are served"), "{shown}");
    assert_eq!(Client::get(&file.site).await.status, 200);
    cluster.net(&["heal"]).await;
    wait_for_replica(&cluster, |it| it["problems"] == json!([])).await;
    let shown = wait_for_status(&cluster, &remote, "No problems").await;
    assert!(!shown.contains("front door"), "it was found, and `up` locates visitors: {shown}");

    for region in ["fra", "iad"] {
        cluster.run_ok(&["region", region, "drain"]).await;
    }
    wait_for_status(&cluster, &[], &format!("No edge is in service. {SITE_LOST}")).await;
    for _ in 0..7 {
        assert_eq!(Client::get(&file.site).await.status, 503);
    }
    for arguments in [&[][..], &remote] {
        wait_for_status(&cluster, arguments, "at front doors in the last 30 s: 7.").await;
    }
    let list = console.read_until("/v1/problems", |list| list["visitors"]["failed"] == 7).await;
    assert_eq!(list["visitors"]["reach"], "none");
    assert!(list["problems"][0]["effect"].as_str().unwrap().starts_with(SITE_LOST), "{list:#}");
    console.read_until("/v1/series", |series| series["total"]["results"]["error"] == 7).await;
}

/// As in Kubernetes, where the command knows only the replicas.
#[tokio::test]
async fn replicas_notice_that_the_last_front_door_is_gone() {
    let cluster = Cluster::start(&["--console", "off"]).await;
    let control = cluster.file().controls[0].url.clone();
    let remote = ["--check", "--control", control.as_str()];
    wait_for_status(&cluster, &remote, "No problems").await;
    let frozen = freeze(cluster.front_pid().unwrap());
    wait_for_replica(&cluster, |it| it["front_doors"][0]["is_polling"] == false).await;
    wait_for_status(&cluster, &remote, &format!("No front door is running. {SITE_LOST}")).await;
    drop(frozen);
    wait_for_status(&cluster, &remote, "No problems").await;
}

#[tokio::test]
async fn a_cut_is_blamed_on_the_region_that_is_cut_off() {
    let cluster = Cluster::start(&["--regions", "iad,fra,nrt", "--replicas", "3"]).await;
    let console = Console::of(&cluster);
    cluster.net(&["cut", "fra", "origin"]).await;
    let title = "Edge fra-1 cannot reach the origin";
    let list = console.read_until("/v1/problems", |list| list_titles(list) == [title]).await;
    assert_eq!(list["origins"][0]["summary"], "Unreachable from 1 of 3 edges");
    assert_eq!(list["problems"][0]["links"], json!([{"from": "fra-1", "to": "origin-1"}]));
    wait_for_status(&cluster, &[], title).await;

    cluster.net(&["cut", "fra", "rest"]).await;
    let isolated = &cluster.file().controls[1];
    assert_eq!(isolated.region, "fra");
    eventually("its replica misses the other edges", WAIT_TIMEOUT, async || {
        let status = Client::get(&format!("{}/v1/status", isolated.url)).await;
        (status.json()["problems"].to_string().contains("nrt-1")).then_some(())
    })
    .await;
    let has_settled = |list: &Value| {
        let titles = list_titles(list);
        let marked = list["problems"].as_array().unwrap().iter();
        let mut marked =
            marked.flat_map(|problem| problem["affected"]["nodes"].as_array().unwrap());
        titles.contains(&"No quorum at control-2")
            && titles.contains(&"The replicas get no heartbeats from fra-1")
            && marked.all(|node| node == "fra-1" || node == "control-2")
    };
    console.read_until("/v1/problems", has_settled).await;
    eventually("status accuses no other region", WAIT_TIMEOUT, async || {
        let shown = cluster.run_ok(&["status"]).await;
        let mut subjects = shown.lines().filter_map(|line| line.strip_prefix("problem: "));
        let is_fair = subjects.all(|line| {
            let subject = line.split(' ').nth(1).unwrap();
            !["iad-1", "nrt-1", "control-1", "control-3"].contains(&subject)
        });
        (is_fair && shown.contains("no_quorum at control-2")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn status_says_how_visitors_reach_the_edges() {
    const NOTE: &str = "note: all visitors go to fra, because";
    let mut cluster = InitCluster::start().await;
    let wait_for = async |cluster: &InitCluster, fits: &dyn Fn(&str) -> bool| {
        eventually("status has the expected text", WAIT_TIMEOUT, async || {
            Some(cluster.run(&["status"]).await.stdout).filter(|shown| fits(shown))
        })
        .await
    };
    let direct =
        "No problems, 2 of 2 nodes ready. No front door was found: visitors must go straight";
    wait_for(&cluster, &|shown| shown.starts_with(direct)).await;

    let front = cluster.add("front", "fra").await;
    let shown =
        wait_for(&cluster, &|it| it.starts_with("No problems, 3 of 3 nodes ready.\n")).await;
    assert!(!shown.contains(NOTE), "there is only one region: {shown}");
    cluster.add("edge", "nrt").await;
    let shown = wait_for(&cluster, &|shown| shown.contains(NOTE)).await;
    assert!(shown.contains("set steering.database"), "{shown}");

    let node = cluster.node_mut(&front);
    fs::write(node.dir.join("prefixes.csv"), "192.0.2.0/24,nrt\n").unwrap();
    node.edit_config("steering.prefixes = 'prefixes.csv'");
    let reloaded = Process::run(&["reload", node.dir.to_str().unwrap()]).await;
    assert!(reloaded.status.success(), "{reloaded:?}");
    wait_for(&cluster, &|shown| shown.starts_with("No problems") && !shown.contains(NOTE)).await;

    cluster.node_mut(&front).stop(Signal::KILL).await;
    let lost = format!("Front door {front} is down. {SITE_LOST}");
    wait_for(&cluster, &|shown| shown.starts_with(&lost)).await;
}
