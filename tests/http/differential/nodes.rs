//! The processes of one deployment, and what an operator does with them.

use std::net::SocketAddr;

use futures_util::future::join_all;
use http::Method;
use meridian_tests::client::{Client, metric};
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::ports::{bound_address, reserve_port};
use meridian_tests::process::{Process, Signal};
use meridian_tests::replica::{Replica, wait_for_members};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};
use socket2::Socket;
use tempfile::TempDir;

use crate::differential::origin::Origins;
use crate::differential::site::Site;
use crate::differential::topology::Topology;

/// Nodes connect from 127.0.0.1. They must not be trusted as proxies, or be taken for clients.
pub(super) const PROXY_ADDRESS: [u8; 4] = [127, 0, 0, 2];
pub(super) const CLIENT_ADDRESS: [u8; 4] = [127, 0, 0, 3];

const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

/// No limit or timer may fire on a slow machine.
const EDGE: &str = "
cores = 1
cache = { max_background = 4096, uncacheable_for = '1h' }
accept = { trusted_proxies = ['127.0.0.2'], drain_timeout = '100ms', idle_timeout = '1h' }
geoip = { header = 'x-country' }
password_checks = { attempts = 1000000 }
functions = { turn = '1s', cpu = '10s', start = '20s', share = 1.0, allow_unsandboxed = true }
peers.shared = 'api.origin'
";

const DISK: &str = "
disk = { folder = 'disk', capacity = '1GiB', keep_free = '0B', min_uses = 1, write_rate = '0B' }
";

const SHIELD: &str = "
[shield]
secret_file = 'secret'
probe_timeout = '5m'
catch_up = '10s'
";

const UPSTREAM: &str = "
breaker = { enabled = false }
health = { passive_failures = 0 }
retry = { pause = '1ms', budget_floor = 1000.0 }
between_bytes_timeout = '1m'
connect_timeout = '30s'
queue_timeout = '30s'
";

/// A site from the control plane can only use a file that the edge's own sites name.
const FUNCTION_SITE: &str = "
[[site]]
name = 'function'
hosts = ['function.test']
origin = 'shared'
function.file = 'FUNCTION'
";

const FRONT_DOOR: &str = "
cores = 1
secret_file = 'secret'
replicas = ['control']
poll = '1s'
probe_timeout = '5m'
trusted_proxies = ['127.0.0.2']
limits = { call_timeout = '5m', drain_timeout = '100ms' }
";

const FUNCTION: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/http/differential/function.js");

pub(super) struct Nodes {
    topology: Topology,
    front_door: Option<FrontDoor>,
    /// The shields come first.
    edges: Vec<Node>,
    replica: Option<Replica>,
    pub(super) origins: Origins,
    sites: Vec<Site>,
    updates: usize,
}

struct FrontDoor {
    node: Node,
    _control: ScriptedOrigin,
    _redirects: Socket,
}

struct Node {
    process: Process,
    /// Its file without the sites.
    settings: String,
    listen: Socket,
    admin: Socket,
    home: TempDir,
}

impl Nodes {
    pub(super) async fn start(topology: Topology, sites: Vec<Site>) -> Self {
        let replica = if topology.has_parents() { Some(Replica::start().await) } else { None };
        let origins = Origins::start().await;
        let mut nodes = Self {
            topology,
            front_door: None,
            edges: Vec::new(),
            replica,
            origins,
            sites,
            updates: 0,
        };
        let sites = nodes.format_sites();
        for index in 0..topology.shields + topology.edges {
            let node = Node::start("edge", &nodes.format_settings(index), &sites);
            nodes.edges.push(node);
            // Edges fetch error pages through the shields as soon as they start.
            if index + 1 == topology.shields {
                nodes.wait_for_edges().await;
            }
        }
        nodes.wait_for_edges().await;
        if topology.has_front_door {
            nodes.front_door = Some(FrontDoor::start(&nodes.edges[topology.shields]).await);
        }
        nodes
    }

    fn count_members(&self, index: usize) -> usize {
        if index < self.topology.shields { self.topology.shields } else { self.topology.edges }
    }

