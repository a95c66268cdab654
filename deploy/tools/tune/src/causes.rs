//! Why requests of a visit stay uncached, and the next step for each cause.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use http::header::AUTHORIZATION;
use http::{Method, StatusCode};
use meridian_config::preset::is_health_check;
use meridian_config::tracking::is_tracking_cookie;
use meridian_config::units::HumanDuration;
use meridian_edge::recording::Exchange;
use meridian_edge_semantics::content_kind::ContentKind;

use crate::compare::{Evidence, Finding, find_kind, is_comparable};
use crate::cookies::list_cookie_names;
use crate::names::{PathNames, strip_query};
use crate::pages::PageEvidence;
use crate::rules::Plan;

const MAX_CAUSES: usize = 4;
const MAX_EXAMPLES: usize = 3;

/// Why a request stays uncached.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Write,
    Status,
    Authorization,
    HealthCheck,
    Data,
    Fragment,
    Personal,
    Restricted,
    Changed,
    Unstable,
    Negotiated,
    Forbidden,
    SetCookie,
    VaryCookie,
    Cookies,
    PageWithoutRule,
    NoTtl,
    NotCompared,
}

impl Cause {
    fn find(exchange: &Exchange, evidence: &Evidence, pages: &PageEvidence<'_>) -> Self {
        if exchange.method != Method::GET {
            return Self::Write;
        } else if exchange.status != StatusCode::OK {
            return Self::Status;
        } else if exchange.request_headers().contains_key(AUTHORIZATION) {
            return Self::Authorization;
        } else if !find_kind(exchange).is_static_asset()
            && is_health_check(strip_query(&exchange.target))
        {
            return Self::HealthCheck;
        } else if find_kind(exchange) == ContentKind::Other {
            let is_html =
                ContentKind::from_headers(&exchange.response_headers()) == ContentKind::Page;
            return if is_html && !exchange.is_inferred { Self::Fragment } else { Self::Data };
        }
        let resource = evidence.resources.get(&exchange.target);
        let Some(resource) = resource.filter(|_| is_comparable(exchange)) else {
            return Self::NotCompared;
        };
        let caching = &resource.caching;
        let is_page = resource.kind == ContentKind::Page;
        let has_cookies = !list_cookie_names(exchange).is_empty();
        match resource.finding {
            Finding::Skipped => Self::NotCompared,
            Finding::Unstable => Self::Unstable,
            Finding::Restricted => Self::Restricted,
            _ if pages.changed.contains(&*exchange.target) => Self::Changed,
            Finding::Negotiated => Self::Negotiated,
            _ if !resource.matches(exchange) && is_page && has_cookies => Self::Cookies,
            _ if !resource.matches(exchange) => Self::Personal,
            _ if caching.is_private => Self::Forbidden,
            _ if caching.sets_cookie && is_page => Self::SetCookie,
            _ if caching.varies_by_cookie && !is_page => Self::VaryCookie,
            _ if is_page
                && (caching.takes_default_ttl() || caching.varies_by_cookie)
                && has_cookies =>
            {
                Self::Cookies
            }
            _ if is_page && caching.takes_default_ttl() => Self::PageWithoutRule,
            _ => Self::NoTtl,
        }
    }

