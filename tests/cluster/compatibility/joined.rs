//! The nodes that `init` and `join` of 0.3.0, 0.7.0 and 0.8.0 made, with their site history and disk cache.

use std::fs;
use std::time::SystemTime;

use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::{bound_address, reserve_port};
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::Value;
use socket2::Socket;
use tempfile::TempDir;

use super::{lacks, released, unpack, upgrade_sites};

const V0_3: &str = "../00dd6080";
const V0_7: &str = "../a0efdb4d";
const V0_8: &str = "../c5e5e84d";

fn read_recording(release: &str, file: &str) -> Value {
    serde_json::from_slice(&fs::read(released(release).join(file)).unwrap()).unwrap()
}

/// The replica and the edge that the `record` of a release recorded, on free ports.
struct Joined {
    origin: ScriptedOrigin,
    edge_url: String,
    _nodes: Vec<Process>,
    _ports: [Socket; 4],
    home: TempDir,
}

impl Joined {
    async fn start(release: &str) -> Self {
        let home = unpack(&released(release).join("joined.tar.gz")).await;
        let dir = home.path().join("meridian");
        let (origin, ports) = (ScriptedOrigin::start().await, [(); 4].map(|()| reserve_port()));
        let addresses =
            ports.iter().map(|port| bound_address(port).to_string()).chain([origin.address()]);
        let moves: Vec<_> =
            [18480, 18481, 18482, 18443, 18470].into_iter().zip(addresses).collect();
        for file in ["control/control.toml", "control/replicas.json", "edge/edge.toml"] {
            let mut text = fs::read_to_string(dir.join(file)).unwrap();
            for (old, new) in &moves {
                text = text.replace(&format!("127.0.0.1:{old}"), new);
            }
            fs::write(dir.join(file), text).unwrap();
        }
        let mut nodes = Vec::new();
        for (role, admin) in [("control", &ports[2]), ("edge", &ports[1])] {
            let ready = format!("http://{}/readyz", bound_address(admin));
            let config = format!("{}/{role}/{role}.toml", dir.display());
            let mut node = Process::start(&dir.join(role), &[role, "--config", &config]);
            eventually(format!("the {role} is ready"), WAIT_TIMEOUT, async || {
                assert!(node.is_running(), "the {role} has ended:\n{}", node.stderr());
                Client::try_get(&ready).await.ok().filter(|reply| reply.status == 200)?;
                Process::run(&["check", "--ready", &config]).await.status.success().then_some(())
            })
            .await;
            nodes.push(node);
        }
        let edge_url = format!("http://{}", bound_address(&ports[0]));
        Self { origin, edge_url, _nodes: nodes, _ports: ports, home }
    }

    /// The JSON result of a command for this cluster.
    async fn run_command(&self, command: &str) -> Value {
        let dir = format!("{}/meridian/control", self.home.path().display());
        let arguments: Vec<_> = command.split(' ').chain(["--json", "--dir", &dir]).collect();
        let ended = Process::run(&arguments).await;
        assert!(ended.status.success(), "{ended:?}");
        serde_json::from_str(&ended.stdout).unwrap()
    }

    /// What `command` no longer prints of `recorded`.
    async fn list_differences(&self, command: &str, recorded: &Value) -> Vec<String> {
        let mut found = Vec::new();
        lacks("", recorded, &self.run_command(command).await, &mut found);
        found
    }

    async fn get(&self, path: &str) -> Reply {
        Client::get_with(&format!("{}{path}", self.edge_url), &[("host", "shop.example")]).await
    }

    /// Compares the history with the recorded one, and returns to its first version.
    async fn roll_back(&self, release: &str) {
        let mut history = read_recording(release, "history.json");
        upgrade_sites(&mut history);
        assert_eq!(self.list_differences("site history shop", &history).await, [""; 0]);
        self.wait_for_version("2").await;
        self.run_command("site rollback shop").await;
        self.wait_for_version("1").await;
    }

