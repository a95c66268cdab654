//! Conditions that never match, or match more or less than they seem to.

use crate::edge::Site;
use crate::edge::site_warnings::coverage::{covers, excludes_host, excludes_paths};
use crate::host_pattern::HostPattern;
use crate::site_rule::{FieldTest, SiteRule, When};
use crate::violation::{KeyPath, Violation};

/// Warns about `when` and `unless` of the `rule` at `at`.
pub(super) fn add_condition_warnings(
    site: &Site,
    rule: &SiteRule,
    at: &KeyPath<'_>,
    warnings: &mut Vec<Violation>,
) {
    let when = &rule.when;
    add_when_warnings(site, when, &at.key("when"), warnings);
    if rule.redirect.is_none() {
        add_directory_warnings(when, &at.key("when"), warnings);
    }
    let Some(unless) = &rule.unless else { return };
    let at = at.key("unless");
    add_when_warnings(site, unless, &at, warnings);
    add_directory_warnings(unless, &at, warnings);
    if covers(unless, when) {
        warnings.push(at.error("matches whenever when does: the rule never applies"));
    } else if excludes_paths(unless, when) {
        warnings.push(at.key("path").error("has no effect: when.path matches none of these paths"));
    }
}

/// Warns about the conditions at `at`, of a rule or of a function.
pub(super) fn add_when_warnings(
    site: &Site,
    when: &When,
    at: &KeyPath<'_>,
    warnings: &mut Vec<Violation>,
) {
    for key in when.list_empty_keys() {
        let text = "is empty, so it matches every request: add an entry, or remove the key";
        warnings.push(at.key(key).error(text));
    }
    add_port_warnings(&when.host, &at.key("host"), warnings);
    for (index, host) in when.host.iter().enumerate().filter(|(_, host)| !has_port(host)) {
        if !site.default && site.hosts.iter().all(|own| excludes_host(own, host)) {
            let text = "never matches: it is not among the hosts of the site";
            warnings.push(at.key("host").index(index).invalid(host, text));
        }
    }
    for (index, path) in when.path.iter().enumerate() {
        let text = match path.as_str().strip_suffix("/.*") {
            Some(prefix) if !prefix.is_empty() => suggest_star(prefix),
            _ if path.as_str().contains('#') => {
                "never matches: clients send no fragment".to_owned()
            }
            _ => continue,
        };
        warnings.push(at.key("path").index(index).invalid(path, text));
    }
    for (index, regex) in when.path_regex.iter().enumerate() {
        if regex.as_str().contains("\\?") || regex.literal_prefix().starts_with(|c| c != '/') {
            let text = "never matches: a path starts with / and has no query";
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
    add_test_warnings(&when.header, str::eq_ignore_ascii_case, &at.key("header"), warnings);
    add_test_warnings(&when.query, str::eq, &at.key("query"), warnings);
    let here = at.key("response_header");
    add_test_warnings(&when.response_header, str::eq_ignore_ascii_case, &here, warnings);
}

/// Warns about `/api/`, which is a prefix in nginx.
fn add_directory_warnings(when: &When, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    if when.path.iter().any(|path| path.wildcard_count() > 0) {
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

/// Warns about conditions on headers or parameters.
fn add_test_warnings(
    tests: &[FieldTest],
    is_same_name: fn(&str, &str) -> bool,
    at: &KeyPath<'_>,
    warnings: &mut Vec<Violation>,
) {
    for (index, test) in tests.iter().enumerate() {
        let contradicts = |other: &FieldTest| {
            is_same_name(&test.name, &other.name)
                && (test.present == Some(false)) != (other.present == Some(false))
        };
        let text = if test.name.contains('*') {
            "is read literally: * is no wildcard in this name"
        } else if tests.iter().take(index).any(contradicts) {
            "never matches: all entries must match, but it cannot be both present and absent"
        } else {
            continue;
        };
        warnings.push(at.index(index).key("name").invalid(&test.name, text));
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
