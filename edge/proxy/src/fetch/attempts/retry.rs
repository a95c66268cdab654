//! What follows a failed attempt: failover, a retry after a pause, or the end.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, Response};
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_base::message::unkeyed_input::is_override;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::exchange::ExchangeFailure;
use meridian_edge_upstream::idempotency::is_repeatable;
use meridian_edge_upstream::resilience::deadline::Deadline;
use meridian_edge_upstream::resilience::retry::{
    AttemptResult, RetryContext, RetryDecision, decide_retry,
};
use meridian_edge_upstream::server::Upstream;
use tokio::time::sleep;

use crate::fetch::attempts::{Attempt, Attempts, Position, UpstreamResponse};
use crate::fetch::send_options::Urgency;

type UpstreamResult = Result<Response<UpstreamBody>, FetchError>;

impl<'a> Attempts<'a> {
    /// Returns the next attempt and its body once it may start, or else the final result. `spare`: a
    /// copy of the request body.
    pub(super) async fn prepare_retry(
        &self,
        failed: Position<'a>,
        outcome: Result<Response<UpstreamBody>, ExchangeFailure>,
        spare: Option<RequestBody>,
        deadline: Deadline,
    ) -> ControlFlow<Result<UpstreamResponse, FetchError>, (Attempt<'a>, RequestBody)> {
        let (outcome, body) = match outcome {
            Ok(response) => (Ok(response), spare),
            Err(ExchangeFailure { error, unsent }) => (Err(error), spare.or(unsent)),
        };
        let finish = |outcome: UpstreamResult| {
            let upstream = Arc::clone(failed.upstream);
            ControlFlow::Break(outcome.map(|response| UpstreamResponse { response, upstream }))
        };
        // A streamed body that the origin may have taken cannot be sent again.
        let Some(body) = body else { return finish(outcome) };
        let mut outcome = match outcome {
            Ok(response) => Ok(response),
            Err(error) => match self.readmit_or_wait(failed, &error, deadline).await {
                Ok(Some(next)) => return ControlFlow::Continue((next, body)),
                Ok(None) => Err(error),
                Err(error) => return finish(Err(error)),
            },
        };
        let Some((mut next, delay)) = self.plan_retry(failed, &mut outcome, deadline) else {
            return finish(outcome);
        };
        drop(outcome); // releases the permit and the connection during the pause
        if let Some(delay) = delay {
            sleep(delay).await;
            next.since = self.core.mono();
        }
        next.position.prior_attempts = failed.prior_attempts + 1;
        next.position.retries = failed.retries + u32::from(delay.is_some());
        ControlFlow::Continue((next, body))
    }

    /// The next attempt, and the pause before it unless it is a failover. If there is none, `outcome`
    /// is what the client gets.
    fn plan_retry(
        &self,
        failed: Position<'a>,
        outcome: &mut UpstreamResult,
        deadline: Deadline,
    ) -> Option<(Attempt<'a>, Option<Duration>)> {
        let result = match &*outcome {
            Ok(response) => AttemptResult::Response(response.status(), response.headers()),
            Err(error) => AttemptResult::Failed(error),
        };
        let now = self.core.now();
        match choose_next_step(failed.upstream, &self.describe_retry(failed), result) {
            RetryDecision::Stop => None,
            RetryDecision::Failover => {
                // A failover has no pause, so it must not wrap around to an upstream that has
                // failed.
                match self.admit_untried(failed.index + 1, now.mono) {
                    Ok(next) => {
                        // Count a new request for this upstream, without adding to its retry
                        // budget.
                        let counters = &next.position.upstream.guard.counters;
                        self.core.meters.edge.increment(&counters.requests);
                        Some((next, None))
                    }
                    Err(refusal) => {
                        if self.is_hidden_from_client(failed, outcome) {
                            *outcome = Err(refusal);
                        }
                        None
                    }
                }
            }
            RetryDecision::Retry => {
                // An origin that responds is reachable. The edges before it have failed already, and
                // would use up its retries.
                let skips_edges = outcome.is_ok() && !failed.upstream.is_shield;
                let following = self.order.iter().cycle().enumerate().skip(failed.index + 1);
                let next = following
                    .take(self.order.len())
                    .filter(|(_, upstream)| !(skips_edges && upstream.is_shield))
                    .find_map(|(index, upstream)| self.admit_at(index, upstream, now.mono))?;
                let headers = outcome.as_ref().ok().map(Response::headers);
                let delay = failed.upstream.guard.retry.delay(failed.retries, headers, now.wall)?;
                if delay >= deadline.remaining(now.mono) {
                    return None;
                }
                // Spend the budget last, so that only a retry that will be sent uses it.
                if !next.position.upstream.guard.try_spend_retry(self.core.meters.edge, now.mono) {
                    return None;
                }
                Some((next, Some(delay)))
            }
        }
    }

    /// Whether only another edge has failed, without any effect. The client then gets the error for
    /// the origin, as it would from a single edge.
    fn is_hidden_from_client(&self, failed: Position<'_>, outcome: &UpstreamResult) -> bool {
        let Err(error) = outcome else { return false };
        failed.upstream.is_shield
            && self.order.last().is_some_and(|last| !last.is_shield)
            && (self.client.method.is_safe() || error.nothing_was_sent())
    }

    fn describe_retry(&self, failed: Position<'_>) -> RetryContext {
        let Position { upstream, index, retries, is_past_open, .. } = failed;
        RetryContext {
            is_enabled: upstream.guard.retry.enabled.unwrap_or(self.site.resilience.is_enabled),
            retries,
            is_repeatable: self.is_repeatable(),
            has_others: index + 1 < self.order.len(),
            is_needed: self.options.urgency == Urgency::Client
                && !is_past_open
                && !self.core.is_rehearsal(),
        }
    }

    /// Whether the method and the forwarded headers allow sending the request again.
    pub(super) fn is_repeatable(&self) -> bool {
        let is_sent =
            |name: &&HeaderName| !(self.purpose.is_shared() && is_override(name.as_str()));
        let names = self.client.headers.keys().filter(is_sent);
        is_repeatable(&self.client.method, names, self.honours_idempotency_keys())
    }

    /// Whether every origin that may get the request does, also by way of a shield.
    pub(super) fn honours_idempotency_keys(&self) -> bool {
        let mut origins = self.order.iter().filter(|upstream| !upstream.is_shield).peekable();
        origins.peek().is_some() && origins.all(|origin| origin.honours_idempotency_keys)
    }
}

/// Applies the retry policy. A failed shield is skipped for the next one or the origin, if the
/// request can be repeated or did not reach the shield.
fn choose_next_step(
    upstream: &Upstream,
    retry: &RetryContext,
    result: AttemptResult<'_>,
) -> RetryDecision {
    match result {
        AttemptResult::Failed(error)
            if upstream.is_shield
                && retry.has_others
                && !error.is_client_error()
                && (retry.is_repeatable || error.nothing_was_sent()) =>
        {
            RetryDecision::Failover
        }
        AttemptResult::Failed(_) | AttemptResult::Response(..) => {
            decide_retry(&upstream.guard.retry, retry, result)
        }
    }
}
