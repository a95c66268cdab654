//! Rechecks whether the origin denies a withdrawn page to everyone.
//!
//! A single rejection may come from a bot filter rather than from a restricted page. So the edge
//! withdraws the page immediately, and then requests it without the client's headers and address.
//!
//! # Invariants
//! - The body of that response is never used: the origin may trust the edge's address.
//! - One recheck runs for a key at a time, within `cache.max_background`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use http::header::{HeaderMap, HeaderValue, USER_AGENT};
use http::{Method, Response, StatusCode};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::identity::is_credential_header;
use meridian_edge_semantics::verdict::Source;
use meridian_edge_upstream::body::UpstreamBody;

use crate::collapse::flight::FetchPurpose;
use crate::collapse::{CollapseRole, JoinFilter, LeaderGuard};
use crate::downstream::counters::RecheckResult;
use crate::fetch::attempts::send_upstream;
use crate::fetch::request_head::Purpose;
use crate::fetch::send_options::SendOptions;
use crate::fetch::source_rank::{find_withdrawn_rank, read_rank};
use crate::state::request_context::RequestContext;

/// Max attempts per recheck. It is repeated if another rejection supersedes it.
const MAX_ATTEMPTS: usize = 3;

/// Starts a recheck of `key`, which the response to `rejected` has withdrawn, unless one is
/// running.
pub(super) fn start_recheck(rejected: &RequestContext, key: &CacheKey) {
    let core = &rejected.core;
    let Some(leader) = lead_recheck(rejected, key) else { return };
    let context = build_anonymous_context(rejected, key);
    let permit = Arc::clone(&core.edge.background).try_acquire_owned();
    let (Some(context), Ok(permit)) = (context, permit) else {
        core.edge.announce_tombstone(key);
        return core.edge.counters.count_recheck(RecheckResult::Skipped);
    };
    core.edge.counters.rechecks_running.fetch_add(1, Relaxed);
    // The next source may replace the withdrawn response before the recheck ends.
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

/// `None`: no request without credentials has this key, so it cannot be rechecked.
fn build_anonymous_context(rejected: &RequestContext, key: &CacheKey) -> Option<RequestContext> {
    let RequestContext { core, site, client, .. } = rejected;
    let plan = match rejected.find_cookieless_key() {
        Some(cookieless) if cookieless.key == *key => cookieless.plan,
        _ if client.method == Method::GET => client.plan.clone(),
        _ => rejected.plan_get(&Destination::resolve(&client.to_uri()?), client.plan.clone()),
    };
    let matched = plan.rules();
    let keyed = client
        .headers
        .iter()
        .filter(|(name, _)| site.rules.is_key_header(matched, name) && !is_credential_header(name));
    let mut headers: HeaderMap = keyed.map(|(name, value)| (name.clone(), value.clone())).collect();
    headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("meridian-recheck"));
    let mut anonymous = client.to_anonymous(plan, headers, core.mono());
    if anonymous.build_key(site)? != *key {
        return None;
    }
    anonymous.facts.bypasses_shield = true;
    Some(RequestContext::new(core, site, anonymous, WithheldHeaders::default()))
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
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return RecheckResult::Failed;
        }
        if read_rank(received.response.headers()) > rank.min(find_withdrawn_rank(context, key))
            || !is_public(context, &received.response, &received.times(sent, core.now()))
        {
            store.drop_withdrawn(key);
            return RecheckResult::Confirmed;
        }
        match store.reinstate(key, &ticket, status) {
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

fn is_public(
    context: &RequestContext,
    response: &Response<UpstreamBody>,
    times: &ExchangeTimes,
) -> bool {
    let view = ResponseView { status: response.status(), headers: response.headers() };
    let verdict = context.site_request().judge(Source::Get, &view, times);
    view.status.as_u16() < 400 && (verdict.new.is_ok() || verdict.last_resort.is_some())
}
