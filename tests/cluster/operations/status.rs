//! `meridian status --check`: problems reach the operator from every node, and clear with their causes.

use std::fs;

use bytes::Bytes;
use http::Method;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::edge::{EdgeProcess, bound_address, reserve_port};
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, Signal, freeze};
use meridian_tests::tokens::find_token;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::fail_closed::reconfigure;

/// The problems as `node code subject`. Asserts that the exit code agrees with them.
async fn check(target: &[&str]) -> Vec<String> {
    let token = match target {
        ["--control", url, ..] => find_token(url, &Method::GET),
        _ => None,
    };
    let variable = token.as_deref().map(|token| ("MERIDIAN_TOKEN", token));
    let words = [&["status", "--check", "--json"], target].concat();
    let ended = Process::run_with(variable.as_slice(), &words).await;
    let status: Value = serde_json::from_str(&ended.stdout).unwrap_or_else(|_| panic!("{ended:?}"));
    let problems = status["problems"].as_array().unwrap();
    assert_eq!(ended.status.code(), Some(i32::from(!problems.is_empty())), "{ended:?}");
    let line =
        |one: &Value| ["node", "code", "subject"].map(|key| one[key].as_str().unwrap()).join(" ");
    problems.iter().map(|one| line(one).trim_end().to_owned()).collect()
}

async fn wait_for_exactly(target: &[&str], want: &[&str]) {
    let is_equal = async || (check(target).await == want).then_some(());
    eventually(format!("the problems are {want:?}"), WAIT_TIMEOUT, is_equal).await;
}

async fn wait_for_all(target: &[&str], want: &[&str]) {
    eventually(format!("the problems include {want:?}"), WAIT_TIMEOUT, async || {
        let found = check(target).await;
        want.iter().all(|one| found.iter().any(|found| found == one)).then_some(())
    })
    .await;
}

/// Waits until the node at `admin` reports a problem. This costs less than repeating the command.
async fn wait_for_report(admin: &str, code: &str) {
    let url = format!("{admin}/v1/status");
    eventually(format!("{admin} reports {code}"), WAIT_TIMEOUT, async || {
        Client::try_get(&url).await.ok()?.text().contains(&format!("\"{code}\"")).then_some(())
    })
    .await;
}

async fn reload(url: &str, token: &str) -> u16 {
    let (url, bearer) = (format!("{url}/v1/reload"), format!("Bearer {token}"));
    let headers = [("authorization", bearer.as_str())];
    Client::request(Method::POST, &url, &headers, Bytes::new()).await.status.as_u16()
}

#[tokio::test]
async fn problems_are_found_with_an_incomplete_view_of_the_cluster() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(status(404));
    let mut cluster = Cluster::start(&[&origin.url(), "--regions", "fra,nrt"]).await;
    assert_eq!(
        check(&["--dir", cluster.dir().to_str().unwrap()]).await,
        [""; 0],
        "just after `up`"
    );
    check_static_description(&cluster).await;
    check_rejected_site(&mut cluster).await;
}

/// It is reported even if only a replica is reachable.
async fn check_rejected_site(cluster: &mut Cluster) {
    let dir = cluster.dir().to_str().unwrap().to_owned();

    let closed = reserve_port();
    reconfigure(cluster, |node| {
        if node.contains_key("control") {
            node.insert(
                "admin_url".to_owned(),
                format!("http://{}", bound_address(&closed)).into(),
            );
        }
    })
    .await;
    let control = cluster.file().controls[0].url.clone();
    let (local, remote) = (["--dir", dir.as_str()], ["--control", control.as_str()]);
    wait_for_exactly(&remote, &[]).await;

    // Through the API, because `config put` checks the origins itself.
    let put_site = async |origin: &str| {
        let body = json!({"value": {"hosts": ["shop.example"], "origins": [origin]}}).to_string();
        let reply = Control::for_cluster(cluster)
            .call(Method::PUT, "/v1/config/site/shop", &[], body)
            .await;
        assert!(reply.status.is_success(), "{}", reply.text());
    };
    put_site("nowhere").await;
    for target in [local, remote] {
        wait_for_exactly(&target, &["fra-1 site_rejected shop", "nrt-1 site_rejected shop"]).await;
    }
    let text = cluster.run_ok(&["status", "--control", &control]).await; // exits with 0
    assert!(text.contains("site_rejected shop at fra-1, nrt-1: "), "{text}");
    assert!(text.contains("nowhere") && text.contains("does not accept connections"), "{text}");

    put_site("origin-1").await;
    wait_for_exactly(&remote, &[]).await;
}

