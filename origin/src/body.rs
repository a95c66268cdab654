//! The body of a response, read or generated as the client consumes it.
//!
//! # Invariants
//! - Sends exactly the declared number of bytes, or fails and closes the connection.
//! - Keeps at most one chunk in memory, whatever the size.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use meridian_edge_http::file_server::{FilePart, FileReader};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::open_file::{OpenFile, ReadError};
use crate::request_tracker::RequestTracker;
use crate::synthetic::Generator;

/// Bytes read or generated per chunk.
const CHUNK_SIZE: u64 = 64 << 10;
/// Bytes of a file that the kernel sends at a time.
const PART_SIZE: u64 = 1 << 20;
/// The end of a file is always read, which checks its version. The kernel sends pages as they are
/// then, not as they were queued, so this covers the largest send buffer of Linux's defaults.
const COPIED_TAIL: u64 = 4 << 20;

/// Source of a representation's bytes.
#[derive(Debug, Clone)]
pub(crate) enum Source {
    /// In memory.
    Memory(Bytes),
    /// Synthetic bytes, generated on demand.
    Generated(Generator),
    /// Read from a file, as long as it is still the version that was opened.
    File(Arc<OpenFile>),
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
    reading: Option<JoinHandle<Result<Bytes, ReadError>>>,
    /// Reads from the page cache never wait, so other tasks get a turn after each.
    should_yield: bool,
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
        Self {
            segments,
            source,
            remaining,
            reading: None,
            should_yield: false,
            tracker: None,
            cut_after: None,
        }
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

    /// The whole body, if it is one piece in memory.
    pub(crate) fn to_bytes(&self) -> Option<Bytes> {
        match (self.segments.front(), &self.source) {
            _ if self.segments.len() > 1 => None,
            (None, _) => Some(Bytes::new()),
            (Some(Segment::Text(text)), _) => Some(text.clone()),
            (_, Source::Memory(bytes)) if length_of(bytes) == self.remaining => Some(bytes.clone()),
            _ => None,
        }
    }
}

impl FileReader for Body {
    fn take_part(&mut self) -> Option<FilePart> {
        let Source::File(file) = &self.source else { return None };
        let Some(Segment::Range { offset, length }) = self.segments.front_mut() else {
            return None;
        };
        if self.reading.is_some() || *length < PART_SIZE + COPIED_TAIL {
            return None;
        }
        let range = *offset..*offset + PART_SIZE;
        // `sendfile` would wait for the disk. Files are read in order, so the last byte stands for all.
        file.read_cached(range.end - 1, 1)?;
        *offset += PART_SIZE;
        *length -= PART_SIZE;
        Some(FilePart { file: Arc::<OpenFile>::clone(file), range })
    }

    /// Reads only from the first segment.
    fn poll_chunk(
        &mut self,
        context: &mut Context<'_>,
        max_size: u64,
    ) -> Poll<Option<io::Result<Bytes>>> {
        if std::mem::take(&mut self.should_yield) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        loop {
            if let Some(reading) = self.reading.as_mut() {
                let read = ready!(Pin::new(reading).poll(context));
                self.reading = None;
                return Poll::Ready(Some(read?.map_err(io::Error::other)));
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
                    let chunk = max_size.min(*length);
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
                Source::File(file) => {
                    if let Some(chunk) = file.read_cached(start, length as u64) {
                        self.should_yield = true;
                        return Poll::Ready(Some(Ok(chunk)));
                    }
                    let file = Arc::clone(file);
                    self.reading =
                        Some(spawn_blocking(move || read_chunk(&file, start, length as u64)));
                }
            }
        }
    }
}

fn invalid_data(message: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

fn read_chunk(file: &OpenFile, start: u64, length: u64) -> Result<Bytes, ReadError> {
    let chunk = file.read_blocking(start, length);
    chunk.inspect_err(|error| tracing::warn!(path = ?file.path, %error, "response cut off"))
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
                tracker.connection().abort_when_flushed();
            }
            return Poll::Pending; // this body is dropped with the connection
        }
        let Some(mut chunk) = ready!(this.poll_chunk(context, CHUNK_SIZE)?) else {
            return Poll::Ready(None);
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

#[cfg(test)]
mod tests {
    use std::fs;
    use std::iter::from_fn;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_kernel_gets_all_but_the_tail_of_an_unchanged_file() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("large");
        fs::write(&path, vec![1; 7 << 20]).unwrap();
        let file = Arc::new(OpenFile::open(path.clone()).unwrap());
        let list_parts = || {
            let range = Segment::Range { offset: 5, length: 7 * MIB - 5 };
            let mut body = Body::from_segments(Source::File(Arc::clone(&file)), [range]);
            from_fn(|| body.take_part()).map(|part| part.range).collect::<Vec<_>>()
        };
        // Some file systems cannot tell what is in the page cache, so their files are copied.
        let has_parts = file.read_cached(0, 1).is_some();
        let want = if has_parts { vec![5..MIB + 5, MIB + 5..2 * MIB + 5] } else { Vec::new() };
        assert_eq!(list_parts(), want);
        fs::write(&path, vec![2; 8 << 20]).unwrap();
        assert_eq!(list_parts(), []);
    }
}
