//! A request body that is offered to one edge after another, until one starts to read it.
//!
//! # Invariants
//! - No byte of a body reaches two edges, and no edge gets a partial body as if it were complete.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};
use hyper::body::{Body, Frame, SizeHint};
use meridian_control_node::sys;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::http1::writer::set_content_length;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep_until;

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The body of a request.
#[derive(Debug)]
pub(super) struct Upload<B = ClientBody> {
    is_empty: bool,
    hint: SizeHint,
    state: Arc<Mutex<State<B>>>,
}

#[derive(Debug)]
struct State<B> {
    /// The body, until an attempt starts to read it.
    body: Option<B>,
    /// When the last frame arrived.
    last_read_at: Instant,
}

fn lock_state<B>(state: &Mutex<State<B>>) -> MutexGuard<'_, State<B>> {
    // Each change is one assignment, so the state is valid even after a panic.
    state.lock()
}

impl<B: Body> Upload<B> {
    pub(super) fn new(body: B) -> Self {
        let is_empty = body.is_end_stream();
        let hint = if is_empty { SizeHint::with_exact(0) } else { body.size_hint() };
        let state = State { body: Some(body), last_read_at: sys::now() };
        Self { is_empty, hint, state: Arc::new(Mutex::new(state)) }
    }

    /// The body for the next edge.
    pub(super) fn attempt_body(&self) -> AttemptBody<B> {
        let is_empty = self.is_empty;
        let hint = self.hint;
        AttemptBody { is_empty, hint, state: Arc::clone(&self.state), body: None }
    }

    /// Sets `Content-Length` or `Transfer-Encoding` for sending the body over HTTP/1.1.
    pub(super) fn set_framing_headers(&self, headers: &mut HeaderMap) {
        match self.hint.exact() {
            Some(0) if !headers.contains_key(header::CONTENT_LENGTH) => {}
            Some(length) => set_content_length(headers, length),
            None => {
                headers.remove(header::CONTENT_LENGTH);
                headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
            }
        }
    }

    /// Whether the request has no body.
    pub(super) const fn is_empty(&self) -> bool {
        self.is_empty
    }

    /// Whether the complete body can still be sent to another edge.
    pub(super) fn is_unread(&self) -> bool {
        self.is_empty || lock_state(&self.state).body.is_some()
    }

    /// Returns when no data has arrived for `limit`.
    pub(super) async fn wait_until_idle(&self, limit: Duration) {
        loop {
            let deadline = lock_state(&self.state).last_read_at + limit;
            if deadline <= sys::now() {
                return;
            }
            sleep_until(deadline.into()).await;
        }
    }
}

/// The request body of one attempt.
#[derive(Debug)]
pub(super) struct AttemptBody<B = ClientBody> {
    is_empty: bool,
    hint: SizeHint,
    state: Arc<Mutex<State<B>>>,
    /// The body, taken from `state` when this attempt first reads it.
    body: Option<B>,
}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin> Body for AttemptBody<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        if this.body.is_none() {
            this.body = lock_state(&this.state).body.take();
        }
        let Some(body) = &mut this.body else {
            return Poll::Ready(Some(Err(io::Error::other(
                "the request body was already sent to another edge",
            )
            .into())));
        };
        let frame = Pin::new(body).poll_frame(context).map_err(Into::into);
        if frame.is_ready() {
            lock_state(&this.state).last_read_at = sys::now();
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.is_empty || self.body.as_ref().is_some_and(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| self.hint, Body::size_hint)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http_body_util::{BodyExt, Empty, Full};

    use super::Upload;

    #[tokio::test]
    async fn a_body_goes_to_one_edge_alone() {
        let upload = Upload::new(Full::new(Bytes::from_static(b"all of it")));
        let (first, second) = (upload.attempt_body(), upload.attempt_body());
        assert!(upload.is_unread());
        assert_eq!(second.collect().await.unwrap().to_bytes(), "all of it");
        assert!(!upload.is_unread());
        assert!(first.collect().await.is_err(), "a body that is gone is no empty one");
    }

    #[tokio::test]
    async fn no_body_is_whole_for_every_edge() {
        let upload = Upload::new(Empty::<Bytes>::new());
        for _ in 0..2 {
            assert!(hyper::body::Body::is_end_stream(&upload.attempt_body()));
            assert!(upload.is_unread());
        }
    }
}
