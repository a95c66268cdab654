//! Persists function code, for a start while no replica is reachable: one file for each version.
//!
//! # Invariants
//! - A file whose content hash differs from its name is not used.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use meridian_config::atomic_file::{DEFAULT_MODE, write_atomically};
use meridian_config::units::CodeName;
use meridian_edge_proxy::function_runtime::version::SourceCode;
use tracing::warn;

const DIR_NAME: &str = "functions";
const EXTENSION: &str = "js";

/// The directory of these files.
pub(super) struct StoredCode(PathBuf);

impl StoredCode {
    /// `state` is the edge's state directory.
    pub(super) fn in_state_dir(state: &Path) -> Self {
        Self(state.join(DIR_NAME))
    }

    fn path_for(&self, name: &CodeName) -> PathBuf {
        self.0.join(name.hash()).with_extension(EXTENSION)
    }

    /// Reads all code that is intact. Blocks.
    pub(super) fn load_all(&self) -> Vec<SourceCode> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let sources = entries.filter_map(|entry| {
            let path = entry.path();
            let name = parse_code_name(&path)?;
            let code = SourceCode::new(&fs::read_to_string(&path).ok()?);
            if code.name != name {
                warn!(path = %path.display(), "ignoring the damaged stored code of a function");
                return None;
            }
            Some(code)
        });
        sources.collect()
    }

    /// Saves code, or removes it if `source` is `None`. Blocks.
    pub(super) fn save(&self, name: &CodeName, source: Option<&str>) {
        let file = self.path_for(name);
        let result = match source {
            Some(_) if file.exists() => Ok(()), // code is immutable
            Some(source) => self.write_atomically(&file, source),
            None => fs::remove_file(&file),
        };
        match result {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                warn!(path = %file.display(), %error, "cannot save the code of a function for the next start");
            }
            Ok(()) | Err(_) => {}
        }
    }

    /// Removes code whose register is not in `keys`. Blocks.
    pub(super) fn retain_keys(&self, keys: &BTreeSet<String>) {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        for name in entries.filter_map(|entry| parse_code_name(&entry.path())) {
            if !keys.contains(&name.register_key()) {
                self.save(&name, None);
            }
        }
    }

    fn write_atomically(&self, file: &Path, source: &str) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        write_atomically(file, source.as_bytes(), DEFAULT_MODE)
    }
}

/// The version whose code is in this file.
fn parse_code_name(path: &Path) -> Option<CodeName> {
    path.extension().filter(|extension| *extension == EXTENSION)?;
    path.file_stem()?.to_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_whole_code_until_its_register_is_gone() {
        let home = tempfile::tempdir().unwrap();
        let stored = StoredCode::in_state_dir(home.path());
        assert!(stored.load_all().is_empty());
        let texts = ["export default 1", "export default 2"].map(SourceCode::new);
        texts.iter().for_each(|text| stored.save(&text.name, Some(&text.source)));
        let [one, two] = &texts;
        let names = |stored: &StoredCode| {
            stored.load_all().into_iter().map(|text| text.name).collect::<BTreeSet<_>>()
        };
        assert_eq!(names(&stored), [one.name.clone(), two.name.clone()].into());
        stored.retain_keys(&[one.name.register_key(), "site/a".to_owned()].into());
        assert_eq!(names(&stored), [one.name.clone()].into());
        fs::write(stored.path_for(&one.name), "export default 3").unwrap();
        assert!(stored.load_all().is_empty(), "another hash");
    }
}
