//! Arguments of `meridian site`.

use std::num::NonZeroU64;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use meridian_config::host_pattern::HostPattern;
use meridian_config::origin_url::{OriginRef, OriginUrl};
use meridian_config::preset::Preset;
use meridian_config::units::{HumanDuration, Region, SiteName};
use meridian_support::args::{SingleEdgeArgs, TargetArgs};

use crate::cli::load::parse_percentage;

/// `meridian site`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each edge decides where the origins of these sites may be: see control.origin_networks.

Examples:
  meridian site add blog blog.example --origin http://127.0.0.1:8000
  meridian site list
  meridian site get blog >blog.toml
  meridian site put blog blog.toml
  meridian site history blog
  meridian site diff blog
  meridian site status blog
  meridian site promote blog
  meridian site abort blog
  meridian site remove blog")]
pub(crate) struct SiteArgs {
    #[command(subcommand)]
    pub(crate) command: SiteCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SiteCommand {
    /// Add a site with its hosts and origin
    Add(SiteAddArgs),
    /// List the sites with their hosts and origins
    List(TargetArgs),
    /// Print a site as a site file
    Get(SiteNameArgs),
    /// Add or replace a site from a site file
    Put(SitePutArgs),
    /// Move a site from the files of the edges to the control plane
    Move(SiteMoveArgs),
    /// Remove a site from the control plane; edges that have it in a file use that again
    Remove(SiteEndArgs),
    /// List the revisions of a site, with time and author
    History(SiteNameArgs),
    /// Show what changed between two revisions of a site
    Diff(SiteDiffArgs),
    /// Restore an earlier revision of a site
    Rollback(SiteRollbackArgs),
    /// Show the running or last staged rollout of a site
    Status(SiteNameArgs),
    /// Pass the current stage of a rollout without its checks
    Promote(SitePromoteArgs),
    /// End a rollout; its regions return to the old site and purge it
    Abort(SiteEndArgs),
    /// Test how a site file caches an application; needs no running CDN
    Test(SiteTestArgs),
    /// Predict the effect of a site file on live traffic, without applying it
    Try(SiteTryArgs),
}

/// `meridian site diff`.
#[derive(Debug, Args)]
pub(crate) struct SiteDiffArgs {
    /// The name of the site
    pub(crate) name: SiteName,
    /// The old revision [default: the one before the newest]
    pub(crate) from: Option<u64>,
    /// The new revision [default: the newest]
    pub(crate) to: Option<u64>,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian site rollback`.
#[derive(Debug, Args)]
#[command(after_help = "\
A rollback purges what `site put` of that revision would. Each one without --to goes one change
further back. With --to, it is safe to repeat.

Examples:
  meridian site rollback shop
  meridian site rollback shop --to 41")]
pub(crate) struct SiteRollbackArgs {
    /// The name of the site
    pub(crate) name: SiteName,
    /// The revision to restore [default: the one before the last change]
    #[arg(long, value_name = "REVISION")]
    pub(crate) to: Option<u64>,
    /// Also purge the site, if the undone rules have cached something wrongly
    #[arg(long)]
    pub(crate) purge: bool,
    /// Purge only what the change requires; this is the default
    #[arg(long, conflicts_with = "purge")]
    pub(crate) keep_cached: bool,
    /// Go ahead even if it purges a whole site whose origin is down, or only some edges accept it
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) write: SiteWriteArgs,
}

/// `meridian site try`.
#[derive(Debug, Args)]
#[command(after_help = "\
Clients are not affected. The exit status is 1 if different responses would share a cache key, or if
the site had no request.

Examples:
  meridian site try shop shop.toml --for 5m
  meridian site try shop shop.toml --requests 10000 --json")]
pub(crate) struct SiteTryArgs {
    /// The name of the site
    pub(crate) name: SiteName,
    /// The proposed site file
    pub(crate) file: PathBuf,
    /// How long to observe the traffic
    #[arg(long = "for", value_name = "DURATION", default_value = "5m")]
    pub(crate) duration: HumanDuration,
    /// End early after at least this many requests
    #[arg(long, value_name = "N")]
    pub(crate) requests: Option<NonZeroU64>,
    #[command(flatten)]
    pub(crate) single: SingleEdgeArgs,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian site test`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each test gets a new edge inside this process. With --live, the steps go to the edges of a running
cluster instead. The exit status is 1 if a test fails.

Examples:
  meridian site test tests.toml --site site.toml --junit report.xml
  meridian site test release.toml --live
  meridian site test --preset wordpress --origin http://127.0.0.1:8000
  meridian site test --preset wordpress --print >tests.toml")]
pub(crate) struct SiteTestArgs {
    /// The test file [default: the tests of --preset]
    #[arg(required_unless_present = "preset")]
    pub(crate) tests: Option<PathBuf>,
    /// The site file [default: site.toml next to the test file, if it exists]
    #[arg(long, value_name = "FILE")]
    pub(crate) site: Option<PathBuf>,
    /// The application, in place of the site's origins
    #[arg(long, value_name = "URL")]
    pub(crate) origin: Option<OriginUrl>,
    /// Add this preset to the site: wordpress, drupal, django, nextjs or spa
    #[arg(long, value_name = "NAME")]
    pub(crate) preset: Option<Preset>,
    /// The Host of requests for a path [default: the site's first host, or else the origin's address]
    #[arg(long)]
    pub(crate) host: Option<String>,
    /// Also write a JUnit report
    #[arg(long, value_name = "FILE")]
    pub(crate) junit: Option<PathBuf>,
    /// Print the tests of --preset instead of running them
    #[arg(long, requires = "preset", conflicts_with_all = ["tests", "site", "origin", "host", "junit", "json"])]
    pub(crate) print: bool,
    /// Test the running cluster; a step can then have a `region`
    #[arg(long, conflicts_with_all = ["site", "origin", "preset"])]
    pub(crate) live: bool,
    /// Allow purges in a cluster that `meridian up` does not run, or while the origin is down
    #[arg(long, requires = "live")]
    pub(crate) force: bool,
    /// PEM file with the CAs to trust for https:// URLs [default: the system's CAs]
    #[arg(long, value_name = "FILE", requires = "live")]
    pub(crate) ca: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian site add`.
#[derive(Debug, Args)]
pub(crate) struct SiteAddArgs {
    /// The name of the site
    pub(crate) name: SiteName,
    /// Its hosts, such as shop.example or '*.shop.example'
    #[arg(value_name = "HOST", required = true)]
    pub(crate) hosts: Vec<HostPattern>,
    /// Its origin: http://, https://, h2c:// or unix:; repeatable, in order of preference
    #[arg(long = "origin", value_name = "URL", required = true)]
    pub(crate) origins: Vec<OriginRef>,
    #[command(flatten)]
    pub(crate) write: SiteWriteArgs,
}

/// `meridian site put`.
#[derive(Debug, Args)]
#[command(after_help = "\
With --stages, the exit status is 1 if the rollout is rolled back or aborted. Ctrl-C does not stop it.

Examples:
  meridian site put shop shop.toml
  meridian site put shop shop.toml --dry-run
  meridian site put shop shop.toml --stages nrt,fra,rest --hold 5m")]
pub(crate) struct SitePutArgs {
    /// The name of the site
    pub(crate) name: SiteName,
    /// The site file, or the output of `site get` with or without --json
    pub(crate) file: PathBuf,
    /// Refuse other changes of the site from now on, and name this place for them; for a job that applies FILE at each start, so it first waits up to --timeout for the nodes
    #[arg(long, value_name = "PLACE")]
    pub(crate) home: Option<String>,
    /// Only report what would change, and which cached responses it would drop
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Also purge the site, so that cached responses follow the new rules
    #[arg(long)]
    pub(crate) purge: bool,
    /// Go ahead even if it purges a whole site whose origin is down, or only some edges accept it
    #[arg(long)]
    pub(crate) force: bool,
    /// Roll it out to these regions in order, then to the rest; roll back if errors or origin requests rise
    #[arg(long, value_name = "REGIONS", value_delimiter = ',', conflicts_with = "purge")]
    pub(crate) stages: Vec<Region>,
    /// The min duration of each stage [default: 2m]
    #[arg(long, value_name = "DURATION", requires = "stages", conflicts_with = "purge")]
    pub(crate) hold: Option<HumanDuration>,
    /// By how much the share of 4xx, 5xx or origin requests may rise [default: 2%]
    #[arg(long, value_name = "SHARE", requires = "stages", conflicts_with = "purge", value_parser = parse_percentage)]
    pub(crate) tolerate: Option<f64>,
    /// The min requests of each stage [default: 200]
    #[arg(long, value_name = "N", requires = "stages", conflicts_with = "purge")]
    pub(crate) min_requests: Option<NonZeroU64>,
    /// Return once the rollout has started
    #[arg(long, requires = "stages", conflicts_with = "purge")]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) write: SiteWriteArgs,
}

/// `meridian site promote`.
#[derive(Debug, Args)]
pub(crate) struct SitePromoteArgs {
    /// The name of the site
    pub(crate) name: SiteName,
    /// Skip all remaining stages
    #[arg(long)]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// What commands that write a site have in common.
#[derive(Debug, Args)]
pub(crate) struct SiteWriteArgs {
    /// How long to wait for the replicas to store it (at least 15s), and again for the edges to apply it
    #[arg(long, value_name = "DURATION", default_value = "30s")]
    pub(crate) timeout: HumanDuration,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian site move`.
#[derive(Debug, Args)]
#[command(after_help = "\
A site is changed either in its file, or with commands and in the console. After this command, delete
the site from the files. To move it back, write the output of `site get` to the files, reload, and
run `site remove`.

Examples:
  meridian site move shop")]
pub(crate) struct SiteMoveArgs {
    /// The name of the site
    pub(crate) name: SiteName,
    #[command(flatten)]
    pub(crate) write: SiteWriteArgs,
}

/// `meridian site remove|abort`.
#[derive(Debug, Args)]
pub(crate) struct SiteEndArgs {
    /// The name of the site
    pub(crate) name: SiteName,
    /// Go ahead even if it purges a whole site whose origin is down
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian site get|history|status`.
#[derive(Debug, Args)]
pub(crate) struct SiteNameArgs {
    /// The name of the site
    pub(crate) name: SiteName,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}
