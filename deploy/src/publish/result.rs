//! The output of `publish` and `rollback`, as text and JSON.

use meridian_origin::manifest::Manifest;
use meridian_origin_release::report::{Left, Report};
use meridian_origin_release::site::Release;
use serde::Serialize;

use crate::cli::publish::RolloutArgs;
use crate::error::CommandError;
use crate::publish::cargo::Cargo;
use crate::publish::deltas::Delta;
use crate::publish::origin::{Known, Sent};
use crate::publish::rollout::{FOLDER, Rolled};
use crate::table::Table;

/// Limit of lines per list in the text output. JSON contains all.
const SHOWN: usize = 20;

/// The result of a publication.
#[derive(Debug, Serialize)]
pub(crate) struct Published {
    #[serde(flatten)]
    pub(crate) rolled: Rolled,
    /// Number of files.
    files: usize,
    /// Number of files that also have a versioned name.
    versioned: usize,
    /// Uploaded data per origin.
    sent: Vec<Sent>,
    deltas: Vec<Delta>,
    references: Report,
}

impl Published {
    pub(crate) fn new(
        release: &Release,
        sent: Vec<Sent>,
        rolled: Rolled,
        deltas: Vec<Delta>,
    ) -> Self {
        let (files, versioned) = counts(release);
        Self { rolled, files, versioned, sent, deltas, references: release.report.clone() }
    }
}

/// The effects of a publication that was not executed.
#[derive(Debug, Serialize)]
pub(crate) struct Planned {
    release: String,
    /// The current release.
    current: Option<String>,
    files: usize,
    versioned: usize,
    /// Files that are not in the current release, and their bytes.
    new_contents: usize,
    new_bytes: u64,
    /// Paths whose content would change, without versioned ones.
    changed: Vec<String>,
    /// Each file with its versioned name.
    names: Vec<(String, String)>,
    references: Report,
}

impl Planned {
    pub(crate) fn new(
        release: &Release,
        cargo: &Cargo,
        current: Option<&(String, Manifest)>,
    ) -> Self {
        let (files, versioned) = counts(release);
        let none = Manifest::default();
        let before = current.map_or(&none, |(_, manifest)| manifest);
        let there = before.contents();
        let new: Vec<u64> = cargo
            .manifest
            .contents()
            .into_iter()
            .filter(|(sha256, _)| !there.contains_key(sha256))
            .map(|(_, size)| size)
            .collect();
        let versions = release.files.iter().filter(|(path, file)| **path != file.source);
        Self {
            release: cargo.manifest.name(),
            current: current.map(|(release, _)| release.clone()),
            files,
            versioned,
            new_contents: new.len(),
            new_bytes: new.iter().sum(),
            changed: cargo.manifest.changes(before),
            names: versions.map(|(path, file)| (file.source.clone(), path.clone())).collect(),
            references: release.report.clone(),
        }
    }
}

/// The number of files, and of those with a versioned name.
fn counts(release: &Release) -> (usize, usize) {
    let own = release.files.iter().filter(|(path, file)| **path == file.source).count();
    (own, release.files.len() - own)
}

pub(crate) fn published(published: &Published) -> String {
    let Published { rolled: done, files, versioned, sent, deltas, references } = published;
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
        rolled(done),
    )
}

pub(crate) fn planned(planned: &Planned) -> String {
    let mut names = Table::default().words("file").words("versioned name");
    for (file, name) in planned.names.iter().take(SHOWN) {
        names.row([file.clone(), name.clone()]);
    }
    format!(
        "release {}, instead of {}: nothing was sent\n\
         {} files, {} of them with a versioned name, {} references rewritten\n\
         {} new contents, {} bytes\n{}\n{names}{}{}",
        planned.release,
        planned.current.as_deref().unwrap_or("no release"),
        planned.files,
        planned.versioned,
        planned.references.rewritten,
        planned.new_contents,
        planned.new_bytes,
        listed("to purge", &planned.changed),
        more(planned.names.len()),
        left(&planned.references)
    )
}

pub(crate) fn rolled(rolled: &Rolled) -> String {
    let before = rolled.before.as_deref().unwrap_or("no release");
    let mut text = match rolled.release.as_str() {
        FOLDER => format!("the origin's own content is served again; before: {before}\n"),
        release => format!("release {release} is active; before: {before}\n"),
    };
    text.push_str(&match &rolled.purge {
        None => "nothing to purge: no page has changed\n".to_owned(),
        Some(purge) => {
            let edges = &purge.receipt.edges;
            let what = match rolled.changed.len() {
                0 => "everything".to_owned(), // the content has no list of changes
                paths => format!("{paths} paths"),
            };
            format!("purged {what} at {} of {} edges\n", edges.acked, edges.total)
        }
    });
    if let Some(verified) = &rolled.verified {
        let edges = verified.edges.join(", ");
        text.push_str(&format!("{} files compared on {edges}\n", verified.files));
        text.extend(verified.wrong.iter().map(|wrong| format!("  {wrong}\n")));
    }
    text
}

pub(crate) fn releases(known: &[Known]) -> String {
    if known.is_empty() {
        return "no release has been published yet\n".to_owned();
    }
    let columns = Table::default().words("release").words("state").words("at").words("by");
    let mut table = columns.numbers("files").numbers("bytes");
    for one in known {
        let unreadable = if one.unreadable.is_some() { ", unreadable" } else { "" };
        table.row([
            one.release.clone(),
            format!("{}{unreadable}", one.state),
            one.at.clone(),
            one.by.clone(),
            one.files.to_string(),
            one.bytes.to_string(),
        ]);
    }
    table.to_string()
}

fn listed(verb: &str, paths: &[String]) -> String {
    let shown: String = paths.iter().take(SHOWN).map(|path| format!("  {path}\n")).collect();
    format!("{verb}: {} paths\n{shown}{}", paths.len(), more(paths.len()))
}

fn more(all: usize) -> String {
    if all > SHOWN {
        format!("  and {} more: --json has all\n", all - SHOWN)
    } else {
        String::new()
    }
}

/// References that were not rewritten, possibly broken ones first.
fn left(references: &Report) -> String {
    if references.left.is_empty() {
        return String::new();
    }
    let mut left: Vec<&Left> = references.left.iter().collect();
    left.sort_by_key(|left| !left.why.is_suspicious());
    let mut table = Table::default().words("file").words("reference").words("not rewritten: it");
    for one in left.iter().take(SHOWN) {
        let reference = one.reference.clone().unwrap_or_default();
        let short: String = reference.chars().take(60).collect();
        table.row([one.file.clone(), short, one.why.to_string()]);
    }
    format!("\n{table}{}", more(left.len()))
}

/// A release that is not active everywhere, or with wrong responses, is a failure.
pub(crate) fn judge(rolled: &Rolled, args: &RolloutArgs) -> Result<(), CommandError> {
    let missing = rolled.purge.iter().flat_map(|purge| purge.missing.iter().cloned());
    let missing: Vec<String> = missing.collect();
    if !missing.is_empty() {
        return Err(CommandError::Failed(format!(
            "the release is active and the purge is durable, but {} has passed before it was \
             applied by {}: clients there may still get old pages",
            args.timeout,
            missing.join(", ")
        )));
    }
    match rolled.verified.as_ref().map(|verified| verified.wrong.len()) {
        None | Some(0) => Ok(()),
        Some(wrong) => Err(CommandError::Failed(format!("{wrong} responses of edges are wrong"))),
    }
}
