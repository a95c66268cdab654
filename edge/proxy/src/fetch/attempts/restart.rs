//! Lets a request wait for an origin that is restarting: `retry.wait_for_restart`.
//!
//! # Invariants
//! - A request waits only if it has neither a stale response nor another upstream.
//! - A waiting request holds no permit, and uses no retry budget. It still passes the breaker.

use std::time::{Duration, Instant};

use meridian_edge_base::error::FetchError;
use meridian_edge_upstream::resilience::breaker::ForcedState;
use meridian_edge_upstream::resilience::deadline::Deadline;
use meridian_edge_upstream::resilience::restart::is_refusal;
use meridian_edge_upstream::server::Upstream;
use tokio::time::sleep;

use crate::fetch::attempts::{Attempt, Attempts, Position};
use crate::fetch::send_options::Urgency;

/// Each request checks at its own time, so that they do not all arrive at once.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl<'a> Attempts<'a> {
    pub(super) fn may_wait(&self, deadline: Deadline, now: Instant) -> bool {
        self.order.iter().any(|upstream| self.may_wait_for(upstream, deadline, now))
    }

    fn may_wait_for(&self, upstream: &Upstream, deadline: Deadline, now: Instant) -> bool {
        let restart = &upstream.restart;
        !restart.max_wait.is_zero()
            && self.options.urgency == Urgency::Client
            && deadline.elapsed(now) < restart.max_wait
            && deadline.remaining(now) > CHECK_INTERVAL * 2
            && restart.is_restarting(now)
            && upstream.guard.breaker(now).forced != ForcedState::Open
    }

    /// Whether a request that has failed with `error` may be sent again after a restart.
    fn may_wait_after(&self, failed: Position<'_>, error: &FetchError) -> bool {
        if is_free_attempt(error) {
            return true;
        }
        let is_broken = matches!(error, FetchError::ConnectionTerminated { .. });
        // Only once, since this request may be what crashes the origin.
        failed.retries == 0 && (error.nothing_was_sent() || is_broken && self.is_repeatable())
    }

    /// The first attempt of a request while one of its origins is restarting.
    pub(super) async fn admit_or_wait(
        &self,
        deadline: Deadline,
        now: Instant,
    ) -> Result<Attempt<'a>, FetchError> {
        if let Some(attempt) = self.admit_first(0, now, |upstream| !upstream.restart.is_down()) {
            return Ok(attempt);
        }
        if let Some(attempt) = self.wait_for_restart(deadline).await? {
            return Ok(attempt);
        }
        self.admit_untried(0, self.core.mono())
    }

    /// The attempt that follows `error` while an origin is restarting. `None`: the retry policy decides.
    pub(super) async fn readmit_or_wait(
        &self,
        failed: Position<'a>,
        error: &FetchError,
        deadline: Deadline,
    ) -> Result<Option<Attempt<'a>>, FetchError> {
        let now = self.core.mono();
        if !self.may_wait(deadline, now) || !self.may_wait_after(failed, error) {
            return Ok(None);
        }
        let mut next =
            self.admit_first(failed.index + 1, now, |upstream| !upstream.restart.is_down());
        if next.is_some() && !is_free_attempt(error) {
            return Ok(None); // a retry at another origin needs the budget
        }
        if next.is_none() {
            next = self.wait_for_restart(deadline).await?;
        }
        if let Some(Attempt { position, .. }) = &mut next {
            position.prior_attempts = failed.prior_attempts + 1;
            position.retries = failed.retries + u32::from(!is_free_attempt(error));
        }
        Ok(next)
    }

    /// Waits until a restarted origin admits the request. `None`: none has in time.
    ///
    /// # Errors
    /// If too many requests wait.
    async fn wait_for_restart(
        &self,
        deadline: Deadline,
    ) -> Result<Option<Attempt<'a>>, FetchError> {
        let mut now = self.core.mono();
        let awaited = self.order.iter().find(|upstream| self.may_wait_for(upstream, deadline, now));
        let Some(origin) = awaited else { return Ok(None) };
        let Some(_place) = origin.restart.join_queue() else {
            origin.bulkhead.reached_limits.record("origin.max_queue", now);
            let limit = origin.bulkhead.full_error().limit;
            let error = FetchError::ConnectionLimitReached { upstream: origin.name.clone(), limit };
            self.core.meters.edge.record(|| origin.counters.count_error(&error));
            return Err(error);
        };
        while self.may_wait(deadline, now) {
            sleep(CHECK_INTERVAL).await;
            now = self.core.mono();
            let has_returned = |upstream: &Upstream| {
                !upstream.restart.is_probing() && upstream.restart.is_restarting(now)
            };
            if let Some(attempt) = self.admit_first(0, now, has_returned) {
                return Ok(Some(attempt));
            }
        }
        Ok(None)
    }

    fn admit_first(
        &self,
        from: usize,
        now: Instant,
        is_usable: impl Fn(&Upstream) -> bool,
    ) -> Option<Attempt<'a>> {
        let mut usable =
            self.order.iter().enumerate().skip(from).filter(|(_, upstream)| is_usable(upstream));
        usable.find_map(|(index, upstream)| self.admit_at(index, upstream, now))
    }
}

/// Whether the attempt has cost the origin nothing, so that the next one is no retry. The queue may
/// overflow when the waiting requests are released.
fn is_free_attempt(error: &FetchError) -> bool {
    is_refusal(error) || matches!(error, FetchError::ConnectionLimitReached { .. })
}
