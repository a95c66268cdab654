//! Which included file each part of a configuration comes from.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::key::{Key, Step};
use crate::violation::Violation;

/// Maps the entries of a merged configuration to their included files. Empty without `include`.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    files: Vec<SourceFile>,
    /// Maps a key in the merged configuration, such as `site[7]`, to the index of its file and its
    /// key in that file.
    entries: BTreeMap<Key, (usize, Key)>,
}

#[derive(Debug, Clone)]
struct SourceFile {
    name: String,
    /// The file's directory, relative to that of the main file unless it is absolute.
    dir: PathBuf,
}

impl Sources {
    /// Adds a file, and returns its index.
    pub(crate) fn add_file(&mut self, name: &str, dir: &Path) -> usize {
        self.files.push(SourceFile { name: name.to_owned(), dir: dir.to_owned() });
        self.files.len() - 1
    }

    /// Records that the entry `merged` has the key `local_key` in `file`.
    pub(crate) fn add_entry(&mut self, merged: Key, file: usize, local_key: Key) {
        self.entries.insert(merged, (file, local_key));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// The index of the file that has `key`, and the key there. `None`: it is in the main file.
    pub(crate) fn find(&self, key: &Key) -> Option<(usize, Key)> {
        let (entry, rest) = key.steps().split_at_checked(2)?;
        let (file, local_key) = self.entries.get(&Key::default().join(entry))?;
        Some((*file, local_key.join(rest)))
    }

    /// The name of the included file that has `key`.
    pub(crate) fn find_name(&self, key: &Key) -> Option<&str> {
        Some(&self.files.get(self.find(key)?.0)?.name)
    }

    /// The included elements of arrays: the array, the index in it, and the directory of the file.
    pub(crate) fn list_elements(&self) -> impl Iterator<Item = (&str, usize, &Path)> {
        self.entries.iter().filter_map(|(key, (file, _))| match key.steps() {
            [Step::Name(array), Step::Index(index)] => {
                Some((array.as_str(), *index, self.files.get(*file)?.dir.as_path()))
            }
            _ => None,
        })
    }

    /// Rewrites a violation of the merged configuration to refer to the included file and the key
    /// within it.
    pub fn relocate(&self, mut violation: Violation) -> Violation {
        if let Some((file, key)) = self.find(&violation.at)
            && let Some(file) = self.files.get(file)
        {
            violation.file.clone_from(&file.name);
            violation.key = key.to_string();
            violation.is_included = true;
        }
        violation
    }
}
