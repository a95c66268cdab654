//! Settings of a site that load, but may not do what their author expects.

use crate::edge::Site;
use crate::site_rule::SiteRule;
use crate::violation::{KeyPath, Violation};

impl Site {
    /// The warnings for a site at `at`, for `meridian check` and the log of an edge.
    pub fn warnings(&self, at: &KeyPath<'_>) -> Vec<Violation> {
        let mut found = Vec::new();
        self.check_alone(at, &mut found);
        found.retain(|violation| violation.fails_closed);
        for violation in &mut found {
            violation.rule.push_str("; until then the rule rejects every client");
        }
        let origins = self.origins.iter().enumerate();
        for (index, name) in origins.filter(|(_, name)| self.is_rule_only(name)) {
            let text = "serves only the rules that name it; move it to backup_origins if it should \
                        also be a failover for other requests";
            found.push(at.key("origins").index(index).breaks(name, text));
        }
        for (index, rule) in self.rule.iter().enumerate() {
            if let Some(cors) = &rule.cors {
                cors.add_warnings(&at.key("rule").index(index).key("cors"), &mut found);
            }
            for (status, page) in rule.error_pages.iter().flatten() {
                let Some(protecting) = self.find_protecting_rule(page) else { continue };
                let text =
                    format!("is shown only to clients that have passed rule {}", protecting.name);
                found.push(
                    at.key("rule").index(index).key("error_pages").key(status).breaks(page, text),
                );
            }
        }
        found
    }

    /// A rule that restricts `path`, judged by path patterns alone.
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
