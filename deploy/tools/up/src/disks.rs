//! Which disk caches a start of `up` keeps.
//!
//! # Invariants
//! - Edges decide what a change of rules outdates, as in a reload. `up` deletes a disk only for what
//!   they cannot see, such as another server behind `origin-1`.
//! - While the origin is failing, only `--fresh` or another site deletes cached responses.

use std::fs;
use std::path::{Path, PathBuf};

use meridian_config::edge::{Edge, Site};
use meridian_config::file::read_text;
use meridian_config::load::parse;
use meridian_config::stored_site::{rename_old_keys, with_old_names};
use meridian_control_wire::site_change::DroppedPaths;
use meridian_edge::fingerprint::{ALL_PATHS, Depth, EdgeOrigins, compare_sites};
use meridian_edge::is_purged_by_upgrade;
use meridian_support::site_check::describe_dropped;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use crate::dir::{ClusterDir, remove_dir};
use crate::error::UpError;
use crate::options::Options;
use crate::plan::Node;
use crate::saved_options::SavedOptions;

/// What the responses on the disks were cached for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CacheId {
    /// Saved as one line.
    source: String,
    /// Up to 0.4.0, this followed in place of the line break. Those edges recorded too little about
    /// their rules, so their disks need the same ones.
    rules: String,
}

impl CacheId {
    /// `None` without disks. `port` is the site's port.
    pub(crate) fn from_options(options: &Options, port: u16) -> Option<Self> {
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

    fn matches(&self, saved: &str) -> bool {
        saved.strip_prefix(&self.source).is_some_and(|rest| rest == "\n" || rest == self.rules)
    }
}

fn format_rules_id(site: &Site) -> String {
    format!(", {:x}", xxh3_64(with_old_names(json!(site)).to_string().as_bytes()))
}

/// The site in the `file` of an edge from the last run, read as a part of the planned `config`: an
/// earlier release may have written keys that no longer exist.
fn read_last_site(file: &Path, config: &str) -> Option<Site> {
    let mut last: Value = toml::from_str(&read_text(file).ok()?).ok()?;
    let mut config: Value = toml::from_str(config).ok()?;
    let sites = config.get_mut("site")?;
    *sites = last.get_mut("site")?.take();
    rename_old_keys(sites);
    parse::<Edge>(&toml::to_string(&config).ok()?, file).ok()?.site.pop()
}

/// A change of the site since the last run.
#[derive(Debug)]
pub(crate) struct SiteEdit {
    pub(crate) old: Site,
    pub(crate) new: Site,
    /// What the edges drop when they start.
    pub(crate) dropped: Option<DroppedPaths>,
}

impl SiteEdit {
    /// Compares the planned `edge` with its file from the last run.
    fn find(dir: &ClusterDir, edge: &Node) -> Option<Self> {
        let file = dir.node_file(&edge.name);
        let old = read_last_site(&file, &edge.config)?;
        let new = parse::<Edge>(&edge.config, &file).ok()?.site.pop()?;
        if old == new {
            return None;
        }
        let outdated = compare_sites(&old, &new, &EdgeOrigins::new(), Depth::Content);
        let mut dropped = outdated.into_paths(old.name.as_str());
        if old.name != new.name {
            let site = old.name.to_string();
            dropped = Some(DroppedPaths {
                site,
                prefixes: vec![ALL_PATHS.to_owned()],
                keys: vec!["name".to_owned()],
            });
        }
        Some(Self { old, new, dropped })
    }
}

/// What a start does with the disks of the last run.
#[derive(Debug)]
pub(crate) struct DiskPlan {
    id: Option<CacheId>,
    is_same_source: bool,
    to_delete: Vec<PathBuf>,
    keeps_responses: bool,
    has_new_region: bool,
    /// A site that the edges purge because 0.4.0 or earlier has cached it.
    untrusted_site: Option<String>,
    /// `None` if no disk with responses stays.
    pub(crate) edit: Option<SiteEdit>,
}

impl DiskPlan {
    /// Keeps the disks of `edges` if they have the source of `id`: another site would have the same
    /// cache keys. Unused disks go, because they would miss this run's withdrawals.
    pub(crate) fn new(
        dir: &ClusterDir,
        id: Option<CacheId>,
        edges: &[&Node],
    ) -> Result<Self, UpError> {
        let saved = fs::read_to_string(dir.cache_id_file()).unwrap_or_default();
        let is_same_source = id.as_ref().is_some_and(|id| id.matches(&saved));
        let kept = if is_same_source { edges } else { &[] };
        let mut to_delete = dir.list_disk_dirs()?;
        to_delete.retain(|disk| kept.iter().all(|edge| *disk != dir.disk_dir(&edge.name)));
        let filled = kept.iter().find(|edge| has_responses(&dir.disk_dir(&edge.name)));
        let edit = filled.and_then(|edge| SiteEdit::find(dir, edge));
        let from_old_release = filled.filter(|_| !saved.ends_with('\n'));
        let untrusted_site = from_old_release.and_then(|edge| find_untrusted_site(dir, edge));
        let old_regions: Vec<_> = kept
            .iter()
            .filter(|edge| dir.disk_dir(&edge.name).exists())
            .map(|edge| edge.place.map(|place| place.code))
            .collect();
        let has_new_region =
            kept.iter().any(|edge| !old_regions.contains(&edge.place.map(|place| place.code)));
        Ok(Self {
            id,
            is_same_source,
            to_delete,
            keeps_responses: filled.is_some(),
            has_new_region,
            untrusted_site,
            edit,
        })
    }

