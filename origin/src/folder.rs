//! Serves a folder of files, and nothing outside it.
//!
//! # Invariants
//! - After following all symbolic links, a served file is in the folder, and no name on the way is
//!   hidden. Private keys are not served. Users with write access to the folder are trusted not to
//!   race this check.
//! - The bytes sent with a tag are those that were hashed for it: a response is cut off if its file
//!   changes.

mod hashes;
mod walk;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use meridian_control_node::problem::{Code, Problem};
use meridian_edge_rules::validate::Validators;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::body::Source;
use crate::error::RunError;
use crate::folder::hashes::{Facts, HashError, Hashes};
use crate::folder::walk::walk;
use crate::listing::{Collector, Listing};
use crate::metrics::Metrics;
use crate::private_key::{Told, holds_private_key};
use crate::representation::{Found, Representation};
use crate::target::{Inside, Target, is_hidden};
use crate::version::Version;

/// Served for a folder.
const INDEX: &str = "index.html";
/// Sent for missing files, if the folder has it.
const NOT_FOUND_PAGE: &str = "404.html";
/// How often hashing is repeated if the file changes meanwhile.
const ATTEMPTS: u32 = 5;
/// `EMFILE` and `ENFILE`: no file descriptors left in the process or system.
const OUT_OF_DESCRIPTORS: [i32; 2] = [24, 23];

/// A folder of files.
#[derive(Debug)]
pub(crate) struct Folder {
    /// Without links.
    root: Arc<Path>,
    hashes: Hashes,
    /// The private keys in it that are known.
    keys: Arc<Told>,
}

/// What is at a path.
#[derive(Debug)]
enum Located {
    File(OpenFile),
    /// A folder, requested without a slash at the end.
    Folder,
    /// A private key, without links.
    Key(PathBuf),
    Nothing,
}

/// A file, open for reading.
#[derive(Debug)]
struct OpenFile {
    /// Without links.
    path: PathBuf,
    file: File,
    version: Version,
}

impl Folder {
    /// Checks the folder. Blocks.
    pub(crate) fn open(
        path: &Path,
        max_hashed_files: usize,
        metrics: Arc<Metrics>,
    ) -> Result<Self, RunError> {
        let broken = |source| RunError::Folder { path: path.to_owned(), source };
        let root = path.canonicalize().map_err(broken)?;
        if !root.is_dir() {
            return Err(RunError::NotAFolder { path: path.to_owned() });
        }
        drop(fs::read_dir(&root).map_err(broken)?);
        let hashes = Hashes::new(max_hashed_files, metrics);
        Ok(Self { root: root.into(), hashes, keys: Arc::default() })
    }

    pub(crate) async fn find(&self, target: &Target) -> Found {
        let inside = match target.inside() {
            Ok(Some(inside)) => inside,
            Ok(None) => return self.missing().await,
            Err(bad) => return Found::Nothing(Problem::new(Code::BadRequest, bad.to_string())),
        };
        match self.represent(&inside).await {
            Ok(Found::Missing(_)) => self.missing().await,
            Ok(found) => found,
            Err(problem) => Found::Nothing(problem),
        }
    }

    /// The answer for a missing file, with the folder's own page if there is one.
    async fn missing(&self) -> Found {
        let page = Inside { path: NOT_FOUND_PAGE.into(), is_folder: false };
        match self.represent(&page).await {
            Ok(Found::Here(page)) => Found::Missing(Some(page)),
            Ok(_) | Err(_) => Found::Missing(None),
        }
    }

    async fn represent(&self, inside: &Inside) -> Result<Found, Problem> {
        for _ in 0..ATTEMPTS {
            let (root, wanted) = (Arc::clone(&self.root), inside.clone());
            let located = spawn_blocking(move || locate(&root, &wanted)).await;
            let found =
                match located.map_err(io::Error::other).flatten().map_err(|e| read_problem(&e))? {
                    Located::File(found) => found,
                    Located::Folder => return Ok(Found::Elsewhere),
                    Located::Key(path) => {
                        self.keys.tell(path);
                        return Ok(Found::Missing(None));
                    }
                    Located::Nothing => return Ok(Found::Missing(None)),
                };
            if let Some(unsettled) = found.version.unsettled_for(SystemTime::now()) {
                sleep(unsettled).await;
                continue;
            }
            let OpenFile { path, file, version } = found;
            let file = Arc::new(file);
            match self.hashes.of(&path, version, &file).await {
                Ok(facts) => return Ok(Found::Here(representation(file, version, facts))),
                Err(HashError::Changed) => {}
                Err(HashError::Unreadable(error)) => return Err(read_problem(&error)),
            }
        }
        let detail = format!("the file changed {ATTEMPTS} times while it was read; try again");
        Err(Problem::new(Code::Changing, detail))
    }

