//! `harmless_cookies` of a site: cookies that do not make a response personal.

use crate::edge::Site;
use crate::limits::{is_token, unique};
use crate::pattern::stars_match;
use crate::site_rule::habits;
use crate::violation::{KeyPath, Violation};

/// Each cookie of a cache miss is compared with all of them.
const MAX_PATTERNS: usize = 64;

impl Site {
    /// Whether `harmless_cookies` lists the cookie `name`, or it is the edge's own.
    pub fn is_harmless_cookie(&self, name: &str) -> bool {
        self.affinity_cookie.as_deref() == Some(name)
            || self.harmless_cookies.iter().any(|pattern| stars_match(pattern, name))
    }

    pub(super) fn check_cookies(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let (here, patterns) = (at.key("harmless_cookies"), &self.harmless_cookies);
        if patterns.len() > MAX_PATTERNS {
            let rule = format!("must have at most {MAX_PATTERNS} entries");
            found.push(here.breaks(&patterns.len(), rule));
        }
        unique(&here, None, patterns.iter().map(String::as_str), found);
        habits::check_names(patterns, &here, found);
        for (index, pattern) in patterns.iter().enumerate().filter(|(_, name)| !is_token(name)) {
            let rule = "must be the name of a cookie, such as \"theme\" or \"_ga*\"";
            found.push(here.index(index).breaks(pattern, rule));
        }
    }
}