    /// Refuses to delete responses that the origin cannot replace now.
    pub(crate) async fn check_loss(
        &self,
        options: &Options,
        dir: &ClusterDir,
    ) -> Result<(), UpError> {
        let SavedOptions { site, regions, .. } = options.to_saved();
        let lost = self.to_delete.iter().filter(|disk| has_responses(disk));
        let lost: Vec<_> = lost.map(|disk| format!("\n  {}", disk.display())).collect();
        let Some(last) = dir.last_options().filter(|last| last.site == site) else { return Ok(()) };
        // Clients on this machine go to the first region.
        let has_other_home = last.regions.first() != regions.first();
        let moves_clients = self.keeps_responses && (self.has_new_region || has_other_home);
        let dropped = self.edit.as_ref().and_then(|edit| edit.dropped.as_ref());
        let loses_responses =
            !lost.is_empty() || dropped.is_some() || moves_clients || self.untrusted_site.is_some();
        if !loses_responses || !options.site.is_failing().await {
            return Ok(());
        }
        if let Some(name) = &self.untrusted_site {
            return Err(UpError::Option(format!(
                "the origin {site} is failing, and this start would purge site {name}, which an earlier \
                 release may have cached wrongly. To keep its pages, run that release until the origin \
                 works. To drop them, use --fresh"
            )));
        }
        if dropped.is_some() {
            return Err(UpError::Option(format!(
                "the origin {site} is failing, and this start would drop {}. To keep them, use the \
                 site file and --preset of the last run. To drop them, wait for the origin, or use \
                 --fresh",
                describe_dropped(dropped)
            )));
        }
        if lost.is_empty() {
            return Err(UpError::Option(format!(
                "the origin {site} is failing, and cached pages do not follow clients to another region. \
                 Start with --regions {}; `meridian region` adds and drains regions afterwards",
                last.regions.join(",")
            )));
        }
        let flags = if self.is_same_source {
            "--regions and --edges that include their edges"
        } else if self.id.is_none() {
            "--disk with a size (it is off by default with --capacity)"
        } else {
            "the --profile, --port, --listen and --preserve-host of the last run"
        };
        Err(UpError::Option(format!(
            "the origin {site} is failing, and this start would delete cached pages. To keep them, \
             use {flags}. To start without them, delete:{}",
            lost.concat()
        )))
    }

