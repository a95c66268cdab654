//! `try_files` of a site or a rule: the paths that the origin is asked for, until one exists.

use crate::checks::check_unique;
use crate::site_rule::SiteRule;
use crate::violation::{KeyPath, Violation};

/// The start of a candidate that depends on the request.
pub const PATH_VARIABLE: &str = "$path";

/// Each candidate may cost a request to the origin, and one to an auth service.
const MAX_CANDIDATES: usize = 8;
const MAX_LENGTH: usize = 200;

pub(crate) fn check_candidates(list: &[String], at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    if list.len() > MAX_CANDIDATES {
        errors.push(at.error(format!("must have at most {MAX_CANDIDATES} entries")));
    }
    check_unique(at, None, list.iter().map(String::as_str), errors);
    for (index, candidate) in list.iter().enumerate() {
        let here = at.index(index);
        if candidate.len() > MAX_LENGTH {
            errors.push(here.error(format!("must have at most {MAX_LENGTH} characters")));
        }
        errors.extend(find_error(candidate).map(|rule| here.invalid(candidate, rule)));
    }
}

pub(super) fn check_try_files(rule: &SiteRule, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    let Some(list) = &rule.try_files else { return };
    let at = at.key("try_files");
    check_candidates(list, &at, errors);
    for (index, candidate) in list.iter().enumerate() {
        if rule.is_route() && candidate.starts_with('/') && !rule.when.matches_path(candidate) {
            let message = "must be a path that this rule matches: its rewrite applies afterwards";
            errors.push(at.index(index).invalid(candidate, message));
        }
    }
}

/// Accepts only text that has one spelling, so that rules, purges and origins read the same path.
fn find_error(candidate: &str) -> Option<&'static str> {
    let text = match candidate.strip_prefix(PATH_VARIABLE) {
        Some(suffix) if suffix.is_empty() || suffix.starts_with(['.', '/']) => suffix,
        _ if candidate.starts_with('/') => candidate,
        _ if candidate.starts_with("$uri") => return Some("must have $path in place of $uri"),
        _ if candidate.starts_with('@') => return Some("must be a path: use fallback_origin"),
        _ if candidate.starts_with('=') => {
            return Some("must be a path: the response is a 404 if none exists");
        }
        _ => return Some("must be like \"$path\", \"$path.html\", \"$path/\" or \"/index.html\""),
    };
    if !text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/.-_~".contains(&byte)) {
        return Some("must have only letters, digits and /.-_~ apart from $path at its start");
    }
    let is_odd = text.contains("//") || text.split('/').any(|name| name.ends_with('.'));
    is_odd.then_some("must not have an empty segment, or one that ends with a dot")
}
