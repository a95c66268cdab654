//! The command line and its help. Each command's module implements it.

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod certificate;
pub(crate) mod config;
pub(crate) mod console;
pub(crate) mod demo;
pub(crate) mod function;
pub(crate) mod groups;
pub(crate) mod help;
pub(crate) mod host;
pub(crate) mod identity;
pub(crate) mod install;
pub(crate) mod join;
pub(crate) mod load;
pub(crate) mod manual;
pub(crate) mod net;
pub(crate) mod node;
pub(crate) mod outage;
pub(crate) mod publish;
pub(crate) mod purge;
pub(crate) mod reload;
pub(crate) mod seed;
pub(crate) mod site;
pub(crate) mod target;
#[cfg(test)]
mod tests;
pub(crate) mod traffic;
pub(crate) mod trust;
pub(crate) mod tune;
pub(crate) mod upgrade;
pub(crate) mod visit;

use std::net::IpAddr;
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Parser, Subcommand, ValueEnum};
use meridian_config::control::consistency::Consistency;
use meridian_config::edge::origin_networks::OriginNetwork;
use meridian_config::network::Network;
use meridian_config::places::parse_region;
use meridian_config::preset::Preset;
use meridian_config::shared::Level;
use meridian_config::units::{ByteSize, HumanDuration, Region};

use crate::cli::access::{PasswordArgs, SignArgs};
use crate::cli::backup::{BackupArgs, RestoreArgs};
use crate::cli::certificate::CertificateArgs;
use crate::cli::config::ConfigArgs;
use crate::cli::console::{ConsoleArgs, ConsoleListen};
use crate::cli::demo::DemoArgs;
use crate::cli::function::FunctionArgs;
use crate::cli::host::HostArgs;
use crate::cli::identity::IdentityArgs;
use crate::cli::install::{CompletionsArgs, ManArgs};
use crate::cli::join::{InitArgs, InviteArgs, JoinArgs, NodesArgs};
use crate::cli::load::LoadArgs;
use crate::cli::manual::HelpArgs;
use crate::cli::net::NetArgs;
use crate::cli::node::{EdgeArgs, HoldArgs, NodeArgs};
use crate::cli::outage::OutageArgs;
use crate::cli::publish::{PublishArgs, RollbackArgs};
use crate::cli::purge::PurgeArgs;
use crate::cli::reload::ReloadArgs;
use crate::cli::seed::SeedArgs;
use crate::cli::site::SiteArgs;
use crate::cli::target::{DEFAULT_DIR, SingleEdgeArgs, TargetArgs};
use crate::cli::traffic::TrafficArgs;
use crate::cli::trust::{TrustArgs, UntrustArgs};
use crate::cli::tune::TuneArgs;
use crate::cli::upgrade::UpgradeArgs;

/// The version, with the commit and its date if the build knows them.
pub(crate) const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), env!("MERIDIAN_BUILT_FROM"));

/// A complete CDN in one binary: caching edges, an origin server and a control plane
#[derive(Debug, Parser)]
#[command(name = "meridian", version = VERSION, propagate_version = true, max_term_width = 100)]
#[command(disable_help_subcommand = true)] // replaced by `Command::Help`, which also has the manual
#[command(after_help = "\
Examples:
  meridian up                         run a local CDN with a sample site
  meridian up ./public                serve a directory
  meridian up http://127.0.0.1:8000   cache any web server
  meridian help purge                 show the options of a command
  meridian help rate limit            search the manual

