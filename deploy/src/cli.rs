//! The command line and its help. Each command's module implements it.

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod config;
pub(crate) mod console;
pub(crate) mod demo;
pub(crate) mod function;
pub(crate) mod help;
pub(crate) mod identity;
pub(crate) mod install;
pub(crate) mod load;
pub(crate) mod net;
pub(crate) mod node;
pub(crate) mod publish;
pub(crate) mod purge;
pub(crate) mod reload;
pub(crate) mod seed;
pub(crate) mod target;
pub(crate) mod trust;
pub(crate) mod upgrade;

use std::net::IpAddr;
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Parser, Subcommand, ValueEnum};
use meridian_config::control::consistency::Consistency;
use meridian_config::network::Network;
use meridian_config::places::named_region;
use meridian_config::shared::Level;
use meridian_config::units::{ByteSize, HumanDuration, Region};

use crate::cli::access::{PasswordArgs, SignArgs};
use crate::cli::backup::{BackupArgs, RestoreArgs};
use crate::cli::config::ConfigArgs;
use crate::cli::console::{ConsoleArgs, ConsoleAt};
use crate::cli::demo::DemoArgs;
use crate::cli::function::FunctionArgs;
use crate::cli::identity::IdentityArgs;
use crate::cli::install::{CompletionsArgs, ManArgs};
use crate::cli::load::LoadArgs;
use crate::cli::net::NetArgs;
use crate::cli::node::{EdgeArgs, HoldArgs, NodeArgs};
use crate::cli::publish::{PublishArgs, RollbackArgs};
use crate::cli::purge::PurgeArgs;
use crate::cli::reload::ReloadArgs;
use crate::cli::seed::SeedArgs;
use crate::cli::target::{DEFAULT_DIR, TargetArgs};
use crate::cli::trust::{TrustArgs, UntrustArgs};
use crate::cli::upgrade::UpgradeArgs;

/// The version, with the commit and its date if the build knows them.
pub(crate) const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), env!("MERIDIAN_BUILT_FROM"));

/// A complete CDN in one binary: caching edges, an origin, and a control plane that steers clients
#[derive(Debug, Parser)]
#[command(name = "meridian", version = VERSION, propagate_version = true, max_term_width = 100)]
#[command(after_help = "\
Examples:
  meridian up                         a CDN on this machine, with a sample site
  meridian up ./public                the same with a site of your own
  meridian up http://127.0.0.1:8000   in front of any web server
  meridian status                     from another terminal

