//! `limits`: refuses clients that ask too often.
//!
//! A limit that counts hits is asked before the cache. One that does not is asked where a request leaves for an
//! origin or a shield ([`upstream`]): only there it is known that the store does not answer it.

use http::{HeaderValue, Request, Response, StatusCode, header};
use meridian_control_node::client_body::ClientBody;
use meridian_edge_access::limit::decide::{Limit, Limits, Reason, Refusal, Seen, admit};
use meridian_edge_access::limit::fields::{of_passed, of_refused, retry_after};

use crate::access_rules::passage::client;
use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::http::destination::Destination;
use crate::http::extra_fields::{Change, Extra};
use crate::http::withheld::Withheld;
use crate::respond;
use crate::site::Site;
use crate::site::outcome::Outcome;
use crate::site::rules::Matched;
use crate::state::Core;

/// Counts a request for all limits that hold for it, not only for those of the last rule.
pub(crate) fn limits(
    core: &Core,
    site: &Site,
    rules: &Matched,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> Result<Option<Extra>, Box<Response<Body>>> {
    counted(core, site, rules, request, state, true)
}

/// The same for limits that do not count hits, when a request leaves for upstream.
pub(crate) fn upstream(
    core: &Core,
    site: &Site,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
) -> Result<Extra, Box<Response<Body>>> {
    if state.limited_by.is_empty() {
        return Ok(Extra::default());
    }
    counted(core, site, &state.limited_by, request, state, false).map(Option::unwrap_or_default)
}

/// The limits of these rules.
fn of(site: &Site, rules: Matched) -> impl Iterator<Item = &Limit> {
    let rules = rules.places().filter_map(|place| site.access_rules.get(place));
    rules.filter_map(|layers| layers.limits.as_ref()?.as_ref()).flat_map(Limits::iter)
}

/// Counts a request for the limits that count hits, or for the others. `None`: there are none.
fn counted(
    core: &Core,
    site: &Site,
    rules: &Matched,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
    hits: bool,
) -> Result<Option<Extra>, Box<Response<Body>>> {
    let limits = of(site, *rules).filter(|limit| limit.config.count_hits == hits);
    let mut limits = limits.peekable();
    if limits.peek().is_none() {
        return Ok(None);
    }
    let destination = Destination::resolve(request.uri());
    let path = if destination.is_ambiguous() { "" } else { destination.path() };
    let headers = Withheld::of(request.extensions()).restore(request.headers());
    let seen = Seen {
        address: client(core, request.headers(), state),
        fields: &headers,
        path,
        now: core.mono().saturating_duration_since(core.edge.began),
    };
    let passed =
        admit(limits, &seen).map_err(|refusal| Box::new(refused(core, site, request, &refusal)))?;
    let mut extra = Extra::default();
    for (limit, left) in passed.tells {
        for (name, value) in of_passed(limit, left) {
            value.into_iter().for_each(|value| extra.push(name.clone(), Change::Add(value)));
        }
    }
    extra.hold(passed.places.into());
    Ok(Some(extra))
}

/// What the limits of a rule say, for `explain`.
pub(crate) fn words(site: &Site, rule: &str) -> Vec<String> {
    let place = site.config.rule.iter().position(|one| one.name.as_str() == rule);
    match place.and_then(|place| site.access_rules.get(place)?.limits.as_ref()) {
        None => Vec::new(),
        Some(None) => vec!["no rate limits of earlier rules".to_owned()],
        Some(Some(limits)) => limits.iter().map(in_words).collect(),
    }
}

fn in_words(limit: &Limit) -> String {
    let Limit { name, config, .. } = limit;
    let rate = config.rate.map(|rate| rate.to_string());
    let in_flight = config.in_flight.map(|most| format!("{most} in flight"));
    let allowed: Vec<String> = rate.into_iter().chain(in_flight).collect();
    let of_hits = if config.count_hits { "" } else { ", hits not counted" };
    format!("rate limit {name}: {} by {}{of_hits}", allowed.join(" and "), config.by)
}

fn refused(
    core: &Core,
    site: &Site,
    request: &Request<ClientBody>,
    refusal: &Refusal<'_>,
) -> Response<Body> {
    let Refusal { limit, reason } = refusal;
    let seconds = retry_after(*reason);
    let detail = match (reason, limit.config.rate, limit.config.in_flight) {
        (Reason::Rate(_), Some(rate), _) => {
            format!("the rate limit {} allows {rate}: retry in {seconds} s", limit.name)
        }
        (_, _, in_flight) => {
            let most = in_flight.map_or(0, |most| most.get());
            format!("the rate limit {} allows {most} concurrent requests", limit.name)
        }
    };
    let (edge, error) = (&core.edge.name, "http_request_denied");
    let (method, status) = (request.method(), StatusCode::TOO_MANY_REQUESTS);
    let mut response =
        respond::own_error(edge, error, method, status, "too_many_requests", &detail);
    let fields = response.headers_mut();
    fields.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    for (name, value) in of_refused(limit, *reason) {
        fields.extend(value.map(|value| (name, value)));
    }
    core.counted(site, Outcome::Limited, response)
}
