//! Larger reads below TLS: rustls asks its socket for 4 KiB at a time, and for one record at most.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};

const READ_SIZE: usize = 64 << 10;

/// Has a buffer only while it has unread bytes, so an idle connection costs no memory.
#[derive(Debug, Default)]
pub struct ReadAhead {
    unread: Bytes,
    /// The last read got all that it asked for, so more is likely to wait.
    expects_more: bool,
}

impl ReadAhead {
    /// Starts with bytes that were already read from the socket.
    pub const fn new(unread: Bytes) -> Self {
        Self { unread, expects_more: false }
    }

    /// Keeps the next read from taking more than it is asked for.
    pub const fn skip_once(&mut self) {
        self.expects_more = false;
    }

    pub fn poll_read(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            if !self.expects_more {
                ready!(Pin::new(socket).poll_read(context, buf))?;
                self.expects_more = buf.remaining() == 0;
                return Poll::Ready(Ok(()));
            }
            let mut bytes = Vec::with_capacity(READ_SIZE);
            let length = ready!(pin!(socket.read_buf(&mut bytes)).poll(context))?;
            self.expects_more = length >= buf.remaining();
            self.unread = bytes.into();
        }
        let length = self.unread.len().min(buf.remaining());
        buf.put_slice(self.unread.get(..length).unwrap_or_default());
        self.unread.advance(length);
        if self.unread.is_empty() {
            self.unread = Bytes::new(); // frees the buffer
        }
        Poll::Ready(Ok(()))
    }
}
