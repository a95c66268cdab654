//! The body of a stored response: complete, in parts, or in slices that are stored separately.
//!
//! # Invariants
//! - Bytes are copied to exactly the memory that they need, in chunks of at most [`CHUNK_SIZE`].
//!   The core can serve other requests between two chunks.
//! - The length is always that of the complete representation.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use meridian_edge_base::sys::memory_file::{CHUNK_SIZE, MemoryFile, MemoryFiles};
use meridian_edge_semantics::partial::{ContentRange, PartContent, PartLimits, Parts};
use meridian_edge_semantics::ranges::ByteRange;
use tokio::task::yield_now;

use crate::store::disk_body::DiskBody;
use crate::store::memory::{CacheRef, MIN_TRACKED, MemoryTracker};

/// Adjacent chunks of a part up to this size are merged.
const MAX_MERGED: usize = 64 << 10;

/// The body of a stored response.
#[derive(Debug, Clone)]
pub enum StoredBody {
    /// Complete, in one chunk.
    One(Bytes),
    /// Complete, in several chunks or in one large one.
    Many { rope: Arc<Rope>, len: u64 },
    /// Complete, in a file. The last drop of `_cached` marks its eviction.
    File { file: Arc<MemoryFile>, _cached: Arc<CacheRef> },
    /// Complete, on disk.
    Disk(Arc<DiskBody>),
    /// Some byte ranges of the body.
    Parts(Arc<Parts<Rope>>),
    /// In slices of `size` bytes, which are stored separately.
    Sliced { len: u64, size: u64 },
}

/// A sequence of chunks.
#[derive(Debug, Clone, Default)]
pub struct Rope {
    chunks: Vec<Bytes>,
    /// Tracking handles of the large bodies that the chunks belong to.
    cached: Vec<Arc<CacheRef>>,
}

impl Rope {
    /// Copies `source` into exactly sized buffers, because a small chunk can keep a large read
    /// buffer alive. Yields to other tasks after each [`CHUNK_SIZE`].
    pub async fn compact(source: &[Bytes]) -> Self {
        let len: usize = source.iter().map(Bytes::len).sum();
        let mut chunks = Vec::with_capacity(len.div_ceil(CHUNK_SIZE));
        let mut buffer = BytesMut::with_capacity(CHUNK_SIZE.min(len));
        let mut remaining = len;
        for input in source {
            let mut input = input.clone();
            while !input.is_empty() {
                let part = input.split_to(input.len().min(CHUNK_SIZE - buffer.len()));
                buffer.extend_from_slice(&part);
                if buffer.len() == CHUNK_SIZE {
                    remaining -= CHUNK_SIZE;
                    let next = BytesMut::with_capacity(CHUNK_SIZE.min(remaining));
                    chunks.push(std::mem::replace(&mut buffer, next).freeze());
                    if remaining > 0 {
                        yield_now().await;
                    }
                }
            }
        }
        if !buffer.is_empty() {
            chunks.push(buffer.freeze());
        }
        Self::new(chunks)
    }

    pub(crate) const fn new(chunks: Vec<Bytes>) -> Self {
        Self { chunks, cached: Vec::new() }
    }

    /// Registers a large rope with `memory`, so that it is still accounted for after its eviction.
    pub fn track(self, memory: &Arc<MemoryTracker>) -> Self {
        let len = self.len();
        if len < MIN_TRACKED {
            return self;
        }
        let cached = memory.track(len, false);
        let chunks = self.chunks.into_iter().map(|chunk| cached.attach(chunk)).collect();
        Self { chunks, cached: vec![Arc::new(cached)] }
    }

    fn len(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.len() as u64).sum()
    }

    pub fn chunks(&self) -> &[Bytes] {
        &self.chunks
    }
}

impl PartContent for Rope {
    /// Copies partly covered chunks, so that the retained memory equals the weight.
    fn slice_range(&self, range: ByteRange) -> Self {
        let mut start = 0_u64;
        let mut out = Vec::new();
        for chunk in &self.chunks {
            let end = start + chunk.len() as u64;
            if range.first <= start && end <= range.last + 1 {
                out.push(chunk.clone());
            } else {
                let first = range.first.saturating_sub(start);
                let last = range.last.checked_sub(start);
                let part =
                    last.map(|last| slice(std::slice::from_ref(chunk), ByteRange { first, last }));
                out.extend(part.into_iter().flatten().map(|part| Bytes::copy_from_slice(&part)));
            }
            start = end;
        }
        Self { chunks: out, cached: self.cached.clone() }
    }

    fn followed_by(mut self, next: Self) -> Self {
        self.cached.extend(next.cached);
        self.cached.sort_by_key(Arc::as_ptr);
        self.cached.dedup_by_key(|cached| Arc::as_ptr(cached));
        let mut next = next.chunks.into_iter();
        if let (Some(last), Some(first)) = (self.chunks.last_mut(), next.as_slice().first())
            && last.len() + first.len() <= MAX_MERGED
        {
            *last = [last.as_ref(), first.as_ref()].concat().into();
            next.next();
        }
        self.chunks.extend(next);
        self
    }
}

