//! What a function is to do, and what became of that.

use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::call::{Call, Cost, Failure, Host, Outcome, ScriptError};

pub(super) const QUEUE_FULL: Failure =
    Failure::Shed("too many requests wait for it (functions.max_waiting)");

/// What a function is to do.
pub(super) enum Order {
    Check(oneshot::Sender<Checked>),
    Call(Box<Job>),
}

/// A request, and where its answer goes.
pub(super) struct Job {
    pub(super) call: Call,
    pub(super) host: Arc<dyn Host>,
    pub(super) reply: oneshot::Sender<Answered>,
    pub(super) queued: Instant,
    /// The pool does not replace a function while one of these exists.
    pub(super) user: Arc<()>,
}

impl Job {
    pub(super) fn refuse(self, failure: Failure) {
        let outcome = Outcome { result: Err(failure), cost: Cost::default() };
        drop(self.reply.send(Answered::Done(outcome)));
    }
}

/// What became of a request.
pub(super) enum Answered {
    Done(Outcome),
    /// It was not begun: another process may do it.
    Again(Box<Job>),
}

/// What became of a check.
pub(super) enum Checked {
    Loaded(Result<(), ScriptError>),
    /// No process has started.
    Again,
}

impl Order {
    /// Lets another process do it.
    pub(super) fn send_back(self) {
        match self {
            Self::Check(reply) => drop(reply.send(Checked::Again)),
            Self::Call(mut job) => {
                let reply = std::mem::replace(&mut job.reply, oneshot::channel().0);
                drop(reply.send(Answered::Again(job)));
            }
        }
    }
}
