//! Settings of a site that load, but may not do what their author expects.

use crate::edge::Site;
use crate::host_pattern::HostPattern;
use crate::origin_url::OriginRef;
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
        for (index, rule) in self.rule.iter().enumerate() {
            self.add_condition_warnings(rule, &at.key("rule").index(index), &mut warnings);
            add_action_warnings(rule, &at.key("rule").index(index), &mut warnings);
            if let Some(cors) = &rule.cors {
                cors.add_warnings(&at.key("rule").index(index).key("cors"), &mut warnings);
            }
            for (status, page) in rule.error_pages.iter().flatten() {
                let Some(protecting) = self.find_protecting_rule(page) else { continue };
                let text =
                    format!("is shown only to clients that have passed rule {}", protecting.name);
                warnings.push(
                    at.key("rule").index(index).key("error_pages").key(status).invalid(page, text),
                );
            }
        }
        warnings
    }

    /// Warns about conditions that never match, or match less than they seem to.
    fn add_condition_warnings(
        &self,
        rule: &SiteRule,
        at: &KeyPath<'_>,
        warnings: &mut Vec<Violation>,
    ) {
        let (when, here) = (&rule.when, at.key("when"));
        for (index, host) in when.host.iter().enumerate() {
            let overlaps =
                |own: &HostPattern| own.matches(host.as_str()) || host.matches(own.as_str());
            if !self.default && !self.hosts.iter().any(overlaps) {
                let text = "never matches: it is not among the hosts of the site";
                warnings.push(here.key("host").index(index).invalid(host, text));
            }
        }
        let has_star = when.path.iter().any(|path| path.wildcard_count() > 0);
        for (index, path) in when.path.iter().enumerate() {
            let prefix = match path.as_str().strip_suffix("/.*") {
                Some(prefix) => Some(prefix),
                None => {
                    path.as_str().strip_suffix('/').filter(|_| !has_star && rule.redirect.is_none())
                }
            };
            if let Some(prefix) = prefix.filter(|prefix| !prefix.is_empty()) {
                let text = format!("is not a prefix: write \"{prefix}/*\" for all paths below it");
                warnings.push(here.key("path").index(index).invalid(path, text));
            }
        }
        for (index, regex) in when.path_regex.iter().enumerate() {
            if regex.as_str().contains("\\?") || regex.literal_prefix().starts_with(|c| c != '/') {
                let text = "never matches: a path starts with / and has no query";
                warnings.push(here.key("path_regex").index(index).invalid(regex, text));
            }
        }
        for (index, test) in when.header.iter().enumerate() {
            let value = test.equals.as_ref().or(test.matches.as_ref());
            if test.name.eq_ignore_ascii_case("cookie")
                && value.is_some_and(|pattern| !pattern.starts_with('*'))
            {
                let text = "misses clients with further cookies: use the condition cookie";
                warnings.push(here.key("header").index(index).error(text));
            }
        }
        let is_implied =
            |other| when.conditions().any(|own| format!("{own:?}") == format!("{other:?}"));
        if rule.unless.as_ref().is_some_and(|unless| unless.conditions().all(is_implied)) {
            warnings
                .push(at.key("unless").error("matches whenever when does: the rule never applies"));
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

fn add_action_warnings(rule: &SiteRule, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    if rule.basic_auth.as_ref().is_some_and(|auth| auth.has_weak_hash()) {
        let text = "has MD5 hashes, which are easy to crack: create new ones with `htpasswd -B` or \
                    `meridian password`";
        warnings.push(at.key("basic_auth").error(text));
    }
    if let Some(OriginRef::Url(url)) = &rule.origin
        && url.as_str().ends_with('/')
        && rule.when.has_path()
        && rule.rewrite.is_none()
    {
        let text = "gets the whole path: unlike in nginx, the last slash removes no prefix; add \
                    rewrite = \"/$1\" for that";
        warnings.push(at.key("origin").invalid(url, text));
    }
}
