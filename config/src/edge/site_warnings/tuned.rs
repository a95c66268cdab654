//! Recognises the rules that `meridian tune` has written, and those of them that are too wide.

use crate::edge::Site;
use crate::site_rule::SiteRule;
use crate::violation::{KeyPath, Violation};

const REMEDY: &str = "move the file away, and run meridian tune again";

impl Site {
    /// Whether the site has the rules that `meridian tune` writes into every file.
    pub fn is_tuned(&self) -> bool {
        self.has_rule("outage") && self.has_rule("health-checks")
    }

    fn has_rule(&self, name: &str) -> bool {
        self.rule.iter().any(|rule| rule.name.as_str() == name)
    }
}

/// Warns about the rules `pages` and `outage` of 0.8.0.
pub(super) fn add_tune_warnings(
    site: &Site,
    rule: &SiteRule,
    at: &KeyPath<'_>,
    warnings: &mut Vec<Violation>,
) {
    let mut exempt_headers = rule.unless.iter().flat_map(|unless| &unless.header);
    if rule.name.as_str() == "pages"
        && rule.default_ttl.is_some()
        && exempt_headers.any(|test| test.name == "Sec-Fetch-Dest")
    {
        let text = format!(
            "is from tune 0.8.0, and shares pages that tune never saw, such as those for one \
             address or with a form token: {REMEDY}"
        );
        warnings.push(at.key("default_ttl").error(text));
    }
    if rule.name.as_str() == "outage"
        && rule.last_resort.is_some()
        && !rule.when.kind.is_empty()
        && rule.conditions().count() == 1
        && !site.is_tuned()
    {
        let text = format!(
            "is from tune 0.8.0, and in an outage answers health checks with 200 and gives \
             strangers the pages for one address: {REMEDY}"
        );
        warnings.push(at.key("last_resort").error(text));
    }
}
