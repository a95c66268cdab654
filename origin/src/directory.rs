//! Serves a directory of files, and nothing outside it.
//!
//! # Invariants
//! - After following all symbolic links, a served file is inside the directory, and no component of
//!   its path is hidden. Private keys are not served. Users with write access to the directory are
//!   trusted not to race this check.
//! - The bytes sent with an `ETag` are the bytes that were hashed for it: a response is cut off if
//!   its file changes.

mod hashes;
mod walk;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use meridian_control_node::problem::{Code, Problem};
use meridian_edge_semantics::validate::Validators;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::body::Source;
use crate::directory::hashes::{FileInfo, HashCache, HashError};
use crate::directory::walk::walk;
use crate::error::RunError;
use crate::listing::{Listing, PageCollector};
use crate::metrics::Metrics;
use crate::private_key::{LoggedKeys, is_private_key_file};
use crate::representation::{Lookup, Representation};
use crate::target::{RelativePath, Target, is_hidden};
use crate::version::FileVersion;

/// The index file of a directory.
const INDEX: &str = "index.html";
/// Sent for missing files, if the directory has it.
const NOT_FOUND_PAGE: &str = "404.html";
/// Max attempts to hash a file that keeps changing.
const MAX_ATTEMPTS: u32 = 5;
/// `EMFILE` and `ENFILE`: no file descriptors left in the process or system.
const OUT_OF_DESCRIPTORS: [i32; 2] = [24, 23];

/// A directory of files.
#[derive(Debug)]
pub(crate) struct Directory {
    /// Its links are followed anew for each request.
    root: Arc<Path>,
    hashes: HashCache,
    /// The private key files for which a warning has been logged.
    keys: Arc<LoggedKeys>,
}

/// The result of resolving a request path.
#[derive(Debug)]
enum PathTarget {
    File(OpenFile),
    /// A directory, requested without a trailing slash.
    Directory,
    /// A private key, with its canonical path.
    PrivateKey(PathBuf),
    Missing,
}

/// A file, open for reading.
#[derive(Debug)]
struct OpenFile {
    /// The canonical path.
    path: PathBuf,
    file: File,
    version: FileVersion,
}

impl Directory {
    /// Checks that the directory is readable. Blocks.
    pub(crate) fn open(
        path: &Path,
        max_hashed_files: usize,
        metrics: Arc<Metrics>,
    ) -> Result<Self, RunError> {
        let to_error = |source| RunError::Directory { path: path.to_owned(), source };
        let root = path.canonicalize().map_err(to_error)?;
        if !root.is_dir() {
            return Err(RunError::NotADirectory { path: path.to_owned() });
        }
        drop(fs::read_dir(&root).map_err(to_error)?);
        Ok(Self::new(&root, max_hashed_files, metrics))
    }

    /// Like [`Self::open`] without its checks: while `root` is missing, so are all files.
    pub(crate) fn new(root: &Path, max_hashed_files: usize, metrics: Arc<Metrics>) -> Self {
        let hashes = HashCache::new(max_hashed_files, metrics);
        Self { root: root.into(), hashes, keys: Arc::default() }
    }

    /// Like [`Self::find`], for a directory that shares its URLs with an application. Whatever
    /// names no file is missing: an invalid path, or a directory without an index.
    pub(crate) async fn find_file(&self, target: &Target) -> Result<Lookup, Problem> {
        let Ok(Some(relative)) = target.relative_path() else { return Ok(Lookup::Missing(None)) };
        let found = self.open_representation(&relative).await?;
        if !matches!(found, Lookup::Redirect) {
            return Ok(found);
        }
        let index = self.open_representation(&RelativePath { is_dir: true, ..relative }).await?;
        Ok(if matches!(index, Lookup::Found(_)) { found } else { index })
    }

    pub(crate) async fn find(&self, target: &Target) -> Lookup {
        let relative = match target.relative_path() {
            Ok(Some(relative)) => relative,
            Ok(None) => return self.not_found().await,
            Err(error) => return Lookup::Failed(Problem::new(Code::BadRequest, error.to_string())),
        };
        match self.open_representation(&relative).await {
            Ok(Lookup::Missing(_)) => self.not_found().await,
            Ok(found) => found,
            Err(problem) => Lookup::Failed(problem),
        }
    }

    /// The result for a missing file, with the directory's own 404 page if there is one.
    async fn not_found(&self) -> Lookup {
        let page = RelativePath { path: NOT_FOUND_PAGE.into(), is_dir: false };
        match self.open_representation(&page).await {
            Ok(Lookup::Found(page)) => Lookup::Missing(Some(page)),
            Ok(_) | Err(_) => Lookup::Missing(None),
        }
    }

