//! `check_request`: rate limits per client.
//!
//! A limit that counts hits is checked before the cache lookup. Any other is checked when a request
//! goes to an origin or a shield ([`check_miss`]): only then is it known to be a miss.

use http::{HeaderValue, Request, Response, StatusCode, header};
use meridian_edge_access::limit::decide::{
    Limit, LimitInput, LimitReason, LimitRejection, Limits, admit,
};
use meridian_edge_access::limit::headers::{admitted_headers, rejected_headers, retry_after};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::header_edits::{AccessEffects, HeaderAction};
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_site::rules::RuleSet;

use crate::access_rules::decision::client_address;
use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::respond;
use crate::site::Site;
use crate::state::Core;
use crate::traffic::outcome::Outcome;

/// Counts a request against all limits that apply to it, not only those of the last rule.
pub(crate) fn check_request(
    core: &Core,
    site: &Site,
    rules: &RuleSet,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> Result<Option<AccessEffects>, Box<Response<Body>>> {
    apply_limits(core, site, rules, request, state, true)
}

/// Checks the limits that do not count hits, before a request goes upstream.
pub(crate) fn check_miss(
    core: &Core,
    site: &Site,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> Result<AccessEffects, Box<Response<Body>>> {
    if state.limited_by.is_empty() {
        return Ok(AccessEffects::default());
    }
    apply_limits(core, site, &state.limited_by, request, state, false)
        .map(Option::unwrap_or_default)
}

/// The limits of these rules.
fn list_limits(site: &Site, rules: RuleSet) -> impl Iterator<Item = &Limit> {
    let rules = rules.indices().filter_map(|index| site.access_rules.get(index));
    rules.filter_map(|layers| layers.limits.as_ref()?.as_ref()).flat_map(Limits::iter)
}

/// Counts a request against the limits whose `count_hits` setting equals `count_hits`. `None`:
/// there are no such limits.
fn apply_limits(
    core: &Core,
    site: &Site,
    rules: &RuleSet,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
    count_hits: bool,
) -> Result<Option<AccessEffects>, Box<Response<Body>>> {
    let limits = list_limits(site, *rules).filter(|limit| limit.config.count_hits == count_hits);
    let mut limits = limits.peekable();
    if limits.peek().is_none() {
        return Ok(None);
    }
    let destination = Destination::resolve(request.uri());
    let path = if destination.is_ambiguous() { "" } else { destination.path() };
    let headers = WithheldHeaders::from_extensions(request.extensions()).restore(request.headers());
    let input = LimitInput {
        address: client_address(core, request.headers(), state),
        headers: &headers,
        path,
        now: core.mono().saturating_duration_since(core.edge.started_at),
    };
    let passed = admit(limits, &input)
        .map_err(|rejection| Box::new(build_rejection(core, site, request, &rejection)))?;
    let mut effects = AccessEffects::default();
    for (limit, remaining) in passed.remaining {
        for (name, value) in admitted_headers(limit, remaining) {
            value
                .into_iter()
                .for_each(|value| effects.push(name.clone(), HeaderAction::Add(value)));
        }
    }
    effects.hold_permits(passed.permits.into());
    Ok(Some(effects))
}

/// Describes the limits of a rule, for `explain`.
pub fn describe_rule(site: &Site, rule: &str) -> Vec<String> {
    let index = site.config.rule.iter().position(|other| other.name.as_str() == rule);
    match index.and_then(|index| site.access_rules.get(index)?.limits.as_ref()) {
        None => Vec::new(),
        Some(None) => vec!["no rate limits of earlier rules".to_owned()],
        Some(Some(limits)) => limits.iter().map(describe_limit).collect(),
    }
}

fn describe_limit(limit: &Limit) -> String {
    let Limit { name, config, .. } = limit;
    let rate = config.rate.map(|rate| rate.to_string());
    let in_flight = config.in_flight.map(|max| format!("{max} in flight"));
    let allowed: Vec<String> = rate.into_iter().chain(in_flight).collect();
    let suffix = if config.count_hits { "" } else { ", hits not counted" };
    format!("rate limit {name}: {} by {}{suffix}", allowed.join(" and "), config.by)
}

fn build_rejection(
    core: &Core,
    site: &Site,
    request: &Request<ClientBody>,
    rejection: &LimitRejection<'_>,
) -> Response<Body> {
    let LimitRejection { limit, reason } = rejection;
    let seconds = retry_after(*reason);
    let detail = match (reason, limit.config.rate, limit.config.in_flight) {
        (LimitReason::Rate(_), Some(rate), _) => {
            format!("the rate limit {} allows {rate}: retry in {seconds} s", limit.name)
        }
        (_, _, in_flight) => {
            let max = in_flight.map_or(0, |max| max.get());
            format!("the rate limit {} allows {max} concurrent requests", limit.name)
        }
    };
    let edge = &core.edge.name;
    let error = "http_request_denied";
    let method = request.method();
    let status = StatusCode::TOO_MANY_REQUESTS;
    let mut response =
        respond::proxy_error(edge, error, method, status, "too_many_requests", &detail);
    let headers = response.headers_mut();
    headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    for (name, value) in rejected_headers(limit, *reason) {
        headers.extend(value.map(|value| (name, value)));
    }
    core.count_response(site, Outcome::Limited, response)
}
