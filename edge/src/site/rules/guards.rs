//! Which access rules match a request, for each way in which an origin may read it.
//!
//! # Invariants
//! - When in doubt a rule that restricts applies, and one that cancels does not. So `unless` exempts a request only
//!   if it does so in every reading.

use std::iter;

use http::HeaderMap;
use meridian_edge_access::aliases;
use meridian_edge_access::readings::Readings;

use crate::http::unkeyed_input::Replaced;
use crate::site::rules::rule::Rule;
use crate::site::rules::{Matched, Seen, SiteRules};

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Guards {
    /// Those that match the request as it is spelled. Only they may cancel others.
    pub(crate) cancelling: Matched,
    first: Matched,
    /// Origins read few paths in more than one way.
    others: Vec<Matched>,
    /// Those that match only an alias of the path, such as `/a` for `/a/`. They apply in addition.
    pub(crate) aliases: Matched,
    /// Those of `cancelling` that override `aliases`: they name the exact path, or none.
    pub(crate) exact: Matched,
}

impl Guards {
    /// The rules for each reading; some may be the same.
    pub(crate) fn readings(&self) -> impl Iterator<Item = Matched> {
        iter::once(self.first).chain(self.others.iter().copied())
    }
}

impl SiteRules {
    /// Whether any rule restricts clients, or cancels such a rule.
    pub(crate) const fn has_access_rules(&self) -> bool {
        !self.access_rules.is_empty()
    }

    /// `matched` are the rules that match the request as it is spelled.
    pub(crate) fn guards(&self, seen: &Seen<'_>, matched: Matched, replaced: Replaced) -> Guards {
        let readings = Readings::of(seen.path);
        let is_exempt = |rule: &Rule, reading| {
            rule.unless.as_ref().is_some_and(|unless| unless.must_match(seen, replaced, reading))
        };
        let is_possible =
            |(_, rule): &(usize, &Rule)| rule.when.may_match_apart_from_path(seen, replaced);
        if readings.is_unclear() || replaced.path {
            let all = self.enumerate(self.access_rules).filter(is_possible);
            let all = all.filter(|(_, rule)| !is_exempt(rule, None));
            let others = all.map(|(place, _)| Matched::NONE.with(place)).collect();
            return Guards { others, ..Guards::default() }; // it has to be allowed by each of them
        }
        let all = self.enumerate(self.find_access_candidates(&readings)).filter(is_possible);
        let may_be_exempt = |(_, rule): &(usize, &Rule)| {
            rule.unless
                .as_ref()
                .is_some_and(|unless| !unless.needs_response() && unless.may_match(seen, replaced))
        };
        let doubtful: Matched = all.clone().filter(may_be_exempt).map(|(place, _)| place).collect();
        let mut each = readings.iter().map(|path| -> Matched {
            let matching = all.clone().filter(|(_, rule)| rule.when.matches_reading(path));
            matching
                .filter(|(_, rule)| !is_exempt(rule, Some(path)))
                .map(|(place, _)| place)
                .collect()
        });
        let first = each.next().unwrap_or_default();
        let others = each.filter(|other| *other != first).collect();
        let cancelling =
            if replaced == Replaced::default() { matched.without(doubtful) } else { Matched::NONE };
        let mut guards = Guards { cancelling, first, others, ..Guards::default() };
        if !doubtful.is_empty() {
            // Without such a rule, an earlier one is the last that applies.
            let without =
                guards.readings().map(|set| set.without(doubtful)).filter(|set| *set != first);
            guards.others.extend(without.collect::<Vec<_>>());
        }
        // A regular expression may match an escape that no reading has.
        if self.enumerate(matched).any(|(place, rule)| rule.is_access_rule && !first.has(place)) {
            guards.others.push(matched);
        }
        for (place, rule) in all {
            if cancelling.has(place) && rule.when.is_exact_for(seen.path) {
                guards.exact.insert(place);
            }
            let is_alias = |path| rule.when.matches_alias(path) && !is_exempt(rule, Some(path));
            if !first.has(place) && readings.iter().any(is_alias) {
                guards.aliases.insert(place);
            }
        }
        guards
    }

    /// A quick check before [`Self::guards`]. `false`: no access rule applies to a request for `path`.
    pub(crate) fn may_guard(&self, path: &str, headers: &HeaderMap) -> bool {
        if !self.has_access_rules() {
            return false;
        }
        let (readings, index) = (Readings::of(path), &self.access_index);
        if readings.is_unclear() || Replaced::by(headers).path {
            true
        } else if index.has_only_path_starts() {
            readings
                .iter()
                .any(|path| aliases::list_roots(path).any(|root| index.has_candidate(root)))
        } else {
            !self.find_access_candidates(&readings).is_empty()
        }
    }

    fn find_access_candidates(&self, readings: &Readings<'_>) -> Matched {
        if self.access_index.is_flat() {
            return self.access_rules;
        }
        let paths = readings.iter().flat_map(|path| {
            iter::once(path).chain(aliases::handler_paths(path).filter(move |alias| *alias != path))
        });
        paths.fold(Matched::NONE, |all, path| all.and(self.access_index.find_candidates(path, b"")))
    }
}