    fn format_settings(&self, index: usize) -> String {
        let is_shield = index < self.topology.shields;
        let (role, region) = if is_shield { ("shield", "iad") } else { ("edge", "fra") };
        let mut text = format!("name = '{role}-{index}'\nregion = '{region}'{EDGE}");
        text += if self.topology.has_disks { DISK } else { "" };
        let mut shields = Vec::new();
        for shield in (0..self.topology.shields).filter(|_| !is_shield) {
            text += &format!("peers.shield-{shield} = '{}'\n", self.edges[shield].address());
            shields.push(format!("shield-{shield}"));
        }
        if let Some(replica) = &self.replica {
            text += &format!("peers.control-1 = '{}'\n[control]\n", replica.address());
            text += &format!("{}origin_networks = ['127.0.0.1/32']\n", replica.format_table());
        }
        if self.topology.has_parents() || self.topology.has_front_door {
            let has_peer = self.count_members(index) > 1;
            text += &format!("{SHIELD}nodes = {shields:?}\nregion_cache = {has_peer}\n");
        }
        for name in shields.iter().map(String::as_str).chain(["shared"]) {
            text += &format!("[[origin]]\nname = '{name}'{UPSTREAM}");
        }
        text += if self.topology.puts_sites { FUNCTION_SITE } else { "" };
        self.fill_placeholders(&text)
    }

    fn format_sites(&self) -> String {
        let sites = Value::from_iter(self.sites.iter().map(Site::to_json));
        self.fill_placeholders(&toml::to_string(&json!({ "site": sites })).unwrap())
    }

    fn fill_placeholders(&self, text: &str) -> String {
        self.origins.insert_addresses(text).replace("FUNCTION", FUNCTION)
    }

    async fn wait_for_edges(&mut self) {
        for index in 0..self.edges.len() {
            self.edges[index].wait_until_ready().await;
            let admin = self.edges[index].admin_url();
            if self.count_members(index) > 1 {
                wait_for_members(&admin, 2).await;
            }
            if self.topology.has_disks {
                eventually("the edge has read its disk", WAIT_TIMEOUT, async || {
                    let status = Client::get(&format!("{admin}/v1/status")).await.json();
                    (status["disk"]["state"] == "on").then_some(())
                })
                .await;
            }
        }
    }

    /// Most clients use the nodes that are farthest from the origin.
    pub(super) async fn wait_for_fetches(&self) {
        for edge in &self.edges {
            eventually("no fetch is running", WAIT_TIMEOUT, async || {
                (metric(&edge.admin_url(), "edge_fetches").await == 0.0).then_some(())
            })
            .await;
        }
    }

    pub(super) fn select_entrance(&self, entrance: usize) -> SocketAddr {
        let front_door = self.front_door.iter().map(|front_door| &front_door.node);
        let outer = front_door.chain(&self.edges[self.topology.shields..]);
        let nodes: Vec<_> = outer.clone().chain(outer).chain(&self.edges).collect();
        nodes[entrance % nodes.len()].address()
    }

    pub(super) async fn purge(&self, order: &Value) {
        match &self.replica {
            Some(replica) => drop(replica.control().purge_everywhere(order).await),
            None => self.edges[0].post("/v1/purges", order.to_string()).await,
        }
    }

    /// Returns when all edges use `sites`.
    pub(super) async fn update_sites(&mut self, sites: Vec<Site>) {
        let old = std::mem::replace(&mut self.sites, sites);
        if old == self.sites {
            return;
        }
        if !self.topology.puts_sites {
            let sites = self.format_sites();
            join_all(self.edges.iter().map(|edge| edge.reload(&sites))).await;
            return;
        }
        let changed = self.sites.iter().zip(&old).filter(|(new, old)| new != old);
        join_all(changed.map(|(site, _)| self.put_site(site.to_json()))).await;
        // Edges apply site changes in order.
        self.updates += 1;
        let name = format!("marker-{}", self.updates);
        let hosts = [format!("{name}.test")];
        self.put_site(json!({ "name": name, "hosts": hosts, "origin": "shared" })).await;
        for edge in &self.edges {
            let url = format!("{}/v1/sites/{name}", edge.admin_url());
            eventually("the edge has the new sites", WAIT_TIMEOUT, async || {
                (Client::get(&url).await.status == 200).then_some(())
            })
            .await;
        }
    }

