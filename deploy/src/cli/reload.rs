//! Arguments of `meridian reload`.

use std::path::PathBuf;

use clap::Args;
use meridian_config::units::HumanDuration;

/// `meridian reload`.
#[derive(Debug, Args)]
#[command(after_help = "\
The node validates the whole file first, and keeps its current configuration if there is an error.
Changes that need a restart are listed. SIGHUP also reloads, and logs the result. The command uses a
token with the `operate` scope from the node's file. With an address, set MERIDIAN_ADMIN_TOKEN to
such a token, or MERIDIAN_TOKEN for a replica or an origin.

Examples:
  meridian reload edge.toml         the node on this machine that uses this file
  meridian reload 127.0.0.1:9081    the node with this admin address
  meridian reload                   the replicas, origins and edges of the local CDN")]
pub(crate) struct ReloadArgs {
    /// The node's configuration file, directory or admin address [default: the nodes of the local CDN]
    #[arg(value_name = "FILE|ADDRESS", env = "MERIDIAN_CONFIG")]
    pub(crate) node: Option<String>,
    /// Directory of the local CDN or of a node [default: .meridian or meridian-control]
    #[arg(long, env = "MERIDIAN_DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Reload every edge of this replica's cluster, once it has the .toml files of FILE's directory
    #[arg(long, value_name = "URL", requires = "node")]
    pub(crate) control: Option<String>,
    /// How long --control waits for the files to reach the edges
    #[arg(long, value_name = "DURATION", default_value = "4m", requires = "control")]
    pub(crate) timeout: HumanDuration,
    /// Go ahead even if it purges a whole site whose origin is down
    #[arg(long)]
    pub(crate) force: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
