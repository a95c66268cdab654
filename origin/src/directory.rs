//! Serves a directory of files, and nothing outside it.
//!
//! # Invariants
//! - After following all symbolic links, a served file is inside the directory, and no component of
//!   its path is hidden. Private keys, PHP code and the node's [own files](own_paths) are not served.
//!   Users with write access to the directory are trusted not to race this check.
//! - An `ETag` names one version of a file: a response is cut off if its file is rewritten.
//!   A file that grows is served up to its length at the request.
//! - No request waits until a large file has been read.

mod hashes;
mod locate;
mod refusals;
mod walk;

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use meridian_config::own_paths;
use meridian_control_node::problem::{Code, Problem};
use meridian_edge_semantics::validate::Validators;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::body::Source;
use crate::directory::hashes::HashCache;
use crate::directory::locate::{PathTarget, locate, locate_cached, resolve_links};
use crate::directory::refusals::RefusalLog;
use crate::directory::walk::walk;
use crate::error::RunError;
use crate::listing::{Listing, PageCollector};
use crate::metrics::Metrics;
use crate::open_file::{OpenFile, ReadError, START_SIZE};
use crate::php::has_php_name;
use crate::platform;
use crate::representation::{Lookup, Representation};
use crate::target::{RelativePath, Target};

/// The index file of a directory.
const INDEX: &str = "index.html";
/// Sent for missing files, if the directory has it.
const NOT_FOUND_PAGE: &str = "404.html";
/// Max attempts to read a file that keeps changing. Only the last accepts one that is growing, so
/// that a quick copy can finish first.
const MAX_ATTEMPTS: u32 = 5;
/// `EMFILE` and `ENFILE`: no file descriptors left in the process or system.
const OUT_OF_DESCRIPTORS: [i32; 2] = [24, 23];

/// A directory of files.
#[derive(Debug)]
pub(crate) struct Directory {
    /// Its links are followed anew for each request.
    root: Arc<Path>,
    hashes: HashCache,
    /// See [`platform::is_local`]. Every blocking lookup updates it.
    is_local: AtomicBool,
    refusals: Arc<RefusalLog>,
}

impl Directory {
    /// Checks that the directory is readable. Blocks.
    pub(crate) fn open(
        path: &Path,
        max_hashed_files: usize,
        metrics: Arc<Metrics>,
    ) -> Result<Self, RunError> {
        let to_error = |source| RunError::Directory { path: path.to_owned(), source };
        let root = std::path::absolute(path).map_err(to_error)?;
        if !fs::metadata(&root).map_err(to_error)?.is_dir() {
            return Err(RunError::NotADirectory { path: path.to_owned() });
        }
        drop(fs::read_dir(&root).map_err(to_error)?);
        Ok(Self::new(&root, max_hashed_files, metrics))
    }

    /// Like [`Self::open`] without its checks: while `root` is missing, so are all files.
    pub(crate) fn new(root: &Path, max_hashed_files: usize, metrics: Arc<Metrics>) -> Self {
        let hashes = HashCache::new(max_hashed_files, metrics);
        Self {
            root: root.into(),
            hashes,
            is_local: AtomicBool::new(false),
            refusals: Arc::default(),
        }
    }

    /// Like [`Self::find_file`], but uses the directory's 404 page.
    pub(crate) async fn find(&self, target: &Target) -> Lookup {
        match self.find_file(target).await {
            Lookup::Missing(_) => match self.open_path(Path::new(NOT_FOUND_PAGE)).await {
                Lookup::Found(page) => Lookup::Missing(Some(page)),
                _ => Lookup::Missing(None),
            },
            found => found,
        }
    }

    /// Whatever names no file is missing: an invalid path, or a directory without an index.
    pub(crate) async fn find_file(&self, target: &Target) -> Lookup {
        let Ok(Some(RelativePath { mut path, is_dir })) = target.relative_path() else {
            return Lookup::Missing(None);
        };
        if has_php_name(&target.path) {
            return Lookup::Missing(None);
        }
        // Not served under this spelling, which a purge of the file's URL would miss.
        let mut should_redirect = target.path.contains("//");
        if is_dir {
            path.push(INDEX);
        }
        let mut found = self.open_path(&path).await;
        if matches!(found, Lookup::Redirect) && !is_dir {
            should_redirect = true;
            found = self.open_path(&path.join(INDEX)).await;
        }
        match found {
            Lookup::Found(_) if should_redirect => Lookup::Redirect,
            Lookup::Redirect => Lookup::Missing(None), // the index is a directory
            found => found,
        }
    }

