//! Watches a response body from an edge. If the edge hangs, the body continues from another node, or ends.
//!
//! The owner reads the body, and calls [`BodyWatch::record_data`] or [`BodyWatch::poll_abandoned`]. When that is ready,
//! it drops the body and reads [`BodyWatch::poll_remainder`] instead.
//!
//! # Invariants
//! - A body is resumed at most once, and ends with an error unless all its bytes were delivered.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Response};
use http_body::{Body, Frame};
use parking_lot::Mutex;

use crate::liveness::Liveness;
use crate::liveness::resume::Remainder;

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Repeats a request elsewhere, with this `Range` if it can.
pub type Refetch<B> = Box<dyn FnOnce(HeaderValue) -> Boxed<Option<Response<B>>> + Send>;

/// Error: the edge hung, and the body could not be completed from another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the edge stopped responding, and the response could not be resumed")]
pub struct NotResumed;

/// Watches a response body for a hung edge. `B` is the body of the second response, which resumes
/// it.
pub struct BodyWatch<B> {
    liveness: Liveness,
    can_fail_over: bool,
    remainder: Option<Remainder>,
    is_abandoned: bool,
    /// Never locked: the mutex only makes bodies `Sync`.
    step: Mutex<Step<B>>,
}

enum Step<B> {
    /// Reading the first response. `silence` is the timeout that runs while no data arrives.
    Reading {
        refetch: Option<Refetch<B>>,
        silence: Option<Boxed<Duration>>,
    },
    Requesting(Boxed<Option<Response<B>>>),
    Resumed(B),
    Ended,
}

impl<B> fmt::Debug for BodyWatch<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BodyWatch").field("remainder", &self.remainder).finish_non_exhaustive()
    }
}

impl<B: Body<Data = Bytes> + Unpin> BodyWatch<B> {
    /// `can_fail_over`: whether another node can serve the request, so that aborting early helps
    /// the client.
    pub fn new(liveness: Liveness, can_fail_over: bool) -> Self {
        let step = Mutex::new(Step::Reading { refetch: None, silence: None });
        Self { liveness, can_fail_over, remainder: None, is_abandoned: false, step }
    }

    /// Lets the body continue from another node. Call it before the first read.
    pub fn allow_resume(&mut self, remainder: Remainder, refetch: Refetch<B>) {
        self.remainder = Some(remainder);
        *self.step.get_mut() = Step::Reading { refetch: Some(refetch), silence: None };
    }

    /// Whether the first response was abandoned.
    pub fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    /// The number of bytes still to come, if the body can be resumed.
    pub fn remaining_len(&self) -> Option<u64> {
        self.remainder.as_ref().map(Remainder::remaining_len)
    }

    /// Records bytes of the first response.
    pub fn record_data(&mut self, bytes: usize) {
        if let Step::Reading { silence, .. } = self.step.get_mut() {
            *silence = None;
        }
        if let Some(remainder) = &mut self.remainder {
            remainder.advance(bytes);
        }
    }

    /// Polls for a hang; call it while the first response has no data. Once the edge hangs, returns
    /// the timeout that applied.
    pub fn poll_abandoned(&mut self, context: &mut Context<'_>) -> Poll<Duration> {
        let Step::Reading { silence, .. } = self.step.get_mut() else {
            return Poll::Ready(Duration::ZERO);
        };
        let silence = silence.get_or_insert_with(|| {
            let liveness = self.liveness.clone();
            let can_fail_over = self.can_fail_over;
            Box::pin(async move { liveness.wait_until_abandoned(|| can_fail_over).await })
        });
        let limit = ready!(silence.as_mut().poll(context));
        self.abandon();
        Poll::Ready(limit)
    }

    /// Gives up the first response, and requests the rest from another node if possible.
    pub fn abandon(&mut self) {
        let Step::Reading { refetch, .. } = self.step.get_mut() else { return };
        let range = self.remainder.as_ref().and_then(Remainder::format_range);
        let request = refetch.take().zip(range).map(|(refetch, range)| refetch(range));
        *self.step.get_mut() = request.map_or(Step::Ended, Step::Requesting);
        self.is_abandoned = true;
    }

    /// The next part of the body after the first response was abandoned.
    pub fn poll_remainder(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, NotResumed>>> {
        let step = self.step.get_mut();
        let Some(remainder) = &mut self.remainder else {
            return Poll::Ready(Some(Err(NotResumed)));
        };
        while remainder.remaining_len() > 0 {
            match step {
                Step::Requesting(request) => {
                    let second = ready!(request.as_mut().poll(context)).filter(|second| {
                        remainder.continue_with(second.status(), second.headers())
                    });
                    *step = second.map_or(Step::Ended, |second| Step::Resumed(second.into_body()));
                }
                Step::Resumed(body) => match ready!(Pin::new(body).poll_frame(context)) {
                    Some(Ok(frame)) => {
                        let data = remainder.select_missing(frame.into_data().unwrap_or_default());
                        if !data.is_empty() {
                            return Poll::Ready(Some(Ok(Frame::data(data))));
                        }
                    }
                    Some(Err(_)) | None => *step = Step::Ended,
                },
                Step::Reading { .. } | Step::Ended => return Poll::Ready(Some(Err(NotResumed))),
            }
        }
        Poll::Ready(None)
    }
}
