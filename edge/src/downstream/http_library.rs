//! What hyper has to be given: the futures of responses.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http::{HeaderValue, Response, header};

use crate::downstream::body::Body;
use crate::downstream::connection::Connection;

/// An infallible future in the form that hyper expects. The last response of a connection says that
/// it is the last one: hyper may have written it before it hears of that.
pub(super) struct Sure<F>(pub(super) F, pub(super) Arc<Connection>);

impl<F: Future<Output = Response<Body>> + Unpin> Future for Sure<F> {
    type Output = Result<F::Output, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut response = ready!(Pin::new(&mut self.0).poll(context));
        if self.1.is_retiring() {
            let close = HeaderValue::from_static("close");
            response.headers_mut().entry(header::CONNECTION).or_insert(close);
        }
        Poll::Ready(Ok(response))
    }
}