    /// Any directory is a [`Lookup::Redirect`].
    async fn open_path(&self, path: &Path) -> Lookup {
        for attempt in 1..=MAX_ATTEMPTS {
            let file = match self.locate(path).await {
                Ok(PathTarget::File(file)) => Arc::new(file),
                Ok(PathTarget::Directory) => return Lookup::Redirect,
                Ok(PathTarget::Refused(reason)) => return self.refuse(path, reason),
                Ok(PathTarget::Missing) => return Lookup::Missing(None),
                Err(error) => return Lookup::Failed(to_problem(&error)),
            };
            match self.read_file(path, file, attempt == MAX_ATTEMPTS).await {
                Ok(found) => return found,
                Err(ReadError::Changed) => {}
                Err(ReadError::Io(error)) => return Lookup::Failed(to_problem(&error)),
            }
        }
        let detail = format!("the file changed {MAX_ATTEMPTS} times while it was read; try again");
        Lookup::Failed(Problem::new(Code::Changing, detail))
    }

    async fn locate(&self, path: &Path) -> io::Result<PathTarget> {
        if self.is_local.load(Ordering::Relaxed)
            && let Some(found) = locate_cached(&self.root, path)
        {
            return Ok(found);
        }
        let root = Arc::clone(&self.root);
        let path = path.to_owned();
        let located = spawn_blocking(move || {
            let is_local = File::open(root.join(".")).is_ok_and(|root| platform::is_local(&root));
            // The quick lookup does not check the root.
            let is_own = root.canonicalize().is_ok_and(|root| own_paths::contains(&root));
            (locate(&root, &path), is_local && !is_own)
        });
        let (found, is_local) = located.await?;
        self.is_local.store(is_local, Ordering::Relaxed);
        found
    }

    async fn read_file(
        &self,
        path: &Path,
        file: Arc<OpenFile>,
        is_growing: bool,
    ) -> Result<Lookup, ReadError> {
        if is_growing {
            file.allow_appends().await?;
        }
        // A file that has just changed could change again with the same timestamp, so wait before
        // reading it.
        if let Some(delay) = file.version.settle_delay(SystemTime::now()) {
            sleep(delay).await;
        }
        let info = self.hashes.get_or_compute(path.as_os_str(), &file).await?;
        if let Some(reason) = info.secret {
            return Ok(self.refuse(path, reason));
        }
        let length = file.version.length();
        let last_modified = file.version.modified();
        let source = if length <= START_SIZE {
            Source::Memory(file.read_start(length).await?)
        } else if !is_growing && file.allow_appends().await? {
            return Err(ReadError::Changed);
        } else {
            Source::File(file)
        };
        Ok(Lookup::Found(Representation {
            validators: Validators { etag: info.tag, last_modified, date: None },
            content_type: info.content_type,
            ttl: None,
            is_live: info.is_live,
            is_growing,
            length,
            source,
        }))
    }

    fn refuse(&self, path: &Path, reason: &str) -> Lookup {
        self.refusals.warn_once(self.root.join(path), reason);
        Lookup::Missing(None)
    }

    /// A page of the list of files.
    pub(crate) async fn list(&self, after: Option<String>) -> Result<Listing, Problem> {
        let root = Arc::clone(&self.root);
        let keys = Arc::clone(&self.refusals);
        let listed = spawn_blocking(move || {
            let root = root.canonicalize()?;
            let mut collector = PageCollector::new(after.as_deref());
            walk(&root, |path| resolve_links(&root, path), &keys, &mut collector)?;
            Ok(collector.into_page())
        });
        listed.await.map_err(io::Error::other).flatten().map_err(|error| to_problem(&error))
    }

    /// The reason if the directory cannot be served now, for `/readyz`.
    pub(crate) async fn readiness_error(&self) -> Option<String> {
        let root = Arc::clone(&self.root);
        let read = spawn_blocking(move || fs::read_dir(&root).map(drop)).await;
        let error = read.map_err(io::Error::other).flatten().err()?;
        Some(format!("content.folder {:?} cannot be read: {error}", self.root))
    }
}

fn to_problem(error: &io::Error) -> Problem {
    if error.raw_os_error().is_some_and(|code| OUT_OF_DESCRIPTORS.contains(&code)) {
        tracing::warn!(%error, "could not open a file; raise the limit of open files");
        return Problem::new(Code::Overloaded, "too many files are open; try again");
    }
    tracing::error!(%error, "could not read a file");
    Problem::new(Code::Internal, "the file could not be read; the origin's log says why")
}

#[cfg(test)]
mod tests;
