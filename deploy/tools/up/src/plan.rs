//! Creates the nodes, their configuration files and `cluster.json` from the options.
//!
//! # Invariants
//! - The configuration of a node names other nodes, and only `[peers]` has their addresses. Unless
//!   links are direct, these are the addresses of links.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use meridian_config::control::ap::Ap;
use meridian_config::control::etcd::{Cp, Etcd};
use meridian_config::control::raft::Raft;
use meridian_config::control::seeds::Seeds;
use meridian_config::control::steering::Steering;
use meridian_config::control::{
    Control, Front, Health, Journal, Limits, Stream, default_resume_timeout,
};
use meridian_config::edge::Edge;
use meridian_config::edge::memory::Memory;
use meridian_config::edge::shield::default_probe_timeout;
use meridian_config::edge::site_file::SiteFile;
use meridian_config::identity::IdentityConfig;
use meridian_config::load::{check, parse_unchecked};
use meridian_config::network::ProxyProtocol;
use meridian_config::origin::{
    Content, Limits as OriginLimits, Log as OriginLog, Orders, Origin, Releases, Rule,
};
use meridian_config::places::Place;
use meridian_config::role::Role;
use meridian_config::shared::traces::Traces;
use meridian_config::shared::{Log, Peers, Scope, Token};
use meridian_config::tls::Tls;
use meridian_config::units::{HumanDuration, NodeName};
use meridian_control_tls::node_role::NodeRole;
use meridian_links::net::NetSpec;
use meridian_support::cluster::{
    Cluster, ConsoleEntry, ControlEntry, OriginEntry, VERSION, node_name,
};
use meridian_support::reachable::reachable_addr;
use serde::de::DeserializeOwned;

use crate::addresses::{
    Addresses, ControlAddress, EdgeAddresses, Listeners, OriginAddress, http_url, region_label,
};
use crate::args::ConsoleListen;
use crate::dir::ClusterDir;
use crate::error::UpError;
use crate::links::LinkPlan;
use crate::options::{Options, SiteSource};
use crate::ports::Ports;

/// Drain timeout of an edge: enough for a page, not for a long download.
const EDGE_DRAIN: HumanDuration = HumanDuration::secs(5);

/// Drain timeout of the other nodes, which serve short requests.
const OTHER_DRAIN: HumanDuration = HumanDuration::secs(2);

/// Name of the token with all scopes, in logs.
const TOKEN_NAME: &str = "up";

/// The nodes of a local CDN.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The nodes, in the order of their ports.
    pub(crate) nodes: Vec<Node>,
    /// The console, which is not a CDN node.
    pub(crate) console: Option<Node>,
    /// The content of `cluster.json`, still without PIDs.
    pub(crate) cluster: Cluster,
    /// The links between the nodes; `None` if they are direct.
    pub(crate) links: Option<NetSpec>,
    /// The addresses and links, kept to plan nodes that are added later.
    pub(crate) layout: Layout,
}

/// One node, which is one process.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) name: NodeName,
    pub(crate) kind: NodeKind,
    /// Its region; a front door has none.
    pub(crate) place: Option<&'static Place>,
    /// Its listener.
    pub(crate) listen: SocketAddr,
    /// Its health endpoint: the admin listener, or the only listener of a control replica.
    pub(crate) health: SocketAddr,
    /// Its configuration, as TOML; empty for the console.
    pub(crate) config: String,
    pub(crate) drain_timeout: Duration,
}

/// The role of a node. Variants are in drain order: nodes that send requests stop before those that
/// receive them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NodeKind {
    Console,
    Front,
    Edge,
    Control,
    Origin,
}

impl NodeKind {
    /// All roles, in the order of the drain.
    pub(crate) const ALL: [Self; 5] =
        [Self::Console, Self::Front, Self::Edge, Self::Control, Self::Origin];

    /// The role in its certificate; the console has none.
    pub(crate) const fn role(self) -> Option<NodeRole> {
        match self {
            Self::Console => None,
            Self::Front => Some(NodeRole::Front),
            Self::Edge => Some(NodeRole::Edge),
            Self::Control => Some(NodeRole::Control),
            Self::Origin => Some(NodeRole::Origin),
        }
    }

    /// The name of the subcommand.
    pub(crate) const fn subcommand(self) -> &'static str {
        match self {
            Self::Console => "console",
            Self::Front => Front::NAME,
            Self::Edge => Edge::NAME,
            Self::Control => Control::NAME,
            Self::Origin => Origin::NAME,
        }
    }
}

