//! A body that is streamed to or from a function.

use std::fmt;
use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

/// The next chunk of a body, or `None` at its end.
pub type Chunk = Result<Option<Bytes>, String>;

type Source = dyn FnMut(&mut Context<'_>) -> Poll<Chunk> + Send;

/// A streamed body. Dropping it cancels its source.
pub struct BodyStream {
    /// Never locked: the mutex only makes the stream `Sync`, as request bodies must be.
    source: Mutex<Box<Source>>,
    remaining: Option<u64>,
}

impl BodyStream {
    /// A stream of the chunks that `source` returns.
    pub fn new(
        length: Option<u64>,
        source: impl FnMut(&mut Context<'_>) -> Poll<Chunk> + Send + 'static,
    ) -> Self {
        Self { source: Mutex::new(Box::new(source)), remaining: length }
    }

    /// The number of bytes that are left, if it is known.
    pub const fn remaining(&self) -> Option<u64> {
        self.remaining
    }

    /// Polls for the next chunk.
    pub fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Chunk> {
        if self.remaining == Some(0) {
            return Poll::Ready(Ok(None));
        }
        self.source.get_mut()(context).map_ok(|chunk| {
            self.remaining = match &chunk {
                Some(data) => self.remaining.map(|left| left.saturating_sub(data.len() as u64)),
                None => Some(0),
            };
            chunk
        })
    }

    /// Waits for the next chunk.
    ///
    /// # Errors
    /// If the body is incomplete.
    pub async fn read_chunk(&mut self) -> Chunk {
        poll_fn(|context| self.poll_chunk(context)).await
    }

    /// Reads the rest into memory.
    ///
    /// # Errors
    /// If it is incomplete, or longer than `max`.
    pub async fn read_all(mut self, max: usize) -> Result<Bytes, String> {
        let mut all = BytesMut::new();
        while self.remaining.unwrap_or(0) <= (max - all.len()) as u64 {
            match self.read_chunk().await? {
                None => return Ok(all.freeze()),
                Some(data) if data.len() > max - all.len() => break,
                Some(data) => all.extend_from_slice(&data),
            }
        }
        Err(format!("the body has more than {max} bytes (functions.body): read it as a stream"))
    }
}

impl From<Bytes> for BodyStream {
    fn from(bytes: Bytes) -> Self {
        let length = bytes.len() as u64;
        let mut chunk = Some(bytes);
        Self::new(Some(length), move |_| Poll::Ready(Ok(chunk.take())))
    }
}

impl fmt::Debug for BodyStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BodyStream").field("remaining", &self.remaining).finish_non_exhaustive()
    }
}
