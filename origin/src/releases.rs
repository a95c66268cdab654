//! Releases published by `meridian publish`: the current one, and assets of earlier ones.
//!
//! # Invariants
//! - The current release changes atomically, even in a crash.
//! - Paths of the current release are served from it. Immutable paths are also served from earlier
//!   and prepared releases, so that old pages work, and pages that another origin already serves.
//! - Without a current release, the origin's own content is served.
//! - A damaged file is never served, and does not keep the others from being served. Publishing it
//!   again replaces it.

pub(crate) mod api;
mod format;
mod history;
mod intact;
mod shelf;
mod types;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use http::header::HeaderValue;
use meridian_config::origin::Releases as ReleasesConfig;
use meridian_control_node::problem::{Code, Problem};
use meridian_edge_rules::validate::{EntityTag, Validators};
use parking_lot::{Mutex, RwLock};
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;

use crate::body::Source;
use crate::bounds::count;
use crate::error::RunError;
use crate::listing::{Collector, Listing};
use crate::manifest::{Entry, Manifest, UNVERSIONED, tag, written};
use crate::moment::{now_ms, rfc3339};
use crate::releases::format::Unreadable;
use crate::releases::history::{History, Signed};
use crate::releases::shelf::Shelf;
use crate::releases::types::Types;
use crate::representation::{Found, Representation};
use crate::target::Target;
use crate::turns::{Turn, Turns};
use crate::version::Version;

/// Served for a folder.
const INDEX: &str = "index.html";
/// Sent for missing files, if the release has it.
const NOT_FOUND_PAGE: &str = "/404.html";
/// Limit of concurrent hashing, which leaves processor time for other work.
const HASHED_AT_ONCE: usize = 2;

/// The releases of an origin.
#[derive(Debug)]
pub(crate) struct Releases {
    config: ReleasesConfig,
    shelf: Arc<Shelf>,
    /// Locked during an order, including its disk access: use it only on blocking threads.
    history: Arc<Mutex<History>>,
    serving: Arc<RwLock<Arc<Serving>>>,
    /// One piece per content at a time, or one request that hashes it.
    pieces: Turns,
    uploads: Semaphore,
    hashing: Arc<Semaphore>,
}

/// The served files after the last order.
#[derive(Debug, Default)]
struct Serving {
    /// The current release; without a manifest if that cannot be read.
    current: Option<(String, Option<Manifest>)>,
    /// Immutable files of all kept releases.
    assets: HashMap<String, Entry>,
    /// Size of each content.
    sizes: HashMap<String, u64>,
    known: Vec<Summary>,
    /// Whether the manifests of all kept releases were read.
    is_complete: bool,
    types: Types,
}

/// A release in the list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Summary {
    pub(crate) release: String,
    /// `current`: published now; `kept`: published earlier, with available assets; `prepared`:
    /// never published.
    pub(crate) state: &'static str,
    /// Time of its last order: RFC 3339, UTC.
    pub(crate) at: String,
    pub(crate) by: String,
    pub(crate) files: usize,
    pub(crate) bytes: u64,
    /// Why it cannot be served, if so; its files are not known then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unreadable: Option<String>,
}

/// The result of a lookup, with its caching.
#[derive(Debug)]
pub(crate) struct Served {
    pub(crate) found: Found,
    pub(crate) is_immutable: bool,
    /// Tags for purges, which cover every query.
    pub(crate) tags: Vec<String>,
}

/// Makes origins that start with this folder serve their own content. Returns the release that was
/// current, which is kept. Blocks; no origin may use the folder meanwhile.
///
/// # Errors
/// If a file in the folder cannot be read or written.
pub fn withdraw(folder: &Path, by: &str) -> io::Result<Option<String>> {
    if !folder.exists() {
        return Ok(None);
    }
    let shelf = Shelf::open(folder)?;
    let mut history = shelf.history().map_err(|error| io::Error::other(unusable(&error)))?;
    let Some(release) = history.current().map(|(release, _)| release.to_owned()) else {
        return Ok(None);
    };
    let at_ms = now_ms();
    let signed = Signed { key: format!("withdrawn-{at_ms}"), by: by.to_owned(), at_ms };
    let switched = history.switch(None, signed);
    switched.map_err(|_mismatch| io::Error::other("the same release was withdrawn just now"))?;
    shelf.write_history(&history)?;
    Ok(Some(release))
}

