//! Format versions of the JSON files of releases. A file without a version has version 1.

use std::path::Path;
use std::{fs, io};

use serde::Deserialize;
use serde::de::DeserializeOwned;

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("cannot be read: {0}")]
    Io(#[from] io::Error),
    #[error("is damaged: {0}")]
    Damaged(String),
    #[error("was written by a newer Meridian: it has version {found}, this one reads {supported}")]
    Newer { found: u64, supported: u64 },
}

impl From<serde_json::Error> for LoadError {
    fn from(error: serde_json::Error) -> Self {
        Self::Damaged(error.to_string())
    }
}

/// The field that all versions have.
#[derive(Deserialize)]
struct VersionField {
    #[serde(default = "default_version")]
    version: u64,
}

fn default_version() -> u64 {
    1
}

/// Reads `file`, unless its version is newer than `supported`.
pub(crate) fn read_versioned<T: DeserializeOwned>(
    file: &Path,
    supported: u64,
) -> Result<T, LoadError> {
    let text = fs::read(file)?;
    // Check the version first: a newer format may not parse.
    let VersionField { version: found } = serde_json::from_slice(&text)?;
    if found > supported {
        return Err(LoadError::Newer { found, supported });
    }
    Ok(serde_json::from_slice(&text)?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;

    use serde_json::Value;

    use super::read_versioned;

    #[test]
    fn reads_no_later_version() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        let rows = [
            ("{}", Ok(0)),
            (r#"{"version":2,"a":1}"#, Ok(2)),
            (r#"{"version":3,"a":1}"#, Err("newer Meridian: it has version 3, this one reads 2")),
            (r#"{"a":1"#, Err("is damaged: EOF")),
            ("", Err("is damaged: EOF")),
        ];
        for (text, want) in rows {
            fs::write(&file, text).unwrap();
            let fields =
                read_versioned::<BTreeMap<String, Value>>(&file, 2).map(|fields| fields.len());
            match (fields, want) {
                (Ok(found), Ok(want)) => assert_eq!(found, want, "{text}"),
                (Err(error), Err(want)) => assert!(error.to_string().contains(want), "{error}"),
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }
}