Exit status: 0 success, 1 failure, 2 usage error, 78 invalid configuration.")]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a complete CDN on this machine
    Up(Box<UpArgs>),
    /// Write a site file for your application, from one visit in a browser
    Tune(TuneArgs),
    /// Run an edge: the caching proxy
    Edge(Box<EdgeArgs>),
    /// Run an origin server for static files and releases
    Origin(NodeArgs),
    /// Run a control plane replica
    Control(NodeArgs),
    /// Run a front door, which sends clients to the nearest edge
    Front(NodeArgs),
    /// Keep the ports of front doors open while they restart
    Hold(HoldArgs),
    /// Show node health, hit ratios and cache sizes
    Status(StatusArgs),
    /// Open the site of the local CDN in a browser, or rehearse an outage
    Open(OpenArgs),
    /// Run the web console for a cluster
    Console(ConsoleArgs),
    /// Install the local CA, so that browsers accept the local CDN's HTTPS
    Trust(TrustArgs),
    /// Remove the local CA from the trust stores
    Untrust(UntrustArgs),
    /// Show the logs of the local CDN
    Logs(LogsArgs),
    /// Stop the local CDN gracefully
    Stop(DirArgs),
    /// Show whether a URL is cached, and why
    Explain(ExplainArgs),
    /// Show why requests miss, the top URLs and clients, or live requests
    Traffic(Box<TrafficArgs>),
    /// Show which requests would be answered if the origin failed now
    Outage(Box<OutageArgs>),
    /// Create a signed URL or a signed cookie
    Sign(Box<SignArgs>),
    /// Hash a password for basic auth
    Password(PasswordArgs),
    /// Drain or undrain a region, or add one to the local CDN or remove it
    Region(RegionArgs),
    /// Create a cluster that other hosts can join
    Init(Box<InitArgs>),
    /// Print the command with which a new node joins the cluster
    Invite(InviteArgs),
    /// Join a cluster with an invitation
    Join(Box<JoinArgs>),
    /// Invite and set up hosts that run deploy/host.yaml
    Host(HostArgs),
    /// List, drain and remove single nodes
    Node(NodesArgs),
    /// Validate configuration files
    Check(CheckArgs),
    /// Reload the configuration file of a running node
    Reload(ReloadArgs),
    /// Switch a running node to a new binary without downtime
    Upgrade(UpgradeArgs),
    /// Run a load test, or predict hit ratios from an access log
    Load(Box<LoadArgs>),
    /// Publish a static site as an atomic release
    Publish(Box<PublishArgs>),
    /// Roll back to an earlier release, or list releases
    Rollback(Box<RollbackArgs>),
    /// Purge cached responses by URL, prefix, tag or host
    Purge(Box<PurgeArgs>),
    /// Warm the cache before the first request
    Seed(Box<SeedArgs>),
    /// Add, list, change and remove sites
    Site(SiteArgs),
    /// Read and change sites at run time, or print an example file
    Config(ConfigArgs),
    /// Test, deploy and roll back JavaScript edge functions
    Function(FunctionArgs),
    /// List and renew the ACME certificates of sites
    Certificate(CertificateArgs),
    /// Back up the control plane to a file
    Backup(BackupArgs),
    /// Restore the control plane from a backup
    Restore(RestoreArgs),
    /// Issue and renew the certificates for mTLS between nodes
    Identity(IdentityArgs),
    /// Simulate network faults in the local CDN
    Net(NetArgs),
    /// Print the OpenAPI document of a node's API
    Api(ApiArgs),
    /// Run a narrated failure scenario
    Demo(DemoArgs),
    /// Print a shell completion script
    Completions(CompletionsArgs),
    /// Write a man page for each command
    #[command(hide = true)]
    Man(ManArgs),
    /// Read or search the manual, or look up a command or configuration key
    Help(HelpArgs),
    /// Print the version
    #[command(after_help = "Examples:\n  meridian version")]
    Version,
}

/// `meridian up`.
#[derive(Debug, Args)]
#[command(after_help = "\
The site is at http://127.0.0.1:8079, one port below --port, with any regions and replicas.
The nodes get ports from --port upwards, in this order: the front door, its admin listener, the
control replicas, origin-1, its admin listener, each edge and its admin listener, the replication
ports, the API for `meridian net`, a second port for the site, the console. Only the front door
requires its port; the others take a free port if their own is in use. HTTPS uses 8443 for the site
and the next ports for the edges, or free ones. With --port 0, all ports are free ones.

