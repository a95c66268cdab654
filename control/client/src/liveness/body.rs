//! Watches a response body from an edge. If the edge hangs or fails, the body continues from another node, or ends.
//!
//! The owner reads the body, and calls [`BodyWatch::record_data`] or [`BodyWatch::poll_abandoned`]. When that is ready,
//! it drops the body and reads [`BodyWatch::poll_remainder`] instead.
//!
//! # Invariants
//! - A body ends with an error unless all its bytes were delivered.
//! - It is resumed again only after progress, and at most `MAX_RESUMES` times per `RESUME_SPAN`
//!   bytes. So a long download outlasts any number of restarts, and a broken origin gets few requests.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http_body::{Body, Frame};
use parking_lot::Mutex;

use crate::liveness::Liveness;
use crate::liveness::resume::Remainder;

const MAX_RESUMES: u32 = 4;
const RESUME_SPAN: u64 = 256 << 10;

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Repeats a request elsewhere, for only the missing bytes if it can.
pub type Refetch<B> = Box<dyn FnMut(Remainder) -> Boxed<Option<Response<B>>> + Send>;

/// Error: the edge hung or failed, and the body could not be completed from another node.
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
    resumes: ResumeLimit,
    /// Never locked: the mutexes only make bodies `Sync`.
    refetch: Mutex<Option<Refetch<B>>>,
    step: Mutex<Step<B>>,
}

/// Limits how often one body is resumed.
#[derive(Debug, Default)]
struct ResumeLimit {
    /// The missing bytes at the last resume.
    missing: u64,
    /// Resumes within the span of that one.
    count: u32,
}

impl ResumeLimit {
    fn try_resume(&mut self, missing: u64) -> bool {
        let before = std::mem::replace(&mut self.missing, missing);
        if before / RESUME_SPAN != missing / RESUME_SPAN {
            self.count = 0;
        }
        self.count += 1;
        missing != before && self.count <= MAX_RESUMES
    }
}

enum Step<B> {
    /// Reading the first response. `silence` is the timeout that runs while no data arrives.
    Reading {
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
        let step = Mutex::new(Step::Reading { silence: None });
        Self {
            liveness,
            can_fail_over,
            remainder: None,
            is_abandoned: false,
            resumes: ResumeLimit::default(),
            refetch: Mutex::new(None),
            step,
        }
    }

    /// Lets the body continue from another node. Call it before the first read.
    pub fn allow_resume(&mut self, remainder: Remainder, refetch: Refetch<B>) {
        self.remainder = Some(remainder);
        *self.refetch.get_mut() = Some(refetch);
    }

    /// Whether the first response was abandoned.
    pub fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    /// The body that continues the first response, while one is being read.
    pub fn resumed_body(&mut self) -> Option<&mut B> {
        match self.step.get_mut() {
            Step::Resumed(body) => Some(body),
            Step::Reading { .. } | Step::Requesting(_) | Step::Ended => None,
        }
    }

    /// The number of bytes still to come, if the body can be resumed.
    pub fn remaining_len(&self) -> Option<u64> {
        self.remainder.as_ref().map(Remainder::remaining_len)
    }

    /// Records bytes of the first response.
    pub fn record_data(&mut self, bytes: usize) {
        if let Step::Reading { silence } = self.step.get_mut() {
            *silence = None;
        }
        if let Some(remainder) = &mut self.remainder {
            remainder.advance(bytes);
        }
    }

    /// Polls for a hang; call it while the first response has no data. Once the edge hangs, returns
    /// the timeout that applied.
    pub fn poll_abandoned(&mut self, context: &mut Context<'_>) -> Poll<Duration> {
        let Step::Reading { silence } = self.step.get_mut() else {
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

    /// Gives up the current response, and requests the rest from another node if possible.
    pub fn abandon(&mut self) {
        let step = self.step.get_mut();
        *step = Step::Ended;
        if let (Some(refetch), Some(remainder)) = (self.refetch.get_mut(), &self.remainder)
            && self.resumes.try_resume(remainder.remaining_len())
        {
            *step = Step::Requesting(refetch(remainder.clone()));
        }
        self.is_abandoned = true;
    }

    /// The next part of the body after the first response was abandoned.
    pub fn poll_remainder(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, NotResumed>>> {
        loop {
            let Some(remainder) = &mut self.remainder else {
                return Poll::Ready(Some(Err(NotResumed)));
            };
            if remainder.remaining_len() == 0 {
                return Poll::Ready(None);
            }
            let step = self.step.get_mut();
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
                    Some(Err(_)) | None => self.abandon(),
                },
                Step::Reading { .. } | Step::Ended => return Poll::Ready(Some(Err(NotResumed))),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_body_that_makes_progress_is_resumed_again_and_again() {
        for (progress, want) in [(0, 1), (1, 4), (RESUME_SPAN, 100)] {
            let mut limit = ResumeLimit::default();
            let missing = (0..100).map(|round| 1_000_000_000 - round * progress);
            assert_eq!(missing.take_while(|missing| limit.try_resume(*missing)).count(), want);
        }
    }
}
