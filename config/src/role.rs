//! Common parts of all roles: they are read from a file and can be checked.

use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::own_paths;
use crate::violation::{KeyPath, Violation, Violations};

/// A role of a node: one kind of configuration file.
pub trait Role: DeserializeOwned + Serialize {
    /// The role's name on the command line.
    const NAME: &'static str;

    /// The keys that a reload applies, each with all keys below it: see [`crate::reload`].
    const RELOADABLE: &'static [&'static str];

    /// The tables and arrays of tables that an included file may have. Empty: the role has no `include`.
    const INCLUDABLE: &'static [&'static str] = &[];

    /// See [`crate::load::parse`]. It has no default body, so that the deserializer of a role is compiled in this crate
    /// and not in each caller.
    fn parse(text: &str, path: &Path) -> Result<Self, Violations>;

    /// Checks ranges, and rules that involve several keys. Single values are already validated by
    /// their types.
    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>);

    /// Resolves relative paths against `dir`.
    fn resolve(&mut self, dir: &Path);

    /// Resolves the relative paths in one element of an [includable](Self::INCLUDABLE) array
    /// against the directory of its file.
    fn resolve_element(&mut self, _array: &str, _index: usize, _dir: &Path) {}

    /// Replaces paths of files that belong to the configuration by their content. Called after [`Self::resolve`].
    fn read_files(&mut self, _at: &KeyPath<'_>, _errors: &mut Vec<Violation>) {}

    /// Expands the presets of sites. Called last.
    fn expand_presets(&mut self, _at: &KeyPath<'_>, _errors: &mut Vec<Violation>) {}

    /// Keys below [`Self::RELOADABLE`] that need a restart with this configuration.
    fn restart_keys(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Resolves a relative `path` against `dir`, and records it as one that is never served.
pub(crate) fn resolve(path: &mut PathBuf, dir: &Path) {
    *path = dir.join(&*path); // joining an absolute path replaces the directory
    own_paths::record(path);
}
