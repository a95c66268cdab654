//! Common parts of all roles: they are read from a file and can be checked.

use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::violation::{KeyPath, Violation, Violations};

/// A role of a node: one kind of configuration file.
pub trait Role: DeserializeOwned + Serialize {
    /// Its name on the command line.
    const NAME: &'static str;

    /// The keys that a reload applies, each with all keys below it: see [`crate::reload`].
    const LIVE: &'static [&'static str];

    /// The tables and arrays of tables that an included file may have. Empty: the role has no `include`.
    const INCLUDABLE: &'static [&'static str] = &[];

    /// See [`crate::load::parse`]. It has no default body, so that the deserializer of a role is compiled in this crate
    /// and not in each caller.
    fn parse(text: &str, path: &Path) -> Result<Self, Violations>;

    /// Adds violations of ranges, and of rules for several keys. Types have checked single values
    /// before.
    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>);

    /// Makes relative paths start at `folder`.
    fn resolve(&mut self, folder: &Path);

    /// Makes the relative paths in one element of an [includable](Self::INCLUDABLE) array start at `folder`.
    fn resolve_element(&mut self, _array: &str, _index: usize, _folder: &Path) {}

    /// Replaces paths of files that belong to the configuration by their content. Called after [`Self::resolve`].
    fn read_files(&mut self, _at: &KeyPath<'_>, _found: &mut Vec<Violation>) {}

    /// Keys below [`Self::LIVE`] that need a restart with this configuration.
    fn fixed(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Makes a relative `path` start at `folder`.
pub(crate) fn resolve(path: &mut PathBuf, folder: &Path) {
    *path = folder.join(&*path); // joining an absolute path replaces the folder
}
