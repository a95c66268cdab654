//! Progress reports of a run.

use crate::timeline::Step;

/// Receives progress reports. Called from one task, about ten times a second.
pub trait Progress: Send + Sync {
    /// `done` of `total` requests have ended, `failed` of them with an error.
    fn advance(&self, done: u64, failed: u64, total: u64);

    /// Called once per second. The origin's counts are known only at the end of the run.
    fn report_step(&self, _step: &Step) {}
}

/// Ignores progress reports.
#[derive(Debug, Clone, Copy)]
pub struct NoProgress;

impl Progress for NoProgress {
    fn advance(&self, _done: u64, _failed: u64, _total: u64) {}
}
