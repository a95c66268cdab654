//! Buffers a request body between the connection and the code that reads it.
//!
//! # Invariants
//! - Buffered data fits the stream's flow-control window, and is contiguous however small its
//!   frames were.
//! - If the stream ends before the body does, the body fails: it never looks complete.

use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use parking_lot::{Mutex, MutexGuard};

use crate::client_body::{ClientBody, ClientGone};
use crate::interim::Interims;

#[derive(Debug, Default)]
struct Shared {
    bytes: BytesMut,
    trailers: Option<HeaderMap>,
    /// Set when no more data will arrive: whether the body is complete.
    is_complete: Option<bool>,
    /// Bytes that were read or discarded, but not yet released to flow control.
    consumed: usize,
    /// The body was dropped: further data is discarded.
    is_discarding: bool,
    reader: Option<Waker>,
    stream: Option<Waker>,
}

impl Shared {
    fn is_end_stream(&self) -> bool {
        self.is_complete == Some(true) && self.bytes.is_empty() && self.trailers.is_none()
    }

    /// Takes the buffered bytes, and wakes the stream.
    fn take_bytes(&mut self) -> BytesMut {
        self.consumed += self.bytes.len();
        self.stream.iter().for_each(Waker::wake_by_ref);
        take(&mut self.bytes)
    }
}

fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock()
}

/// The connection's side of the buffer.
#[derive(Debug)]
pub(super) struct Upload {
    shared: Arc<Mutex<Shared>>,
    /// The declared length, if any.
    length: Option<u64>,
}

impl Upload {
    pub(super) fn new(length: Option<u64>) -> Self {
        Self { shared: Arc::default(), length }
    }

    /// The reading side, for a request with these headers. Call it once.
    pub(super) fn body(&self, headers: &HeaderMap, interims: &Arc<Interims>) -> ClientBody {
        if lock(&self.shared).is_end_stream() {
            return ClientBody::None;
        }
        let reader = Reader { shared: Arc::clone(&self.shared), left: self.length };
        ClientBody::from_stream(reader, headers, interims)
    }

    pub(super) fn push_data(&self, bytes: &[u8], is_last: bool) {
        self.update(|shared| {
            if shared.is_discarding {
                shared.consumed += bytes.len();
            } else {
                shared.bytes.extend_from_slice(bytes);
            }
            shared.is_complete = is_last.then_some(true);
        });
    }

    pub(super) fn push_trailers(&self, trailers: HeaderMap) {
        self.update(|shared| (shared.trailers, shared.is_complete) = (Some(trailers), Some(true)));
    }

    fn update(&self, change: impl FnOnce(&mut Shared)) {
        let mut shared = lock(&self.shared);
        change(&mut shared);
        shared.reader.take().into_iter().for_each(Waker::wake);
    }

    /// Bytes consumed since the last call, and whether more are wanted. `stream` is woken when that
    /// changes.
    pub(super) fn take_progress(&self, stream: &Waker) -> (usize, bool) {
        let mut shared = lock(&self.shared);
        shared.stream.get_or_insert_with(|| stream.clone());
        (take(&mut shared.consumed), !shared.is_discarding)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.update(|shared| {
            shared.stream = None;
            if !*shared.is_complete.get_or_insert(false) {
                shared.bytes = BytesMut::new(); // the stream's window was released, so its data must not stay buffered
            }
        });
    }
}

#[derive(Debug)]
struct Reader {
    shared: Arc<Mutex<Shared>>,
    /// Declared bytes that were not read yet.
    left: Option<u64>,
}

impl Body for Reader {
    type Data = Bytes;
    type Error = ClientGone;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ClientGone>>> {
        let Self { shared, left } = self.get_mut();
        let mut shared = lock(shared);
        if !shared.bytes.is_empty() {
            let bytes = shared.take_bytes().freeze();
            *left = left.map(|left| left.saturating_sub(bytes.len() as u64));
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }
        match shared.is_complete {
            Some(true) => Poll::Ready(shared.trailers.take().map(Frame::trailers).map(Ok)),
            Some(false) => Poll::Ready(Some(Err(ClientGone))),
            None => {
                shared.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        lock(&self.shared).is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::new, SizeHint::with_exact)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut shared = lock(&self.shared);
        shared.is_discarding = true;
        shared.take_bytes();
    }
}