Exit status: 0 done, 1 failed, 2 wrong usage, 78 wrong configuration.")]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a complete CDN locally: an origin, edges in several regions, control replicas, a front
    /// door
    Up(Box<UpArgs>),
    /// Run one edge in the foreground, from a file or before one web server
    Edge(Box<EdgeArgs>),
    /// Run one origin in the foreground
    Origin(NodeArgs),
    /// Run one control replica in the foreground
    Control(NodeArgs),
    /// Run one front door in the foreground
    Front(NodeArgs),
    /// Keep the ports of front doors open while they restart
    Hold(HoldArgs),
    /// Show nodes, regions, health, hit ratios and stores
    Status(StatusArgs),
    /// Open the site of a running `up` in the browser
    Open(OpenArgs),
    /// Show and change a cluster in the browser, live
    Console(ConsoleArgs),
    /// Make browsers and programs of this machine accept the HTTPS of `up`
    Trust(TrustArgs),
    /// Take back what `trust` has done
    Untrust(UntrustArgs),
    /// Show the last lines of the nodes of an `up`
    Logs(LogsArgs),
    /// Drain and stop a running `up`
    Stop(DirArgs),
    /// Explain what an edge has stored for a URL and how it will answer the next request
    Explain(ExplainArgs),
    /// Sign a URL or a cookie, for site rules with `signed`
    Sign(Box<SignArgs>),
    /// Make the hash of a password, for site rules with `passwords`
    Password(PasswordArgs),
    /// Drain or undrain a region; add one to a running `up`, or remove it
    Region(RegionArgs),
    /// Validate configuration files without starting anything
    Check(CheckArgs),
    /// Have a running node apply its changed configuration file
    Reload(ReloadArgs),
    /// Have a new process take over from a running node, without an error for clients
    Upgrade(UpgradeArgs),
    /// Send load to the edges and measure hit ratios against the origin
    Load(Box<LoadArgs>),
    /// Publish a site: versioned URLs, an atomic switch, and a purge of the changed files only
    Publish(Box<PublishArgs>),
    /// Return to an earlier release, or list the releases
    Rollback(Box<RollbackArgs>),
    /// Purge by URL, prefix, tag, host or everything, on every edge
    Purge(Box<PurgeArgs>),
    /// Let edges fetch content before the first request
    Seed(Box<SeedArgs>),
    /// Read and write configuration registers, including sites
    Config(ConfigArgs),
    /// Let JavaScript handle the requests of a site: try, deploy, compare and return to versions
    Function(FunctionArgs),
    /// Write a copy of the control plane to a file
    Backup(BackupArgs),
    /// Return to a copy of the control plane, or give it to a new one
    Restore(RestoreArgs),
    /// Create and renew the certificates by which nodes know each other
    Identity(IdentityArgs),
    /// Show, cut, delay and heal the links between the nodes of a running `up`
    Net(NetArgs),
    /// Print the API of control replicas, edges or the console as an OpenAPI document
    Api(ApiArgs),
    /// Run narrated failure scenarios that end with a verdict
    Demo(DemoArgs),
    /// Print what a shell needs to complete commands and options
    Completions(CompletionsArgs),
    /// Write a manual page for each command
    #[command(hide = true)]
    Man(ManArgs),
    /// Print the version
    #[command(after_help = "Examples:\n  meridian version")]
    Version,
}

/// `meridian up`.
#[derive(Debug, Args)]
#[command(after_help = "\
Ports, in this order from --port on: front door, its admin listener, the control replicas, origin-1,
its admin listener, then for each edge its listener and its admin listener, then where the control
replicas reach each other, then the API for `meridian net`, then the site for browsers, then the console.
Only the front door needs its own port: any other node gets a free one if its port is taken. HTTPS: the
site at 8443, then the edges, or free ones; all free ones with --port 0.

Files in --dir: cluster.json (addresses; exists only while the cluster is ready), prometheus.json (the
same for Prometheus), token (all scopes), console-key, nodes/NAME.toml (the configuration of each node),
log/NAME.log, data/.

Examples:
  meridian up                                    a built-in sample site; prints what to open
  meridian up ./public --regions fra,sin --edges 2
  meridian up http://127.0.0.1:8000 --profile rfc
  meridian up https://shop.example
  meridian up ./public --function hello.js       what you save there counts at once
  meridian up --trace trace.csv --capacity 2GiB  for `meridian load --trace trace.csv`
  meridian up --port 0 --dir /tmp/other          a second cluster

