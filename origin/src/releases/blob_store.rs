//! Stores releases on disk.
//!
//! ```text
//! blobs/SHA256         file contents, stored once for all releases
//! parts/SHA256         blobs that are still being uploaded
//! manifests/NAME.json  the files of each release
//! history.json         all changes; the last switch names the current release
//! ```
//!
//! # Invariants
//! - A file from `open_blob` matches the hash in its name: a damaged file is treated as missing.
//! - `history.json` is replaced atomically, which publishes a release: readers see the old or the
//!   new file, even after a crash.
//! - A crash can lose a complete blob until [`BlobStore::sync_blobs`], but never leaves a part of one.
//!
//! All calls block.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_config::atomic_file::{DEFAULT_MODE, sync_parent_dir, write_atomically};
use parking_lot::Mutex;
use serde::Serialize;

use crate::manifest::Manifest;
use crate::open_file::OpenFile;
use crate::releases::format::{self, LoadError};
use crate::releases::history::History;
use crate::releases::integrity::{IntegrityCache, hash_file};
use crate::version::FileVersion;

const HISTORY: &str = "history.json";
const BLOBS: &str = "blobs";
const PARTS: &str = "parts";
const MANIFESTS: &str = "manifests";

/// The version of `history.json`.
const HISTORY_VERSION: u64 = 1;
/// The format version of manifests. It will be written only from version 2 on, because the earliest
/// origins reject unknown fields.
const MANIFEST_VERSION: u64 = 1;

/// `history.json` as written.
#[derive(Serialize)]
struct HistoryFile<'h> {
    version: u64,
    #[serde(flatten)]
    history: &'h History,
}

/// The releases directory.
#[derive(Debug)]
pub(crate) struct BlobStore {
    root: PathBuf,
    integrity: IntegrityCache,
    /// The manifests that were read, by release, for as long as their files stay the same.
    manifests: Mutex<HashMap<String, (FileVersion, Arc<Manifest>)>>,
}

/// The result of receiving a chunk of a blob.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum UploadStatus {
    /// The blob is complete.
    Complete,
    /// Number of bytes received; the next chunk starts there.
    Partial(u64),
    /// The chunk does not start at the end of the received bytes.
    WrongOffset(u64),
    /// The complete blob has a different hash: it must be sent again.
    HashMismatch,
}

impl BlobStore {
    /// Opens or creates the directory.
    pub(crate) fn open(root: &Path) -> io::Result<Self> {
        for dir in [BLOBS, PARTS, MANIFESTS] {
            fs::create_dir_all(root.join(dir))?;
        }
        Ok(Self {
            root: root.to_owned(),
            integrity: IntegrityCache::default(),
            manifests: Mutex::default(),
        })
    }

    /// The path of the history.
    pub(crate) fn history_file(&self) -> PathBuf {
        self.root.join(HISTORY)
    }

    pub(crate) fn read_history(&self) -> Result<History, LoadError> {
        match format::read_versioned(&self.history_file(), HISTORY_VERSION) {
            Err(LoadError::Io(error)) if error.kind() == ErrorKind::NotFound => {
                Ok(History::default())
            }
            result => result,
        }
    }

    pub(crate) fn write_history(&self, history: &History) -> io::Result<()> {
        let stored = HistoryFile { version: HISTORY_VERSION, history };
        write_atomically(&self.history_file(), &serde_json::to_vec(&stored)?, DEFAULT_MODE)
    }

    pub(crate) fn read_manifest(&self, release: &str) -> Result<Arc<Manifest>, LoadError> {
        let file = self.manifest_file(release);
        let version = FileVersion::from_metadata(&fs::metadata(&file)?);
        if let Some((known, manifest)) = self.manifests.lock().get(release)
            && *known == version
        {
            return Ok(Arc::clone(manifest));
        }
        let manifest: Arc<Manifest> = format::read_versioned(&file, MANIFEST_VERSION)?;
        let name = manifest.name();
        if name != release {
            return Err(LoadError::Damaged(format!("its content is that of a release {name}")));
        }
        self.manifests.lock().insert(name, (version, Arc::clone(&manifest)));
        Ok(manifest)
    }

    pub(crate) fn write_manifest(&self, release: &str, manifest: &Arc<Manifest>) -> io::Result<()> {
        let file = self.manifest_file(release);
        write_atomically(&file, &serde_json::to_vec(manifest)?, DEFAULT_MODE)?;
        let version = FileVersion::from_metadata(&fs::metadata(&file)?);
        self.manifests.lock().insert(release.to_owned(), (version, Arc::clone(manifest)));
        Ok(())
    }

    fn manifest_file(&self, release: &str) -> PathBuf {
        self.root.join(MANIFESTS).join(format!("{release}.json"))
    }

    fn blob_file(&self, sha256: &str) -> PathBuf {
        self.root.join(BLOBS).join(sha256)
    }

    /// Whether the blob with this hash was verified since startup.
    pub(crate) fn is_hashed(&self, sha256: &str) -> bool {
        self.integrity.contains(sha256)
    }

    pub(crate) fn open_unverified(&self, sha256: &str) -> io::Result<OpenFile> {
        OpenFile::open(self.blob_file(sha256))
    }

    /// Opens and verifies the blob with this hash.
    pub(crate) fn open_blob(&self, sha256: &str) -> io::Result<OpenFile> {
        let file = self.open_unverified(sha256)?;
        if self.integrity.check(sha256, &file.file)? {
            return Ok(file);
        }
        let text = format!("content {sha256} is damaged: publish the site again to replace it");
        Err(io::Error::new(ErrorKind::InvalidData, text))
    }

