//! What follows from a cache lookup, apart from the cached response itself.

use http::{Response, StatusCode};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::decide::{Forward, Fwd};
use meridian_edge_semantics::exchange::RequestView;

use crate::downstream::body::Body;
use crate::respond;
use crate::site::Site;
use crate::state::Core;
use crate::traffic::outcome::Outcome;

/// The error for `only-if-cached` without a usable stored response (RFC 9111 §5.2.1.7).
pub(crate) fn only_if_cached_error(
    core: &Core,
    site: &Site,
    request: &RequestView<'_>,
) -> Response<Body> {
    let detail = "only-if-cached is set, but no usable response is cached";
    let status = StatusCode::GATEWAY_TIMEOUT;
    let edge = &core.edge.name;
    let error = "proxy_internal_response"; // upstream was not contacted
    let mut response =
        respond::proxy_error(edge, error, request.method, status, "only_if_cached", detail);
    let status = CacheStatus { detail: Some("only-if-cached"), ..site.cache_status(edge, None) };
    respond::add_cache_status(response.headers_mut(), &status);
    core.count_response(site, Outcome::Rejected, response)
}

/// The outcome of a request that was served from the cache.
pub(crate) const fn hit_outcome(ttl: i64) -> Outcome {
    if ttl > 0 { Outcome::Hit } else { Outcome::HitStale }
}

/// How to fetch the missing part of a stored response. A response that would be refreshed in the
/// background is validated now instead.
pub fn forward_for_missing(revalidate: Option<Forward<CacheObject>>) -> Forward<CacheObject> {
    revalidate.unwrap_or(Forward { reason: Fwd::Partial, validate: None, stale: None, store: true })
}