Files in --dir:
  cluster.json      the addresses; exists only while the cluster is ready
  prometheus.json   scrape targets for Prometheus
  token             an API token with all scopes
  console-key       the key of the web console
  nodes/NAME.toml   the configuration of each node
  log/NAME.log      the log of each node
  log/access/       the access log of each edge
  data/             the disk caches and the data of the control plane

Examples:
  meridian up                                    serve a built-in sample site
  meridian up ./public --regions fra,sin --edges 2
  meridian up http://127.0.0.1:8000 --profile rfc
  meridian up https://shop.example
  meridian up site.toml                          apply the file on save
  meridian up ./public --function hello.js       reload the function on save
  meridian up --trace trace.csv --capacity 2GiB  for `meridian load --trace trace.csv`
  meridian up --port 0 --dir other               a second cluster

Ctrl-C stops all nodes gracefully; a second Ctrl-C stops them immediately.")]
pub(crate) struct UpArgs {
    /// A site file, a directory to serve, or the URL of an origin server: http://, https://, h2c:// or
    /// s3://BUCKET/PREFIX [default: a sample site]
    pub(crate) site: Option<String>,
    /// The server of an s3:// bucket; the key is read from the AWS environment variables
    /// [default: Amazon S3]
    #[arg(long, value_name = "URL")]
    pub(crate) endpoint: Option<String>,
    /// Regions to run edges in, as three-letter codes
    #[arg(long, value_name = "CODES", value_delimiter = ',', default_value = "iad,fra,nrt")]
    pub(crate) regions: Vec<String>,
    /// Number of edges per region
    #[arg(long, value_name = "N", default_value = "1")]
    pub(crate) edges: NonZeroU16,
    /// Maximum number of edges, including those added later; each is a process
    #[arg(long, value_name = "N", default_value = "100")]
    pub(crate) max_edges: NonZeroU16,
    /// Number of control plane replicas
    #[arg(long, value_name = "N", default_value = "3")]
    pub(crate) replicas: NonZeroU16,
    /// What a replica does during a network partition: reject requests (cp), or accept them and
    /// merge later (ap). Can be set per class of data: purges=ap,config=cp,health=cp
    #[arg(long, value_name = "cp|ap|CLASS=cp|ap,...", default_value = "cp")]
    pub(crate) consistency: Consistency,
    /// Port of the front door. The site uses the port below it, and the other nodes the next ports.
    /// 0 selects free ports
    #[arg(long, default_value = "8080")]
    pub(crate) port: u16,
    /// Expose the site to the network on this IP address; 0.0.0.0 or :: for all
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) listen: Option<IpAddr>,
    /// Listen address of the web console, or off. From other machines it requires the key in the
    /// printed link [default: 127.0.0.1]
    #[arg(long, value_name = "ADDRESS|off")]
    pub(crate) console: Option<ConsoleListen>,
    /// Directory for data, logs and cluster.json
    #[arg(long, env = "MERIDIAN_DIR", default_value = DEFAULT_DIR)]
    pub(crate) dir: PathBuf,
    /// Delete the data of earlier runs first
    #[arg(long)]
    pub(crate) fresh: bool,
    /// Caching defaults
    #[arg(long, value_enum, default_value = "cdn")]
    pub(crate) profile: ProfileArg,
    /// Serve synthetic objects with the paths and sizes in this trace or access log
    #[arg(long, value_name = "FILE", conflicts_with = "site")]
    pub(crate) trace: Option<PathBuf>,
    /// TTL of the objects of --trace [default: 1d]
    #[arg(long, value_name = "TIME", requires = "trace")]
    pub(crate) ttl: Option<HumanDuration>,
    /// Use the edges of this region as an origin shield for the others
    #[arg(long, value_name = "REGION")]
    pub(crate) shield: Option<String>,
    /// Let the edges of a region act as one cache [default: as in the last run, or yes]
    #[arg(long, value_enum, value_name = "yes|no")]
    pub(crate) region_cache: Option<YesNo>,
    /// Simulate latency between regions
    #[arg(long, value_enum, default_value = "none")]
    pub(crate) rtt: RttArg,
    /// Connect the nodes without link proxies: faster, but `meridian net` does not work
    #[arg(long)]
    pub(crate) direct: bool,
    /// A JavaScript module that handles every request; reloaded on save
    #[arg(long, value_name = "FILE")]
    pub(crate) function: Option<PathBuf>,
    /// Memory cache size of each edge [default: 256MiB]
    #[arg(long, value_name = "SIZE")]
    pub(crate) capacity: Option<ByteSize>,
    /// Disk cache size of each edge: at least 1GiB, or off [default: 1GiB; off with --trace or
    /// --capacity]
    #[arg(long, value_name = "SIZE|off")]
    pub(crate) disk: Option<DiskArg>,
    /// A TOML file with `[[origin]]` keys, such as timeouts and retries, for all edges
    #[arg(long, value_name = "FILE")]
    pub(crate) origin_settings: Option<PathBuf>,
    /// A TOML file with tables such as `[raft]`, `[health]` and `[limits]`, for all control replicas
    #[arg(long, value_name = "FILE")]
    pub(crate) control_settings: Option<PathBuf>,
    /// PEM file with the CA of an https:// origin, or its self-signed certificate [default: the
    /// system's CAs]
    #[arg(long, value_name = "FILE", requires = "site")]
    pub(crate) origin_ca: Option<PathBuf>,
    /// Forward the client's Host header to the origin [default: yes if the origin is an IP address
    /// or localhost, otherwise no]
    #[arg(long, value_enum, value_name = "yes|no")]
    pub(crate) preserve_host: Option<YesNo>,
    /// Cache rules for an application: wordpress, drupal, django, nextjs or spa
    #[arg(long, value_name = "NAME")]
    pub(crate) preset: Option<Preset>,
    /// Trust the X-Forwarded-* headers from a proxy at this address or network; repeatable
    #[arg(long, value_name = "NETWORK")]
    pub(crate) trust_proxy: Vec<Network>,
    /// Where the origins of `meridian site add` may be: networks, public, or unix:DIRECTORY
    #[arg(
        long,
        value_name = "LIST",
        value_delimiter = ',',
        default_value = "127.0.0.0/8,::1,public"
    )]
    pub(crate) origin_networks: Vec<OriginNetwork>,
    /// Log level of the nodes
    #[arg(long, value_enum, value_name = "LEVEL", default_value = "info")]
    pub(crate) log: LevelArg,
    /// Format of the access logs, which `meridian logs --access` shows: combined, json, a template,
    /// or off [default: a short line with the cache outcome; off with --trace or --capacity]
    #[arg(long, value_name = "FORMAT|off")]
    pub(crate) access_log: Option<String>,
    /// Return when the cluster is ready, and leave it running until `meridian stop`
    #[arg(long, conflicts_with = "supervised")]
    pub(crate) detach: bool,
    /// This is the process that --detach has started
    #[arg(long, hide = true)]
    pub(crate) detached: bool,
    /// When ready, print cluster.json instead of the summary
    #[arg(long)]
    pub(crate) json: bool,
    /// Exit when standard input closes, that is, when the parent process exits
    #[arg(long, hide = true)]
    pub(crate) supervised: bool,
}

