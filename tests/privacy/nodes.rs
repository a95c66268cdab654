//! The servers of a run: an edge with a disk, its shield, a front door, and the origins.

use std::net::SocketAddr;
use std::path::PathBuf;

use http::Method;
use meridian_tests::client::{Client, metric};
use meridian_tests::edge::{bound_address, reserve_port};
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{FrozenProcess, Process, Signal, freeze};
use meridian_tests::traffic::{check_causes, read_traffic};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;
use socket2::Socket;
use tempfile::TempDir;

use crate::privacy::origin::Origin;
use crate::privacy::request::Entrance;
use crate::privacy::site::{AUTH_URL, NEIGHBOR, Site};
use crate::privacy::world::World;

/// The origins that answer. There is also `down`, which refuses connections.
const ORIGINS: [&str; 6] = ["main", "api", "backup", "failing", "bucket", "neighbor"];

/// Limits are wide, so that a slow machine and wrong passwords do not turn pages into errors.
const SETTINGS: &str = r#"
region = "fra"
cores = 1
cache = { max_body = "64KiB", max_background = 4096 }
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
connect_timeout = "30s"
queue_timeout = "30s"
"#;

const BUCKET: &str = "s3 = { bucket = 'media', index = 'index.html', key = 'ID:SECRET' }\n";

const EDGE: &str = r#"
shield = { nodes = ["shield"], secret_file = "secret" }
disk = { folder = "disk", capacity = "1GiB", keep_free = "0B", min_uses = 1, write_rate = "0B" }
"#;
const SHIELD: &str = "shield = { secret_file = \"secret\" }\n";

/// The front door only proxies, so a stall must not make it give up on its one edge.
const FRONT_DOOR: &str = r#"
cores = 1
secret_file = "secret"
replicas = ["control"]
poll = "1s"
probe_timeout = "5m"
trusted_proxies = ["127.0.0.1"]
limits = { call_timeout = "5m", drain_timeout = "100ms" }
"#;

/// The gauge of the background requests with which an edge checks a refusal.
const RECHECKS_RUNNING: &str = "edge_rechecks_running";

/// Where clients connect.
#[derive(Debug, Clone, Copy)]
pub(super) struct Addresses {
    edge: SocketAddr,
    front_door: SocketAddr,
    /// `None` while it is frozen.
    shield: Option<SocketAddr>,
    edge_admin: SocketAddr,
    shield_admin: SocketAddr,
}

pub(super) struct Nodes {
    frozen: Option<FrozenProcess>,
    front_door: Node,
    edge: Node,
    shield: Node,
    _origins: Vec<Origin>,
    _control: ScriptedOrigin,
    _ports: [Socket; 2],
}

struct Node {
    process: Process,
    listen: Socket,
    admin: Socket,
    home: TempDir,
}

impl Addresses {
    /// Clients of a frozen shield use the edge.
    pub(super) fn select_entrance(&self, wanted: Entrance) -> Entrance {
        if wanted == Entrance::Shield && self.shield.is_none() { Entrance::Edge } else { wanted }
    }

    pub(super) fn find(&self, entrance: Entrance) -> SocketAddr {
        match entrance {
            Entrance::Edge => self.edge,
            Entrance::FrontDoor => self.front_door,
            Entrance::Shield => self.shield.unwrap(),
        }
    }

    pub(super) async fn create_rehearsal_mark(&self, host: &str) -> String {
        let url = format!("http://{}/v1/rehearsals", self.edge_admin);
        let order = json!({ "url": format!("http://{host}/") }).to_string();
        let headers = [("content-type", "application/json")];
        let reply = Client::request(Method::POST, &url, &headers, order.into()).await;
        reply.json()["mark"].as_str().unwrap().to_owned()
    }

    /// The edge is first, because its rechecks pass the shield.
    pub(super) async fn wait_for_rechecks(&self, is_shielded: bool) {
        for admin in [self.edge_admin].into_iter().chain(is_shielded.then_some(self.shield_admin)) {
            let url = format!("http://{admin}");
            eventually("the rechecks have ended", WAIT_TIMEOUT, async || {
                (metric(&url, RECHECKS_RUNNING).await == 0.0).then_some(())
            })
            .await;
        }
    }
}

impl Nodes {
    pub(super) async fn start(sites: &[Site], world: &World) -> Self {
        let (down, redirects, mut origins) = (reserve_port(), reserve_port(), Vec::new());
        let mut peers = vec![("down", bound_address(&down))];
        for name in ORIGINS {
            let origin = Origin::start(name, world.clone()).await;
            peers.push((name, origin.address));
            origins.push(origin);
        }
        let auth = Origin::start("auth", world.clone()).await;
        let auth_url = format!("http://{}", auth.address);
        let format_sites = |is_wanted: fn(&&Site) -> bool| {
            let sites: String = sites.iter().filter(is_wanted).map(Site::to_toml).collect();
            sites.replace(AUTH_URL, &auth_url)
                + &format!(
                    "[[site]]\nname = 'neighbor'\nhosts = [{NEIGHBOR:?}]\norigin = 'neighbor'\n"
                )
        };
        origins.push(auth);
        let mut shield =
            Node::start_edge("shield", SHIELD, &peers, &format_sites(|site| site.shielded));
        // Before the edge, which fetches error pages through it.
        shield.wait_until_ready().await;
        peers.push(("shield", bound_address(&shield.listen)));
        let mut edge = Node::start_edge("edge", EDGE, &peers, &format_sites(|_| true));
        edge.wait_until_ready().await;
        let control = start_control_plane(&edge).await;
        let mut front_door = Node::start("front", |site, admin| {
            format!(
                "name = 'front'\nlisten = '{}'\nsite = '{site}'\nadmin = '{admin}'\n\
                 peers.control = '{}'{FRONT_DOOR}",
                bound_address(&redirects),
                control.address()
            )
        });
        edge.wait_for_disk().await;
        front_door.wait_until_ready().await;
        let _ports = [down, redirects];
        Self {
            frozen: None,
            front_door,
            edge,
            shield,
            _origins: origins,
            _control: control,
            _ports,
        }
    }

