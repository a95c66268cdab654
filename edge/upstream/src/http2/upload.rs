//! The body of a request over HTTP/2, and the progress of its upload.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderName;
use http_body::{Body, Frame, SizeHint};
use meridian_edge_base::error::BodyError;
use meridian_edge_base::message::request_body::RequestBody;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::http1::ExchangeError;

/// A body that is polled chunk by chunk, as the origin's flow-control window allows.
#[derive(Debug)]
pub(crate) struct Upload {
    body: RequestBody,
    /// Publishes the upload's progress. Set if the body is still streaming from a client.
    state: Option<watch::Sender<UploadState>>,
    chunks: u64,
    /// The announced trailers. As over HTTP/1.1, others are not sent.
    trailers: Vec<HeaderName>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UploadState {
    /// Waiting for the origin to accept the chunk with this number.
    WaitingForOrigin(u64),
    WaitingForClient,
    /// The client's body was incomplete.
    Failed(BodyError),
    /// The body was sent completely, or the origin wants no more of it.
    Done,
}

/// Observes the upload of a client's body.
#[derive(Debug)]
pub(crate) struct UploadProgress(watch::Receiver<UploadState>);

impl Upload {
    pub(crate) fn new(
        body: RequestBody,
        trailers: Vec<HeaderName>,
    ) -> (Self, Option<UploadProgress>) {
        let (state, progress) = if body.is_streaming() {
            let (state, progress) = watch::channel(UploadState::WaitingForOrigin(0));
            (Some(state), Some(UploadProgress(progress)))
        } else {
            (None, None)
        };
        (Self { body, state, chunks: 0, trailers }, progress)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(state) = &self.state {
            state.send_if_modified(|state| {
                let is_active = !matches!(state, UploadState::Failed(_));
                if is_active {
                    *state = UploadState::Done;
                }
                is_active
            });
        }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        let mut polled = Pin::new(&mut this.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &mut polled
            && let Some(trailers) = frame.trailers_mut()
        {
            let announced = trailers.iter().filter(|(name, _)| this.trailers.contains(name));
            *trailers = announced.map(|(name, value)| (name.clone(), value.clone())).collect();
        }
        let next = match &polled {
            Poll::Pending => UploadState::WaitingForClient,
            Poll::Ready(Some(Err(error))) => UploadState::Failed(*error),
            Poll::Ready(_) => {
                this.chunks += 1;
                UploadState::WaitingForOrigin(this.chunks)
            }
        };
        if let Some(state) = &this.state {
            state.send_replace(next);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl UploadProgress {
    /// Waits until the origin has received the body, or wants no more of it. The origin may stall
    /// for up to `limit`.
    pub(crate) async fn wait_until_done(&mut self, limit: Duration) -> Result<(), ExchangeError> {
        loop {
            let state = *self.0.borrow_and_update();
            // Fails if the body was dropped, which `Done` also reports.
            let changed = async { drop(self.0.changed().await) };
            match state {
                UploadState::Done => return Ok(()),
                UploadState::Failed(error) => return Err(ExchangeError::Body(error)),
                UploadState::WaitingForClient => changed.await,
                UploadState::WaitingForOrigin(_) => {
                    timeout(limit, changed)
                        .await
                        .map_err(|_elapsed| ExchangeError::WriteTimeout(limit))?;
                }
            }
        }
    }

    /// Why the body was incomplete, if it was.
    pub(crate) fn failure(&self) -> Option<BodyError> {
        match *self.0.borrow() {
            UploadState::Failed(error) => Some(error),
            UploadState::WaitingForOrigin(_)
            | UploadState::WaitingForClient
            | UploadState::Done => None,
        }
    }

    /// Whether a part of the body is still to be sent.
    pub(crate) fn is_active(&self) -> bool {
        matches!(*self.0.borrow(), UploadState::WaitingForOrigin(_) | UploadState::WaitingForClient)
    }
}
