//! The body of a request over HTTP/2, and how far the origin has taken it.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderName;
use http_body::{Body, Frame, SizeHint};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::error::BodyError;
use crate::http::request_body::RequestBody;
use crate::upstream::http1::ExchangeError;

/// A body that the HTTP library takes part by part, as the origin makes room for it.
#[derive(Debug)]
pub(crate) struct Upload {
    body: RequestBody,
    /// Set if the body still arrives from a client.
    step: Option<watch::Sender<Step>>,
    parts: u64,
    /// The announced trailers. As over HTTP/1.1, others are not sent.
    trailers: Vec<HeaderName>,
}

/// What the transfer waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The origin, which has to take this part.
    Origin(u64),
    Client,
    /// Nothing more: the body was incomplete.
    Failed(BodyError),
    /// Nothing more: all was taken, or the origin wants no more.
    Over,
}

/// Follows the body of a client.
#[derive(Debug)]
pub(crate) struct Progress(watch::Receiver<Step>);

impl Upload {
    pub(crate) fn new(body: RequestBody, trailers: Vec<HeaderName>) -> (Self, Option<Progress>) {
        let (step, progress) = if body.is_of_client() {
            let (step, progress) = watch::channel(Step::Origin(0));
            (Some(step), Some(Progress(progress)))
        } else {
            (None, None)
        };
        (Self { body, step, parts: 0, trailers }, progress)
    }

    /// The body, if nothing of it was taken.
    pub(crate) fn into_unsent(mut self) -> Option<RequestBody> {
        (self.parts == 0).then(|| std::mem::replace(&mut self.body, RequestBody::Empty))
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(step) = &self.step {
            step.send_if_modified(|step| {
                let is_going_on = !matches!(step, Step::Failed(_));
                if is_going_on {
                    *step = Step::Over;
                }
                is_going_on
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
            Poll::Pending => Step::Client,
            Poll::Ready(Some(Err(error))) => Step::Failed(*error),
            Poll::Ready(_) => {
                this.parts += 1;
                Step::Origin(this.parts)
            }
        };
        if let Some(step) = &this.step {
            step.send_replace(next);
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

impl Progress {
    /// Waits until the origin has taken the body, or wants no more of it. It may pause for up to `limit`.
    pub(crate) async fn ended(&mut self, limit: Duration) -> Result<(), ExchangeError> {
        loop {
            let step = *self.0.borrow_and_update();
            // Fails if the body is gone, which `Over` says, too.
            let changed = async { drop(self.0.changed().await) };
            match step {
                Step::Over => return Ok(()),
                Step::Failed(error) => return Err(ExchangeError::Body(error)),
                Step::Client => changed.await,
                Step::Origin(_) => {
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
            Step::Failed(error) => Some(error),
            Step::Origin(_) | Step::Client | Step::Over => None,
        }
    }

    /// Whether a part of the body is still to be sent.
    pub(crate) fn goes_on(&self) -> bool {
        matches!(*self.0.borrow(), Step::Origin(_) | Step::Client)
    }
}