    async fn open_representation(&self, relative: &RelativePath) -> Result<Lookup, Problem> {
        for _ in 0..MAX_ATTEMPTS {
            let root = Arc::clone(&self.root);
            let requested = relative.clone();
            let located = spawn_blocking(move || locate(&root, &requested)).await;
            let found =
                match located.map_err(io::Error::other).flatten().map_err(|e| to_problem(&e))? {
                    PathTarget::File(found) => found,
                    PathTarget::Directory => return Ok(Lookup::Redirect),
                    PathTarget::PrivateKey(path) => {
                        self.keys.warn_once(path);
                        return Ok(Lookup::Missing(None));
                    }
                    PathTarget::Missing => return Ok(Lookup::Missing(None)),
                };
            // A file that has just changed could change again with the same timestamp, so wait
            // before hashing it.
            if let Some(delay) = found.version.settle_delay(SystemTime::now()) {
                sleep(delay).await;
                continue;
            }
            let OpenFile { path, file, version } = found;
            let file = Arc::new(file);
            match self.hashes.get_or_compute(&path, version, &file).await {
                Ok(info) => return Ok(Lookup::Found(to_representation(file, version, info))),
                Err(HashError::Changed) => {}
                Err(HashError::Unreadable(error)) => return Err(to_problem(&error)),
            }
        }
        let detail = format!("the file changed {MAX_ATTEMPTS} times while it was read; try again");
        Err(Problem::new(Code::Changing, detail))
    }

    /// A page of the list of files.
    pub(crate) async fn list(&self, after: Option<String>) -> Result<Listing, Problem> {
        let root = Arc::clone(&self.root);
        let keys = Arc::clone(&self.keys);
        let listed = spawn_blocking(move || {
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

fn to_representation(file: Arc<File>, version: FileVersion, info: FileInfo) -> Representation {
    let last_modified = version.modified();
    Representation {
        validators: Validators { etag: Some(info.tag), last_modified, date: None },
        content_type: info.content_type,
        ttl: None,
        length: version.length(),
        source: Source::File(file, version),
    }
}

/// Opens the file at `relative` in `root`. Blocks.
fn locate(root: &Path, relative: &RelativePath) -> io::Result<PathTarget> {
    let root = &match root.canonicalize() {
        Ok(root) => root,
        Err(error) if is_not_found(&error) => return Ok(PathTarget::Missing),
        Err(error) => return Err(error),
    };
    let Some(path) = resolve_links(root, &root.join(&relative.path))? else {
        return Ok(PathTarget::Missing);
    };
    let metadata = fs::metadata(&path)?;
    if metadata.is_dir() && !relative.is_dir {
        return Ok(PathTarget::Directory);
    }
    if metadata.is_dir() {
        return match resolve_links(root, &path.join(INDEX))? {
            Some(index) => open(index),
            None => Ok(PathTarget::Missing),
        };
    }
    if relative.is_dir { Ok(PathTarget::Missing) } else { open(path) }
}

/// Follows all links of `path`; `None` if the target is missing, hidden or outside `root`.
fn resolve_links(root: &Path, path: &Path) -> io::Result<Option<PathBuf>> {
    let real = match path.canonicalize() {
        Ok(real) => real,
        Err(error) if is_not_found(&error) => return Ok(None),
        Err(error) => return Err(error),
    };
    let Ok(relative) = real.strip_prefix(root) else {
        tracing::debug!(?path, "ignoring a link that leads out of the folder");
        return Ok(None);
    };
    let hidden = relative.iter().any(|name| is_hidden(name.as_bytes()));
    Ok((!hidden).then_some(real))
}

fn is_not_found(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NotFound
            | ErrorKind::NotADirectory
            | ErrorKind::InvalidFilename
            | ErrorKind::PermissionDenied
    ) || error.raw_os_error() == Some(40) // ELOOP, which has no stable kind yet
}

fn open(path: PathBuf) -> io::Result<PathTarget> {
    // Checked before opening, because opening a pipe would block.
    match fs::metadata(&path) {
        Ok(metadata) if metadata.is_file() => {}
        Ok(_) => return Ok(PathTarget::Missing),
        Err(error) if is_not_found(&error) => return Ok(PathTarget::Missing),
        Err(error) => return Err(error),
    }
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if is_not_found(&error) => return Ok(PathTarget::Missing),
        Err(error) => return Err(error),
    };
    if is_private_key_file(&file)? {
        return Ok(PathTarget::PrivateKey(path));
    }
    let version = FileVersion::from_metadata(&file.metadata()?);
    Ok(PathTarget::File(OpenFile { path, file, version }))
}

pub(crate) fn to_problem(error: &io::Error) -> Problem {
    if error.raw_os_error().is_some_and(|code| OUT_OF_DESCRIPTORS.contains(&code)) {
        tracing::warn!(%error, "could not open a file; raise the limit of open files");
        return Problem::new(Code::Overloaded, "too many files are open; try again");
    }
    tracing::error!(%error, "could not read a file");
    Problem::new(Code::Internal, "the file could not be read; the origin's log says why")
}

#[cfg(test)]
mod tests;