    async fn put_site(&self, site: Value) {
        let target = format!("/v1/config/site/{}", site["name"].as_str().unwrap());
        let body = self.fill_placeholders(&json!({ "value": site }).to_string());
        let control = self.replica.as_ref().unwrap().control();
        let reply = control.call(Method::PUT, &target, &JSON, body).await;
        assert!(reply.status.is_success(), "{target}: {}", reply.text());
    }

    /// Leaves the edges with only what is on their disks. Of two members, one stops first and loses
    /// its disk, so that its responses move twice.
    pub(super) async fn restart(&mut self) {
        self.check_running();
        self.front_door = None;
        for edge in self.edges.iter_mut().rev() {
            edge.process.signal(Signal::TERM);
            let ended = edge.process.wait().await;
            assert!(ended.status.success(), "{ended:?}");
        }
        if let Some(last) = self.edges.last().filter(|_| self.topology.edges > 1) {
            std::fs::remove_dir_all(last.home.path().join("disk")).unwrap();
        }
        for edge in &mut self.edges {
            edge.process = start_process("edge", &edge.home);
        }
        self.wait_for_edges().await;
    }

    pub(super) fn check_running(&mut self) {
        let front_door = self.front_door.iter_mut().map(|front_door| &mut front_door.node);
        for node in front_door.chain(&mut self.edges) {
            let log = node.process.stderr();
            assert!(node.process.is_running() && !log.contains("panicked"), "{log}");
        }
    }
}

impl FrontDoor {
    /// It gets a scripted control plane with one edge, so that load does not change its choice.
    async fn start(edge: &Node) -> Self {
        let edges = json!({ "edges": [{
            "id": "edge", "name": "edge", "region": "fra", "city": "Frankfurt",
            "location": [50.03, 8.57], "url": format!("http://{}", edge.address()),
            "admin": edge.admin_url(), "state": "healthy", "intent": "active", "heard_ms_ago": 0,
            "active_requests": 0, "requests_total": 0, "store_bytes": 0, "store_entries": 0,
        }] });
        let control = ScriptedOrigin::start().await;
        control.script("/v1/edges?etag=steering", ok(edges.to_string()));
        let redirects = reserve_port();
        let settings = format!(
            "name = 'front'\nlisten = '{}'\npeers.control = '{}'{FRONT_DOOR}",
            bound_address(&redirects),
            control.address()
        );
        let mut node = Node::start("front", &settings, "");
        node.wait_until_ready().await;
        Self { node, _control: control, _redirects: redirects }
    }
}

fn start_process(role: &str, home: &TempDir) -> Process {
    let file = home.path().join("node.toml");
    Process::start(home.path(), &[role, "--config", file.to_str().unwrap()])
}

impl Node {
    fn start(role: &str, settings: &str, sites: &str) -> Self {
        let home = tempfile::tempdir().unwrap();
        let listen = reserve_port();
        let admin = reserve_port();
        let key = if role == "front" { "site" } else { "listen" };
        let settings = format!(
            "{key} = '{}'\nadmin = '{}'\n{settings}",
            bound_address(&listen),
            bound_address(&admin)
        );
        std::fs::write(home.path().join("node.toml"), format!("{settings}{sites}")).unwrap();
        std::fs::write(home.path().join("secret"), "a-secret-of-the-nodes\n").unwrap();
        Self { process: start_process(role, &home), settings, listen, admin, home }
    }

    fn address(&self) -> SocketAddr {
        bound_address(&self.listen)
    }

    fn admin_url(&self) -> String {
        format!("http://{}", bound_address(&self.admin))
    }

    async fn post(&self, path: &str, body: String) {
        let url = format!("{}{path}", self.admin_url());
        let reply = Client::request(Method::POST, &url, &JSON, body.into()).await;
        assert_eq!(reply.status, 200, "{path}: {}", reply.text());
    }

    async fn reload(&self, sites: &str) {
        let config = format!("{}{sites}", self.settings);
        std::fs::write(self.home.path().join("node.toml"), config).unwrap();
        self.post("/v1/reload", String::new()).await;
    }

    async fn wait_until_ready(&mut self) {
        let url = format!("{}/readyz?edges=1", self.admin_url());
        eventually("the node is ready", WAIT_TIMEOUT, async || {
            assert!(self.process.is_running(), "the node has ended:\n{}", self.process.stderr());
            Client::try_get(&url).await.ok().filter(|reply| reply.status == 200)
        })
        .await;
    }
}