impl Plan {
    /// Plans the cluster: reserves ports, and creates and checks every node's configuration.
    /// `ca_dir` is the directory of the CA for `localhost`; without it there is no HTTPS.
    pub(crate) fn new(
        options: &Options,
        dir: &ClusterDir,
        ports: &mut Ports,
        front: SocketAddr,
        ca_dir: Option<PathBuf>,
    ) -> Result<Self, UpError> {
        if let SiteSource::Server(server) = &options.site {
            ports.exclude(server.port()); // the web server may be started later
        }
        let site_file = options.site_file.as_ref().map(|file| file.loaded.clone());
        site_file
            .iter()
            .flat_map(|file| file.site.list_urls())
            .for_each(|url| ports.exclude(url.port()));
        let mut addresses = Addresses::allocate(options, ports, front)?;
        let mut link_plan = addresses.build_links(options)?;
        let links = link_plan.build_spec(ports, node_tokens(dir))?;
        let site_ip = options.listen.unwrap_or(Ipv4Addr::LOCALHOST.into());
        let in_sequence = ports.reserve_next_at(site_ip, "--listen")?;
        let console = match options.console {
            ConsoleListen::Off => None,
            ConsoleListen::Ip(ip) => Some(ports.reserve_next_at(ip, "--console")?),
            ConsoleListen::Socket(address) => Some(ports.reserve_exact(address, "--console")?),
        };
        let https = match ca_dir {
            None => None,
            Some(ca_dir) => {
                let listen = ports.reserve_https()?;
                for edge in &mut addresses.edges {
                    edge.https = Some(ports.reserve_https()?);
                }
                Some(Https { listen, ca_dir, http3: ports.udp_error().is_none() })
            }
        };
        // Reserved last, so that it takes no port from the console or from HTTPS.
        let fixed = options.fixed_port().and_then(|port| ports.try_reserve(site_ip, port));
        let site = fixed.filter(|_| options.has_fixed_port).unwrap_or(in_sequence);
        let site_alias = fixed.into_iter().chain([in_sequence]).find(|other| *other != site);
        let layout = Layout { addresses, site, site_alias, https, link_plan, site_file };
        let planner = Planner { options, dir, layout: &layout };
        let mut nodes = vec![planner.plan_front()?];
        for control in &planner.layout.addresses.controls {
            nodes.push(planner.plan_control(control)?);
        }
        nodes.extend(planner.plan_origin()?);
        for edge in &planner.layout.addresses.edges {
            nodes.push(planner.plan_edge(edge)?);
        }
        let mut cluster = planner.describe_cluster();
        cluster.net = links.as_ref().and_then(|links| links.api.local_addr().ok()).map(http_url);
        cluster.console = console
            .map(|console| ConsoleEntry { url: http_url(reachable_addr(console)), pid: None });
        Ok(Self { nodes, console: console.map(plan_console), cluster, links, layout })
    }
}

/// The addresses and links of all nodes.
#[derive(Debug)]
pub(crate) struct Layout {
    addresses: Addresses,
    /// The address at which the front door proxies the site.
    pub(crate) site: SocketAddr,
    /// Its second address. One of the two has the fixed port, and one the port after those of the
    /// nodes.
    site_alias: Option<SocketAddr>,
    https: Option<Https>,
    link_plan: LinkPlan,
    /// The last good version of the site file.
    pub(crate) site_file: Option<SiteFile>,
}

/// The HTTPS settings that the front door and the edges share.
#[derive(Debug)]
struct Https {
    /// The front door's HTTPS listen address for the site.
    listen: SocketAddr,
    /// The directory of the local CA.
    ca_dir: PathBuf,
    /// Whether this machine allows UDP sockets, for HTTP/3.
    http3: bool,
}

impl Https {
    /// `[tls]` of a node that listens at this address.
    fn tls(&self, listen: SocketAddr) -> Tls {
        let ca_dir = Some(self.ca_dir.clone());
        let http3 = self.http3;
        Tls { local_authority: ca_dir, http3, ..parse_table(&format!("listen = \"{listen}\"")) }
    }
}

struct Planner<'a> {
    options: &'a Options,
    dir: &'a ClusterDir,
    layout: &'a Layout,
}