Ctrl-C drains and stops all nodes; a second Ctrl-C stops them at once.")]
pub(crate) struct UpArgs {
    /// A folder, or the URL of a web server to use as the origin [default: a sample site]
    pub(crate) site: Option<String>,
    /// Regions of the edges: codes from the built-in table of places
    #[arg(long, value_name = "CODES", value_delimiter = ',', default_value = "iad,fra,nrt")]
    pub(crate) regions: Vec<String>,
    /// Edges in each region
    #[arg(long, value_name = "N", default_value = "1")]
    pub(crate) edges: NonZeroU16,
    /// Limit of edges in all regions, including later ones: each is a process on this machine
    #[arg(long, value_name = "N", default_value = "100")]
    pub(crate) max_edges: NonZeroU16,
    /// Control replicas; each has all purges and configuration
    #[arg(long, value_name = "N", default_value = "3")]
    pub(crate) replicas: NonZeroU16,
    /// Behaviour of a replica that cannot reach the others: refuse (cp), or answer and merge later
    /// (ap). Or both, by type of data: purges=ap,config=cp,health=cp always accepts purges, and
    /// never has conflicting configuration or registrations
    #[arg(long, value_name = "cp|ap|CLASS=cp|ap,...", default_value = "cp")]
    pub(crate) consistency: Consistency,
    /// Port of the front door. The other nodes get the next ports, or free ones if these are taken.
    /// 0: free ports for all
    #[arg(long, default_value = "8080")]
    pub(crate) port: u16,
    /// Opens the site to the network at this address of the machine, or at all: 0.0.0.0 or ::
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) listen: Option<IpAddr>,
    /// Where the web console listens, or off. With 0.0.0.0 a phone can open it, too: it needs the key of the
    /// printed link [default: 127.0.0.1]
    #[arg(long, value_name = "ADDRESS|off")]
    pub(crate) console: Option<ConsoleAt>,
    /// Folder for data, logs and cluster.json
    #[arg(long, env = "MERIDIAN_DIR", default_value = DEFAULT_DIR)]
    pub(crate) dir: PathBuf,
    /// Delete the data of earlier runs in the folder
    #[arg(long)]
    pub(crate) fresh: bool,
    /// Cache defaults: those of a typical CDN, or exactly RFC 9111
    #[arg(long, value_enum, default_value = "cdn")]
    pub(crate) profile: ProfileArg,
    /// Serve synthetic objects with the paths and sizes of a trace, or of the log of a web server, as
    /// in `load plan`
    #[arg(long, value_name = "FILE", conflicts_with = "site")]
    pub(crate) trace: Option<PathBuf>,
    /// How long caches may keep the objects of the trace [default: a day]
    #[arg(long, value_name = "TIME", requires = "trace")]
    pub(crate) lifetime: Option<HumanDuration>,
    /// A region whose edges are shields: the other edges ask them instead of the origin
    #[arg(long, value_name = "REGION")]
    pub(crate) shield: Option<String>,
    /// Delays between regions: half of the real round-trip time in each direction
    #[arg(long, value_enum, default_value = "none")]
    pub(crate) rtt: RttArg,
    /// Connect the nodes directly, without link proxies: faster, but links cannot be cut or delayed
    #[arg(long)]
    pub(crate) direct: bool,
    /// A JavaScript module that handles every request, with `export default { async fetch(request, env) ... }`.
    /// What you save counts at once
    #[arg(long, value_name = "FILE")]
    pub(crate) function: Option<PathBuf>,
    /// Memory of each edge for stored responses [default: 256MiB]
    #[arg(long, value_name = "SIZE")]
    pub(crate) capacity: Option<ByteSize>,
    /// Disk of each edge for stored responses, which then outlive its restart: 1GiB or more, or off
    /// [default: 1GiB; off with --trace or --capacity]
    #[arg(long, value_name = "SIZE|off")]
    pub(crate) disk: Option<DiskArg>,
    /// A TOML file with keys of `[[origin]]`, for the connections of all edges to the origin
    #[arg(long, value_name = "FILE")]
    pub(crate) origin_settings: Option<PathBuf>,
    /// The authority that signed the certificate of an https:// site, or that certificate itself: a PEM file
    /// [default: the authorities that this machine trusts]
    #[arg(long, value_name = "FILE", requires = "site")]
    pub(crate) origin_ca: Option<PathBuf>,
    /// Send the host that clients ask for to the web server [default: yes for an address or localhost, which
    /// clients do not use; no for a name]
    #[arg(long, value_enum, value_name = "yes|no")]
    pub(crate) preserve_host: Option<YesNo>,
    /// A network or address of a proxy before the CDN, such as one that ends TLS: what it says of clients in
    /// X-Forwarded-* is believed. May be repeated
    #[arg(long, value_name = "NETWORK")]
    pub(crate) trust_proxy: Vec<Network>,
    /// The lowest log level of the nodes
    #[arg(long, value_enum, value_name = "LEVEL", default_value = "info")]
    pub(crate) log: LevelArg,
    /// When ready, print cluster.json instead of a table
    #[arg(long)]
    pub(crate) json: bool,
    /// Stop when standard input closes, because the parent process has ended
    #[arg(long, hide = true)]
    pub(crate) supervised: bool,
}

