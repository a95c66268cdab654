//! The response future that hyper expects.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http::{HeaderValue, Response, header};
use meridian_edge_http::trailers::PackedTrailersBody;

use crate::downstream::body::Body;
use crate::downstream::connection::Connection;

/// Wraps a response future for hyper. Adds `Connection: close` to the last response of a
/// connection, because hyper may write it before it learns of the shutdown.
pub(super) struct InfallibleFuture<F> {
    pub(super) future: F,
    pub(super) connection: Arc<Connection>,
    /// The client is a node that wants all trailers.
    pub(super) packs_trailers: bool,
}

impl<F: Future<Output = Response<Body>> + Unpin> Future for InfallibleFuture<F> {
    type Output = Result<Response<PackedTrailersBody<Body>>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut response = ready!(Pin::new(&mut self.future).poll(context));
        if self.connection.is_closing() {
            let close = HeaderValue::from_static("close");
            response.headers_mut().entry(header::CONNECTION).or_insert(close);
        }
        let (mut head, body) = response.into_parts();
        let body = PackedTrailersBody::new(body, &mut head.headers, self.packs_trailers);
        Poll::Ready(Ok(Response::from_parts(head, body)))
    }
}
