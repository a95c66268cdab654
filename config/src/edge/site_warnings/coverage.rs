//! Compares conditions without a request. Each answer is `true` only if that is certain.

use crate::host_pattern::HostPattern;
use crate::pattern::{PathPattern, glob_match};
use crate::site_rule::{SiteRule, When, status_range};

/// Whether `outer` matches whenever `inner` does.
pub(super) fn covers_rule(outer: &SiteRule, inner: &SiteRule) -> bool {
    let is_exempt_too = |exempt: &When| {
        excludes_paths(exempt, &inner.when)
            || inner.unless.as_ref().is_some_and(|unless| covers(unless, exempt))
    };
    covers(&outer.when, &inner.when) && outer.unless.as_ref().is_none_or(is_exempt_too)
}

/// Whether `outer` matches whenever `inner` does.
pub(super) fn covers(outer: &When, inner: &When) -> bool {
    let When {
        path,
        path_regex,
        ignore_case,
        host,
        method,
        cookie,
        network,
        country,
        header,
        query,
        status,
        kind,
        response_header,
        form: _,
    } = outer;
    let has_case = *ignore_case || !inner.ignore_case;
    // A star in the inner pattern is matched as text, which only a star in the outer one can do.
    let covers_path =
        |outer: &PathPattern, inner: &PathPattern| has_case && outer.matches(inner.as_str());
    let covers_status = |outer: &String, inner: &String| {
        let ranges = status_range(outer).zip(status_range(inner));
        ranges.is_some_and(|(outer, inner)| outer.0 <= inner.0 && inner.1 <= outer.1)
    };
    let is_any_path = || path.iter().any(|pattern| matches!(pattern.as_str(), "*" | "/*"));
    (covers_list(path, &inner.path, covers_path) || is_any_path())
        && covers_list(path_regex, &inner.path_regex, |outer, inner| has_case && outer == inner)
        && covers_list(host, &inner.host, |outer, inner| outer.matches(inner.as_str()))
        && covers_list(method, &inner.method, PartialEq::eq)
        && covers_list(cookie, &inner.cookie, |outer, inner| has_case && outer == inner)
        && (network.is_empty() || *network == inner.network)
        && covers_list(country, &inner.country, PartialEq::eq)
        && covers_list(status, &inner.status, covers_status)
        && covers_list(kind, &inner.kind, PartialEq::eq)
        && header.iter().all(|test| inner.header.contains(test))
        && query.iter().all(|test| inner.query.contains(test))
        && response_header.iter().all(|test| inner.response_header.contains(test))
}

/// Compares lists of which one matching entry is enough. An empty list is no condition.
fn covers_list<T>(outer: &[T], inner: &[T], covers: impl Fn(&T, &T) -> bool) -> bool {
    let is_covered = |inner| outer.iter().any(|outer| covers(outer, inner));
    outer.is_empty() || !inner.is_empty() && inner.iter().all(is_covered)
}

/// Whether no path matches both `one` and `other`.
pub(super) fn excludes_paths(one: &When, other: &When) -> bool {
    let excludes_all = |first: &PathPattern| {
        other.path.iter().all(|second| excludes_pattern(first.as_str(), second.as_str()))
    };
    !one.path.is_empty() && !other.path.is_empty() && one.path.iter().all(excludes_all)
}

fn excludes_pattern(one: &str, other: &str) -> bool {
    // Different spellings of such characters may be the same path.
    let is_plain = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'%');
    if !is_plain(one) || !is_plain(other) {
        return false;
    }
    let one = one.to_ascii_lowercase();
    let other = other.to_ascii_lowercase();
    let Some((start, _)) = one.split_once('*') else { return !glob_match(&other, &one) };
    let Some((other_start, _)) = other.split_once('*') else { return !glob_match(&one, &other) };
    let [end, other_end] = [&one, &other].map(|text| text.rsplit('*').next().unwrap_or_default());
    let shares_start = start.starts_with(other_start) || other_start.starts_with(start);
    let shares_end = end.ends_with(other_end) || other_end.ends_with(end);
    !shares_start || !shares_end
}

/// Whether no host matches both `one` and `other`.
pub(super) fn excludes_host(one: &HostPattern, other: &HostPattern) -> bool {
    !one.matches(other.as_str()) && !other.matches(one.as_str())
}
