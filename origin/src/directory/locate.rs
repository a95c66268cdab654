//! Finds the file for a path, without leaving the directory.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use meridian_config::own_paths;
use rustix::io::Errno;

use crate::open_file::OpenFile;
use crate::platform::open_cached;
use crate::target::is_hidden;
use crate::version::FileVersion;

#[derive(Debug)]
pub(super) enum PathTarget {
    File(OpenFile),
    Directory,
    /// Something that is not served, with the reason for the log.
    Refused(&'static str),
    Missing,
}

/// Like [`locate`] on a local file system, without blocking. `None` if that takes the disk, or a
/// link or a name has to be checked.
pub(super) fn locate_cached(root: &Path, relative: &Path) -> Option<PathTarget> {
    if relative.iter().any(|name| !own_paths::find_by_name(name).is_empty()) {
        return None;
    }
    let file = match open_cached(root, relative) {
        Ok(file) => file,
        Err(error) => return is_not_found(&error).then_some(PathTarget::Missing),
    };
    let metadata = file.metadata().ok()?;
    if !metadata.is_file() {
        return metadata.is_dir().then_some(PathTarget::Directory);
    }
    let version = FileVersion::from_metadata(&metadata);
    Some(PathTarget::File(OpenFile::new(root.join(relative), file, version, true)))
}

/// Opens the file at `relative` in `root`. Blocks.
pub(super) fn locate(root: &Path, relative: &Path) -> io::Result<PathTarget> {
    open_inside(root, relative).or_else(|error| {
        if error.kind() == ErrorKind::PermissionDenied {
            return Ok(PathTarget::Refused("permission denied"));
        }
        if Errno::from_io_error(&error) == Some(Errno::LOOP) {
            return Ok(PathTarget::Refused("symbolic links form a loop"));
        }
        // Some file systems allow only UTF-8 in names, or no `:`.
        let is_bad_name = matches!(Errno::from_io_error(&error), Some(Errno::ILSEQ | Errno::INVAL));
        if !is_bad_name && !is_not_found(&error) {
            return Err(error);
        }
        if root.join(relative).is_symlink() {
            return Ok(PathTarget::Refused("a symbolic link has no target"));
        }
        Ok(PathTarget::Missing)
    })
}

fn open_inside(root: &Path, relative: &Path) -> io::Result<PathTarget> {
    let root = root.canonicalize()?;
    let path = root.join(relative).canonicalize()?;
    if let Some(reason) = check_link_target(&root, &path) {
        return Ok(PathTarget::Refused(reason));
    }
    // Checked before opening, because opening a pipe would block.
    let metadata = fs::metadata(&path)?;
    if metadata.is_dir() {
        return Ok(PathTarget::Directory);
    }
    if !metadata.is_file() {
        return Ok(PathTarget::Refused("is not a regular file"));
    }
    OpenFile::open(path).map(PathTarget::File)
}

/// Follows all links of `path`; `None` if the target is hidden or outside the canonical `root`.
pub(super) fn resolve_links(root: &Path, path: &Path) -> io::Result<Option<PathBuf>> {
    let real = path.canonicalize()?;
    Ok(check_link_target(root, &real).is_none().then_some(real))
}

/// The reason not to serve `real`, if any. Both paths are canonical.
fn check_link_target(root: &Path, real: &Path) -> Option<&'static str> {
    let Ok(relative) = real.strip_prefix(root) else {
        return Some("a symbolic link leads out of the directory");
    };
    if real.ancestors().take_while(|path| path.starts_with(root)).any(own_paths::contains) {
        return Some("belongs to the configuration or the state of this node");
    }
    let has_hidden_name = relative.iter().any(|name| is_hidden(name.as_bytes()));
    has_hidden_name.then_some("a symbolic link leads to a hidden name")
}

fn is_not_found(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::InvalidFilename
    )
}
