//! Releases on disk.
//!
//! ```text
//! blobs/SHA256         contents, each once, however many releases have them
//! parts/SHA256         contents that are still coming in
//! manifests/NAME.json  which release serves what
//! history.json         what was ordered; the last switch in it says what is served
//! ```
//!
//! # Invariants
//! - What is read from `blobs` has the hash in its name: a damaged file counts as missing.
//! - `history.json` is replaced atomically, which publishes a release: readers see the old or the
//!   new file, even after a crash.
//!
//! All calls block.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use meridian_config::atomic_file::{DEFAULT_MODE, sync_parent_dir, write_atomically};
use serde::Serialize;

use crate::manifest::Manifest;
use crate::releases::format::{self, Unreadable};
use crate::releases::history::History;
use crate::releases::intact::{Intact, hash};
use crate::version::Version;

const HISTORY: &str = "history.json";
const BLOBS: &str = "blobs";
const PARTS: &str = "parts";
const MANIFESTS: &str = "manifests";

/// The version of `history.json`.
const HISTORY_VERSION: u64 = 1;
/// The version of manifests. They state it only from 2 on: the first origins accept no other field.
const MANIFEST_VERSION: u64 = 1;

/// `history.json` as written.
#[derive(Serialize)]
struct Stored<'h> {
    version: u64,
    #[serde(flatten)]
    history: &'h History,
}

/// The folder of releases.
#[derive(Debug)]
pub(crate) struct Shelf {
    root: PathBuf,
    intact: Intact,
}

/// The result of receiving a piece of a content.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Received {
    /// The content is complete.
    Whole,
    /// Number of bytes received; the next piece begins there.
    Part(u64),
    /// The piece does not begin at the end of the received bytes.
    Elsewhere(u64),
    /// The complete content has another hash: send it again.
    Other,
}

impl Shelf {
    /// Opens or creates the folder.
    pub(crate) fn open(root: &Path) -> io::Result<Self> {
        for folder in [BLOBS, PARTS, MANIFESTS] {
            fs::create_dir_all(root.join(folder))?;
        }
        Ok(Self { root: root.to_owned(), intact: Intact::default() })
    }

    /// The path of the history.
    pub(crate) fn history_file(&self) -> PathBuf {
        self.root.join(HISTORY)
    }

    pub(crate) fn history(&self) -> Result<History, Unreadable> {
        match format::read(&self.history_file(), HISTORY_VERSION) {
            Err(Unreadable::Io(error)) if error.kind() == ErrorKind::NotFound => {
                Ok(History::default())
            }
            read => read,
        }
    }

    pub(crate) fn write_history(&self, history: &History) -> io::Result<()> {
        let stored = Stored { version: HISTORY_VERSION, history };
        write_atomically(&self.history_file(), &serde_json::to_vec(&stored)?, DEFAULT_MODE)
    }

    pub(crate) fn manifest(&self, release: &str) -> Result<Manifest, Unreadable> {
        let file = self.manifest_file(release);
        let manifest: Manifest = format::read(&file, MANIFEST_VERSION)?;
        let name = manifest.name();
        if name != release {
            return Err(Unreadable::Damaged(format!("its content is that of a release {name}")));
        }
        Ok(manifest)
    }

    pub(crate) fn write_manifest(&self, release: &str, manifest: &Manifest) -> io::Result<()> {
        write_atomically(&self.manifest_file(release), &serde_json::to_vec(manifest)?, DEFAULT_MODE)
    }

    fn manifest_file(&self, release: &str) -> PathBuf {
        self.root.join(MANIFESTS).join(format!("{release}.json"))
    }

    fn blob_file(&self, sha256: &str) -> PathBuf {
        self.root.join(BLOBS).join(sha256)
    }

    /// Whether the content with this hash was read and hashed since the start.
    pub(crate) fn is_hashed(&self, sha256: &str) -> bool {
        self.intact.knows(sha256)
    }

    /// The content with this hash.
    pub(crate) fn blob(&self, sha256: &str) -> io::Result<File> {
        let file = File::open(self.blob_file(sha256))?;
        if self.intact.check(sha256, &file)? {
            return Ok(file);
        }
        let text = format!("content {sha256} is damaged: publish the site again to replace it");
        Err(io::Error::new(ErrorKind::InvalidData, text))
    }

