//! The service behind a listener.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use hyper::body::{Body, Incoming};
use meridian_config::network::ProxyProtocol;

use crate::listener::connection::Connection;
use crate::listener::limits::Overdue;

/// Answers the requests of a listener.
pub trait Answers: Clone + Send + Sync + 'static {
    /// The body of a response.
    type Body: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>>
        + Send
        + Unpin
        + 'static;

    /// Answers `request` from `connection`. It must limit its own time, and is dropped if the
    /// client leaves.
    fn answer(
        self,
        request: Request<Incoming>,
        connection: Arc<Connection>,
    ) -> impl Future<Output = Response<Self::Body>> + Send + 'static;

    /// Whether connections from `address` may begin with a header of the PROXY protocol, which then
    /// names their client.
    fn trusts_proxy(&self, _address: IpAddr) -> bool {
        false
    }

    /// Whether trusted proxies must send that header.
    fn proxy_protocol(&self) -> ProxyProtocol {
        ProxyProtocol::Optional
    }

    /// Counts a connection: the result is dropped when the connection ends.
    fn connected(&self) -> impl Send + 'static {}

    /// Counts a connection that exceeded a limit.
    fn overdue(&self, _limit: Overdue) {}
}
