//! Rechecks whether the origin denies a withdrawn page to everyone.
//!
//! A single rejection may come from a bot filter rather than from a restricted page. So the edge
//! withdraws the page immediately, and then requests it as [the stranger](super::stranger).
//!
//! # Invariants
//! - Only the head of that response is used.
//! - One recheck runs for a key at a time, within `cache.max_background`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::cache_meta::CacheMeta;
use meridian_edge_semantics::exchange::ResponseView;
use meridian_edge_semantics::verdict::Source;

use crate::collapse::flight::FetchPurpose;
use crate::collapse::{CollapseRole, JoinFilter, LeaderGuard};
use crate::downstream::counters::RecheckResult;
use crate::fetch::attempts::send_upstream;
use crate::fetch::request_head::Purpose;
use crate::fetch::send_options::SendOptions;
use crate::fetch::source_rank::{find_withdrawn_rank, read_rank};
use crate::fetch::stranger::{build_stranger_context, record_response};
use crate::state::request_context::RequestContext;

/// Max attempts per recheck. It is repeated if another rejection supersedes it.
const MAX_ATTEMPTS: usize = 3;

/// Starts a recheck of `key`, which the response to `rejected` has withdrawn, unless one is
/// running.
pub(super) fn start_recheck(rejected: &RequestContext, key: &CacheKey) {
    let core = &rejected.core;
    let Some(leader) = lead_recheck(rejected, key) else { return };
    let context = build_stranger_context(rejected, key, |_| false);
    let permit = Arc::clone(&core.edge.background).try_acquire_owned();
    let (Some(context), Ok(permit)) = (context, permit) else {
        core.edge.announce_tombstone(key);
        return core.edge.counters.count_recheck(RecheckResult::Skipped);
    };
    core.edge.counters.rechecks_running.fetch_add(1, Relaxed);
    // Read the rank now: the next source may replace the withdrawn response before the recheck
    // ends.
    let rank = find_withdrawn_rank(rejected, key);
    let key = key.clone();
    drop(core.tasks.spawn(async move {
        let result = recheck(&context, &key, rank, leader).await;
        drop(permit);
        context.core.edge.announce_tombstone(&key);
        let counters = &context.core.edge.counters;
        counters.count_recheck(result);
        counters.rechecks_running.fetch_sub(1, Relaxed);
    }));
}

fn lead_recheck(context: &RequestContext, key: &CacheKey) -> Option<LeaderGuard> {
    let filter = JoinFilter::new(context.core.edge.epochs.required_epoch());
    let role = context.join_fetch(key, &key.subkey("recheck"), FetchPurpose::Recheck, filter);
    let CollapseRole::Leader(leader) = role else { return None };
    Some(leader)
}

async fn recheck(
    context: &RequestContext,
    key: &CacheKey,
    rank: usize,
    first: LeaderGuard,
) -> RecheckResult {
    let RequestContext { core, .. } = context;
    let store = &core.edge.store;
    let mut first = Some(first);
    for _ in 0..MAX_ATTEMPTS {
        let Some(leader) = first.take().or_else(|| lead_recheck(context, key)) else { break };
        let ticket = core.issue_ticket(key);
        let sent = core.now();
        let options = SendOptions::for_flight(&leader.flight, false);
        let received = send_upstream(context, RequestBody::Empty, Purpose::Store, options).await;
        // From here on, a new rejection either voids the ticket or starts its own recheck.
        drop(leader);
        let Ok(received) = received else { return RecheckResult::Failed };
        let status = received.response.status();
        let times = &received.times(sent, core.now());
        let Some(is_public) = record_response(context, key, &received.response, times) else {
            return RecheckResult::Failed;
        };
        let view = ResponseView { status, headers: received.response.headers() };
        let finding = context.site_request().judge(Source::Pass, &view, times).old;
        let is_confirmed = |head: &CacheMeta| {
            finding.confirms_copy(head)
                || is_public && !head.is_outage_copy() && head.status == status
        };
        let awaits_recheck = |old: &CacheObject| old.is_withdrawn() && is_confirmed(old.head());
        let may_return = is_public || store.variants(key.as_str()).iter().any(awaits_recheck);
        let lowest_rank = rank.min(find_withdrawn_rank(context, key));
        if !may_return || read_rank(view.headers) > lowest_rank {
            store.drop_withdrawn(key);
            return RecheckResult::Confirmed;
        }
        match store.reinstate(key, &ticket, is_confirmed) {
            Some(0) => {
                store.drop_withdrawn(key); // the page has become a redirect, or the reverse
                return RecheckResult::Confirmed;
            }
            Some(_) => return RecheckResult::Restored,
            None => {}
        }
    }
    RecheckResult::Skipped
}
