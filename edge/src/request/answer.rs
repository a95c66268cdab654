//! A response that is ready, or still to come. A hit needs no future; only requests that wait do.

use std::pin::Pin;
use std::task::{Context, Poll};

use http::Response;

use crate::downstream::body::Body;
use crate::downstream::socket::Pending;

#[expect(clippy::large_enum_variant, reason = "a box would cost each response an allocation")]
pub(crate) enum Answer {
    Ready(Option<Response<Body>>),
    Later(Pending),
}

impl Answer {
    pub(crate) const fn ready(response: Response<Body>) -> Self {
        Self::Ready(Some(response))
    }

    pub(crate) fn later(response: impl Future<Output = Response<Body>> + Send + 'static) -> Self {
        Self::Later(Box::pin(response))
    }

    pub(super) fn into_pending(self) -> Pending {
        match self {
            Self::Ready(_) => Box::pin(self),
            Self::Later(pending) => pending,
        }
    }

    /// Changes the response as soon as it is there.
    pub(super) fn changed(self, change: impl FnOnce(&mut Response<Body>) + Send + 'static) -> Self {
        match self {
            Self::Ready(mut response) => {
                if let Some(response) = &mut response {
                    change(response);
                }
                Self::Ready(response)
            }
            Self::Later(later) => Self::later(async move {
                let mut response = later.await;
                change(&mut response);
                response
            }),
        }
    }
}

impl Future for Answer {
    type Output = Response<Body>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Response<Body>> {
        match &mut *self {
            Self::Ready(response) => {
                Poll::Ready(response.take().expect("a future is not polled after it is ready"))
            }
            Self::Later(later) => later.as_mut().poll(context),
        }
    }
}
