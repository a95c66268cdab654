//! The service behind a listener.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use hyper::body::Body;
use meridian_config::network::ProxyProtocol;

use crate::client_body::ClientBody;
use crate::listener::connection::Connection;
use crate::listener::limits::Overdue;

/// Answers the requests of a listener.
pub trait Answers: Clone + Send + Sync + 'static {
    /// Whether it serves the clients of sites, as an edge does. The listener then escapes the targets that hyper
    /// refuses, and closes connections patiently. Requests have these extensions:
    /// - `Arc<`[`Interims`](crate::interim::Interims)`>`, if the client can receive any
    /// - [`Ambiguity`](crate::ambiguous_request::Ambiguity) or
    ///   [`TooManyHeaders`](meridian_edge_http2::request::TooManyHeaders), if they must be refused
    const IS_PUBLIC: bool = false;

    /// The body of a response.
    type Body: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>>
        + Send
        + Unpin
        + 'static;

    /// Answers `request` from `connection`. It must limit its own time, and is dropped if the
    /// client leaves.
    fn answer(
        self,
        request: Request<ClientBody>,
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
