//! Releases published by `meridian publish`: the current one, and assets of earlier ones.
//!
//! # Invariants
//! - The current release changes atomically, even in a crash.
//! - Paths of the current release are served from it. Immutable paths are also served from earlier
//!   and prepared releases, so that old pages keep working, as do new pages that another origin
//!   already serves.
//! - Without a current release, the origin's own content is served.
//! - A damaged file is not served, and does not prevent the others from being served. Publishing
//!   it again replaces it. Only a large file that nothing has written to since it was published is
//!   served while it is being verified.

pub(crate) mod api;
mod blob_store;
mod content_types;
mod format;
mod history;
mod integrity;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use meridian_config::origin::Releases as ReleasesConfig;
use meridian_control_node::problem::{Code, Problem};
use meridian_edge_semantics::validate::{EntityTag, Validators};
use parking_lot::{Mutex, RwLock};
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;

use crate::body::Source;
use crate::error::RunError;
use crate::key_locks::{KeyGuard, KeyLocks};
use crate::listing::{Listing, PageCollector};
use crate::manifest::{Entry, Manifest, UNVERSIONED, encode_path, file_tag};
use crate::open_file::{MAX_HASHED, MAX_QUICK_HASH, OpenFile};
use crate::php::has_php_name;
use crate::releases::blob_store::BlobStore;
use crate::releases::content_types::ContentTypes;
use crate::releases::format::LoadError;
use crate::releases::history::{ChangeMeta, History};
use crate::representation::{Lookup, Representation};
use crate::request_limits::to_usize;
use crate::target::{Target, merge_slashes};
use crate::timestamp::{now_ms, rfc3339};

/// The index file of a directory.
const INDEX: &str = "index.html";
/// Sent for missing files, if the release has it.
const NOT_FOUND_PAGE: &str = "/404.html";
/// Max files hashed concurrently, to leave CPU time for other work.
const MAX_CONCURRENT_HASHES: usize = 2;
/// Concurrent uploads of pieces and manifests, each of which is held in memory.
const MAX_UPLOADS: usize = 16;

/// The releases of an origin.
#[derive(Debug)]
pub(crate) struct Releases {
    config: ReleasesConfig,
    store: Arc<BlobStore>,
    /// Locked during a change, including its disk access: use it only on blocking threads.
    history: Arc<Mutex<History>>,
    snapshot: Arc<RwLock<Arc<Snapshot>>>,
    /// Allows one upload or one hashing request per blob at a time.
    blob_locks: KeyLocks,
    uploads: Semaphore,
    hashing: Arc<Semaphore>,
    /// The same for files above [`MAX_HASHED`], so that they delay no others.
    hashing_large: Arc<Semaphore>,
}

/// The files that are served, as of the last change.
#[derive(Debug, Default)]
struct Snapshot {
    /// The name and manifest of the current release. The manifest is `None` if it cannot be read.
    current: Option<(String, Option<Arc<Manifest>>)>,
    /// The manifests of all retained releases that can be read.
    manifests: Vec<Arc<Manifest>>,
    /// Size of each blob.
    sizes: HashMap<String, u64>,
    /// When the current release was published.
    published_at: Option<SystemTime>,
    /// When each blob above [`MAX_HASHED`] was last verified for a switch.
    verified_at: HashMap<String, SystemTime>,
    summaries: Vec<ReleaseSummary>,
    /// Whether the manifests of all retained releases were read.
    is_complete: bool,
    types: ContentTypes,
}

/// A release in the list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct ReleaseSummary {
    pub(crate) release: String,
    /// `current`: published now; `kept`: published earlier, with available assets; `prepared`:
    /// never published.
    pub(crate) state: &'static str,
    /// Time of the release's last change: RFC 3339, UTC.
    pub(crate) at: String,
    pub(crate) by: String,
    pub(crate) files: usize,
    pub(crate) bytes: u64,
    /// The error if the manifest cannot be read. The release's files are then unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unreadable: Option<String>,
}

/// The result of a lookup, with its caching properties.
#[derive(Debug)]
pub(crate) struct ReleaseLookup {
    pub(crate) found: Lookup,
    pub(crate) is_immutable: bool,
    /// Cache tags, with which a purge finds the response under any query string.
    pub(crate) tags: Vec<String>,
}