impl Planner<'_> {
    fn plan_front(&self) -> Result<Node, UpError> {
        let name = node_name("front");
        let Listeners { listen, admin } = self.layout.addresses.front;
        let config = Front {
            name: name.clone(),
            watch: false,
            listen,
            site: Some(self.layout.site),
            site_alias: self.layout.site_alias,
            cores: choose_front_cores(),
            site_timeout: HumanDuration::secs(300),
            probe_timeout: default_probe_timeout(),
            resume_timeout: default_resume_timeout(),
            memory: Memory::default(),
            secret_file: Some(self.dir.node_secret_file()),
            trusted_proxies: self.options.trusted_proxies.clone().into(),
            proxy_protocol: ProxyProtocol::Optional,
            admin,
            holder: None,
            require_read_token: false,
            token_file: None,
            peers: self.peers(&name, &self.replicas()),
            replicas: self.replicas(),
            trust_from: true, // harmless: it only selects an edge
            prefix: Vec::new(),
            default_from: Some(region_label(self.home_region())),
            poll: HumanDuration::millis(100), // a restarted edge quickly gets clients again
            steering: Steering::default(),
            tls: self.layout.https.as_ref().map(|https| https.tls(https.listen)),
            certificate: Vec::new(),
            encryption_key_file: None,
            state: Some(self.dir.data_dir(&name)),
            dns: None,
            identity: self.identity(&name),
            limits: Limits { drain_timeout: OTHER_DRAIN, ..Limits::default() },
            token: self.tokens(),
            log: self.log(),
            telemetry: Traces::default(),
        };
        build_node(NodeKind::Front, name, None, listen, admin, OTHER_DRAIN, &config)
    }

    fn plan_control(&self, control: &ControlAddress) -> Result<Node, UpError> {
        let ControlAddress { name, place, listen, raft } = control;
        let name = name.clone();
        let home = *place;
        let listen = *listen;
        let replicas = self.replicas();
        let edges = self.layout.addresses.edges.iter().map(|edge| &edge.name);
        let dialled = edges.chain(replicas.iter().filter(|other| **other != name));
        let config = Control {
            name: name.clone(),
            region: region_label(home),
            watch: false,
            listen,
            require_read_token: false,
            data: self.dir.data_dir(&name),
            peers: self.peers(&name, dialled),
            replicas: replicas.clone(),
            steering: Steering::default(),
            consistency: self.options.consistency,
            ap: Ap::default(),
            cp: Cp::default(),
            raft: Raft {
                secret: Some(self.dir.replica_secret_file()),
                listen: *raft,
                peers: self.layout.link_plan.raft_peers(&name),
                allow_local_reads: true, // opt-in per request; the console uses them to show each replica's state
                ..Raft::default().for_round_trip(self.layout.link_plan.max_rtt(&replicas))
            },
            etcd: Etcd::default(),
            health: Health::default(),
            journal: Journal::default(),
            stream: Stream::default(),
            seeds: Seeds::default(),
            encryption_key_file: Some(self.dir.encryption_key_file()),
            acme: None,
            join: None,
            prefix: Vec::new(),
            identity: self.identity(&name),
            limits: Limits { drain_timeout: OTHER_DRAIN, ..Limits::default() },
            token: self.tokens(),
            log: self.log(),
            telemetry: Traces::default(),
        };
        let config = match &self.options.control_settings {
            Some(settings) => settings.apply_to(&config)?,
            None => config,
        };
        build_node(NodeKind::Control, name, Some(home), listen, listen, OTHER_DRAIN, &config)
    }

    fn plan_origin(&self) -> Result<Option<Node>, UpError> {
        let OriginAddress::Managed(listeners) = &self.layout.addresses.origin else {
            return Ok(None);
        };
        let listen = listeners.listen;
        let admin = listeners.admin;
        let name = node_name("origin-1");
        let home = self.home_region();
        let mut content = Content::default();
        match &self.options.site {
            SiteSource::Sample => content.sample = true,
            SiteSource::Dir(path) => content.folder = Some(path.clone()),
            SiteSource::Trace(path) => content.trace = Some(path.clone()),
            SiteSource::Server(_) => return Ok(None),
        }
        let config = Origin {
            name: name.clone(),
            region: region_label(home),
            watch: false,
            listen,
            admin,
            admin_hosts: Vec::new(),
            orders: Orders {
                file: content.sample.then(|| self.dir.data_dir(&name).join("orders.redb")),
                ..Orders::default()
            },
            content,
            rule: self.origin_rules(),
            releases: Releases { folder: Some(self.dir.releases_dir()), ..Releases::default() },
            identity: None, // no mTLS: browsers and other programs connect to it, too
            limits: OriginLimits { drain_timeout: OTHER_DRAIN, ..OriginLimits::default() },
            token: self.tokens(),
            log: OriginLog { level: self.options.level, access: false },
            telemetry: Traces::default(),
        };
        let node =
            build_node(NodeKind::Origin, name, Some(home), listen, admin, OTHER_DRAIN, &config)?;
        Ok(Some(node))
    }

    /// Origin rules for load tests: uncacheable paths and TTLs.
    fn origin_rules(&self) -> Vec<Rule> {
        if !matches!(self.options.site, SiteSource::Trace(_)) {
            return Vec::new();
        }
        let rule = |path: &str, cache_control: String| Rule {
            path: path.parse().expect("the pattern starts with a slash"),
            cache_control: Some(cache_control),
            surrogate_key: None,
        };
        let fresh =
            |ttl: HumanDuration| rule("*", format!("public, max-age={}", ttl.get().as_secs()));
        let private = rule("/private/*", "private, no-store".to_owned());
        [private].into_iter().chain(self.options.ttl.map(fresh)).collect()
    }

    fn describe_cluster(&self) -> Cluster {
        let home = region_label(self.home_region());
        let control = |control: &ControlAddress| ControlEntry {
            name: control.name.clone(),
            region: region_label(control.place),
            url: http_url(control.listen),
            pid: None,
        };
        Cluster {
            version: VERSION,
            consistency: self.options.consistency.to_string(),
            front: http_url(self.layout.addresses.front.listen),
            front_admin: Some(http_url(self.layout.addresses.front.admin)),
            fronts: Vec::new(),
            site: Some(http_url(reachable_addr(self.layout.site))),
            https: self.layout.https.as_ref().map(|https| {
                format!("https://localhost:{}", https.listen.port()) // the name in its certificate
            }),
            content: Some(self.describe_content()),
            console: None,
            net: None,
            token_file: self.dir.token_file(),
            authority: None,
            origins: vec![OriginEntry {
                name: node_name("origin-1"),
                region: home,
                url: self.layout.addresses.origin_url(),
                admin: match &self.layout.addresses.origin {
                    OriginAddress::Managed(listeners) => Some(http_url(listeners.admin)),
                    OriginAddress::External(_) => None,
                },
                pid: None,
            }],
            controls: self.layout.addresses.controls.iter().map(control).collect(),
            edges: self.layout.addresses.edges.iter().map(EdgeAddresses::entry).collect(),
        }
    }

    /// The `[peers]` table for the nodes that this node connects to.
    fn peers<'n>(&self, node: &NodeName, dialled: impl IntoIterator<Item = &'n NodeName>) -> Peers {
        let entry =
            |name: &NodeName| Some((name.clone(), self.layout.link_plan.address(node, name)?));
        dialled.into_iter().filter_map(entry).collect()
    }

    /// The names of the control replicas.
    fn replicas(&self) -> Vec<NodeName> {
        self.layout.addresses.controls.iter().map(|control| control.name.clone()).collect()
    }

    /// The region of the origin.
    fn home_region(&self) -> &'static Place {
        self.options.regions.first().copied().expect("there is at least one region")
    }

    fn tokens(&self) -> Vec<Token> {
        node_tokens(self.dir)
    }

    /// The mTLS identity of `node`. Not strict, as programs that register edges or follow purges
    /// have no certificate.
    fn identity(&self, node: &NodeName) -> Option<IdentityConfig> {
        Some(self.dir.cert_dir().identity(node.as_str(), false))
    }

    fn log(&self) -> Log {
        Log { level: self.options.level }
    }
}

