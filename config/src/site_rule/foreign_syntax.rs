//! Detects syntax from nginx, Varnish and shells, which would be read literally here and match
//! nothing.

use crate::host_pattern::HostPattern;
use crate::pattern::PathPattern;
use crate::violation::{KeyPath, Violation};

/// Expands the alternatives in `*.{css,js}` or `*(a|b)*` into separate patterns.
fn expand_choice(pattern: &str) -> Option<Vec<String>> {
    [('{', ',', '}'), ('(', '|', ')')].into_iter().find_map(|(open, separator, close)| {
        let (before, rest) = pattern.split_once(open)?;
        let (inside, after) = rest.split_once(close)?;
        let choices =
            inside.split(separator).map(|choice| format!("{before}{}{after}", choice.trim()));
        inside.contains(separator).then(|| choices.collect())
    })
}

/// Whether `pattern` has characters that only make sense in a regular expression.
fn is_regex(pattern: &str) -> bool {
    let has_class = pattern.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
    pattern.starts_with('^')
        || pattern.ends_with('$')
        || pattern.contains(['|', '\\'])
        || ["(.*", "(.+", "(?"].iter().any(|part| pattern.contains(part))
        || has_class.is_some_and(|(class, _)| class.contains('-') || class.starts_with('^'))
}

/// Suggests the correct syntax for a list entry. `regex_advice` is the advice for a regular
/// expression.
fn suggest_fix(pattern: &str, regex_advice: &str) -> Option<String> {
    match expand_choice(pattern) {
        Some(all) if !all.iter().any(|choice| is_regex(choice)) => {
            Some(format!("has alternatives, but only * is special: write {all:?}"))
        }
        Some(_) | None => is_regex(pattern).then(|| {
            format!("looks like a regular expression, but only * is special: {regex_advice}")
        }),
    }
}

pub(super) fn check_paths(patterns: &[PathPattern], at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    for (index, pattern) in patterns.iter().map(PathPattern::as_str).enumerate() {
        let advice = suggest_fix(pattern, "use path_regex").or_else(|| {
            let advice = if pattern.contains('?') {
                "never matches, because a path has no query: use the condition query"
            } else if pattern.contains("/{") || pattern.contains("/:") {
                "has a placeholder, but only * is special: write * in its place"
            } else {
                return None;
            };
            Some(advice.to_owned())
        });
        errors.extend(advice.map(|advice| at.index(index).foreign_syntax(&pattern, advice)));
    }
}

/// Checks patterns for the names of cookies or query parameters.
pub(crate) fn check_names(patterns: &[String], at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    for (index, pattern) in patterns.iter().enumerate() {
        let advice = suggest_fix(pattern, "list each name").or_else(|| {
            let star = pattern.contains("_.*").then(|| pattern.replace("_.*", "_*"))?;
            Some(format!("looks like a regular expression, but only * is special: write {star:?}"))
        });
        errors.extend(advice.map(|advice| at.index(index).foreign_syntax(pattern, advice)));
    }
}

/// Checks `matches` of a header or parameter.
pub(super) fn check_value_pattern(pattern: &str, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    if expand_choice(pattern).is_some() || is_regex(pattern) || pattern.starts_with(".*") {
        let advice = "looks like a regular expression, but only * is special: use regex or one_of, \
                      or for cookies the condition cookie = [\"a\", \"b\"]";
        errors.push(at.foreign_syntax(&pattern, advice));
    }
}

pub(crate) fn check_hosts(hosts: &[HostPattern], at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    for (index, host) in hosts.iter().map(HostPattern::as_str).enumerate() {
        let advice = match host.strip_prefix('.') {
            Some(name) => format!("never matches: write \"{name}\", \"*.{name}\""),
            None if host == "_" => "never matches: default = true serves all hosts".to_owned(),
            None => continue,
        };
        errors.push(at.index(index).foreign_syntax(&host, advice));
    }
}
