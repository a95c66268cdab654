//! How to fetch a range that is not stored: as the complete response, as that part, or in slices.

pub(crate) mod after_disk;
mod range_fetch;
mod slice_body;
mod slice_fetch;
mod slice_source;
pub(crate) mod slices;

use http::header;
use meridian_config::edge::RangeFill;
use meridian_edge_rules::decide::{Forward, Fwd};
use meridian_edge_rules::ranges::{Spec, asked as asked_for};

use crate::http::header_kinds::HeaderKinds;
use crate::range::slices::{find_head, is_here};
use crate::respond::MAX_RANGES;
use crate::respond::control_lag_policy::doubts;
use crate::respond::range_outcome::RangeOutcome;
use crate::state::request_context::RequestContext;
use crate::store::Stored;
use crate::store::key::CacheKey;

/// Answers a request with a partial fetch, if the site allows that.
///
/// Boxed, because every request that waits for a fetch contains this future, and few need it.
pub(crate) async fn try_serve(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<Stored>,
) -> RangeOutcome {
    let RequestContext { core, site, client, .. } = context;
    if !client.kinds.has(HeaderKinds::RANGE)
        && site.ranges.fill != RangeFill::Slices
        && forward.validate.is_none()
        && forward.why != Fwd::Partial
    {
        return RangeOutcome::Whole;
    }
    let (specs, now) = (asked_for(&client.headers, MAX_RANGES), core.mono());
    if doubts(site, client.matched, now) {
        // Only a complete response can be validated; parts are fetched without the store.
        let is_whole = match &forward.validate {
            Some(stored) => stored.body().is_whole(),
            None => specs.is_empty() && site.ranges.fill != RangeFill::Slices,
        };
        return if is_whole { RangeOutcome::Whole } else { RangeOutcome::Pass };
    }
    if client.is_signed() && !is_here(core, key, client) {
        return RangeOutcome::Whole; // an added Range field would break the signature
    }
    if forward.why != Fwd::Partial && core.edge.collapse.is_apart(key, now) {
        return RangeOutcome::Whole; // a stored part means that the complete response was too large
    }
    // Only a file that is cached in slices has bytes beyond `slice_above`.
    let is_large = matches!(specs.first(), Some(Spec::From(first) | Spec::Between(first, _)) if *first >= site.ranges.slice_above);
    if site.ranges.fill == RangeFill::Slices || is_large || is_sliced(context, key) {
        return Box::pin(slices::serve(context, key, forward)).await;
    }
    let is_conditional = client.headers.contains_key(header::IF_RANGE);
    let is_pass = site.ranges.fill == RangeFill::Pass;
    match specs[..] {
        [] => RangeOutcome::Whole,
        [spec] if !is_conditional && (is_pass || is_deep(context, key, forward, spec)) => {
            Box::pin(range_fetch::serve(context, key, forward, spec)).await
        }
        _ if is_pass => RangeOutcome::Pass,
        _ => RangeOutcome::Whole,
    }
}

/// Whether `range_fill = "auto"` has chosen slices for this file.
pub(crate) fn is_sliced(context: &RequestContext, key: &CacheKey) -> bool {
    context.site.ranges.fill == RangeFill::Auto && find_head(context, key).is_some()
}

/// Whether the range begins so late that fetching everything before it would take too long.
fn is_deep(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<Stored>,
    spec: Spec,
) -> bool {
    let RequestContext { core, site, client, .. } = context;
    if forward.validate.as_ref().is_some_and(|stored| stored.body().is_whole()) {
        return false; // probably everything is stored
    }
    let arriving = core.edge.collapse.arriving(key, &client.headers);
    let received = arriving.as_ref().map_or(0, |partial| partial.flow.received());
    let length = arriving.and_then(|partial| partial.length);
    let first = match spec {
        Spec::From(first) | Spec::Between(first, _) => Some(first),
        Spec::Suffix(of) => length.map(|length| length.saturating_sub(of)),
    };
    first.is_none_or(|first| first > received.saturating_add(site.ranges.skip))
}
