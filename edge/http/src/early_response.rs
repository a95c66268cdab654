//! Announces the end of an HTTP/1 connection whose response precedes the end of the request body.
//!
//! hyper closes a connection if the rest of a dropped body has not arrived. Without
//! `Connection: close`, the client would send its next request there (RFC 9110 §10.1.1).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Reading,
    Complete,
    Failed,
    Dropped,
}

/// A request body that reports how far it was read.
#[derive(Debug)]
pub struct WatchedBody {
    body: Incoming,
    progress: Arc<Mutex<Progress>>,
}

impl WatchedBody {
    pub(crate) fn new(body: Incoming) -> Self {
        Self { body, progress: Arc::new(Mutex::new(Progress::Reading)) }
    }

    pub(crate) fn watch(&self) -> BodyWatch {
        BodyWatch(Arc::clone(&self.progress))
    }

    fn record_end(&self, end: Progress) {
        let mut progress = self.progress.lock();
        if *progress == Progress::Reading {
            *progress = end;
        }
    }
}

impl Drop for WatchedBody {
    fn drop(&mut self) {
        self.record_end(Progress::Dropped);
    }
}

impl Body for WatchedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let next = ready!(Pin::new(&mut self.body).poll_frame(context));
        match &next {
            Some(Ok(frame)) if frame.is_data() && !self.body.is_end_stream() => {}
            Some(Ok(_)) | None => self.record_end(Progress::Complete),
            Some(Err(_)) => self.record_end(Progress::Failed),
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[derive(Debug)]
pub struct BodyWatch(Arc<Mutex<Progress>>);

impl BodyWatch {
    /// Awaits `response`, and makes it say so if its connection may close.
    pub async fn announce_close<B>(
        self,
        response: impl Future<Output = Response<B>>,
    ) -> Response<B> {
        let mut response = response.await;
        let progress = *self.0.lock();
        match progress {
            Progress::Complete => {}
            _ if response.status() == StatusCode::SWITCHING_PROTOCOLS => {}
            // hyper reads before it polls again. It then skips the body, or adds the header itself.
            Progress::Dropped => tokio::task::yield_now().await,
            // Announce the close, because an unfinished upload may be dropped at any time.
            Progress::Reading | Progress::Failed => {
                response
                    .headers_mut()
                    .insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
        }
        response
    }
}
