//! The origin of one case. It records each answer, as evidence for the oracle.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use meridian_tests::origin::{ReceivedRequest, Script, status};

use super::case::{Cors, Resource, State, Validator};
use crate::last_word::fixtures::{ANNA, BEARER, BEN, EXPIRED, Header, add_headers, read_address};

/// Names a client's request. The edge does not copy it to a request of its own.
pub(super) const VISIT_HEADER: &str = "x-visit";
pub(super) const ALLOW_ORIGIN: &str = "access-control-allow-origin";

/// A request that the origin received, and its answer.
#[derive(Debug, Clone)]
pub(super) struct Exchange {
    pub(super) step: usize,
    /// `None` if the edge invented the request.
    pub(super) visit: Option<usize>,
    pub(super) login: Option<Header>,
    /// With `is_not_modified`, this and `body` are what the 304 confirmed.
    pub(super) status: u16,
    pub(super) body: String,
    pub(super) is_not_modified: bool,
    pub(super) cache_control: &'static str,
    pub(super) is_expired: bool,
    pub(super) set_cookie: Option<String>,
}

impl fmt::Display for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sender = self.visit.map_or("the edge".to_owned(), |id| format!("visit {id}"));
        let login = self.login.map_or("a guest", |login| login.1);
        let status = if self.is_not_modified { 304 } else { self.status };
        write!(f, "{sender} as {login}: {status} {:?}", self.body)
    }
}

pub(super) struct Origin {
    pub(super) resource: Resource,
    pub(super) step: usize,
    pub(super) state: State,
    pub(super) exchanges: Vec<Exchange>,
}

impl Origin {
    pub(super) fn answer_request(&mut self, seen: &ReceivedRequest) -> Script {
        let Self { resource, state, .. } = *self;
        let logins = [ANNA, BEN, BEARER];
        let user = logins.iter().position(|login| seen.header(login.0) == Some(login.1));
        let mut code = if user.is_some() { state.user_status } else { state.guest_status };
        if code < 500 && !resource.gate.admits(read_address(seen)) {
            code = 403;
        }
        let reader = user.filter(|_| state.is_personal || code != 200);
        let name = reader.map_or("guests", |user| logins[user].1);
        // Each body has a validator of its own, so that every 304 is true.
        let stamp = state.version * 10 + reader.map_or(0, |user| user as u64 + 1);
        let validator = build_validator(resource.validator, stamp).filter(|_| code == 200);
        let exchange = Exchange {
            step: self.step,
            visit: seen.header(VISIT_HEADER).map(|id| id.parse().unwrap()),
            login: user.map(|user| logins[user]),
            status: code,
            body: format!("version {} for {name}", state.version),
            is_not_modified: validator
                .as_ref()
                .is_some_and(|own| seen.header(own.condition) == Some(&own.value)),
            cache_control: if code == 200 || resource.marks_errors {
                resource.cache_control
            } else {
                ""
            },
            is_expired: state.is_expired,
            set_cookie: resource.sets_cookie.then(|| format!("id={}", self.exchanges.len())),
        };
        let headers = [
            ("content-type", resource.content_type),
            ("cache-control", Some(exchange.cache_control).filter(|value| !value.is_empty())),
            ("age", Some(if state.is_expired { EXPIRED.1 } else { "0" })),
            ("vary", resource.varies_by_cookie.then_some("Cookie")),
            ("set-cookie", exchange.set_cookie.as_deref()),
            ("location", (code == 302).then_some("/login")),
            (ALLOW_ORIGIN, allow_origin(resource.cors, seen.header("origin"))),
        ];
        let mut headers: Vec<_> =
            headers.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
        headers.extend(validator.as_ref().map(|own| (own.name, own.value.as_str())));
        let script = if exchange.is_not_modified {
            status(304)
        } else {
            status(code).body(exchange.body.clone())
        };
        // A slow check could outlast any number of steps, and the oracle could not date it.
        let is_delayed = exchange.visit.is_some() || resource.is_late;
        let delay = if is_delayed { state.delay } else { Duration::ZERO };
        let script = add_headers(script, &headers).with_delay(delay);
        self.exchanges.push(exchange);
        script
    }
}

struct ValidatorHeader {
    name: &'static str,
    condition: &'static str,
    value: String,
}

fn build_validator(validator: Validator, stamp: u64) -> Option<ValidatorHeader> {
    let date = UNIX_EPOCH + Duration::from_secs(1_500_000_000 + stamp);
    let (name, condition, value) = match validator {
        Validator::None => return None,
        Validator::Tag => ("etag", "if-none-match", format!("\"{stamp}\"")),
        Validator::Date => ("last-modified", "if-modified-since", httpdate::fmt_http_date(date)),
    };
    Some(ValidatorHeader { name, condition, value })
}

/// The `Access-Control-Allow-Origin` for a request with this `Origin`.
pub(super) fn allow_origin(cors: Cors, sender: Option<&str>) -> Option<&str> {
    match cors {
        Cors::None => None,
        Cors::Anyone => sender.and(Some("*")),
        Cors::Echo => sender,
    }
}
