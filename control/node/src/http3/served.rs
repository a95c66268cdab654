//! What HTTP/3 needs of the listener over TCP next to it: its limits, whether it takes up a connection, and what
//! answers requests.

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
use crate::listener::limits::Overdue;

/// The limits of a listener.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Those of a request's headers.
    pub headers: HeaderLimits,
    /// From the beginning of a request to the end of its head.
    pub head_timeout: Duration,
    /// A client that is silent for so long has left.
    pub send_timeout: Duration,
    /// Concurrent requests of a connection.
    pub streams: u32,
    /// Time between the stop and the cutting of requests in flight.
    pub drain_timeout: Duration,
}

/// What a listener knows of its open connections, and admits.
pub trait Listener: Send + Sync + 'static {
    /// Answers requests.
    type Handler: Handler;
    /// Dropped at the end of a connection.
    type Entry: Send + 'static;

    /// Takes up a new connection from `peer`. `None`: there are too many.
    fn enter(&self, peer: SocketAddr) -> Option<Entered<Self::Handler, Self::Entry>>;

    /// Closes connections that exceed a limit. Called twice a second.
    fn sweep(&self) {}

    /// Asks all connections to end after their requests.
    fn retire(&self);
}

/// A new connection.
#[derive(Debug)]
pub struct Entered<H: Handler, E> {
    /// Its state.
    pub connection: Arc<H::Connection>,
    /// Answers its requests.
    pub handler: H,
    /// See [`Listener::Entry`].
    pub entry: E,
}

/// Answers requests.
pub trait Handler: Clone + Send + Sync + 'static {
    /// What it learns of a connection.
    type Connection: Connection;
    /// The body of a response.
    type Body: Body<Data = Bytes> + Send + Unpin + 'static;

    /// Answers `request`, whose client had the address `peer` when the connection was opened.
    fn answer(
        &self,
        request: Request<ClientBody>,
        connection: &Arc<Self::Connection>,
        peer: SocketAddr,
        interims: &Arc<Interims>,
    ) -> impl Future<Output = Response<Self::Body>> + Send;

    /// Counts a connection that exceeded a limit.
    fn overdue(&self, _limit: Overdue) {}
}
