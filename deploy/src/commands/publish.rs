//! `meridian publish` and `meridian rollback`: sites with versioned URLs, switched atomically.
//!
//! Steps: [`site_dir`] reads the files, `meridian-origin-release` versions their names and rewrites
//! references, [`upload`] prepares the upload, [`origin`] sends it to one origin, [`rollout`]
//! switches the origins and purges, [`verify`] checks what clients receive, [`deltas`] precomputes
//! deltas from the previous release, and [`result`] formats the output.

mod deltas;
pub(crate) mod origin;
mod result;
mod rollout;
pub(crate) mod site_dir;
mod upload;
mod verify;

use std::sync::Arc;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use meridian_origin::manifest::Manifest;
use meridian_origin_release::site::{Options, Release};
use meridian_origin_release::version_assets;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, write_result};
use meridian_support::runtime::runtime;

use crate::cli::publish::{PublishArgs, RollbackArgs};
use crate::commands::publish::origin::{OriginClient, ReleaseInfo, UploadStats};
use crate::commands::publish::result::{PublishPlan, PublishResult, check_rollout};
use crate::commands::publish::rollout::{OWN_CONTENT, Rollout, RolloutResult};
use crate::commands::publish::site_dir::SiteDir;
use crate::commands::publish::upload::Upload;

/// Publishes a directory.
pub(crate) fn publish(args: &PublishArgs) -> Result<(), CommandError> {
    let (dir, release) = build_release(args)?;
    let upload = Arc::new(Upload::new(&release, &dir));
    let format = Format::from_flag(args.rollout.target.json);
    if args.dry_run {
        let planned = runtime(1)?.block_on(plan_dry_run(args, &release, &upload))?;
        return write_result(&planned, format, result::format_plan);
    }
    let rollout = Rollout::find(&args.rollout)?;
    let published = runtime(1)?.block_on(async {
        let sent = upload_to_origins(&rollout, &upload).await?;
        let outcome = rollout.activate(Some(Arc::new(upload.manifest.clone()))).await?;
        let deltas =
            deltas::warm_deltas(&rollout, outcome.before.as_deref(), &upload.manifest).await;
        Ok::<_, CommandError>(PublishResult::new(
            &release,
            sent,
            outcome,
            deltas.unwrap_or_default(),
        ))
    })?;
    write_result(&published, format, result::format_published)?;
    check_rollout(&published.rolled, &args.rollout)
}

/// Reads the directory and builds a release from it.
fn build_release(args: &PublishArgs) -> Result<(SiteDir, Release), CommandError> {
    let options = Options {
        integrity: args.integrity,
        keep: args.keep.clone(),
        hashed: args.immutable.clone(),
    };
    let dir = SiteDir::read(&args.folder)?;
    let release = version_assets(&dir.site, &options);
    Ok((dir, release))
}

/// Uploads the missing files to every origin.
async fn upload_to_origins(
    rollout: &Rollout<'_>,
    upload: &Arc<Upload>,
) -> Result<Vec<UploadStats>, CommandError> {
    let deadline = rollout.deadline();
    let mut all = Vec::new();
    for origin in &rollout.origins {
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
        let style = format!("{} {{bytes}} uploaded, {{bytes_per_sec}}", origin.url);
        if let Ok(style) = ProgressStyle::with_template(&style) {
            bar.set_style(style);
        }
        all.push(origin.upload(upload, &bar, deadline).await?);
        bar.finish_and_clear();
    }
    Ok(all)
}

/// Computes what publishing would change; with fewer details if there is no cluster.
async fn plan_dry_run(
    args: &PublishArgs,
    release: &Release,
    upload: &Upload,
) -> Result<PublishPlan, CommandError> {
    let current = match Rollout::find(&args.rollout) {
        Ok(rollout) => fetch_current(&rollout.origins).await?,
        Err(CommandError::Cluster(_)) => None,
        Err(error) => return Err(error),
    };
    Ok(PublishPlan::new(release, upload, current.as_ref()))
}

/// The release that the first origin serves, if any.
async fn fetch_current(
    origins: &[OriginClient],
) -> Result<Option<(String, Manifest)>, CommandError> {
    let Some(origin) = origins.first() else { return Ok(None) };
    let Some(release) = origin.list_releases().await?.current else { return Ok(None) };
    let manifest = origin.fetch_manifest(&release).await?;
    Ok(Some((release, manifest)))
}

/// Rolls back to an earlier release.
pub(crate) fn rollback(args: &RollbackArgs) -> Result<(), CommandError> {
    let rollout = Rollout::find(&args.rollout)?;
    let format = Format::from_flag(args.rollout.target.json);
    let runtime = runtime(1)?;
    let first = rollout.origins.first();
    let first = first.ok_or_else(|| CommandError::Usage("there is no origin".to_owned()))?;
    let listed = runtime.block_on(first.list_releases())?;
    let Some(wanted) = &args.release else {
        return write_result(&listed.releases, format, |info| result::format_releases(info));
    };
    let outcome: RolloutResult = if wanted == OWN_CONTENT {
        runtime.block_on(rollout.activate(None))?
    } else {
        let info = find_release(wanted, &listed.releases).map_err(CommandError::Usage)?;
        runtime.block_on(async {
            let manifest = first.fetch_manifest(&info.release).await?;
            rollout.activate(Some(Arc::new(manifest))).await
        })?
    };
    write_result(&outcome, format, result::format_rollout)?;
    check_rollout(&outcome, &args.rollout)
}

/// Finds the release for `wanted`: `previous`, a name, or a prefix of one.
fn find_release<'k>(wanted: &str, info: &'k [ReleaseInfo]) -> Result<&'k ReleaseInfo, String> {
    if wanted == "previous" {
        let previous = info.iter().find(|info| info.state == "kept");
        return previous.ok_or_else(|| "there is no previous release".to_owned());
    }
    let mut found = info.iter().filter(|info| info.release.starts_with(wanted));
    match (found.next(), found.next()) {
        (Some(one), None) => Ok(one),
        (Some(_), Some(_)) => {
            Err(format!("several releases start with {wanted}: use a longer name"))
        }
        (None, _) => {
            let names = info.iter().map(|info| info.release.as_str()).chain([OWN_CONTENT]);
            let names = Vec::from_iter(names).join(", ");
            Err(format!("there is no release {wanted}; there is {names}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::find_release;
    use crate::commands::publish::origin::ReleaseInfo;

    #[test]
    fn finds_releases_by_unique_prefixes() {
        let known = |release: &str, state: &str| ReleaseInfo {
            release: release.to_owned(),
            state: state.to_owned(),
            at: String::new(),
            by: String::new(),
            files: 1,
            bytes: 1,
            unreadable: None,
        };
        let all = [known("ab1", "prepared"), known("ab2", "current"), known("cd3", "kept")];
        let rows = [
            ("previous", Some("cd3")),
            ("c", Some("cd3")),
            ("ab2", Some("ab2")),
            ("ab", None),
            ("x", None),
        ];
        for (wanted, want) in rows {
            let found = find_release(wanted, &all).ok().map(|known| known.release.as_str());
            assert_eq!(found, want, "{wanted}");
        }
        assert!(find_release("previous", &all[..2]).is_err());
    }
}
