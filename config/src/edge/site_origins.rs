//! Which origins of a site serve which requests.
//!
//! An origin that a rule names usually runs another application. So it is no failover for other paths, unless it is
//! the site's first origin or one of `backup_origins`.

use crate::edge::Site;
use crate::units::NodeName;

impl Site {
    /// The entries of `origins` that serve requests without an `origin` rule.
    pub fn primary_origins(&self) -> impl Iterator<Item = &NodeName> {
        self.origins.iter().filter(|name| !self.is_rule_only(name))
    }

    /// All origins: the primary ones, the backups, and then those that only serve rules.
    pub fn ordered_origins(&self) -> Vec<NodeName> {
        let rule_only = self.origins.iter().filter(|name| self.is_rule_only(name));
        self.primary_origins().chain(&self.backup_origins).chain(rule_only).cloned().collect()
    }

    /// Whether an entry of `origins` serves only the rules that name it.
    pub(super) fn is_rule_only(&self, name: &NodeName) -> bool {
        self.origins.first() != Some(name)
            && self.rule.iter().any(|rule| rule.origin.as_ref() == Some(name))
    }
}
