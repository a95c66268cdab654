//! The servers of a run: an edge with a disk, its shield, and the origins.

use std::net::SocketAddr;
use std::path::PathBuf;

use meridian_tests::client::{Client, metric};
use meridian_tests::edge::{bound, port};
use meridian_tests::process::{Frozen, Process, Signal, freeze};
use meridian_tests::raw_origin::RawOrigin;
use meridian_tests::traffic::{check_causes, read_traffic};
use meridian_tests::wait::{PATIENCE, eventually};
use socket2::Socket;
use tempfile::TempDir;

use crate::privacy::origin::{authorize, respond};
use crate::privacy::report::Report;
use crate::privacy::site::{AUTH_URL, Site};

/// The origins that answer. There is also `down`, which refuses connections.
const ORIGINS: [&str; 4] = ["main", "api", "backup", "failing"];

/// Limits are wide, so that a slow machine and wrong passwords do not turn pages into errors.
const SETTINGS: &str = r#"
region = "fra"
cores = 1
cache = { max_body = "64KiB" }
accept = { trusted_proxies = ["127.0.0.1"], drain_timeout = "1s" }
geoip = { header = "x-country" }
password_checks = { attempts = 1000000 }
functions = { turn = "1s", cpu = "10s", start = "20s", share = 1.0, allow_unsandboxed = true }
"#;

/// The sites share their origins: failures for one site must not close an origin for the others.
const ORIGIN_SETTINGS: &str = r#"
breaker = { enabled = false }
health = { passive_failures = 0 }
retry = { pause = "1ms", budget_floor = 1000.0 }
"#;

const EDGE: &str = r#"
shield = { nodes = ["shield"], secret_file = "secret" }
disk = { folder = "disk", capacity = "1GiB", keep_free = "0B", min_uses = 1, write_rate = "0B" }
"#;
const SHIELD: &str = "shield = { secret_file = \"secret\" }\n";

/// Where clients connect.
#[derive(Debug, Clone, Copy)]
pub(super) struct Addresses {
    pub(super) edge: SocketAddr,
    pub(super) shield: SocketAddr,
}

pub(super) struct Nodes {
    frozen: Option<Frozen>,
    edge: Node,
    shield: Node,
    _origins: Vec<RawOrigin>,
    _down: Socket,
}

struct Node {
    process: Process,
    listen: Socket,
    admin: Socket,
    home: TempDir,
}

impl Nodes {
    pub(super) async fn start(sites: &[Site]) -> Self {
        let (down, mut origins) = (port(), Vec::new());
        let mut peers = vec![("down", bound(&down).to_string())];
        for name in ORIGINS {
            let origin = RawOrigin::start(move |request| respond(name, request)).await;
            peers.push((name, origin.address()));
            origins.push(origin);
        }
        let sites: String = sites.iter().map(Site::to_toml).collect();
        let auth = RawOrigin::start(authorize).await;
        let sites = sites.replace(AUTH_URL, &format!("http://{}", auth.address()));
        origins.push(auth);
        let mut shield = Node::start("shield", SHIELD, &peers, &sites);
        // Before the edge, which fetches error pages through it.
        shield.wait_until_ready().await;
        peers.push(("shield", bound(&shield.listen).to_string()));
        let mut edge = Node::start("edge", EDGE, &peers, &sites);
        edge.wait_until_ready().await;
        edge.wait_for_disk().await;
        Self { frozen: None, edge, shield, _origins: origins, _down: down }
    }

    pub(super) fn addresses(&self) -> Addresses {
        let shield = if self.frozen.is_some() { &self.edge } else { &self.shield };
        Addresses { edge: bound(&self.edge.listen), shield: bound(&shield.listen) }
    }

    /// Makes the edge move its requests to the origins. Clients of the shield then use the edge.
    pub(super) fn freeze_shield(&mut self) {
        self.frozen = Some(freeze(self.shield.process.pid()));
    }

    /// Leaves the edge with only what is on its disk.
    pub(super) async fn restart_edge(&mut self) {
        self.edge.check_traffic().await;
        self.shield.check_traffic().await;
        self.edge.process.signal(Signal::TERM);
        let ended = self.edge.process.end().await;
        assert!(ended.status.success() && !ended.stderr.contains("panicked"), "{ended:?}");
        self.edge.process = start_process(&self.edge.home);
        self.edge.wait_until_ready().await;
        self.edge.wait_for_disk().await;
    }

    /// Adds what only the nodes know to the report, and stops them.
    pub(super) async fn finish(mut self, report: &mut Report) {
        if metric(&self.edge.admin_url(), "edge_disk_recalls_total").await > 0.0 {
            report.count("edge that read from its disk");
        }
        if self.edge.process.stderr().contains("edge does not respond") {
            report.count("edge that left its frozen shield");
        }
        for node in [&mut self.edge, &mut self.shield] {
            assert!(node.process.runs() && !node.process.stderr().contains("panicked"));
        }
    }
}

fn config_path(home: &TempDir) -> PathBuf {
    home.path().join("edge.toml")
}

fn start_process(home: &TempDir) -> Process {
    Process::start(home.path(), &["edge", "--config", config_path(home).to_str().unwrap()])
}

impl Node {
    fn start(name: &str, role: &str, peers: &[(&str, String)], sites: &str) -> Self {
        let (home, listen, admin) = (tempfile::tempdir().unwrap(), port(), port());
        let mut config = format!(
            "name = {name:?}\nlisten = \"{}\"\nadmin = \"{}\"{SETTINGS}{role}",
            bound(&listen),
            bound(&admin)
        );
        config.extend(peers.iter().map(|(peer, address)| format!("peers.{peer} = {address:?}\n")));
        for (peer, _) in peers {
            config += &format!("[[origin]]\nname = {peer:?}{ORIGIN_SETTINGS}");
        }
        std::fs::write(config_path(&home), config + sites).unwrap();
        std::fs::write(home.path().join("secret"), "a-secret-of-the-nodes\n").unwrap();
        std::fs::write(home.path().join("function.js"), include_str!("function.js")).unwrap();
        Self { process: start_process(&home), listen, admin, home }
    }

    fn admin_url(&self) -> String {
        format!("http://{}", bound(&self.admin))
    }

    async fn wait_until_ready(&mut self) {
        let url = format!("{}/readyz", self.admin_url());
        eventually("the node is ready", PATIENCE, async || {
            assert!(self.process.runs(), "the node has ended");
            Client::try_get(&url).await.ok().filter(|reply| reply.status == 200)
        })
        .await;
    }

    /// Each miss has one cause, and the report has no value of a cookie or a parameter.
    async fn check_traffic(&self) {
        check_causes(&self.admin_url()).await;
        let report = read_traffic(&self.admin_url(), "top=1024").await.to_string();
        for value in ["anna", "dark", "signature=", "view=", "phone"] {
            assert!(!report.contains(value), "{value} is in {report}");
        }
    }

    async fn wait_for_disk(&self) {
        let url = format!("{}/v1/status", self.admin_url());
        eventually("the edge has read its disk", PATIENCE, async || {
            (Client::get(&url).await.json().pointer("/disk/state")? == "on").then_some(())
        })
        .await;
    }
}
