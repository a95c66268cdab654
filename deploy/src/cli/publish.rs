//! Arguments of `meridian publish` and `meridian rollback`.

use std::path::PathBuf;

use clap::Args;
use meridian_config::pattern::PathPattern;
use meridian_config::units::HumanDuration;
use meridian_control_wire::wait::PurgeWait;
use meridian_support::args::TargetArgs;

/// `meridian publish`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each asset gets a fingerprinted name based on its SHA-256 (app.3f9a1c2e.css), which browsers cache
for a year. References are rewritten in HTML, CSS, JavaScript, import maps and web manifests. Those
that cannot be rewritten keep working under the original name, and are listed with the reason.

Only new files are uploaded. When all origins have all files, each switches to the release
atomically, and the URLs whose content changed are purged. The command returns when every edge has
applied the purge (see --wait). After a failure, run it again to resume.

Origins keep the assets of earlier releases (`releases.keep`), so open pages keep working.

Examples:
  meridian publish ./public
  meridian publish ./public --dry-run               show what would change
  meridian publish ./dist --immutable '/assets/*'   for names that already contain hashes
  meridian publish ./public --integrity --verify
  meridian rollback                                 list the releases")]
pub(crate) struct PublishArgs {
    /// The directory to publish
    #[arg(value_name = "DIR")]
    pub(crate) folder: PathBuf,
    /// Show the changes without publishing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Paths that are already fingerprinted: published unchanged and cached as immutable
    #[arg(long, value_name = "PATTERN")]
    pub(crate) immutable: Vec<PathPattern>,
    /// Paths that should not be fingerprinted
    #[arg(long, value_name = "PATTERN")]
    pub(crate) keep: Vec<PathPattern>,
    /// Add Subresource Integrity hashes to scripts and stylesheets
    #[arg(long)]
    pub(crate) integrity: bool,
    #[command(flatten)]
    pub(crate) rollout: RolloutArgs,
}

/// `meridian rollback`.
#[derive(Debug, Args)]
#[command(after_help = "\
Switches every origin to an earlier release and purges the URLs that change. Nothing is uploaded.

Examples:
  meridian rollback              list the releases
  meridian rollback previous     to the previous release
  meridian rollback 3f9a         to the release that starts with 3f9a
  meridian rollback folder       to the directory or sample site that `meridian up` started with")]
pub(crate) struct RollbackArgs {
    /// A release, a prefix of one, `previous`, or `folder` for the origin's own directory [default:
    /// list the releases]
    pub(crate) release: Option<String>,
    #[command(flatten)]
    pub(crate) rollout: RolloutArgs,
}

/// How a release is distributed.
#[derive(Debug, Args)]
pub(crate) struct RolloutArgs {
    /// The host of the site, if the edges serve several [default: the default site]
    #[arg(long)]
    pub(crate) host: Option<String>,
    /// Admin URL of an origin; repeatable [default: the origins of the local CDN]
    #[arg(long = "origin", value_name = "URL")]
    pub(crate) origins: Vec<String>,
    /// Wait until these edges have applied the purge: none, quorum, region:R or effective (all)
    #[arg(long, value_name = "EDGES", default_value = "effective")]
    pub(crate) wait: PurgeWait,
    /// Timeout for the origins, and again for the edges
    #[arg(long, value_name = "TIME", default_value = "60s")]
    pub(crate) timeout: HumanDuration,
    /// Fetch the changed pages and their assets from every edge, and compare hashes
    #[arg(long)]
    pub(crate) verify: bool,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}