#[tokio::test]
async fn one_replica_reports_the_other_replicas_and_lost_nodes() {
    let cluster = Cluster::with_default_timeouts(&["--regions", "fra", "--replicas", "3"]).await;
    let controls = cluster.file().controls;
    let target = ["--control", controls[0].url.as_str()];

    let file = cluster.dir().join("nodes/control-2.toml");
    let good = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("no_such_key = 1\n{good}")).unwrap();
    assert_eq!(reload(&controls[1].url, &cluster.token()).await, 422);
    wait_for_exactly(&target, &["control-2 reload_failed"]).await;
    fs::write(&file, good).unwrap();
    assert_eq!(reload(&controls[1].url, &cluster.token()).await, 200);

    let frozen = freeze(cluster.edge("fra").pid.unwrap());
    wait_for_report(&controls[0].url, "edge_down").await;
    wait_for_all(&target, &["control-1 edge_down fra-1"]).await;
    drop(frozen);

    let frozen = [1, 2].map(|at| freeze(controls[at].pid.unwrap()));
    let want = ["control-1 no_quorum", "control-1 replica_unreachable control-2"];
    wait_for_report(&controls[0].url, "no_quorum").await;
    wait_for_all(&target, &want).await;
    wait_for_report(cluster.edge("fra").admin(), "control_unreachable").await;
    wait_for_all(&[cluster.edge("fra").admin()], &["fra-1 control_unreachable"]).await;
    drop(frozen);
    wait_for_exactly(&target, &[]).await;
}

#[tokio::test]
async fn a_front_door_reports_what_it_cannot_reach() {
    let cluster = Cluster::start(&[]).await;
    let (file, edge) = (cluster.file(), cluster.edge("fra"));
    let listed: Value =
        serde_json::from_slice(&fs::read(cluster.dir().join("cluster.json")).unwrap()).unwrap();
    let admin = listed["front_admin"].as_str().unwrap();
    let remote = ["--control", &file.controls[0].url, "--front", admin];
    let local = ["--dir", cluster.dir().to_str().unwrap()];
    wait_for_exactly(&remote, &[]).await;

    let frozen = freeze(edge.pid.unwrap());
    tokio::select! {
        () = async {
            wait_for_report(admin, "edge_unreachable").await;
            wait_for_all(&remote, &["front edge_unreachable fra-1"]).await;
        } => {}
        never = async {
            drop(Client::try_get(&file.site).await);
            std::future::pending().await
        } => never,
    }
    drop(frozen);
    let frozen = freeze(file.controls[0].pid.unwrap());
    wait_for_report(admin, "control_unreachable").await;
    wait_for_all(&local, &["front control_unreachable"]).await;
    drop(frozen);
    wait_for_exactly(&local, &[]).await;
}

/// `cluster.json` of containers is written once, and nothing keeps it current. Added edges and
/// stopped front doors are found anyway.
async fn check_static_description(cluster: &Cluster) {
    let home = tempfile::tempdir().unwrap();
    let closed = reserve_port();
    let mut listed: Value =
        serde_json::from_slice(&fs::read(cluster.dir().join("cluster.json")).unwrap()).unwrap();
    listed["front"] = listed["site"].clone();
    listed["fronts"] =
        json!([{"name": "front-1", "admin": format!("http://{}", bound_address(&closed))}]);
    listed["front_admin"].take();
    listed["edges"].as_array_mut().unwrap().retain(|edge| edge["name"] == "fra-1");
    fs::write(home.path().join("cluster.json"), listed.to_string()).unwrap();
    let dir = home.path().to_str().unwrap();

    wait_for_exactly(&["--dir", dir], &["front-1 node_down"]).await;
    let text = Process::run(&["status", "--dir", dir]).await.stdout;
    assert!(text.starts_with("Front door front-1 is down. "), "{text}");
    assert!(!text.contains("meridian logs"), "{text}");
    for name in ["front ", "nrt-1 "] {
        let row = text.lines().find(|line| line.starts_with(name));
        assert!(row.is_some_and(|row| row.contains("  ready")), "{name}: {text}");
    }
    let explained = Process::run(&["explain", "/", "--region", "nrt", "--dir", dir]).await;
    assert!(explained.stdout.contains("nrt-1"), "{explained:?}");
}

#[tokio::test]
async fn server_errors_are_reported_until_the_site_recovers() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/good", ok("page").header("cache-control", "max-age=600"));
    origin.script("/bad", status(500));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    assert_eq!(check(&[edge.admin()]).await, [""; 0]);
    for path in ["/good", "/bad"].repeat(10) {
        edge.get(path).await;
    }
    assert!(check(&[edge.admin()]).await.contains(&"fra-1 server_errors default".to_owned()));
    for _ in 0..100 {
        edge.get("/good").await;
    }
    wait_for_exactly(&[edge.admin()], &[]).await;
}

