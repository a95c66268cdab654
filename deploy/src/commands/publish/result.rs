//! The output of `publish` and `rollback`, as text and JSON.

use meridian_origin::manifest::Manifest;
use meridian_origin_release::report::{Report, Skipped};
use meridian_origin_release::site::Release;
use meridian_support::error::CommandError;
use meridian_support::purging::list_pending;
use meridian_support::table::Table;
use serde::Serialize;

use crate::cli::publish::RolloutArgs;
use crate::commands::publish::deltas::Delta;
use crate::commands::publish::origin::{ReleaseInfo, UploadStats};
use crate::commands::publish::rollout::{OWN_CONTENT, RolloutResult};
use crate::commands::publish::upload::Upload;

/// Max lines per list in the text output. JSON is not truncated.
const MAX_LISTED: usize = 20;

/// The result of a publication.
#[derive(Debug, Serialize)]
pub(crate) struct PublishResult {
    #[serde(flatten)]
    pub(crate) rolled: RolloutResult,
    /// Number of files.
    files: usize,
    /// Number of files that also have a versioned name.
    versioned: usize,
    /// Uploaded data per origin.
    sent: Vec<UploadStats>,
    deltas: Vec<Delta>,
    references: Report,
}

impl PublishResult {
    pub(crate) fn new(
        release: &Release,
        sent: Vec<UploadStats>,
        rolled: RolloutResult,
        deltas: Vec<Delta>,
    ) -> Self {
        let (files, versioned) = count_files(release);
        Self { rolled, files, versioned, sent, deltas, references: release.report.clone() }
    }
}

/// What publishing would change, for `--dry-run`.
#[derive(Debug, Serialize)]
pub(crate) struct PublishPlan {
    release: String,
    /// The current release.
    current: Option<String>,
    files: usize,
    versioned: usize,
    /// The number of file contents that are not in the current release. `new_bytes` is their total
    /// size.
    new_contents: usize,
    new_bytes: u64,
    /// Unversioned paths whose content would change.
    changed: Vec<String>,
    /// Each file with its versioned name.
    names: Vec<(String, String)>,
    references: Report,
}

impl PublishPlan {
    pub(crate) fn new(
        release: &Release,
        upload: &Upload,
        current: Option<&(String, Manifest)>,
    ) -> Self {
        let (files, versioned) = count_files(release);
        let empty = Manifest::default();
        let before = current.map_or(&empty, |(_, manifest)| manifest);
        let existing = before.blob_sizes();
        let new: Vec<u64> = upload
            .manifest
            .blob_sizes()
            .into_iter()
            .filter(|(sha256, _)| !existing.contains_key(sha256))
            .map(|(_, size)| size)
            .collect();
        let versions = release.files.iter().filter(|(path, file)| **path != file.source);
        Self {
            release: upload.manifest.name(),
            current: current.map(|(release, _)| release.clone()),
            files,
            versioned,
            new_contents: new.len(),
            new_bytes: new.iter().sum(),
            changed: upload.manifest.changed_paths(before),
            names: versions.map(|(path, file)| (file.source.clone(), path.clone())).collect(),
            references: release.report.clone(),
        }
    }
}

/// The number of files, and of those with a versioned name.
fn count_files(release: &Release) -> (usize, usize) {
    let originals = release.files.iter().filter(|(path, file)| **path == file.source).count();
    (originals, release.files.len() - originals)
}

pub(crate) fn format_published(published: &PublishResult) -> String {
    let PublishResult { rolled: done, files, versioned, sent, deltas, references } = published;
    let bytes: u64 = sent.iter().map(|sent| sent.bytes).sum();
    let left = match references.left.len() {
        0 => String::new(),
        left => format!("{left} references are not rewritten: --dry-run lists them\n"),
    };
    let saving = match deltas.len() {
        0 => String::new(),
        files => format!(
            "deltas for {files} of them: returning browsers download {} bytes instead of {}\n",
            deltas.iter().map(|delta| delta.bytes).sum::<u64>(),
            deltas.iter().map(|delta| delta.full_bytes).sum::<u64>(),
        ),
    };
    format!(
        "{}{files} files, {versioned} of them with a versioned name; {bytes} bytes sent\n{saving}{left}",
        format_rollout(done),
    )
}

