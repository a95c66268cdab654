//! Lets a failed fetch answer further requests for its URL, for `failure_ttl`.

use std::time::Duration;

use http::header::{LAST_MODIFIED, RANGE};
use http::{HeaderMap, Method, Response};
use meridian_edge_base::error::FetchError;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::proxy_status::PROXY_STATUS;
use meridian_edge_upstream::resilience::restart::is_refusal;

use crate::collapse::LeaderGuard;
use crate::collapse::flight::FetchResult;
use crate::fetch::Fetch;
use crate::fetch::attempts::UpstreamResponse;
use crate::state::request_context::RequestContext;

/// Max `failure_ttl` where another attempt costs the origin nothing. The times of a shield, an owner
/// and an edge add up, and errors must end within a second of a restart.
const MAX_REFUSAL_TTL: Duration = Duration::from_millis(250);

/// Call these before the fetch reports its failure.
impl Fetch {
    pub(super) fn remember_failure(&self) {
        remember_failure(&self.context, &self.leader, Duration::MAX);
    }

    /// Remembers `error` if the next attempt would very likely fail the same way.
    pub(super) fn remember_error(&self, error: &FetchError) {
        if error.is_persistent() {
            let max_ttl = if is_refusal(error) { MAX_REFUSAL_TTL } else { Duration::MAX };
            remember_failure(&self.context, &self.leader, max_ttl);
        }
    }

    /// Remembers a 5xx, unless it may concern only one user.
    pub(crate) fn remember_server_error<B>(&self, response: &Response<B>) {
        if is_failure(response) && self.context.identity().is_anonymous() {
            remember_failure(&self.context, &self.leader, limit_for_response(response.headers()));
        }
    }
}

/// Whether a response shows that its URL fails. A 5xx with `Last-Modified` is a document, which must not be reused
/// without a TTL (RFC 9111 §4.2.2), and the meaning of an undefined status is unknown.
fn is_failure<B>(response: &Response<B>) -> bool {
    let status = response.status();
    status.is_server_error()
        && status.canonical_reason().is_some()
        && !response.headers().contains_key(LAST_MODIFIED)
}

fn remember_failure(context: &RequestContext, leader: &LeaderGuard, max_ttl: Duration) {
    let RequestContext { core, site, .. } = context;
    if site.resilience.failure_ttl.is_zero() {
        return;
    }
    let collapse = &core.edge.collapse;
    let now = core.mono();
    leader.flight.set_failure_expiry(now + site.resilience.failure_ttl.min(max_ttl));
    // Such a fetch is not in the table, where others would find its failure.
    if (leader.is_parallel || collapse.is_uncacheable(leader.key(), now))
        && context.identity().is_anonymous()
        && !core.is_rehearsal()
    {
        collapse.share_failure(leader);
    }
}

/// Remembers the 5xx of a GET that was forwarded with its own validators, because its URL is uncacheable.
pub(crate) fn remember_passed_error(
    context: &RequestContext,
    key: &CacheKey,
    reply: &UpstreamResponse,
) {
    let RequestContext { core, client, .. } = context;
    let status = reply.response.status();
    // With an override or a range, the origin may have failed for this request only.
    let is_special = || client.has_override() || client.headers.contains_key(RANGE);
    if is_failure(&reply.response) && client.method == Method::GET && !is_special() {
        let leader = core.edge.collapse.lead_uncollapsed(key, core.mono());
        remember_failure(context, &leader, limit_for_response(reply.response.headers()));
        let upstream = reply.upstream.name.as_str().into();
        leader.flight.complete(FetchResult::ServerError { upstream, status });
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
