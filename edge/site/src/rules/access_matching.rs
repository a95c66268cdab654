//! Finds the access rules that match a request, under every way an origin may interpret its path.
//!
//! # Invariants
//! - When in doubt, a rule that restricts applies, and one that cancels does not. So `unless`
//!   exempts a request only if it does so under every interpretation.

use std::iter;

use http::HeaderMap;
use meridian_edge_access::aliases;
use meridian_edge_access::interpretations::Interpretations;
use meridian_edge_base::message::unkeyed_input::OverriddenParts;

use crate::rules::rule::CompiledRule;
use crate::rules::{RuleInput, RuleSet, SiteRules};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AccessMatches {
    /// The rules that match the literal request. Only they may cancel others.
    pub(crate) cancelling: RuleSet,
    first: RuleSet,
    /// The rules for further interpretations, which few paths have.
    others: Vec<RuleSet>,
    /// The rules that match only an alias of the path, such as `/a` for `/a/`. They apply in
    /// addition.
    pub aliases: RuleSet,
    /// The rules in `cancelling` that override `aliases`: they name the exact path, or none.
    pub exact: RuleSet,
}

impl AccessMatches {
    /// The rules for each interpretation; some may be the same.
    pub(crate) fn interpretations(&self) -> impl Iterator<Item = RuleSet> {
        iter::once(self.first).chain(self.others.iter().copied())
    }
}

impl SiteRules {
    /// Whether any rule restricts clients, or cancels such a rule.
    #[inline]
    pub const fn has_access_rules(&self) -> bool {
        !self.access_rules.is_empty()
    }

    /// Whether an access rule has a condition on the client.
    pub fn has_access_by_client(&self) -> bool {
        self.access_rules.without(self.by_client) != self.access_rules
    }

    /// `matched` are the rules that match the literal request.
    pub(crate) fn match_access_rules(
        &self,
        input: &RuleInput<'_>,
        matched: RuleSet,
        overridden: OverriddenParts,
    ) -> AccessMatches {
        let interpretations = Interpretations::new(input.path);
        let is_exempt = |rule: &CompiledRule, decoded_path| {
            rule.unless
                .as_ref()
                .is_some_and(|unless| unless.must_match(input, overridden, decoded_path))
        };
        let is_possible = |(_, rule): &(usize, &CompiledRule)| {
            rule.when.may_match_apart_from_path(input, overridden)
        };
        if interpretations.is_too_long() || overridden.path {
            let all = self.enumerate(self.access_rules).filter(is_possible);
            let all = all.filter(|(_, rule)| !is_exempt(rule, None));
            let others = all.map(|(index, _)| RuleSet::NONE.with(index)).collect();
            return AccessMatches { others, ..AccessMatches::default() }; // each of these rules has to allow the request
        }
        let all = self.enumerate(self.find_access_candidates(&interpretations)).filter(is_possible);
        let may_not_apply = |(_, rule): &(usize, &CompiledRule)| {
            input.visitor.is_behind_balancer && rule.when.depends_on_address()
                || rule.unless.as_ref().is_some_and(|unless| {
                    !unless.needs_response() && unless.may_match(input, overridden)
                })
        };
        let uncertain: RuleSet =
            all.clone().filter(may_not_apply).map(|(index, _)| index).collect();
        let mut per_path = interpretations.iter().map(|path| -> RuleSet {
            let matching = all.clone().filter(|(_, rule)| rule.when.matches_decoded(path));
            matching
                .filter(|(_, rule)| !is_exempt(rule, Some(path)))
                .map(|(index, _)| index)
                .collect()
        });
        let first = per_path.next().unwrap_or_default();
        let others = per_path.filter(|other| *other != first).collect();
        let cancelling = if overridden == OverriddenParts::default() {
            matched.without(uncertain)
        } else {
            RuleSet::NONE
        };
        let mut result = AccessMatches { cancelling, first, others, ..AccessMatches::default() };
        if !uncertain.is_empty() {
            // If such a rule does not apply, an earlier rule is the last that does.
            let without = result
                .interpretations()
                .map(|set| set.without(uncertain))
                .filter(|set| *set != first);
            result.others.extend(without.collect::<Vec<_>>());
        }
        // A regular expression may match an escape that no interpretation has. And an origin may
        // ignore an override header, so a rule that only the header selects replaces no other.
        let literal = matched.without(matched.without(self.access_rules));
        if !literal.without(first).is_empty() || overridden != OverriddenParts::default() {
            result.others.push(literal);
        }
        for (index, rule) in all {
            if cancelling.contains(index) && rule.when.is_exact_for(input.path) {
                result.exact.insert(index);
            }
            let is_alias = |path| rule.when.matches_alias(path) && !is_exempt(rule, Some(path));
            if !first.contains(index) && interpretations.iter().any(is_alias) {
                result.aliases.insert(index);
            }
        }
        result
    }

    /// A quick check before [`Self::match_access_rules`]. `false`: no access rule applies to a request for `path`.
    #[inline]
    pub fn may_restrict(&self, path: &str, headers: &HeaderMap) -> bool {
        if !self.has_access_rules() {
            return false;
        }
        let interpretations = Interpretations::new(path);
        let index = &self.access_index;
        if interpretations.is_too_long() || OverriddenParts::from_headers(headers).path {
            true
        } else if index.has_only_path_starts() {
            interpretations
                .iter()
                .any(|path| aliases::list_roots(path).any(|root| index.has_candidate(&root)))
        } else {
            !self.find_access_candidates(&interpretations).is_empty()
        }
    }

    fn find_access_candidates(&self, interpretations: &Interpretations<'_>) -> RuleSet {
        if self.access_index.is_flat() {
            return self.access_rules;
        }
        let mut candidates = RuleSet::NONE;
        for root in interpretations.iter().flat_map(aliases::list_roots) {
            let handlers = aliases::handler_paths(&root).filter(|alias| **alias != *root);
            for path in iter::once(&*root).chain(handlers) {
                candidates = candidates.union(self.access_index.find_candidates(path, b""));
            }
        }
        candidates
    }

    /// Whether an origin may read `decoded_path` as one of the paths of the rule at `index`.
    pub(crate) fn may_match_path(&self, index: usize, decoded_path: &[u8]) -> bool {
        self.rules.get(index).is_some_and(|rule| {
            rule.when.matches_decoded(decoded_path) || rule.when.matches_alias(decoded_path)
        })
    }
}