impl StoredBody {
    /// A complete body: in a memory file if it is large and `files` has capacity, else on the heap.
    pub async fn from_chunks(
        chunks: &[Bytes],
        files: &MemoryFiles,
        memory: &Arc<MemoryTracker>,
    ) -> Self {
        let Some(file) = files.try_create(chunks).await else {
            return Self::compact(chunks, memory).await;
        };
        let cached = memory.track(file.len(), true);
        let file = Arc::new(file.map_chunks(|chunk| cached.attach(chunk)));
        Self::File { file, _cached: Arc::new(cached) }
    }

    /// A complete body, copied by [`Rope::compact`].
    pub async fn compact(source: &[Bytes], memory: &Arc<MemoryTracker>) -> Self {
        Self::from_rope(Rope::compact(source).await.track(memory))
    }

    pub(crate) fn from_rope(mut rope: Rope) -> Self {
        if rope.chunks.len() > 1 || !rope.cached.is_empty() {
            Self::Many { len: rope.len(), rope: Arc::new(rope) }
        } else {
            Self::One(rope.chunks.pop().unwrap_or_default())
        }
    }

    /// A part of a body.
    pub fn from_part(range: ContentRange, content: Rope) -> Self {
        if range.is_complete() {
            Self::from_rope(content)
        } else {
            Self::Parts(Arc::new(Parts::new(range, content)))
        }
    }

    /// Adds a part of the same representation. `None` if the body is complete already, has another
    /// length, or is stored in slices.
    pub fn with_part(
        &self,
        range: ContentRange,
        content: Rope,
        limits: PartLimits,
    ) -> Option<Self> {
        match self {
            Self::Parts(parts) if parts.complete_length() == range.complete_length => {
                let parts = parts.with_part(range, content, limits);
                let complete = parts.complete_content().cloned().map(Self::from_rope);
                Some(complete.unwrap_or_else(|| Self::Parts(Arc::new(parts))))
            }
            Self::Parts(_)
            | Self::One(_)
            | Self::Many { .. }
            | Self::File { .. }
            | Self::Disk(_)
            | Self::Sliced { .. } => None,
        }
    }

    /// The length of the complete representation.
    pub fn len(&self) -> u64 {
        match self {
            Self::One(bytes) => bytes.len() as u64,
            Self::Many { len, .. } | Self::Sliced { len, .. } => *len,
            Self::File { file, .. } => file.len(),
            Self::Disk(body) => body.len(),
            Self::Parts(parts) => parts.complete_length(),
        }
    }

    /// Number of bytes that are stored here.
    pub fn stored_bytes(&self) -> u64 {
        match self {
            Self::One(_) | Self::Many { .. } | Self::File { .. } | Self::Disk(_) => self.len(),
            Self::Parts(parts) => parts.bytes(),
            Self::Sliced { .. } => 0,
        }
    }

    /// Memory used by the body, in bytes.
    pub(crate) fn weight(&self) -> u64 {
        match self {
            Self::File { file, .. } => file.len() + file.overhead(),
            Self::Disk(_) => DiskBody::WEIGHT,
            Self::One(_) | Self::Many { .. } | Self::Parts(_) | Self::Sliced { .. } => {
                self.stored_bytes()
            }
        }
    }

    /// Whether the complete body is stored here.
    pub const fn is_complete(&self) -> bool {
        matches!(self, Self::One(_) | Self::Many { .. } | Self::File { .. } | Self::Disk(_))
    }

    /// The `detail` for `Cache-Status`; `None` if the body is in memory.
    pub const fn source(&self) -> Option<&'static str> {
        if let Self::Disk(_) = self { Some("disk") } else { None }
    }

    /// Whether the body was on disk and can no longer be read there.
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Self::Disk(body) if body.is_unavailable())
    }

    /// Whether all of `range`, which must lie within the representation, is stored here.
    pub fn covers(&self, range: ByteRange) -> bool {
        match self {
            Self::One(_) | Self::Many { .. } | Self::File { .. } | Self::Disk(_) => true,
            Self::Parts(parts) => parts.find_covering(range).is_some(),
            Self::Sliced { .. } => false,
        }
    }

    /// The chunks of a complete body in memory; otherwise empty.
    pub fn chunks(&self) -> &[Bytes] {
        match self {
            Self::One(bytes) => std::slice::from_ref(bytes),
            Self::Many { rope, .. } => rope.chunks(),
            Self::File { file, .. } => file.chunks(),
            Self::Disk(_) | Self::Parts(_) | Self::Sliced { .. } => &[],
        }
    }

    /// The chunks of a complete body, read from disk if necessary. Blocks, so do not call it on a
    /// serving thread.
    pub fn load(&self) -> Option<Cow<'_, [Bytes]>> {
        match self {
            Self::Disk(body) => body.load().map(Cow::Owned),
            _ => Some(Cow::Borrowed(self.chunks())),
        }
    }

    /// The bytes of `range`, which must be in memory here.
    pub fn slice(&self, range: ByteRange) -> VecDeque<Bytes> {
        match self {
            Self::One(_) | Self::Many { .. } | Self::File { .. } => slice(self.chunks(), range),
            Self::Parts(parts) => parts
                .find_covering(range)
                .map(|(content, range)| slice(&content.chunks, range))
                .unwrap_or_default(),
            Self::Disk(_) | Self::Sliced { .. } => VecDeque::new(),
        }
    }
}