    /// A page of the list of files.
    pub(crate) async fn list(&self, after: Option<String>) -> Result<Listing, Problem> {
        let (root, keys) = (Arc::clone(&self.root), Arc::clone(&self.keys));
        let listed = spawn_blocking(move || {
            let mut collector = Collector::new(after.as_deref());
            walk(&root, |path| follow(&root, path), &keys, &mut collector)?;
            Ok(collector.page())
        });
        listed.await.map_err(io::Error::other).flatten().map_err(|error| read_problem(&error))
    }

    /// Why the folder cannot be served now, if it cannot.
    pub(crate) async fn trouble(&self) -> Option<String> {
        let root = Arc::clone(&self.root);
        let read = spawn_blocking(move || fs::read_dir(&root).map(drop)).await;
        let error = read.map_err(io::Error::other).flatten().err()?;
        Some(format!("content.folder {:?} cannot be read: {error}", self.root))
    }
}

fn representation(file: Arc<File>, version: Version, facts: Facts) -> Representation {
    let last_modified = version.modified();
    Representation {
        validators: Validators { etag: Some(facts.tag), last_modified, date: None },
        content_type: facts.content_type,
        lifetime: None,
        length: version.length(),
        source: Source::File(file, version),
    }
}

/// Opens the file at `inside` in `root`. Blocks.
fn locate(root: &Path, inside: &Inside) -> io::Result<Located> {
    let Some(path) = follow(root, &root.join(&inside.path))? else {
        return Ok(Located::Nothing);
    };
    let kind = fs::metadata(&path)?;
    if kind.is_dir() && !inside.is_folder {
        return Ok(Located::Folder);
    }
    if kind.is_dir() {
        return match follow(root, &path.join(INDEX))? {
            Some(index) => open(index),
            None => Ok(Located::Nothing),
        };
    }
    if inside.is_folder { Ok(Located::Nothing) } else { open(path) }
}

/// Follows all links of `path`; `None` if the target is missing, hidden or outside `root`.
fn follow(root: &Path, path: &Path) -> io::Result<Option<PathBuf>> {
    let real = match path.canonicalize() {
        Ok(real) => real,
        Err(error) if leads_nowhere(&error) => return Ok(None),
        Err(error) => return Err(error),
    };
    let Ok(below) = real.strip_prefix(root) else {
        tracing::debug!(?path, "ignoring a link that leads out of the folder");
        return Ok(None);
    };
    let hidden = below.iter().any(|name| is_hidden(name.as_bytes()));
    Ok((!hidden).then_some(real))
}

fn leads_nowhere(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NotFound
            | ErrorKind::NotADirectory
            | ErrorKind::InvalidFilename
            | ErrorKind::PermissionDenied
    ) || error.raw_os_error() == Some(40) // ELOOP, which has no stable kind yet
}

fn open(path: PathBuf) -> io::Result<Located> {
    // Checked before opening, because opening a pipe would block.
    match fs::metadata(&path) {
        Ok(kind) if kind.is_file() => {}
        Ok(_) => return Ok(Located::Nothing),
        Err(error) if leads_nowhere(&error) => return Ok(Located::Nothing),
        Err(error) => return Err(error),
    }
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if leads_nowhere(&error) => return Ok(Located::Nothing),
        Err(error) => return Err(error),
    };
    if holds_private_key(&file)? {
        return Ok(Located::Key(path));
    }
    let version = Version::of(&file.metadata()?);
    Ok(Located::File(OpenFile { path, file, version }))
}

fn read_problem(error: &io::Error) -> Problem {
    if error.raw_os_error().is_some_and(|code| OUT_OF_DESCRIPTORS.contains(&code)) {
        tracing::warn!(%error, "could not open a file; raise the limit of open files");
        return Problem::new(Code::Overloaded, "too many files are open; try again");
    }
    tracing::error!(%error, "could not read a file");
    Problem::new(Code::Internal, "the file could not be read; the origin's log says why")
}

#[cfg(test)]
mod tests;
