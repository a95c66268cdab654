//! A client connection over HTTP/2. `meridian_edge_http::http2` serves it; this module connects
//! that to the state of the connection, and to heads that the cache has already serialized.

use std::io;
use std::sync::Arc;
use std::task::Poll;

use http::{HeaderMap, Request, Response, header};
use http_body::Body as _;
use meridian_config::edge::Accept;
use meridian_edge_base::message::header_value_cache;
use meridian_edge_cache::store::header_lines::iter_headers;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::http2::service::{HeadSender, Service, Transport, header_lines};
use meridian_edge_http::http2::{Http2, Http2State};
use meridian_edge_http::http2_frames::IoProgress;
use meridian_edge_http::interim::Interims;
use meridian_edge_http::linger::LingerLimits;
use meridian_edge_http2::{HeaderLimits, Limits};

use crate::downstream::body::Body;
use crate::downstream::connection::Connection;

/// The limits of a request's headers over HTTP/2 and HTTP/3.
pub(crate) fn header_limits(limits: &Accept) -> HeaderLimits {
    HeaderLimits { size: limits.max_header_size.to_usize(), count: limits.max_headers.get().into() }
}

/// Serves the connection to its end, or returns its socket and state if it is plaintext and can be
/// parked. `state`: its state, unless it is new. `buffered`: bytes that were already read.
///
/// # Errors
/// If the socket fails, or the client violates the protocol.
pub(super) fn serve<'c, T: Transport + 'c, F, A>(
    socket: T,
    state: Option<Box<Http2State>>,
    buffered: &[u8],
    limits: &Accept,
    connection: &'c Connection,
    handle: F,
) -> impl Future<Output = io::Result<Option<(T, Box<Http2State>)>>> + use<'c, T, F, A>
where
    F: Fn(Request<ClientBody>, &Arc<Interims>) -> A + Unpin,
    A: Future<Output = Response<Body>> + Unpin,
{
    let state = state.unwrap_or_else(|| {
        connection.set_http2();
        Http2State::new(Limits {
            streams: limits.max_streams.get(),
            headers: header_limits(limits),
        })
    });
    let linger = LingerLimits::for_download(limits.send_timeout.get());
    let mut http2 =
        Http2::new(socket, state, buffered, Http2Service { connection, handle }, linger);
    async move {
        loop {
            tokio::select! {
                biased; // answer a request that has already arrived
                result = &mut http2 => return result.map(|()| None),
                () = connection.close_signal.wait() => {}
            }
            if connection.is_closing() {
                http2.graceful_shutdown();
            } else if http2.trim() && !connection.is_tls() {
                return Ok(Some(http2.into_parts()));
            }
        }
    }
}

/// Adapts the request handler `F` to the HTTP/2 server.
struct Http2Service<'c, F> {
    connection: &'c Connection,
    handle: F,
}

impl<F, A> Service for Http2Service<'_, F>
where
    F: Fn(Request<ClientBody>, &Arc<Interims>) -> A + Unpin,
    A: Future<Output = Response<Body>> + Unpin,
{
    type Body = Body;
    type Future = A;

    fn call(&self, request: Request<ClientBody>, interims: &Arc<Interims>) -> A {
        (self.handle)(request, interims)
    }

    fn send_headers(&self, headers: &mut HeaderMap, body: &mut Body, head: HeadSender<'_>) {
        let serialized = body.take_head();
        // A serialized head already has `Date` and `Content-Length`.
        if serialized.is_none() {
            let date = headers.entry(header::DATE);
            date.or_insert_with(|| header_value_cache::date(self.connection.date()));
            if let Some(length) = body.size_hint().exact().filter(|_| !body.is_end_stream()) {
                headers.entry(header::CONTENT_LENGTH).or_insert_with(|| length.into());
            }
        }
        head.send(
            iter_headers(serialized.as_deref().unwrap_or_default()).chain(header_lines(headers)),
        );
    }

    fn on_read(&self, progress: IoProgress) {
        self.connection.record_read(progress.has_message);
    }

    fn on_write(&self, progress: Poll<IoProgress>) {
        self.connection.record_write(progress);
    }

    fn on_flush(&self) {
        self.connection.record_flush();
    }
}
