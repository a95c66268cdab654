//! `harmless_cookies` of a site: cookies that do not make a response personal.

use crate::checks::{check_unique, is_token};
use crate::edge::Site;
use crate::pattern::glob_match;
use crate::site_rule::foreign_syntax;
use crate::tracking::is_tracking_cookie;
use crate::violation::{KeyPath, Violation};

/// Max number of patterns: on a cache miss, each cookie is compared with all of them.
const MAX_PATTERNS: usize = 64;

impl Site {
    /// Whether `harmless_cookies` lists the cookie `name`, or it is for analytics or affinity.
    pub fn is_harmless_cookie(&self, name: &str) -> bool {
        self.affinity_cookie.as_deref() == Some(name)
            || self.harmless_cookies.iter().any(|pattern| glob_match(pattern, name))
            || is_tracking_cookie(name)
    }

    pub(super) fn check_cookies(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let here = at.key("harmless_cookies");
        let patterns = &self.harmless_cookies;
        if patterns.len() > MAX_PATTERNS {
            let rule = format!("must have at most {MAX_PATTERNS} entries");
            errors.push(here.invalid(&patterns.len(), rule));
        }
        check_unique(&here, None, patterns.iter().map(String::as_str), errors);
        foreign_syntax::check_names(patterns, &here, errors);
        for (index, pattern) in patterns.iter().enumerate().filter(|(_, name)| !is_token(name)) {
            let rule = "must be the name of a cookie, such as \"theme\" or \"_ga*\"";
            errors.push(here.index(index).invalid(pattern, rule));
        }
    }
}
