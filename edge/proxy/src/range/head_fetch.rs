//! Serves a request for a file that is cached in [slices](super::slices), whose head may have to be
//! fetched first.

use std::ops::Range;

use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::decide::Forward;
use meridian_edge_semantics::ranges::{RangeSpec, requested_ranges};

use crate::collapse::flight::{FetchResult, WaiterGuard};
use crate::collapse::shared_fetch::{LookupResult, SharedFetch, join_or_lead};
use crate::collapse::{CollapseRole, JoinFilter, LeaderGuard};
use crate::fetch::task::Fetch;
use crate::fetch::waiting_request::Waiter;
use crate::range::recovery::wait_for_response;
use crate::range::slice_fetch::fetch_head;
use crate::range::slice_source::choose_first_window;
use crate::range::slices::{SliceLookup, SlicedRequest};
use crate::respond;
use crate::respond::control_lag_policy::UNRESTRICTED;
use crate::respond::range_outcome::RangeOutcome;
use crate::state::request_context::RequestContext;

pub(crate) async fn serve(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
) -> RangeOutcome {
    let request = SlicedRequest::new(context, key);
    let size = context.site.ranges.slice_size;
    let (first, last) = match requested_ranges(&context.client.headers, respond::MAX_RANGES).first()
    {
        Some(RangeSpec::Between(first, last)) => (first / size, last / size),
        Some(RangeSpec::From(first)) => (first / size, u64::MAX),
        Some(RangeSpec::Suffix(_)) => (0, 0),
        None => (0, u64::MAX),
    };
    let count = last.saturating_sub(first).min(choose_first_window(context, size) - 1) + 1;
    let slices = first..first.saturating_add(count);
    let mut fetch = HeadFetch { request, slices, initial: forward, forward: forward.clone() };
    join_or_lead(&mut fetch).await.unwrap_or(RangeOutcome::Pass)
}

/// The fetch of a file's head. Requests for different ranges share it, so that their `SliceRun`s do
/// not overlap.
struct HeadFetch<'a> {
    request: SlicedRequest<'a>,
    /// The first slices that the request needs.
    slices: Range<u64>,
    /// How to forward the request, unless a new lookup decides that.
    initial: &'a Forward<CacheObject>,
    forward: Forward<CacheObject>,
}

impl SharedFetch for HeadFetch<'_> {
    type Output = RangeOutcome;
    const MAX_FETCHES: usize = 4;

    async fn lookup(&mut self) -> LookupResult<RangeOutcome> {
        let SlicedRequest { context: RequestContext { core, .. }, key, .. } = self.request;
        self.forward = match self.request.find() {
            SliceLookup::Hit(response) => return LookupResult::Hit(RangeOutcome::done(response)),
            SliceLookup::Head(stored) => {
                let response = self.request.serve_cached(&stored).await;
                return response.map_or(LookupResult::Outdated, |response| {
                    LookupResult::Hit(RangeOutcome::done(response))
                });
            }
            SliceLookup::Forward(forward) => forward,
            SliceLookup::Unsatisfiable => self.initial.clone(),
        };
        self.request.context.watch_stale(key, &self.forward);
        let validated = self.forward.validate.as_ref();
        if validated.is_some_and(|stored| stored.body().is_complete())
            || core.edge.collapse.is_uncacheable(key, core.mono())
        {
            return LookupResult::Hit(RangeOutcome::FetchFull);
        }
        LookupResult::Miss
    }

    fn join(&self, filter: JoinFilter<'_>) -> Option<CollapseRole> {
        let SlicedRequest { context, key, required } = self.request;
        Some(context.join_fetch(&key.subkey("head"), filter.with_cached(&self.forward), required))
    }

    fn lookup_again(&mut self) -> LookupResult<RangeOutcome> {
        match self.request.find() {
            SliceLookup::Hit(response) => LookupResult::Hit(RangeOutcome::done(response)),
            SliceLookup::Head(_) => LookupResult::Outdated,
            SliceLookup::Forward(_) | SliceLookup::Unsatisfiable => LookupResult::Miss,
        }
    }

    fn start(&mut self, leader: LeaderGuard) {
        let context = self.request.context.clone();
        let key = self.request.key.clone();
        let tasks = context.core.tasks.clone();
        let task = Fetch { context, key, forward: self.forward.clone(), leader };
        drop(tasks.spawn(fetch_head(task, self.slices.clone())));
    }

    async fn wait_for_response(
        &mut self,
        guard: WaiterGuard,
        is_leader: bool,
    ) -> Option<RangeOutcome> {
        let SlicedRequest { context, key, required } = self.request;
        let core = &context.core;
        let forward = &self.forward;
        let waiter =
            Waiter { context, key, forward, required, is_leader, lag_policy: &UNRESTRICTED };
        if let Some(response) = wait_for_response(&waiter, &guard, None).await {
            return Some(RangeOutcome::done(response));
        }
        let is_private = matches!(*guard.result(), Some(FetchResult::Private));
        let passes =
            is_leader && is_private && !core.edge.collapse.is_uncacheable(key, core.mono());
        passes.then_some(RangeOutcome::Pass)
    }
}
