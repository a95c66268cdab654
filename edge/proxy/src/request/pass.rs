//! Forwards a request for one client, without a shared fetch: a POST, a bypass, or a GET whose
//! response cannot be shared.

use std::pin::pin;

use http::{Method, Response, StatusCode};
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_semantics::decide::Fwd;
use meridian_edge_site::rules::RuleSet;

use crate::collapse::flight::Hop;
use crate::downstream::body::Body;
use crate::fetch::attempts::{UpstreamResponse, send_upstream};
use crate::fetch::fallback::has_stale_fallback;
use crate::fetch::guest_check::follow_uncached;
use crate::fetch::refresh::{refresh_expired, start_refresh};
use crate::fetch::request_head::Purpose;
use crate::fetch::send_options::SendOptions;
use crate::fetch::sibling::needs_search;
use crate::fetch::task::remember_passed_error;
use crate::fetch::waiting_request::{Failure, Waiter};
use crate::range::recovery::{recover, wait_or_recover, wait_unless_hung};
use crate::request::side_effects::{self, SendSnapshot};
use crate::request::unchanged_request::{must_pass_unchanged, record_shareability};
use crate::respond::control_lag_policy::FailClosed;
use crate::site::Site;
use crate::state::Core;
use crate::state::request_context::RequestContext;
use crate::traffic::outcome::Outcome;
use crate::{fetch, respond};

/// `waiter`: the same request, if it has a cache key, so that a cached response may replace a
/// failed or slow one.
pub(super) async fn forward_request(
    context: &RequestContext,
    body: RequestBody,
    purpose: Purpose<'_>,
    reason: Fwd,
    waiter: Option<&Waiter<'_>>,
) -> Response<Body> {
    let RequestContext { core, site, client, .. } = context;
    let fail_closed = FailClosed::for_request(core, site, client, reason);
    let fallback = waiter.filter(|waiter| has_stale_fallback(context, waiter.key, waiter.forward));
    let mut status = site.cache_status(&core.edge.name, None);
    status.fwd = Some(reason);
    status.detail = select_status_detail(context, reason, &fail_closed, fallback);
    let snapshot = SendSnapshot::take(context, waiter.map(|waiter| waiter.key));

    let reply = match waiter {
        None => send_upstream(context, body, purpose, SendOptions::for_client(client, false)).await,
        Some(waiter) => {
            match send_or_serve_stale(waiter, body, purpose, fallback.is_some()).await {
                Ok(reply) => reply,
                Err(stale) => return stale,
            }
        }
    };
    let mut response = match reply {
        Ok(reply) => {
            status.fwd_status = Some(reply.response.status());
            if let Some(post) = side_effects::apply(context, snapshot, &reply).await {
                // Boxed, because few responses to a POST may be cached.
                Box::pin(side_effects::serve_and_store(core, client, post, reply, status)).await
            } else {
                let response = fetch::prepare_uncached(site, client, reply.response);
                respond::from_upstream(core, site, client, response, &status)
            }
        }
        // A body without a length exceeds its limit only while it is read.
        Err(FetchError::RequestTooLarge { .. }) => {
            reject_too_large(core, site, &client.method, client.plan.rules())
        }
        Err(error) => fail_closed
            .build_error(core, site, client, &error, &status)
            .unwrap_or_else(|| respond::upstream_error(core, client, &error, &status)),
    };
    context.rewrite_links(&mut response);
    context.count_response(Outcome::Forwarded(reason), response)
}

/// The `detail` of `Cache-Status`: why the cache did not answer, if `reason` does not show it.
fn select_status_detail<'a>(
    context: &RequestContext,
    reason: Fwd,
    fail_closed: &'a FailClosed,
    fallback: Option<&Waiter<'a>>,
) -> Option<&'a str> {
    let RequestContext { site, client, .. } = context;
    if reason == Fwd::Bypass && site.rules.bypasses(client.plan.rules()) {
        return Some("rule");
    }
    if let Some(child) = &client.child
        && child.is_out_of_step()
    {
        return Some(if child.has_other_version { "rollout" } else { "purges-behind" });
    }
    if let Some(lag) = fail_closed.detail() {
        return Some(lag);
    }
    fallback?.lag_policy.detail()
}

/// Sends a request that has a cache key. The outer `Err` is a cached response that replaces a slow
/// or failed one.
async fn send_or_serve_stale(
    waiter: &Waiter<'_>,
    body: RequestBody,
    purpose: Purpose<'_>,
    has_fallback: bool,
) -> Result<Result<UpstreamResponse, FetchError>, Response<Body>> {
    let context = waiter.context;
    let hop = context.choose_hop(waiter.key);
    let mut options = SendOptions::for_client(&context.client, has_fallback);
    if let Hop::ToOwner(owner) = &hop {
        options.owner = Some(owner);
    }
    let mut sending = pin!(send_upstream(context, body, purpose, options));
    let mut reply = None;
    if has_fallback {
        let waiting = wait_or_recover(waiter, context.core.mono(), sending.as_mut());
        // The request ends with its client, so another one has to find out what the origin sends.
        reply = waiting.await.inspect_err(|_stale| {
            waiter.forward.stale.iter().for_each(|stale| start_refresh(context, waiter.key, stale));
        })?;
    }
    let mut reply = match reply {
        Some(reply) => reply,
        None => wait_unless_hung(waiter, context.client.received_at, sending).await?,
    };
    let failure = match &mut reply {
        Ok(received) => {
            remember_response(waiter, received);
            let status = received.response.status();
            if !status.is_server_error() {
                follow_uncached(context, waiter.key, waiter.forward, &mut received.response);
                refresh_expired(context, waiter.key, waiter.forward);
                return Ok(reply);
            }
            Failure::from_status(status)
        }
        Err(error) => Failure::from_error(error),
    };
    // Also without `has_fallback`, which does not count a last-resort copy.
    Box::pin(recover(waiter, failure, needs_search(context, &reply))).await.map_or(Ok(reply), Err)
}

/// Records for later requests that the URL fails, or that they may share a fetch after all.
fn remember_response(waiter: &Waiter<'_>, reply: &UpstreamResponse) {
    let Waiter { context, key, forward, .. } = *waiter;
    remember_passed_error(context, key, reply);
    if context.client.method == Method::GET
        && !context.core.is_rehearsal()
        && must_pass_unchanged(context, key, forward)
    {
        record_shareability(context, key, reply.response.status(), reply.response.headers());
    }
}

/// The 413 for a request body that exceeds the limit of these rules.
pub(super) fn reject_too_large(
    core: &Core,
    site: &Site,
    method: &Method,
    matched: RuleSet,
) -> Response<Body> {
    let (limit, key) = site.find_body_size(matched, core.edge.settings().accept.body_size.get());
    let detail = format!("the request body is larger than {key} ({limit} bytes)");
    core.edge.log_limit(key, Some(site), &detail);
    let error = "http_request_error";
    let status = StatusCode::PAYLOAD_TOO_LARGE;
    respond::proxy_error(&core.edge.name, error, method, status, "too_large", &detail)
}
