//! Lets a failed fetch answer further requests for its URL, for `failure_ttl`.

use std::time::{Duration, Instant};

use http::{HeaderMap, Response};
use meridian_edge_base::error::FetchError;
use meridian_edge_semantics::proxy_status::PROXY_STATUS;
use meridian_edge_upstream::resilience::restart::is_refusal;

use crate::fetch::Fetch;
use crate::state::request_context::RequestContext;

/// Max `failure_ttl` where another attempt costs the origin nothing. The times of a shield, an owner
/// and an edge add up, and errors must end within a second of a restart.
const MAX_REFUSAL_TTL: Duration = Duration::from_millis(250);

/// Each of these returns until when later requests share the failure, if they do.
impl Fetch {
    /// Shares `error` if the next attempt would very likely fail the same way.
    pub(super) fn share_error(&self, error: &FetchError) -> Option<Instant> {
        if !error.is_persistent() {
            return None;
        }
        self.share_failure(if is_refusal(error) { MAX_REFUSAL_TTL } else { Duration::MAX })
    }

    /// Shares a 5xx with the clients that get a cached response, unless it may concern only one user.
    pub(crate) fn share_server_error<B>(&self, response: &Response<B>) -> Option<Instant> {
        if !self.context.identity().is_anonymous() {
            return None;
        }
        self.share_failure(limit_for_response(response.headers()))
    }

    pub(super) fn share_failure(&self, max_ttl: Duration) -> Option<Instant> {
        let Self { context: context @ RequestContext { core, site, .. }, leader, .. } = self;
        if site.resilience.failure_ttl.is_zero() {
            return None;
        }
        let collapse = &core.edge.collapse;
        let now = core.mono();
        // Add an uncollapsed fetch to the table, so that other requests find its failure.
        if (leader.is_parallel || collapse.is_uncacheable(&leader.key, now))
            && context.identity().is_anonymous()
            && !core.is_rehearsal()
        {
            collapse.share_failure(leader);
        }
        Some(now + site.resilience.failure_ttl.min(max_ttl))
    }
}

/// The max `failure_ttl` after a 5xx, which a parent may have sent without reaching the origin.
fn limit_for_response(headers: &HeaderMap) -> Duration {
    let lines = headers.get_all(PROXY_STATUS).iter().filter_map(|line| line.to_str().ok());
    let is_refused = lines.flat_map(|line| line.split([';', ','])).any(|parameter| {
        matches!(parameter.trim(), "error=connection_refused" | "error=destination_unavailable")
    });
    if is_refused { MAX_REFUSAL_TTL } else { Duration::MAX }
}
