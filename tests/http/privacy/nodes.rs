//! The servers of a run: an edge with a disk, its peer or its shield or both, a front door, and the origins.

use std::net::SocketAddr;
use std::path::PathBuf;

use http::Method;
use meridian_tests::client::{Client, metric};
use meridian_tests::edge::{bound_address, reserve_port};
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{FrozenProcess, Process, Signal, freeze};
use meridian_tests::replica::{Replica, wait_for_members};
use meridian_tests::traffic::{check_causes, read_traffic};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;
use socket2::Socket;
use tempfile::TempDir;

use crate::privacy::origin::Origin;
use crate::privacy::request::Entrance;
use crate::privacy::site::{AUTH_URL, NEIGHBOR, Site, Tiers};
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

const DISK: &str = r#"
disk = { folder = "disk", capacity = "1GiB", keep_free = "0B", min_uses = 1, write_rate = "0B" }
"#;

/// A stall must not make an edge skip the owner, which would then miss a withdrawal.
const REGION_CACHE: &str = "region_cache = true\nprobe_timeout = '5m'\ncatch_up = '10s'\n";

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
    edge: Listeners,
    front_door: SocketAddr,
    /// `None` if there is none, or it is lost.
    peer: Option<Listeners>,
    shield: Option<Listeners>,
}

#[derive(Debug, Clone, Copy)]
struct Listeners {
    clients: SocketAddr,
    admin: SocketAddr,
}

pub(super) struct Nodes {
    frozen: Option<FrozenProcess>,
    /// Keeps other tests from the port of the dead peer.
    dead_port: Option<Socket>,
    has_moved: bool,
    front_door: Node,
    /// The edge, and its peer if it has one.
    edges: Vec<Node>,
    shield: Option<Node>,
    _replica: Option<Replica>,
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
    /// Clients of a node that is missing use the edge.
    pub(super) fn select_entrance(&self, wanted: Entrance) -> Entrance {
        if self.find(wanted).is_some() { wanted } else { Entrance::Edge }
    }

    pub(super) fn find(&self, entrance: Entrance) -> Option<SocketAddr> {
        match entrance {
            Entrance::Edge => Some(self.edge.clients),
            Entrance::FrontDoor => Some(self.front_door),
            Entrance::Shield => self.shield.map(|shield| shield.clients),
            Entrance::Peer => self.peer.map(|peer| peer.clients),
        }
    }

    pub(super) async fn create_rehearsal_mark(&self, host: &str) -> String {
        let url = format!("http://{}/v1/rehearsals", self.edge.admin);
        let order = json!({ "url": format!("http://{host}/") }).to_string();
        let headers = [("content-type", "application/json")];
        let reply = Client::request(Method::POST, &url, &headers, order.into()).await;
        reply.json()["mark"].as_str().unwrap().to_owned()
    }

    pub(super) fn format_admin_url(&self) -> String {
        format!("http://{}", self.edge.admin)
    }

    /// A recheck may start another one at the next tier, and either edge may be the owner.
    pub(super) async fn wait_for_rechecks(&self, is_shielded: bool) {
        let tiers = [self.peer, self.peer.and(Some(self.edge)), self.shield];
        for node in
            [self.edge].into_iter().chain(tiers.into_iter().flatten().filter(|_| is_shielded))
        {
            let url = format!("http://{}", node.admin);
            eventually("the rechecks have ended", WAIT_TIMEOUT, async || {
                (metric(&url, RECHECKS_RUNNING).await == 0.0).then_some(())
            })
            .await;
        }
    }
}

impl Nodes {
    /// All `sites` have the same tiers. `at_peer` is the peer's version of them.
    pub(super) async fn start(sites: &[Site], at_peer: &[Site], world: &World) -> Self {
        let (down, redirects, mut origins) = (reserve_port(), reserve_port(), Vec::new());
        let mut upstreams = vec![("down", bound_address(&down))];
        for name in ORIGINS {
            let origin = Origin::start(name, world.clone()).await;
            upstreams.push((name, origin.address));
            origins.push(origin);
        }
        let auth = Origin::start("auth", world.clone()).await;
        let auth_url = format!("http://{}", auth.address);
        origins.push(auth);
        let tiers = sites[0].tiers;
        let replica = if tiers.has_peer() { Some(Replica::start().await) } else { None };
        let control = replica.as_ref().map_or_else(String::new, |replica| {
            format!(
                "peers.control-1 = '{}'\n[control]\n{}",
                replica.address(),
                replica.format_table()
            )
        });
        // The other tiers only get the sites that use them.
        let shielded = |all: &[Site]| {
            let used = all.iter().zip(sites).filter(|(_, site)| site.shielded);
            format_sites(used.map(|(site, _)| site), &auth_url)
        };
        let mut shield = tiers.has_shield().then(|| {
            let tables = format!("{control}[shield]\nsecret_file = 'secret'\n");
            Node::start_edge("shield", &upstreams, &tables, &shielded(sites))
        });
        // Before the edges, which fetch error pages through it.
        if let Some(shield) = &mut shield {
            shield.wait_until_ready().await;
            upstreams.push(("shield", bound_address(&shield.listen)));
        }
        let tables = format!("{DISK}{control}{}", format_shield_table(tiers));
        let all = format_sites(sites.iter(), &auth_url);
        let mut edges = vec![Node::start_edge("edge", &upstreams, &tables, &all)];
        if tiers.has_peer() {
            edges.push(Node::start_edge("peer", &upstreams, &tables, &shielded(at_peer)));
        }
        wait_for_edges(&mut edges).await;
        let control = start_control_plane(&edges[0]).await;
        let mut front_door = Node::start("front", |site, admin| {
            format!(
                "name = 'front'\nlisten = '{}'\nsite = '{site}'\nadmin = '{admin}'\n\
                 peers.control = '{}'{FRONT_DOOR}",
                bound_address(&redirects),
                control.address()
            )
        });
        front_door.wait_until_ready().await;
        Self {
            frozen: None,
            dead_port: None,
            has_moved: false,
            front_door,
            edges,
            shield,
            _replica: replica,
            _origins: origins,
            _control: control,
            _ports: [down, redirects],
        }
    }

