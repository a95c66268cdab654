//! The body of a response, read or generated as the client consumes it.
//!
//! # Invariants
//! - Sends exactly the declared number of bytes, or fails and closes the connection.
//! - Keeps at most one chunk in memory, whatever the size.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::request_tracker::RequestTracker;
use crate::synthetic::Generator;
use crate::version::FileVersion;

/// Bytes read or generated per chunk.
const CHUNK_SIZE: u64 = 64 << 10;

/// Source of a representation's bytes.
#[derive(Debug, Clone)]
pub(crate) enum Source {
    /// In memory.
    Memory(Bytes),
    /// Synthetic bytes, generated on demand.
    Generated(Generator),
    /// Read from a file, as long as it is still the version that was hashed.
    File(Arc<File>, FileVersion),
}

/// A segment of a body.
#[derive(Debug)]
pub(crate) enum Segment {
    /// Literal bytes, such as multipart delimiters.
    Text(Bytes),
    /// `length` bytes of the source from `offset`.
    Range { offset: u64, length: u64 },
}

impl Segment {
    fn length(&self) -> u64 {
        match self {
            Self::Text(text) => length_of(text),
            Self::Range { length, .. } => *length,
        }
    }
}

fn length_of(bytes: &Bytes) -> u64 {
    u64::try_from(bytes.len()).unwrap_or(u64::MAX)
}

/// The body of a response.
#[derive(Debug)]
pub(crate) struct Body {
    segments: VecDeque<Segment>,
    source: Source,
    remaining: u64,
    reading: Option<JoinHandle<io::Result<Bytes>>>,
    /// Counts the request; absent at the admin listener.
    tracker: Option<RequestTracker>,
    /// An injected fault: closes the connection after this many bytes.
    cut_after: Option<u64>,
}

impl Body {
    pub(crate) fn empty() -> Self {
        Self::from_segments(Source::Memory(Bytes::new()), [])
    }

    /// A body in memory.
    pub(crate) fn from_bytes(bytes: impl Into<Bytes>) -> Self {
        Self::from_segments(Source::Memory(Bytes::new()), [Segment::Text(bytes.into())])
    }

    /// A body of several segments of `source`.
    pub(crate) fn from_segments(
        source: Source,
        segments: impl IntoIterator<Item = Segment>,
    ) -> Self {
        let segments: VecDeque<Segment> =
            segments.into_iter().filter(|segment| segment.length() > 0).collect();
        let remaining = segments.iter().map(Segment::length).fold(0, u64::saturating_add);
        Self { segments, source, remaining, reading: None, tracker: None, cut_after: None }
    }

    /// Counts sent bytes for `tracker`.
    pub(crate) fn with_tracker(mut self, tracker: RequestTracker) -> Self {
        self.tracker = Some(tracker);
        self
    }

    /// Closes the connection after `bytes` if the body is longer, and returns whether it is longer.
    /// Needs [`Self::with_tracker`].
    pub(crate) fn cut_after(&mut self, bytes: u64) -> bool {
        let cuts = bytes < self.remaining;
        if cuts {
            self.cut_after = Some(bytes);
        }
        cuts
    }

    /// The next chunk of the first segment.
    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        loop {
            if let Some(reading) = self.reading.as_mut() {
                let read = ready!(Pin::new(reading).poll(context));
                self.reading = None;
                return Poll::Ready(Some(read.map_err(io::Error::other).flatten()));
            }
            let Some(segment) = self.segments.front_mut() else { return Poll::Ready(None) };
            let (start, length) = match segment {
                Segment::Text(text) => {
                    let text = std::mem::take(text);
                    self.segments.pop_front();
                    return Poll::Ready(Some(Ok(text)));
                }
                Segment::Range { length: 0, .. } => {
                    self.segments.pop_front();
                    continue;
                }
                Segment::Range { offset, length } => {
                    let start = *offset;
                    let chunk = CHUNK_SIZE.min(*length);
                    *offset += chunk;
                    *length -= chunk;
                    (start, usize::try_from(chunk).unwrap_or_default())
                }
            };
            match &self.source {
                Source::Memory(bytes) => {
                    let start = usize::try_from(start).unwrap_or(usize::MAX);
                    let end = start.saturating_add(length);
                    let in_bounds = end <= bytes.len();
                    let bytes = in_bounds.then(|| bytes.slice(start..end));
                    return Poll::Ready(Some(
                        bytes.ok_or_else(|| invalid_data("the body ended early")),
                    ));
                }
                Source::Generated(pattern) => {
                    let mut buffer = vec![0; length];
                    pattern.fill(start, &mut buffer);
                    return Poll::Ready(Some(Ok(buffer.into())));
                }
                Source::File(file, version) => {
                    let file = Arc::clone(file);
                    let version = *version;
                    self.reading =
                        Some(spawn_blocking(move || read_chunk(&file, version, start, length)));
                }
            }
        }
    }
}

fn invalid_data(message: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Reads, and then checks whether the file is still the version that was hashed.
fn read_chunk(file: &File, version: FileVersion, start: u64, length: usize) -> io::Result<Bytes> {
    let mut chunk = vec![0; length];
    file.read_exact_at(&mut chunk, start)?;
    if version.has_same_content(&FileVersion::from_metadata(&file.metadata()?)) {
        Ok(chunk.into())
    } else {
        Err(invalid_data("the file changed while it was sent"))
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        Self::from_bytes(bytes)
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let this = &mut *self;
        if this.cut_after == Some(0) {
            if let Some(tracker) = &this.tracker {
                tracker.connection().close_when_flushed();
            }
            return Poll::Pending; // this body is dropped with the connection
        }
        let mut chunk = match ready!(this.poll_chunk(context)) {
            None => return Poll::Ready(None),
            Some(Err(error)) => {
                tracing::warn!(%error, "response cut off");
                return Poll::Ready(Some(Err(error)));
            }
            Some(Ok(chunk)) => chunk,
        };
        if let Some(remaining) = &mut this.cut_after {
            chunk.truncate(usize::try_from(*remaining).unwrap_or(usize::MAX));
            *remaining -= length_of(&chunk);
        }
        let length = length_of(&chunk);
        this.remaining -= length;
        if let Some(tracker) = &mut this.tracker {
            tracker.record_bytes(length);
        }
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining)
    }
}