    pub(crate) fn apply(&self, dir: &ClusterDir) -> Result<(), UpError> {
        for disk in &self.to_delete {
            let removed = remove_dir(disk);
            // An edge of a killed `up` may still be writing. For an unused disk, the next start retries.
            if !self.is_same_source {
                removed?;
            }
        }
        // Without disks the file is empty, so the next run with disks starts with empty caches.
        let text = self.id.as_ref().map(|id| format!("{}\n", id.source)).unwrap_or_default();
        let file = dir.cache_id_file();
        if fs::read_to_string(&file).is_ok_and(|saved| saved == text) {
            return Ok(());
        }
        fs::write(&file, text).map_err(UpError::file("write", file))
    }
}

fn find_untrusted_site(dir: &ClusterDir, edge: &Node) -> Option<String> {
    let config = parse::<Edge>(&edge.config, &dir.node_file(&edge.name)).ok()?;
    let site = config.site.iter().find(|site| is_purged_by_upgrade(&config, site))?;
    Some(site.name.to_string())
}

fn has_responses(disk: &Path) -> bool {
    let mut files = fs::read_dir(disk).into_iter().flatten().flatten();
    files.any(|file| file.path().extension().is_some_and(|extension| extension == "segment"))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::args::parse_args;
    use crate::options::StartMode;
    use crate::plan::NodeKind;

    fn parse_options(words: &str) -> Options {
        let words = ["meridian", "up"].into_iter().chain(words.split_whitespace());
        let args = parse_args(words);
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
                let address = "127.0.0.1:1".parse().unwrap();
                let edge = Node {
                    name: edge.parse().unwrap(),
                    kind: NodeKind::Edge,
                    place: None,
                    listen: address,
                    health: address,
                    config: String::new(),
                    drain_timeout: std::time::Duration::ZERO,
                };
                DiskPlan::new(&dir, build_id(words), &[&edge]).unwrap().apply(&dir).unwrap();
            };
            start(site, "fra-1");
            let disk = dir.disk_dir(&"fra-1".parse().unwrap());
            let other = disk.with_file_name("sites.json");
            fs::create_dir_all(&disk).unwrap();
            fs::write(disk.join("1.segment"), "a response").unwrap();
            fs::write(&other, "[]").unwrap();
            start(&format!("{site} {added}"), next_edge);
            assert_eq!((disk.exists(), other.exists()), (is_kept, true), "{added}");
        }
    }

    #[tokio::test]
    async fn refuses_the_purge_of_an_upgrade_in_an_outage() {
        let origin = tokio::net::TcpSocket::new_v4().unwrap(); // refuses connections
        origin.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = origin.local_addr().unwrap();
        let options = parse_options(&format!("http://{address}"));
        let id = CacheId::from_options(&options, options.port).unwrap();
        let affected = "rule = [{ response_remove = ['X-*'] }]";
        for (id_end, rules, is_refused) in
            [("", affected, true), ("\n", affected, false), ("", "", false)]
        {
            let temp = tempfile::tempdir().unwrap();
            let open =
                || ClusterDir::open(temp.path(), StartMode::Continue, &options.to_saved()).unwrap();
            open().create_dirs(StartMode::Continue).unwrap();
            fs::write(temp.path().join("options.json"), json!(options.to_saved()).to_string())
                .unwrap();
            let dir = open();
            fs::write(dir.cache_id_file(), format!("{}{id_end}", id.source)).unwrap();
            let edge = Node {
                name: "fra-1".parse().unwrap(),
                kind: NodeKind::Edge,
                place: None,
                listen: address,
                health: address,
                config: format!(
                    "name = 'fra-1'\nregion = 'fra'\nlisten = '127.0.0.1:1'\nadmin = '127.0.0.1:2'\n\
                     [[site]]\nname = 'a'\ndefault = true\norigin = 'http://{address}'\n{rules}"
                ),
                drain_timeout: std::time::Duration::ZERO,
            };
            let disk = dir.disk_dir(&edge.name);
            fs::create_dir_all(&disk).unwrap();
            fs::write(disk.join("1.segment"), "a response").unwrap();
            let plan = DiskPlan::new(&dir, Some(id.clone()), &[&edge]).unwrap();
            let result = plan.check_loss(&options, &dir).await;
            assert_eq!(result.is_err(), is_refused, "{id_end:?} {rules}: {result:?}");
        }
    }

    #[test]
    fn reads_the_last_site_from_the_file_of_an_earlier_release() {
        let edge = "name = 'a'\nregion = 'fra'\nlisten = '127.0.0.1:1'\nadmin = '127.0.0.1:2'\n";
        let site = "[[site]]\nname = 'a'\ndefault = true\norigin = 'http://app'\n";
        let rule = "[[site.rule]]\n[[site.rule.limits]]\nrate = '5/s'\n";
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("a.toml");
        fs::write(&file, format!("{edge}purge.sweep_pause = '1m'\n{site}{rule}")).unwrap();
        let last = read_last_site(&file, &format!("{edge}{site}")).unwrap();
        assert!(last.rule[0].rate_limits.is_some());
    }

    #[test]
    fn any_free_port_may_be_another_one_each_time() {
        let options = parse_options("http://127.0.0.1:3000 --port 0");
        assert_ne!(
            CacheId::from_options(&options, 49_001),
            CacheId::from_options(&options, 49_002)
        );
    }

    #[test]
    fn disks_of_earlier_releases_need_the_same_rules() {
        let saved = "http://127.0.0.1:3000, cdn, Some((8080, None)), wordpress";
        for (preset, is_kept) in
            [("--preset wordpress", true), ("--preset nextjs", false), ("", false)]
        {
            let id = build_id(&format!("http://127.0.0.1:3000 --port 8080 {preset}")).unwrap();
            assert_eq!(id.matches(saved), is_kept, "{preset}");
        }
    }
}