impl Releases {
    /// Opens the folder, and serves the current release. Blocks.
    pub(crate) fn open(folder: &Path, config: &ReleasesConfig) -> Result<Self, RunError> {
        let broken = |source| RunError::Releases { path: folder.to_owned(), source };
        let shelf = Shelf::open(folder).map_err(broken)?;
        let history = shelf.history().map_err(|error| RunError::History {
            file: shelf.history_file(),
            why: unusable(&error),
        })?;
        let serving = Serving::read(&shelf, &history, keep(config));
        if let Some((release, Some(manifest))) = &serving.current {
            let contents = manifest.contents();
            let lacking = contents.iter().filter(|(sha256, size)| !shelf.has(sha256, **size));
            match lacking.count() {
                0 => tracing::info!(release, "serving a release"),
                files => tracing::error!(
                    release,
                    files,
                    "files of the current release are missing: publish it again"
                ),
            }
        }
        Ok(Self {
            config: config.clone(),
            shelf: Arc::new(shelf),
            history: Arc::new(Mutex::new(history)),
            serving: Arc::new(RwLock::new(Arc::new(serving))),
            pieces: Turns::default(),
            uploads: Semaphore::new(count(config.max_uploads.get())),
            hashing: Arc::new(Semaphore::new(HASHED_AT_ONCE)),
        })
    }

    fn serving(&self) -> Arc<Serving> {
        Arc::clone(&self.serving.read())
    }

    /// The content of a path; `None` if no release has it because none is current.
    pub(crate) async fn find(&self, target: &Target) -> Option<Served> {
        let serving = self.serving();
        let path = &*target.path;
        let Some((_, Some(manifest))) = serving.current.as_ref() else {
            let Some(asset) = serving.assets.get(path) else {
                return serving.current.is_some().then(unreadable);
            };
            // It belongs to a page that is still open.
            let found = self.open_found(&serving, path, asset, Found::Here).await;
            return Some(Served { found, is_immutable: true, tags: tags(true, [path]) });
        };
        let index = format!("{path}{}{INDEX}", if path.ends_with('/') { "" } else { "/" });
        let wanted = if path.ends_with('/') { index.as_str() } else { path };
        let entry = manifest.files.get(wanted).or_else(|| serving.assets.get(wanted));
        let served = match entry {
            Some(entry) => Served {
                found: self.open_found(&serving, wanted, entry, Found::Here).await,
                is_immutable: entry.immutable,
                tags: tags(entry.immutable, [wanted]),
            },
            None if manifest.files.contains_key(&index) => Served {
                found: Found::Elsewhere,
                is_immutable: false,
                tags: tags(false, [index.as_str()]),
            },
            None => Served {
                found: match manifest.files.get(NOT_FOUND_PAGE) {
                    Some(page) => {
                        let missing = |page| Found::Missing(Some(page));
                        self.open_found(&serving, NOT_FOUND_PAGE, page, missing).await
                    }
                    None => Found::Missing(None),
                },
                is_immutable: false,
                // If one of these files is added later, the path exists.
                tags: tags(false, [path, index.as_str(), NOT_FOUND_PAGE]),
            },
        };
        Some(served)
    }

    async fn open_found(
        &self,
        serving: &Arc<Serving>,
        path: &str,
        entry: &Entry,
        found: impl FnOnce(Representation) -> Found,
    ) -> Found {
        let (shelf, sha256) = (Arc::clone(&self.shelf), entry.sha256.clone());
        let (serving, name) = (Arc::clone(serving), path.to_owned());
        let turn = self.turn(&sha256).await;
        let opened = spawn_blocking(move || {
            let _turn = turn; // held even if the client has left
            let file = shelf.blob(&sha256)?;
            let version = Version::of(&file.metadata()?);
            let content_type = serving.types.of(&name, &file)?;
            Ok::<(File, Version, HeaderValue), io::Error>((file, version, content_type))
        });
        match opened.await.map_err(io::Error::other).flatten() {
            Ok((file, version, content_type)) => found(Representation {
                validators: Validators {
                    etag: EntityTag::strong(&entry.sha256),
                    last_modified: version.modified(),
                    date: None,
                },
                content_type,
                lifetime: None,
                length: version.length(),
                source: Source::File(Arc::new(file), version),
            }),
            Err(error) => {
                tracing::error!(path, %error, "could not read a file of a release");
                let detail = "the file could not be read; the origin's log says why";
                Found::Nothing(Problem::new(Code::Internal, detail))
            }
        }
    }

