//! `delta` of a rule: the paths of the other versions of a file.

use crate::site_rule::SiteRule;
use crate::site_rule::condition::Condition;
use crate::site_rule::template::{TemplatePart, find_capture_error, parse_template};
use crate::violation::{KeyPath, Violation};

pub(super) fn check_delta(rule: &SiteRule, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    let Some(pattern) = &rule.delta else { return };
    let here = at.key("delta");
    let error = match parse_template(pattern) {
        Ok(parts) => {
            find_capture_error(&parts, &rule.when).or_else(|| find_path_error(pattern, &parts))
        }
        Err(reason) => Some(reason),
    };
    errors.extend(error.map(|rule| here.invalid(pattern, rule)));
    let others = rule.conditions().filter(|condition| {
        !condition.needs_response()
            && !matches!(condition, Condition::Path(_) | Condition::PathRegex(_))
    });
    for key in others.map(Condition::name) {
        let rule = format!("may depend on the path only, not on {key}");
        errors.push(here.error(rule).with(&at.key("when").key(key)));
    }
}

fn find_path_error(pattern: &str, parts: &[TemplatePart]) -> Option<String> {
    let is_path = (pattern.starts_with('/')
        || matches!(parts.first(), None | Some(TemplatePart::Path)))
        && pattern.is_ascii()
        && !pattern.contains(['?', '#'])
        && !parts.iter().any(|part| matches!(part, TemplatePart::Host | TemplatePart::Query));
    let rule = "must be a URL-encoded path without host and query, such as \"/assets/$1-*.js\"";
    (!is_path).then(|| rule.to_owned())
}