    fn describe(self) -> &'static str {
        match self {
            Self::Write => "Forms and other writes",
            Self::Status => "Redirects, errors and WebSockets",
            Self::Authorization => "Requests with Authorization",
            Self::HealthCheck => "Health checks and cron calls",
            Self::Data => "Data, such as JSON",
            Self::Fragment => "HTML that a script requested",
            Self::Restricted => "Responses that were only for your address",
            Self::Changed => "Pages that changed during the visit",
            Self::PageWithoutRule => "Public pages without a rule",
            Self::Personal => "Responses that were only for you",
            Self::Unstable => "Responses that differ between guests",
            Self::Negotiated => "Pages whose URL also returns JSON",
            Self::Forbidden => "The same for guests, but marked private or no-store",
            Self::SetCookie => "Pages that give each guest a cookie",
            Self::VaryCookie => "Public assets with Vary: Cookie",
            Self::Cookies => "Pages of visitors with these cookies",
            Self::NoTtl => "Public responses with no-cache or no TTL",
            Self::NotCompared => "Responses that were not compared",
        }
    }

    /// Only what a guest got too may be called public.
    fn suggest_step(self, ttl: HumanDuration) -> String {
        let header = format!("Cache-Control: public, max-age={}", ttl.get().as_secs());
        let step = match self {
            Self::Forbidden | Self::NoTtl => {
                &format!("With those that are the same for everyone, send {header}")
            }
            Self::Data => &format!(
                "They were not compared. Only if one is the same for everyone, send {header}"
            ),
            Self::Fragment => "To cache it, send a TTL, and Vary with the header that selects it.",
            Self::PageWithoutRule => {
                &format!("Tune again with --pages yes or, for those with a query, send {header}")
            }
            Self::Changed => {
                "Cache them only if the application purges them: see meridian help purging."
            }
            Self::Negotiated => "Let the application send Vary: Accept",
            Self::SetCookie => "Send Set-Cookie only when a session begins.",
            Self::VaryCookie => "Let the application send them without it.",
            Self::Unstable => {
                "Send Vary for a language or device, and load tokens and times with a script."
            }
            Self::Cookies => {
                "If one of them is no login and changes no page, list it in harmless_cookies."
            }
            Self::Restricted => "Let the application send Cache-Control: private with them.",
            Self::Authorization => "To share some, see meridian help site.store_with_cookies.",
            Self::NotCompared => {
                "Their URL may have a token, or their folder refuses guests. Check one with meridian explain."
            }
            Self::Status => "To spare a redirect, link to its target.",
            Self::Write | Self::HealthCheck | Self::Personal => {
                "These must reach the application, so nothing needs to change."
            }
        };
        step.to_owned()
    }
}

/// The requests with one cause.
#[derive(Default)]
struct Misses {
    count: i64,
    /// Their folders, or their cookies.
    examples: BTreeSet<String>,
}

pub(crate) fn format_share(count: i64, total: usize) -> String {
    let percent = (count as f64 * 100.0 / total.max(1) as f64).round();
    format!("{} %", percent + 0.0) // the sum turns -0 into 0
}

fn join_examples<'t>(mut examples: impl Iterator<Item = &'t String>) -> String {
    let first: Vec<&str> = examples.by_ref().take(MAX_EXAMPLES).map(String::as_str).collect();
    first.join(", ") + if examples.next().is_some() { " and more" } else { "" }
}

pub(crate) fn list_cause_lines(evidence: &Evidence, plan: &Plan<'_>, costs: &[u8]) -> Vec<String> {
    let names = PathNames::new(&evidence.visit);
    let pages = PageEvidence::new(evidence);
    let is_hidden = |name: &String| plan.hidden_cookies.iter().any(|cookie| cookie.name == *name);
    let mut by_cause: BTreeMap<Cause, Misses> = BTreeMap::new();
    for (exchange, _) in evidence.visit.iter().zip(costs).filter(|(_, cost)| **cost > 0) {
        let cause = Cause::find(exchange, evidence, &pages);
        let misses = by_cause.entry(cause).or_default();
        misses.count += 1;
        if cause == Cause::Cookies {
            let cookies = list_cookie_names(exchange).into_iter();
            let logins = cookies.filter(|name| !is_hidden(name) && !is_tracking_cookie(name));
            misses.examples.extend(logins.map(|name| format!("\"{name}\"")));
        } else {
            let patterns = names.list_patterns(strip_query(&exchange.target));
            misses.examples.extend(patterns.into_iter().next());
        }
    }
    let mut causes = Vec::from_iter(by_cause);
    causes.retain(|(_, misses)| misses.count * 100 >= costs.len() as i64);
    causes.sort_by_key(|(_, misses)| Reverse(misses.count));

    let mut lines = Vec::from_iter((!causes.is_empty()).then(|| "Not cached:".to_owned()));
    for (cause, misses) in causes.into_iter().take(MAX_CAUSES) {
        let share = format_share(misses.count, costs.len());
        let separator = if misses.examples.is_empty() { "" } else { ": " };
        let examples = join_examples(misses.examples.iter());
        lines.push(format!("{share:>6}  {}{separator}{examples}", cause.describe()));
        lines.push(format!("        {}", cause.suggest_step(plan.ttl)));
    }
    lines
}
