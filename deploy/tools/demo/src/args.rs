//! Arguments of `meridian demo`.

use std::num::NonZeroU32;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use meridian_config::preset::Preset;
use meridian_config::units::HumanDuration;
use meridian_support::args::VisitArgs;

/// `meridian demo`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each demo starts a small cluster, injects a failure, and prints what happened with and without the
protection. Its steps go to standard error. Without a name, the command lists the demos.

Exit status: 0 all checks passed, 1 a check failed, 2 usage error. With a URL, 0 means that the
report was written, whatever it shows.

Examples:
  meridian demo outage
  meridian demo outage https://shop.example      which pages of your site survive
  meridian demo outage http://127.0.0.1:8000 --visit visit.har
  meridian demo flapping https://shop.example    also slow-origin
  meridian demo outage --dir .meridian           use a running cluster
  meridian demo herd --broken                    run without the protection
  meridian demo slow-origin --seconds 20 --report slow.html")]
pub struct DemoArgs {
    /// The demo to run
    #[arg(value_enum)]
    pub(crate) name: Option<DemoName>,
    /// Use the local CDN that runs in this directory [default: start a new cluster]
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// Length of each phase in seconds; below 8, the cluster and the load are smaller
    #[arg(long, value_name = "N", default_value = "10")]
    pub(crate) seconds: NonZeroU32,
    /// Run only without the protection that the demo shows, so that its checks fail
    #[arg(long, conflicts_with = "dir")]
    pub(crate) broken: bool,
    /// Also print every check, and the measurements of each second; with a URL, every failing URL
    #[arg(long)]
    pub(crate) details: bool,
    /// Print the result as JSON, and skip the second run without the protection
    #[arg(long)]
    pub(crate) json: bool,
    /// Also write a self-contained HTML page with plots of the timeline [default for `outage URL`:
    /// meridian-outage.html]
    #[arg(long, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) own: Box<OwnSiteArgs>,
    #[command(flatten)]
    pub(crate) visit: VisitArgs,
}

/// The demos with a URL.
#[derive(Debug, Args)]
#[command(next_help_heading = "Your own site")]
#[group(requires = "url", conflicts_with_all = ["dir", "seconds", "broken"])]
pub(crate) struct OwnSiteArgs {
    /// For `outage`, `slow-origin` and `flapping`: crawl the site from this http:// or https:// page,
    /// instead of using the sample site
    pub(crate) url: Option<String>,
    /// Cache rules for an application: wordpress, drupal, django, nextjs or spa
    #[arg(long, value_name = "NAME")]
    pub(crate) preset: Option<Preset>,
    /// A site file with cache rules; URL replaces its origin
    #[arg(long, value_name = "FILE")]
    pub(crate) site: Option<PathBuf>,
    /// The site's public host, for the Host header and for links [default: that of URL]
    #[arg(long)]
    pub(crate) host: Option<String>,
    /// PEM file with the CA of an https:// URL [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    pub(crate) origin_ca: Option<PathBuf>,
    /// Length of the outage, or else the age of the cache, at most 30d; the demo ages the cache
    /// instead of waiting
    #[arg(long, value_name = "TIME", default_value = "1h")]
    pub(crate) after: HumanDuration,
    /// Max requests per second to the site
    #[arg(long, value_name = "N", default_value = "5")]
    pub(crate) rate: NonZeroU32,
    /// Max number of pages; their styles, scripts and images do not count
    #[arg(long, value_name = "N", default_value = "50", conflicts_with = "visits")]
    pub(crate) max_pages: NonZeroU32,
    /// Max duration of the crawl, and of the later requests to the site, at most 30d
    #[arg(long, value_name = "TIME", default_value = "5m")]
    pub(crate) max_time: HumanDuration,
    /// Ignore Disallow and Crawl-delay in robots.txt, as for a staging site
    #[arg(long, conflicts_with = "visits")]
    pub(crate) ignore_robots: bool,
}

/// The demos.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum DemoName {
    /// The origin goes down: cached responses are still served, other requests fail fast
    Outage,
    /// The origin takes 30 s per response: cache hits are not delayed
    SlowOrigin,
    /// The origin fails and recovers every few seconds: the circuit breaker stays stable
    Flapping,
    /// Every request fails: attempts per miss with and without retry budget and breaker
    RetryStorm,
    /// Hundreds of clients request one uncached object: each edge fetches it once
    Herd,
    /// Responses to orders are lost: an idempotency key prevents duplicate orders
    LostReply,
    /// Purges race with fetches and a disconnected edge: no purged response is served
    StalePurge,
    /// One replica is disconnected: cp refuses, and ap has stale reads and conflicts
    Partition,
    /// One file changes under load: no later request gets an old page
    Release,
    /// A region is added under load: it starts with hits, and no client sees an error
    ColdRegion,
    /// An edge is killed under load: its cache survives, except what was purged meanwhile
    Restart,
    /// Every edge is replaced while the origin is down: the site stays up
    Replace,
}
