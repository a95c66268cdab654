//! What a GET for one URL receives while no origin is reachable. It uses the same decisions as a request.

use std::time::Duration;

use http::{Method, StatusCode, header};
use meridian_config::control_loss::ControlLoss;
use meridian_control_wire::outage::{Fix, Verdict};
use meridian_edge_rules::decide::{Decision, Lookup};
use meridian_edge_rules::exchange::RequestView;
use meridian_edge_rules::fallback::Failure;
use meridian_edge_rules::last_resort::is_kept_status;
use meridian_edge_rules::time::Now;

use crate::admin::resolve::{Question, Resolved};
use crate::http::destination::Destination;
use crate::range::slices::has_all_slices;
use crate::site::evaluate;
use crate::site::fallback::{Fallback, find_last_resort_time};
use crate::state::Edge;
use crate::store::Stored;
use crate::store::header_lines::Fields as _;
use crate::store::key::CacheKey;
use crate::store::key_history::Loss;

pub(super) fn fail(reason: &str, fix: Option<Fix>) -> Verdict {
    Verdict { seconds_left: Some(0), reason: reason.to_owned(), fix, ..Verdict::default() }
}

/// The verdict, and the response if it is a page that survives. `any_variant`: ignore `Vary`.
pub(super) fn judge_url(
    edge: &Edge,
    resolved: &Resolved<'_>,
    question: &Question,
    any_variant: bool,
) -> (Verdict, Option<Stored>) {
    let (Resolved { key, variants, .. }, now) = (resolved, edge.clock.now());
    if let Some(verdict) = judge_rules(resolved, question, now) {
        return (verdict, None);
    }
    let candidates: Vec<Stored> = if any_variant {
        variants.iter().filter_map(|stored| edge.store.usable(key, stored, now)).collect()
    } else {
        match edge.store.select(key, variants, &question.headers, now) {
            Lookup::Found(stored) => vec![stored],
            Lookup::VaryMiss => return (fail("variant", None), None),
            Lookup::UriMiss => Vec::new(),
        }
    };
    let request = RequestView { method: &Method::GET, headers: &question.headers };
    let judged = candidates
        .into_iter()
        .map(|stored| (judge_response(edge, resolved, &request, &stored, now), stored));
    let Some((verdict, stored)) = judged.max_by_key(|(verdict, _)| verdict.seconds_left) else {
        return (explain_absence(edge, resolved), None);
    };
    let is_page = verdict.survives && is_html(&stored);
    (Verdict { is_page, ..verdict }, is_page.then_some(stored))
}

/// The verdict for a request that does not use the cache.
fn judge_rules(resolved: &Resolved<'_>, question: &Question, now: Now) -> Option<Verdict> {
    let Resolved { site, matched, function, .. } = resolved;
    let fetches = function.as_ref().map(|function| function.fetched.as_ref().map(Vec::len));
    if resolved.find_rule_decision().is_some() || fetches == Some(Some(0)) {
        Some(Verdict { survives: true, reason: "rule".to_owned(), ..Verdict::default() })
    } else if fetches.is_some_and(|count| count != Some(1)) {
        Some(fail("function", None))
    } else if site.rules.bypasses(*matched) || Destination::resolve(&question.target).is_ambiguous()
    {
        Some(fail("bypass", None))
    } else {
        (site.lost(*matched, now.mono) == Some(ControlLoss::FailClosed))
            .then(|| fail("control-loss", None))
    }
}

