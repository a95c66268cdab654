//! Which disk caches a start of `up` keeps.
//!
//! # Invariants
//! - Edges decide what a change of rules outdates, as in a reload. `up` deletes a disk only for what
//!   they cannot see, such as another server behind `origin-1`.
//! - While the origin is failing, only `--fresh` or another site deletes cached responses.

use std::fs;
use std::path::{Path, PathBuf};

use meridian_config::edge::Site;
use meridian_config::units::NodeName;
use serde_json::json;
use xxhash_rust::xxh3::xxh3_64;

use crate::commands::up::dir::{ClusterDir, remove_dir};
use crate::commands::up::error::UpError;
use crate::commands::up::options::Options;
use crate::commands::up::saved_options::SavedOptions;

/// What the responses on the disks were cached for. Its file has one line for each field. Up to
/// 0.4.0, both were in one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CacheId {
    source: String,
    rules: String,
}

impl CacheId {
    /// `None` without disks. `port` is the site's port.
    pub(super) fn from_options(options: &Options, port: u16) -> Option<Self> {
        options.disk?;
        let SavedOptions { site, profile, .. } = options.to_saved();
        // A web server that gets this address as `Host` may embed it in its pages.
        let address = match (options.preserve_host, options.listen) {
            (false, _) => "None".to_owned(),
            (true, None) => format!("Some(({port}, None))"),
            (true, Some(ip)) => format!("Some(({port}, Some({ip})))"),
        };
        let file = options.site_file.as_ref().map(|file| format_rules_id(&file.loaded.site));
        let preset = options.preset.map(|preset| format!(", {}", preset.name()));
        Some(Self {
            source: format!("{site}, {profile}, {address}"),
            rules: file.into_iter().chain(preset).collect(),
        })
    }

    /// The rules in the `saved` file. `None`: its disks cannot be used.
    fn find_saved_rules<'a>(&self, saved: &'a str) -> Option<&'a str> {
        let rest = saved.strip_prefix(&self.source)?;
        // Edges of earlier releases did not record enough about their rules.
        rest.strip_prefix('\n').or((rest == self.rules).then_some(rest))
    }
}

fn format_rules_id(site: &Site) -> String {
    format!(", {:x}", xxh3_64(json!(site).to_string().as_bytes()))
}

/// Records an edit that the running edges have applied.
pub(super) fn record_edit(dir: &ClusterDir, old: &Site, new: &Site) -> Result<(), UpError> {
    let file = dir.cache_id_file();
    let saved = fs::read_to_string(&file).map_err(UpError::file("read", &file))?;
    let text = saved.replace(&format_rules_id(old), &format_rules_id(new));
    fs::write(&file, text).map_err(UpError::file("write", file))
}

/// What a start does with the disks of the last run.
#[derive(Debug)]
pub(super) struct DiskPlan {
    id: Option<CacheId>,
    is_same_source: bool,
    to_delete: Vec<PathBuf>,
    /// Whether the disks that stay have responses from other rules.
    pub(super) has_new_rules: bool,
}

impl DiskPlan {
    /// Keeps the disks of `edges` if they have the source of `id`: another site would have the same
    /// cache keys. Unused disks go, because they would miss this run's withdrawals.
    pub(super) fn new(
        dir: &ClusterDir,
        id: Option<CacheId>,
        edges: &[&NodeName],
    ) -> Result<Self, UpError> {
        let saved = fs::read_to_string(dir.cache_id_file()).unwrap_or_default();
        let saved_rules = id.as_ref().and_then(|id| id.find_saved_rules(&saved));
        let is_same_source = saved_rules.is_some();
        let is_kept =
            |disk: &PathBuf| is_same_source && edges.iter().any(|edge| *disk == dir.disk_dir(edge));
        let (kept, to_delete): (Vec<_>, _) = dir.list_disk_dirs()?.into_iter().partition(is_kept);
        let has_new_rules = saved_rules != id.as_ref().map(|id| id.rules.as_str())
            && kept.iter().any(|disk| has_responses(disk));
        Ok(Self { id, is_same_source, to_delete, has_new_rules })
    }

