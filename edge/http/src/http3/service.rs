//! The interface between HTTP/3 and the matching TCP listener: its limits, connection admission,
//! and the request handler.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use meridian_edge_http2::HeaderLimits;

use crate::client_body::ClientBody;
use crate::http3::connection::Connection;
use crate::interim::Interims;
use crate::listener::limits::TimeoutKind;

/// The limits of a listener.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Limits of a request's headers.
    pub headers: HeaderLimits,
    /// Max time from the beginning of a request to the end of its head.
    pub head_timeout: Duration,
    /// A client that is silent for this long is considered gone.
    pub send_timeout: Duration,
    /// Max concurrent requests per connection.
    pub streams: u32,
    /// Time from the stop until requests in flight are aborted.
    pub drain_timeout: Duration,
}

/// Admits new connections, and tracks the open ones.
pub trait Listener: Send + Sync + 'static {
    /// Handles requests.
    type Handler: Handler;
    /// A guard that is dropped when the connection ends.
    type Entry: Send + 'static;

    /// Admits a new connection from `peer`. `None`: there are too many.
    fn accept(&self, peer: SocketAddr) -> Option<Accepted<Self::Handler, Self::Entry>>;

    /// Closes connections that exceed a limit. Called twice a second.
    fn sweep(&self) {}

    /// Asks all connections to close after their current requests.
    fn start_drain(&self);
}

/// A new connection.
#[derive(Debug)]
pub struct Accepted<H: Handler, E> {
    /// The per-connection state.
    pub connection: Arc<H::Connection>,
    /// Handles its requests.
    pub handler: H,
    /// See [`Listener::Entry`].
    pub entry: E,
}

/// Handles requests.
pub trait Handler: Clone + Send + Sync + 'static {
    /// The per-connection state.
    type Connection: Connection;
    /// The body of a response.
    type Body: Body<Data = Bytes> + Send + Unpin + 'static;

    /// Handles `request`, whose client had the address `peer` when the connection was opened.
    fn call(
        &self,
        request: Request<ClientBody>,
        connection: &Arc<Self::Connection>,
        peer: SocketAddr,
        interims: &Arc<Interims>,
    ) -> impl Future<Output = Response<Self::Body>> + Send;

    /// Counts a connection that timed out.
    fn record_timeout(&self, _limit: TimeoutKind) {}
}
