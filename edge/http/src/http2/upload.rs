//! Buffers a request body between the connection and the code that reads it.
//!
//! # Invariants
//! - Buffered data fits the stream's flow-control window.
//! - If the stream ends before the body does, the body fails: it never looks complete.

use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use meridian_edge_http2::Session;
use meridian_edge_http2::window::STREAM_WINDOW;
use parking_lot::{Mutex, MutexGuard};

use crate::client_body::{ClientBody, ClientGone};
use crate::http2::recv_buffer::RecvBuffer;
use crate::interim::Interims;

#[derive(Debug)]
struct Shared {
    bytes: RecvBuffer,
    round_trip: Duration,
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

    /// Has the stream release `bytes` to flow control.
    fn release(&mut self, bytes: usize) {
        self.consumed += bytes;
        self.stream.iter().for_each(Waker::wake_by_ref);
    }
}

fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock()
}

/// The connection's side of the buffer.
#[derive(Debug)]
pub(super) struct Upload {
    shared: Arc<Mutex<Shared>>,
}

impl Upload {
    pub(super) fn new(length: Option<u64>) -> Self {
        let shared = Shared {
            bytes: RecvBuffer::new(STREAM_WINDOW, length),
            round_trip: Duration::ZERO,
            trailers: None,
            is_complete: None,
            consumed: 0,
            is_discarding: false,
            reader: None,
            stream: None,
        };
        Self { shared: Arc::new(Mutex::new(shared)) }
    }

    /// The reading side, for a request with these headers. Call it once.
    pub(super) fn body(&self, headers: &HeaderMap, interims: &Arc<Interims>) -> ClientBody {
        if lock(&self.shared).is_end_stream() {
            return ClientBody::None;
        }
        let reader = Reader { shared: Arc::clone(&self.shared) };
        ClientBody::from_stream(reader, headers, interims)
    }

    pub(super) fn push_data(&self, bytes: &[u8], is_last: bool, round_trip: Duration) {
        self.update(|shared| {
            shared.round_trip = round_trip;
            if shared.is_discarding {
                shared.consumed += bytes.len();
            } else {
                shared.bytes.push(bytes);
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

    /// Grants the client credit for what was consumed, and returns whether more is wanted. `stream`
    /// is woken when either changes.
    pub(super) fn update_window(&self, id: u32, session: &mut Session, stream: &Waker) -> bool {
        let mut shared = lock(&self.shared);
        shared.stream.get_or_insert_with(|| stream.clone());
        if shared.consumed > 0 {
            session.resize_window(id, shared.bytes.window.size());
            session.release_capacity(id, take(&mut shared.consumed));
        }
        !shared.is_discarding
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.update(|shared| {
            shared.stream = None;
            if !*shared.is_complete.get_or_insert(false) {
                shared.bytes.clear(); // the stream's window was released, so its data must not stay buffered
            }
        });
    }
}

#[derive(Debug)]
struct Reader {
    shared: Arc<Mutex<Shared>>,
}

impl Body for Reader {
    type Data = Bytes;
    type Error = ClientGone;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ClientGone>>> {
        let shared = &mut *lock(&self.shared);
        if let Some(bytes) = shared.bytes.pop(shared.round_trip) {
            shared.release(bytes.len());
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
        lock(&self.shared).bytes.left().map_or_else(SizeHint::new, SizeHint::with_exact)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut shared = lock(&self.shared);
        shared.is_discarding = true;
        let dropped = shared.bytes.clear();
        shared.release(dropped);
    }
}
