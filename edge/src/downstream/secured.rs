//! The bytes of a client connection over TLS: [`Secured`] encrypts, [`Wire`] is the socket below it.
//!
//! # Invariants
//! - Bytes are encrypted when the kernel has taken all earlier ones: at most one write is in memory, and it is
//!   there once.
//! - Until its handshake has ended, a client can make the edge keep [`LONGEST_HANDSHAKE`] bytes and the
//!   [`FIRST_MESSAGE`].

use std::io::{self, IoSlice, Write as _};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use meridian_control_node::http2::service::Transport;
use meridian_control_node::sys::TcpStream;
use meridian_control_tls::config::H2;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;

use crate::downstream::connection::Connection;
use crate::sys::memory_file::MemoryFile;
use crate::sys::net::Socket;
use crate::tls::Open;

/// What a client may send in its handshake: ten times as much as browsers do.
const LONGEST_HANDSHAKE: usize = 16 << 10;

/// What may come with the end of the handshake, as when a client sends a large body at once: the edge reads on
/// to the end of the first record, which has up to 16 KiB and a little more.
const FIRST_MESSAGE: usize = 24 << 10;

/// Size of the first record of a response. A client can read a record when all of it has arrived: this one comes
/// with the first packets, the largest record (16 KiB) would need a second round trip on a new connection.
const FIRST_RECORD: usize = 4 << 10;

/// A client connection after its handshake.
pub(super) struct Secured {
    /// Boxed, as each function that it passes would need memory for a copy of its own.
    tls: Box<TlsStream<Wire>>,
    /// Nothing was sent since the client has sent something.
    begins: bool,
    /// Counts it among those of clients.
    _open: Option<Open>,
}

impl Secured {
    pub(super) fn new(mut tls: TlsStream<Wire>, open: Option<Open>) -> Self {
        tls.get_mut().0.allowed = usize::MAX;
        Self { tls: Box::new(tls), begins: true, _open: open }
    }

    /// Whether the client has chosen HTTP/2 or HTTP/1 in its handshake; `None`: neither.
    pub(super) fn speaks_http2(&self) -> Option<bool> {
        self.tls.get_ref().1.alpn_protocol().map(|protocol| protocol == H2)
    }

    /// Encrypts as much of `slices` as there is room for.
    fn encrypt(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut writer = self.tls.get_mut().1.writer();
        let begins = std::mem::take(&mut self.begins);
        let length: usize = slices.iter().map(|slice| slice.len()).sum();
        if !begins || length <= FIRST_RECORD {
            return writer.write_vectored(slices);
        }
        let (first, rest) = split(slices, FIRST_RECORD);
        let wrote = writer.write_vectored(&first)?;
        if wrote < FIRST_RECORD {
            return Ok(wrote);
        }
        Ok(wrote + writer.write_vectored(&rest)?)
    }
}

/// The first `length` bytes of `slices`, and the rest.
fn split<'a>(slices: &'a [IoSlice<'a>], mut length: usize) -> (Vec<IoSlice<'a>>, Vec<IoSlice<'a>>) {
    let (mut first, mut rest) = (Vec::with_capacity(2), Vec::with_capacity(slices.len()));
    for slice in slices {
        let slice: &[u8] = slice;
        let (one, other) = slice.split_at_checked(length).unwrap_or((slice, &[]));
        length -= one.len();
        first.extend((!one.is_empty()).then(|| IoSlice::new(one)));
        rest.extend((!other.is_empty()).then(|| IoSlice::new(other)));
    }
    (first, rest)
}

impl AsyncRead for Secured {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let read = ready!(Pin::new(&mut self.tls).poll_read(context, into));
        self.begins |= into.filled().len() > before;
        Poll::Ready(match read {
            // An end without a last word. Messages tell their lengths, so a cut one is noticed.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            read => read,
        })
    }
}

impl AsyncWrite for Secured {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(Pin::new(&mut self.tls).poll_flush(context))?;
        let wrote = self.encrypt(slices)?;
        match Pin::new(&mut self.tls).poll_flush(context) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Ready(Ok(wrote)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_shutdown(context)
    }
}

impl Transport for Secured {
    const HOLDS: bool = true;

    fn tcp(&self) -> Option<&TcpStream> {
        Some(&self.tls.get_ref().0.stream)
    }
}

impl Socket for Secured {
    /// Encrypts the mapped bytes of the file: the kernel cannot send it as it is.
    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        heads: &[u8],
        file: &MemoryFile,
        from: u64,
    ) -> Poll<io::Result<usize>> {
        let both = [IoSlice::new(heads), IoSlice::new(file.rest_of_piece(from))];
        Pin::new(self).poll_write_vectored(context, &both)
    }

    fn news(&self) -> Option<io::Result<()>> {
        self.tls.get_ref().0.stream.news()
    }
}

/// The socket below TLS. It reports each byte that the kernel takes: [`Secured`] accepts them earlier.
pub(super) struct Wire {
    stream: TcpStream,
    /// Bytes that were read before the handshake.
    early: Bytes,
    /// How many more the client may send.
    allowed: usize,
    connection: Arc<Connection>,
}

impl Wire {
    pub(super) fn new(stream: TcpStream, early: Bytes, connection: &Arc<Connection>) -> Self {
        let connection = Arc::clone(connection);
        Self { stream, early, allowed: LONGEST_HANDSHAKE + FIRST_MESSAGE, connection }
    }

    fn wrote(&self, wrote: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(1..)) = wrote {
            self.connection.drains();
        }
        wrote
    }
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.allowed == 0 {
            let rule = "the handshake is longer than 40 KiB";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, rule)));
        }
        let before = into.filled().len();
        if self.early.is_empty() {
            ready!(Pin::new(&mut self.stream).poll_read(context, into))?;
        } else {
            let length = self.early.len().min(into.remaining());
            into.put_slice(&self.early.split_to(length));
            if self.early.is_empty() {
                self.early = Bytes::new(); // frees the buffer
            }
        }
        self.allowed = self.allowed.saturating_sub(into.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let wrote = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.wrote(wrote)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [record] = slices {
            return self.poll_write(context, record); // `send` passes fewer layers of the kernel than `writev`
        }
        let wrote = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.wrote(wrote)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
