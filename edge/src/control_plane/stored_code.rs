//! The code of functions on disk, for a start while no replica answers: one file for each version.
//!
//! # Invariants
//! - A file whose content has another hash than its name is not used.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use meridian_config::atomic_file::{DEFAULT_MODE, write_atomically};
use meridian_config::units::CodeName;
use tracing::warn;

use crate::functions::version::Text;

/// Name of the folder.
const FOLDER: &str = "functions";
const END: &str = "js";

/// The folder of these files.
pub(super) struct StoredCode(PathBuf);

impl StoredCode {
    /// In the folder `state` of the edge.
    pub(super) fn within(state: &Path) -> Self {
        Self(state.join(FOLDER))
    }

    fn file(&self, name: &CodeName) -> PathBuf {
        self.0.join(name.hash()).with_extension(END)
    }

    /// All code that is whole. Blocks.
    pub(super) fn all(&self) -> Vec<Text> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let texts = entries.filter_map(|entry| {
            let path = entry.path();
            let name = named(&path)?;
            let text = Text::of(&fs::read_to_string(&path).ok()?);
            if text.name != name {
                warn!(path = %path.display(), "ignoring the damaged stored code of a function");
                return None;
            }
            Some(text)
        });
        texts.collect()
    }

    /// Keeps code, or removes it. Blocks.
    pub(super) fn keep(&self, name: &CodeName, source: Option<&str>) {
        let file = self.file(name);
        let kept = match source {
            Some(_) if file.exists() => Ok(()), // it never changes
            Some(source) => self.write(&file, source),
            None => fs::remove_file(&file),
        };
        match kept {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                warn!(path = %file.display(), %error, "cannot save the code of a function for the next start");
            }
            Ok(()) | Err(_) => {}
        }
    }

    /// Removes code whose register is not in `keys`. Blocks.
    pub(super) fn keep_only(&self, keys: &BTreeSet<String>) {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        for name in entries.filter_map(|entry| named(&entry.path())) {
            if !keys.contains(&name.register()) {
                self.keep(&name, None);
            }
        }
    }

    fn write(&self, file: &Path, source: &str) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        write_atomically(file, source.as_bytes(), DEFAULT_MODE)
    }
}

/// The version whose code is in this file.
fn named(path: &Path) -> Option<CodeName> {
    path.extension().filter(|end| *end == END)?;
    path.file_stem()?.to_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_whole_code_until_its_register_is_gone() {
        let home = tempfile::tempdir().unwrap();
        let stored = StoredCode::within(home.path());
        assert!(stored.all().is_empty());
        let texts = ["export default 1", "export default 2"].map(Text::of);
        texts.iter().for_each(|text| stored.keep(&text.name, Some(&text.source)));
        let [one, two] = &texts;
        let names = |stored: &StoredCode| {
            stored.all().into_iter().map(|text| text.name).collect::<BTreeSet<_>>()
        };
        assert_eq!(names(&stored), [one.name.clone(), two.name.clone()].into());
        stored.keep_only(&[one.name.register(), "site/a".to_owned()].into());
        assert_eq!(names(&stored), [one.name.clone()].into());
        fs::write(stored.file(&one.name), "export default 3").unwrap();
        assert!(stored.all().is_empty(), "another hash");
    }
}