    /// Whether the blob exists with this size. Does not verify its hash.
    pub(crate) fn has_blob(&self, sha256: &str, size: u64) -> bool {
        fs::metadata(self.blob_file(sha256)).is_ok_and(|file| file.len() == size)
    }

    /// How many of `size` bytes have been received; `None` if the blob is complete and intact.
    pub(crate) fn received_len(&self, sha256: &str, size: u64) -> io::Result<Option<u64>> {
        // A file that cannot be read is replaced, like a damaged one.
        if let Ok(metadata) = fs::metadata(self.blob_file(sha256))
            && metadata.len() == size
            && self.is_intact(sha256, FileVersion::from_metadata(&metadata))
        {
            return Ok(None);
        }
        match fs::metadata(self.root.join(PARTS).join(sha256)) {
            Ok(file) => Ok(Some(file.len())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Some(0)),
            Err(error) => Err(error),
        }
    }

    fn is_intact(&self, sha256: &str, version: FileVersion) -> bool {
        let known = self.integrity.find_result(sha256, version);
        known.unwrap_or_else(|| self.open_blob(sha256).is_ok())
    }

    /// Receives a chunk of the blob with this hash and `size`. One call at a time per blob.
    pub(crate) fn append_chunk(
        &self,
        sha256: &str,
        size: u64,
        offset: u64,
        chunk: &[u8],
    ) -> io::Result<UploadStatus> {
        let Some(len) = self.received_len(sha256, size)? else { return Ok(UploadStatus::Complete) };
        if offset != len {
            return Ok(UploadStatus::WrongOffset(len));
        }
        let part = self.root.join(PARTS).join(sha256);
        let mut file = OpenOptions::new().read(true).append(true).create(true).open(&part)?;
        file.write_all(chunk)?;
        let len = len + chunk.len() as u64;
        if len < size {
            return Ok(UploadStatus::Partial(len));
        }
        if len > size || hash_file(&file)? != sha256 {
            fs::remove_file(&part)?;
            return Ok(UploadStatus::HashMismatch);
        }
        file.sync_all()?;
        fs::rename(&part, self.blob_file(sha256))?;
        self.integrity.record(sha256, FileVersion::from_metadata(&file.metadata()?), true);
        Ok(UploadStatus::Complete)
    }

    /// Makes all complete blobs survive a power failure. Doing so for each would double the cost of
    /// an upload.
    pub(crate) fn sync_blobs(&self) -> io::Result<()> {
        sync_parent_dir(&self.blob_file("any"))
    }

    /// Removes the manifests that are not in `releases` and the blobs that are not in `blobs`.
    /// Failed removals are retried next time. If `blobs` is `None`, the needed blobs are unknown,
    /// so all are kept.
    pub(crate) fn remove_unused(
        &self,
        releases: &BTreeSet<&str>,
        blobs: Option<&HashMap<String, u64>>,
    ) {
        let prune = |dir: &str, is_needed: &dyn Fn(&str) -> bool| {
            for entry in fs::read_dir(self.root.join(dir)).into_iter().flatten().flatten() {
                let is_needed = entry.file_name().to_str().is_some_and(is_needed);
                if !is_needed && let Err(error) = fs::remove_file(entry.path()) {
                    tracing::warn!(file = ?entry.path(), %error, "could not remove an old file");
                }
            }
        };
        prune(MANIFESTS, &|name| {
            name.strip_suffix(".json").is_some_and(|name| releases.contains(name))
        });
        self.manifests.lock().retain(|release, _| releases.contains(release.as_str()));
        let Some(blobs) = blobs else { return };
        prune(BLOBS, &|name| blobs.contains_key(name));
        prune(PARTS, &|name| blobs.contains_key(name));
        self.integrity.retain(|sha256| blobs.contains_key(sha256));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::io::Read;

    use meridian_config::hex;
    use sha2::{Digest, Sha256};
    use tempfile::TempDir;

    use super::{BlobStore, UploadStatus};

    #[test]
    fn contents_arrive_in_pieces_and_match_their_hash() {
        let dir = TempDir::new().unwrap();
        let shelf = BlobStore::open(dir.path()).unwrap();
        let name = hex::encode(&Sha256::digest(b"hello"));
        let rows: [(u64, &[u8], UploadStatus); 7] = [
            (0, b"he", UploadStatus::Partial(2)),
            (0, b"he", UploadStatus::WrongOffset(2)), // the answer was lost
            (2, b"LLO", UploadStatus::HashMismatch),
            (2, b"llo", UploadStatus::WrongOffset(0)),
            (0, b"hello!", UploadStatus::HashMismatch),
            (0, b"hello", UploadStatus::Complete),
            (0, b"hello", UploadStatus::Complete),
        ];
        for (at, piece, want) in rows {
            assert_eq!(shelf.append_chunk(&name, 5, at, piece).unwrap(), want, "{at} {piece:?}");
        }
        let mut text = String::new();
        shelf.open_blob(&name).unwrap().file.read_to_string(&mut text).unwrap();
        assert_eq!(text, "hello");
        let empty = hex::encode(&Sha256::digest(b""));
        assert_eq!(shelf.append_chunk(&empty, 0, 0, b"").unwrap(), UploadStatus::Complete);

        shelf.remove_unused(&BTreeSet::new(), Some(&[(empty.clone(), 0)].into()));
        assert_eq!(shelf.received_len(&name, 5).unwrap(), Some(0));
        assert_eq!(shelf.received_len(&empty, 0).unwrap(), None);
    }
}
