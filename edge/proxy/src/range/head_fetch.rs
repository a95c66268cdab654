//! Serves a request for a file that is cached in [slices], whose head may have to be
//! fetched first. Requests for different ranges share that fetch, so that their `SliceRun`s do not
//! overlap.

use std::ops::Range;

use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::decide::Forward;
use meridian_edge_semantics::ranges::{RangeSpec, requested_ranges};

use crate::collapse::CollapseRole;
use crate::collapse::fetch_result::FetchResult;
use crate::from_cache::{LateLookup, repeat_lookup};
use crate::miss::{MAX_FETCHES, Miss};
use crate::range::outcome::RangeOutcome;
use crate::slices::run_fetch::fetch_head;
use crate::slices::source::{choose_first_window, needs_one_run};
use crate::state::request_context::RequestContext;
use crate::{respond, slices};

pub(crate) async fn serve(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
) -> RangeOutcome {
    let core = &context.core;
    let is_uncacheable = || core.edge.collapse.is_uncacheable(key, core.mono());
    let mut miss = Miss::for_part(context, key, forward.clone());
    // One more round, for a cached head that turns out to be of an older version.
    for _ in 0..=MAX_FETCHES {
        match repeat_lookup(context, key) {
            LateLookup::Hit(response) => return RangeOutcome::done(response),
            LateLookup::SlicedHead(head) => {
                match slices::serve(context, key, miss.required, &head).await {
                    Some(response) => return RangeOutcome::done(response),
                    None => continue,
                }
            }
            LateLookup::Forward(updated) => miss.forward = updated,
            LateLookup::Unsatisfiable => miss.forward = forward.clone(),
        }
        context.watch_stale(key, &miss.forward);
        let validated = miss.forward.validate.as_ref();
        if validated.is_some_and(|stored| stored.body().is_complete()) || is_uncacheable() {
            return RangeOutcome::FetchFull;
        }
        let flight = match miss.join_or_lead_as(&key.subkey("head")) {
            CollapseRole::Follower(flight) => flight,
            CollapseRole::Leader(leader) | CollapseRole::Uncollapsed(leader) => {
                // Another fetch may have ended since the lookup.
                match repeat_lookup(context, key) {
                    LateLookup::Hit(response) => {
                        leader.finish_cached();
                        return RangeOutcome::done(response);
                    }
                    LateLookup::SlicedHead(_) => {
                        leader.finish_cached();
                        continue;
                    }
                    LateLookup::Forward(_) | LateLookup::Unsatisfiable => {}
                }
                let flight = leader.add_waiter();
                let first = list_first_slices(context, key);
                drop(core.tasks.spawn(fetch_head(miss.build_fetch(leader), first)));
                flight
            }
        };
        if let Some(response) = miss.wait_and_respond(&flight, None).await {
            return RangeOutcome::done(response);
        }
        let is_private = matches!(flight.result(), Some(FetchResult::ForLeader(_)));
        if miss.is_leader && is_private && !is_uncacheable() {
            break;
        }
        miss.exclude(&flight);
    }
    RangeOutcome::Pass
}

/// The slices that are fetched with the head.
fn list_first_slices(context: &RequestContext, key: &CacheKey) -> Range<u64> {
    let size = context.site.ranges.slice_size;
    let (first, last) = match requested_ranges(&context.client.headers, respond::MAX_RANGES).first()
    {
        Some(RangeSpec::Between(first, last)) => (first / size, last / size),
        Some(RangeSpec::From(first)) => (first / size, u64::MAX),
        Some(RangeSpec::Suffix(_)) => (0, 0),
        None => (0, u64::MAX),
    };
    if needs_one_run(context, key, slices::find_head(context, key).as_ref()) {
        return first..last.max(first).saturating_add(1);
    }
    let count = last.saturating_sub(first).min(choose_first_window(context, size) - 1) + 1;
    first..first.saturating_add(count)
}
