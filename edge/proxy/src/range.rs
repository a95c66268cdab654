//! How to fetch a range that is not stored: as the complete response, as that part, or in slices.

pub(crate) mod disk_fallback;
pub(crate) mod head_fetch;
mod range_fetch;
pub(crate) mod recovery;
mod slice_body;
mod slice_fetch;
mod slice_source;
pub mod slices;

use http::header;
use meridian_config::edge::RangeFill;
use meridian_edge_base::message::header_kinds::HeaderKinds;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::decide::{Forward, Fwd};
use meridian_edge_semantics::ranges::{RangeSpec, requested_ranges};

use crate::range::slices::{find_head, is_cached};
use crate::respond::MAX_RANGES;
use crate::respond::control_lag_policy::must_revalidate;
use crate::respond::range_outcome::RangeOutcome;
use crate::state::request_context::RequestContext;

/// Serves a request with a partial fetch, if the site allows that.
///
/// Boxed, because every request that waits for a fetch contains this future, and few need it.
pub(crate) async fn try_serve(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
) -> RangeOutcome {
    let RequestContext { core, site, client, .. } = context;
    if !client.kinds.contains(HeaderKinds::RANGE)
        && site.ranges.fill != RangeFill::Slices
        && forward.validate.is_none()
        && forward.reason != Fwd::Partial
    {
        return RangeOutcome::FetchFull;
    }
    if forward.is_for_others() {
        return RangeOutcome::FetchFull; // the cached parts are not for this client either
    }
    let specs = requested_ranges(&client.headers, MAX_RANGES);
    let now = core.mono();
    if must_revalidate(site, client.plan.rules(), now) {
        // Only a complete response can be validated; parts are fetched without the store.
        let is_complete = match &forward.validate {
            Some(stored) => stored.body().is_complete(),
            None => specs.is_empty() && site.ranges.fill != RangeFill::Slices,
        };
        return if is_complete { RangeOutcome::FetchFull } else { RangeOutcome::Pass };
    }
    if client.is_signed() && !is_cached(core, key, client) {
        return RangeOutcome::FetchFull; // an added `Range` header would break the signature
    }
    if forward.reason != Fwd::Partial && core.edge.collapse.is_uncacheable(key, now) {
        return RangeOutcome::FetchFull; // a stored part means that the complete response was too large
    }
    // Only a file that is cached in slices has bytes beyond `slice_above`.
    let is_large = matches!(specs.first(), Some(RangeSpec::From(first) | RangeSpec::Between(first, _)) if *first >= site.ranges.slice_above);
    if site.ranges.fill == RangeFill::Slices || is_large || is_sliced(context, key) {
        return Box::pin(head_fetch::serve(context, key, forward)).await;
    }
    let is_conditional = client.headers.contains_key(header::IF_RANGE);
    let is_pass = site.ranges.fill == RangeFill::Pass;
    match specs[..] {
        [] => RangeOutcome::FetchFull,
        [spec] if !is_conditional && (is_pass || is_far_ahead(context, key, forward, spec)) => {
            Box::pin(range_fetch::serve(context, key, forward, spec)).await
        }
        _ if is_pass => RangeOutcome::Pass,
        _ => RangeOutcome::FetchFull,
    }
}

/// Whether `range_fill = "auto"` has chosen slices for this file.
pub(crate) fn is_sliced(context: &RequestContext, key: &CacheKey) -> bool {
    context.site.ranges.fill == RangeFill::Auto && find_head(context, key).is_some()
}

/// Whether the range begins so late that fetching everything before it would take too long.
fn is_far_ahead(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
    spec: RangeSpec,
) -> bool {
    let RequestContext { core, site, client, .. } = context;
    if forward.validate.as_ref().is_some_and(|stored| stored.body().is_complete()) {
        return false; // revalidation will probably confirm the complete cached body
    }
    let arriving = core.edge.collapse.find_arriving(key, &client.headers);
    let received = arriving.as_ref().map_or(0, |partial| partial.body.received());
    let length = arriving.and_then(|partial| partial.length);
    let first = match spec {
        RangeSpec::From(first) | RangeSpec::Between(first, _) => Some(first),
        RangeSpec::Suffix(suffix_len) => length.map(|length| length.saturating_sub(suffix_len)),
    };
    first.is_none_or(|first| first > received.saturating_add(site.ranges.skip))
}
