//! The default directory for what a node that serves visitors needs to start without the replicas.

use std::env;
use std::path::{Path, PathBuf};

use meridian_config::control::{Control, Front};
use meridian_config::edge::Edge;
use meridian_config::origin::Origin;
use meridian_config::own_paths;
use meridian_support::service_manager::STATE_VARIABLE;

/// The configuration of a role that may save what the replicas send it.
pub(crate) trait SavedState {
    /// Its key for that, if `dir` is a valid value.
    fn find_state_key(&mut self, _dir: &Path) -> Option<&mut Option<PathBuf>> {
        None
    }
}

impl SavedState for Edge {
    fn find_state_key(&mut self, dir: &Path) -> Option<&mut Option<PathBuf>> {
        if self.disk.as_ref().is_some_and(|disk| dir.starts_with(&disk.folder)) {
            return None;
        }
        Some(&mut self.control.as_mut()?.state)
    }
}

impl SavedState for Front {
    fn find_state_key(&mut self, _dir: &Path) -> Option<&mut Option<PathBuf>> {
        Some(&mut self.state)
    }
}

impl SavedState for Control {}

impl SavedState for Origin {}

pub(super) fn find_state_dir() -> Option<PathBuf> {
    let dirs = env::var_os(STATE_VARIABLE).filter(|dirs| !dirs.is_empty())?;
    env::split_paths(&dirs).next()
}

/// Sets the key unless the file does.
pub(super) fn add_default_state(config: &mut impl SavedState) {
    let Some(dir) = find_state_dir().map(|dir| dir.join("state")) else { return };
    if let Some(key) = config.find_state_key(&dir).filter(|key| key.is_none()) {
        own_paths::record(&dir);
        *key = Some(dir);
    }
}
