//! A large body that stays on disk: it is read in chunks, or sent with `sendfile`.
//!
//! # Invariants
//! - When its file is evicted, the disk space is freed: [`DiskBody::release_if_unavailable`]. A
//!   response in progress keeps the file open until it is sent.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use meridian_edge_base::sys::memory_file::CHUNK_SIZE;
use meridian_edge_disk::FileRange;
use meridian_edge_semantics::ranges::ByteRange;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Bytes verified before a response begins, and then for each step of `sendfile`.
pub const CHECK_WINDOW: u64 = 1 << 20;
/// Milliseconds that pages are assumed to stay in the page cache after their last use. Checking
/// costs a tenth of a 1 MiB response.
const PAGE_CACHE_MILLIS: u64 = 1_000;
/// Bytes verified before a response begins if no other source can take over when the disk fails.
const NO_FALLBACK_WINDOW: u64 = 16 << 20;
/// How long [`DiskBody::load`] waits for a chunk: a hung disk must not block the compressor and
/// writer threads.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The range of `part` to verify before a response begins. Without a fallback source that is all of
/// it, unless it is very large.
pub fn precheck_range(part: ByteRange, has_fallback: bool) -> Range<u64> {
    let max = if has_fallback { CHECK_WINDOW } else { NO_FALLBACK_WINDOW };
    part.first..(part.last + 1).min(part.first.saturating_add(max))
}

#[derive(Debug)]
pub struct DiskBody {
    length: u64,
    /// `None` after the file was released.
    file: ArcSwapOption<FileRange>,
    /// Until this time, the body is assumed to be in the page cache.
    resident_until: AtomicU64,
}

impl DiskBody {
    /// The cache weight of one instance, in bytes.
    pub(crate) const WEIGHT: u64 = 1024;

    pub(crate) fn new(file: FileRange) -> Self {
        let length = file.len();
        let resident_until = AtomicU64::new(0);
        Self { length, file: ArcSwapOption::from_pointee(file), resident_until }
    }

    pub fn len(&self) -> u64 {
        self.length
    }

    /// The range of the complete body. It is never empty: empty bodies are stored in memory.
    pub fn full_range(&self) -> ByteRange {
        ByteRange { first: 0, last: self.length.saturating_sub(1) }
    }

    /// The file, for a response that begins now.
    pub fn file(&self) -> Option<Arc<FileRange>> {
        self.file.load_full()
    }

    /// Whether the file was evicted or released. The response may be elsewhere on the disk by now.
    pub(crate) fn is_unavailable(&self) -> bool {
        self.file.load().as_ref().is_none_or(|file| file.is_discarded())
    }

    /// Whether these bytes are verified and in the page cache.
    pub fn is_ready(&self, part: &Range<u64>) -> bool {
        let file = self.file.load();
        file.as_ref().is_some_and(|file| file.is_ready(part))
    }

    /// Whether the complete body may be sent with `sendfile`. No other source can take over from
    /// the kernel, so every byte must have been read successfully before. `now`: milliseconds on
    /// the clock.
    pub fn can_sendfile(&self, now: u64) -> bool {
        let file = self.file.load();
        if !file.as_ref().is_some_and(|file| file.is_verified()) {
            return false;
        }
        if now < self.resident_until.load(Ordering::Relaxed) {
            return true;
        }
        let is_ready = self.is_ready(&precheck_range(self.full_range(), true));
        if is_ready {
            self.resident_until.store(now + PAGE_CACHE_MILLIS, Ordering::Relaxed);
        }
        is_ready
    }

    /// Reads and verifies these bytes. `false`: that failed, or took longer than `limit`.
    pub async fn prefetch(&self, part: Range<u64>, limit: Duration) -> bool {
        let Some(file) = self.file() else { return false };
        let (sender, receiver) = oneshot::channel();
        file.prefetch(part, move |checked| drop(sender.send(checked)));
        matches!(timeout(limit, receiver).await, Ok(Ok(Ok(()))))
    }

    /// Treats the body as unavailable from now on. The disk may still have it.
    pub fn mark_unavailable(&self) {
        self.file.store(None);
    }

    /// Releases the file if it was evicted. Returns whether the body is unavailable.
    pub(crate) fn release_if_unavailable(&self) -> bool {
        let is_gone = self.is_unavailable();
        if is_gone {
            self.file.store(None);
        }
        is_gone
    }

    /// Reads the body fully into memory. Blocks, so do not call it on a serving thread.
    pub(crate) fn load(&self) -> Option<Vec<Bytes>> {
        let file = self.file()?;
        let mut chunks = Vec::new();
        let mut offset = 0;
        while offset < self.length {
            let (sender, receiver) = sync_channel(1);
            let end = self.length.min(offset + CHUNK_SIZE as u64);
            file.read(offset..end, move |read| drop(sender.send(read)));
            let read = receiver.recv_timeout(READ_TIMEOUT).ok()?;
            let bytes = read.ok().filter(|bytes| !bytes.is_empty())?;
            offset += bytes.len() as u64;
            chunks.push(bytes);
        }
        Some(chunks)
    }
}
