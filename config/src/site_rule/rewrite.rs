//! `rewrite` of a rule: the path by which the cache key and the origin know a request.

use crate::pattern::PathPattern;
use crate::site_rule::template::{Piece, missing_star, pieces};
use crate::site_rule::when::When;
use crate::violation::{KeyPath, Violation};

/// Checks `to` for a rule with these conditions. An empty text cancels that of an earlier rule.
pub(crate) fn check(to: &str, when: &When, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
    let broken = match pieces(to) {
        Ok(pieces) => missing_star(&pieces, when).or_else(|| no_path(to, &pieces)),
        Err(why) => Some(why),
    };
    found.extend(broken.map(|rule| at.breaks(&to, rule)));
}

/// A path that `to` can lead to from a path that matches `from`.
fn example(to: &[Piece], from: &PathPattern) -> String {
    let some = from.as_str().replace('*', "x");
    let some = if some.starts_with('/') { some } else { format!("/{some}") };
    let stars = from.captures(&some).unwrap_or_default();
    let part = |piece: &Piece| match piece {
        Piece::Text(text) => text.clone(),
        Piece::Star(index) => stars.get(*index).copied().unwrap_or_default().to_owned(),
        Piece::Path => some.clone(),
        Piece::Host | Piece::Query => "x".to_owned(),
    };
    let whole: String = to.iter().map(part).collect();
    whole.split('?').next().unwrap_or_default().to_owned()
}

/// Whether what a rule with these conditions says of stored responses is lost: they follow the rules for the new path.
pub(crate) fn leads_away(to: &str, when: &When) -> bool {
    let Ok(to) = pieces(to) else { return false };
    let paths = &when.path;
    let stays = |from: &PathPattern| {
        let path = example(&to, from);
        paths.iter().any(|pattern| pattern.matches(&path))
    };
    !to.is_empty() && when.has_path() && !paths.iter().any(stays)
}

fn no_path(to: &str, pieces: &[Piece]) -> Option<String> {
    let is_path = to.is_empty() || to.starts_with('/') || pieces.first() == Some(&Piece::Path);
    if !is_path {
        return Some(
            "must be a path, such as \"/new/$1\": use redirect for other hosts".to_owned(),
        );
    }
    to.contains('#').then(|| "must not have a '#': browsers never send the fragment".to_owned())
}
