//! Reports a call to its breaker as soon as it is slow, not only when it ends.

use std::pin::Pin;
use std::time::{Duration, Instant};

use meridian_edge_base::sys::clock::Clock;
use tokio::time::timeout_at;

use crate::resilience::deadline::Deadline;
use crate::resilience::guard::UpstreamCall;

/// The time limits of one call.
pub struct CallTimer<'a> {
    pub started_at: Instant,
    pub deadline: Deadline,
    /// When the call counts as slow. `None`: it is not timed, or was already reported.
    pub slow_at: Option<Instant>,
    pub call: &'a mut UpstreamCall,
    pub clock: &'a dyn Clock,
}

impl CallTimer<'_> {
    /// Awaits a step that has its own timeout, and reports the call if it becomes slow meanwhile.
    pub(crate) async fn watch<F: Future>(&mut self, mut step: Pin<&mut F>) -> F::Output {
        match self.wait_until_slow(step.as_mut()).await {
            Some(output) => output,
            None => step.await,
        }
    }

    /// Like [`Deadline::timeout`]. Only the earlier of the two timers runs.
    pub(crate) async fn timeout<F: Future>(
        &mut self,
        deadline: Deadline,
        now: Instant,
        limit: Duration,
        mut step: Pin<&mut F>,
    ) -> Result<F::Output, Duration> {
        if self.slow_at.is_some_and(|slow_at| slow_at < deadline.find_end(now, limit).0)
            && let Some(output) = self.wait_until_slow(step.as_mut()).await
        {
            return Ok(output);
        }
        deadline.timeout(now, limit, step).await
    }

    async fn wait_until_slow<F: Future>(&mut self, step: Pin<&mut F>) -> Option<F::Output> {
        let output = timeout_at(self.slow_at?.into(), step).await.ok();
        if output.is_none() {
            self.slow_at = None;
            self.call.report_slow(self.clock.mono());
        }
        output
    }
}
