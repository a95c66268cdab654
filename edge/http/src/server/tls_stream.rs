//! The I/O of a client connection over TLS: [`DownstreamTls`] encrypts, [`RawSocket`] is the socket
//! below it.
//!
//! # Invariants
//! - Bytes are encrypted only after the kernel has accepted all earlier ones: at most one write is
//!   buffered, in one copy.
//! - Until its handshake has ended, a client can make the node buffer at most
//!   `MAX_HANDSHAKE_SIZE` plus `FIRST_MESSAGE_ALLOWANCE` bytes.

use std::future::poll_fn;
use std::io::{self, IoSlice, Write as _};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use meridian_control_node::stream::read_ahead::ReadAhead;
use meridian_control_node::sys::TcpStream;
use meridian_control_tls::config::H2;
use rustls::ProtocolVersion;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;

use crate::http2::service::Transport;
use crate::server::connection::Connection;

/// Max bytes of a client's handshake: ten times what browsers send.
const MAX_HANDSHAKE_SIZE: usize = 16 << 10;

/// Extra bytes that may arrive with the end of the handshake, as when a client sends a large body
/// immediately: the node reads to the end of the first record, which has slightly more than 16 KiB
/// at most.
const FIRST_MESSAGE_ALLOWANCE: usize = 24 << 10;

/// Size of the first record of a response. A client can only decrypt a complete record: this one
/// fits the first packets, while a full record (16 KiB) would need a second round trip on a new
/// connection.
const FIRST_RECORD_SIZE: usize = 4 << 10;

/// A client connection after its handshake.
pub struct DownstreamTls {
    /// Boxed: otherwise each async function that it passes through would reserve space for a copy.
    tls: Box<TlsStream<RawSocket>>,
    /// Nothing was written since the last read.
    is_response_start: bool,
    _guard: Box<dyn Send>,
}

impl DownstreamTls {
    /// `guard` is dropped with the connection.
    pub fn new(mut tls: TlsStream<RawSocket>, guard: impl Send + 'static) -> Self {
        tls.get_mut().0.read_budget = usize::MAX;
        Self { tls: Box::new(tls), is_response_start: true, _guard: Box::new(guard) }
    }

    /// The version of TLS, for logs.
    pub fn version(&self) -> &'static str {
        let version = self.tls.get_ref().1.protocol_version();
        if version == Some(ProtocolVersion::TLSv1_2) { "1.2" } else { "1.3" }
    }

    /// Whether ALPN selected HTTP/2 or HTTP/1; `None`: no ALPN.
    pub(super) fn negotiated_http2(&self) -> Option<bool> {
        self.tls.get_ref().1.alpn_protocol().map(|protocol| protocol == H2)
    }

    /// Encrypts as much of `slices` as the buffer can hold.
    fn encrypt(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut writer = self.tls.get_mut().1.writer();
        let is_response_start = std::mem::take(&mut self.is_response_start);
        let length: usize = slices.iter().map(|slice| slice.len()).sum();
        if !is_response_start || length <= FIRST_RECORD_SIZE {
            return writer.write_vectored(slices);
        }
        let (first, rest) = split_slices(slices, FIRST_RECORD_SIZE);
        let written = writer.write_vectored(&first)?;
        if written < FIRST_RECORD_SIZE {
            return Ok(written);
        }
        Ok(written + writer.write_vectored(&rest)?)
    }
}

/// The first `length` bytes of `slices`, and the rest.
fn split_slices<'a>(
    slices: &'a [IoSlice<'a>],
    mut length: usize,
) -> (Vec<IoSlice<'a>>, Vec<IoSlice<'a>>) {
    let mut first = Vec::with_capacity(2);
    let mut rest = Vec::with_capacity(slices.len());
    for slice in slices {
        let slice: &[u8] = slice;
        let (head, tail) = slice.split_at_checked(length).unwrap_or((slice, &[]));
        length -= head.len();
        first.extend((!head.is_empty()).then(|| IoSlice::new(head)));
        rest.extend((!tail.is_empty()).then(|| IoSlice::new(tail)));
    }
    (first, rest)
}

impl AsyncRead for DownstreamTls {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = ready!(Pin::new(&mut self.tls).poll_read(context, buf));
        self.is_response_start |= buf.filled().len() > before;
        Poll::Ready(match read {
            // EOF without `close_notify`. HTTP messages are length-delimited, so truncation is
            // still detected.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            read => read,
        })
    }
}

impl AsyncWrite for DownstreamTls {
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
        let written = self.encrypt(slices)?;
        match Pin::new(&mut self.tls).poll_flush(context) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Ready(Ok(written)),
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

impl Transport for DownstreamTls {
    const IS_TLS: bool = true;

    fn tcp(&self) -> Option<&TcpStream> {
        Some(&self.tls.get_ref().0.stream)
    }
}

/// Sends TLS `close_notify` if the socket accepts it without blocking. Does nothing in plaintext.
pub(super) async fn try_close_notify<S: Transport>(socket: &mut S) {
    if S::IS_TLS {
        poll_fn(|context| {
            let _result = Pin::new(&mut *socket).poll_shutdown(context);
            Poll::Ready(())
        })
        .await;
    }
}

/// The socket below TLS. It reports the bytes that the kernel accepts, since [`DownstreamTls`]
/// accepts them earlier.
pub struct RawSocket {
    stream: TcpStream,
    input: ReadAhead,
    /// How many more bytes the client may send.
    read_budget: usize,
    connection: Arc<Connection>,
}

impl RawSocket {
    pub fn new(stream: TcpStream, peeked: Bytes, connection: &Arc<Connection>) -> Self {
        let connection = Arc::clone(connection);
        Self {
            stream,
            input: ReadAhead::new(peeked),
            read_budget: MAX_HANDSHAKE_SIZE + FIRST_MESSAGE_ALLOWANCE,
            connection,
        }
    }

    fn record_write(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(1..)) = written {
            self.connection.activity.record_tls_drain();
        }
        written
    }
}

impl Drop for RawSocket {
    fn drop(&mut self) {
        self.connection.http1.close_delimited.alert_if_incomplete(&self.stream);
    }
}

impl AsyncRead for RawSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.read_budget == 0 {
            let reason = "the handshake is longer than 40 KiB";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, reason)));
        }
        let before = buf.filled().len();
        let Self { input, stream, read_budget, .. } = &mut *self;
        if *read_budget <= MAX_HANDSHAKE_SIZE + FIRST_MESSAGE_ALLOWANCE {
            input.skip_once(); // the handshake has not ended
        }
        ready!(input.poll_read(stream, context, buf))?;
        self.read_budget = self.read_budget.saturating_sub(buf.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for RawSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.record_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [record] = slices {
            return self.poll_write(context, record); // `send` passes fewer layers of the kernel than `writev`
        }
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.record_write(written)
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
