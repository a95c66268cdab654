//! The byte stream of a connection, in plaintext or over TLS: for clients of
//! nodes, origins and other servers.
//!
//! # Invariants
//! - TLS buffers some of the written data: after writing, a connection must be flushed until that
//!   succeeds.

pub mod read_ahead;

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use meridian_control_tls::authority::BACKDATE;
use meridian_control_tls::certificate::parse_info;
use meridian_control_tls::config::H2;
use meridian_control_tls::connect::ClientTlsStream;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, CommonState, ServerConnection};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::task::coop::unconstrained;
use tokio_rustls::TlsConnector;

use crate::stream::read_ahead::ReadAhead;
use crate::sys::TcpStream;

/// Vectored writes up to this total size are copied into a single write.
const MAX_COALESCED: usize = 4096;

/// A connection.
#[derive(Debug)]
pub enum Stream {
    /// Plaintext TCP.
    Plain(TcpStream),
    /// TLS, opened to a server.
    TlsClient(Box<ClientTlsStream<BufferedSocket>>),
    /// Plaintext, to a server at a Unix socket.
    Unix(UnixStream),
}

/// The result of a TLS handshake.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Handshake {
    /// The SNI name, in lower case.
    pub server_name: Option<String>,
    /// The names in the peer's certificate, in lower case. Empty: it presented none.
    pub peer_names: Vec<String>,
    /// When the cluster's CA issued the peer's certificate, in seconds since 1970.
    pub peer_issued: u64,
}

impl Stream {
    /// Runs the client handshake with a server, which must have a certificate for `name`. The
    /// caller enforces the timeout.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn connect_tls(
        self,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> io::Result<Self> {
        Ok(Self::TlsClient(Box::new(
            TlsConnector::from(config)
                .connect(name, BufferedSocket::from(self.into_plain()?))
                .await?,
        )))
    }

    fn into_plain(self) -> io::Result<TcpStream> {
        match self {
            Self::Plain(stream) => Ok(stream),
            _ => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    /// The underlying TCP connection, if there is one.
    pub fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Plain(stream) => Some(stream),
            Self::TlsClient(stream) => Some(&stream.get_ref().0.stream),
            Self::Unix(_) => None,
        }
    }

    /// Whether ALPN negotiated HTTP/2.
    pub fn is_http2(&self) -> bool {
        let alpn = match self {
            Self::TlsClient(stream) => stream.get_ref().1.alpn_protocol(),
            Self::Plain(_) | Self::Unix(_) => None,
        };
        alpn == Some(H2)
    }

    /// Whether the connection appears open and has no unread data. If not, it must be discarded,
    /// because the check consumes data. Makes a system call only after a readiness event.
    pub fn is_idle(&mut self) -> bool {
        let mut buf = [0];
        let mut buf = ReadBuf::new(&mut buf);
        // Bypasses tokio's cooperative budget, which would report "pending". Also consumes new
        // session tickets, which belong to no response.
        let reading = poll_fn(|context| Pin::new(&mut *self).poll_read(context, &mut buf));
        pin!(unconstrained(reading)).poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    /// The result of its TLS handshake; `None` in plaintext.
    pub fn handshake(&self) -> Option<Handshake> {
        match self {
            Self::TlsClient(stream) => Some(Handshake::from_state(stream.get_ref().1)),
            Self::Plain(_) | Self::Unix(_) => None,
        }
    }
}

impl Handshake {
    /// The handshake of an accepted connection.
    pub fn from_server(connection: &ServerConnection) -> Self {
        let server_name = connection.server_name().map(str::to_ascii_lowercase);
        Self { server_name, ..Self::from_state(connection) }
    }

    fn from_state(state: &CommonState) -> Self {
        // A verified certificate can always be parsed. Otherwise the names stay empty, which
        // authenticates no one.
        let info = state.peer_certificates().and_then(|chain| parse_info(chain).ok());
        let peer_issued = info.as_ref().map_or(0, |info| (info.not_before + BACKDATE).as_secs());
        let peer_names = info.map(|info| info.names).unwrap_or_default();
        Self { server_name: None, peer_names, peer_issued }
    }
}

impl From<TcpStream> for Stream {
    fn from(stream: TcpStream) -> Self {
        Self::Plain(stream)
    }
}

impl From<ClientTlsStream<BufferedSocket>> for Stream {
    fn from(stream: ClientTlsStream<BufferedSocket>) -> Self {
        Self::TlsClient(Box::new(stream))
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buf),
            Self::Unix(stream) => Pin::new(stream).poll_read(context, buf),
            Self::TlsClient(stream) => Pin::new(stream).poll_read(context, buf),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Unix(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::TlsClient(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            // `writev` passes through the file layer of the kernel, which costs more than a small copy.
            Self::Plain(stream)
                if slices.iter().map(|slice| slice.len()).sum::<usize>() <= MAX_COALESCED =>
            {
                let mut storage = [const { MaybeUninit::uninit() }; MAX_COALESCED];
                let mut joined = ReadBuf::uninit(&mut storage);
                slices.iter().for_each(|slice| joined.put_slice(slice));
                Pin::new(stream).poll_write(context, joined.filled())
            }
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Unix(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::TlsClient(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Unix(stream) => stream.is_write_vectored(),
            Self::TlsClient(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(context),
            Self::Unix(stream) => Pin::new(stream).poll_flush(context),
            Self::TlsClient(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(context),
            Self::TlsClient(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

/// The socket below TLS.
#[derive(Debug)]
pub struct BufferedSocket {
    input: ReadAhead,
    stream: TcpStream,
}

impl From<TcpStream> for BufferedSocket {
    fn from(stream: TcpStream) -> Self {
        Self { input: ReadAhead::default(), stream }
    }
}

impl AsyncRead for BufferedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { input, stream } = &mut *self;
        input.poll_read(stream, context, buf)
    }
}

impl AsyncWrite for BufferedSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [record] = slices {
            return self.poll_write(context, record); // `send` is cheaper than `writev`
        }
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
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
