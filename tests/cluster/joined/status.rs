//! `meridian status` and the log name the real cause, however many replicas are left.

use std::fs;

use meridian_tests::client::Client;
use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::ports::{bound_address, reserve_port};
use meridian_tests::process::{Process, ProcessOutput, Signal};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::Value;

/// The result of `status --check`.
#[derive(Debug, PartialEq)]
struct Report {
    /// `name health`, without the details of an error.
    nodes: Vec<String>,
    /// `node code subject`.
    problems: Vec<String>,
}

impl Report {
    fn parse(ended: &ProcessOutput) -> Self {
        let status: Value =
            serde_json::from_str(&ended.stdout).unwrap_or_else(|_| panic!("{ended:?}"));
        let list = |key: &str, fields: &[&str]| -> Vec<String> {
            let format = |entry: &Value| {
                let texts = fields.iter().map(|field| entry[field].as_str().unwrap());
                let texts = texts.map(|text| if text.contains("://") { "down" } else { text });
                texts.collect::<Vec<_>>().join(" ").trim_end().to_owned()
            };
            status[key].as_array().unwrap().iter().map(format).collect()
        };
        let problems = list("problems", &["node", "code", "subject"]);
        assert_eq!(ended.status.code(), Some(i32::from(!problems.is_empty())), "{ended:?}");
        Self { nodes: list("nodes", &["name", "health"]), problems }
    }

    fn has(&self, problem: &str) -> bool {
        self.problems.iter().any(|found| found == problem)
    }
}

async fn check_directory(cluster: &InitCluster) -> Report {
    Report::parse(&cluster.run(&["status", "--check", "--json"]).await)
}

/// Waits until these are all problems, in alphabetical order.
pub(super) async fn wait_for_problems(cluster: &InitCluster, want: &[&str]) {
    eventually(format!("the problems are {want:?}"), WAIT_TIMEOUT, async || {
        let mut problems = check_directory(cluster).await.problems;
        problems.sort();
        (problems == want).then_some(())
    })
    .await;
}

/// Checks through `--control` with only the token for reads, and optionally the CA.
async fn check_remotely(cluster: &InitCluster, has_ca: bool) -> Report {
    let replica = cluster.node("control-1");
    let token = replica.read_secret("read-token");
    let ca = replica.dir.join("secrets/ca.pem");
    let mut variables = vec![("MERIDIAN_READ_TOKEN", token.as_str())];
    variables.extend(has_ca.then(|| ("MERIDIAN_AUTHORITY", ca.to_str().unwrap())));
    let arguments = ["status", "--check", "--json", "--control", &replica.admin];
    Report::parse(&Process::run_with(&variables, &arguments).await)
}

#[tokio::test]
async fn shows_every_node_and_finds_those_that_are_down() {
    let mut cluster = InitCluster::start().await;
    cluster.add("control", "iad").await;
    let front = cluster.add("front", "fra").await;
    let ready =
        [front.as_str(), "control-1", "control-2", "fra-1"].map(|name| format!("{name} ready"));
    let healthy = Report { nodes: ready.to_vec(), problems: Vec::new() };
    eventually("there is no problem", WAIT_TIMEOUT, async || {
        let reports = [check_directory(&cluster).await, check_remotely(&cluster, true).await];
        reports.iter().all(|report| *report == healthy).then_some(())
    })
    .await;

    let blind = check_remotely(&cluster, false).await;
    assert_eq!(blind.nodes[1..], ["control-1 ready", "control-2 unknown", "fra-1 unknown"]);
    assert_eq!(blind.problems, [format!("{front} status_unknown")], "no node is called down");

    cluster.node_mut(&front).stop(Signal::KILL).await;
    for report in [check_directory(&cluster).await, check_remotely(&cluster, true).await] {
        assert_eq!(report.problems, [format!("{front} node_down")]);
    }

    // An edge that is stopped leaves the registry, but still belongs to the cluster.
    cluster.node_mut("fra-1").stop(Signal::TERM).await;
    let report = check_directory(&cluster).await;
    assert_eq!(report.nodes.last().unwrap(), "fra-1 down");
    assert!(report.has("fra-1 edge_not_registered"), "{report:?}");
}

#[tokio::test]
async fn names_a_lost_quorum_and_a_lost_control_plane() {
    let mut cluster = InitCluster::start().await;
    cluster.lose_quorum().await;
    for report in [check_directory(&cluster).await, check_remotely(&cluster, true).await] {
        assert_eq!(report.nodes, ["control-1 ready", "control-2 down", "fra-1 ready"]);
        assert!(report.has("control-1 no_quorum"), "{report:?}");
        assert!(report.has("control-1 replica_unreachable control-2"), "{report:?}");
        assert!(!report.has("control-1 node_down"), "{report:?}");
    }
    let shown = cluster.run(&["status"]).await;
    assert!(shown.status.success() && shown.stdout.contains("as control-1 last knew"), "{shown:?}");

    let log = eventually("openraft warns of the lost replica", WAIT_TIMEOUT, async || {
        Some(cluster.node("control-1").process().stderr())
            .filter(|log| log.contains("target=control-2"))
    })
    .await;
    let mut numbers = log
        .lines()
        .filter(|line| line.contains("openraft"))
        .flat_map(|line| line.split(|c: char| !c.is_ascii_digit()));
    assert!(numbers.all(|digits| digits.len() < 15), "{log}");

    cluster.node_mut("control-1").stop(Signal::KILL).await;
    let want = ["control-1 node_down", "control-2 node_down", "control control_plane_down"];
    assert_eq!(check_directory(&cluster).await.problems, want);
    let shown = cluster.run(&["status"]).await;
    assert!(!shown.status.success() && shown.stdout.contains("no replica answers"), "{shown:?}");
    assert_eq!(check_remotely(&cluster, true).await.problems, ["control node_down"]);
}