/// The console, as a process that `up` runs like a node.
fn plan_console(listen: SocketAddr) -> Node {
    let health = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    Node {
        name: node_name("console"),
        kind: NodeKind::Console,
        place: None,
        listen,
        health: SocketAddr::new(health, listen.port()),
        config: String::new(),
        drain_timeout: EDGE_DRAIN.get() * 2, // it may have to stop the cluster of an experiment
    }
}

/// The tokens that nodes accept.
fn node_tokens(dir: &ClusterDir) -> Vec<Token> {
    let scopes =
        vec![Scope::Read, Scope::Purge, Scope::Publish, Scope::Config, Scope::Operate, Scope::Edge];
    vec![Token { name: TOKEN_NAME.to_owned(), scopes, sites: None, file: dir.token_file() }]
}

/// A configuration table from `text`, with defaults for the other keys.
fn parse_table<T: DeserializeOwned>(text: &str) -> T {
    parse_unchecked(text, "defaults").expect("the text sets all required keys")
}

/// Checks `config` like the node itself does, and converts it to TOML.
fn build_node<R: Role>(
    kind: NodeKind,
    name: NodeName,
    place: Option<&'static Place>,
    listen: SocketAddr,
    health: SocketAddr,
    drain: HumanDuration,
    config: &R,
) -> Result<Node, UpError> {
    check(config, name.as_str())?;
    let config = toml::to_string(config)
        .map_err(|source| UpError::Serialize { node: name.clone(), source })?;
    Ok(Node { name, kind, place, listen, health, config, drain_timeout: drain.get() })
}

pub(crate) mod added_edges;
mod edge;
mod site;
#[cfg(test)]
mod tests;

/// The front door's thread count: 2, or 1 with fewer than four cores. There, a second thread would
/// compete with the edges and the clients, and slow down the `site` listener.
fn choose_front_cores() -> NonZeroU16 {
    let is_small = thread::available_parallelism().is_ok_and(|cores| cores.get() < 4);
    NonZeroU16::MIN.saturating_add((!is_small).into())
}