#[tokio::test]
async fn the_first_line_says_what_visitors_get() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(status(500));
    let cluster = Cluster::start(&[&origin.url()]).await;
    let edge = cluster.edge("fra");
    let file = cluster.dir().join("nodes/fra-1.toml");
    fs::write(&file, format!("no_such_key = 1\n{}", fs::read_to_string(&file).unwrap())).unwrap();
    assert_eq!(reload(edge.admin(), &cluster.token()).await, 422);
    let targets = [["--dir", cluster.dir().to_str().unwrap()], ["--edge", edge.admin()]];
    let read_first_line = async |[flag, value]: [&str; 2]| {
        let ended = Process::run(&["status", flag, value]).await;
        ended.stdout.lines().next().unwrap_or_else(|| panic!("{ended:?}")).to_owned()
    };
    for target in targets {
        let want =
            "A reload has failed at fra-1. Visitors are served with the previous configuration.";
        assert_eq!(read_first_line(target).await, want);
    }
    for target in targets {
        let line = eventually("the first line has figures", WAIT_TIMEOUT, async || {
            assert!(edge.get("/").await.status.is_server_error());
            Some(read_first_line(target).await).filter(|line| line.starts_with("0 % of requests"))
        });
        let line = line.await;
        assert!(line.ends_with(" s were served from the cache, 100 % failed."), "{line}");
    }
}

#[tokio::test]
async fn a_maintenance_rule_is_no_server_error() {
    let origin = ScriptedOrigin::start().await;
    let rule = toml::from_str("respond = { status = 503, body = 'Back at noon' }").unwrap();
    let edge = EdgeProcess::start(&origin, |edge| edge.site[0].rule.push(rule)).await;
    assert_eq!(check(&[edge.admin()]).await, [""; 0]);
    for _ in 0..20 {
        assert_eq!(edge.get("/").await.status, 503);
    }
    assert_eq!(check(&[edge.admin()]).await, [""; 0]);
}

#[tokio::test]
async fn an_edge_reports_its_files_and_breakers_until_they_are_fixed() {
    let (origin, home) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    let (script, code) = (home.path().join("a.js"), "export default { fetch: (r) => fetch(r) }");
    fs::write(&script, code).unwrap();
    let function = toml::from_str(&format!("file = {script:?}")).unwrap();
    let mut edge = EdgeProcess::start(&origin, |edge| edge.site[0].function = Some(function)).await;
    let file = edge.home().join("edge.toml");
    let (good, target) = (fs::read_to_string(&file).unwrap(), [file.to_str().unwrap()]);
    let restart = good.replace("cores = 1", "cores = 2");
    for (text, want) in [
        (format!("{good}\nnot TOML"), &["fra-1 reload_failed"][..]),
        (restart, &["fra-1 restart_needed"]),
        (good, &[]),
    ] {
        fs::write(&file, text).unwrap();
        reload(edge.admin(), &find_token(edge.admin(), &Method::POST).unwrap()).await;
        assert_eq!(check(&target).await, want);
    }
    for (state, want) in [("open", &["fra-1 breaker_open origin-1"][..]), ("auto", &[])] {
        let url = format!("{}/v1/origins/origin-1/breaker", edge.admin());
        let body = Bytes::from(json!({"state": state}).to_string());
        Client::request(Method::PUT, &url, &[], body).await;
        assert_eq!(check(&target).await, want);
    }
    for (text, want) in
        [("export default {", &["fra-1 function_rejected default"][..]), (code, &[])]
    {
        fs::write(&script, text).unwrap();
        wait_for_exactly(&target, want).await;
    }
    edge.process().signal(Signal::KILL);
    edge.process().wait().await;
    assert_eq!(check(&target).await, [format!("{} node_down", edge.admin())]);
}

#[tokio::test]
async fn an_edge_reports_a_disk_and_an_access_log_that_it_cannot_use() {
    let (origin, home) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    origin.script_default(ok("page"));
    let disk = format!("folder = {:?}\ncapacity = '1GiB'", home.path().join("disk"));
    let _owner = EdgeProcess::start(&origin, |edge| edge.disk = toml::from_str(&disk).ok()).await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.disk = Some(toml::from_str(&disk).unwrap());
        edge.access_log = Some(toml::from_str("to = '/dev/full'").unwrap());
    })
    .await;
    edge.get("/").await;
    wait_for_exactly(&[edge.admin()], &["fra-1 disk_off", "fra-1 access_log_dropped"]).await;
}
