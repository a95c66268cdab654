//! Requests of the *stranger*: a client without credentials, at an address that no office has. They
//! show what anyone gets.
//!
//! Where the origin [has refused a client](crate::state::refusals), a guest's response without a TTL
//! is not cached at first. The stranger requests it, and that response becomes the copy for outages.
//!
//! # Invariants
//! - The request has neither the address of the client nor a header that could admit it.
//! - It goes straight to the origin, within `cache.max_background`.

use std::sync::Arc;

use http::header::{HeaderMap, HeaderName, HeaderValue, USER_AGENT};
use http::{Method, Response, StatusCode};
use meridian_config::edge::Profile;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::claims::is_forwarding_header;
use meridian_edge_semantics::decide::{Forward, Fwd};
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::identity::is_credential_header;
use meridian_edge_semantics::vary::Vary;
use meridian_edge_semantics::verdict::{Source, UrlFinding, Verdict};
use meridian_edge_site::rules::VariableValues;
use meridian_edge_upstream::body::UpstreamBody;

use crate::collapse::flight::FetchPurpose;
use crate::collapse::{CollapseRole, JoinFilter};
use crate::fetch::Fetch;
use crate::fetch::refresh::finish_copy;
use crate::fetch::request_head::Purpose;
use crate::state::refusals::Clearance;
use crate::state::request_context::RequestContext;

/// The request of `visit` as the stranger, with the headers that `is_wanted` or the key needs.
/// `None`: no request without credentials has this key.
pub(crate) fn build_stranger_context(
    visit: &RequestContext,
    key: &CacheKey,
    is_wanted: impl Fn(&HeaderName) -> bool,
) -> Option<RequestContext> {
    let RequestContext { core, site, client, .. } = visit;
    let plan = match visit.find_cookieless_key() {
        Some(cookieless) if cookieless.key == *key => cookieless.plan,
        _ if client.method == Method::GET => client.plan.clone(),
        _ => visit.plan_get(&Destination::resolve(&client.to_uri()?), client.plan.clone()),
    };
    let sent = visit.withheld.restore(&client.headers);
    let kept = sent.iter().filter(|(name, _)| {
        (site.rules.is_key_header(plan.rules(), name) || is_wanted(name))
            && !is_credential_header(name)
            && !is_forwarding_header(name.as_str())
    });
    let mut headers: HeaderMap = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("meridian-recheck"));
    // An origin that misses its header with `$client_ip` would see the edge's own address.
    let values =
        VariableValues { visitor: &client.visitor.to_stranger(), ..client.variable_values() };
    let withheld = plan.edit_headers(site, &mut headers, Some(&values));
    let mut stranger = client.to_stranger(plan, headers, core.mono());
    if stranger.build_key(site)? != *key {
        return None;
    }
    stranger.facts.bypasses_shield = true;
    Some(RequestContext::new(core, site, stranger, withheld))
}

/// Records what the stranger got. Returns whether it is public; `None`: the origin has failed.
pub(crate) fn record_response(
    stranger: &RequestContext,
    key: &CacheKey,
    response: &Response<UpstreamBody>,
    times: &ExchangeTimes,
) -> Option<bool> {
    let status = response.status();
    if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
        return None;
    }
    let view = ResponseView { status, headers: response.headers() };
    let verdict = stranger.site_request().judge(Source::Get, &view, times);
    let is_public = status.as_u16() < 400 && (verdict.new.is_ok() || verdict.last_resort.is_some());
    let refusals = &stranger.core.edge.refusals;
    refusals.record_result(key, is_public.then_some(status), times.received.mono);
    Some(is_public)
}

/// Remembers it if `finding` is a refusal that may depend on the client's address.
pub(super) fn record_refusal(visit: &RequestContext, key: &CacheKey, finding: &UrlFinding) {
    if visit.site.config.profile == Profile::Cdn && finding.may_depend_on_address(visit.identity())
    {
        visit.core.edge.refusals.record_refusal(visit.locate(key.as_str()), visit.find_network());
    }
}

/// Keeps a response without a TTL from becoming a copy, if the stranger has to get it first.
pub(super) fn restrict_copy(visit: &RequestContext, key: &CacheKey, verdict: &mut Verdict) {
    let Some(head) = verdict.find_unchecked_copy() else { return };
    let core = &visit.core;
    match core.edge.refusals.clear_copy(visit.locate(key.as_str()), head.status, core.mono()) {
        Clearance::Granted => return,
        Clearance::AskStranger if head.covers_outages() => start_fetch(visit, key, &head.vary),
        Clearance::AskStranger | Clearance::Denied => {}
    }
    verdict.forbid_copy();
}

/// Fetches the variant with `vary` as the stranger, and caches it like any guest's.
fn start_fetch(visit: &RequestContext, key: &CacheKey, vary: &Vary) {
    let core = &visit.core;
    let Ok(permit) = Arc::clone(&core.edge.background).try_acquire_owned() else { return };
    let is_wanted = |name: &HeaderName| {
        name.as_str().starts_with("accept") || vary.names().any(|varied| varied == name)
    };
    let Some(context) = build_stranger_context(visit, key, is_wanted) else { return };
    let filter = JoinFilter::new(core.edge.epochs.required_epoch());
    let role = context.join_fetch(key, &key.subkey("stranger"), FetchPurpose::GuestCheck, filter);
    let CollapseRole::Leader(leader) = role else { return };
    let flight = Arc::clone(&leader.flight);
    let forward = Forward { reason: Fwd::ForOthers, validate: None, stale: None, store: true };
    let fetch = Fetch { context, key: key.clone(), forward, leader };
    drop(core.tasks.spawn(async move {
        match fetch.send_request(|_| Purpose::Store).await {
            Ok(received) => {
                record_response(
                    &fetch.context,
                    &fetch.key,
                    &received.reply.response,
                    &received.times,
                );
                Box::pin(fetch.handle_response(received)).await;
                finish_copy(&flight).await;
            }
            Err(error) => fetch.fail(error),
        }
        drop(permit);
    }));
}
