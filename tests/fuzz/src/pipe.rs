//! An in-memory connection, and polling without a runtime.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use bytes::{Bytes, BytesMut};
use h2::Codec;
use h2::frame::Frame;
use hyper::rt::ReadBufCursor;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The socket of hyper or h2. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct Pipe(Rc<RefCell<State>>);

#[derive(Default)]
struct State {
    unread: BytesMut,
    is_closed: bool,
    written: Vec<u8>,
}

impl Pipe {
    /// Wakes no task: the caller polls afterwards.
    pub(crate) fn push_bytes(&self, bytes: &[u8]) {
        self.0.borrow_mut().unread.extend_from_slice(bytes);
    }

    pub(crate) fn close_input(&self) {
        self.0.borrow_mut().is_closed = true;
    }

    pub(crate) fn count_unread(&self) -> usize {
        self.0.borrow().unread.len()
    }

    pub(crate) fn take_written(&self) -> Vec<u8> {
        std::mem::take(&mut self.0.borrow_mut().written)
    }

    fn read_bytes(&self, max: usize) -> Poll<BytesMut> {
        let State { unread, is_closed, .. } = &mut *self.0.borrow_mut();
        if unread.is_empty() && !*is_closed {
            return Poll::Pending;
        }
        Poll::Ready(unread.split_to(max.min(unread.len())))
    }
}

type Done<T = ()> = Poll<io::Result<T>>;

impl AsyncRead for Pipe {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context, into: &mut ReadBuf) -> Done {
        self.read_bytes(into.remaining()).map(|bytes| into.put_slice(&bytes)).map(Ok)
    }
}

impl hyper::rt::Read for Pipe {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context, mut into: ReadBufCursor) -> Done {
        self.read_bytes(into.remaining()).map(|bytes| into.put_slice(&bytes)).map(Ok)
    }
}

macro_rules! implement_write {
    ($name:path) => {
        impl $name for Pipe {
            fn poll_write(self: Pin<&mut Self>, _: &mut Context, bytes: &[u8]) -> Done<usize> {
                self.0.borrow_mut().written.extend_from_slice(bytes);
                Poll::Ready(Ok(bytes.len()))
            }

            fn poll_flush(self: Pin<&mut Self>, _: &mut Context) -> Done {
                Poll::Ready(Ok(()))
            }

            fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context) -> Done {
                Poll::Ready(Ok(()))
            }
        }
    };
}

implement_write!(AsyncWrite);
implement_write!(hyper::rt::Write);

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Calls `poll` until it causes no further wake-up.
pub(crate) fn poll_until_idle(mut poll: impl FnMut(&mut Context)) {
    let woken = Arc::new(Woken(AtomicBool::new(true)));
    let waker = Waker::from(Arc::clone(&woken));
    while woken.0.swap(false, Ordering::Relaxed) {
        poll(&mut Context::from_waker(&waker));
    }
}

/// The output of a future that does not have to wait.
pub(crate) fn poll_once<T>(future: impl Future<Output = T>) -> Option<T> {
    match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

/// h2's frame parser, with its HPACK table.
pub(crate) struct FrameReader(pub(crate) Codec<Pipe, Bytes>);

impl FrameReader {
    pub(crate) fn new() -> Self {
        Self(Codec::new(Pipe::default()))
    }

    pub(crate) fn read_frames(&mut self, bytes: &[u8]) -> Result<Vec<Frame>, h2::proto::Error> {
        self.0.get_ref().push_bytes(bytes);
        let mut context = Context::from_waker(Waker::noop());
        let mut frames = Vec::new();
        while let Poll::Ready(Some(frame)) =
            futures_core::Stream::poll_next(Pin::new(&mut self.0), &mut context)
        {
            frames.push(frame?);
        }
        Ok(frames)
    }
}