/// Withdraws the current release, so that an origin that starts with this directory serves its own
/// content. Returns that release, which is retained. Blocks; no origin may use the directory
/// meanwhile.
///
/// # Errors
/// If a file in the directory cannot be read or written.
pub fn withdraw(dir: &Path, by: &str) -> io::Result<Option<String>> {
    if !dir.exists() {
        return Ok(None);
    }
    let store = BlobStore::open(dir)?;
    let mut history =
        store.read_history().map_err(|error| io::Error::other(describe_history_error(&error)))?;
    let Some(release) = history.current().map(|(release, _)| release.to_owned()) else {
        return Ok(None);
    };
    let at_ms = now_ms();
    let meta = ChangeMeta { key: format!("withdrawn-{at_ms}"), by: by.to_owned(), at_ms };
    let switched = history.switch(None, meta);
    switched.map_err(|_mismatch| io::Error::other("the same release was withdrawn just now"))?;
    store.write_history(&history)?;
    Ok(Some(release))
}

impl Releases {
    /// Opens the directory, and serves the current release. Blocks.
    pub(crate) fn open(dir: &Path, config: &ReleasesConfig) -> Result<Self, RunError> {
        let to_error = |source| RunError::Releases { path: dir.to_owned(), source };
        let store = BlobStore::open(dir).map_err(to_error)?;
        let history = store.read_history().map_err(|error| RunError::History {
            file: store.history_file(),
            reason: describe_history_error(&error),
        })?;
        let snapshot = Snapshot::load(&store, &history, keep_count(config));
        if let Some((release, Some(manifest))) = &snapshot.current {
            let blobs = manifest.blob_sizes();
            let missing = blobs.iter().filter(|(sha256, size)| !store.has_blob(sha256, **size));
            match missing.count() {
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
            store: Arc::new(store),
            history: Arc::new(Mutex::new(history)),
            snapshot: Arc::new(RwLock::new(Arc::new(snapshot))),
            blob_locks: KeyLocks::default(),
            uploads: Semaphore::new(MAX_UPLOADS),
            hashing: Arc::new(Semaphore::new(MAX_CONCURRENT_HASHES)),
            hashing_large: Arc::new(Semaphore::new(MAX_CONCURRENT_HASHES)),
        })
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshot.read())
    }

    /// Whether a release replaces the origin's own content.
    pub(crate) fn has_current(&self) -> bool {
        self.snapshot().current.is_some()
    }

    /// Looks up a path. `None` if there is no current release and the path is no asset of another
    /// one.
    pub(crate) async fn find(&self, target: &Target) -> Option<ReleaseLookup> {
        let snapshot = self.snapshot();
        let path = &*target.path;
        let Some((_, Some(manifest))) = snapshot.current.as_ref() else {
            let Some(asset) = snapshot.find_asset(path) else {
                return snapshot.current.is_some().then(unreadable_release);
            };
            // Serve an earlier release's asset, for a page that is still open in a browser.
            let found = self.open_file(&snapshot, path, asset, Lookup::Found).await;
            return Some(ReleaseLookup {
                found,
                is_immutable: true,
                tags: purge_tags(true, [path]),
            });
        };
        let merged = merge_slashes(path);
        let path = merged.as_deref().unwrap_or(path);
        let index = format!("{path}{}{INDEX}", if path.ends_with('/') { "" } else { "/" });
        let file_path = if path.ends_with('/') { index.as_str() } else { path };
        let entry = manifest.files.get(file_path).or_else(|| snapshot.find_asset(file_path));
        // `publish` skips these, but stored releases and other clients of the API may have them.
        let entry = entry.filter(|_| !has_php_name(file_path));
        let lookup = match entry {
            Some(_) if merged.is_some() => ReleaseLookup {
                found: Lookup::Redirect,
                is_immutable: false,
                tags: purge_tags(false, [file_path]),
            },
            Some(entry) => ReleaseLookup {
                found: self.open_file(&snapshot, file_path, entry, Lookup::Found).await,
                is_immutable: entry.immutable,
                tags: purge_tags(entry.immutable, [file_path]),
            },
            None if manifest.files.contains_key(&index) => ReleaseLookup {
                found: Lookup::Redirect,
                is_immutable: false,
                tags: purge_tags(false, [index.as_str()]),
            },
            None => ReleaseLookup {
                found: match manifest.files.get(NOT_FOUND_PAGE) {
                    Some(page) => {
                        let missing = |page| Lookup::Missing(Some(page));
                        self.open_file(&snapshot, NOT_FOUND_PAGE, page, missing).await
                    }
                    None => Lookup::Missing(None),
                },
                is_immutable: false,
                // Publishing any of these files later changes this 404, so it must be purged then.
                tags: purge_tags(false, [path, index.as_str(), NOT_FOUND_PAGE]),
            },
        };
        Some(lookup)
    }

    async fn open_file(
        &self,
        snapshot: &Arc<Snapshot>,
        path: &str,
        entry: &Entry,
        wrap: impl FnOnce(Representation) -> Lookup,
    ) -> Lookup {
        // After a rollback, a page is newer than its blob.
        let published_at = snapshot.published_at.filter(|_| !entry.immutable).map(Into::into);
        let store = Arc::clone(&self.store);
        let sha256 = entry.sha256.clone();
        let snapshot = Arc::clone(snapshot);
        let name = path.to_owned();
        let untouched = self.open_untouched(&snapshot, entry).await;
        let guard = if untouched.is_none() { self.lock_for_hashing(entry).await } else { None };
        let opened = spawn_blocking(move || {
            let _guard = guard; // held even if the client disconnects
            let file = untouched.map_or_else(|| store.open_blob(&sha256), Ok)?;
            let content_type = snapshot.types.get_or_detect(&name, &file);
            Ok((file, content_type.map_err(io::Error::other)?))
        });
        match opened.await.map_err(io::Error::other).flatten() {
            Ok((file, content_type)) => wrap(Representation {
                validators: Validators {
                    etag: EntityTag::strong(&entry.sha256),
                    last_modified: published_at.or(file.version.modified()),
                    date: None,
                },
                content_type,
                ttl: None,
                is_live: false,
                is_growing: false,
                length: file.version.length(),
                source: Source::File(Arc::new(file)),
            }),
            Err(error) => {
                tracing::error!(path, %error, "could not read a file of a release");
                let detail = "the file could not be read; the origin's log says why";
                Lookup::Failed(Problem::new(Code::Internal, detail))
            }
        }
    }

    /// Opens a large blob that is not hashed yet, if nothing has written to it since it was
    /// verified. A disk fault is still possible, so it is hashed meanwhile, or at a later request.
    async fn open_untouched(&self, snapshot: &Snapshot, entry: &Entry) -> Option<OpenFile> {
        let verified_at = *snapshot.verified_at.get(&entry.sha256)?;
        if self.store.is_hashed(&entry.sha256) {
            return None;
        }
        let store = Arc::clone(&self.store);
        let sha256 = entry.sha256.clone();
        let file = spawn_blocking(move || store.open_unverified(&sha256)).await.ok()?.ok()?;
        if file.version.length() != entry.size || !file.version.is_unchanged_since(verified_at) {
            return None;
        }
        if let Ok(guard) = self.blob_locks.try_lock(&entry.sha256)
            && let Ok(permit) = Arc::clone(&self.hashing_large).try_acquire_owned()
        {
            let store = Arc::clone(&self.store);
            let sha256 = entry.sha256.clone();
            drop(spawn_blocking(move || {
                let _guards = (guard, permit);
                if let Err(error) = store.open_blob(&sha256) {
                    tracing::error!(%error, "served a file that failed verification: purge the site");
                }
            }));
        }
        Some(file)
    }

    /// Waits until this request may hash a blob. `None` if the blob is small, or was already hashed
    /// since startup.
    async fn lock_for_hashing(&self, entry: &Entry) -> Option<(KeyGuard, OwnedSemaphorePermit)> {
        if entry.size <= MAX_QUICK_HASH || self.store.is_hashed(&entry.sha256) {
            return None;
        }
        let guard = self.blob_locks.lock(&entry.sha256).await;
        let permits = if entry.size > MAX_HASHED { &self.hashing_large } else { &self.hashing };
        let permit = Arc::clone(permits).acquire_owned().await;
        Some((guard, permit.ok()?)) // the semaphores are never closed
    }

    /// A page of the release's paths, without versioned names; `None` if nothing was published yet.
    pub(crate) fn list(&self, after: Option<&str>) -> Option<Listing> {
        let snapshot = self.snapshot();
        let (_, manifest) = snapshot.current.as_ref()?;
        let mut collector = PageCollector::new(after);
        let files = manifest.iter().flat_map(|manifest| &manifest.files);
        for (path, entry) in files.filter(|(_, entry)| !entry.immutable) {
            collector.offer(&encode_path(path), entry.size);
        }
        Some(collector.into_page())
    }
}