/// An answer to an option that has another default in some cases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum YesNo {
    Yes,
    No,
}

/// The value of `--disk`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskArg {
    Off,
    Size(ByteSize),
}

impl FromStr for DiskArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.trim().eq_ignore_ascii_case("off") {
            return Ok(Self::Off);
        }
        text.parse().map(Self::Size).map_err(|rule| format!("{text:?} {rule}, or off"))
    }
}

/// `--profile`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ProfileArg {
    /// The defaults of a typical CDN
    Cdn,
    /// Strict RFC 9111 for responses
    Rfc,
}

/// `--rtt`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RttArg {
    /// Real round-trip times from a built-in table, half in each direction
    Real,
    /// No added latency
    None,
}

/// `--log`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LevelArg {
    /// Failures that need an operator
    Error,
    /// Also failures that were handled
    Warn,
    /// Also configuration changes and important events
    Info,
    /// Also the details behind each decision
    Debug,
}

impl LevelArg {
    /// The value in the configuration.
    pub(crate) fn level(self) -> Level {
        match self {
            Self::Error => Level::Error,
            Self::Warn => Level::Warn,
            Self::Info => Level::Info,
            Self::Debug => Level::Debug,
        }
    }
}

/// `meridian status`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  meridian status
  meridian status --check      exit with 1 if any node has a problem
  meridian status edge.toml    an edge without a control plane
  meridian status --all        include healthy replicas, circuit breakers and regions
  meridian status --watch      live traffic, until Ctrl-C")]
