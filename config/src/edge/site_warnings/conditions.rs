//! Conditions that never match, or match more or less than they seem to.

use crate::edge::Site;
use crate::edge::site_warnings::coverage::{covers, excludes_host, excludes_paths};
use crate::host_pattern::HostPattern;
use crate::site_rule::value_matcher::ANY_PARAMETER;
use crate::site_rule::{FieldTest, SiteRule, When};
use crate::violation::{KeyPath, Violation};

/// Warns about `when` and `unless` of the `rule` at `at`.
pub(super) fn add_condition_warnings(
    site: &Site,
    rule: &SiteRule,
    at: &KeyPath<'_>,
    warnings: &mut Vec<Violation>,
) {
    if !rule.is_access_rule() {
        warnings.extend(list_void_conditions(site, rule, at));
    }
    let when = &rule.when;
    add_when_warnings(when, &at.key("when"), warnings);
    if rule.redirect.is_none() {
        add_directory_warnings(when, &at.key("when"), warnings);
    }
    let Some(unless) = &rule.unless else { return };
    let at = at.key("unless");
    add_when_warnings(unless, &at, warnings);
    add_directory_warnings(unless, &at, warnings);
    if !covers(unless, when) && excludes_paths(unless, when) {
        warnings.push(at.key("path").error("has no effect: when.path matches none of these paths"));
    }
}

/// The conditions of the `rule` at `at` that no request meets. In an access rule they are errors.
pub(super) fn list_void_conditions(
    site: &Site,
    rule: &SiteRule,
    at: &KeyPath<'_>,
) -> Vec<Violation> {
    let mut found = Vec::new();
    add_void_entries(site, &rule.when, &at.key("when"), &mut found);
    if let Some(unless) = &rule.unless {
        let at = at.key("unless");
        add_void_entries(site, unless, &at, &mut found);
        if covers(unless, &rule.when) {
            found.push(at.error("matches whenever when does: the rule never applies"));
        }
    }
    found
}

/// Adds the entries at `at`, of a rule or of a function, that certainly never match.
pub(super) fn add_void_entries(
    site: &Site,
    when: &When,
    at: &KeyPath<'_>,
    found: &mut Vec<Violation>,
) {
    add_port_warnings(&when.host, &at.key("host"), found);
    for (index, host) in when.host.iter().enumerate().filter(|(_, host)| !has_port(host)) {
        if !site.default && site.hosts.iter().all(|own| excludes_host(own, host)) {
            let text = "never matches: it is not among the hosts of the site";
            found.push(at.key("host").index(index).invalid(host, text));
        }
    }
    for (index, path) in
        when.path.iter().enumerate().filter(|(_, path)| path.as_str().contains('#'))
    {
        let text = "never matches: clients send no fragment";
        found.push(at.key("path").index(index).invalid(path, text));
    }
    for (index, regex) in when.path_regex.iter().enumerate() {
        if needs_query(regex.as_str()) || regex.literal_prefix().starts_with(|c| c != '/') {
            let text = "never matches: a path starts with / and has no query";
            found.push(at.key("path_regex").index(index).invalid(regex, text));
        }
    }
    add_contradictions(&when.header, str::eq_ignore_ascii_case, &at.key("header"), found);
    add_contradictions(&when.query, str::eq, &at.key("query"), found);
    let here = at.key("response_header");
    add_contradictions(&when.response_header, str::eq_ignore_ascii_case, &here, found);
}

/// Whether `regex` matches only text with a `?`, unlike `^/a(\?|$)`.
fn needs_query(regex: &str) -> bool {
    regex.split_once("\\?").is_some_and(|(before, after)| {
        !before.contains(['(', '[']) && !regex.contains('|') && !after.starts_with(['?', '*', '{'])
    })
}

/// Warns about the conditions at `at`, of a rule or of a function, that match less than they seem to.
pub(super) fn add_when_warnings(when: &When, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    for (index, path) in when.path.iter().enumerate() {
        if let Some(prefix) = path.as_str().strip_suffix("/.*").filter(|prefix| !prefix.is_empty())
        {
            warnings.push(at.key("path").index(index).invalid(path, suggest_star(prefix)));
        }
    }
    for (index, regex) in when.path_regex.iter().enumerate() {
        if regex.as_str().contains("\\?") && !needs_query(regex.as_str()) {
            let text = "is compared with the path, which has no query";
            warnings.push(at.key("path_regex").index(index).invalid(regex, text));
        }
    }
    for (index, test) in when.header.iter().enumerate() {
        let value = test.equals.as_ref().or(test.matches.as_ref());
        if test.name.eq_ignore_ascii_case("cookie")
            && value.is_some_and(|pattern| !pattern.starts_with('*'))
        {
            let text = "misses clients with further cookies: use the condition cookie";
            warnings.push(at.key("header").index(index).error(text));
        }
    }
    let tests = [
        ("header", &when.header),
        ("query", &when.query),
        ("response_header", &when.response_header),
    ];
    for (key, tests) in tests {
        for (index, test) in tests.iter().enumerate().filter(|(_, test)| test.name.contains('*')) {
            if key == "query" && test.name == ANY_PARAMETER {
                continue;
            }
            let text = "is read literally: * is no wildcard in this name";
            warnings.push(at.key(key).index(index).key("name").invalid(&test.name, text));
        }
    }
}

/// Warns about `/api/`, which is a prefix in nginx.
fn add_directory_warnings(when: &When, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    // A rule that excludes queries lists exact URLs.
    let has_exact_urls = when.query.iter().any(|test| test.name == ANY_PARAMETER);
    if has_exact_urls || when.path.iter().any(|path| path.wildcard_count() > 0) {
        return;
    }
    for (index, path) in when.path.iter().enumerate() {
        if let Some(prefix) = path.as_str().strip_suffix('/').filter(|prefix| !prefix.is_empty()) {
            warnings.push(at.key("path").index(index).invalid(path, suggest_star(prefix)));
        }
    }
}

fn suggest_star(prefix: &str) -> String {
    format!("is not a prefix: write \"{prefix}/*\" for all paths below it")
}

/// Adds the conditions on headers or parameters that exclude an earlier one.
fn add_contradictions(
    tests: &[FieldTest],
    is_same_name: fn(&str, &str) -> bool,
    at: &KeyPath<'_>,
    found: &mut Vec<Violation>,
) {
    for (index, test) in tests.iter().enumerate() {
        let contradicts = |other: &FieldTest| {
            is_same_name(&test.name, &other.name)
                && (test.present == Some(false)) != (other.present == Some(false))
        };
        if tests.iter().take(index).any(contradicts) {
            let text =
                "never matches: all entries must match, but it cannot be both present and absent";
            found.push(at.index(index).key("name").invalid(&test.name, text));
        }
    }
}

/// Warns about the entries of `hosts` that have a port.
pub(super) fn add_port_warnings(
    hosts: &[HostPattern],
    at: &KeyPath<'_>,
    warnings: &mut Vec<Violation>,
) {
    for (index, host) in hosts.iter().enumerate().filter(|(_, host)| has_port(host)) {
        let text = "never matches: write the host without a port, and an IPv6 address in brackets";
        warnings.push(at.index(index).invalid(host, text));
    }
}

fn has_port(host: &HostPattern) -> bool {
    host.as_str().contains(':') && !host.as_str().ends_with(']')
}
