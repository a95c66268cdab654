//! The command line and its help. Each command's module implements it.

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod certificate;
pub(crate) mod config;
pub(crate) mod console;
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
#[cfg(test)]
mod tests;
pub(crate) mod traffic;
pub(crate) mod trust;
pub(crate) mod upgrade;

use std::num::NonZeroU16;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use meridian_config::places::parse_region;
use meridian_config::units::Region;
use meridian_demo::args::DemoArgs;
use meridian_support::args::{SingleEdgeArgs, TargetArgs};
use meridian_tune::args::TuneArgs;
use meridian_up::args::UpArgs;

use crate::cli::access::{PasswordArgs, SignArgs};
use crate::cli::backup::{BackupArgs, RestoreArgs};
use crate::cli::certificate::CertificateArgs;
use crate::cli::config::ConfigArgs;
use crate::cli::console::ConsoleArgs;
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
use crate::cli::traffic::TrafficArgs;
use crate::cli::trust::{TrustArgs, UntrustArgs};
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