/// An answer to an option that has another default in some cases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum YesNo {
    /// Yes
    Yes,
    /// No
    No,
}

/// `--disk`.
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
    /// Exactly RFC 9111, with every optional feature of the standards
    Rfc,
}

/// `--rtt`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RttArg {
    /// From the built-in table of round-trip times
    Real,
    /// No delays
    None,
}

/// `--log`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LevelArg {
    /// A person must act
    Error,
    /// A fault was handled
    Warn,
    /// Changes by operators, and events that they must know
    Info,
    /// The inputs of decisions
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
  meridian status --all      also what is as usual: replicas, breakers, regions, estimates
  meridian status --watch    what clients get in each second, until Ctrl-C")]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// Also show what is as usual: replicas, breakers, regions, and hit ratios with other memory
    #[arg(long)]
    pub(crate) all: bool,
    /// Show the cost of consistency, live: latency, staleness and errors by level, for each replica
    #[arg(long)]
    pub(crate) pacelc: bool,
    /// Go on: each second the requests of each edge, the replicas, and what has changed
    #[arg(long, conflicts_with_all = ["all", "pacelc"])]
    pub(crate) watch: bool,
}

/// `meridian open`.
#[derive(Debug, Args)]
pub(crate) struct OpenArgs {
    /// Open the address for HTTPS, which browsers accept after `meridian trust`
    #[arg(long)]
    pub(crate) https: bool,
    /// Open the web console, with its key
    #[arg(long, conflicts_with = "https")]
    pub(crate) console: bool,
    #[command(flatten)]
    pub(crate) folder: DirArgs,
}

/// `meridian stop`, and the folder of `meridian open`.
#[derive(Debug, Args)]
pub(crate) struct DirArgs {
    /// The folder of a running `meridian up` [default: .meridian, or the only one that runs]
    #[arg(long, env = "MERIDIAN_DIR", default_value = DEFAULT_DIR, hide_default_value = true)]
    pub(crate) dir: PathBuf,
}

/// `meridian logs`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  meridian logs                    the last lines of all nodes
  meridian logs fra-1 --follow     also the lines that come, until Ctrl-C")]
pub(crate) struct LogsArgs {
    /// Only this node, or all nodes of a region or kind: `fra-1`, `fra`, `control`
    pub(crate) node: Option<String>,
    /// The number of lines
    #[arg(long, value_name = "N", default_value = "40")]
    pub(crate) last: usize,
    /// Go on with new lines as they come
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// The folder of an `up`, which may have ended [default: .meridian, or the only one that runs]
    #[arg(long, env = "MERIDIAN_DIR", default_value = DEFAULT_DIR, hide_default_value = true)]
    pub(crate) dir: PathBuf,
}

/// `meridian explain`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  meridian explain /style.css --region fra
  meridian explain http://127.0.0.1:8080/ --header 'Accept-Encoding: gzip'")]
