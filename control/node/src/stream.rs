//! The bytes of a connection, in clear text or over TLS: for listeners, and for clients of nodes, origins and other
//! servers.
//!
//! # Invariants
//! - TLS keeps a part of what it takes: after writing, a connection has to be flushed until that succeeds.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use meridian_control_tls::certificate::names_of;
use meridian_control_tls::config::H2;
use meridian_control_tls::connect::Secured;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, CommonState, ServerConfig, ServerConnection};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::task::coop::unconstrained;
use tokio_rustls::{TlsAcceptor, TlsConnector, server};

use crate::sys::TcpStream;

/// Slices up to this total size are written as one.
const MAX_JOINED: usize = 4096;

/// A connection.
#[derive(Debug)]
pub enum Stream {
    /// In clear text.
    Clear(TcpStream),
    /// Over TLS, from a client.
    Accepted(Box<server::TlsStream<Rewound>>),
    /// Over TLS, to a server.
    Opened(Box<Secured<TcpStream>>),
    /// In clear text, to a server at a Unix socket.
    Unix(UnixStream),
    /// Closed, since its handshake did not succeed.
    Closed,
}

/// What both sides have said in the handshake of a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Handshake {
    /// The name that the client asked for (SNI), in lower case.
    pub server_name: Option<String>,
    /// The names in the certificate of the other side, in lower case. Empty: it has shown none.
    pub peer_names: Vec<String>,
    /// Whether both agreed on HTTP/2 (ALPN).
    pub is_http2: bool,
}

impl Stream {
    /// Completes the handshake that a client has begun with the bytes in `early`. The caller limits the time.
    ///
    /// # Errors
    /// If it fails. The client has been told why.
    pub async fn accept(self, early: Bytes, config: Arc<ServerConfig>) -> io::Result<Self> {
        let stream = Rewound { early, stream: self.clear()? };
        Ok(Self::Accepted(Box::new(TlsAcceptor::from(config).accept(stream).await?)))
    }

    /// Begins TLS with a server, which must have a certificate for `name`. The caller limits the time.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn secure(
        self,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> io::Result<Self> {
        Ok(Self::Opened(Box::new(TlsConnector::from(config).connect(name, self.clear()?).await?)))
    }

    fn clear(self) -> io::Result<TcpStream> {
        match self {
            Self::Clear(stream) => Ok(stream),
            _ => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    /// The TCP connection below, if there is one.
    pub fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Clear(stream) => Some(stream),
            Self::Accepted(stream) => Some(&stream.get_ref().0.stream),
            Self::Opened(stream) => Some(stream.get_ref().0),
            Self::Unix(_) | Self::Closed => None,
        }
    }

    /// Whether both sides agreed on HTTP/2 in the handshake.
    pub fn is_http2(&self) -> bool {
        let alpn = match self {
            Self::Accepted(stream) => stream.get_ref().1.alpn_protocol(),
            Self::Opened(stream) => stream.get_ref().1.alpn_protocol(),
            Self::Clear(_) | Self::Unix(_) | Self::Closed => None,
        };
        alpn == Some(H2)
    }

    /// Whether it is open and has received nothing, as far as known. Otherwise it is of no use any more: what has come
    /// is lost. Costs a system call only after an event.
    pub fn is_quiet(&mut self) -> bool {
        let mut room = [0];
        let mut room = ReadBuf::new(&mut room);
        // Bypasses tokio's cooperative budget, which would report "pending". Takes new session tickets on the way: they
        // belong to no response.
        let looking = poll_fn(|context| Pin::new(&mut *self).poll_read(context, &mut room));
        pin!(unconstrained(looking)).poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    /// What its handshake has said; `None` in clear text.
    pub fn handshake(&self) -> Option<Handshake> {
        match self {
            Self::Accepted(stream) => Some(Handshake::of(stream.get_ref().1)),
            Self::Opened(stream) => Some(Handshake::with(stream.get_ref().1)),
            Self::Clear(_) | Self::Unix(_) | Self::Closed => None,
        }
    }
}

impl Handshake {
    /// That of a client.
    pub fn of(connection: &ServerConnection) -> Self {
        let server_name = connection.server_name().map(str::to_ascii_lowercase);
        Self { server_name, ..Self::with(connection) }
    }

    fn with(state: &CommonState) -> Self {
        // A certificate that was accepted is readable; without names it proves nothing.
        let names = state.peer_certificates().and_then(|chain| names_of(chain).ok());
        let is_http2 = state.alpn_protocol() == Some(H2);
        Self { server_name: None, peer_names: names.unwrap_or_default(), is_http2 }
    }
}

impl From<TcpStream> for Stream {
    fn from(stream: TcpStream) -> Self {
        Self::Clear(stream)
    }
}

impl From<Secured<TcpStream>> for Stream {
    fn from(stream: Secured<TcpStream>) -> Self {
        Self::Opened(Box::new(stream))
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Clear(stream) => Pin::new(stream).poll_read(context, into),
            Self::Unix(stream) => Pin::new(stream).poll_read(context, into),
            Self::Accepted(stream) => match Pin::new(stream).poll_read(context, into) {
                // A client that ends without a last word. Its messages tell their lengths.
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    Poll::Ready(Ok(()))
                }
                read => read,
            },
            Self::Opened(stream) => Pin::new(stream).poll_read(context, into),
            Self::Closed => Poll::Ready(Ok(())),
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
            Self::Clear(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Unix(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Accepted(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Opened(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Closed => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            // `writev` passes through the file layer of the kernel, which costs more than a small copy.
            Self::Clear(stream)
                if slices.iter().map(|slice| slice.len()).sum::<usize>() <= MAX_JOINED =>
            {
                let mut room = [const { MaybeUninit::uninit() }; MAX_JOINED];
                let mut joined = ReadBuf::uninit(&mut room);
                slices.iter().for_each(|slice| joined.put_slice(slice));
                Pin::new(stream).poll_write(context, joined.filled())
            }
            Self::Clear(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Unix(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Accepted(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Opened(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Closed => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Clear(stream) => stream.is_write_vectored(),
            Self::Unix(stream) => stream.is_write_vectored(),
            Self::Accepted(stream) => stream.is_write_vectored(),
            Self::Opened(stream) => stream.is_write_vectored(),
            Self::Closed => false,
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Clear(stream) => Pin::new(stream).poll_flush(context),
            Self::Unix(stream) => Pin::new(stream).poll_flush(context),
            Self::Accepted(stream) => Pin::new(stream).poll_flush(context),
            Self::Opened(stream) => Pin::new(stream).poll_flush(context),
            Self::Closed => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Clear(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Accepted(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Opened(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Closed => Poll::Ready(Ok(())),
        }
    }
}

/// A socket of which the first bytes were read already.
#[derive(Debug)]
pub struct Rewound {
    early: Bytes,
    stream: TcpStream,
}

impl AsyncRead for Rewound {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.early.has_remaining() {
            let length = self.early.len().min(into.remaining());
            into.put_slice(&self.early.split_to(length));
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for Rewound {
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
