//! Arguments that select the cluster and the output format.

use std::path::PathBuf;

use clap::Args;

/// The default directory of a cluster.
pub(crate) const DEFAULT_DIR: &str = ".meridian";

/// The cluster and the output format.
#[derive(Debug, Args)]
pub(crate) struct TargetArgs {
    /// Directory of the local CDN or of a replica [default: .meridian or meridian-control]
    #[arg(long, env = "MERIDIAN_DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Use this control replica instead, with the API token in MERIDIAN_TOKEN
    #[arg(long, value_name = "URL")]
    pub(crate) control: Option<String>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// One edge in place of a cluster.
#[derive(Debug, Args)]
pub(crate) struct SingleEdgeArgs {
    /// Use only this edge: its admin address, configuration file or directory
    #[arg(long, value_name = "ADDRESS|FILE", conflicts_with = "control")]
    pub(crate) edge: Option<String>,
}
