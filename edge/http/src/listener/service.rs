//! The service behind a listener.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use hyper::body::Body;
use meridian_config::network::ProxyProtocol;
use tokio_util::task::TaskTracker;

use crate::client_body::ClientBody;
use crate::listener::connection::Connection;
use crate::listener::limits::TimeoutKind;
use crate::listener::slots::ConnectionSlots;
use crate::rate_meter::MinRate;

/// Handles the requests of a listener.
pub trait HttpService: Clone + Send + Sync + 'static {
    /// Whether it serves the clients of sites, as an edge does. The listener then escapes the
    /// targets that hyper rejects, and lingers longer when it closes connections. Requests have
    /// these extensions:
    /// - `Arc<`[`Interims`](crate::interim::Interims)`>`, if the client can receive any
    /// - [`Ambiguity`](crate::ambiguous_request::Ambiguity) or
    ///   [`TooManyHeaders`](meridian_edge_http2::request::TooManyHeaders), if they must be rejected
    const IS_PUBLIC: bool = false;

    /// The body of a response.
    type Body: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>>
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

    /// Whether connections from `address` may begin with a PROXY protocol header, which gives the
    /// client's address.
    fn trusts_proxy(&self, _address: IpAddr) -> bool {
        false
    }

    /// Whether trusted proxies must send that header.
    fn proxy_protocol(&self) -> ProxyProtocol {
        ProxyProtocol::Optional
    }

    /// Creates the permits of a listener with up to `max` connections.
    fn create_slots(&self, max: usize) -> Arc<ConnectionSlots> {
        ConnectionSlots::new(max, max, u64::MAX)
    }

    /// The rate at which clients must read responses over HTTP/2 and HTTP/3, where a ping or a
    /// window of one byte would restart the send timeout.
    fn min_rate(&self) -> Option<MinRate> {
        None
    }

    /// Counts an open connection. The returned guard is dropped when the connection ends.
    fn track_connection(&self) -> impl Send + 'static {}

    /// Counts a connection that timed out.
    fn record_timeout(&self, _limit: TimeoutKind) {}
}