    pub(super) fn addresses(&self) -> Addresses {
        Addresses {
            edge: self.edges[0].listeners(),
            front_door: bound_address(&self.front_door.listen),
            peer: self.edges.get(1).map(Node::listeners),
            shield: self.shield.as_ref().filter(|_| self.frozen.is_none()).map(Node::listeners),
        }
    }

    /// Kills the peer, or else freezes the shield. The edge must move its requests to the next tier.
    pub(super) async fn lose_tier(&mut self) {
        if self.edges.len() > 1 {
            let mut peer = self.edges.remove(1);
            let moved = r#"edge_handover_responses_total{result="moved"}"#;
            self.has_moved = metric(&peer.admin_url(), moved).await > 0.0;
            peer.check_running();
            peer.process.signal(Signal::KILL);
            peer.process.wait().await;
            self.dead_port = Some(peer.listen);
        } else {
            self.frozen = self.shield.as_ref().map(|shield| freeze(shield.process.pid()));
        }
    }

    /// Leaves the edge and its peer with only what is on their disks, and returns the contents of
    /// those files. The peer stops first and loses its disk, so its responses move twice.
    pub(super) async fn restart_edges(&mut self) -> Vec<Vec<u8>> {
        for node in self.edges.iter().chain(&self.shield) {
            node.check_traffic().await;
        }

        let mut contents = Vec::new();
        for edge in self.edges.iter_mut().rev() {
            edge.process.signal(Signal::TERM);
            let ended = edge.process.wait().await;
            assert!(ended.status.success() && !ended.stderr.contains("panicked"), "{ended:?}");
            let files = std::fs::read_dir(edge.home.path().join("disk")).unwrap();
            contents.extend(files.map(|file| std::fs::read(file.unwrap().path()).unwrap()));
        }
        if let Some(peer) = self.edges.get(1) {
            std::fs::remove_dir_all(peer.home.path().join("disk")).unwrap();
        }
        for edge in &mut self.edges {
            edge.process = start_process("edge", &edge.home);
        }
        wait_for_edges(&mut self.edges).await;
        contents
    }

    /// Stops the nodes, and returns the outcomes that only they know.
    pub(super) async fn finish(mut self) -> Vec<&'static str> {
        let mut outcomes = Vec::new();
        let admin = self.edges[0].admin_url();
        if metric(&admin, "edge_disk_recalls_total").await > 0.0 {
            outcomes.push("edge that read from its disk");
        }
        if self.edges[0].process.stderr().contains("edge does not respond") {
            outcomes.push("edge that left its frozen shield");
        }
        if metric(&admin, r#"edge_peer_fetches_total{result="failed"}"#).await > 0.0 {
            outcomes.push("edge that left its dead peer");
        }
        outcomes.extend(self.has_moved.then_some("peer that got its cache back"));
        let nodes = self.edges.iter_mut().chain(&mut self.shield).chain([&mut self.front_door]);
        nodes.for_each(Node::check_running);
        outcomes
    }
}

fn format_sites<'s>(sites: impl Iterator<Item = &'s Site>, auth_url: &str) -> String {
    let sites: String = sites.map(Site::to_toml).collect();
    sites.replace(AUTH_URL, auth_url)
        + &format!("[[site]]\nname = 'neighbor'\nhosts = [{NEIGHBOR:?}]\norigin = 'neighbor'\n")
}

/// `[shield]` of the edge and its peer.
fn format_shield_table(tiers: Tiers) -> String {
    let nodes = if tiers.has_shield() { "nodes = ['shield']\n" } else { "" };
    let region_cache = if tiers.has_peer() { REGION_CACHE } else { "" };
    format!("[shield]\nsecret_file = 'secret'\n{nodes}{region_cache}")
}

/// Waits until they are ready, have read their disks, and use each other.
async fn wait_for_edges(edges: &mut [Node]) {
    let has_peer = edges.len() > 1;
    for edge in edges {
        edge.wait_until_ready().await;
        edge.wait_for_disk().await;
        if has_peer {
            wait_for_members(&edge.admin_url(), 2).await;
        }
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

    /// `tables` may start with keys of the top level.
    fn start_edge(name: &str, upstreams: &[(&str, SocketAddr)], tables: &str, sites: &str) -> Self {
        Self::start("edge", |listen, admin| {
            let mut config =
                format!("name = {name:?}\nlisten = '{listen}'\nadmin = '{admin}'{SETTINGS}");
            config.extend(
                upstreams.iter().map(|(name, address)| format!("peers.{name} = '{address}'\n")),
            );
            config += tables;
            for (name, _) in upstreams {
                let bucket = if *name == "bucket" { BUCKET } else { "" };
                config += &format!("[[origin]]\nname = {name:?}{ORIGIN_SETTINGS}{bucket}");
            }
            config + sites
        })
    }

    fn listeners(&self) -> Listeners {
        Listeners { clients: bound_address(&self.listen), admin: bound_address(&self.admin) }
    }

    fn check_running(&mut self) {
        let log = self.process.stderr();
        assert!(self.process.is_running() && !log.contains("panicked"), "{log}");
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
