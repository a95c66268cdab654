//! Formats the result of `tune`: what its rules gain, and why the other requests stay uncached.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use http::header::AUTHORIZATION;
use http::{Method, StatusCode};
use meridian_config::tracking::is_tracking_cookie;
use meridian_config::units::HumanDuration;
use meridian_edge::recording::Exchange;
use meridian_edge_semantics::content_kind::ContentKind;

use crate::commands::tune::compare::{Evidence, Finding, find_kind, is_comparable};
use crate::commands::tune::cookies::list_cookie_names;
use crate::commands::tune::estimate::{Estimator, count_hits};
use crate::commands::tune::file::describe_evidence;
use crate::commands::tune::names::{PathNames, strip_query};
use crate::commands::tune::rules::{Plan, Remedy};
use crate::error::CommandError;

const MAX_CAUSES: usize = 4;
const MAX_EXAMPLES: usize = 3;

/// Why a request stays uncached.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Write,
    Status,
    Authorization,
    Data,
    Personal,
    Unstable,
    Negotiated,
    Forbidden,
    SetCookie,
    VaryCookie,
    Cookies,
    NoTtl,
    NotCompared,
}

impl Cause {
    fn find(exchange: &Exchange, evidence: &Evidence) -> Self {
        if exchange.method != Method::GET {
            return Self::Write;
        } else if exchange.status != StatusCode::OK {
            return Self::Status;
        } else if exchange.request_headers().contains_key(AUTHORIZATION) {
            return Self::Authorization;
        } else if find_kind(exchange) == ContentKind::Other {
            return Self::Data;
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
            _ => Self::NoTtl,
        }
    }

    fn describe(self) -> &'static str {
        match self {
            Self::Write => "Forms and other writes",
            Self::Status => "Redirects, errors and WebSockets",
            Self::Authorization => "Requests with Authorization",
            Self::Data => "Data, such as JSON",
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

    /// What the application could change. Only what a guest got too may be called public.
    fn suggest_fix(self, ttl: HumanDuration) -> Option<String> {
        let header = format!("Cache-Control: public, max-age={}", ttl.get().as_secs());
        match self {
            Self::Forbidden | Self::NoTtl => {
                Some(format!("With those that are the same for everyone, send {header}"))
            }
            Self::Negotiated => Some("Let the application send Vary: Accept".to_owned()),
            Self::SetCookie => Some("Send Set-Cookie only when a session begins.".to_owned()),
            Self::VaryCookie => Some("Let the application send them without it.".to_owned()),
            Self::Write
            | Self::Status
            | Self::Authorization
            | Self::Data
            | Self::Personal
            | Self::Unstable
            | Self::Cookies
            | Self::NotCompared => None,
        }
    }
}

/// The requests with one cause.
#[derive(Default)]
struct Misses {
    count: usize,
    /// Their folders, or their cookies.
    examples: BTreeSet<String>,
}

fn format_share(count: usize, total: usize) -> String {
    format!("{} %", (count * 100 + total / 2) / total.max(1))
}

fn join_examples<'t>(mut examples: impl Iterator<Item = &'t String>) -> String {
    let first: Vec<&str> = examples.by_ref().take(MAX_EXAMPLES).map(String::as_str).collect();
    first.join(", ") + if examples.next().is_some() { " and more" } else { "" }
}

pub(super) fn format_report(
    estimator: &Estimator<'_>,
    plan: &Plan<'_>,
    file: &Path,
) -> Result<String, CommandError> {
    let hits = estimator.find_hits(plan)?;
    let total = hits.len();
    let mut lines = vec![format!(
        "Wrote {}. If a visitor like you came {} later, about {} of the requests would be hits; without it, {}.",
        file.display(),
        HumanDuration::from(estimator.gap),
        format_share(count_hits(&hits), total),
        format_share(count_hits(&estimator.default_hits), total),
    )];
    let busy_hits = estimator.count_busy_hits()?;
    if plan.rules.is_empty() && plan.hidden_cookies.is_empty() {
        lines.push("No rule would add hits, so the file only prepares for an outage.".to_owned());
    } else if busy_hits > count_hits(&estimator.default_hits) {
        let share = format_share(busy_hits, total);
        lines.push(format!("A busy site gains less: it would get {share} without the file."));
    }
    let mut gains = estimator.list_gains(&hits);
    for rule in &plan.rules {
        let count = gains.extract_if(.., |exchange| rule.covers(exchange)).count();
        let effect = match rule.remedy {
            Remedy::NoCookies => "Now requested without cookies.".to_owned(),
            Remedy::CodeTtl | Remedy::MediaTtl => format!("Cached for {}.", plan.ttl),
            Remedy::PageTtl => format!("Cached for {}, only for guests.", plan.ttl),
        };
        if count > 0 {
            let share = format_share(count, total);
            lines.push(format!("{share:>6}  {} {effect}", describe_evidence(rule)));
        }
    }
    lines.extend(list_cause_lines(estimator.evidence, plan, &hits));
    lines.push(format!("Next: meridian up {}", file.display()));
    Ok(lines.join("\n"))
}

fn list_cause_lines(evidence: &Evidence, plan: &Plan<'_>, hits: &[bool]) -> Vec<String> {
    let names = PathNames::new(&evidence.visit);
    let is_hidden = |name: &String| plan.hidden_cookies.iter().any(|cookie| cookie.name == *name);
    let mut by_cause: BTreeMap<Cause, Misses> = BTreeMap::new();
    for (exchange, _) in evidence.visit.iter().zip(hits).filter(|(_, is_hit)| !**is_hit) {
        let cause = Cause::find(exchange, evidence);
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
    causes.retain(|(_, misses)| misses.count * 100 >= hits.len());
    causes.sort_by_key(|(_, misses)| Reverse(misses.count));

    let mut lines = Vec::from_iter((!causes.is_empty()).then(|| "Not cached:".to_owned()));
    for (cause, misses) in causes.into_iter().take(MAX_CAUSES) {
        let share = format_share(misses.count, hits.len());
        let separator = if misses.examples.is_empty() { "" } else { ": " };
        let examples = join_examples(misses.examples.iter());
        lines.push(format!("{share:>6}  {}{separator}{examples}", cause.describe()));
        lines.extend(cause.suggest_fix(plan.ttl).map(|fix| format!("        {fix}")));
    }
    lines
}
