//! Caches metadata for each version of a file, such as its `Content-Type` and its strong `ETag`.
//! That is the SHA-256 of its content or, for a large file, of its size, inode and times.
//!
//! # Invariants
//! - Concurrent requests for a version read it once.
//! - Files that change while they are read are not cached.

use std::collections::{HashMap, VecDeque};
use std::ffi::{OsStr, OsString};
use std::io;
use std::sync::Arc;

use http::header::HeaderValue;
use meridian_config::hex;
use meridian_edge_semantics::validate::EntityTag;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, Semaphore};
use tokio::task::spawn_blocking;

use crate::live::is_live_playlist;
use crate::media::content_type;
use crate::metrics::Metrics;
use crate::open_file::{MAX_QUICK_HASH, OpenFile, ReadError, START_SIZE};
use crate::secrets::{find_secret, find_secret_in, has_pem_prefix};
use crate::version::FileVersion;

/// Max files hashed concurrently, to leave CPU time for other work.
const MAX_CONCURRENT: usize = 2;
/// The same for small files, which mostly wait for the disk.
const MAX_CONCURRENT_QUICK: usize = 16;

/// The metadata of one version of a file.
#[derive(Debug, Clone)]
pub(crate) struct FileInfo {
    pub(crate) tag: Option<EntityTag>,
    pub(crate) content_type: HeaderValue,
    pub(crate) is_live: bool,
    /// The reason not to serve the file, if any.
    pub(crate) secret: Option<&'static str>,
}

type Cell = Arc<OnceCell<FileInfo>>;

#[derive(Debug, Default)]
struct Entries {
    cells: HashMap<OsString, (FileVersion, Cell)>,
    /// The eviction order, oldest first. Contains each path once.
    order: VecDeque<OsString>,
}

/// The cached metadata, including files that are still being hashed.
#[derive(Debug)]
pub(crate) struct HashCache {
    entries: Mutex<Entries>,
    capacity: usize,
    permits: Semaphore,
    quick_permits: Semaphore,
    metrics: Arc<Metrics>,
}

impl HashCache {
    pub(crate) fn new(capacity: usize, metrics: Arc<Metrics>) -> Self {
        Self {
            entries: Mutex::default(),
            capacity,
            permits: Semaphore::new(MAX_CONCURRENT),
            quick_permits: Semaphore::new(MAX_CONCURRENT_QUICK),
            metrics,
        }
    }

    /// The metadata of `file`, requested as `path`. If the request that hashes it is dropped,
    /// another waiting one takes over.
    pub(crate) async fn get_or_compute(
        &self,
        path: &OsStr,
        file: &Arc<OpenFile>,
    ) -> Result<FileInfo, ReadError> {
        let cell = self.cell(path, file.version);
        if let Some(info) = cell.get() {
            return Ok(info.clone());
        }
        Box::pin(cell.get_or_try_init(|| self.compute(path, file))).await.cloned()
    }

    async fn compute(&self, path: &OsStr, file: &Arc<OpenFile>) -> Result<FileInfo, ReadError> {
        let name = path.to_string_lossy().into_owned();
        let length = file.examined_length();
        if length == file.version.length() {
            self.metrics.record_hash(length);
        }
        if length <= START_SIZE {
            let start = file.read_start(length).await?;
            // A key may follow many certificates.
            if !has_pem_prefix(&start) {
                return Ok(examine(&name, &start, file.version));
            }
        }
        let permits = if length <= MAX_QUICK_HASH { &self.quick_permits } else { &self.permits };
        let _permit = permits.acquire().await.ok(); // the semaphores are never closed
        let file = Arc::clone(file);
        let examined = spawn_blocking(move || {
            let secret = find_secret_in(&file.file)?;
            Ok(FileInfo { secret, ..examine(&name, &file.read_blocking(0, length)?, file.version) })
        });
        examined.await.map_err(io::Error::other)?
    }

    fn cell(&self, path: &OsStr, version: FileVersion) -> Cell {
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

/// `start` is the whole content, unless the file is large.
fn examine(name: &str, start: &[u8], version: FileVersion) -> FileInfo {
    let tag = if start.len() as u64 == version.length() {
        hex::encode(&Sha256::digest(start))
    } else {
        format!("v-{}", hex::encode(&Sha256::digest(version.format_identity())))
    };
    FileInfo {
        tag: EntityTag::strong(&tag),
        content_type: content_type(name, start, version.length()),
        is_live: is_live_playlist(name, start),
        secret: find_secret(start),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use tempfile::TempDir;

    use super::HashCache;
    use crate::metrics::Metrics;
    use crate::open_file::OpenFile;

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
            Arc::new(OpenFile::open(path).unwrap())
        };
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..100 {
            let file = file("a");
            let hashes = Arc::clone(&hashes);
            tasks.spawn(async move { hashes.get_or_compute("a".as_ref(), &file).await.unwrap() });
        }
        let tags = tasks.join_all().await;
        assert!(tags.iter().all(|facts| facts.tag == tags[0].tag));
        assert_eq!(computed(&metrics), 1);
        for (name, want) in [("b", 2), ("a", 2), ("c", 3), ("b", 3), ("a", 4)] {
            hashes.get_or_compute(name.as_ref(), &file(name)).await.unwrap();
            assert_eq!(computed(&metrics), want, "{name}");
        }
    }
}