fn slice(chunks: &[Bytes], range: ByteRange) -> VecDeque<Bytes> {
    let mut out = VecDeque::new();
    let mut start = 0_u64;
    for chunk in chunks {
        let end = start + chunk.len() as u64;
        let from = range.first.clamp(start, end) - start;
        let to = (range.last + 1).clamp(start, end) - start;
        if from < to {
            let index = |at: u64| usize::try_from(at).unwrap_or(usize::MAX);
            out.push_back(chunk.slice(index(from)..index(to)));
        }
        start = end;
    }
    out
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn bytes(len: usize) -> Vec<u8> {
        (0..len).map(|n| u8::try_from(n % 251).unwrap()).collect()
    }

    #[tokio::test]
    async fn compacts_and_slices_bodies() {
        let large = bytes(CHUNK_SIZE * 2 + 10);
        let rows: [Vec<Bytes>; 4] = [
            vec![],
            vec![Bytes::from_static(b"abc"), Bytes::from_static(b"def")],
            vec![Bytes::copy_from_slice(&large[..CHUNK_SIZE])],
            large.chunks(700_001).map(Bytes::copy_from_slice).collect(),
        ];
        for chunks in rows {
            let whole = chunks.concat();
            let body = StoredBody::compact(&chunks, &MemoryTracker::new(0)).await;
            assert_eq!((body.len(), body.stored_bytes()), (whole.len() as u64, whole.len() as u64));
            assert!(body.chunks().iter().all(|piece| piece.len() <= CHUNK_SIZE));
            let last = whole.len().saturating_sub(1);
            for (first, last) in [(0, last), (last / 2, last), (last, last), (1, last / 3)] {
                if first <= last && last < whole.len() {
                    let range = ByteRange { first: first as u64, last: last as u64 };
                    let slice: Vec<Bytes> = body.slice(range).into();
                    assert_eq!(slice.concat(), whole[first..=last], "{first}-{last}");
                }
            }
        }
    }

    #[tokio::test]
    async fn large_bodies_are_in_flight_from_their_eviction_to_their_last_reader() {
        let memory = MemoryTracker::new(0);
        for (files, len) in
            [(1, CHUNK_SIZE), (0, CHUNK_SIZE), (1, 3 * CHUNK_SIZE), (0, 3 * CHUNK_SIZE)]
        {
            let body =
                StoredBody::from_chunks(&[bytes(len).into()], &MemoryFiles::new(files), &memory)
                    .await;
            let (revalidated, reader) = (body.clone(), body.slice(ByteRange { first: 5, last: 9 }));
            drop(body);
            assert_eq!(memory.evicted(), 0);
            drop(revalidated);
            assert_eq!(memory.evicted(), len as u64);
            drop(reader);
            assert_eq!((memory.in_flight(), memory.file_bytes()), (0, 0));
        }
    }

    #[test]
    fn compacting_lets_other_tasks_run() {
        let chunks: Vec<Bytes> = (0..64)
            .flat_map(|_| {
                bytes(CHUNK_SIZE).chunks(100_000).map(Bytes::copy_from_slice).collect::<Vec<_>>()
            })
            .collect();
        let mut compacting = pin!(Rope::compact(&chunks));
        let mut polls = 1;
        let mut context = Context::from_waker(Waker::noop());
        let rope = loop {
            match compacting.as_mut().poll(&mut context) {
                Poll::Ready(rope) => break rope,
                Poll::Pending => polls += 1,
            }
        };
        assert_eq!((rope.chunks().len(), polls), (64, 64));
    }

    #[tokio::test]
    async fn parts_merge_into_the_complete_body() {
        let all = bytes(3_000);
        let part = async |first: usize, last: usize| {
            let range = ByteRange { first: first as u64, last: last as u64 };
            let content = Rope::compact(&[Bytes::copy_from_slice(&all[first..=last])]).await;
            (ContentRange { range, complete_length: 3_000 }, content)
        };
        let limits = PartLimits { parts: 4, bytes: 10_000 };
        let (of, content) = part(1_000, 1_999).await;
        let body = StoredBody::from_part(of, content);
        assert_eq!((body.len(), body.stored_bytes(), body.is_complete()), (3_000, 1_000, false));
        assert!(body.covers(of.range) && !body.covers(ByteRange { first: 999, last: 1_000 }));
        let (of, content) = part(1_500, 2_999).await;
        let body = body.with_part(of, content, limits).unwrap();
        assert_eq!(body.stored_bytes(), 2_000);
        let cut = body.slice(ByteRange { first: 1_400, last: 1_600 });
        assert_eq!(Vec::from(cut).concat(), all[1_400..=1_600]);
        let (of, content) = part(0, 1_100).await;
        let body = body.with_part(of, content, limits).unwrap();
        assert!(body.is_complete());
        assert_eq!(body.chunks().concat(), all);
    }
}
