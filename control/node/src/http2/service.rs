//! What a connection needs from the listener that it belongs to.

use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body::Body;
use meridian_edge_http2::Session;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::client_body::ClientBody;
use crate::head::complete_headers;
use crate::http2_frames::Motion;
use crate::interim::Interims;
use crate::sys::TcpStream;

/// The bytes of a client connection.
pub trait Transport: AsyncRead + AsyncWrite + Unpin {
    /// Whether it accepts bytes before the kernel takes them: then they need a flush.
    const HOLDS: bool = false;

    /// The socket below it.
    fn tcp(&self) -> Option<&TcpStream>;
}

impl Transport for TcpStream {
    fn tcp(&self) -> Option<&TcpStream> {
        Some(self)
    }
}

/// Answers the requests of a connection, and learns of its progress.
pub trait Service: Unpin {
    /// The body of a response.
    type Body: Body<Data = Bytes> + Unpin;
    /// The future of a response.
    type Answer: Future<Output = Response<Self::Body>> + Unpin;

    /// Starts to answer `request`. To send interim responses, it clones `interims` before it returns.
    fn answer(&self, request: Request<ClientBody>, interims: &Arc<Interims>) -> Self::Answer;

    /// Sends the headers of a response.
    fn send_headers(&self, headers: &mut HeaderMap, body: &mut Self::Body, head: Head<'_>) {
        complete_headers(headers, body);
        head.send(header_lines(headers));
    }

    /// Bytes were read.
    fn received(&self, _motion: Motion) {}
    /// Bytes were written, or the socket is full.
    fn wrote(&self, _motion: Poll<Motion>) {}
    /// The kernel has all output.
    fn flushed(&self) {}
}

/// The head of a response, which still needs its headers.
#[derive(Debug)]
pub struct Head<'s> {
    pub(super) session: &'s mut Session,
    pub(super) id: u32,
    pub(super) status: StatusCode,
    pub(super) is_last: bool,
}

impl Head<'_> {
    /// Sends it with these names and values.
    pub fn send<'h>(self, headers: impl Iterator<Item = (&'h [u8], &'h [u8])>) {
        self.session.send_head(self.id, self.status, headers, self.is_last);
    }
}

/// The names and values of `headers`.
#[inline]
pub fn header_lines(headers: &HeaderMap) -> impl Iterator<Item = (&[u8], &[u8])> {
    headers.iter().map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes()))
}
