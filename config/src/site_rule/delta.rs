//! `delta` of a rule: the paths of the other versions of a file.

use crate::site_rule::SiteRule;
use crate::site_rule::condition::Condition;
use crate::site_rule::template::{Piece, missing_star, pieces};
use crate::violation::{KeyPath, Violation};

pub(super) fn check_delta(rule: &SiteRule, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
    let Some(pattern) = &rule.delta else { return };
    let here = at.key("delta");
    let broken = match pieces(pattern) {
        Ok(pieces) => missing_star(&pieces, &rule.when).or_else(|| check_path(pattern, &pieces)),
        Err(why) => Some(why),
    };
    found.extend(broken.map(|rule| here.breaks(pattern, rule)));
    let others = rule.conditions().filter(|condition| {
        !condition.needs_response()
            && !matches!(condition, Condition::Path(_) | Condition::PathRegex(_))
    });
    for key in others.map(Condition::name) {
        let rule = format!("may depend on the path only, not on {key}");
        found.push(here.lacks(rule).with(&at.key("when").key(key)));
    }
}

fn check_path(pattern: &str, pieces: &[Piece]) -> Option<String> {
    let is_path = (pattern.starts_with('/') || matches!(pieces.first(), None | Some(Piece::Path)))
        && pattern.is_ascii()
        && !pattern.contains(['?', '#'])
        && !pieces.iter().any(|piece| matches!(piece, Piece::Host | Piece::Query));
    let rule = "must be a URL-encoded path without host and query, such as \"/assets/$1-*.js\"";
    (!is_path).then(|| rule.to_owned())
}