pub(crate) struct StatusArgs {
    /// The same as --edge
    #[arg(value_name = "ADDRESS|FILE", conflicts_with_all = ["edge", "control"])]
    pub(crate) node: Option<String>,
    #[command(flatten)]
    pub(crate) single: SingleEdgeArgs,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// Also check the front door with this admin URL; may be repeated
    #[arg(long, value_name = "URL", conflicts_with_all = ["pacelc", "watch"])]
    pub(crate) front: Vec<String>,
    /// Exit with 1 if there is any problem
    #[arg(long, conflicts_with_all = ["pacelc", "watch"])]
    pub(crate) check: bool,
    /// Also show healthy replicas, circuit breakers and regions, and estimated hit ratios
    #[arg(long)]
    pub(crate) all: bool,
    /// Show latency, staleness and errors per consistency level and replica
    #[arg(long)]
    pub(crate) pacelc: bool,
    /// Print the traffic of each edge and any state changes every second
    #[arg(long, conflicts_with_all = ["all", "pacelc"])]
    pub(crate) watch: bool,
}

/// `meridian open`.
#[derive(Debug, Args)]
#[command(after_help = "\
--edge, --control and --json apply only to --outage.

Examples:
  meridian open
  meridian open --outage
  meridian open --outage https://shop.example/ --edge edge.toml")]
