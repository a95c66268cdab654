//! Serves an HTTP/2 connection. [`crate::http2`] implements the protocol; this module connects it to
//! the handler and to the state of the connection.

use std::io;
use std::sync::Arc;
use std::task::Poll;

use http::{HeaderMap, Request};

use crate::client_body::ClientBody;
use crate::head::complete_headers;
use crate::http2::service::{HeadSender, Service, Transport, header_lines};
use crate::http2::{Http2, Http2State};
use crate::http2_frames::IoProgress;
use crate::interim::Interims;
use crate::linger::LingerLimits;
use crate::server::activity::Phase;
use crate::server::connection::{Connection, Order};
use crate::server::handler::{Handler, ResponseBody};
use crate::server::limits::Limits;
use crate::server::socket::prepare_reset;

/// The state of a connection whose client has chosen HTTP/2.
pub(super) fn start(connection: &Connection, limits: &Limits) -> Box<Http2State> {
    connection.activity.enter(Phase::Idle); // the preface is not the head of a request
    Http2State::new(meridian_edge_http2::Limits {
        streams: limits.streams,
        headers: limits.headers(),
    })
}

/// Serves the connection to its end, or returns its socket and state if it is to be parked.
/// `buffered`: bytes that were already read.
///
/// # Errors
/// If the socket fails, or the client violates the protocol.
pub(super) fn serve<'c, S: Transport + 'c, H: Handler>(
    socket: S,
    state: Box<Http2State>,
    buffered: &[u8],
    handler: &'c H,
    connection: &'c Arc<Connection>,
    limits: &Limits,
) -> impl Future<Output = io::Result<Option<(S, Box<Http2State>)>>> + use<'c, S, H> {
    connection.mark_multiplexed();
    if connection.must_announce_close() {
        connection.close_gracefully();
    }
    let linger = LingerLimits::for_download(limits.close_timeout);
    let service = Http2Service { handler, connection };
    let mut http2 = Http2::new(socket, state, buffered, service, linger);
    async move {
        loop {
            let order = tokio::select! {
                biased; // answer a request that has already arrived
                result = &mut http2 => return result.map(|()| None),
                order = connection.wait_for_order() => order,
            };
            match order {
                Order::Park if http2.trim() && !S::IS_TLS => return Ok(Some(http2.into_parts())),
                Order::Park => {}
                Order::Close => http2.graceful_shutdown(),
                Order::Reset => return Err(prepare_reset(&http2.into_parts().0)),
            }
        }
    }
}

struct Http2Service<'c, H> {
    handler: &'c H,
    connection: &'c Arc<Connection>,
}

impl<H: Handler> Service for Http2Service<'_, H> {
    type Body = H::Body;
    type Future = H::Future;

    fn call(&self, request: Request<ClientBody>, interims: &Arc<Interims>) -> H::Future {
        self.handler.call(request, self.connection, Some(interims))
    }

    fn send_headers(&self, headers: &mut HeaderMap, body: &mut H::Body, head: HeadSender<'_>) {
        let serialized = body.take_head();
        // A serialized head already has `Date` and `Content-Length`.
        if serialized.is_none() {
            complete_headers(headers, body);
        }
        let serialized = H::Body::split_head(serialized.as_deref().unwrap_or_default());
        head.send(serialized.chain(header_lines(headers)));
    }

    fn on_read(&self, progress: IoProgress) {
        if progress.has_message {
            self.connection.activity.record_stream_read();
        }
    }

    fn on_write(&self, progress: Poll<IoProgress>) {
        self.connection.activity.record_write(progress);
    }

    fn on_flush(&self) {
        self.connection.record_flush();
    }
}
