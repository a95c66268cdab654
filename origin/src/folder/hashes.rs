//! Caches facts about each version of a file: its strong tag, the SHA-256 of its content, and its
//! `Content-Type`.
//!
//! # Invariants
//! - Concurrent requests for a version read it once.
//! - Files that change while they are read are not cached.

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use http::header::HeaderValue;
use meridian_config::hex;
use meridian_edge_rules::validate::EntityTag;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, Semaphore};
use tokio::task::spawn_blocking;

use crate::charset::Probe;
use crate::media::{content_type, is_text};
use crate::metrics::Metrics;
use crate::version::Version;

/// Limit of concurrent hashing, which leaves processor time for other work.
const AT_ONCE: usize = 2;
/// Bytes read at once.
const CHUNK: usize = 256 << 10;

/// Why there is no tag.
#[derive(Debug)]
pub(crate) enum HashError {
    /// The file has changed.
    Changed,
    Unreadable(io::Error),
}

/// Facts about a version.
#[derive(Debug, Clone)]
pub(crate) struct Facts {
    pub(crate) tag: EntityTag,
    pub(crate) content_type: HeaderValue,
}

type Cell = Arc<OnceCell<Facts>>;

#[derive(Debug, Default)]
struct Known {
    facts: HashMap<PathBuf, (Version, Cell)>,
    /// From the oldest to the newest; each path once.
    order: VecDeque<PathBuf>,
}

/// Known facts, and files that are being read.
#[derive(Debug)]
pub(crate) struct Hashes {
    known: Mutex<Known>,
    most: usize,
    permits: Semaphore,
    metrics: Arc<Metrics>,
}

impl Hashes {
    pub(crate) fn new(most: usize, metrics: Arc<Metrics>) -> Self {
        Self { known: Mutex::default(), most, permits: Semaphore::new(AT_ONCE), metrics }
    }

    /// Facts about `file` at `path` with this `version`. If the reading request is dropped, another
    /// waiting one continues.
    pub(crate) async fn of(
        &self,
        path: &Path,
        version: Version,
        file: &Arc<File>,
    ) -> Result<Facts, HashError> {
        let cell = self.cell(path, version);
        let compute = || async {
            // The semaphore is never closed; without a permit, hashing would only use more
            // processors.
            let _permit = self.permits.acquire().await.ok();
            let file = Arc::clone(file);
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let read = spawn_blocking(move || read(&file, version, &name)).await;
            let facts = read.map_err(|error| HashError::Unreadable(io::Error::other(error)))?;
            self.metrics.hashed(version.length());
            facts
        };
        cell.get_or_try_init(compute).await.cloned()
    }

    fn cell(&self, path: &Path, version: Version) -> Cell {
        let mut known = self.known.lock();
        if let Some((of, cell)) = known.facts.get_mut(path) {
            if *of != version {
                (*of, *cell) = (version, Cell::default());
            }
            return Arc::clone(cell);
        }
        if known.facts.len() >= self.most
            && let Some(oldest) = known.order.pop_front()
        {
            known.facts.remove(&oldest);
        }
        let cell = Cell::default();
        known.order.push_back(path.to_owned());
        known.facts.insert(path.to_owned(), (version, Arc::clone(&cell)));
        cell
    }
}

/// Reads `file` with this `name`. Blocks.
fn read(file: &File, version: Version, name: &str) -> Result<Facts, HashError> {
    let (mut digest, mut probe, is_text) = (Sha256::new(), Probe::default(), is_text(name));
    let mut chunk = vec![0; CHUNK];
    let mut at = 0;
    loop {
        match file.read_at(&mut chunk, at) {
            Ok(0) => break,
            Ok(read) => {
                let piece = chunk.get(..read).unwrap_or_default();
                digest.update(piece);
                if is_text {
                    probe.push(piece);
                }
                at += u64::try_from(read).unwrap_or_default();
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(HashError::Unreadable(error)),
        }
        if at > version.length() {
            break;
        }
    }
    let now = file.metadata().map_err(HashError::Unreadable)?;
    if at != version.length() || !version.holds_same_content(&Version::of(&now)) {
        return Err(HashError::Changed);
    }
    let tag = EntityTag::strong(&hex::encode(&digest.finalize())).ok_or(HashError::Changed)?;
    Ok(Facts { tag, content_type: content_type(name, &probe) })
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::sync::Arc;

    use tempfile::TempDir;

    use super::Hashes;
    use crate::metrics::Metrics;
    use crate::version::Version;

    fn computed(metrics: &Metrics) -> u64 {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, metrics.registry()).unwrap();
        let line = text.lines().find_map(|line| line.strip_prefix("origin_hashes_total "));
        line.unwrap().parse().unwrap()
    }

    #[tokio::test]
    async fn concurrent_requests_hash_once_within_the_limit() {
        let dir = TempDir::new().unwrap();
        let metrics = Arc::new(Metrics::new());
        let hashes = Arc::new(Hashes::new(2, Arc::clone(&metrics)));
        let file = |name: &str| {
            let path = dir.path().join(name);
            if !path.exists() {
                fs::write(&path, name.repeat(100_000)).unwrap();
            }
            let file = Arc::new(File::open(&path).unwrap());
            let version = Version::of(&file.metadata().unwrap());
            (path, version, file)
        };
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..100 {
            let ((path, version, file), hashes) = (file("a"), Arc::clone(&hashes));
            tasks.spawn(async move { hashes.of(&path, version, &file).await.unwrap() });
        }
        let tags = tasks.join_all().await;
        assert!(tags.iter().all(|facts| facts.tag == tags[0].tag));
        assert_eq!(computed(&metrics), 1);
        for (name, want) in [("b", 2), ("a", 2), ("c", 3), ("b", 3), ("a", 4)] {
            let (path, version, file) = file(name);
            hashes.of(&path, version, &file).await.unwrap();
            assert_eq!(computed(&metrics), want, "{name}");
        }
    }
}