pub(crate) struct ExplainArgs {
    /// A URL, or a path of the default site
    pub(crate) url: String,
    /// Only the edges of this region
    #[arg(long, value_parser = named_region)]
    pub(crate) region: Option<Region>,
    /// A header field of the request, such as `Accept-Language: de`
    #[arg(long = "header", value_name = "FIELD")]
    pub(crate) headers: Vec<String>,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian region`.
#[derive(Debug, Args)]
#[command(after_help = "\
A new region gets clients only when all of its edges are ready and have every purge. With --warm,
its edges first fetch the responses that the nearest region has stored. A removed region gets no new
clients and stops after its running requests. `add` and `remove` need a running `up`.

Examples:
  meridian region fra            whether it gets clients
  meridian region fra drain      the front door sends new clients elsewhere
  meridian region fra undrain    clients return
  meridian region syd add --edges 2 --warm
  meridian region syd remove")]
pub(crate) struct RegionArgs {
    /// The region: its code or city
    #[arg(value_parser = named_region)]
    pub(crate) region: Region,
    /// The change [default: show its state]
    #[arg(value_enum)]
    pub(crate) action: Option<RegionAction>,
    /// With add: the number of edges
    #[arg(long, value_name = "N", default_value = "1")]
    pub(crate) edges: NonZeroU16,
    /// With add: first fetch the responses that the nearest region has stored
    #[arg(long)]
    pub(crate) warm: bool,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// Changes of a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RegionAction {
    /// Start edges there, and send clients once they are ready
    Add,
    /// Send no new clients there
    Drain,
    /// Send clients there again
    Undrain,
    /// Send no new clients there, and stop its edges
    Remove,
}

/// `meridian api`.
#[derive(Debug, Args)]
#[command(after_help = "\
Control replicas, the admin listeners of edges, and consoles return the same document at GET
/v1/openapi.json. `meridian open --console` prints the address of the console of `up`, with its key.

Examples:
  meridian api
  meridian api edge
  meridian api console")]
pub(crate) struct ApiArgs {
    /// The type of nodes
    #[arg(value_enum, default_value = "control")]
    pub(crate) role: ApiRole,
}

/// Types of nodes with an API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ApiRole {
    /// Control replicas
    Control,
    /// The admin listener of edges
    Edge,
    /// The web console
    Console,
}

/// `meridian check`.
#[derive(Debug, Args)]
#[command(after_help = "\
The keys of a file determine its role. Several files are also checked against each other, for
example for duplicate names and conflicting intervals.

${NAME} and ${NAME:-default} in strings are replaced by environment variables.

Examples:
  meridian check edge.toml control.toml
  meridian check --ready edge.toml      also asks the running node")]
pub(crate) struct CheckArgs {
    /// The files
    #[arg(required = true, value_name = "FILE", env = "MERIDIAN_CONFIG")]
    pub(crate) files: Vec<PathBuf>,
    /// Also ask the running node with this configuration whether it is ready, as a health check
    #[arg(long)]
    pub(crate) ready: bool,
    /// Do not read the secrets, certificates and tables that the files name, as on another machine than the node's
    #[arg(long)]
    pub(crate) skip_files: bool,
    /// Answer in JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::Cli;

    #[test]
    fn accepts_what_people_type() {
        let lines = [
            "up",
            "up ./site",
            "up --fresh http://127.0.0.1:8000",
            "edge --config edge.toml --take-over",
            "edge --listen :8080 --origin http://app:3000",
            "config example edge",
            "completions bash",
            "version",
            "logs",
            "logs fra-1 --last 5 -f",
            "open",
            "open --https",
            "stop",
            "status",
            "status --all --json",
            "up ./site --function hello.js",
            "function test hello.js /a -H a:b",
            "function deploy default hello.js --share 5% --region fra,Tokyo",
            "function list default",
            "function rollback default",
            "function logs default -f",
            "net show",
            "net show --all",
            "publish ./public",
            "rollback",
            "rollback folder",
            "region fra drain",
            "trust",
            "untrust --yes",
            "sign /a",
            "sign https://shop.example/a --expires 1h --key key --address 192.0.2.7",
            "sign /a/ --prefix --cookie --name film",
            "password",
            "password anna",
            "reload",
            "reload edge.toml --json",
            "reload 127.0.0.1:9081",
            "upgrade edge.toml --json",
            "identity",
            "identity issue fra-1 --role edge --dir other",
            "identity issue fra-1 --role edge --days 365",
        ];
        for line in lines {
            let words = ["meridian"].into_iter().chain(line.split(' '));
            assert!(Cli::try_parse_from(words).is_ok(), "{line}");
        }
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }
}
