//! Arguments of the commands that run a node.

use std::path::PathBuf;

use clap::{ArgGroup, Args};
use meridian_config::units::ByteSize;

/// `meridian origin|control|front`.
#[derive(Debug, Args)]
#[command(after_help = "\
Signals:
  SIGHUP            reload the configuration file, like `meridian reload`
  SIGUSR2           switch to the binary on disk without downtime, like `meridian upgrade`;
                    control replicas must be restarted instead
  SIGTERM, SIGINT   finish the requests in flight, then exit; a second signal exits immediately

`meridian config example ROLE` prints a configuration file with every key.")]
pub(crate) struct NodeArgs {
    /// The configuration file
    #[arg(long, value_name = "FILE", env = "MERIDIAN_CONFIG")]
    pub(crate) config: PathBuf,
    #[command(flatten)]
    pub(crate) process: ProcessArgs,
}

/// `meridian edge`.
#[derive(Debug, Args)]
#[group(skip)]
#[command(group(ArgGroup::new("what").required(true)))]
#[command(after_help = "\
With --origin or site files, no configuration file is needed: the edge has typical CDN defaults and
caches in memory. Site files apply on save. With --email, their hosts get certificates from Let's
Encrypt and are redirected to HTTPS. For anything else, start from `meridian config example edge`.

Signals:
  SIGHUP            reload the configuration file, like `meridian reload`
  SIGUSR1           harmless; a renamed access log is reopened with or without it
  SIGUSR2           switch to the binary on disk without downtime, like `meridian upgrade`
  SIGTERM, SIGINT   finish the requests in flight, then exit; a second signal exits immediately

Examples:
  meridian edge --config edge.toml
  meridian edge site.toml --email ops@shop.example
  meridian edge --listen :8080 --origin http://app:3000")]
pub(crate) struct EdgeArgs {
    /// Site files to serve
    #[arg(value_name = "SITE", group = "what")]
    pub(crate) files: Vec<PathBuf>,
    /// The configuration file
    #[arg(long, value_name = "FILE", env = "MERIDIAN_CONFIG", group = "what")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) site: SiteArgs,
    #[command(flatten)]
    pub(crate) acme: AcmeArgs,
    #[command(flatten)]
    pub(crate) process: ProcessArgs,
}

/// An edge without a file.
#[derive(Debug, Args)]
pub(crate) struct SiteArgs {
    /// URL of the origin server to cache
    #[arg(long, value_name = "URL", group = "what")]
    pub(crate) origin: Option<String>,
    /// Listen address for clients; :8080 means all interfaces [default: 127.0.0.1:8080, or :80 with --email]
    #[arg(long, value_name = "ADDRESS", conflicts_with = "config")]
    pub(crate) listen: Option<String>,
    /// Listen address for the admin API, metrics and health checks [default: 127.0.0.1:9081]
    #[arg(long, value_name = "ADDRESS", conflicts_with = "config")]
    pub(crate) admin: Option<String>,
    /// Memory cache size [default: 256MiB]
    #[arg(long, value_name = "SIZE", conflicts_with = "config")]
    pub(crate) capacity: Option<ByteSize>,
    /// Directory for a disk cache, which survives a restart [default: none]
    #[arg(long, value_name = "DIR", conflicts_with = "config")]
    pub(crate) disk: Option<PathBuf>,
}

/// HTTPS for an edge with site files.
#[derive(Debug, Args)]
pub(crate) struct AcmeArgs {
    /// Get certificates by ACME, with this contact address; this accepts the CA's terms
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["config", "origin"])]
    pub(crate) email: Option<String>,
    /// Listen address for HTTPS [default: :443]
    #[arg(long, value_name = "ADDRESS", requires = "email")]
    pub(crate) https: Option<String>,
    /// Directory for the account and the certificates [default: acme-state]
    #[arg(long, value_name = "DIR", requires = "email")]
    pub(crate) acme_state: Option<String>,
    /// Directory URL of another CA, such as a staging one
    #[arg(long, value_name = "URL", requires = "email")]
    pub(crate) acme_directory: Option<String>,
    /// PEM file with the CA of that URL, if it is a private one
    #[arg(long, value_name = "FILE", requires = "acme_directory")]
    pub(crate) acme_roots: Option<String>,
}

/// How any node runs.
#[derive(Debug, Args)]
pub(crate) struct ProcessArgs {
    /// Start even if another process listens on the same address; both serve until it exits
    #[arg(long)]
    pub(crate) take_over: bool,
    /// Exit when standard input closes, that is, when the parent process exits
    #[arg(long, hide = true)]
    pub(crate) supervised: bool,
}

/// `meridian hold`.
#[derive(Debug, Args)]
#[command(after_help = "\
Front doors that have `holder = \"SOCKET\"` in their configuration get their listening sockets from
this process. Several front doors can share them and restart one at a time. While none is running,
new connections wait.

Examples:
  meridian hold /run/meridian/front.sock")]
pub(crate) struct HoldArgs {
    /// Path of the Unix socket to create for the front doors
    pub(crate) socket: PathBuf,
}