    pub(super) fn addresses(&self) -> Addresses {
        Addresses {
            edge: bound_address(&self.edge.listen),
            front_door: bound_address(&self.front_door.listen),
            shield: self.frozen.is_none().then(|| bound_address(&self.shield.listen)),
            edge_admin: bound_address(&self.edge.admin),
            shield_admin: bound_address(&self.shield.admin),
        }
    }

    /// Makes the edge move its requests to the origins.
    pub(super) fn freeze_shield(&mut self) {
        self.frozen = Some(freeze(self.shield.process.pid()));
    }

    /// Leaves the edge with only what is on its disk, and returns the contents of those files.
    pub(super) async fn restart_edge(&mut self) -> Vec<Vec<u8>> {
        self.edge.check_traffic().await;
        self.shield.check_traffic().await;
        self.edge.process.signal(Signal::TERM);
        let ended = self.edge.process.wait().await;
        assert!(ended.status.success() && !ended.stderr.contains("panicked"), "{ended:?}");
        let files = std::fs::read_dir(self.edge.home.path().join("disk")).unwrap();
        let files = files.map(|file| std::fs::read(file.unwrap().path()).unwrap()).collect();
        self.edge.process = start_process("edge", &self.edge.home);
        self.edge.wait_until_ready().await;
        self.edge.wait_for_disk().await;
        files
    }

    /// Stops the nodes, and returns the outcomes that only they know.
    pub(super) async fn finish(mut self) -> Vec<&'static str> {
        let mut outcomes = Vec::new();
        if metric(&self.edge.admin_url(), "edge_disk_recalls_total").await > 0.0 {
            outcomes.push("edge that read from its disk");
        }
        if self.edge.process.stderr().contains("edge does not respond") {
            outcomes.push("edge that left its frozen shield");
        }
        for node in [&mut self.edge, &mut self.shield, &mut self.front_door] {
            let log = node.process.stderr();
            assert!(node.process.is_running() && !log.contains("panicked"), "{log}");
        }
        outcomes
    }
}

/// A scripted control plane for the front door, for which the edge stays healthy during stalls.
async fn start_control_plane(edge: &Node) -> ScriptedOrigin {
    let edges = json!({ "edges": [{
        "id": "edge", "name": "edge", "region": "fra", "city": "Frankfurt",
        "location": [50.03, 8.57], "url": format!("http://{}", bound_address(&edge.listen)),
        "admin": edge.admin_url(), "state": "healthy", "intent": "active", "heard_ms_ago": 0,
        "active_requests": 0, "requests_total": 0, "store_bytes": 0, "store_entries": 0,
    }] });
    let control = ScriptedOrigin::start().await;
    control.script("/v1/edges?etag=steering", ok(edges.to_string()));
    control
}

fn config_path(home: &TempDir) -> PathBuf {
    home.path().join("node.toml")
}

fn start_process(role: &str, home: &TempDir) -> Process {
    Process::start(home.path(), &[role, "--config", config_path(home).to_str().unwrap()])
}

impl Node {
    /// `format_config` gets the addresses for clients and for the admin listener.
    fn start(role: &str, format_config: impl FnOnce(SocketAddr, SocketAddr) -> String) -> Self {
        let (home, listen, admin) = (tempfile::tempdir().unwrap(), reserve_port(), reserve_port());
        std::fs::write(
            config_path(&home),
            format_config(bound_address(&listen), bound_address(&admin)),
        )
        .unwrap();
        std::fs::write(home.path().join("secret"), "a-secret-of-the-nodes\n").unwrap();
        std::fs::create_dir(home.path().join("public")).unwrap();
        std::fs::write(home.path().join("function.js"), include_str!("function.js")).unwrap();
        Self { process: start_process(role, &home), listen, admin, home }
    }

    fn start_edge(name: &str, tier: &str, peers: &[(&str, SocketAddr)], sites: &str) -> Self {
        Self::start("edge", |listen, admin| {
            let mut config =
                format!("name = {name:?}\nlisten = '{listen}'\nadmin = '{admin}'{SETTINGS}{tier}");
            config.extend(
                peers.iter().map(|(peer, address)| format!("peers.{peer} = '{address}'\n")),
            );
            for (peer, _) in peers {
                let bucket = if *peer == "bucket" { BUCKET } else { "" };
                config += &format!("[[origin]]\nname = {peer:?}{ORIGIN_SETTINGS}{bucket}");
            }
            config + sites
        })
    }

    fn admin_url(&self) -> String {
        format!("http://{}", bound_address(&self.admin))
    }

    async fn wait_until_ready(&mut self) {
        let url = format!("{}/readyz?edges=1", self.admin_url());
        eventually("the node is ready", WAIT_TIMEOUT, async || {
            assert!(self.process.is_running(), "the node has ended:\n{}", self.process.stderr());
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
        eventually("the edge has read its disk", WAIT_TIMEOUT, async || {
            (Client::get(&url).await.json().pointer("/disk/state")? == "on").then_some(())
        })
        .await;
    }
}