    /// Waits until this request may hash a content, unless that was done since the start.
    async fn turn(&self, sha256: &str) -> Option<(Turn, OwnedSemaphorePermit)> {
        if self.shelf.is_hashed(sha256) {
            return None;
        }
        let turn = self.pieces.wait(sha256).await;
        let permit = Arc::clone(&self.hashing).acquire_owned().await;
        Some((turn, permit.ok()?)) // the semaphore is never closed
    }

    /// A page of the release's paths, without versioned names; `None` if nothing was published yet.
    pub(crate) fn list(&self, after: Option<&str>) -> Option<Listing> {
        let serving = self.serving();
        let (_, manifest) = serving.current.as_ref()?;
        let mut collector = Collector::new(after);
        let files = manifest.iter().flat_map(|manifest| &manifest.files);
        for (path, entry) in files.filter(|(_, entry)| !entry.immutable) {
            collector.offer(&written(path), entry.size);
        }
        Some(collector.page())
    }
}

impl Serving {
    /// Reads the state in `history`, with all kept manifests. Reports those that cannot be read.
    fn read(shelf: &Shelf, history: &History, most: usize) -> Self {
        let mut serving = Self { is_complete: true, ..Self::default() };
        let current = history.current().map(|(release, _)| release);
        for release in history.kept(most) {
            let read = shelf.manifest(release);
            let unreadable = read.as_ref().err().map(ToString::to_string);
            if let Some(why) = &unreadable {
                tracing::error!(release, why, "a release cannot be served: publish it again");
                serving.is_complete = false;
            }
            let manifest = read.ok();
            if let Some(order) = history.last_of(release) {
                serving.known.push(Summary {
                    release: release.to_owned(),
                    state: match (current == Some(release), history.was_served(release)) {
                        (true, _) => "current",
                        (false, true) => "kept",
                        (false, false) => "prepared",
                    },
                    at: rfc3339(order.at_ms),
                    by: order.by.clone(),
                    files: manifest.as_ref().map_or(0, |manifest| manifest.files.len()),
                    bytes: manifest.as_ref().map_or(0, |found| found.contents().values().sum()),
                    unreadable,
                });
            }
            manifest.iter().for_each(|manifest| serving.add(manifest));
            if current == Some(release) {
                serving.current = Some((release.to_owned(), manifest));
            }
        }
        serving.known.sort_by(|one, other| other.at.cmp(&one.at));
        serving
    }

    /// Adds the contents of a release, and its immutable paths.
    fn add(&mut self, manifest: &Manifest) {
        let assets = manifest.files.iter().filter(|(_, entry)| entry.immutable);
        self.assets.extend(assets.map(|(path, entry)| (path.clone(), entry.clone())));
        let sizes = manifest.contents().into_iter();
        self.sizes.extend(sizes.map(|(sha256, size)| (sha256.to_owned(), size)));
    }
}

/// The answer for all pages of a current release without a manifest.
fn unreadable() -> Served {
    let detail = "the current release cannot be read; the origin's log says why";
    let found = Found::Nothing(Problem::new(Code::Internal, detail));
    Served { found, is_immutable: false, tags: Vec::new() }
}

/// Why the history cannot be used, with the remedy.
fn unusable(error: &Unreadable) -> String {
    match error {
        Unreadable::Newer { .. } => {
            format!("{error}; start the newer one, the file is unchanged")
        }
        Unreadable::Io(_) | Unreadable::Damaged(_) => format!(
            "{error}; restore it from a copy, or remove it: the origin then serves its own content \
             until the next `meridian publish`"
        ),
    }
}

/// Tags for everything that depends on the files at `paths`.
fn tags<'p>(is_immutable: bool, paths: impl IntoIterator<Item = &'p str>) -> Vec<String> {
    let unversioned = (!is_immutable).then(|| UNVERSIONED.to_owned());
    unversioned.into_iter().chain(paths.into_iter().map(tag)).collect()
}

fn keep(config: &ReleasesConfig) -> usize {
    count(config.keep.get())
}

/// Incomplete contents of a release, with the number of received bytes.
fn missing(shelf: &Shelf, manifest: &Manifest) -> io::Result<BTreeMap<String, u64>> {
    let mut missing = BTreeMap::new();
    for (sha256, size) in manifest.contents() {
        if let Some(received) = shelf.received(sha256, size)? {
            missing.insert(sha256.to_owned(), received);
        }
    }
    Ok(missing)
}

/// Removes files that no kept release needs.
fn sweep(shelf: &Shelf, history: &History, serving: &Serving, most: usize) {
    let contents: BTreeSet<&str> = serving.sizes.keys().map(String::as_str).collect();
    shelf.sweep(&history.kept(most), serving.is_complete.then_some(&contents));
}
