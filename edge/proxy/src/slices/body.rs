//! The body of a response that is made of slices.
//!
//! # Invariants
//! - If a slice of the head's version is unavailable, the body is aborted before its announced end.
//! - A client never waits for a slice longer than for a response.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::{BoxFuture, MaybeDone};
use meridian_edge_base::error::BodyError;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_semantics::ranges::{BodySegment, ByteRange};
use tokio::time::{Sleep, sleep};

use crate::collapse::shared_body::SharedBodyReader;
use crate::collapse::slice_runs::SliceError;
use crate::downstream::body::{Segment, Segments, trim_to_range};
use crate::downstream::disk_body::DiskSegments;
use crate::slices::source::{Slice, SliceSource};

/// The wanted part of a slice that is still arriving.
struct ArrivingSlice {
    reader: SharedBodyReader,
    skip: u64,
    remaining: u64,
    /// The position after this part in the file.
    end: u64,
}

pub(super) struct SliceStream {
    source: Arc<SliceSource>,
    plan: VecDeque<BodySegment>,
    arriving: Option<ArrivingSlice>,
    /// The rest of the current range, after `arriving`.
    range: Option<ByteRange>,
    /// The first slice of `range`. It is requested while the previous one is sent.
    next: MaybeDone<BoxFuture<'static, Result<Slice, SliceError>>>,
    /// Runs while the client waits for a slice.
    timer: Option<Pin<Box<Sleep>>>,
    /// The `end` of the last part that was interrupted and requested again.
    resumed: Option<u64>,
}

impl fmt::Debug for SliceStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SliceStream").field("plan", &self.plan).finish_non_exhaustive()
    }
}

impl SliceStream {
    /// `first` is the first slice, if it was already fetched.
    pub(super) fn new(
        source: Arc<SliceSource>,
        plan: Vec<BodySegment>,
        first: Option<Slice>,
    ) -> Self {
        source.mark_begun();
        let next = first.map_or(MaybeDone::Gone, |first| MaybeDone::Done(Ok(first)));
        let plan = plan.into();
        Self { source, plan, arriving: None, range: None, next, timer: None, resumed: None }
    }

    /// Requests the first slice of `range`, unless that was done before.
    fn request_slice(&mut self, range: ByteRange, context: &mut Context<'_>) {
        if matches!(self.next, MaybeDone::Gone) {
            let source = Arc::clone(&self.source);
            self.next = MaybeDone::Future(Box::pin(async move { source.get_slice(range).await }));
        }
        let _is_ready = Pin::new(&mut self.next).poll(context);
    }

    fn poll_slice(
        &mut self,
        range: ByteRange,
        context: &mut Context<'_>,
    ) -> Poll<Result<Slice, BodyError>> {
        self.request_slice(range, context);
        let Some(slice) = Pin::new(&mut self.next).take_output() else {
            let limit = self.source.slice_timeout();
            let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(limit)));
            return timer.as_mut().poll(context).map(|()| Err(BodyError::Stalled(limit)));
        };
        self.timer = None;
        Poll::Ready(slice.map_err(|error| match error {
            SliceError::Changed => BodyError::Changed,
            SliceError::Failed(_) => BodyError::Incomplete,
        }))
    }

    /// The next bytes of an arriving slice; `None` after the last. An origin may close a response
    /// that has paused for a slow client, so each interrupted slice is requested once more.
    fn poll_arriving(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, BodyError>> {
        while let Some(part) = self.arriving.as_mut().filter(|part| part.remaining > 0) {
            match ready!(part.reader.poll_next(context)).unwrap_or(Err(BodyError::Incomplete)) {
                Ok(mut chunk) => {
                    trim_to_range(&mut chunk, &mut part.skip, &mut part.remaining);
                    if !chunk.is_empty() {
                        return Poll::Ready(Ok(Some(chunk)));
                    }
                }
                Err(error) if self.resumed == Some(part.end) => return Poll::Ready(Err(error)),
                Err(_) => {
                    let last = self.range.map_or(part.end - 1, |rest| rest.last);
                    self.range = Some(ByteRange { first: part.end - part.remaining, last });
                    (self.resumed, self.next) = (Some(part.end), MaybeDone::Gone);
                    break;
                }
            }
        }
        self.arriving = None;
        Poll::Ready(Ok(None))
    }

    /// Takes the part of `slice` that belongs to `range`. `None`: it is still arriving.
    fn begin_slice(&mut self, slice: Slice, range: ByteRange) -> Option<Segment> {
        let size = self.source.size;
        let start = range.first / size * size;
        let last = start.saturating_add(size - 1).min(range.last);
        self.range = (last < range.last).then(|| ByteRange { first: last + 1, last: range.last });
        let part = ByteRange { first: range.first - start, last: last - start };
        match slice {
            Slice::Stored(StoredBody::Disk(body)) => {
                let (length, mut parts) = DiskSegments::new(&body, [BodySegment::Body(part)]);
                let source = Arc::clone(&self.source);
                parts.set_fallback(Box::new(move |rest: Vec<BodySegment>| {
                    body.mark_unavailable(); // so that the slice is fetched again
                    let rest = rest.into_iter().map(|piece| match piece {
                        BodySegment::Body(ByteRange { first, last }) => {
                            BodySegment::Body(ByteRange {
                                first: start + first,
                                last: start + last,
                            })
                        }
                        text => text,
                    });
                    Box::new(Self::new(source, rest.collect(), None))
                }));
                Some(Segment::Nested(length, Box::new(parts)))
            }
            Slice::Stored(body) => Some(Segment::InMemory(body.slice(part))),
            Slice::Arriving(reader) => {
                self.arriving = Some(ArrivingSlice {
                    reader,
                    skip: part.first,
                    remaining: part.length(),
                    end: last + 1,
                });
                None
            }
        }
    }
}

impl Segments for SliceStream {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Segment, BodyError>>> {
        loop {
            if let Some(chunk) = ready!(self.poll_arriving(context))? {
                return Poll::Ready(Some(Ok(Segment::InMemory([chunk].into()))));
            }
            let range = match self.range.map(BodySegment::Body).or_else(|| self.plan.pop_front()) {
                Some(BodySegment::Head(text) | BodySegment::Tail(text)) => {
                    return Poll::Ready(Some(Ok(Segment::InMemory([Bytes::from(text)].into()))));
                }
                Some(BodySegment::Body(range)) => range,
                None => return Poll::Ready(None),
            };
            self.range = Some(range);
            let slice = ready!(self.poll_slice(range, context))?;
            let segment = self.begin_slice(slice, range);
            // Without free memory, reading ahead would only hold a second upstream connection.
            let has_capacity = self.source.context.core.edge.memory.can_reserve(self.source.size);
            if let Some(rest) = self.range.filter(|_| has_capacity) {
                self.request_slice(rest, context);
            }
            if segment.is_some() {
                return Poll::Ready(segment.map(Ok));
            }
        }
    }
}
