//! How long a failed fetch answers further requests for its URL.

use std::time::Duration;

use http::HeaderMap;
use meridian_edge_base::error::FetchError;
use meridian_edge_semantics::proxy_status::PROXY_STATUS;
use meridian_edge_upstream::resilience::restart::is_refusal;

/// Max `failure_ttl` where another attempt costs the origin nothing. The times of a shield, an owner
/// and an edge add up, and errors must end within a second of a restart.
const MAX_REFUSAL_TTL: Duration = Duration::from_millis(250);

/// The max `failure_ttl` after `error`.
pub(super) fn limit_for_error(error: &FetchError) -> Duration {
    if is_refusal(error) { MAX_REFUSAL_TTL } else { Duration::MAX }
}

/// The max `failure_ttl` after a 5xx, which a parent may have sent without reaching the origin.
pub(super) fn limit_for_response(headers: &HeaderMap) -> Duration {
    let lines = headers.get_all(PROXY_STATUS).iter().filter_map(|line| line.to_str().ok());
    let is_refused = lines.flat_map(|line| line.split([';', ','])).any(|parameter| {
        matches!(parameter.trim(), "error=connection_refused" | "error=destination_unavailable")
    });
    if is_refused { MAX_REFUSAL_TTL } else { Duration::MAX }
}
