//! Verifies that blobs still match the hash in their names, since disk faults and copies can
//! corrupt them.
//!
//! # Invariants
//! - Each version of a file is hashed once.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek};

use meridian_config::hex;
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest, Sha256};

use crate::version::FileVersion;

/// Bytes per read when hashing a file.
const CHUNK_SIZE: usize = 32 << 10;

/// Verification results since startup, by the expected hash.
#[derive(Debug, Default)]
pub(crate) struct IntegrityCache(Mutex<HashMap<String, (FileVersion, bool)>>);

impl IntegrityCache {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, (FileVersion, bool)>> {
        self.0.lock()
    }

    /// Whether the file was hashed before.
    pub(crate) fn contains(&self, sha256: &str) -> bool {
        self.lock().contains_key(sha256)
    }

    /// Whether the content of `file` has this hash. Blocks.
    pub(crate) fn check(&self, sha256: &str, file: &File) -> io::Result<bool> {
        let version = FileVersion::from_metadata(&file.metadata()?);
        if let Some(is_intact) = self.find_result(sha256, version) {
            return Ok(is_intact);
        }
        let is_intact = hash_file(file)? == sha256;
        self.record(sha256, version, is_intact);
        Ok(is_intact)
    }

    /// Whether this `version` of the file is intact, if it was hashed.
    pub(crate) fn find_result(&self, sha256: &str, version: FileVersion) -> Option<bool> {
        let (hashed, is_intact) = self.lock().get(sha256).copied()?;
        (hashed == version).then_some(is_intact)
    }

    /// Records the result for a `version` of the file.
    pub(crate) fn record(&self, sha256: &str, version: FileVersion, is_intact: bool) {
        self.lock().insert(sha256.to_owned(), (version, is_intact));
    }

    /// Drops the results for blobs that are no longer needed.
    pub(crate) fn retain(&self, is_needed: impl Fn(&str) -> bool) {
        self.lock().retain(|sha256, _| is_needed(sha256));
    }
}

/// The SHA-256 of the complete content of `file`.
pub(crate) fn hash_file(mut file: &File) -> io::Result<String> {
    let mut digest = Sha256::new();
    let mut chunk = vec![0; CHUNK_SIZE];
    file.rewind()?;
    loop {
        match file.read(&mut chunk) {
            Ok(0) => break,
            Ok(len) => digest.update(chunk.get(..len).unwrap_or_default()),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    file.rewind()?;
    Ok(hex::encode(&digest.finalize()))
}
