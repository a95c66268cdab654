//! `cookies` of a rule: which cookies of a request reach the origin.

use serde::{Deserialize, Serialize};

use crate::checks::is_token;
use crate::site_rule::foreign_syntax;
use crate::site_rule::when::MAX_ENTRIES;
use crate::violation::{KeyPath, Violation};

/// Removes cookies from the request before the cache lookup. Conditions still see all of them. The
/// lists of all matching rules are combined.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Cookies {
    /// Removes all cookies except these. `*` matches any characters.
    /// Example: `["session*"]`
    pub keep: Vec<String>,
    /// Removes these cookies, even if `keep` has them.
    /// Example: `["_ga*"]`
    pub remove: Vec<String>,
}

impl Cookies {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if self.keep.is_empty() && self.remove.is_empty() {
            let rule = "names no cookie; request_remove = [\"Cookie\"] removes all of them";
            errors.push(at.error(rule));
        }
        for (key, names) in [("keep", &self.keep), ("remove", &self.remove)] {
            let here = at.key(key);
            let before = errors.len();
            foreign_syntax::check_names(names, &here, errors);
            if errors.len() > before {
                continue;
            } else if names.len() > MAX_ENTRIES {
                errors.push(here.error(format!("must have at most {MAX_ENTRIES} entries")));
            }
            for (index, name) in names.iter().enumerate().filter(|(_, name)| !is_token(name)) {
                let rule = "must be the name of a cookie, such as \"theme\" or \"_ga*\"";
                errors.push(here.index(index).invalid(name, rule));
            }
        }
    }
}
