//! The files and directories that this process's configuration consists of or names: its state, keys,
//! tokens and logs. A node never serves them, even if it runs in its web root.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::ffi::{OsStr, OsString};
use std::path::{self, Path, PathBuf};
use std::sync::{OnceLock, PoisonError, RwLock};

/// Passes the paths of `up` on to its nodes, one in each line.
pub const VARIABLE: &str = "MERIDIAN_OWN_PATHS";

/// The absolute paths by their last name, in lowercase because some file systems ignore case.
static PATHS: OnceLock<RwLock<BTreeMap<OsString, BTreeSet<PathBuf>>>> = OnceLock::new();

/// Records the paths of all configuration that is loaded from now on.
pub fn start_recording() {
    PATHS.get_or_init(RwLock::default);
    for line in env::var(VARIABLE).unwrap_or_default().lines() {
        record(Path::new(line));
    }
}

/// Adds `path`, which need not exist yet.
pub fn record(path: &Path) {
    let Some(paths) = PATHS.get() else { return };
    for path in [path::absolute(path), path.canonicalize()].into_iter().flatten() {
        let name = path.file_name().unwrap_or_default().to_ascii_lowercase();
        paths.write().unwrap_or_else(PoisonError::into_inner).entry(name).or_default().insert(path);
    }
}

/// The value of [`VARIABLE`] for a child process.
pub fn join_all() -> String {
    let paths = PATHS.get().map(|paths| paths.read().unwrap_or_else(PoisonError::into_inner));
    let all = paths.iter().flat_map(|paths| paths.values()).flatten();
    all.map(|path| path.to_string_lossy()).collect::<Vec<_>>().join("\n")
}

/// The recorded paths that end in `name`. Does not block.
pub fn find_by_name(name: &OsStr) -> BTreeSet<PathBuf> {
    let paths = PATHS.get().map(|paths| paths.read().unwrap_or_else(PoisonError::into_inner));
    paths.and_then(|paths| paths.get(&name.to_ascii_lowercase()).cloned()).unwrap_or_default()
}

/// Whether the canonical path `real` is a recorded one. Blocks.
pub fn contains(real: &Path) -> bool {
    let candidates = find_by_name(real.file_name().unwrap_or_default());
    candidates.iter().any(|path| path.canonicalize().is_ok_and(|path| path == real))
}
