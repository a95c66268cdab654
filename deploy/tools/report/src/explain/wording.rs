//! Describes the codes of an explanation in words.

use std::collections::BTreeSet;

use meridian_control_wire::explain::{
    Explanation, INHERITED_BYPASS, MatchingRule, MatchingSelector, NextRequest, NotStored,
    StoredVariant,
};
use serde_json::Value;

use crate::traffic::wording::explain_reason;

/// The outcome of the next request, as `Cache-Status` names it.
pub fn name_outcome(next: &NextRequest) -> &str {
    next.fwd.as_deref().unwrap_or(&next.decision)
}

/// What happens to the next request.
pub fn describe_next(explanation: &Explanation) -> String {
    let next = &explanation.next;
    let verdict = explanation.outage.as_ref();
    let parent = verdict.and_then(|verdict| verdict.owner.as_ref().or(verdict.shield.as_ref()));
    let upstream = parent.map_or("the origin", String::as_str);
    let meaning = match name_outcome(next) {
        "hit" => "served from the cache",
        "bypass" => &describe_bypass(explanation),
        "uri-miss" => &match describe_uncached(explanation) {
            Some(cause) => format!("not cached, because {cause}. So it goes to {upstream}"),
            None => format!("not in the cache, so it goes to {upstream}"),
        },
        "miss" => {
            &format!("the cached response is for anonymous clients, so it goes to {upstream}")
        }
        "vary-miss" => &format!(
            "cached only for other values of {}. Visitors who send those get the cached response, \
             but this request goes to {upstream}",
            name_varying_headers(&explanation.stored)
        ),
        "stale" => &format!("expired, so it goes to {upstream}"),
        "partial" => &format!("only some ranges are cached, so it goes to {upstream}"),
        "request" => &format!("the request's Cache-Control sends it to {upstream}"),
        "redirect" => "a rule redirects it",
        "respond" => "a rule sends a fixed response",
        "unsatisfiable" => "504, because the request has only-if-cached",
        _ => "see `meridian help caching`",
    };
    let mut text = meaning.to_owned();
    let more = [
        (next.validates && !next.refreshes, "revalidates the cached response"),
        (next.refreshes, "served stale, and refreshed in the background"),
        (next.stale_may_stand_in, "served stale if the origin is down"),
    ];
    for (_, description) in more.iter().filter(|(applies, _)| *applies) {
        text.push_str("; ");
        text.push_str(description);
    }
    text
}

/// Says why the next request bypasses the cache. The last rule that sets `bypass` decides.
fn describe_bypass(explanation: &Explanation) -> String {
    let is_inherited = |rule: &&MatchingRule| rule.does.iter().any(|it| it == INHERITED_BYPASS);
    if let Some(MatchingRule { name, .. }) = explanation.rules.iter().rfind(is_inherited) {
        return format!(
            "the rule {name} keeps clients apart, but does not match the rewritten path"
        );
    }
    let request_rules = explanation.rules.iter().filter(|rule| !rule.asks_response);
    let deciding = request_rules.rev().find_map(|rule| Some((&rule.name, find_bypass(rule)?)));
    let control = explanation.purges.control.as_ref();
    match deciding {
        Some((name, true)) => format!("the rule {name} skips the cache"),
        _ if control.is_some_and(|control| control.lagging && control.loss == "fail_closed") => {
            "the edge may have missed purges, and control_loss is fail_closed".to_owned()
        }
        _ => "this request cannot be cached".to_owned(),
    }
}

/// The headers in `Vary`. The edge converts between codings, so that one comes only alone.
fn name_varying_headers(stored: &[StoredVariant]) -> String {
    let names = stored.iter().flat_map(|variant| variant.vary.split(',')).map(str::trim);
    let mut names = BTreeSet::from_iter(names.filter(|name| !name.is_empty()));
    if names.len() > 1 {
        names.retain(|name| !name.eq_ignore_ascii_case("accept-encoding"));
    }
    if names.is_empty() {
        return "its request headers".to_owned();
    }
    format!("{} (Vary)", Vec::from_iter(names).join(" or "))
}

/// Why the last response was not cached, if the edge remembers one.
pub fn describe_uncached(explanation: &Explanation) -> Option<String> {
    let NotStored { reason, header, .. } = explanation.not_stored.as_ref()?;
    if let Some(header) = header {
        return Some(format!("it has {header}: {reason}"));
    }
    let bypassing = explanation.rules.iter().filter(|rule| find_bypass(rule) == Some(true));
    let names: Vec<_> = bypassing.map(|rule| rule.name.as_str()).collect();
    if reason == "rule" && !names.is_empty() {
        return Some(format!("the rule {} has bypass", names.join(" or ")));
    }
    Some(explain_reason(reason))
}

/// The value of `bypass` in a rule, from the edge's description of its effects.
fn find_bypass(rule: &MatchingRule) -> Option<bool> {
    rule.does.iter().find_map(|effect| match effect.as_str() {
        "bypass" => Some(true),
        "no bypass" => Some(false),
        _ => None,
    })
}

/// The purges that have affected a cached response.
pub fn describe_purges(stored: &StoredVariant) -> Vec<String> {
    stored.selectors.iter().filter_map(describe_purge).collect()
}

fn describe_purge(matching: &MatchingSelector) -> Option<String> {
    let (purge, action) = match matching.effect.as_deref()? {
        "purged" => (matching.hard.as_ref()?, "purged by"),
        "outdated" => (matching.soft.as_ref()?, "marked stale by a soft purge of"),
        "kept" => (matching.hard.as_ref().or(matching.soft.as_ref())?, "kept by a purge of"),
        _ => return None,
    };
    let exception = if matching.except_immutable { " except immutable files" } else { "" };
    let id = purge.id.as_ref().map(|id| format!(" (purge id {id})")).unwrap_or_default();
    Some(format!("{action} {}{exception}{id}", format_selector(&matching.selector)))
}

/// The selectors that would purge a cached response, unless a purge has done so already.
pub fn describe_selectors(stored: &StoredVariant) -> Option<String> {
    if stored.standing != "current" || stored.selectors.is_empty() {
        return None;
    }
    let plain = stored.selectors.iter().filter(|item| !item.except_immutable);
    let all: Vec<_> = plain.map(|item| format_selector(&item.selector)).collect();
    Some(format!("{}, or a prefix of its path", all.join(", ")))
}

/// Formats `{"tag":"news"}` as `tag:news`.
fn format_selector(selector: &Value) -> String {
    let only = selector.as_object().and_then(|selector| selector.iter().next());
    match only {
        Some((kind, Value::String(text))) => format!("{kind}:{text}"),
        Some((kind, _)) => kind.clone(),
        None => selector.to_string(),
    }
}
