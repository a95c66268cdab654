//! A client's socket, which reports its events to its [`Connection`] and closes as that demands.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::http1_framing::Framing;
use crate::http2::service::Transport;
use crate::linger::{Linger, LingerLimits};
use crate::listener::connection::Connection;
use crate::stream::{Handshake, Stream};
use crate::sys::{self, TcpStream};

/// A client's socket.
#[derive(Debug)]
pub(super) struct Socket {
    stream: Stream,
    /// Bytes that were read, but not passed on.
    early: Bytes,
    connection: Arc<Connection>,
    /// Over HTTP/1, for a public service.
    framing: Option<Framing>,
    /// The unsent rest of interim responses.
    interims: Bytes,
    lingering: Option<Box<Linger>>,
}

impl Socket {
    pub(super) fn new(stream: TcpStream, connection: Arc<Connection>) -> Self {
        let stream = Stream::Clear(stream);
        Self {
            stream,
            early: Bytes::new(),
            connection,
            framing: None,
            interims: Bytes::new(),
            lingering: None,
        }
    }

    /// From now on the socket carries HTTP/1 for a public service, and passes on one message at a time.
    pub(super) fn check_framing(&mut self) {
        self.framing = Some(Framing::new());
    }

    /// Puts `early` back, to be read again.
    pub(super) fn unread(&mut self, mut early: BytesMut) {
        early.extend_from_slice(&self.early);
        self.early = early.freeze();
    }

    /// Completes the handshake that the client has begun: from now on the socket carries what TLS protects.
    pub(super) async fn secure(
        &mut self,
        config: Arc<ServerConfig>,
    ) -> io::Result<Option<Handshake>> {
        let (stream, early) = (&mut self.stream, std::mem::take(&mut self.early));
        *stream = std::mem::replace(stream, Stream::Closed).accept(early, config).await?;
        Ok(stream.handshake())
    }

    fn note(&self, written: &Poll<io::Result<usize>>) {
        match written {
            Poll::Ready(Ok(_)) => self.connection.wrote(true),
            Poll::Pending => self.connection.wrote(false),
            Poll::Ready(Err(_)) => {}
        }
    }

    /// Finishes interim responses: nothing else may be written in between.
    fn poll_interims(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.interims.is_empty() {
            let written = Pin::new(&mut self.stream).poll_write(context, &self.interims);
            self.note(&written);
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.interims.advance(bytes),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Returns whether a line of a head ended with a bare LF.
    fn poll_pass(
        &mut self,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<bool>> {
        let Self { stream, early, connection, framing, .. } = self;
        let Some(framing) = framing else {
            if early.is_empty() {
                ready!(Pin::new(stream).poll_read(context, into))?;
            } else {
                into.put_slice(&early.split_to(early.len().min(into.remaining())));
            }
            return Poll::Ready(Ok(false));
        };
        match connection.take_follows() {
            Some(follows) => framing.set_body(follows),
            // hyper reads on after the handler has set what follows.
            None if matches!(framing, Framing::HeadDone) => return Poll::Pending,
            None => {}
        }
        if !early.is_empty() {
            return Poll::Ready(framing.pass_ahead(early, into));
        }
        let start = into.filled().len();
        ready!(Pin::new(stream).poll_read(context, into))?;
        Poll::Ready(framing.pass_read(early, into, start))
    }
}

impl Transport for Socket {
    const HOLDS: bool = true;

    fn tcp(&self) -> Option<&TcpStream> {
        self.stream.tcp()
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.connection.is_reset()
            && let Some(stream) = self.stream.tcp()
            && let Err(error) = sys::reset_when_closed(stream)
        {
            tracing::debug!(%error, "could not set RST; closing with FIN");
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let Poll::Ready(has_bare_lf) = self.poll_pass(context, into)? else {
            self.connection.read_none();
            return Poll::Pending;
        };
        if has_bare_lf {
            self.connection.note_bare_lf();
        }
        if into.filled().len() > before {
            self.connection.read_some();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_interims(context))?;
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.note(&written);
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_interims(context))?;
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.note(&written);
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// HTTP flushes when its own buffer is empty: then interim responses are sent, and the kernel has all bytes so far.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_interims(context))?;
        self.interims = self.connection.interims.take().into();
        ready!(self.poll_interims(context))?;
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.connection.flushed();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.lingering.is_none() {
            ready!(Pin::new(&mut self.stream).poll_shutdown(context))?;
            if !self.connection.has_unread() {
                return Poll::Ready(Ok(()));
            }
        }
        let Self { stream, framing, lingering, .. } = &mut *self;
        let limits = if framing.is_some() { LingerLimits::UPLOAD } else { LingerLimits::BRIEF };
        lingering.get_or_insert_with(|| Linger::begin(limits)).poll(stream, context).map(Ok)
    }
}
