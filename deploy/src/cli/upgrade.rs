//! Arguments of `meridian upgrade`.

use clap::Args;

/// `meridian upgrade`.
#[derive(Debug, Args)]
#[command(after_help = "\
The node starts the binary that is now on disk, with the same arguments, and hands over its sockets.
If the new process does not become ready, the old one keeps serving and the command fails. SIGUSR2
also upgrades, and logs the result. A control replica restarts in place instead, and the command waits
until it has caught up. The command uses a token with the `operate` scope from the node's file. With
an address, set MERIDIAN_ADMIN_TOKEN to such a token, or MERIDIAN_TOKEN for a replica.

An edge loses its cache unless it has a disk cache, or shares a region cache with other edges.

Examples:
  meridian upgrade edge.toml         the node on this machine that uses this file
  meridian upgrade 127.0.0.1:9081    the node with this admin address")]
pub(crate) struct UpgradeArgs {
    /// The node's configuration file, directory or admin address
    #[arg(value_name = "FILE|ADDRESS", env = "MERIDIAN_CONFIG")]
    pub(crate) node: String,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
