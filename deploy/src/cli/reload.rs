//! Arguments of `meridian reload`.

use std::path::PathBuf;

use clap::Args;

use crate::cli::target::DEFAULT_DIR;

/// `meridian reload`.
#[derive(Debug, Args)]
#[command(after_help = "\
The node validates the whole file first, and keeps its current configuration if there is an error.
Changes that need a restart are listed. SIGHUP also reloads, and logs the result. Except on loopback,
set MERIDIAN_TOKEN to a token of the node with the `operate` scope.

Examples:
  meridian reload edge.toml         the node on this machine that uses this file
  meridian reload 127.0.0.1:9081    the node with this admin address
  meridian reload                   the replicas, origins and edges of the local CDN")]
pub(crate) struct ReloadArgs {
    /// The node's configuration file or admin address [default: the nodes of the local CDN]
    #[arg(value_name = "FILE|ADDRESS", env = "MERIDIAN_CONFIG")]
    pub(crate) node: Option<String>,
    /// Directory of the local CDN [default: .meridian, or the only one running]
    #[arg(long, env = "MERIDIAN_DIR", default_value = DEFAULT_DIR, hide_default_value = true)]
    pub(crate) dir: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
