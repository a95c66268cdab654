//! A response that is ready or pending. Only requests that wait need a boxed future; hits do not.

use std::pin::Pin;
use std::task::{Context, Poll};

use http::Response;

use crate::downstream::body::{Body, PendingResponse};

pub enum ResponseFuture {
    Ready(Option<Response<Body>>),
    Pending(PendingResponse),
}

impl ResponseFuture {
    pub(crate) const fn ready(response: Response<Body>) -> Self {
        Self::Ready(Some(response))
    }

    pub(crate) fn pending(response: impl Future<Output = Response<Body>> + Send + 'static) -> Self {
        Self::Pending(Box::pin(response))
    }

    pub fn into_pending(self) -> PendingResponse {
        match self {
            Self::Ready(_) => Box::pin(self),
            Self::Pending(pending) => pending,
        }
    }

    /// Edits the response as soon as it is ready.
    pub(super) fn map_response(
        self,
        edit: impl FnOnce(&mut Response<Body>) + Send + 'static,
    ) -> Self {
        match self {
            Self::Ready(mut response) => {
                if let Some(response) = &mut response {
                    edit(response);
                }
                Self::Ready(response)
            }
            Self::Pending(pending) => Self::pending(async move {
                let mut response = pending.await;
                edit(&mut response);
                response
            }),
        }
    }
}

impl Future for ResponseFuture {
    type Output = Response<Body>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Response<Body>> {
        match &mut *self {
            Self::Ready(response) => {
                Poll::Ready(response.take().expect("a future is not polled after it is ready"))
            }
            Self::Pending(pending) => pending.as_mut().poll(context),
        }
    }
}
