//! Common parts of all roles: they are read from a file and can be checked.

use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::violation::{KeyPath, Violation};

/// A role of a node: one kind of configuration file.
pub trait Role: DeserializeOwned + Serialize {
    /// Its name on the command line.
    const NAME: &'static str;

    /// The keys that a reload applies, each with all keys below it: see [`crate::reload`].
    const LIVE: &'static [&'static str];

    /// Adds violations of ranges, and of rules for several keys. Types have checked single values
    /// before.
    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>);

    /// Makes relative paths start at `folder`.
    fn resolve(&mut self, folder: &Path);

    /// Keys below [`Self::LIVE`] that need a restart with this configuration.
    fn fixed(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Makes a relative `path` start at `folder`.
pub(crate) fn resolve(path: &mut PathBuf, folder: &Path) {
    *path = folder.join(&*path); // joining an absolute path replaces the folder
}
