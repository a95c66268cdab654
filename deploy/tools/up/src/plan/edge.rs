//! The configuration of an edge.

use std::num::NonZeroU8;

use meridian_config::edge::access_log::{AccessLog, Destination};
use meridian_config::edge::compression::Compressor;
use meridian_config::edge::disk::Disk;
use meridian_config::edge::functions::Functions;
use meridian_config::edge::geoip::GeoIp;
use meridian_config::edge::memory::Memory;
use meridian_config::edge::origin_tls::OriginTls;
use meridian_config::edge::password_checks::PasswordChecks;
use meridian_config::edge::purge::Purge;
use meridian_config::edge::seeding::Seeding;
use meridian_config::edge::shield::Shield;
use meridian_config::edge::{
    Accept, Cache, ControlPlane, Edge, Site as EdgeSite, Upstream, default_admin_connections,
};
use meridian_config::shared::traces::Traces;
use meridian_config::units::{ByteSize, HumanDuration, NodeName, Ratio};
use meridian_edge_function::sys::HAS_SANDBOX;
use meridian_support::cluster::node_name;
use meridian_support::reachable::reachable_addr;
use meridian_support::service_manager::find_handover_timeout;

use crate::addresses::{EdgeAddresses, Listeners, http_url, region_label};
use crate::dir::ClusterDir;
use crate::error::UpError;
use crate::options::{Options, SiteSource};
use crate::plan::{EDGE_DRAIN, Layout, Node, NodeKind, Planner, build_node, parse_table};

impl Layout {
    /// The site that the edges have in their files.
    pub(crate) fn plan_site(&self, options: &Options, dir: &ClusterDir) -> EdgeSite {
        let planner = Planner { options, dir, layout: self };
        planner.add_bucket_ttl(planner.plan_site())
    }

    /// Plans the running edges again, for a changed site file.
    pub(crate) fn plan_edges(
        &self,
        options: &Options,
        dir: &ClusterDir,
    ) -> Result<Vec<Node>, UpError> {
        let planner = Planner { options, dir, layout: self };
        self.addresses.edges.iter().map(|edge| planner.plan_edge(edge)).collect()
    }
}