pub(crate) fn format_plan(plan: &PublishPlan) -> String {
    let mut names = Table::default().text_col("file").text_col("versioned name");
    for (file, name) in plan.names.iter().take(MAX_LISTED) {
        names.add_row([file.clone(), name.clone()]);
    }
    format!(
        "release {}, instead of {}: nothing was sent\n\
         {} files, {} of them with a versioned name, {} references rewritten\n\
         {} files to upload, {} bytes\n{}\n{names}{}{}",
        plan.release,
        plan.current.as_deref().unwrap_or("no release"),
        plan.files,
        plan.versioned,
        plan.references.rewritten,
        plan.new_contents,
        plan.new_bytes,
        format_paths("to purge", &plan.changed),
        format_omitted(plan.names.len()),
        format_skipped(&plan.references)
    )
}

pub(crate) fn format_rollout(rolled: &RolloutResult) -> String {
    let before = rolled.before.as_deref().unwrap_or("no release");
    let mut text = match rolled.release.as_str() {
        OWN_CONTENT => format!("the origin's own content is served again; before: {before}\n"),
        release => format!("release {release} is active; before: {before}\n"),
    };
    text.push_str(&match &rolled.purge {
        None => "nothing to purge: no page has changed\n".to_owned(),
        Some(purge) => {
            let edges = &purge.receipt.edges;
            let what = match rolled.changed.len() {
                0 => "everything".to_owned(), // the origin's own content has no list of changes
                paths => format!("{paths} paths"),
            };
            let progress = format!("at {} of {} edges", edges.acked, edges.total);
            if list_pending(edges).is_empty() {
                format!("purged {what} {progress}\n")
            } else {
                format!("purge accepted: {what}; applied {progress} so far\n")
            }
        }
    });
    if let Some(verified) = &rolled.verified {
        let edges = verified.edges.join(", ");
        text.push_str(&format!("{} files compared on {edges}\n", verified.files));
        text.extend(verified.wrong.iter().map(|wrong| format!("  {wrong}\n")));
    }
    text
}

pub(crate) fn format_releases(releases: &[ReleaseInfo]) -> String {
    if releases.is_empty() {
        return "no release has been published yet\n".to_owned();
    }
    let columns =
        Table::default().text_col("release").text_col("state").text_col("time").text_col("token");
    let mut table = columns.num_col("files").num_col("bytes");
    for info in releases {
        let unreadable = if info.unreadable.is_some() { ", unreadable" } else { "" };
        table.add_row([
            info.release.clone(),
            format!("{}{unreadable}", info.state),
            info.at.clone(),
            info.by.clone(),
            info.files.to_string(),
            info.bytes.to_string(),
        ]);
    }
    table.to_string()
}

fn format_paths(verb: &str, paths: &[String]) -> String {
    let shown: String = paths.iter().take(MAX_LISTED).map(|path| format!("  {path}\n")).collect();
    format!("{verb}: {} paths\n{shown}{}", paths.len(), format_omitted(paths.len()))
}

fn format_omitted(total: usize) -> String {
    if total > MAX_LISTED {
        format!("  and {} more: --json has all\n", total - MAX_LISTED)
    } else {
        String::new()
    }
}

/// Formats the references that were not rewritten, possibly broken ones first.
fn format_skipped(references: &Report) -> String {
    if references.left.is_empty() {
        return String::new();
    }
    let mut left: Vec<&Skipped> = references.left.iter().collect();
    left.sort_by_key(|left| !left.why.is_suspicious());
    let mut table =
        Table::default().text_col("file").text_col("reference").text_col("not rewritten: it");
    for entry in left.iter().take(MAX_LISTED) {
        let reference = entry.reference.clone().unwrap_or_default();
        let short: String = reference.chars().take(60).collect();
        table.add_row([entry.file.clone(), short, entry.why.to_string()]);
    }
    format!("\n{table}{}", format_omitted(left.len()))
}

/// Fails if an edge has not applied the purge, or has served a wrong response.
pub(crate) fn check_rollout(
    rolled: &RolloutResult,
    args: &RolloutArgs,
) -> Result<(), CommandError> {
    let missing = rolled.purge.iter().flat_map(|purge| purge.missing.iter().cloned());
    let missing: Vec<String> = missing.collect();
    if !missing.is_empty() {
        return Err(CommandError::Failed(format!(
            "the release is active and the purge is saved, but after {} it is still not \
             applied by {}: clients there may still get old pages",
            args.timeout,
            missing.join(", ")
        )));
    }
    match rolled.verified.as_ref().map(|verified| verified.wrong.len()) {
        None | Some(0) => Ok(()),
        Some(wrong) => {
            Err(CommandError::Failed(format!("{wrong} responses of edges differ from the release")))
        }
    }
}