#[tokio::test]
async fn a_front_door_reports_a_public_url_that_it_cannot_use() {
    let mut cluster = InitCluster::start().await;
    cluster.add("front", "fra").await;
    let closed = reserve_port();
    let unreachable = ["front-1 edge_unreachable fra-1"].as_slice();
    let rows = [
        (format!("http://{}", bound_address(&closed)), 502, unreachable),
        (cluster.node("fra-1").url.clone(), 421, [].as_slice()),
        (cluster.node("fra-1").https.clone(), 503, unreachable),
    ];
    for (url, status, problems) in rows {
        let edge = cluster.node_mut("fra-1");
        edge.stop(Signal::TERM).await;
        edge.edit_config(&format!("public_url = '{url}'"));
        edge.start().await;
        eventually(format!("{url} gives {status} and {problems:?}"), WAIT_TIMEOUT, async || {
            let front = cluster.node("front-1");
            let has_status = front.get("/").await.status == status;
            // Asking the front door is much cheaper than running the command.
            let is_reachable =
                !front.get_admin("/v1/status").await.text().contains("edge_unreachable");
            let has_noticed = has_status && is_reachable == problems.is_empty();
            (has_noticed && check_directory(&cluster).await.problems == problems).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn the_node_secret_rotates_and_a_wrong_one_is_reported() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    let mut cluster = InitCluster::start().await;
    cluster.add("front", "fra").await;
    cluster.put_site(&origin.url(), "").await;
    check_secret_rotation(&cluster).await;
    check_other_secret(&mut cluster, &origin).await;
}

/// An edge refuses and reports a front door with another secret.
async fn check_other_secret(cluster: &mut InitCluster, origin: &ScriptedOrigin) {
    let earlier_requests = origin.count("/");
    let secret = "another-secret-of-the-nodes";
    let edge = cluster.node("fra-1");
    let claim = [("meridian-secret", secret), ("x-forwarded-for", "192.0.2.7")];
    assert_eq!(Client::get_with(&edge.url, &claim).await.status, 503);
    assert!(!edge.get_admin("/v1/status").await.text().contains("front_refused"));

    load_node_secret(cluster, "front-1", secret).await;
    assert_eq!(cluster.node("front-1").get("/").await.status, 503);
    assert_eq!(origin.count("/"), earlier_requests);
    wait_for_problems(cluster, &["fra-1 front_refused"]).await;

    let distant = cluster.add("edge", "iad").await;
    load_node_secret(cluster, &distant, secret).await;
    eventually("the front door fails over to the new edge", WAIT_TIMEOUT, async || {
        (cluster.node("front-1").get("/").await.status == 200).then_some(())
    })
    .await;
}

async fn load_node_secret(cluster: &InitCluster, name: &str, text: &str) {
    let dir = &cluster.node(name).dir;
    fs::write(dir.join("secrets/node-secret"), text).unwrap();
    let reloaded = Process::run(&["reload", dir.to_str().unwrap()]).await;
    assert!(reloaded.status.success() && !reloaded.stdout.contains("restart"), "{reloaded:?}");
}

/// The node secret rotates without a problem.
async fn check_secret_rotation(cluster: &InitCluster) {
    let edge = cluster.node("fra-1");
    for order in [["front-1", "fra-1"], ["fra-1", "front-1"]] {
        let old = edge.read_secret("node-secret");
        let new = format!("{old}-next");
        for text in [format!("{old}\n{new}\n"), format!("{new}\r\n\r\n{old}"), new] {
            for name in order {
                load_node_secret(cluster, name, &text).await;
                assert_eq!(cluster.node("front-1").get("/").await.status, 200, "{name}: {text}");
            }
        }
        let claim = [("meridian-secret", old.as_str()), ("x-forwarded-for", "192.0.2.7")];
        assert_eq!(Client::get_with(&edge.url, &claim).await.status, 503);
    }
    wait_for_problems(cluster, &[]).await;
}

#[tokio::test]
async fn reports_two_edges_with_one_name() {
    let mut cluster = InitCluster::start().await;
    cluster.add("edge", "fra").await;
    let copy = cluster.node_mut("fra-2");
    copy.stop(Signal::TERM).await;
    copy.edit_config("name = 'fra-1'\ndisk.folder = 'other-disk'");
    copy.spawn().await;
    eventually("the conflict is reported", WAIT_TIMEOUT, async || {
        // Asking the edges is much cheaper than running the command.
        let mut has_noticed = false;
        for edge in ["fra-1", "fra-2"].map(|name| cluster.node(name)) {
            has_noticed |= edge.get_admin("/v1/status").await.text().contains("name_conflict");
        }
        (has_noticed && check_directory(&cluster).await.has("fra-1 name_conflict")).then_some(())
    })
    .await;
}
