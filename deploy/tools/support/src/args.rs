//! Arguments that several commands have: the cluster or edge to address, and the visitors of a site.

use std::path::PathBuf;

use clap::Args;
use meridian_config::units::SiteName;

/// The default directory of a cluster.
pub const DEFAULT_DIR: &str = ".meridian";

/// The cluster and the output format.
#[derive(Debug, Args)]
pub struct TargetArgs {
    /// Directory of the local CDN or of a replica [default: .meridian or meridian-control]
    #[arg(long, env = "MERIDIAN_DIR")]
    pub dir: Option<PathBuf>,
    /// Use this control replica instead, with the API token in MERIDIAN_TOKEN
    #[arg(long, value_name = "URL")]
    pub control: Option<String>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// One edge in place of a cluster.
#[derive(Debug, Args)]
pub struct SingleEdgeArgs {
    /// Use only this edge: its admin address, configuration file or directory
    #[arg(long, value_name = "ADDRESS|FILE", conflicts_with = "control")]
    pub edge: Option<String>,
}

/// A recorded visit, and further request headers.
#[derive(Debug, Args)]
pub struct VisitArgs {
    /// Use the requests in this HAR file of a browser or of `tune --save-visit`, without their
    /// credentials; repeat it for several kinds of visitors
    #[arg(long = "visit", value_name = "FILE")]
    pub visits: Vec<PathBuf>,
    /// A request header, such as `Accept-Language: de`; repeatable
    #[arg(long = "header", value_name = "HEADER")]
    pub headers: Vec<String>,
}

/// The site and the edges to query.
#[derive(Debug, Args)]
pub struct TrafficSource {
    /// The name of a site [default: all sites]
    pub site: Option<SiteName>,
    #[command(flatten)]
    pub single: SingleEdgeArgs,
    #[command(flatten)]
    pub target: TargetArgs,
}
