//! The commands for a function's driver, and their results.

use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::call::{CallCost, CallOutcome, FunctionError, FunctionRequest, Host, ScriptError};

pub(super) const QUEUE_FULL: FunctionError =
    FunctionError::Shed("too many requests wait for it (functions.max_waiting)");

pub(super) enum DriverCommand {
    Check(oneshot::Sender<CheckResult>),
    Call(Box<Job>),
}

/// A request, and the channel for its result.
pub(super) struct Job {
    pub(super) call: FunctionRequest,
    pub(super) host: Arc<dyn Host>,
    pub(super) reply: oneshot::Sender<CallResult>,
    pub(super) queued_at: Instant,
    /// Marks the function as in use, so that the pool does not replace it.
    pub(super) user: Arc<()>,
}

impl Job {
    pub(super) fn reject(self, failure: FunctionError) {
        let outcome = CallOutcome { result: Err(failure), cost: CallCost::default() };
        drop(self.reply.send(CallResult::Done(outcome)));
    }
}

pub(super) enum CallResult {
    Done(CallOutcome),
    /// The job was not started, so another process may run it.
    Retry(Box<Job>),
}

pub(super) enum CheckResult {
    Loaded(Result<(), ScriptError>),
    /// The worker process could not start, so the check should be retried.
    Retry,
}

impl DriverCommand {
    /// Returns the command to its sender, to be retried on another process.
    pub(super) fn send_back(self) {
        match self {
            Self::Check(reply) => drop(reply.send(CheckResult::Retry)),
            Self::Call(mut job) => {
                let reply = std::mem::replace(&mut job.reply, oneshot::channel().0);
                drop(reply.send(CallResult::Retry(job)));
            }
        }
    }
}
