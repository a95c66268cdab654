//! Response bodies from disk, read in chunks for any protocol.
//!
//! # Invariants
//! - Every byte is verified before it is sent. If the disk fails, the rest comes from
//!   [`FallbackSource`]. Without a fallback the body is aborted; the next
//!   request gets another copy.
//! - A serving thread does not read from disk: it requests a chunk, and continues once that is in
//!   memory.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use meridian_edge_base::error::BodyError;
use meridian_edge_cache::store::disk_body::DiskBody;
use meridian_edge_disk::FileRange;
use meridian_edge_semantics::ranges::{BodySegment, ByteRange};
use tokio::sync::oneshot;
use tokio::time::{Sleep, sleep};

use crate::downstream::body::{Body, FallbackSource, Segment, Segments};

/// Size of one read, which equals the block that a checksum covers. At most two blocks are in
/// memory per response, however slow its client is.
const READ_SIZE: u64 = 64 << 10;

/// Timeout of a read if there is a fallback source. A busy disk takes a few milliseconds.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// Parts of a body, read one after the other.
pub(crate) struct DiskSegments {
    /// `None`: the file has just been dropped.
    file: Option<Arc<FileRange>>,
    segments: VecDeque<BodySegment>,
    pending: Option<PendingRead>,
    fallback: Option<FallbackSource>,
}

/// A part that is being read.
struct PendingRead {
    part: ByteRange,
    receiver: oneshot::Receiver<io::Result<Bytes>>,
    /// Started once the client is waiting for this read.
    timeout: Option<Pin<Box<Sleep>>>,
}

impl fmt::Debug for DiskSegments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskSegments").field("plan", &self.segments).finish_non_exhaustive()
    }
}

/// Total length of the segments.
fn total_length(segments: &VecDeque<BodySegment>) -> u64 {
    let length = |segment: &BodySegment| match segment {
        BodySegment::Head(text) | BodySegment::Tail(text) => text.len() as u64,
        BodySegment::Body(range) => range.length(),
    };
    segments.iter().map(length).sum()
}

impl DiskSegments {
    /// Reads these segments of `body`. Also returns their total length.
    pub(crate) fn new(
        body: &DiskBody,
        segments: impl IntoIterator<Item = BodySegment>,
    ) -> (u64, Self) {
        let segments: VecDeque<BodySegment> = segments.into_iter().collect();
        (
            total_length(&segments),
            Self { file: body.file(), segments, pending: None, fallback: None },
        )
    }

    /// Starts reading the next chunk, if the next segment is a body range.
    fn read_ahead(&mut self) {
        let Some(BodySegment::Body(range)) = self.segments.front_mut() else { return };
        let last = range.last.min((range.first / READ_SIZE + 1) * READ_SIZE - 1);
        let part = ByteRange { first: range.first, last };
        if last < range.last {
            range.first = last + 1;
        } else {
            self.segments.pop_front();
        }
        let (sender, receiver) = oneshot::channel();
        if let Some(file) = &self.file {
            file.read(part.first..part.last + 1, move |read| drop(sender.send(read)));
        }
        self.pending = Some(PendingRead { part, receiver, timeout: None });
    }

    /// Gets `part`, which the disk failed to read, and everything after it from the fallback
    /// source.
    fn switch_to_fallback(&mut self, part: ByteRange) -> Result<Segment, BodyError> {
        let fallback = self.fallback.take().ok_or(BodyError::Incomplete)?;
        let mut rest = std::mem::take(&mut self.segments);
        match rest.front_mut() {
            Some(BodySegment::Body(next)) if next.first == part.last + 1 => next.first = part.first,
            _ => rest.push_front(BodySegment::Body(part)),
        }
        Ok(Segment::Nested(total_length(&rest), fallback(rest.into())))
    }
}

impl Segments for DiskSegments {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Segment, BodyError>>> {
        if self.pending.is_none() {
            if let Some(BodySegment::Head(_) | BodySegment::Tail(_)) = self.segments.front()
                && let Some(BodySegment::Head(text) | BodySegment::Tail(text)) =
                    self.segments.pop_front()
            {
                return Poll::Ready(Some(Ok(Segment::InMemory([Bytes::from(text)].into()))));
            }
            self.read_ahead();
        }
        let Some(pending) = &mut self.pending else { return Poll::Ready(None) };
        let part = pending.part;
        let read = match Pin::new(&mut pending.receiver).poll(context) {
            Poll::Ready(read) => read.ok().and_then(Result::ok),
            // Without a fallback a timeout could only abort the body, so keep waiting.
            Poll::Pending if self.fallback.is_none() => return Poll::Pending,
            Poll::Pending => {
                let timeout = pending.timeout.get_or_insert_with(|| Box::pin(sleep(MAX_WAIT)));
                ready!(timeout.as_mut().poll(context));
                None
            }
        };
        self.pending = None;
        let Some(bytes) = read else { return Poll::Ready(Some(self.switch_to_fallback(part))) };
        self.read_ahead();
        Poll::Ready(Some(Ok(Segment::InMemory([bytes].into()))))
    }

    fn set_fallback(&mut self, fallback: FallbackSource) {
        self.fallback = Some(fallback);
    }
}

/// A response body with these segments of `body`.
pub(crate) fn disk_ranges_body(
    body: &DiskBody,
    segments: impl IntoIterator<Item = BodySegment>,
) -> Body {
    let (length, parts) = DiskSegments::new(body, segments);
    Body::from_segments(length, Box::new(parts))
}

/// A response body with all of `body`.
pub(crate) fn full_disk_body(body: &DiskBody) -> Body {
    disk_ranges_body(body, [BodySegment::Body(body.full_range())])
}
