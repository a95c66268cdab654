//! A large body that stays on disk: it is read in pieces, or sent by the kernel.
//!
//! # Invariants
//! - When its file is given up, the room of that becomes free: [`DiskBody::let_go`]. A
//!   response on its way keeps the file until it is sent.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use meridian_edge_disk::FileRange;
use meridian_edge_rules::ranges::ByteRange;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::sys::memory_file::PIECE;

/// So many bytes are checked before a response begins, and then again and again for the kernel.
pub(crate) const CHECKED: u64 = 1 << 20;
/// The system keeps pages in memory for at least so many milliseconds after their last use. To look for them costs
/// a tenth of a response of 1 MiB.
const STAYS: u64 = 1_000;
/// The same if no other source could take over when the disk fails.
const ALONE: u64 = 16 << 20;
/// How long [`DiskBody::load`] waits for a piece: a disk that hangs must not hold the threads that compress
/// and write.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// What is checked of `part` before a response with it begins: if nothing else has the rest, all of it, unless it is very
/// large.
pub(crate) fn beginning(part: ByteRange, has_other_source: bool) -> Range<u64> {
    let most = if has_other_source { CHECKED } else { ALONE };
    part.first..(part.last + 1).min(part.first.saturating_add(most))
}

/// See the module.
#[derive(Debug)]
pub(crate) struct DiskBody {
    length: u64,
    /// `None` after it was let go.
    file: ArcSwapOption<FileRange>,
    /// Until then, what the kernel sends counts as being in memory.
    seen: AtomicU64,
}

impl DiskBody {
    /// Memory that one takes.
    pub(crate) const WEIGHT: u64 = 1024;

    pub(crate) fn new(file: FileRange) -> Self {
        let (length, seen) = (file.len(), AtomicU64::new(0));
        Self { length, file: ArcSwapOption::from_pointee(file), seen }
    }

    pub(crate) fn len(&self) -> u64 {
        self.length
    }

    /// All of its bytes. It is never empty: such bodies are in memory.
    pub(crate) fn whole(&self) -> ByteRange {
        ByteRange { first: 0, last: self.length.saturating_sub(1) }
    }

    /// The file, for a response that begins now.
    pub(crate) fn file(&self) -> Option<Arc<FileRange>> {
        self.file.load_full()
    }

    /// Whether it was given up: the response may be elsewhere on the disk by now.
    pub(crate) fn is_gone(&self) -> bool {
        self.file.load().as_ref().is_none_or(|file| file.is_gone())
    }

    /// Whether these bytes are whole and in memory.
    pub(crate) fn is_ready(&self, part: &Range<u64>) -> bool {
        let file = self.file.load();
        file.as_ref().is_some_and(|file| file.is_ready(part))
    }

    /// Whether the kernel may send all of it. No other source can take over from the kernel: so the disk must have
    /// given every byte before. `now`: milliseconds on the clock.
    pub(crate) fn may_be_sent(&self, now: u64) -> bool {
        let file = self.file.load();
        if !file.as_ref().is_some_and(|file| file.was_whole()) {
            return false;
        }
        if now < self.seen.load(Ordering::Relaxed) {
            return true;
        }
        let is_ready = self.is_ready(&beginning(self.whole(), true));
        if is_ready {
            self.seen.store(now + STAYS, Ordering::Relaxed);
        }
        is_ready
    }

    /// Reads these bytes. `false`: that failed, or took longer than `most`.
    pub(crate) async fn prepare(&self, part: Range<u64>, most: Duration) -> bool {
        let Some(file) = self.file() else { return false };
        let (tell, told) = oneshot::channel();
        file.checked(part, move |checked| drop(tell.send(checked)));
        matches!(timeout(most, told).await, Ok(Ok(Ok(()))))
    }

    /// From now on the body counts as gone. The disk may still have it.
    pub(crate) fn give_up(&self) {
        self.file.store(None);
    }

    /// Lets its file go if that was given up. Returns whether the body is gone.
    pub(crate) fn let_go(&self) -> bool {
        let is_gone = self.is_gone();
        if is_gone {
            self.file.store(None);
        }
        is_gone
    }

    /// All bytes. Blocks: not for threads that serve clients.
    pub(crate) fn load(&self) -> Option<Vec<Bytes>> {
        let file = self.file()?;
        let (mut chunks, mut at) = (Vec::new(), 0);
        while at < self.length {
            let (tell, told) = sync_channel(1);
            let end = self.length.min(at + PIECE as u64);
            file.read(at..end, move |read| drop(tell.send(read)));
            let read = told.recv_timeout(MAX_WAIT).ok()?;
            let bytes = read.ok().filter(|bytes| !bytes.is_empty())?;
            at += bytes.len() as u64;
            chunks.push(bytes);
        }
        Some(chunks)
    }
}
