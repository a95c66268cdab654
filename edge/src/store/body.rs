//! The body of a stored response: complete, in parts, or in slices that are stored separately.
//!
//! # Invariants
//! - Bytes are copied to exactly the memory that they need, in pieces of at most [`PIECE`]. The
//!   core can serve other requests between two pieces.
//! - The length is always that of the complete representation.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use meridian_edge_rules::partial::{Content, ContentRange, Limits, Parts};
use meridian_edge_rules::ranges::ByteRange;
use tokio::task::yield_now;

use crate::store::disk_body::DiskBody;
use crate::store::memory::{Cached, MIN_TRACKED, Memory};
use crate::sys::memory_file::{MemoryFile, MemoryFiles, PIECE};

/// Adjacent pieces of a part up to this size are merged.
const SMALL: usize = 64 << 10;

/// The body of a stored response.
#[derive(Debug, Clone)]
pub(crate) enum StoredBody {
    /// Complete, in one piece.
    One(Bytes),
    /// Complete, in several pieces or in one large one.
    Many { rope: Arc<Rope>, len: u64 },
    /// Complete, in a file. The last drop of `_cached` marks its eviction.
    File { file: Arc<MemoryFile>, _cached: Arc<Cached> },
    /// Complete, on disk.
    Disk(Arc<DiskBody>),
    /// Parts of it.
    Parts(Arc<Parts<Rope>>),
    /// In slices of `size` bytes, which are stored separately.
    Sliced { len: u64, size: u64 },
}

/// Bytes in pieces.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rope {
    pieces: Vec<Bytes>,
    /// For the large bodies that the pieces belong to.
    cached: Vec<Arc<Cached>>,
}

impl Rope {
    /// Copies `chunks` to exactly the memory that they need: a small chunk can keep a large read
    /// buffer alive. Other tasks may run after each [`PIECE`].
    pub(crate) async fn compact(chunks: &[Bytes]) -> Self {
        let len: usize = chunks.iter().map(Bytes::len).sum();
        let mut pieces = Vec::with_capacity(len.div_ceil(PIECE));
        let mut piece = BytesMut::with_capacity(PIECE.min(len));
        let mut left = len;
        for chunk in chunks {
            let mut chunk = chunk.clone();
            while !chunk.is_empty() {
                let part = chunk.split_to(chunk.len().min(PIECE - piece.len()));
                piece.extend_from_slice(&part);
                if piece.len() == PIECE {
                    left -= PIECE;
                    let next = BytesMut::with_capacity(PIECE.min(left));
                    pieces.push(std::mem::replace(&mut piece, next).freeze());
                    if left > 0 {
                        yield_now().await;
                    }
                }
            }
        }
        if !piece.is_empty() {
            pieces.push(piece.freeze());
        }
        Self::of(pieces)
    }

    pub(crate) const fn of(pieces: Vec<Bytes>) -> Self {
        Self { pieces, cached: Vec::new() }
    }

    /// Lets `memory` account for it after its eviction, if it is large.
    pub(crate) fn tracked(self, memory: &Arc<Memory>) -> Self {
        let len = self.len();
        if len < MIN_TRACKED {
            return self;
        }
        let cached = memory.track(len, false);
        let pieces = self.pieces.into_iter().map(|piece| cached.attach(piece)).collect();
        Self { pieces, cached: vec![Arc::new(cached)] }
    }

    fn len(&self) -> u64 {
        self.pieces.iter().map(|piece| piece.len() as u64).sum()
    }

    pub(crate) fn pieces(&self) -> &[Bytes] {
        &self.pieces
    }
}

impl Content for Rope {
    /// Copies a piece that is cut, so that the memory kept equals the weight.
    fn cut(&self, range: ByteRange) -> Self {
        let mut start = 0_u64;
        let mut out = Vec::new();
        for piece in &self.pieces {
            let end = start + piece.len() as u64;
            if range.first <= start && end <= range.last + 1 {
                out.push(piece.clone());
            } else {
                let first = range.first.saturating_sub(start);
                let last = range.last.checked_sub(start);
                let part =
                    last.map(|last| slice(std::slice::from_ref(piece), ByteRange { first, last }));
                out.extend(part.into_iter().flatten().map(|part| Bytes::copy_from_slice(&part)));
            }
            start = end;
        }
        Self { pieces: out, cached: self.cached.clone() }
    }