pub(crate) struct OpenArgs {
    /// Open the HTTPS address; run `meridian trust` first
    #[arg(long)]
    pub(crate) https: bool,
    /// Open the web console
    #[arg(long, conflicts_with = "https")]
    pub(crate) console: bool,
    /// Show the site as if its origin were down, in this browser only; starts at this URL or path
    #[arg(long, value_name = "URL", num_args = 0..=1, default_missing_value = "/")]
    #[arg(conflicts_with = "console")]
    pub(crate) outage: Option<String>,
    #[command(flatten)]
    pub(crate) single: SingleEdgeArgs,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian stop`.
#[derive(Debug, Args)]
pub(crate) struct DirArgs {
    /// Directory of the local CDN [default: .meridian]
    #[arg(long, env = "MERIDIAN_DIR")]
    pub(crate) dir: Option<PathBuf>,
}

/// `meridian logs`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  meridian logs                    the last lines of all nodes
  meridian logs fra-1 --follow     follow one node, until Ctrl-C
  meridian logs --access --follow  follow the requests at all edges")]
pub(crate) struct LogsArgs {
    /// A node, a region or a role: `fra-1`, `fra`, `control` [default: all]
    pub(crate) node: Option<String>,
    /// Show the access logs of the edges: one line per request
    #[arg(long)]
    pub(crate) access: bool,
    /// Number of lines to show
    #[arg(long, value_name = "N", default_value = "40")]
    pub(crate) last: usize,
    /// Keep printing new lines
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Directory of a running or stopped local CDN [default: .meridian, or the only one running]
    #[arg(long, env = "MERIDIAN_DIR")]
    pub(crate) dir: Option<PathBuf>,
}

/// `meridian explain`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  meridian explain /style.css --region iad
  meridian explain /style.css --edge edge.toml
  meridian explain http://127.0.0.1:8080/ --header 'Accept-Encoding: gzip'")]
pub(crate) struct ExplainArgs {
    /// A URL, or a path on the default site
    pub(crate) url: String,
    /// Query only the edges of this region
    #[arg(long, value_parser = parse_region)]
    pub(crate) region: Option<Region>,
    /// A request header, such as `Accept-Language: de`; repeatable
    #[arg(long = "header", value_name = "HEADER")]
    pub(crate) headers: Vec<String>,
    #[command(flatten)]
    pub(crate) single: SingleEdgeArgs,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian region`.
#[derive(Debug, Args)]
#[command(after_help = "\
A new region receives traffic once all its edges are ready and have applied every purge. With
--warm, they first fetch the most used URLs of the nearest region: at most 5000, in 90% of an edge's
memory. A removed region finishes its requests in flight, then stops.
`add` and `remove` work only with `meridian up`.

Examples:
  meridian region fra            show whether it receives traffic
  meridian region fra drain      send new clients to other regions
  meridian region fra undrain    send clients there again
  meridian region syd add --edges 2 --warm
  meridian region syd remove")]
pub(crate) struct RegionArgs {
    /// Region code or city
    #[arg(value_parser = parse_region)]
    pub(crate) region: Region,
    /// What to do [default: show the region's state]
    #[arg(value_enum)]
    pub(crate) action: Option<RegionAction>,
    /// With add: the number of edges
    #[arg(long, value_name = "N", default_value = "1")]
    pub(crate) edges: NonZeroU16,
    /// With add: first fetch the most used URLs of the nearest region
    #[arg(long)]
    pub(crate) warm: bool,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// Changes of a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RegionAction {
    /// Start edges in the region, and send traffic once they are ready
    Add,
    /// Stop sending new clients to the region
    Drain,
    /// Resume sending clients to the region
    Undrain,
    /// Drain the region and stop its edges
    Remove,
}

/// `meridian api`.
#[derive(Debug, Args)]
#[command(after_help = "\
Running nodes serve the same document at GET /v1/openapi.json: control replicas, the admin listener
of edges, and the console. `meridian open --console` prints the console's address and key.

Examples:
  meridian api
  meridian api edge
  meridian api console")]
pub(crate) struct ApiArgs {
    /// Which API to print
    #[arg(value_enum, default_value = "control")]
    pub(crate) role: ApiRole,
}

/// Types of nodes with an API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ApiRole {
    /// The control plane API
    Control,
    /// The admin API of an edge
    Edge,
    /// The API of the web console
    Console,
}

/// `meridian check`.
#[derive(Debug, Args)]
#[command(after_help = "\
The role of a file is detected from its keys. Several files are also checked against each other, for
example for duplicate names and conflicting intervals.

`${NAME}` and `${NAME:-default}` in strings are replaced by environment variables.

Examples:
  meridian check edge.toml control.toml
  meridian check --ready edge.toml      also check that the node is running and ready")]
pub(crate) struct CheckArgs {
    /// The configuration files
    #[arg(required = true, value_name = "FILE", env = "MERIDIAN_CONFIG")]
    pub(crate) files: Vec<PathBuf>,
    /// Also check that the node with this configuration is ready; for health checks
    #[arg(long)]
    pub(crate) ready: bool,
    /// Do not read the secrets, certificates and tables that the files refer to
    #[arg(long)]
    pub(crate) skip_files: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
