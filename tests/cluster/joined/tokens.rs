//! Which cluster a command uses, and which token each node receives.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use http::Method;
use meridian_tests::binary::meridian_binary;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, ProcessOutput, Signal, send_signal, wait_for_exits};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

const OPERATOR: &str = "operator-0123456789abcdef";
const ADMIN: &str = "admin-0123456789abcdef";
const READER: &str = "reader-0123456789abcdef";

/// A mock edge that asks for a token, whatever it gets.
struct GreedyEdge {
    server: ScriptedOrigin,
    /// How many requests `take_tokens` has seen.
    taken: usize,
}

impl GreedyEdge {
    async fn start() -> Self {
        let server = ScriptedOrigin::start().await;
        server.script_default(status(401));
        let problem = json!({"code": "method_not_allowed", "detail": "/v1/sweeps allows POST"});
        server.script_fn("/v1/sweeps", move |request| {
            if request.method == Method::GET {
                status(405).body(problem.to_string())
            } else {
                status(401)
            }
        });
        Self { server, taken: 0 }
    }

    /// The tokens that it has received since the last call. There must have been a request.
    fn take_tokens(&mut self, sender: &str) -> Vec<String> {
        let requests = self.server.all_requests().split_off(self.taken);
        assert!(!requests.is_empty(), "{sender} has not called the edge");
        self.taken += requests.len();
        let tokens = requests.iter().filter_map(|request| request.header("authorization"));
        Vec::from_iter(tokens.map(|token| token.replace("Bearer ", "")).collect::<BTreeSet<_>>())
    }
}