    fn then(mut self, next: Self) -> Self {
        self.cached.extend(next.cached);
        self.cached.sort_by_key(Arc::as_ptr);
        self.cached.dedup_by_key(|cached| Arc::as_ptr(cached));
        let mut next = next.pieces.into_iter();
        if let (Some(last), Some(first)) = (self.pieces.last_mut(), next.as_slice().first())
            && last.len() + first.len() <= SMALL
        {
            *last = [last.as_ref(), first.as_ref()].concat().into();
            next.next();
        }
        self.pieces.extend(next);
        self
    }
}

impl StoredBody {
    /// A complete body: in a file if it is large and `files` has room, else in memory.
    pub(crate) async fn kept(chunks: &[Bytes], files: &MemoryFiles, memory: &Arc<Memory>) -> Self {
        let Some(file) = files.hold(chunks).await else {
            return Self::compact(chunks, memory).await;
        };
        let cached = memory.track(file.len(), true);
        let file = Arc::new(file.map_pieces(|piece| cached.attach(piece)));
        Self::File { file, _cached: Arc::new(cached) }
    }

    /// A complete body, copied by [`Rope::compact`].
    pub(crate) async fn compact(chunks: &[Bytes], memory: &Arc<Memory>) -> Self {
        Self::whole(Rope::compact(chunks).await.tracked(memory))
    }

    pub(crate) fn whole(mut rope: Rope) -> Self {
        if rope.pieces.len() > 1 || !rope.cached.is_empty() {
            Self::Many { len: rope.len(), rope: Arc::new(rope) }
        } else {
            Self::One(rope.pieces.pop().unwrap_or_default())
        }
    }

    /// A part of a body.
    pub(crate) fn part(of: ContentRange, content: Rope) -> Self {
        if of.is_whole() {
            Self::whole(content)
        } else {
            Self::Parts(Arc::new(Parts::new(of, content)))
        }
    }

