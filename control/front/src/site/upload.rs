//! The body of a request, for one edge after the other until one has begun to read it.
//!
//! # Invariants
//! - No byte of a body reaches two edges, and none gets a part for the whole.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};
use hyper::body::{Body, Frame, SizeHint};
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::http1::writer::set_content_length;
use meridian_control_node::sys;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep_until;

pub(super) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The body of a request.
#[derive(Debug)]
pub(super) struct Upload<B = ClientBody> {
    is_empty: bool,
    hint: SizeHint,
    state: Arc<Mutex<State<B>>>,
}

#[derive(Debug)]
struct State<B> {
    /// The body, until an edge reads it.
    body: Option<B>,
    /// When a part of it came last.
    moved: Instant,
}

fn locked<B>(state: &Mutex<State<B>>) -> MutexGuard<'_, State<B>> {
    // Each change is one assignment: what a panic left behind is whole.
    state.lock()
}

impl<B: Body> Upload<B> {
    pub(super) fn new(body: B) -> Self {
        let is_empty = body.is_end_stream();
        let hint = if is_empty { SizeHint::with_exact(0) } else { body.size_hint() };
        let state = State { body: Some(body), moved: sys::now() };
        Self { is_empty, hint, state: Arc::new(Mutex::new(state)) }
    }

    /// The body for the next edge.
    pub(super) fn lent(&self) -> Lent<B> {
        let (is_empty, hint) = (self.is_empty, self.hint);
        Lent { is_empty, hint, state: Arc::clone(&self.state), body: None }
    }

    /// Makes the `headers` of its request describe how it is sent over HTTP/1.1.
    pub(super) fn announce_length(&self, headers: &mut HeaderMap) {
        match self.hint.exact() {
            Some(0) if !headers.contains_key(header::CONTENT_LENGTH) => {}
            Some(length) => set_content_length(headers, length),
            None => {
                headers.remove(header::CONTENT_LENGTH);
                headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
            }
        }
    }

    /// Whether there is none.
    pub(super) const fn is_empty(&self) -> bool {
        self.is_empty
    }

    /// Whether another edge can have all of it.
    pub(super) fn is_whole(&self) -> bool {
        self.is_empty || locked(&self.state).body.is_some()
    }

    /// Returns when nothing has come for `limit`.
    pub(super) async fn silence(&self, limit: Duration) {
        loop {
            let until = locked(&self.state).moved + limit;
            if until <= sys::now() {
                return;
            }
            sleep_until(until.into()).await;
        }
    }
}

/// A body on its way to one edge.
#[derive(Debug)]
pub(super) struct Lent<B = ClientBody> {
    is_empty: bool,
    hint: SizeHint,
    state: Arc<Mutex<State<B>>>,
    /// The body, once this edge reads it.
    body: Option<B>,
}

impl<B: Body<Data = Bytes, Error: Into<Failure>> + Unpin> Body for Lent<B> {
    type Data = Bytes;
    type Error = Failure;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Failure>>> {
        let this = self.get_mut();
        if this.body.is_none() {
            this.body = locked(&this.state).body.take();
        }
        let Some(body) = &mut this.body else {
            return Poll::Ready(Some(Err(io::Error::other(
                "the request body was already sent to another edge",
            )
            .into())));
        };
        let frame = Pin::new(body).poll_frame(context).map_err(Into::into);
        if frame.is_ready() {
            locked(&this.state).moved = sys::now();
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
        let (first, second) = (upload.lent(), upload.lent());
        assert!(upload.is_whole());
        assert_eq!(second.collect().await.unwrap().to_bytes(), "all of it");
        assert!(!upload.is_whole());
        assert!(first.collect().await.is_err(), "a body that is gone is no empty one");
    }

    #[tokio::test]
    async fn no_body_is_whole_for_every_edge() {
        let upload = Upload::new(Empty::<Bytes>::new());
        for _ in 0..2 {
            assert!(hyper::body::Body::is_end_stream(&upload.lent()));
            assert!(upload.is_whole());
        }
    }
}