    /// Waits until the edge serves this version of the site.
    async fn wait_for_version(&self, version: &str) {
        self.origin.script("/version", ok("").header("cache-control", "no-store"));
        eventually(format!("the edge has version {version}"), WAIT_TIMEOUT, async || {
            (self.get("/version").await.header("x-version") == Some(version)).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn the_nodes_of_0_3_0_return_with_their_disk_and_site_history() {
    let cluster = Joined::start(V0_3).await;
    check_nodes_and_disk(&cluster).await;
    check_rollback(&cluster).await;
}

async fn check_nodes_and_disk(cluster: &Joined) {
    let mut nodes = read_recording(V0_3, "nodes.json");
    // Replicas forget a join when the certificate that they issued expires.
    let expires = &mut nodes["nodes"][1]["expires"];
    if humantime::parse_rfc3339(expires.as_str().unwrap()).unwrap() <= SystemTime::now() {
        *expires = Value::Null;
    }
    eventually("the nodes are listed as before", WAIT_TIMEOUT, async || {
        cluster.list_differences("node list", &nodes).await.is_empty().then_some(())
    })
    .await;
    cluster.wait_for_version("2").await;
    eventually("the edge has read its disk", WAIT_TIMEOUT, async || {
        let explained = cluster.run_command("explain http://shop.example/film.bin").await;
        explained.to_string().contains(r#""disk":{"#).then_some(())
    })
    .await;

    let film = ["a", "b", "c"].map(|letter| letter.repeat(128 << 10)).concat();
    for (path, content) in [
        ("/small.bin", "small"),
        ("/film.bin", &film),
        ("/staff/menu.bin", "menu"),
        ("/purged.bin", "fetched again"),
    ] {
        // They have expired since the recording, so the old content can only come from the disk.
        cluster.origin.script_fn(path, |seen| match seen.header("if-none-match") {
            Some(etag) => status(304).header("etag", etag),
            None => ok("fetched again"),
        });
        assert!(cluster.get(path).await.text() == content, "{path}");
    }
    assert_eq!(cluster.get("/staff/pay.bin").await.status, 403);
}

async fn check_rollback(cluster: &Joined) {
    cluster.roll_back(V0_3).await;
    // The recorded rules have the empty lists that 0.3.0 wrote, and keep their meaning.
    cluster.origin.script_default(ok("menu"));
    assert_eq!(cluster.get("/staff/menu.bin").await.status, 200);
    assert_eq!(cluster.get("/staff/pay.bin").await.status, 403);
}

#[tokio::test]
async fn the_sites_of_0_7_0_keep_their_history_settings_and_secrets() {
    let cluster = Joined::start(V0_7).await;
    cluster.origin.script_default(ok("page"));
    cluster.roll_back(V0_7).await;
    for (path, ttl) in [("/page", 420), ("/photo.jpg", 30 * 86_400)] {
        assert!(cluster.get(path).await.header("x-content-type-options").is_some());
        assert_eq!(cluster.origin.requests(path)[0].header("x-key"), Some("recorded-secret"));
        let explained = cluster.run_command(&format!("explain http://shop.example{path}")).await;
        assert_eq!(explained[0]["stored"][0]["lifetime_seconds"], ttl, "{explained:#}");
    }
    let url = format!("{}/staff/menu", cluster.edge_url);
    for (login, want) in [
        ("Basic YW5uYTpyZWNvcmRlZC1wYXNzd29yZA==", 200), // anna:recorded-password
        ("Basic Ym9iOnJlY29yZGVkLXBhc3N3b3Jk", 200),     // bob:recorded-password
        ("Basic YW5uYTp3cm9uZw==", 401),                 // anna:wrong
    ] {
        let headers = [("host", "shop.example"), ("authorization", login)];
        assert_eq!(Client::get_with(&url, &headers).await.status, want, "{login}");
    }
    let explained = cluster.run_command("explain http://old.example/").await;
    assert_eq!(explained[0]["site"], "old", "{explained:#}");
    let old = cluster.run_command("config set site/old default_ttl=8m").await;
    assert_eq!(old["value"]["upstream"][0]["max_headers"], 99, "{old:#}");
    assert!(old["value"].get("default_lifetime").is_none(), "{old:#}");
}

#[tokio::test]
async fn the_sites_of_0_8_0_load_and_their_deny_lists_open_nothing() {
    let cluster = Joined::start(V0_8).await;
    cluster.origin.script_default(ok("page"));
    cluster.roll_back(V0_8).await;
    assert_eq!(cluster.get("/page").await.text(), "page");
    assert_eq!(cluster.origin.requests("/page")[0].header("x-key"), Some("recorded-secret"));
    assert_eq!(cluster.get("/admin/users").await.status, 403);
}

#[tokio::test]
async fn check_warns_of_the_rules_that_tune_0_8_0_wrote() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("site.toml");
    let text = fs::read_to_string(released(V0_8).join("shop.toml")).unwrap();
    fs::write(&file, text.replace(r#"origins = ["origin-1"]"#, "origin = 'http://127.0.0.1:1'"))
        .unwrap();
    let ended = Process::run(&["check", file.to_str().unwrap()]).await;
    assert!(ended.status.success(), "{ended:?}");
    assert_eq!(ended.stdout.matches("is from tune 0.8.0").count(), 2, "{ended:?}");
}
