//! Arguments of `meridian outage`.

use std::path::PathBuf;

use clap::Args;
use meridian_config::units::HumanDuration;
use meridian_support::args::{TrafficSource, VisitArgs};

use crate::cli::load::parse_percentage;

/// `meridian outage`.
#[derive(Debug, Args)]
#[command(after_help = "\
By default, each edge checks its most requested URLs. Edges only read their caches, and send nothing
to the origin. Without --visit and --header, any cached variant of a URL counts. The command needs a
token with the scope operate.

Examples:
  meridian outage
  meridian outage --min-pages 95%
  meridian outage --visit visit.har
  meridian outage shop --sitemap sitemap.xml
  meridian outage --url / /pricing --after 1h --min 100%")]
pub(crate) struct OutageArgs {
    /// Check the pages in this sitemap or list of URLs
    #[arg(long, value_name = "FILE|URL", group = "list", conflicts_with = "visits")]
    pub(crate) sitemap: Option<String>,
    /// PEM file with the CAs to trust for an https:// sitemap [default: the system's CAs]
    #[arg(long, value_name = "FILE", requires = "sitemap", conflicts_with_all = ["trace", "urls", "visits"])]
    pub(crate) ca: Option<PathBuf>,
    /// Check the requests in this trace or access log, or - for standard input
    #[arg(long, value_name = "FILE", group = "list", conflicts_with = "visits")]
    pub(crate) trace: Option<PathBuf>,
    /// Check these URLs or paths
    #[arg(long = "url", value_name = "URL", num_args = 1.., group = "list", conflicts_with = "visits")]
    pub(crate) urls: Vec<String>,
    #[command(flatten)]
    pub(crate) visit: VisitArgs,
    /// Report what fails when the outage has lasted this long [default: at its start]
    #[arg(long, value_name = "TIME")]
    pub(crate) after: Option<HumanDuration>,
    /// Exit with 1 if a region answers a smaller share of all requests, an edge is unreachable, or there are no URLs
    #[arg(long, value_name = "SHARE", value_parser = parse_percentage)]
    pub(crate) min: Option<f64>,
    /// Like --min, but counts only HTML pages, without their assets
    #[arg(long, value_name = "SHARE", value_parser = parse_percentage)]
    pub(crate) min_pages: Option<f64>,
    /// Print all reasons with their advice and example URLs, and all regions
    #[arg(long)]
    pub(crate) details: bool,
    /// Also write the report to this HTML file
    #[arg(long, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) source: TrafficSource,
}
