//! Whether contents still have the hash in their names, which disks and copies can change.
//!
//! # Invariants
//! - Each version of a file is hashed once.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek};

use meridian_config::hex;
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest, Sha256};

use crate::version::Version;

/// Bytes read at once to hash a file.
const CHUNK: usize = 256 << 10;

/// The results since the start, by the expected hash.
#[derive(Debug, Default)]
pub(crate) struct Intact(Mutex<HashMap<String, (Version, bool)>>);

impl Intact {
    fn known(&self) -> MutexGuard<'_, HashMap<String, (Version, bool)>> {
        self.0.lock()
    }

    /// Whether the file was hashed before.
    pub(crate) fn knows(&self, sha256: &str) -> bool {
        self.known().contains_key(sha256)
    }

    /// Whether the content of `file` has this hash. Blocks.
    pub(crate) fn check(&self, sha256: &str, file: &File) -> io::Result<bool> {
        let version = Version::of(&file.metadata()?);
        let known = self.known().get(sha256).copied();
        if let Some((_, is_intact)) = known.filter(|(of, _)| *of == version) {
            return Ok(is_intact);
        }
        let is_intact = hash(file)? == sha256;
        self.record(sha256, version, is_intact);
        Ok(is_intact)
    }

    /// Records the result for a `version` of the file.
    pub(crate) fn record(&self, sha256: &str, version: Version, is_intact: bool) {
        self.known().insert(sha256.to_owned(), (version, is_intact));
    }

    /// Forgets all other contents.
    pub(crate) fn retain(&self, contents: &BTreeSet<&str>) {
        self.known().retain(|sha256, _| contents.contains(sha256.as_str()));
    }
}

/// The SHA-256 of the whole content of `file`.
pub(crate) fn hash(mut file: &File) -> io::Result<String> {
    let (mut digest, mut chunk) = (Sha256::new(), vec![0; CHUNK]);
    file.rewind()?;
    loop {
        match file.read(&mut chunk) {
            Ok(0) => break,
            Ok(read) => digest.update(chunk.get(..read).unwrap_or_default()),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    file.rewind()?;
    Ok(hex::encode(&digest.finalize()))
}