impl Snapshot {
    /// Loads the state in `history`, with all retained manifests. Logs the ones that cannot be
    /// read.
    fn load(store: &BlobStore, history: &History, keep: usize) -> Self {
        let mut snapshot = Self { is_complete: true, ..Self::default() };
        let current = history.current().map(|(release, _)| release);
        for release in history.retained(keep) {
            let result = store.read_manifest(release);
            let unreadable = result.as_ref().err().map(ToString::to_string);
            if let Some(why) = &unreadable {
                tracing::error!(release, why, "a release cannot be served: publish it again");
                snapshot.is_complete = false;
            }
            let manifest = result.ok();
            let sizes = manifest.as_ref().map(|manifest| manifest.blob_sizes()).unwrap_or_default();
            if let Some(change) = history.last_change(release) {
                snapshot.summaries.push(ReleaseSummary {
                    release: release.to_owned(),
                    state: match (current == Some(release), history.was_published(release)) {
                        (true, _) => "current",
                        (false, true) => "kept",
                        (false, false) => "prepared",
                    },
                    at: rfc3339(change.at_ms),
                    by: change.by.clone(),
                    files: manifest.as_ref().map_or(0, |manifest| manifest.files.len()),
                    bytes: sizes.values().sum(),
                    unreadable,
                });
            }
            let published_at = history.published_at(release);
            snapshot.add_blobs(sizes, published_at);
            snapshot.manifests.extend(manifest.clone());
            if current == Some(release) {
                snapshot.published_at = published_at;
                snapshot.current = Some((release.to_owned(), manifest));
            }
        }
        snapshot.summaries.sort_by(|a, b| b.at.cmp(&a.at));
        snapshot
    }

