//! Finds out whether a withdrawn page is closed to everyone.
//!
//! One refusal cannot tell a closed page from a bot filter. So the edge withdraws the page at once, and then requests it
//! without the client's headers and address.
//!
//! # Invariants
//! - The body of that response is never used: the origin may trust the edge's address.
//! - One recheck runs for a key at a time, within `cache.max_background`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use http::header::{HeaderMap, HeaderValue, USER_AGENT};
use http::{Response, StatusCode};
use meridian_edge_rules::exchange::{Exchange, ResponseView};
use meridian_edge_rules::identity::is_credential_header;
use meridian_edge_rules::verdict::Source;

use crate::collapse::{Lead, Role, Wanted};
use crate::downstream::counters::RecheckResult;
use crate::fetch::priority::Priority;
use crate::fetch::request_head::Purpose;
use crate::fetch::resume::send_upstream;
use crate::http::request_body::RequestBody;
use crate::http::withheld::Withheld;
use crate::state::request_context::RequestContext;
use crate::store::key::CacheKey;
use crate::upstream::body::UpstreamBody;
use crate::upstream::peer_edges::BYPASSES_SHIELD;

/// A recheck is repeated if another refusal overtakes it.
const MAX_ATTEMPTS: usize = 3;

/// Starts a recheck of `key`, which the response to `refused` has withdrawn, unless one is running.
pub(super) fn start_recheck(refused: &RequestContext, key: &CacheKey) {
    let core = &refused.core;
    let Some(lead) = lead_recheck(refused, key) else { return };
    let context = build_anonymous_context(refused, key);
    let permit = Arc::clone(&core.edge.background).try_acquire_owned();
    let (Some(context), Ok(permit)) = (context, permit) else {
        return core.edge.counters.count_recheck(RecheckResult::Skipped);
    };
    core.edge.counters.rechecks_running.fetch_add(1, Relaxed);
    let key = key.clone();
    drop(core.tasks.spawn(async move {
        let result = recheck(&context, &key, lead).await;
        drop(permit);
        let counters = &context.core.edge.counters;
        counters.count_recheck(result);
        counters.rechecks_running.fetch_sub(1, Relaxed);
    }));
}

fn lead_recheck(context: &RequestContext, key: &CacheKey) -> Option<Lead> {
    let demand = context.core.edge.epochs.demand();
    let Role::Leader(mut lead) = context.join_fetch(&key.within("recheck"), &[], demand) else {
        return None;
    };
    lead.wanted = Wanted::ByStore;
    Some(lead)
}

/// `None`: no request without credentials has this key, so none can speak for it.
fn build_anonymous_context(refused: &RequestContext, key: &CacheKey) -> Option<RequestContext> {
    let RequestContext { core, site, client, .. } = refused;
    let keyed = client.headers.iter().filter(|(name, _)| {
        site.rules.is_key_header(client.matched, name) && !is_credential_header(name)
    });
    let mut headers: HeaderMap = keyed.map(|(name, value)| (name.clone(), value.clone())).collect();
    headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("meridian-recheck"));
    let mut anonymous = client.to_anonymous(headers, core.mono());
    if anonymous.build_key(site)? != *key {
        return None;
    }
    // A shield must neither answer from its cache nor keep the body.
    anonymous.said = Some(BYPASSES_SHIELD.to_string().into());
    Some(RequestContext::new(core, site, anonymous, Withheld::default()))
}

async fn recheck(context: &RequestContext, key: &CacheKey, first: Lead) -> RecheckResult {
    let RequestContext { core, .. } = context;
    let store = &core.edge.store;
    let mut first = Some(first);
    for _ in 0..MAX_ATTEMPTS {
        let Some(lead) = first.take().or_else(|| lead_recheck(context, key)) else { break };
        let (ticket, sent) = (core.issue_ticket(key), core.now());
        let priority = Priority::of_flight(&lead, false);
        let answered = send_upstream(context, RequestBody::Empty, Purpose::Store, priority).await;
        // From here on, a refusal either voids the ticket or starts its own recheck.
        drop(lead);
        let Ok(answered) = answered else { return RecheckResult::Failed };
        let status = answered.response.status();
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return RecheckResult::Failed;
        }
        if !is_public(context, &answered.response, &answered.times(sent, core.now())) {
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
    times: &Exchange,
) -> bool {
    let view = ResponseView { status: response.status(), headers: response.headers() };
    let verdict = context.site_request().judge(Source::Get, &view, times);
    view.status.as_u16() < 400 && (verdict.new.is_ok() || verdict.last_resort.is_some())
}
