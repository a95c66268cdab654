//! Forwards a request for one client, without a shared fetch: a POST, a bypass, or a GET whose
//! response cannot be shared.
//!
//! - [`side_effects`]: how its response changes the cache
//! - [`invalidation`]: after an unsafe request; [`parent_invalidation`]: also at shields and owners

pub(crate) mod invalidation;
mod parent_invalidation;
mod side_effects;

use http::header::SET_COOKIE;
use http::{Method, Response, StatusCode};
use http_body::Body as _;
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::header_kinds::HeaderKinds;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::age::age_value;
use meridian_edge_semantics::decide::Fwd;
use meridian_edge_site::rules::RuleSet;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::hop_response::HopVerdict;
use meridian_edge_upstream::shield_response::ShieldFill;

use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::downstream::request_state::Recipient;
use crate::fetch::affinity;
use crate::fetch::attempts::{UpstreamResponse, send_upstream};
use crate::fetch::request_head::Purpose;
use crate::fetch::send_options::SendOptions;
use crate::fetch::storing::list_surrogate_headers;
use crate::pass::side_effects::SendSnapshot;
use crate::respond::control_lag_policy::FailClosed;
use crate::respond::negotiate::vary_if_compressible;
use crate::respond::{self, forbid_caching, shield_headers};
use crate::site::Site;
use crate::state::Core;
use crate::state::request_context::RequestContext;
use crate::traffic::outcome::Outcome;

/// Forwards a request without a cache key.
pub(crate) async fn forward_request(
    context: &RequestContext,
    body: RequestBody,
    purpose: Purpose<'_>,
    reason: Fwd,
) -> Response<Body> {
    let pass = Pass::new(context, reason, None);
    let options = SendOptions::for_client(&context.client, false);
    let reply = send_upstream(context, body, purpose, options).await;
    pass.respond(reply, None).await
}

/// What is known of a request before it is sent.
pub(crate) struct Pass<'a> {
    context: &'a RequestContext,
    reason: Fwd,
    fail_closed: FailClosed,
    snapshot: SendSnapshot<'a>,
}

impl<'a> Pass<'a> {
    pub(crate) fn new(context: &'a RequestContext, reason: Fwd, key: Option<&'a CacheKey>) -> Self {
        let fail_closed =
            FailClosed::for_request(&context.core, &context.site, &context.client, reason);
        Self { context, reason, fail_closed, snapshot: SendSnapshot::take(context, key) }
    }

    /// Applies the side effects of `reply`, and builds the response. `lag`: for `Cache-Status`.
    pub(crate) async fn respond(
        self,
        reply: Result<UpstreamResponse, FetchError>,
        lag: Option<&str>,
    ) -> Response<Body> {
        let Self { context, reason, fail_closed, snapshot } = self;
        let RequestContext { core, site, client, .. } = context;
        let mut status = site.cache_status(&core.edge.name, None);
        status.fwd = Some(reason);
        status.detail = find_bypass_detail(context, reason).or(fail_closed.detail()).or(lag);
        let mut response = match reply {
            Ok(reply) => {
                status.fwd_status = Some(reply.response.status());
                if let Some(post) = side_effects::apply(context, snapshot, &reply).await {
                    // Boxed, because few responses to a POST may be cached.
                    Box::pin(side_effects::serve_and_store(core, client, post, reply, status)).await
                } else {
                    let response = prepare_uncached(site, client, reply.response);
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
}

/// The `detail` of `Cache-Status`: why the cache did not answer, if `reason` does not show it.
fn find_bypass_detail(context: &RequestContext, reason: Fwd) -> Option<&'static str> {
    let RequestContext { site, client, .. } = context;
    if reason == Fwd::Bypass && site.rules.bypasses(client.plan.rules()) {
        return Some("rule");
    }
    let child = client.child.as_ref().filter(|child| child.is_out_of_step())?;
    Some(if child.has_other_version { "rollout" } else { "purges-behind" })
}

/// The purpose of a request whose response this edge does not cache. A child edge may still do so.
pub(crate) fn choose_purpose(client: &ClientRequest) -> Purpose<'static> {
    let is_shared = client.child.as_ref().is_some_and(|child| child.hop.is_shared);
    if is_shared { Purpose::Relay } else { Purpose::Pass }
}

/// Prepares a response that this edge does not cache for its only recipient.
pub(crate) fn prepare_uncached(
    site: &Site,
    client: &ClientRequest,
    mut response: Response<UpstreamBody>,
) -> Response<UpstreamBody> {
    let affinity_cookie = affinity::take_cookie(&mut response);
    // The client's own edge applies the rules, so it needs the origin's headers.
    if let Recipient::Edge(child) = client.recipient() {
        shield_headers::add_for_origin(child, affinity_cookie, &mut response);
        return response;
    }
    if ShieldFill::from_response(&response).is_some_and(|fill| fill.verdict == HopVerdict::Error) {
        return response; // like an error of this edge
    }
    let status = response.status();
    let matched = client.plan.rules();
    let effects = (!matched.is_empty())
        .then(|| site.rules.response_effects(matched, &site.policy, status, response.headers()));
    if !site.expose_surrogate_headers {
        for name in list_surrogate_headers(site, HeaderKinds::classify(response.headers())) {
            response.headers_mut().remove(name);
        }
    }
    if let Some(effects) = effects {
        effects.strip_headers(response.headers_mut());
        let age = age_value(response.headers());
        effects.edits.apply(response.headers_mut(), age);
        if ShieldFill::from_response(&response).is_some_and(ShieldFill::is_last_resort) {
            forbid_caching(response.headers_mut());
        }
    }
    if let Some(cookie) = affinity_cookie {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    let length = response.body().size_hint().exact();
    vary_if_compressible(site, status, response.headers_mut(), length);
    response
}

/// The 413 for a request body that exceeds the limit of these rules.
pub(crate) fn reject_too_large(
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