    /// Adds the blobs of a release, given their sizes.
    fn add_blobs(&mut self, sizes: HashMap<&str, u64>, published_at: Option<SystemTime>) {
        for (sha256, size) in sizes {
            if let Some(time) = published_at.filter(|_| size > MAX_HASHED) {
                let latest = self.verified_at.entry(sha256.to_owned()).or_insert(time);
                *latest = time.max(*latest);
            }
            match self.sizes.get_mut(sha256) {
                Some(known) => *known = size,
                None => _ = self.sizes.insert(sha256.to_owned(), size),
            }
        }
    }

    /// The immutable file at `path` in any retained release.
    fn find_asset(&self, path: &str) -> Option<&Entry> {
        let mut entries = self.manifests.iter().filter_map(|manifest| manifest.files.get(path));
        entries.rfind(|entry| entry.immutable)
    }
}

/// The result for all pages of a current release whose manifest is unreadable.
fn unreadable_release() -> ReleaseLookup {
    let detail = "the current release cannot be read; the origin's log says why";
    let found = Lookup::Failed(Problem::new(Code::Internal, detail));
    ReleaseLookup { found, is_immutable: false, tags: Vec::new() }
}

/// Why the history cannot be used, with the remedy.
fn describe_history_error(error: &LoadError) -> String {
    match error {
        LoadError::Newer { .. } => {
            format!("{error}; start the newer one, the file is unchanged")
        }
        LoadError::Io(_) | LoadError::Damaged(_) => format!(
            "{error}; restore it from a copy, or remove it: the origin then serves its own content \
             until the next `meridian publish`"
        ),
    }
}

/// The cache tags for a response that depends on the files at `paths`.
fn purge_tags<'p>(is_immutable: bool, paths: impl IntoIterator<Item = &'p str>) -> Vec<String> {
    let unversioned = (!is_immutable).then(|| UNVERSIONED.to_owned());
    unversioned.into_iter().chain(paths.into_iter().map(file_tag)).collect()
}

fn keep_count(config: &ReleasesConfig) -> usize {
    to_usize(config.keep.get())
}

/// The incomplete blobs of a release, with the number of received bytes.
fn missing_blobs(store: &BlobStore, manifest: &Manifest) -> io::Result<BTreeMap<String, u64>> {
    let mut missing = BTreeMap::new();
    for (sha256, size) in manifest.blob_sizes() {
        if let Some(received) = store.received_len(sha256, size)? {
            missing.insert(sha256.to_owned(), received);
        }
    }
    Ok(missing)
}

/// Removes files that no retained release needs.
fn remove_unused(store: &BlobStore, history: &History, snapshot: &Snapshot, keep: usize) {
    store.remove_unused(&history.retained(keep), snapshot.is_complete.then_some(&snapshot.sizes));
}
