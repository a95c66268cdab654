//! Lets an unsafe request outlive its client for a moment. The origin usually completes it anyway, and
//! only its response shows whether and what to invalidate.
//!
//! Invalidating when the client leaves would come before the change, and let any visitor remove pages
//! while the origin hangs.

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::{Response, StatusCode, header};
use meridian_edge_semantics::invalidate::invalidates;
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::downstream::body::{Body, PendingResponse};
use crate::downstream::client_request::ClientRequest;
use crate::state::request_context::RequestContext;

/// Max wait for the response head after the client has left. The request keeps its slot at the
/// upstream meanwhile, which bounds the number of these waits.
const MAX_WAIT: Duration = Duration::from_secs(5);

pub(super) fn must_outlive_client(client: &ClientRequest) -> bool {
    // In gRPC, the server must see a cancellation at once.
    let is_grpc = || {
        let content_type = client.headers.get(header::CONTENT_TYPE);
        content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
    };
    invalidates(&client.method, StatusCode::OK) && !is_grpc()
}

/// The response to an unsafe request. Dropping it early moves a request that was sent to a task.
pub(super) struct UnsafeRequest {
    context: RequestContext,
    pending: Option<PendingResponse>,
}

impl UnsafeRequest {
    pub(super) fn new(context: RequestContext, pending: PendingResponse) -> Self {
        Self { context, pending: Some(pending) }
    }
}

impl Future for UnsafeRequest {
    type Output = Response<Body>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Response<Body>> {
        let Some(pending) = &mut self.pending else { return Poll::Pending };
        let response = ready!(pending.as_mut().poll(context));
        self.pending = None;
        Poll::Ready(response)
    }
}

impl Drop for UnsafeRequest {
    fn drop(&mut self) {
        if let Some(pending) = self.pending.take()
            && self.context.client.is_sent.load(Ordering::Relaxed)
            && let Ok(runtime) = Handle::try_current()
        {
            let client = &self.context.client;
            client.is_abandoned.store(!client.is_from_edge(), Ordering::Relaxed);
            let finishing = async move { drop(timeout(MAX_WAIT, pending).await) };
            drop(self.context.core.tasks.spawn_on(finishing, &runtime));
        }
    }
}
