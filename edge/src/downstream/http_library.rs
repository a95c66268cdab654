//! What hyper has to be given: the futures of responses.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http::{HeaderValue, Response, header};
use meridian_control_node::trailers::Packing;

use crate::downstream::body::Body;
use crate::downstream::connection::Connection;

/// An infallible future in the form that hyper expects. The last response of a connection says that
/// it is the last one: hyper may have written it before it hears of that.
pub(super) struct Sure<F> {
    pub(super) answer: F,
    pub(super) connection: Arc<Connection>,
    /// The client is a node that wants all trailers.
    pub(super) packs_trailers: bool,
}

impl<F: Future<Output = Response<Body>> + Unpin> Future for Sure<F> {
    type Output = Result<Response<Packing<Body>>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut response = ready!(Pin::new(&mut self.answer).poll(context));
        if self.connection.is_retiring() {
            let close = HeaderValue::from_static("close");
            response.headers_mut().entry(header::CONNECTION).or_insert(close);
        }
        let (mut head, body) = response.into_parts();
        let body = Packing::new(body, &mut head.headers, self.packs_trailers);
        Poll::Ready(Ok(Response::from_parts(head, body)))
    }
}
