//! What a node implements to answer the requests of a listener.

use std::error::Error;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use meridian_config::network::ProxyProtocol;

use crate::client_body::ClientBody;
use crate::file_server::FilePart;
use crate::interim::Interims;
use crate::server::connection::Connection;
use crate::server::direct_write::{DirectWrite, UnsentBody};
use crate::server::limits::{Limits, TimeoutKind};

/// Handles the requests of a listener.
pub trait Handler: Clone + Send + Sync + Unpin + 'static {
    type Body: ResponseBody;
    type Future: Future<Output = Response<Self::Body>> + Send + Unpin + 'static;

    /// Handles `request`. The response's body holds the guard of [`Connection::begin_request`].
    /// `interims` is set over HTTP/2 and HTTP/3.
    fn call(
        &self,
        request: Request<ClientBody>,
        connection: &Arc<Connection>,
        interims: Option<&Arc<Interims>>,
    ) -> Self::Future;

    /// Handles the HTTP/1 request in `message`, if that is possible without hyper.
    fn try_fast_path(
        &self,
        _message: &[u8],
        _connection: &Arc<Connection>,
    ) -> FastPathResult<Self::Body> {
        FastPathResult::UseHyper
    }

    /// The current limits. A connection keeps the sizes and counts that applied when its task started.
    fn limits(&self) -> Arc<Limits>;

    /// Whether a connection from `peer` may or must begin with a PROXY header.
    fn find_proxy_protocol(&self, peer: IpAddr) -> ProxyProtocol;

    /// Counts a connection that exceeded a limit.
    fn count_timeout(&self, _limit: TimeoutKind) {}
    /// Counts a new connection.
    fn count_accepted(&self) {}
    /// Changes the number of open connections.
    fn count_connections(&self, _change: i64) {}
}

/// A response that is not ready yet.
pub type PendingResponse<B> = Pin<Box<dyn Future<Output = Response<B>> + Send>>;

/// The result of the fast path for a request.
pub enum FastPathResult<B: ResponseBody> {
    /// The response is ready, and serialized.
    Ready(DirectWrite<B::Unsent>),
    /// The response follows later.
    Pending(PendingResponse<B>),
    /// The request needs hyper.
    UseHyper,
}

/// The body of a response. Each method is a shortcut that a body may offer.
pub trait ResponseBody:
    Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>> + Send + Unpin + 'static
{
    /// What follows the serialized bytes of a response in a [`DirectWrite`].
    type Unsent: UnsentBody + Default + Send + Unpin;

    /// Takes the head, if it is already serialized: for HTTP/1 all but the final empty line.
    fn take_head(&mut self) -> Option<Vec<u8>> {
        None
    }

    /// The names and values in a head that was serialized for HTTP/2.
    fn split_head(_head: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
        std::iter::empty()
    }

    /// The whole body, if it is contiguous in memory.
    fn as_slice(&self) -> Option<&[u8]> {
        None
    }

    /// Takes what must live until the copy of [`Self::as_slice`] is sent.
    fn take_unsent(&mut self) -> Self::Unsent {
        Self::Unsent::default()
    }

    /// Takes the next bytes, if they are in a file that the kernel may send.
    fn take_file_part(&mut self) -> Option<FilePart> {
        None
    }
}
