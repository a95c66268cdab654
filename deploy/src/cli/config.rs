//! Arguments of `meridian config`.

use clap::{Args, Subcommand, ValueEnum};
use meridian_support::args::TargetArgs;

/// `meridian config`.
#[derive(Debug, Args)]
#[command(after_help = "\
The key site/NAME contains a site, in the same format as `[[site]]` in an edge's configuration file.
A change takes effect on all edges immediately; requests in flight keep the old configuration. Other
keys have no effect and can store any data. Keys under seeds/, tls/, code/ and edge-disk-history/
are reserved.

Examples:
  meridian config get site/default > site.json
  meridian config put site/default @site.json
  meridian config set site/default preserve_host=true stale_max=1d
  meridian config put site/default @site.toml --if-match '\"12\"'
  meridian config put banner '\"closed on Monday\"'
  meridian config conflicts
  meridian config resolve site/default @site.json
  meridian config example edge")]
pub(crate) struct ConfigArgs {
    #[command(subcommand)]
    pub(crate) command: ConfigCommand,
}

/// The commands of `meridian config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print a value, and its ETag to standard error
    Get(ConfigGetArgs),
    /// Create or replace a value
    Put(ConfigPutArgs),
    /// Change some settings of a value and keep the rest
    Set(ConfigSetArgs),
    /// List the keys that have conflicting values after concurrent writes
    Conflicts(ConfigConflictsArgs),
    /// Replace the conflicting values of a key with one value
    Resolve(ConfigResolveArgs),
    /// Print an example configuration file with every key
    Example(ConfigExampleArgs),
}

/// `meridian config example`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  meridian config example edge > edge.toml
  meridian config example control")]
pub(crate) struct ConfigExampleArgs {
    /// The role of the node
    #[arg(value_enum)]
    pub(crate) role: ExampleRole,
}

/// Files that `meridian config example` has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ExampleRole {
    /// An edge
    Edge,
    /// An edge that acts as an origin shield
    Shield,
    /// An origin server
    Origin,
    /// A control replica
    Control,
    /// A front door
    Front,
}

/// `meridian config conflicts`.
#[derive(Debug, Args)]
pub(crate) struct ConfigConflictsArgs {
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian config resolve`.
#[derive(Debug, Args)]
pub(crate) struct ConfigResolveArgs {
    /// The key, such as site/default
    pub(crate) key: String,
    /// JSON, or @FILE (JSON, or TOML if it ends in .toml), or - for JSON on standard input
    #[arg(value_name = "VALUE|@FILE|-", default_value = "-", hide_default_value = true)]
    pub(crate) value: String,
    /// Go ahead even if it purges a whole site whose origin is down, or edges would reject the site
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian config get`.
#[derive(Debug, Args)]
pub(crate) struct ConfigGetArgs {
    /// The key, such as site/default
    pub(crate) key: String,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian config set`.
#[derive(Debug, Args)]
pub(crate) struct ConfigSetArgs {
    /// The key, such as site/default
    pub(crate) key: String,
    /// A setting and its new value, as JSON or text. `null` restores the default; `query.sort=true`
    /// sets a nested key
    #[arg(value_name = "NAME=VALUE", required = true)]
    pub(crate) changes: Vec<String>,
    /// Go ahead even if it purges a whole site whose origin is down, or edges would reject the site
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian config put`.
#[derive(Debug, Args)]
pub(crate) struct ConfigPutArgs {
    /// The key, such as site/default
    pub(crate) key: String,
    /// JSON, or @FILE (JSON, or TOML if it ends in .toml), or - for JSON on standard input
    #[arg(value_name = "VALUE|@FILE|-", default_value = "-", hide_default_value = true)]
    pub(crate) value: String,
    /// Write only if the value still has this ETag; with `*`, only if the key exists
    #[arg(long, value_name = "ETAG")]
    pub(crate) if_match: Option<String>,
    /// Go ahead even if it purges a whole site whose origin is down
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}