fn judge_response(
    edge: &Edge,
    resolved: &Resolved<'_>,
    request: &RequestView<'_>,
    stored: &Stored,
    now: Now,
) -> Verdict {
    let (Resolved { site, matched, .. }, head) = (resolved, stored.head());
    if head.status.is_server_error() {
        return fail("error-status", None);
    }
    if stored.is_withdrawn() {
        return fail("withdrawn", None);
    }
    if !stored.body().is_whole() && !has_all_slices(edge, stored) {
        return fail("partial", Some(Fix::Seed));
    }
    let as_copy = find_last_resort_time(site, *matched, stored, now);
    let check = |stale: &Stored| {
        Fallback::check(site, *matched, &edge.store, stale, Failure::Disconnected, now)
    };
    let grant =
        head.stale_while_revalidate.max(head.stale_if_error).max(head.stale_if_disconnected);
    let as_stale = head.time_left(grant.get().min(site.policy.stale_max), now);
    let (reason, left) =
        match evaluate::decision(site, *matched, request, Lookup::Found(stored.clone()), now) {
            Decision::Serve { ttl, .. } => {
                (if ttl > 0 { "fresh" } else { "stale" }, as_stale.max(as_copy))
            }
            Decision::Forward(forward) => match forward.stale.as_ref().and_then(check) {
                Some(fallback) if fallback.is_last_resort() => ("last-resort", as_copy),
                Some(_) => ("stale", as_stale.max(as_copy)),
                None => ("", Duration::ZERO),
            },
            Decision::Unsatisfiable => ("", Duration::ZERO),
        };
    let fix = suggest_fix(resolved, stored);
    if left.is_zero() {
        return fail(explain_expiry(stored), fix);
    }
    let seconds_left = Some(left.as_secs() + u64::from(left.subsec_nanos() > 0));
    Verdict { survives: true, seconds_left, reason: reason.to_owned(), fix, ..Verdict::default() }
}

fn explain_expiry(stored: &Stored) -> &'static str {
    match stored.head() {
        head if head.status.is_client_error() => "error-status",
        head if head.has_last_resort() => "expired",
        head if head.no_cache => "no-cache",
        head if head.must_revalidate => "must-revalidate",
        _ => "expired",
    }
}

fn suggest_fix(resolved: &Resolved<'_>, stored: &Stored) -> Option<Fix> {
    let head = stored.head();
    let can_be_copy = is_kept_status(head.status) && stored.body().is_whole();
    can_be_copy
        .then(|| if head.has_last_resort() { Fix::LastResort } else { suggest_copy(resolved) })
}

/// Where the rule exists, only a request without cookies is missing.
fn suggest_copy(resolved: &Resolved<'_>) -> Fix {
    if resolved.site.rules.has_last_resort(resolved.matched) { Fix::Seed } else { Fix::LastResort }
}

fn explain_absence(edge: &Edge, resolved: &Resolved<'_>) -> Verdict {
    let loss = edge.store.find_loss(&resolved.key).map(|loss| match loss {
        Loss::Evicted => "evicted",
        Loss::Purged => "purged",
    });
    let refusal = edge.not_stored.last(&CacheKey::from(resolved.key.as_str()));
    let can_be_copy = refusal.and_then(|refusal| refusal.status).is_some_and(is_kept_status);
    match refusal.map(|refusal| refusal.why.0) {
        Some("no-lifetime" | "no-validator") if !can_be_copy => fail("status", None),
        Some(reason @ ("no-lifetime" | "no-validator")) => {
            fail(loss.unwrap_or(reason), Some(suggest_copy(resolved)))
        }
        Some(reason @ "set-cookie") => fail(reason, Some(Fix::StripCookie)),
        Some(reason @ ("cookie" | "identity-header" | "no-room" | "incomplete")) => {
            fail(reason, Some(Fix::Seed))
        }
        None | Some("last-resort" | "server-error" | "unknown-fill") => {
            fail(loss.unwrap_or("not-cached"), Some(Fix::Seed))
        }
        Some(reason) => fail(reason, None),
    }
}

fn is_html(stored: &Stored) -> bool {
    let headers = stored.head().headers.to_map();
    let start = headers.get(header::CONTENT_TYPE).and_then(|value| value.as_bytes().get(..9));
    stored.head().status == StatusCode::OK
        && start.is_some_and(|start| start.eq_ignore_ascii_case(b"text/html"))
}
