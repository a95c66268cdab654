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
    #[inline]
    pub fn is_harmless_cookie(&self, name: &[u8]) -> bool {
        let matches = |pattern: &String| glob_match(pattern, &String::from_utf8_lossy(name));
        is_tracking_cookie(name)
            || self.affinity_cookie.as_ref().is_some_and(|own| own.as_bytes() == name)
            || self.harmless_cookies.iter().any(matches)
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
