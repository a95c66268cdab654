//! Arguments of `meridian host`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use meridian_config::places::parse_region;
use meridian_config::units::{HumanDuration, Region};
use meridian_control_wire::join::JoinRole;
use meridian_support::args::TargetArgs;

/// `meridian host`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each host runs a control replica and an edge. The top of deploy/host.yaml lists the variables that
`setup` reads.

Examples:
  meridian host invite fra nrt
  meridian host setup --control-dir /data --edge-dir /edge --site a.toml --default-site b.toml
  meridian host run edge /data")]
pub(crate) struct HostArgs {
    #[command(subcommand)]
    pub(crate) command: HostCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum HostCommand {
    /// Print the settings with which new hosts join the cluster
    Invite(HostInviteArgs),
    /// Create the nodes that this host lacks, and apply its site; host.yaml runs this
    Setup(HostSetupArgs),
    /// Run a node as soon as `setup` has created it; host.yaml runs this
    Run {
        /// The role of the node: control or edge
        role: JoinRole,
        /// Its directory
        dir: PathBuf,
        /// A TOML file whose keys replace those of the node's own file, if it exists
        #[arg(long, value_name = "FILE")]
        settings: Option<PathBuf>,
    },
}

/// `meridian host invite`.
#[derive(Debug, Args)]
pub(crate) struct HostInviteArgs {
    /// The region of each new host
    #[arg(value_name = "REGION", value_parser = parse_region, required = true)]
    pub(crate) regions: Vec<Region>,
    /// How long the tokens are valid
    #[arg(long, value_name = "DURATION", default_value = "1h")]
    pub(crate) expires: HumanDuration,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian host setup`.
#[derive(Debug, Args)]
pub(crate) struct HostSetupArgs {
    /// The directory of the replica
    #[arg(long, value_name = "DIR")]
    pub(crate) control_dir: PathBuf,
    /// The directory of the edge
    #[arg(long, value_name = "DIR")]
    pub(crate) edge_dir: PathBuf,
    /// The file of the site `app`, if it exists
    #[arg(long, value_name = "FILE")]
    pub(crate) site: PathBuf,
    /// The file to use otherwise, if ORIGIN and DOMAIN are set
    #[arg(long, value_name = "FILE")]
    pub(crate) default_site: PathBuf,
    /// The settings of the replica, if the file exists
    #[arg(long, value_name = "FILE")]
    pub(crate) settings: Option<PathBuf>,
    /// A path that exists once this host has had a cluster, and that outlasts its directories
    #[arg(long, value_name = "PATH")]
    pub(crate) marker: Option<PathBuf>,
}
