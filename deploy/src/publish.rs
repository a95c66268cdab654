//! `meridian publish` and `meridian rollback`: sites with versioned URLs, switched atomically.
//!
//! In order: [`folder`] the files · `meridian-origin-release` names and references · [`cargo`] the
//! upload · [`origin`] one origin · [`rollout`] the switch, then the purge · [`verify`] the
//! responses for clients · [`deltas`] from the previous release · [`result`] the output.
//! [`serves`] names the current release.

mod cargo;
mod deltas;
pub(crate) mod folder;
pub(crate) mod origin;
mod result;
mod rollout;
pub(crate) mod serves;
mod verify;

use std::sync::Arc;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use meridian_origin::manifest::Manifest;
use meridian_origin_release::release;
use meridian_origin_release::site::{Options, Release};

use crate::cli::publish::{PublishArgs, RollbackArgs};
use crate::error::CommandError;
use crate::output::{Format, notice, write_result};
use crate::publish::cargo::Cargo;
use crate::publish::folder::Folder;
use crate::publish::origin::{Known, Origin, Sent};
use crate::publish::result::{Planned, Published, judge};
use crate::publish::rollout::{FOLDER, Rolled, Rollout};
use crate::run::runtime;

/// Files left out that are named; the others are counted.
const SHOWN: usize = 10;

/// Publishes a folder.
pub(crate) fn publish(args: &PublishArgs) -> Result<(), CommandError> {
    let (folder, release) = read(args)?;
    for skipped in folder.skipped.iter().take(SHOWN) {
        notice(&format!("not published: {skipped}"));
    }
    if let Some(more @ 1..) = folder.skipped.len().checked_sub(SHOWN) {
        notice(&format!("and {more} more files"));
    }
    let cargo = Arc::new(Cargo::pack(&release, &folder));
    let format = Format::of(args.rollout.target.json);
    if args.dry_run {
        let planned = runtime(1)?.block_on(plan(args, &release, &cargo))?;
        return write_result(&planned, format, result::planned);
    }
    let rollout = Rollout::find(&args.rollout)?;
    let published = runtime(1)?.block_on(async {
        let sent = send(&rollout, &cargo).await?;
        let rolled = rollout.roll(Some(Arc::new(cargo.manifest.clone()))).await?;
        let deltas =
            deltas::order_deltas(&rollout, rolled.before.as_deref(), &cargo.manifest).await;
        Ok::<_, CommandError>(Published::new(&release, sent, rolled, deltas.unwrap_or_default()))
    })?;
    write_result(&published, format, result::published)?;
    judge(&published.rolled, &args.rollout)
}

/// Reads the folder and creates a release.
fn read(args: &PublishArgs) -> Result<(Folder, Release), CommandError> {
    let options = Options {
        integrity: args.integrity,
        keep: args.keep.clone(),
        hashed: args.immutable.clone(),
    };
    let folder = Folder::read(&args.folder)?;
    let release = release(&folder.site, &options);
    Ok((folder, release))
}

/// Uploads the missing files to every origin.
async fn send(rollout: &Rollout<'_>, cargo: &Arc<Cargo>) -> Result<Vec<Sent>, CommandError> {
    let deadline = rollout.deadline();
    let mut all = Vec::new();
    for origin in &rollout.origins {
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
        let style = format!("{} {{bytes}} uploaded, {{bytes_per_sec}}", origin.url);
        if let Ok(style) = ProgressStyle::with_template(&style) {
            bar.set_style(style);
        }
        all.push(origin.receive(cargo, &bar, deadline).await?);
        bar.finish_and_clear();
    }
    Ok(all)
}

/// The effects of a publication; with fewer details if there is no cluster.
async fn plan(
    args: &PublishArgs,
    release: &Release,
    cargo: &Cargo,
) -> Result<Planned, CommandError> {
    let current = match Rollout::find(&args.rollout) {
        Ok(rollout) => current(&rollout.origins).await?,
        Err(CommandError::Cluster(_)) => None,
        Err(error) => return Err(error),
    };
    Ok(Planned::new(release, cargo, current.as_ref()))
}

/// The release that the first origin serves, if any.
async fn current(origins: &[Origin]) -> Result<Option<(String, Manifest)>, CommandError> {
    let Some(origin) = origins.first() else { return Ok(None) };
    let Some(release) = origin.listed().await?.current else { return Ok(None) };
    let manifest = origin.manifest(&release).await?;
    Ok(Some((release, manifest)))
}

/// Returns to an earlier release.
pub(crate) fn rollback(args: &RollbackArgs) -> Result<(), CommandError> {
    let rollout = Rollout::find(&args.rollout)?;
    let format = Format::of(args.rollout.target.json);
    let runtime = runtime(1)?;
    let first = rollout.origins.first();
    let first = first.ok_or_else(|| CommandError::Usage("there is no origin".to_owned()))?;
    let listed = runtime.block_on(first.listed())?;
    let Some(wanted) = &args.release else {
        return write_result(&listed.releases, format, |known| result::releases(known));
    };
    let rolled: Rolled = if wanted == FOLDER {
        runtime.block_on(rollout.roll(None))?
    } else {
        let known = chosen(wanted, &listed.releases).map_err(CommandError::Usage)?;
        runtime.block_on(async {
            let manifest = first.manifest(&known.release).await?;
            rollout.roll(Some(Arc::new(manifest))).await
        })?
    };
    write_result(&rolled, format, result::rolled)?;
    judge(&rolled, &args.rollout)
}

/// Finds the release for `wanted`: `previous`, a name, or the start of one.
fn chosen<'k>(wanted: &str, known: &'k [Known]) -> Result<&'k Known, String> {
    if wanted == "previous" {
        let before = known.iter().find(|known| known.state == "kept");
        return before.ok_or_else(|| "there is no previous release".to_owned());
    }
    let mut found = known.iter().filter(|known| known.release.starts_with(wanted));
    match (found.next(), found.next()) {
        (Some(one), None) => Ok(one),
        (Some(_), Some(_)) => {
            Err(format!("several releases start with {wanted}: use a longer name"))
        }
        (None, _) => {
            let names = known.iter().map(|known| known.release.as_str()).chain([FOLDER]);
            let names = Vec::from_iter(names).join(", ");
            Err(format!("there is no release {wanted}; there is {names}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::chosen;
    use crate::publish::origin::Known;

    #[test]
    fn finds_releases_by_unique_prefixes() {
        let known = |release: &str, state: &str| Known {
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
            let found = chosen(wanted, &all).ok().map(|known| known.release.as_str());
            assert_eq!(found, want, "{wanted}");
        }
        assert!(chosen("previous", &all[..2]).is_err());
    }
}