    /// Whether the content is there, by its length only.
    pub(crate) fn has(&self, sha256: &str, size: u64) -> bool {
        fs::metadata(self.blob_file(sha256)).is_ok_and(|file| file.len() == size)
    }

    /// How many of `size` bytes have been received; `None` if all, and undamaged.
    pub(crate) fn received(&self, sha256: &str, size: u64) -> io::Result<Option<u64>> {
        // A file that cannot be read is replaced, like a damaged one.
        if self.has(sha256, size) && self.blob(sha256).is_ok() {
            return Ok(None);
        }
        match fs::metadata(self.root.join(PARTS).join(sha256)) {
            Ok(file) => Ok(Some(file.len())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Some(0)),
            Err(error) => Err(error),
        }
    }

    /// Receives a piece of the content with this hash and `size`. One call at a time per content.
    pub(crate) fn receive(
        &self,
        sha256: &str,
        size: u64,
        at: u64,
        piece: &[u8],
    ) -> io::Result<Received> {
        let Some(here) = self.received(sha256, size)? else { return Ok(Received::Whole) };
        if at != here {
            return Ok(Received::Elsewhere(here));
        }
        let part = self.root.join(PARTS).join(sha256);
        let mut file = OpenOptions::new().append(true).create(true).open(&part)?;
        file.write_all(piece)?;
        let here = file.metadata()?.len();
        if here < size {
            return Ok(Received::Part(here));
        }
        if here > size || hash(&File::open(&part)?)? != sha256 {
            fs::remove_file(&part)?;
            return Ok(Received::Other);
        }
        file.sync_all()?;
        let blob = self.blob_file(sha256);
        fs::rename(&part, &blob)?;
        sync_parent_dir(&blob)?;
        self.intact.record(sha256, Version::of(&file.metadata()?), true);
        Ok(Received::Whole)
    }

    /// Removes everything that `releases` do not need. Failures are repeated next time. Without
    /// `contents`, it is not known what they need, and all of that stays.
    pub(crate) fn sweep(&self, releases: &BTreeSet<&str>, contents: Option<&BTreeSet<&str>>) {
        let each = |folder: &str, is_needed: &dyn Fn(&str) -> bool| {
            for entry in fs::read_dir(self.root.join(folder)).into_iter().flatten().flatten() {
                let is_needed = entry.file_name().to_str().is_some_and(is_needed);
                if !is_needed && let Err(error) = fs::remove_file(entry.path()) {
                    tracing::warn!(file = ?entry.path(), %error, "could not remove an old file");
                }
            }
        };
        each(MANIFESTS, &|name| {
            name.strip_suffix(".json").is_some_and(|name| releases.contains(name))
        });
        let Some(contents) = contents else { return };
        each(BLOBS, &|name| contents.contains(name));
        each(PARTS, &|name| contents.contains(name));
        self.intact.retain(contents);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::io::Read;

    use meridian_config::hex;
    use sha2::{Digest, Sha256};
    use tempfile::TempDir;

    use super::{Received, Shelf};

    #[test]
    fn contents_arrive_in_pieces_and_match_their_hash() {
        let dir = TempDir::new().unwrap();
        let shelf = Shelf::open(dir.path()).unwrap();
        let name = hex::encode(&Sha256::digest(b"hello"));
        let rows: [(u64, &[u8], Received); 7] = [
            (0, b"he", Received::Part(2)),
            (0, b"he", Received::Elsewhere(2)), // the answer was lost
            (2, b"LLO", Received::Other),
            (2, b"llo", Received::Elsewhere(0)),
            (0, b"hello!", Received::Other),
            (0, b"hello", Received::Whole),
            (0, b"hello", Received::Whole),
        ];
        for (at, piece, want) in rows {
            assert_eq!(shelf.receive(&name, 5, at, piece).unwrap(), want, "{at} {piece:?}");
        }
        let mut text = String::new();
        shelf.blob(&name).unwrap().read_to_string(&mut text).unwrap();
        assert_eq!(text, "hello");
        let empty = hex::encode(&Sha256::digest(b""));
        assert_eq!(shelf.receive(&empty, 0, 0, b"").unwrap(), Received::Whole);

        shelf.sweep(&BTreeSet::new(), Some(&[empty.as_str()].into()));
        assert_eq!(shelf.received(&name, 5).unwrap(), Some(0));
        assert_eq!(shelf.received(&empty, 0).unwrap(), None);
    }
}
