//! A miss that fetches only a part of its response: one range, or the slices of a large file. If that
//! is not possible, it goes on as a [usual miss](crate::miss).

pub(crate) mod head_fetch;
pub(crate) mod outcome;
mod range_fetch;

use http::{Response, header};
use meridian_config::edge::RangeFill;
use meridian_edge_base::message::header_kinds::HeaderKinds;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::decide::{Forward, Fwd};
use meridian_edge_semantics::ranges::{RangeSpec, requested_ranges};

use crate::downstream::body::Body;
use crate::miss::{Miss, serve_miss};
use crate::range::outcome::RangeOutcome;
use crate::respond::MAX_RANGES;
use crate::respond::control_lag_policy::must_revalidate;
use crate::slices;
use crate::state::request_context::RequestContext;

/// What is fetched in place of the complete response.
#[derive(Clone, Copy)]
pub(crate) enum Part {
    Slices,
    Range(RangeSpec),
    /// What the client has requested, for it alone.
    Uncached,
}

/// `None`: the complete response is fetched.
pub(crate) fn choose_part(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
) -> Option<Part> {
    let RequestContext { core, site, client, .. } = context;
    if !client.kinds.contains(HeaderKinds::RANGE)
        && site.ranges.fill != RangeFill::Slices
        && forward.validate.is_none()
        && forward.reason != Fwd::Partial
    {
        return None;
    }
    if forward.is_for_others() {
        return None; // the cached parts are not for this client either
    }
    let specs = requested_ranges(&client.headers, MAX_RANGES);
    let now = core.mono();
    if must_revalidate(site, client.plan.rules(), now) {
        // Only a complete response can be validated; parts are fetched without the store.
        let is_complete = match &forward.validate {
            Some(stored) => stored.body().is_complete(),
            None => specs.is_empty() && site.ranges.fill != RangeFill::Slices,
        };
        return if is_complete { None } else { Some(Part::Uncached) };
    }
    if client.is_signed() && !slices::is_cached(core, key, client) {
        return None; // an added `Range` header would break the signature
    }
    if forward.reason != Fwd::Partial && core.edge.collapse.is_uncacheable(key, now) {
        return None; // a stored part means that the complete response was too large
    }
    // Only a file that is cached in slices has bytes beyond `slice_above`.
    let is_large = matches!(specs.first(), Some(RangeSpec::From(first) | RangeSpec::Between(first, _)) if *first >= site.ranges.slice_above);
    if site.ranges.fill == RangeFill::Slices || is_large || slices::is_auto_sliced(context, key) {
        return Some(Part::Slices);
    }
    let is_conditional = client.headers.contains_key(header::IF_RANGE);
    let is_pass = site.ranges.fill == RangeFill::Pass;
    match specs[..] {
        [] => None,
        [spec] if !is_conditional && (is_pass || is_far_ahead(context, key, forward, spec)) => {
            Some(Part::Range(spec))
        }
        _ if is_pass => Some(Part::Uncached),
        _ => None,
    }
}

pub(crate) async fn serve_part(miss: Miss<'_>, part: Part) -> Response<Body> {
    match fetch_part(miss.context, miss.key, &miss.forward, part).await {
        RangeOutcome::Done(response) => *response,
        RangeOutcome::Pass => Box::pin(miss.forward_alone()).await,
        RangeOutcome::FetchFull => serve_miss(miss).await,
    }
}

/// Serves a rehearsal from what this edge, the owner, the shield and siblings have cached. It shares no fetch.
pub(crate) async fn rehearse_miss(
    context: &RequestContext,
    key: &CacheKey,
    forward: Forward<CacheObject>,
) -> Response<Body> {
    let has_parts = forward.reason == Fwd::Partial
        || forward.stale.as_ref().is_some_and(|old| !old.body().is_complete());
    if has_parts
        && let Some(part) = choose_part(context, key, &forward)
        && let RangeOutcome::Done(response) = fetch_part(context, key, &forward, part).await
    {
        return *response;
    }
    Miss::new(context, key, forward).forward_alone().await
}

async fn fetch_part(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
    part: Part,
) -> RangeOutcome {
    match part {
        Part::Slices => head_fetch::serve(context, key, forward).await,
        Part::Range(spec) => range_fetch::serve(context, key, forward, spec).await,
        Part::Uncached => RangeOutcome::Pass,
    }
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
