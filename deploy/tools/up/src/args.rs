//! The arguments of `meridian up`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, ValueEnum};
use meridian_config::control::consistency::Consistency;
use meridian_config::edge::origin_networks::OriginNetwork;
use meridian_config::network::Network;
use meridian_config::preset::Preset;
use meridian_config::shared::Level;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_support::args::DEFAULT_DIR;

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
pub struct UpArgs {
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

/// `--console` of `meridian up`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConsoleListen {
    /// No console.
    Off,
    /// The next port in sequence on this address.
    Ip(IpAddr),
    /// Exactly this address and port.
    Socket(SocketAddr),
}

impl Default for ConsoleListen {
    fn default() -> Self {
        Self::Ip(Ipv4Addr::LOCALHOST.into())
    }
}

impl FromStr for ConsoleListen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim().to_ascii_lowercase();
        let text = text.replace("localhost", "127.0.0.1");
        let port = || text.strip_prefix(':').unwrap_or(&text).parse().ok();
        let from_port = |port: u16| Self::Socket(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let ip = || text.trim_matches(['[', ']']).parse().ok().map(Self::Ip);
        match text.as_str() {
            "off" => Ok(Self::Off),
            _ => ip()
                .or_else(|| text.parse().ok().map(Self::Socket))
                .or_else(|| port().map(from_port))
                .ok_or_else(|| {
                    "must be an address such as 0.0.0.0 or 127.0.0.1:8100, or off".to_owned()
                }),
        }
    }
}

/// Parses a command line that starts with `meridian up`.
#[cfg(test)]
pub(crate) fn parse_args(
    words: impl IntoIterator<Item: Into<std::ffi::OsString> + Clone>,
) -> UpArgs {
    let command = UpArgs::augment_args(clap::Command::new("up"));
    let matches = command.try_get_matches_from(words.into_iter().skip(1)).unwrap();
    clap::FromArgMatches::from_arg_matches(&matches).unwrap()
}

#[cfg(test)]
mod tests {
    use super::ConsoleListen;

    #[test]
    fn reads_addresses_as_people_type_them() {
        let rows = [
            ("off", Some("Off")),
            (" OFF", Some("Off")),
            ("0.0.0.0", Some("Ip(0.0.0.0)")),
            ("::", Some("Ip(::)")),
            ("[::1]", Some("Ip(::1)")),
            ("0.0.0.0:9000", Some("Socket(0.0.0.0:9000)")),
            ("[::]:9000", Some("Socket([::]:9000)")),
            ("localhost:9000", Some("Socket(127.0.0.1:9000)")),
            ("localhost", Some("Ip(127.0.0.1)")),
            (":9000", Some("Socket(127.0.0.1:9000)")),
            ("9000", Some("Socket(127.0.0.1:9000)")),
            ("on", None),
            ("", None),
            ("70000", None),
            ("http://127.0.0.1:9000", None),
        ];
        for (text, want) in rows {
            let read = text.parse::<ConsoleListen>().ok().map(|at| format!("{at:?}"));
            assert_eq!(read.as_deref(), want, "{text:?}");
        }
    }
}