/// A mock replica at which `edge` is registered.
async fn start_replica(edge: &GreedyEdge) -> ScriptedOrigin {
    let replica = ScriptedOrigin::start().await;
    let edge = json!({
        "id": "fra-1", "name": "fra-1", "region": "fra", "city": "Frankfurt", "location": [50.0, 8.5],
        "url": edge.server.url(), "admin": edge.server.url(), "state": "healthy", "heard_ms_ago": 0,
        "intent": "active", "active_requests": 0, "requests_total": 0, "store_bytes": 0,
        "store_entries": 0,
    });
    replica.script_default(status(404));
    replica.script("/v1/edges", ok(json!({"edges": [edge]}).to_string()));
    replica.script("/v1/reload", ok(r#"{"applied":[],"needs_restart":[]}"#));
    replica
}

#[tokio::test]
async fn edges_never_receive_the_token_of_the_cluster() {
    let mut edge = GreedyEdge::start().await;
    let replica = start_replica(&edge).await;
    let home = tempfile::tempdir().unwrap();
    let site = home.path().join("site.toml");
    fs::write(&site, "hosts = ['shop.example']\norigin = 'http://127.0.0.1:1'").unwrap();
    let site = site.display();
    let control = format!("--control {}", replica.url());
    let address = edge.server.address();
    let commands = [
        (format!("traffic top {control}"), ADMIN),
        (format!("outage {control}"), ADMIN),
        (format!("function logs shop {control}"), ADMIN),
        (format!("site try shop {site} {control}"), ADMIN),
        (format!("site add shop shop.example --origin http://127.0.0.1:1 {control}"), ADMIN),
        (format!("site get shop {control}"), ADMIN),
        (format!("purge --all --count {control}"), ADMIN),
        (format!("seed --push {} {control}", home.path().display()), ADMIN),
        (format!("explain / {control}"), READER),
        (format!("explain / --edge {address}"), READER),
        (format!("traffic top --edge {address}"), ADMIN),
        (format!("reload {address}"), ADMIN),
        (format!("upgrade {address}"), ADMIN),
    ];
    for (command, wanted) in commands {
        let words = Vec::from_iter(command.split(' '));
        for (admin, reader, wanted) in
            [("", "", None), (OPERATOR, OPERATOR, None), (ADMIN, READER, Some(wanted))]
        {
            let variables = [
                ("MERIDIAN_TOKEN", OPERATOR),
                ("MERIDIAN_ADMIN_TOKEN", admin),
                ("MERIDIAN_READ_TOKEN", reader),
            ];
            let ended = Process::run_with(&variables, &words).await;
            let sender = format!("{command}: {ended:?}");
            assert_eq!(edge.take_tokens(&sender), wanted.as_slice(), "{sender}");
            assert!(ended.stderr.contains("MERIDIAN_ADMIN_TOKEN"), "{sender}");
        }
    }
}

#[tokio::test]
async fn reload_and_the_console_give_edges_in_containers_only_their_own_token() {
    let mut edge = GreedyEdge::start().await;
    let replica = start_replica(&edge).await;
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().to_str().unwrap();
    let cluster = json!({
        "version": 1, "consistency": "cp", "front": replica.url(), "origins": [],
        "token_file": home.path().join("token"),
        "controls": [{"name": "control-1", "region": "fra", "url": replica.url()}],
        "edges": [{"name": "fra-1", "region": "fra", "city": "Frankfurt", "location": [50.0, 8.5],
            "url": edge.server.url(), "admin": edge.server.url()}],
    });
    fs::write(home.path().join("cluster.json"), cluster.to_string()).unwrap();
    fs::write(home.path().join("token"), OPERATOR).unwrap();
    for wanted in [None, Some(ADMIN)] {
        if let Some(token) = wanted {
            fs::write(home.path().join("admin-token"), token).unwrap();
        }
        Process::run(&["reload", "--dir", dir]).await;
        assert_eq!(edge.take_tokens("reload"), wanted.as_slice());
        let reload = replica.requests("/v1/reload").pop().unwrap();
        assert_eq!(reload.header("authorization"), Some(&*format!("Bearer {OPERATOR}")));

        let mut console = Process::start(home.path(), &["console", "--dir", dir]);
        eventually("the console switches a breaker", WAIT_TIMEOUT, async || {
            let printed = console.stdout();
            let (url, key) = printed.strip_prefix("Open ")?.strip_suffix('\n')?.split_once("/#")?;
            let url = format!("{url}/v1/nodes/fra-1/v1/origins/a/breaker");
            let bearer = format!("Bearer {key}");
            let headers = [("authorization", &*bearer), ("content-type", "application/json")];
            let reply = Client::request(Method::PUT, &url, &headers, Bytes::from("{}")).await;
            (reply.status == 401).then_some(())
        })
        .await;
        console.signal(Signal::TERM);
        console.wait().await;
        assert_eq!(edge.take_tokens("the console"), wanted.as_slice());
    }
}

/// A process that has taken over from one of the cluster, which does not know it.
struct Successor(u32);

impl Drop for Successor {
    fn drop(&mut self) {
        send_signal(self.0, Signal::KILL);
    }
}

#[tokio::test]
async fn reload_and_upgrade_work_on_the_files_of_init_and_join() {
    let mut cluster = InitCluster::start().await;
    cluster.add("front", "fra").await;
    let operator = cluster.node("control-1");
    let authority = operator.dir.join("secrets/ca.pem");
    let [token, admin] = ["token", "admin-token"].map(|name| operator.read_secret(name));
    let variables = [
        ("MERIDIAN_TOKEN", token.as_str()),
        ("MERIDIAN_ADMIN_TOKEN", &admin),
        ("MERIDIAN_AUTHORITY", authority.to_str().unwrap()),
    ];
    for node in &cluster.nodes {
        let config = node.config();
        let file = config.to_str().unwrap();
        let dir = node.dir.to_str().unwrap();
        node.edit_config("log.level = 'debug'");
        let ended = Process::run(&["reload", file]).await;
        assert!(ended.stdout.starts_with(&format!("{}: changed log", node.name)), "{ended:?}");
        let https = node.admin.replace("http:", "https:");
        for ended in [
            Process::run(&["reload", dir]).await,
            Process::run(&["reload", "--dir", dir]).await,
            Process::run_with(&variables[..1], &["reload", file]).await,
            Process::run_with(&variables, &["reload", &node.admin]).await,
            Process::run_with(&variables, &["reload", &https]).await,
        ] {
            assert!(ended.status.success(), "{}: {ended:?}", node.name);
        }

        let ended = Process::run(&["upgrade", file, "--json"]).await;
        assert!(ended.status.success(), "{ended:?}");
        if node.role == "control" {
            assert_eq!(node.process().stderr().matches(" starting role=").count(), 2);
            // The new binary would reject the file, so the replica keeps running.
            node.edit_config("nonsense = true");
            let refused = Process::run_with(&variables, &["upgrade", &https]).await;
            assert!(refused.stderr.contains("not upgraded"), "{refused:?}");
            assert_eq!(node.get_admin("/readyz").await.status, 200);
            continue;
        }
        let receipt: Value = serde_json::from_str(&ended.stdout).unwrap();
        let successor = Successor(receipt["process"].as_u64().unwrap().try_into().unwrap());
        assert_ne!(successor.0, node.process().pid());
        assert_eq!(node.get_admin("/v1/status").await.status, 200);
        let pid = successor.0;
        drop(successor);
        wait_for_exits(&[pid]).await;
    }
}

/// Runs `command` in the directory `cwd`, with only these environment variables.
fn run_in(cwd: &Path, variables: &[(&str, &str)], command: &str) -> ProcessOutput {
    let mut process = Command::new(meridian_binary());
    process.current_dir(cwd).env_clear().envs(variables.iter().copied()).args(command.split(' '));
    let output = process.output().unwrap();
    let [stdout, stderr] =
        [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
    ProcessOutput { status: output.status, stdout, stderr }
}

/// Other tests run clusters too, so a command that searches either uses this one or lists them all.
#[tokio::test]
async fn only_commands_that_read_look_for_a_cluster_elsewhere() {
    let cluster = Cluster::start(&["--regions", "fra", "--replicas", "1"]).await;
    let elsewhere = cluster.dir().canonicalize().unwrap().display().to_string();
    let home = tempfile::tempdir().unwrap();
    let cwd = home.path();
    let reads = ["explain /", "site list", "purge history", "traffic top", "region fra", "net"];
    let changes =
        ["purge --all", "site remove shop", "region fra drain", "net heal", "reload", "load"];
    for command in reads {
        let ended = run_in(cwd, &[], command);
        assert!(ended.stderr.contains(&elsewhere), "{command}: {ended:?}");
    }
    for command in changes {
        let ended = run_in(cwd, &[], command);
        assert_eq!(ended.status.code(), Some(2), "{command}: {ended:?}");
        assert!(ended.stderr.contains(&format!("--dir {elsewhere}")), "{command}: {ended:?}");
    }

    // The single-edge fallback would use this file.
    let edge = GreedyEdge::start().await;
    fs::write(cwd.join("edge.toml"), format!("admin = '{}'", edge.server.address())).unwrap();
    let assert_final = |variables: &[(&str, &str)], option: &str, dir: &str| {
        for command in reads.iter().chain(&changes).chain(&["console", "status", "open"]) {
            let ended = run_in(cwd, variables, &format!("{command}{option}"));
            let wanted = format!("no cluster runs in {dir}:");
            assert!(ended.stderr.contains(&wanted), "{command}: {ended:?}");
        }
    };
    assert_final(&[], " --dir .meridian", ".meridian");
    fs::create_dir(cwd.join("meridian-control")).unwrap();
    assert_final(&[("MERIDIAN_DIR", ".meridian")], "", ".meridian");
    assert_final(&[], "", "meridian-control");
    assert!(edge.server.all_requests().is_empty());
}

/// An edge joins with the rotated edge token.
pub(super) async fn check_rotated_edge_token(cluster: &mut InitCluster) {
    let replica = cluster.node("control-1");
    let token = "next-0123456789abcdef";
    fs::write(replica.dir.join("secrets/next-token"), token).unwrap();
    fs::remove_file(replica.dir.join("secrets/edge-token")).unwrap();
    let config = fs::read_to_string(replica.config()).unwrap();
    fs::write(replica.config(), config.replace("edge-token", "next-token")).unwrap();
    cluster.run_json(&["reload"]).await;
    let name = cluster.add("edge", "fra").await;
    let edge = cluster.node(&name);
    assert_eq!(edge.read_secret("edge-token"), token);

    fs::write(edge.dir.join("secrets/admin-token"), ADMIN).unwrap();
    let refused = Process::run(&["reload", edge.dir.to_str().unwrap()]).await;
    assert!(refused.stderr.contains("SIGHUP"), "{refused:?}");
}
