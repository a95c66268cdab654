//! `rewrite` of a rule: changes the path for the cache key and the origin.

use crate::pattern::PathPattern;
use crate::site_rule::template::{TemplatePart, find_capture_error, parse_template};
use crate::site_rule::when::When;
use crate::violation::{KeyPath, Violation};

/// Checks the rewrite target `to` of a rule with the conditions `when`. An empty string cancels the
/// rewrite of an earlier rule.
pub(crate) fn check(to: &str, when: &When, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    let error = match parse_template(to) {
        Ok(parts) => find_capture_error(&parts, when).or_else(|| find_path_error(to, &parts)),
        Err(reason) => Some(reason),
    };
    errors.extend(error.map(|rule| at.invalid(&to, rule)));
}

/// An example of a path that `to` produces from a path that matches `from`.
fn sample_target(to: &[TemplatePart], from: &PathPattern) -> String {
    let sample = from.as_str().replace('*', "x");
    let sample = if sample.starts_with('/') { sample } else { format!("/{sample}") };
    let captures = from.captures(&sample).unwrap_or_default();
    let expand = |part: &TemplatePart| match part {
        TemplatePart::Text(text) => text.clone(),
        TemplatePart::Capture(index) => {
            captures.get(*index).copied().unwrap_or_default().to_owned()
        }
        TemplatePart::Path => sample.clone(),
        TemplatePart::Host | TemplatePart::Query => "x".to_owned(),
    };
    let target: String = to.iter().map(expand).collect();
    target.split('?').next().unwrap_or_default().to_owned()
}

/// Whether the rewritten path no longer matches `when`. The rule's cache settings then have no
/// effect, because responses follow the rules for the new path.
pub(crate) fn leaves_rule(to: &str, when: &When) -> bool {
    let Ok(to) = parse_template(to) else { return false };
    let paths = &when.path;
    let stays = |from: &PathPattern| {
        let path = sample_target(&to, from);
        paths.iter().any(|pattern| pattern.matches(&path))
    };
    !to.is_empty() && when.has_path() && !paths.iter().any(stays)
}

fn find_path_error(to: &str, parts: &[TemplatePart]) -> Option<String> {
    let is_path =
        to.is_empty() || to.starts_with('/') || parts.first() == Some(&TemplatePart::Path);
    if !is_path {
        return Some(
            "must be a path, such as \"/new/$1\": use redirect for other hosts".to_owned(),
        );
    }
    to.contains('#').then(|| "must not have a '#': browsers never send the fragment".to_owned())
}
