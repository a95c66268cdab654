//! A body with several readers: a function has cloned it, or may still pass it on after reading it.
//!
//! The most recent bytes stay in memory, up to a limit. A reader that falls further behind fails, so none waits for another.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker, ready};

use bytes::Bytes;
use meridian_edge_function::stream::{BodyStream, Chunk};
use parking_lot::Mutex;

pub(super) struct Tee {
    window: Arc<Mutex<Window>>,
    length: Option<u64>,
}

struct Window {
    source: Result<BodyStream, String>,
    chunks: VecDeque<Bytes>,
    /// The number of chunks that were dropped before `chunks`.
    dropped: usize,
    bytes: usize,
    max_bytes: usize,
    readers: Arc<Readers>,
}

/// Wakes all waiting readers, since the one that polled the source last may be gone.
#[derive(Default)]
struct Readers(Mutex<Vec<Waker>>);

impl Wake for Readers {
    fn wake(self: Arc<Self>) {
        let wakers = std::mem::take(&mut *self.0.lock());
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Tee {
    pub(super) fn new(source: BodyStream, max_bytes: usize) -> Self {
        let length = source.remaining();
        let source = Ok(source);
        let (chunks, readers) = Default::default();
        let window = Window { source, chunks, dropped: 0, bytes: 0, max_bytes, readers };
        Self { window: Arc::new(Mutex::new(window)), length }
    }

    /// Opens a reader at the start of the body. `None` if the start is no longer in memory.
    pub(super) fn open_reader(&self) -> Option<BodyStream> {
        let window = Arc::clone(&self.window);
        let mut index = 0;
        let read = move |context: &mut Context<'_>| window.lock().poll_chunk(&mut index, context);
        (self.window.lock().dropped == 0).then(|| BodyStream::new(self.length, read))
    }
}

impl Window {
    fn poll_chunk(&mut self, index: &mut usize, context: &Context<'_>) -> Poll<Chunk> {
        let offset = index.checked_sub(self.dropped).ok_or_else(|| {
            format!("a clone of this body was read {} bytes ahead (functions.body)", self.max_bytes)
        })?;
        let chunk = match self.chunks.get(offset) {
            Some(chunk) => Some(chunk.clone()),
            None => ready!(self.poll_source(context))?,
        };
        *index += 1;
        Poll::Ready(Ok(chunk))
    }

    fn poll_source(&mut self, context: &Context<'_>) -> Poll<Chunk> {
        let source = self.source.as_mut().map_err(|error| error.clone())?;
        let mut wakers = self.readers.0.lock();
        if !wakers.iter().any(|waker| waker.will_wake(context.waker())) {
            wakers.push(context.waker().clone());
        }
        drop(wakers);
        let waker = Waker::from(Arc::clone(&self.readers));
        let chunk = ready!(source.poll_chunk(&mut Context::from_waker(&waker)));
        waker.wake();
        match &chunk {
            Ok(None) => {}
            Err(error) => self.source = Err(error.clone()),
            Ok(Some(data)) => {
                // Evict before adding the new chunk, so that a read that fails at the limit has not
                // dropped any chunk.
                while let Some(oldest) = self.chunks.pop_front_if(|_| self.bytes > self.max_bytes) {
                    self.bytes -= oldest.len();
                    self.dropped += 1;
                }
                self.bytes += data.len();
                self.chunks.push_back(data.clone());
            }
        }
        Poll::Ready(chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_tee(max_bytes: usize) -> Tee {
        let mut chunks = ["ab", "cd", "ef"].map(Bytes::from).into_iter();
        Tee::new(BodyStream::new(None, move |_| Poll::Ready(Ok(chunks.next()))), max_bytes)
    }

    #[tokio::test]
    async fn a_read_that_fails_at_the_limit_leaves_the_body_whole() {
        let tee = create_tee(3);
        assert!(tee.open_reader().unwrap().read_all(3).await.is_err());
        assert_eq!(tee.open_reader().unwrap().read_all(6).await.unwrap(), "abcdef");
    }

    #[tokio::test]
    async fn a_reader_beyond_the_window_fails_instead_of_skipping() {
        let tee = create_tee(3);
        let (fast, slow) = (tee.open_reader().unwrap(), tee.open_reader().unwrap());
        assert_eq!(fast.read_all(6).await.unwrap(), "abcdef");
        assert!(slow.read_all(6).await.unwrap_err().contains("functions.body"));
        assert!(tee.open_reader().is_none());
    }
}