    /// Refuses to delete responses that the origin cannot replace now.
    pub(super) async fn check_loss(
        &self,
        options: &Options,
        dir: &ClusterDir,
    ) -> Result<(), UpError> {
        let site = options.to_saved().site;
        let lost = self.to_delete.iter().filter(|disk| has_responses(disk));
        let lost: Vec<_> = lost.map(|disk| format!("\n  {}", disk.display())).collect();
        let is_same_site = dir.last_options().is_some_and(|last| last.site == site);
        if lost.is_empty() || !is_same_site || !options.site.is_failing().await {
            return Ok(());
        }
        let flags = if self.is_same_source {
            "--regions and --edges that include their edges"
        } else {
            "the --disk, --profile, --port, --listen and --preserve-host of the last run"
        };
        Err(UpError::Option(format!(
            "the origin {site} is failing, and this start would delete cached pages. To keep them, \
             use {flags}. To start without them, delete:{}",
            lost.concat()
        )))
    }

    pub(super) fn apply(&self, dir: &ClusterDir) -> Result<(), UpError> {
        for disk in &self.to_delete {
            let removed = remove_dir(disk);
            // An edge of a killed `up` may still be writing. For an unused disk, the next start retries.
            if !self.is_same_source {
                removed?;
            }
        }
        // Without disks the file is empty, so the next run with disks starts with empty caches.
        let text =
            self.id.as_ref().map(|id| format!("{}\n{}", id.source, id.rules)).unwrap_or_default();
        let file = dir.cache_id_file();
        if fs::read_to_string(&file).is_ok_and(|saved| saved == text) {
            return Ok(());
        }
        fs::write(&file, text).map_err(UpError::file("write", file))
    }
}

fn has_responses(disk: &Path) -> bool {
    let mut files = fs::read_dir(disk).into_iter().flatten().flatten();
    files.any(|file| file.path().extension().is_some_and(|extension| extension == "segment"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command};
    use crate::commands::up::options::StartMode;

    fn parse_options(words: &str) -> Options {
        let words = ["meridian", "up"].into_iter().chain(words.split_whitespace());
        let Command::Up(args) = Cli::try_parse_from(words).unwrap().command else { panic!() };
        Options::from_args(&args).unwrap()
    }

    fn build_id(words: &str) -> Option<CacheId> {
        let options = parse_options(words);
        CacheId::from_options(&options, options.port)
    }

    #[test]
    fn disks_are_emptied_when_the_same_request_gets_something_else() {
        let server = "http://127.0.0.1:3000";
        let rows = [
            (server, "--edges 2 --regions fra", "fra-1", true),
            (server, "--preset wordpress", "fra-1", true),
            (server, "--regions iad", "iad-1", false),
            (server, "--profile rfc", "fra-1", false),
            (server, "--preserve-host no", "fra-1", false),
            (server, "--listen 0.0.0.0", "fra-1", false),
            (server, "--port 9000", "fra-1", false),
            (server, "--disk off", "fra-1", false),
            ("", server, "fra-1", false),
            ("", "--port 9000", "fra-1", true), // its pages do not name their address
        ];
        for (site, added, next_edge, is_kept) in rows {
            let temp = tempfile::tempdir().unwrap();
            let dir =
                ClusterDir::open(temp.path(), StartMode::Continue, &parse_options("").to_saved())
                    .unwrap();
            dir.create_dirs(StartMode::Continue).unwrap();
            let start = |words: &str, edge: &str| {
                let plan = DiskPlan::new(&dir, build_id(words), &[&edge.parse().unwrap()]).unwrap();
                plan.apply(&dir).unwrap();
                plan.has_new_rules
            };
            start(site, "fra-1");
            let disk = dir.disk_dir(&"fra-1".parse().unwrap());
            let other = disk.with_file_name("sites.json");
            fs::create_dir_all(&disk).unwrap();
            fs::write(disk.join("1.segment"), "a response").unwrap();
            fs::write(&other, "[]").unwrap();
            let has_new_rules = start(&format!("{site} {added}"), next_edge);
            assert_eq!(has_new_rules, added.contains("preset"), "{added}");
            assert_eq!((disk.exists(), other.exists()), (is_kept, true), "{added}");
        }
    }

    #[test]
    fn disks_of_earlier_releases_need_the_same_rules() {
        let saved = "http://127.0.0.1:3000, cdn, Some((8080, None)), wordpress";
        for (preset, is_kept) in
            [("--preset wordpress", true), ("--preset nextjs", false), ("", false)]
        {
            let id = build_id(&format!("http://127.0.0.1:3000 --port 8080 {preset}")).unwrap();
            assert_eq!(id.find_saved_rules(saved).is_some(), is_kept, "{preset}");
        }
    }
}
