//! Finds the rules that may keep the clients of a URL apart, including those for other clients.

use meridian_config::site_rule::header_template::Variable;
use meridian_edge_base::message::unkeyed_input::OverriddenParts;

use crate::rules::separation::Separation;
use crate::rules::variables::KEYED_VALUES;
use crate::rules::{RuleInput, RuleSet, SiteRules, When};

impl SiteRules {
    pub(crate) fn list_separations(
        &self,
        set: RuleSet,
    ) -> impl DoubleEndedIterator<Item = (usize, Separation<'_>)> {
        self.enumerate(set).map(|(index, rule)| (index, rule.separation()))
    }

    /// The rules in `among` that match this method and URL for any client.
    pub fn match_url(&self, among: RuleSet, input: &RuleInput<'_>) -> RuleSet {
        let matching = self.enumerate(among).filter(|(_, rule)| rule.matches_url(input));
        matching.map(|(index, _)| index).collect()
    }

    /// Whether an origin may read the URL as one that the rule at `index` is for.
    pub fn may_match_url(
        &self,
        index: usize,
        input: &RuleInput<'_>,
        overridden: OverriddenParts,
    ) -> bool {
        self.rules.get(index).is_some_and(|rule| rule.when.may_match_url(input, overridden))
    }

    /// Names all that the cache keeps the clients of this URL apart by.
    pub fn list_partitions(&self, input: &RuleInput<'_>, matched: RuleSet) -> Vec<String> {
        let mut names = Vec::new();
        for rule in self.select(matched.union(self.match_url(self.by_client, input))) {
            let headers = rule.key_headers.iter().filter(|name| **name != KEYED_VALUES);
            names.extend(headers.map(|name| format!("header {name}")));
            names.extend(rule.key_cookies.iter().map(|name| format!("cookie {name}")));
            if rule.depends_on_client() && (rule.in_key || rule.affects_request())
                || rule.keyed_variables.contains(&Variable::Country)
                || rule.request_templates.iter().any(|(name, _)| self.is_key_header(matched, name))
            {
                names.push(format!("rule {}", rule.label));
            }
        }
        names
    }

    /// The rules that may keep clients apart on some URLs, but not on others.
    pub(crate) const fn list_separating(&self) -> RuleSet {
        self.separating
    }

    /// The strictest rules that any client has for `alias`, which reads the same as `own_path`.
    /// A new rule purges only its own paths, so it must hide older responses from all clients.
    pub(crate) fn match_alias(&self, alias: &RuleInput<'_>, own_path: &str) -> RuleSet {
        let exempts_only_own =
            |unless: &When| unless.matches_path(own_path) && !unless.matches_path(alias.path);
        let for_some_clients = self.enumerate(self.separating).filter(|(_, rule)| {
            rule.affects_key
                && rule.when.matches_path(alias.path)
                && (!rule.when.matches_path(own_path)
                    || rule.unless.as_ref().is_some_and(exempts_only_own))
        });
        let matching = self.enumerate(self.match_request(alias));
        let matching = matching
            .filter(|(_, rule)| !rule.affects_key || rule.separation().may_separate_clients());
        matching.chain(for_some_clients).map(|(index, _)| index).collect()
    }
}
