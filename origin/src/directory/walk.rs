//! Lists all files of a directory.
//!
//! Links to served files are listed; links to directories are not followed, because they can be
//! cyclic.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use percent_encoding::percent_encode;

use crate::directory::refusals::RefusalLog;
use crate::listing::PageCollector;
use crate::php::has_php_name;
use crate::secrets::find_secret_in;
use crate::target::{SEGMENT_ESCAPES, is_hidden};

/// Collects every file below `root` that `resolve` accepts. Private keys are skipped and logged
/// through `keys`. Files that disappear meanwhile are skipped. Blocks.
pub(crate) fn walk(
    root: &Path,
    resolve: impl Fn(&Path) -> io::Result<Option<PathBuf>>,
    keys: &RefusalLog,
    collector: &mut PageCollector<'_>,
) -> io::Result<()> {
    let mut dirs = vec![(root.to_owned(), String::from("/"))];
    while let Some((dir, prefix)) = dirs.pop() {
        let entries = match fs::read_dir(&dir) {
            Ok(entries) => entries,
            Err(error) if dir == root => return Err(error),
            Err(error) => {
                tracing::debug!(folder = ?dir, %error, "not listed");
                continue;
            }
        };
        for entry in entries.flatten() {
            let name = entry.file_name();
            // Names that no request can contain, such as those with a backslash, are not served.
            let is_invalid = |byte: &u8| byte.is_ascii_control() || *byte == b'\\';
            if is_hidden(name.as_bytes()) || name.as_bytes().iter().any(is_invalid) {
                continue;
            }
            let path = format!("{prefix}{}", percent_encode(name.as_bytes(), &SEGMENT_ESCAPES));
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                dirs.push((entry.path(), path + "/"));
            } else if collector.accepts(&path)
                && !has_php_name(&name.to_string_lossy())
                && let Ok(Some(real)) = resolve(&entry.path())
                && let Ok(file) = fs::metadata(&real)
                && file.is_file()
            {
                if let Ok(Some(reason)) = File::open(&real).and_then(|file| find_secret_in(&file)) {
                    keys.warn_once(real, reason);
                    continue;
                }
                collector.offer(&path, file.len());
            }
        }
    }
    Ok(())
}
