//! Logs why a path that exists gets a 404.

use std::collections::HashSet;
use std::path::PathBuf;

use parking_lot::Mutex;

/// Further paths are logged only at the level `debug`.
const MAX_LOGGED: usize = 1_000;

#[derive(Debug, Default)]
pub(crate) struct RefusalLog(Mutex<HashSet<PathBuf>>);

impl RefusalLog {
    pub(crate) fn warn_once(&self, path: PathBuf, reason: &str) {
        let mut logged = self.0.lock();
        if logged.len() < MAX_LOGGED && !logged.contains(&path) {
            tracing::warn!(?path, reason, "not serving a file");
            logged.insert(path);
        } else {
            tracing::debug!(?path, reason, "not serving a file");
        }
    }
}
