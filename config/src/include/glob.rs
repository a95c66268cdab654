//! Expands the patterns of `include`: paths in which `*` matches any part of one name.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::pattern::glob_match;

/// Max number of included files, and of matches of one pattern.
pub(super) const MAX_FILES: usize = 100_000;

/// The files that match `pattern`, sorted, and relative to `base` unless `pattern` is absolute. A
/// path without `*` is returned whether it exists or not. An error is the message for a violation.
pub(super) fn expand(base: &Path, pattern: &Path) -> Result<Vec<PathBuf>, String> {
    let mut paths = vec![PathBuf::new()];
    let mut has_star = false;
    for part in pattern {
        let Some(wildcard) = part.to_str().filter(|part| part.contains('*')) else {
            paths.iter_mut().for_each(|path| path.push(part));
            continue;
        };
        let mut matches = Vec::new();
        for path in &paths {
            let dir = base.join(path);
            match list_names(&dir, wildcard) {
                Ok(names) => matches.extend(names.iter().map(|name| path.join(name))),
                Err(error) if has_star && is_absent(&error) => {}
                Err(error) => {
                    return Err(format!("cannot list the directory {}: {error}", dir.display()));
                }
            }
            if matches.len() > MAX_FILES {
                return Err(format!("must match at most {MAX_FILES} files"));
            }
        }
        (paths, has_star) = (matches, true);
    }
    if has_star {
        // Keep broken links and unreadable files, so that reading them reports an error.
        paths.retain(|path| match fs::symlink_metadata(base.join(path)) {
            Ok(metadata) if metadata.is_symlink() => !base.join(path).is_dir(),
            Ok(metadata) => !metadata.is_dir(),
            Err(error) => !is_absent(&error),
        });
    }
    paths.sort_unstable();
    Ok(paths)
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Lists the names in `dir` that match `wildcard`. As in a shell, `*` does not match a leading dot:
/// editors and Kubernetes create such files.
fn list_names(dir: &Path, wildcard: &str) -> io::Result<Vec<PathBuf>> {
    let is_match = |name: &OsStr| {
        let name = name.to_string_lossy();
        (wildcard.starts_with('.') || !name.starts_with('.')) && glob_match(wildcard, &name)
    };
    let mut names = Vec::new();
    // `read_dir` fails on an empty path, so append `.`.
    for entry in fs::read_dir(dir.join("."))? {
        let name = entry?.file_name();
        if is_match(&name) && names.len() <= MAX_FILES {
            names.push(name.into());
        }
    }
    Ok(names)
}