    /// Adds a part of the same representation. `None` if the body is complete already, has another
    /// length, or is stored in slices.
    pub(crate) fn with(&self, of: ContentRange, content: Rope, limits: Limits) -> Option<Self> {
        match self {
            Self::Parts(parts) if parts.complete_length() == of.complete_length => {
                let parts = parts.with(of, content, limits);
                let whole = parts.whole().cloned().map(Self::whole);
                Some(whole.unwrap_or_else(|| Self::Parts(Arc::new(parts))))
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
    pub(crate) fn len(&self) -> u64 {
        match self {
            Self::One(bytes) => bytes.len() as u64,
            Self::Many { len, .. } | Self::Sliced { len, .. } => *len,
            Self::File { file, .. } => file.len(),
            Self::Disk(body) => body.len(),
            Self::Parts(parts) => parts.complete_length(),
        }
    }

    /// Number of bytes that are stored here.
    pub(crate) fn stored_bytes(&self) -> u64 {
        match self {
            Self::One(_) | Self::Many { .. } | Self::File { .. } | Self::Disk(_) => self.len(),
            Self::Parts(parts) => parts.bytes(),
            Self::Sliced { .. } => 0,
        }
    }

    /// Memory that these bytes take.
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
    pub(crate) const fn is_whole(&self) -> bool {
        matches!(self, Self::One(_) | Self::Many { .. } | Self::File { .. } | Self::Disk(_))
    }

    /// The `detail` in `Cache-Status`, unless it comes from memory.
    pub(crate) const fn source(&self) -> Option<&'static str> {
        if let Self::Disk(_) = self { Some("disk") } else { None }
    }

    /// Whether it was on disk, and is not where it was.
    pub(crate) fn is_gone(&self) -> bool {
        matches!(self, Self::Disk(body) if body.is_gone())
    }

    /// Whether all of `range`, which must lie within the representation, is stored here.
    pub(crate) fn covers(&self, range: ByteRange) -> bool {
        match self {
            Self::One(_) | Self::Many { .. } | Self::File { .. } | Self::Disk(_) => true,
            Self::Parts(parts) => parts.cover(range).is_some(),
            Self::Sliced { .. } => false,
        }
    }

    /// The pieces of a complete body in memory; else none.
    pub(crate) fn pieces(&self) -> &[Bytes] {
        match self {
            Self::One(bytes) => std::slice::from_ref(bytes),
            Self::Many { rope, .. } => rope.pieces(),
            Self::File { file, .. } => file.pieces(),
            Self::Disk(_) | Self::Parts(_) | Self::Sliced { .. } => &[],
        }
    }

    /// The pieces of a complete body, also from disk. Blocks: not for threads that serve clients.
    pub(crate) fn load(&self) -> Option<Cow<'_, [Bytes]>> {
        match self {
            Self::Disk(body) => body.load().map(Cow::Owned),
            _ => Some(Cow::Borrowed(self.pieces())),
        }
    }

    /// The bytes of `range`, which must be in memory here.
    pub(crate) fn slice(&self, range: ByteRange) -> VecDeque<Bytes> {
        match self {
            Self::One(_) | Self::Many { .. } | Self::File { .. } => slice(self.pieces(), range),
            Self::Parts(parts) => parts
                .cover(range)
                .map(|(content, range)| slice(&content.pieces, range))
                .unwrap_or_default(),
            Self::Disk(_) | Self::Sliced { .. } => VecDeque::new(),
        }
    }
}

fn slice(pieces: &[Bytes], range: ByteRange) -> VecDeque<Bytes> {
    let mut out = VecDeque::new();
    let mut start = 0_u64;
    for piece in pieces {
        let end = start + piece.len() as u64;
        let from = range.first.clamp(start, end) - start;
        let to = (range.last + 1).clamp(start, end) - start;
        if from < to {
            let index = |at: u64| usize::try_from(at).unwrap_or(usize::MAX);
            out.push_back(piece.slice(index(from)..index(to)));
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
        let large = bytes(PIECE * 2 + 10);
        let rows: [Vec<Bytes>; 4] = [
            vec![],
            vec![Bytes::from_static(b"abc"), Bytes::from_static(b"def")],
            vec![Bytes::copy_from_slice(&large[..PIECE])],
            large.chunks(700_001).map(Bytes::copy_from_slice).collect(),
        ];
        for chunks in rows {
            let whole = chunks.concat();
            let body = StoredBody::compact(&chunks, &Memory::new(0)).await;
            assert_eq!((body.len(), body.stored_bytes()), (whole.len() as u64, whole.len() as u64));
            assert!(body.pieces().iter().all(|piece| piece.len() <= PIECE));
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
        let memory = Memory::new(0);
        for (files, len) in [(1, PIECE), (0, PIECE), (1, 3 * PIECE), (0, 3 * PIECE)] {
            let body =
                StoredBody::kept(&[bytes(len).into()], &MemoryFiles::new(files), &memory).await;
            let (revalidated, reader) = (body.clone(), body.slice(ByteRange { first: 5, last: 9 }));
            drop(body);
            assert_eq!(memory.evicted(), 0);
            drop(revalidated);
            assert_eq!(memory.evicted(), len as u64);
            drop(reader);
            assert_eq!((memory.in_flight(), memory.in_files()), (0, 0));
        }
    }

    #[test]
    fn compacting_lets_other_tasks_run() {
        let chunks: Vec<Bytes> = (0..64)
            .flat_map(|_| {
                bytes(PIECE).chunks(100_000).map(Bytes::copy_from_slice).collect::<Vec<_>>()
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
        assert_eq!((rope.pieces().len(), polls), (64, 64));
    }

    #[tokio::test]
    async fn parts_merge_into_the_complete_body() {
        let all = bytes(3_000);
        let part = async |first: usize, last: usize| {
            let range = ByteRange { first: first as u64, last: last as u64 };
            let content = Rope::compact(&[Bytes::copy_from_slice(&all[first..=last])]).await;
            (ContentRange { range, complete_length: 3_000 }, content)
        };
        let limits = Limits { parts: 4, bytes: 10_000 };
        let (of, content) = part(1_000, 1_999).await;
        let body = StoredBody::part(of, content);
        assert_eq!((body.len(), body.stored_bytes(), body.is_whole()), (3_000, 1_000, false));
        assert!(body.covers(of.range) && !body.covers(ByteRange { first: 999, last: 1_000 }));
        let (of, content) = part(1_500, 2_999).await;
        let body = body.with(of, content, limits).unwrap();
        assert_eq!(body.stored_bytes(), 2_000);
        let cut = body.slice(ByteRange { first: 1_400, last: 1_600 });
        assert_eq!(Vec::from(cut).concat(), all[1_400..=1_600]);
        let (of, content) = part(0, 1_100).await;
        let body = body.with(of, content, limits).unwrap();
        assert!(body.is_whole());
        assert_eq!(body.pieces().concat(), all);
    }
}
