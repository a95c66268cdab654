//! HTTP/1 output that is written to the socket without hyper: a serialized head, and the rest of a body.

use std::io::{self, Cursor};
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Buf as _;

use crate::file_server::FilePart;
use crate::http2::service::Transport;
use crate::http2_frames::IoProgress;
use crate::server::activity::Activity;
use crate::server::socket::poll_send_file;

/// The bytes of a body that follow the serialized ones.
pub trait UnsentBody {
    fn is_sent(&self) -> bool;

    /// Writes `head`, and then the next bytes. Returns the number of both.
    fn poll_write<S: Transport>(
        &mut self,
        socket: &mut S,
        context: &mut Context<'_>,
        head: &[u8],
    ) -> Poll<io::Result<usize>>;

    /// Records that the socket has accepted this many of its bytes.
    fn advance(&mut self, bytes: usize);

    /// Records that the output needs more than one write.
    fn record_partial_write(&mut self) {}
}

/// Output for the socket.
#[derive(Debug, Default)]
pub struct DirectWrite<U> {
    /// The head of a response, with its body if that is small. Or interim responses.
    pub head: Cursor<Vec<u8>>,
    pub rest: U,
}

impl<U: UnsentBody> DirectWrite<U> {
    pub const fn new(head: Vec<u8>, rest: U) -> Self {
        Self { head: Cursor::new(head), rest }
    }

    pub(super) fn is_done(&self) -> bool {
        !self.head.has_remaining() && self.rest.is_sent()
    }

    /// Writes until it is done. Call it only while it is not.
    pub(super) fn poll_send(
        &mut self,
        socket: &mut impl Transport,
        activity: &Activity,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let written = self.rest.poll_write(socket, context, self.head.chunk())?;
            activity.record_write(written.map(IoProgress::from_len));
            let written = ready!(written);
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let head_bytes = written.min(self.head.remaining());
            self.head.advance(head_bytes);
            self.rest.advance(written - head_bytes);
            if self.is_done() {
                return Poll::Ready(Ok(()));
            }
            self.rest.record_partial_write();
        }
    }
}

/// Nothing follows the serialized bytes.
impl UnsentBody for () {
    fn is_sent(&self) -> bool {
        true
    }

    fn poll_write<S: Transport>(
        &mut self,
        socket: &mut S,
        context: &mut Context<'_>,
        head: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(socket).poll_write(context, head)
    }

    fn advance(&mut self, _bytes: usize) {}
}

impl UnsentBody for FilePart {
    fn is_sent(&self) -> bool {
        self.range.is_empty()
    }

    fn poll_write<S: Transport>(
        &mut self,
        socket: &mut S,
        context: &mut Context<'_>,
        head: &[u8],
    ) -> Poll<io::Result<usize>> {
        poll_send_file(socket, context, head, self.file.as_fd(), self.range.clone())
    }

    fn advance(&mut self, bytes: usize) {
        self.range.start += bytes as u64;
    }
}