impl Planner<'_> {
    pub(super) fn plan_edge(&self, edge: &EdgeAddresses) -> Result<Node, UpError> {
        let origin = node_name("origin-1");
        let replicas = self.replicas();
        let dialled = replicas.iter().chain([&origin]);
        let Listeners { listen, admin } = edge.listeners;
        let shields = self.layout.addresses.shields_of(self.options, edge);
        let shields: Vec<NodeName> = shields.map(|shield| shield.name.clone()).collect();
        let trusted_proxies = self.options.trusted_proxies.clone().into();
        let site = self.add_bucket_ttl(self.plan_site());
        let is_initial = self.options.site_file.is_none() && !self.options.is_preset_ignored;
        let config = Edge {
            name: edge.name.clone(),
            region: region_label(edge.place),
            watch: false,
            include: Vec::new(),
            metrics: None,
            traffic: None,
            memory: Memory::default(),
            city: Some(edge.place.city.to_owned()),
            location: Some(edge.place.location),
            listen,
            admin,
            public_url: Some(http_url(listen)),
            site_url: Some(http_url(reachable_addr(self.layout.site))),
            admin_url: Some(http_url(admin)),
            require_read_token: false,
            admin_connections: default_admin_connections(),
            cores: None,
            tls: self.layout.https.as_ref().zip(edge.https).map(|(https, addr)| https.tls(addr)),
            certificate: Vec::new(),
            acme: None,
            accept: Accept { drain_timeout: EDGE_DRAIN, trusted_proxies, ..Accept::default() },
            geoip: GeoIp::default(),
            cache: self.cache(),
            disk: self.disk(&edge.name),
            compression: Compressor::default(),
            purge: Purge::default(),
            password_checks: PasswordChecks::default(),
            seeding: Seeding::default(),
            functions: Functions { allow_unsandboxed: !HAS_SANDBOX, ..Functions::default() },
            control: Some(ControlPlane {
                token_file: self.dir.token_file(),
                state: Some(self.dir.data_dir(&edge.name)),
                encryption_key_file: Some(self.dir.encryption_key_file()),
                replicas: replicas.clone(),
                origin_networks: self.options.origin_networks.clone(),
                initial_site: is_initial.then(|| site.name.clone()),
                ..parse_table("replicas = []\ntoken_file = \"\"")
            }),
            peers: self.peers(&edge.name, dialled.chain(&shields)),
            origin: std::iter::once(Upstream {
                authority: Some(self.layout.addresses.origin()), // the origin's own address, as `peers` has that of the link
                tls: self.origin_tls(),
                ..self.upstream()
            })
            .chain(shields.iter().map(shield_upstream))
            .collect(),
            shield: Some(Shield {
                nodes: shields.clone(),
                region_cache: self.options.has_region_cache(),
                secret_file: self.dir.node_secret_file(), // the front door has it, too
                ..parse_table("secret_file = \"\"")
            }),
            identity: self.identity(&edge.name),
            site: vec![site],
            token: self.tokens(),
            log: self.log(),
            telemetry: Traces::default(),
            access_log: self.access_log(&edge.name),
        };
        let name = edge.name.clone();
        let drain = (find_handover_timeout(&config) + EDGE_DRAIN.get()).into();
        build_node(NodeKind::Edge, name, Some(edge.place), listen, admin, drain, &config)
    }

    /// Gives a bucket site a default TTL of one hour: S3 objects seldom have `Cache-Control`, and
    /// the heuristic TTL of a new one is almost zero.
    fn add_bucket_ttl(&self, mut site: EdgeSite) -> EdgeSite {
        if self.options.bucket.is_some() {
            site.default_ttl = Some(HumanDuration::secs(3_600));
            site.heuristic_fraction = Some(Ratio::new(0.0));
        }
        site
    }

    /// The settings of the origin in the configuration of every edge.
    fn upstream(&self) -> Upstream {
        let mut settings = self.options.origin_settings.clone();
        settings.insert("name".to_owned(), "origin-1".into());
        let site = &self.options.site;
        if !matches!(site, SiteSource::Server(_)) {
            set_default(&mut settings, "retry", "idempotency_keys", true.into());
        }
        // The lessons show a breaker that spares its origin.
        if matches!(site, SiteSource::Sample | SiteSource::Trace(_)) {
            set_default(&mut settings, "breaker", "refuse_after_errors", true.into());
            set_default(&mut settings, "breaker", "slow_share", 0.8.into());
        }
        // Parsing cannot fail: `read_origin_settings` has validated these settings.
        Upstream { s3: self.options.bucket.clone(), ..parse_table(&settings.to_string()) }
    }

    /// TLS to a web server with an `https://` URL.
    pub(super) fn origin_tls(&self) -> Option<OriginTls> {
        match &self.options.site {
            SiteSource::Server(server) => server.tls.clone(),
            SiteSource::Sample | SiteSource::Dir(_) | SiteSource::Trace(_) => None,
        }
    }

    fn cache(&self) -> Cache {
        self.options.capacity.map(Cache::with_capacity).unwrap_or_default()
    }

    /// The access log of an edge, with the same size limit as its own log.
    fn access_log(&self, edge: &NodeName) -> Option<AccessLog> {
        Some(AccessLog {
            to: Destination::File(self.dir.access_log_file(edge)),
            format: self.options.access_log.clone()?,
            queries: true, // many applications select the page with it; secrets are masked
            rotate_size: Some(ByteSize::mib(16)),
            rotate_keep: Some(NonZeroU8::MIN),
            ..AccessLog::default()
        })
    }

    /// The disk cache of an edge.
    fn disk(&self, edge: &NodeName) -> Option<Disk> {
        let capacity = self.options.disk?;
        Some(Disk { capacity, ..Disk::new(self.dir.disk_dir(edge)) })
    }
}

fn set_default(settings: &mut toml::Table, table: &str, key: &str, value: toml::Value) {
    if let Some(table) = settings.entry(table).or_insert(toml::Table::new().into()).as_table_mut() {
        table.entry(key).or_insert(value);
    }
}

/// The upstream settings for a shield. The connect timeout is shorter than for an origin, because
/// edges can fall back to the origin.
fn shield_upstream(name: &NodeName) -> Upstream {
    Upstream {
        name: name.clone(),
        connect_timeout: HumanDuration::secs(1),
        ..parse_table("name = \"shield\"")
    }
}
