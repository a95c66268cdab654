//! A client connection over HTTP/2. `meridian_control_node::http2` serves it; this module connects that to the state of
//! the connection, and to heads that the cache has already written.

use std::io;
use std::sync::Arc;
use std::task::Poll;

use http::{HeaderMap, Request, Response, header};
use http_body::Body as _;
use meridian_config::edge::Accept;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::http2::service::{Head, Service, Transport, header_lines};
use meridian_control_node::http2::{Http2, Protocol};
use meridian_control_node::http2_frames::Motion;
use meridian_control_node::interim::Interims;
use meridian_control_node::linger::LingerLimits;
use meridian_edge_http2::{HeaderLimits, Limits};

use crate::downstream::body::Body;
use crate::downstream::connection::Connection;
use crate::http::header_value_cache;
use crate::store::header_lines::fields_of;

/// The limits of a request's headers over HTTP/2 and HTTP/3.
pub(crate) fn header_limits(limits: &Accept) -> HeaderLimits {
    HeaderLimits { size: limits.max_header_size.to_usize(), count: limits.max_headers.get().into() }
}

/// Serves the connection to its end, or returns what it needs to go on when a client in clear text is silent.
/// `protocol`: its state, unless it is new. `ahead`: bytes that were read already.
///
/// # Errors
/// If the socket fails, or the client breaks the protocol.
pub(super) fn serve<'c, T: Transport + 'c, F, A>(
    socket: T,
    protocol: Option<Box<Protocol>>,
    ahead: &[u8],
    limits: &Accept,
    connection: &'c Connection,
    answer: F,
) -> impl Future<Output = io::Result<Option<(T, Box<Protocol>)>>> + use<'c, T, F, A>
where
    F: Fn(Request<ClientBody>, &Arc<Interims>) -> A + Unpin,
    A: Future<Output = Response<Body>> + Unpin,
{
    let protocol = protocol.unwrap_or_else(|| {
        connection.speaks_http2();
        Protocol::new(Limits { streams: limits.max_streams.get(), headers: header_limits(limits) })
    });
    let linger = LingerLimits::of_download(limits.send_timeout.get());
    let mut http2 = Http2::new(socket, protocol, ahead, Streams { connection, answer }, linger);
    async move {
        loop {
            tokio::select! {
                biased; // answer a request that has already arrived
                ended = &mut http2 => return ended.map(|()| None),
                () = connection.retire.raised() => {}
            }
            if connection.is_retiring() {
                http2.end_gracefully();
            } else if http2.trim() && !connection.is_secured() {
                return Ok(Some(http2.into_parts()));
            }
        }
    }
}

/// `F` starts to answer a request.
struct Streams<'c, F> {
    connection: &'c Connection,
    answer: F,
}

impl<F, A> Service for Streams<'_, F>
where
    F: Fn(Request<ClientBody>, &Arc<Interims>) -> A + Unpin,
    A: Future<Output = Response<Body>> + Unpin,
{
    type Body = Body;
    type Answer = A;

    fn answer(&self, request: Request<ClientBody>, interims: &Arc<Interims>) -> A {
        (self.answer)(request, interims)
    }

    fn send_headers(&self, headers: &mut HeaderMap, body: &mut Body, head: Head<'_>) {
        let written = body.take_head();
        // A head that is written has both.
        if written.is_none() {
            let date = headers.entry(header::DATE);
            date.or_insert_with(|| header_value_cache::date(self.connection.date()));
            if let Some(length) = body.size_hint().exact().filter(|_| !body.is_end_stream()) {
                headers.entry(header::CONTENT_LENGTH).or_insert_with(|| length.into());
            }
        }
        head.send(fields_of(written.as_deref().unwrap_or_default()).chain(header_lines(headers)));
    }

    fn received(&self, motion: Motion) {
        self.connection.read_some(motion.moves);
    }

    fn wrote(&self, motion: Poll<Motion>) {
        self.connection.wrote(motion);
    }

    fn flushed(&self) {
        self.connection.flushed();
    }
}
