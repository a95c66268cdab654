//! A client's socket, which reports its I/O events to its [`Connection`] and closes in the way that
//! the connection requests.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use meridian_control_node::stream::{Handshake, Stream};
use meridian_control_node::sys::{self, TcpStream};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::http1_framing::Framing;
use crate::http2::service::Transport;
use crate::linger::{Linger, LingerLimits};
use crate::listener::connection::Connection;
use crate::plain_request::READ_SIZE;

#[derive(Debug)]
pub(super) struct Socket {
    stream: Stream,
    /// Bytes that were read, but not passed on.
    buffered: Bytes,
    connection: Arc<Connection>,
    /// Set for HTTP/1 connections of a public service.
    framing: Option<Framing>,
    /// The unsent rest of interim responses.
    interims: Bytes,
    lingering: Option<Box<Linger>>,
}

impl Socket {
    pub(super) fn new(stream: TcpStream, connection: Arc<Connection>) -> Self {
        let stream = Stream::Plain(stream);
        Self {
            stream,
            buffered: Bytes::new(),
            connection,
            framing: None,
            interims: Bytes::new(),
            lingering: None,
        }
    }

    /// From now on the socket carries HTTP/1 for a public service, and passes on one message at a time.
    pub(super) fn enable_framing(&mut self) {
        self.framing = Some(Framing::new());
    }

    /// Puts `buffered` back, to be read again.
    pub(super) fn unread(&mut self, mut buffered: BytesMut) {
        buffered.extend_from_slice(&self.buffered);
        self.buffered = buffered.freeze();
    }

    /// Resolves when the client disconnects during its request. A pipelined request is buffered,
    /// and a disconnect behind it is only noticed when it is handled.
    pub(super) fn poll_disconnect(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        if !self.buffered.is_empty() {
            return Poll::Pending;
        }
        let mut storage = [const { MaybeUninit::uninit() }; READ_SIZE];
        let mut buf = ReadBuf::uninit(&mut storage);
        match ready!(Pin::new(&mut self.stream).poll_read(context, &mut buf)) {
            Ok(()) if buf.filled().is_empty() => Poll::Ready(io::ErrorKind::UnexpectedEof.into()),
            Ok(()) => {
                self.buffered = Bytes::copy_from_slice(buf.filled());
                Poll::Pending
            }
            Err(error) => Poll::Ready(error),
        }
    }

    /// Completes the TLS handshake that the client has started. From now on the socket reads and
    /// writes through TLS.
    pub(super) async fn accept_tls(
        &mut self,
        config: Arc<ServerConfig>,
    ) -> io::Result<Option<Handshake>> {
        let stream = &mut self.stream;
        let buffered = std::mem::take(&mut self.buffered);
        *stream = std::mem::replace(stream, Stream::Closed).accept(buffered, config).await?;
        Ok(stream.handshake())
    }

    fn record_write(&self, written: &Poll<io::Result<usize>>) {
        match written {
            Poll::Ready(Ok(_)) => self.connection.on_write(true),
            Poll::Pending => self.connection.on_write(false),
            Poll::Ready(Err(_)) => {}
        }
    }

    /// Finishes interim responses: nothing else may be written in between.
    fn poll_interims(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.interims.is_empty() {
            let written = Pin::new(&mut self.stream).poll_write(context, &self.interims);
            self.record_write(&written);
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.interims.advance(bytes),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Reads into `buf`, up to the end of the current head or body if framing is enabled. Returns
    /// whether a line of a head ended with a bare LF.
    fn poll_read_framed(
        &mut self,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<bool>> {
        let Self { stream, buffered, connection, framing, .. } = self;
        let Some(framing) = framing else {
            if buffered.is_empty() {
                ready!(Pin::new(stream).poll_read(context, buf))?;
            } else {
                buf.put_slice(&buffered.split_to(buffered.len().min(buf.remaining())));
            }
            return Poll::Ready(Ok(false));
        };
        match connection.take_body_framing() {
            Some(body_framing) => framing.set_body(body_framing),
            // hyper reads again after the handler has set the body framing.
            None if matches!(framing, Framing::HeadDone) => return Poll::Pending,
            None => {}
        }
        if !buffered.is_empty() {
            return Poll::Ready(framing.forward_buffered(buffered, buf));
        }
        let start = buf.filled().len();
        ready!(Pin::new(stream).poll_read(context, buf))?;
        Poll::Ready(framing.forward_read(buffered, buf, start))
    }
}

impl Transport for Socket {
    const NEEDS_FLUSH: bool = true;

    fn tcp(&self) -> Option<&TcpStream> {
        self.stream.tcp()
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let Some(stream) = self.stream.tcp() else { return };
        if !matches!(self.stream, Stream::Plain(_)) {
            self.connection.close_delimited.alert_if_incomplete(stream);
        }
        if self.connection.is_reset()
            && let Err(error) = sys::set_reset_on_close(stream, true)
        {
            tracing::debug!(%error, "could not set RST; closing with FIN");
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let Poll::Ready(has_bare_lf) = self.poll_read_framed(context, buf)? else {
            self.connection.on_read_pending();
            return Poll::Pending;
        };
        if has_bare_lf {
            self.connection.record_bare_lf();
        }
        if buf.filled().len() > before {
            self.connection.on_read();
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
        self.connection.close_delimited.update_socket(self.stream.tcp());
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.record_write(&written);
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_interims(context))?;
        self.connection.close_delimited.update_socket(self.stream.tcp());
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.record_write(&written);
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// hyper flushes only when its own buffer is empty, so interim responses can be written here.
    /// Afterwards the kernel has all bytes written so far.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_interims(context))?;
        self.interims = self.connection.interims.take().into();
        ready!(self.poll_interims(context))?;
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.connection.on_flush();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.lingering.is_none() {
            ready!(Pin::new(&mut self.stream).poll_shutdown(context))?;
            self.connection.close_delimited.finish_response(self.stream.tcp());
            if !self.connection.has_unread() {
                return Poll::Ready(Ok(()));
            }
        }
        let Self { stream, framing, lingering, .. } = &mut *self;
        let limits = if framing.is_some() { LingerLimits::UPLOAD } else { LingerLimits::BRIEF };
        lingering.get_or_insert_with(|| Linger::start(limits)).poll(stream, context).map(Ok)
    }
}
