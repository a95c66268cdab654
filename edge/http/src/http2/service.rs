//! The traits through which an HTTP/2 connection uses its socket and its request handler.

use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body::Body;
use meridian_control_node::sys::TcpStream;
use meridian_edge_http2::Session;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::client_body::ClientBody;
use crate::head::complete_headers;
use crate::http2_frames::IoProgress;
use crate::interim::Interims;

/// The byte stream of a client connection.
pub trait Transport: AsyncRead + AsyncWrite + Unpin {
    /// Whether it encrypts. It then buffers writes, and needs a flush.
    const IS_TLS: bool = false;

    /// The underlying TCP socket.
    fn tcp(&self) -> Option<&TcpStream>;
}

impl Transport for TcpStream {
    fn tcp(&self) -> Option<&TcpStream> {
        Some(self)
    }
}

/// Handles the requests of a connection, and is notified of its I/O progress.
pub trait Service: Unpin {
    /// The body of a response.
    type Body: Body<Data = Bytes> + Unpin;
    /// The future of a response.
    type Future: Future<Output = Response<Self::Body>> + Unpin;

    /// Starts to handle `request`. To send interim responses, it clones `interims` before it
    /// returns.
    fn call(&self, request: Request<ClientBody>, interims: &Arc<Interims>) -> Self::Future;

    /// Sends the headers of a response.
    fn send_headers(&self, headers: &mut HeaderMap, body: &mut Self::Body, head: HeadSender<'_>) {
        complete_headers(headers, body);
        head.send(header_lines(headers));
    }

    /// Bytes were read.
    fn on_read(&self, _progress: IoProgress) {}
    /// Bytes were written, or the socket is full.
    fn on_write(&self, _progress: Poll<IoProgress>) {}
    /// All output has been written to the kernel.
    fn on_flush(&self) {}
}

/// Sends the head of a response, once it is given the headers.
#[derive(Debug)]
pub struct HeadSender<'s> {
    pub(super) session: &'s mut Session,
    pub(super) id: u32,
    pub(super) status: StatusCode,
    pub(super) is_last: bool,
}

impl HeadSender<'_> {
    /// Sends the head with these header names and values.
    pub fn send<'h>(self, headers: impl Iterator<Item = (&'h [u8], &'h [u8])>) {
        self.session.send_head(self.id, self.status, headers, self.is_last);
    }
}

/// The names and values of `headers`.
#[inline]
pub fn header_lines(headers: &HeaderMap) -> impl Iterator<Item = (&[u8], &[u8])> {
    headers.iter().map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes()))
}
