//! Caches metadata for each version of a file: its strong `ETag`, which is the SHA-256 of its
//! content, and its `Content-Type`.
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
use meridian_edge_semantics::validate::EntityTag;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, Semaphore};
use tokio::task::spawn_blocking;

use crate::charset::CharsetDetector;
use crate::media::{content_type, is_text};
use crate::metrics::Metrics;
use crate::version::FileVersion;

/// Max files hashed concurrently, to leave CPU time for other work.
const MAX_CONCURRENT: usize = 2;
/// Bytes per read.
const CHUNK_SIZE: usize = 256 << 10;

/// Why a file could not be hashed.
#[derive(Debug)]
pub(crate) enum HashError {
    /// The file has changed.
    Changed,
    Unreadable(io::Error),
}

/// The metadata of one version of a file.
#[derive(Debug, Clone)]
pub(crate) struct FileInfo {
    pub(crate) tag: EntityTag,
    pub(crate) content_type: HeaderValue,
}

type Cell = Arc<OnceCell<FileInfo>>;

#[derive(Debug, Default)]
struct Entries {
    cells: HashMap<PathBuf, (FileVersion, Cell)>,
    /// The eviction order, oldest first. Contains each path once.
    order: VecDeque<PathBuf>,
}

/// The cached metadata, including files that are still being hashed.
#[derive(Debug)]
pub(crate) struct HashCache {
    entries: Mutex<Entries>,
    capacity: usize,
    permits: Semaphore,
    metrics: Arc<Metrics>,
}

impl HashCache {
    pub(crate) fn new(capacity: usize, metrics: Arc<Metrics>) -> Self {
        Self {
            entries: Mutex::default(),
            capacity,
            permits: Semaphore::new(MAX_CONCURRENT),
            metrics,
        }
    }

    /// The metadata of `file` at `path` with this `version`. If the request that hashes it is
    /// dropped, another waiting one takes over.
    pub(crate) async fn get_or_compute(
        &self,
        path: &Path,
        version: FileVersion,
        file: &Arc<File>,
    ) -> Result<FileInfo, HashError> {
        let cell = self.cell(path, version);
        let compute = || async {
            // The semaphore is never closed; without a permit, hashing would only use more
            // processors.
            let _permit = self.permits.acquire().await.ok();
            let file = Arc::clone(file);
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let result = spawn_blocking(move || hash_file(&file, version, &name)).await;
            let info = result.map_err(|error| HashError::Unreadable(io::Error::other(error)))?;
            self.metrics.record_hash(version.length());
            info
        };
        cell.get_or_try_init(compute).await.cloned()
    }

    fn cell(&self, path: &Path, version: FileVersion) -> Cell {
        let mut entries = self.entries.lock();
        if let Some((cached_version, cell)) = entries.cells.get_mut(path) {
            if *cached_version != version {
                (*cached_version, *cell) = (version, Cell::default());
            }
            return Arc::clone(cell);
        }
        if entries.cells.len() >= self.capacity
            && let Some(oldest) = entries.order.pop_front()
        {
            entries.cells.remove(&oldest);
        }
        let cell = Cell::default();
        entries.order.push_back(path.to_owned());
        entries.cells.insert(path.to_owned(), (version, Arc::clone(&cell)));
        cell
    }
}

/// Hashes `file`, and detects its type from its `name` and content. Blocks.
fn hash_file(file: &File, version: FileVersion, name: &str) -> Result<FileInfo, HashError> {
    let mut digest = Sha256::new();
    let mut detector = CharsetDetector::default();
    let is_text = is_text(name);
    let mut chunk = vec![0; CHUNK_SIZE];
    let mut offset = 0;
    loop {
        match file.read_at(&mut chunk, offset) {
            Ok(0) => break,
            Ok(len) => {
                let bytes = chunk.get(..len).unwrap_or_default();
                digest.update(bytes);
                if is_text {
                    detector.push(bytes);
                }
                offset += u64::try_from(len).unwrap_or_default();
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(HashError::Unreadable(error)),
        }
        if offset > version.length() {
            break;
        }
    }
    let metadata = file.metadata().map_err(HashError::Unreadable)?;
    if offset != version.length()
        || !version.has_same_content(&FileVersion::from_metadata(&metadata))
    {
        return Err(HashError::Changed);
    }
    let tag = EntityTag::strong(&hex::encode(&digest.finalize())).ok_or(HashError::Changed)?;
    Ok(FileInfo { tag, content_type: content_type(name, &detector) })
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::sync::Arc;

    use tempfile::TempDir;

    use super::HashCache;
    use crate::metrics::Metrics;
    use crate::version::FileVersion;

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
        let hashes = Arc::new(HashCache::new(2, Arc::clone(&metrics)));
        let file = |name: &str| {
            let path = dir.path().join(name);
            if !path.exists() {
                fs::write(&path, name.repeat(100_000)).unwrap();
            }
            let file = Arc::new(File::open(&path).unwrap());
            let version = FileVersion::from_metadata(&file.metadata().unwrap());
            (path, version, file)
        };
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..100 {
            let ((path, version, file), hashes) = (file("a"), Arc::clone(&hashes));
            tasks.spawn(async move { hashes.get_or_compute(&path, version, &file).await.unwrap() });
        }
        let tags = tasks.join_all().await;
        assert!(tags.iter().all(|facts| facts.tag == tags[0].tag));
        assert_eq!(computed(&metrics), 1);
        for (name, want) in [("b", 2), ("a", 2), ("c", 3), ("b", 3), ("a", 4)] {
            let (path, version, file) = file(name);
            hashes.get_or_compute(&path, version, &file).await.unwrap();
            assert_eq!(computed(&metrics), want, "{name}");
        }
    }
}
