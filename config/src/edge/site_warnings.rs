//! Settings of a site that load, but have no effect or may not do what their author expects.
//!
//! They are not errors, because released versions accept them. A warning must be certain: if some
//! request could make a setting apply, there is none.
//!
//! - `settings`: keys of the site itself
//! - `conditions`: `when` and `unless`
//! - `actions`: keys of one rule
//! - `overrides`: keys that other rules override
//! - `tuned`: rules of `meridian tune`
//! - `coverage`: whether conditions include or exclude each other

mod actions;
mod conditions;
mod coverage;
mod overrides;
mod settings;
mod tuned;

use crate::edge::Site;
use crate::edge::site_warnings::actions::add_action_warnings;
use crate::edge::site_warnings::conditions::{
    add_condition_warnings, add_void_entries, add_when_warnings, list_void_conditions,
};
use crate::edge::site_warnings::overrides::add_override_warnings;
use crate::edge::site_warnings::settings::{add_rule_limit_warnings, add_setting_warnings};
use crate::edge::site_warnings::tuned::add_tune_warnings;
use crate::site_rule::SiteRule;
use crate::violation::{KeyPath, Violation};

impl Site {
    /// The warnings for a site at `at`, for `meridian check` and the log of an edge.
    pub fn warnings(&self, at: &KeyPath<'_>) -> Vec<Violation> {
        let mut warnings = Vec::new();
        self.check_standalone(at, &mut warnings);
        warnings.retain(Violation::is_tolerated_if_stored);
        for violation in warnings.iter_mut().filter(|violation| violation.fails_closed) {
            violation.rule.push_str("; until then the rule rejects every client");
        }
        let origins = self.origins.iter().enumerate();
        for (index, name) in origins.filter(|(_, name)| self.is_rule_only(name)) {
            let text = "serves only the rules that name it; move it to backup_origins if it should \
                        also be a failover for other requests";
            warnings.push(at.key("origins").index(index).invalid(name, text));
        }
        self.add_challenge_warnings(at, &mut warnings);
        self.add_header_warnings(at, &mut warnings);
        add_setting_warnings(self, at, &mut warnings);
        if let Some(function) = &self.function {
            let at = at.key("function").key("when");
            add_void_entries(self, &function.when, &at, &mut warnings);
            add_when_warnings(&function.when, &at, &mut warnings);
        }
        for (index, rule) in self.rule.iter().enumerate() {
            let at = at.key("rule").index(index);
            add_condition_warnings(self, rule, &at, &mut warnings);
            add_action_warnings(rule, &at, &mut warnings);
            add_rule_limit_warnings(self, rule, &at, &mut warnings);
            add_tune_warnings(self, rule, &at, &mut warnings);
            add_override_warnings(self, index, &at, &mut warnings);
            let may_serve =
                |host: &str| self.default || self.hosts.iter().any(|known| known.matches(host));
            let doubts = rule.redirects.iter().flat_map(|table| table.list_warnings(may_serve));
            warnings.extend(doubts.map(|text| at.key("redirects").error(text)));
            for (status, page) in rule.error_pages.iter().flatten() {
                let Some(protecting) = self.find_protecting_rule(page) else { continue };
                let text =
                    format!("is shown only to clients that have passed rule {}", protecting.name);
                warnings.push(at.key("error_pages").key(status).invalid(page, text));
            }
        }
        warnings
    }

    /// Rejects access rules that cannot protect what they name. Earlier releases only warned.
    pub(super) fn check_access_conditions(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        for (index, rule) in self.rule.iter().enumerate().filter(|(_, rule)| rule.is_access_rule())
        {
            let found = list_void_conditions(self, rule, &at.key("rule").index(index));
            errors.extend(found.into_iter().map(Violation::tolerate_if_stored));
        }
    }

    /// Finds a rule that restricts access to `path`. Considers only path patterns, not other
    /// conditions.
    fn find_protecting_rule(&self, path: &str) -> Option<&SiteRule> {
        // For each kind of access rule: whether the rule sets it to `{}`.
        let kinds: [fn(&SiteRule) -> Option<bool>; 3] = [
            |rule| Some(rule.networks.as_ref()?.is_open()),
            |rule| Some(rule.signed.as_ref()?.is_open()),
            |rule| Some(rule.basic_auth.as_ref()?.is_open()),
        ];
        let matches = |rule: &&SiteRule| {
            rule.when.path.is_empty() || rule.when.path.iter().any(|pattern| pattern.matches(path))
        };
        kinds.into_iter().find_map(|is_open| {
            let last = self.rule.iter().filter(matches).rfind(|rule| is_open(rule).is_some());
            last.filter(|rule| is_open(rule) == Some(false))
        })
    }
}
