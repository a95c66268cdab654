//! What a node implements to answer each request with one async function.

use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use meridian_config::network::ProxyProtocol;
use tokio_util::task::TaskTracker;

use crate::client_body::ClientBody;
use crate::server::connection::Connection;
use crate::server::limits::TimeoutKind;
use crate::server::slots::ConnectionSlots;

/// Handles the requests of a listener.
pub trait HttpService: Clone + Send + Sync + Unpin + 'static {
    /// Whether it serves the clients of sites, as an edge does. Plain requests then take the fast path,
    /// and requests have these extensions:
    /// - `Arc<`[`Interims`](crate::interim::Interims)`>`, if the client can receive any
    /// - [`Ambiguity`](crate::ambiguous_request::Ambiguity) or
    ///   [`TooManyHeaders`](meridian_edge_http2::request::TooManyHeaders), if they must be rejected
    const IS_PUBLIC: bool = false;

    /// The body of a response.
    type Body: Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>>
        + Send
        + Unpin
        + 'static;

    /// Handles `request` from `connection`. The future must enforce its own timeout, and is dropped
    /// if the client disconnects.
    fn call(
        self,
        request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> impl Future<Output = Response<Self::Body>> + Send + 'static;

    /// Where to run `request`, if it must be completed even if its client disconnects. The service
    /// must limit the number of such requests.
    fn find_detached_tasks(&self, _request: &Request<ClientBody>) -> Option<&TaskTracker> {
        None
    }

    /// Whether a connection from `peer` may or must begin with a PROXY header.
    fn find_proxy_protocol(&self, _peer: IpAddr) -> ProxyProtocol {
        ProxyProtocol::Off
    }

    /// Creates the permits of a listener with up to `max` connections.
    fn create_slots(&self, max: usize) -> Arc<ConnectionSlots> {
        ConnectionSlots::new(max, true, u64::MAX)
    }

    /// Counts a connection that exceeded a limit.
    fn count_timeout(&self, _limit: TimeoutKind) {}
    /// Counts a new connection.
    fn count_accepted(&self) {}
    /// Changes the number of open connections.
    fn count_connections(&self, _change: i64) {}
}
