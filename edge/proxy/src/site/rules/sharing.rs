//! Compares the rules for two URLs of one page. Only those of one URL make the cache key, so the
//! page is not cached if those of the other keep clients apart.

use std::time::Duration;

use meridian_config::site_rule::SetCookie;
use meridian_config::site_rule::header_template::Variable;
use meridian_edge_base::message::unkeyed_input::OverriddenParts;

use crate::site::rules::rule::CompiledRule;
use crate::site::rules::variables::KEYED_VALUES;
use crate::site::rules::{RuleInput, RuleSet, SiteRules, When};

impl SiteRules {
    /// Whether the rule at `index`, which matches the old URL, is why `own` inherits a bypass.
    pub fn passes_on_bypass(&self, index: usize, own: RuleSet) -> bool {
        own.inherits_bypass()
            && (self.withholding.without(own).contains(index)
                || self.separates_clients(RuleSet::NONE.with(index), own.indices().collect()))
    }

    /// Whether a candidate of `try_files` with the rules `other` may be personal under `own`.
    pub(crate) fn shares_less(&self, other: RuleSet, own: RuleSet) -> bool {
        self.bypasses(other) && !self.bypasses(own)
            || self.select(other.without(own)).any(CompiledRule::limits_sharing)
            || self.separates_clients(other, own)
    }

    /// Whether a rule that only `other` has keeps apart clients that share a response under `own`.
    pub(crate) fn separates_clients(&self, other: RuleSet, own: RuleSet) -> bool {
        let added = other.without(own);
        if added.is_empty() || self.bypasses(own) {
            return false;
        }
        let extends_key = |rule: &CompiledRule| {
            rule.key_headers.iter().any(|name| !self.is_key_header(own, name))
                || rule.key_cookies.iter().any(|name| !self.is_key_cookie(own, name.as_bytes()))
        };
        self.select(added).any(extends_key)
            || self.adds_setting(other, own, |rule| rule.bypass)
            || self
                .adds_setting(other, own, |rule| Some(rule.overrides.lifetime? == Duration::ZERO))
            || self.adds_setting(other, own, |rule| Some(rule.set_cookie? == SetCookie::Pass))
    }

    /// Whether a rule that only `other` has may turn on a setting that can be off under `own`.
    fn adds_setting(
        &self,
        other: RuleSet,
        own: RuleSet,
        read: fn(&CompiledRule) -> Option<bool>,
    ) -> bool {
        // A rule that depends on the response may not apply, so it cancels nothing.
        let find_last = |set, value| {
            self.enumerate(set).rfind(|(_, rule)| read(rule) == Some(value)).map(|(index, _)| index)
        };
        let find_last_certain = |set, value| {
            let mut certain = self.enumerate(set).filter(|(_, rule)| !rule.needs_response);
            certain.rfind(|(_, rule)| read(rule) == Some(value)).map(|(index, _)| index)
        };
        find_last(other.without(own), true) > find_last_certain(other, false)
            && find_last_certain(own, true) <= find_last(own, false)
    }

    /// The rules in `among` that match this method and URL for any client.
    pub(crate) fn match_url(&self, among: RuleSet, input: &RuleInput<'_>) -> RuleSet {
        let matching = self.enumerate(among).filter(|(_, rule)| rule.matches_url(input));
        matching.map(|(index, _)| index).collect()
    }

    /// Whether an origin may read the URL as one that the rule at `index` is for.
    pub(crate) fn may_match_url(
        &self,
        index: usize,
        input: &RuleInput<'_>,
        overridden: OverriddenParts,
    ) -> bool {
        self.rules.get(index).is_some_and(|rule| rule.when.may_match_url(input, overridden))
    }

    /// Names all that the cache keeps the clients of this URL apart by.
    pub(crate) fn list_partitions(&self, input: &RuleInput<'_>, matched: RuleSet) -> Vec<String> {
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
        let matching =
            matching.filter(|(_, rule)| !rule.affects_key || rule.may_separate_clients());
        matching.chain(for_some_clients).map(|(index, _)| index).collect()
    }
}
