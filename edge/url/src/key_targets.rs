//! The path and query under which edges cache a URL, from the [`QueryPolicies`] of their sites.
//!
//! The result only chooses an edge, so a wrong one costs a hop or a copy, never a wrong response.
//! Custom keys of functions are not considered.

use std::borrow::Cow;
use std::collections::HashMap;

use meridian_config::host_pattern::list_parents;
use meridian_config::pattern::glob_match;
use meridian_config::query::Query;
use meridian_config::signed_path::strip_token;
use meridian_config::site_rule::When;
use meridian_control_wire::steering::{QueryPolicies, RuleQuery, SiteQuery};
use regex::bytes::Regex;

use crate::key_query::{parameter_name, write_query};
use crate::target::{normalise, write_path};

/// The compiled policies of all sites. The default has no sites, and only normalises.
#[derive(Debug, Default)]
pub struct KeyTargets {
    sites: Vec<Site>,
    /// Indexes into `sites`. A wildcard is listed without its star.
    by_host: HashMap<String, usize>,
    default: Option<usize>,
}

#[derive(Debug)]
struct Site {
    name: String,
    query: Query,
    rules: Vec<Rule>,
    signatures: Vec<String>,
}

#[derive(Debug)]
struct Rule {
    when: PathMatcher,
    unless: Option<PathMatcher>,
    query: Query,
}

/// The conditions of a rule with a query policy, which can only depend on the path.
#[derive(Debug)]
struct PathMatcher {
    patterns: Vec<String>,
    regexes: Vec<Regex>,
    ignore_case: bool,
}

impl KeyTargets {
    /// Compiles regular expressions, so it may block.
    pub fn new(policies: QueryPolicies) -> Self {
        let mut targets = Self::default();
        for (index, site) in policies.sites.into_iter().enumerate() {
            let SiteQuery { name, hosts, default, query, rules, signatures } = site;
            let hosts = hosts.iter().map(|host| host.trim_start_matches('*').to_owned());
            targets.by_host.extend(hosts.map(|host| (host, index)));
            targets.default = targets.default.or(default.then_some(index));
            let rules = rules.into_iter().map(Rule::new).collect();
            targets.sites.push(Site { name, query, rules, signatures });
        }
        targets
    }

    /// The key's form of `target`, a path with its query. `host` returns the requested host in lower
    /// case and without its port; it is called only if it matters.
    pub fn format_target(&self, host: impl FnOnce() -> Option<String>, target: &str) -> String {
        format_at_site(|| self.find_site(host), target)
    }

    /// Like [`Self::format_target`] for a URL or a path, at the site named `site`, or else at that of
    /// its host.
    pub fn format_url(&self, site: Option<&str>, url: &str) -> String {
        let (authority, target) = split_url(url);
        let host = || Some(authority.split(':').next()?.to_ascii_lowercase());
        let find_site = || match site {
            Some(name) => self.sites.iter().find(|site| site.name == name),
            None => self.find_site(host),
        };
        format_at_site(find_site, &target)
    }

    /// Whether a site has this name.
    pub fn has_site(&self, name: &str) -> bool {
        self.sites.iter().any(|site| site.name == name)
    }

    /// Whether a site serves `host`, which is in lower case and has no port.
    pub fn has_host(&self, host: &str) -> bool {
        self.find_site(|| Some(host.to_owned())).is_some()
    }

    fn find_site(&self, host: impl FnOnce() -> Option<String>) -> Option<&Site> {
        let host = if self.by_host.is_empty() { None } else { host() };
        let listed = host.and_then(|host| {
            let host = host.trim_end_matches('.');
            [host].into_iter().chain(list_parents(host)).find_map(|name| self.by_host.get(name))
        });
        self.sites.get(listed.copied().or(self.default)?)
    }
}

fn format_at_site<'s>(find_site: impl FnOnce() -> Option<&'s Site>, target: &str) -> String {
    let (path, query) =
        target.split_once('?').map_or((target, None), |(path, query)| (path, Some(query)));
    let mut out = String::with_capacity(target.len());
    write_path(&mut out, strip_token(path));
    let Some(query) = query else { return out };
    let Some(site) = find_site() else {
        write_query(&mut out, query, &Query::default());
        return out;
    };
    // Later rules take precedence.
    let rule = site.rules.iter().rfind(|rule| rule.matches(&out));
    if let Some(query) = site.remove_signatures(query) {
        write_query(&mut out, &query, rule.map_or(&site.query, |rule| &rule.query));
    }
    out
}

/// The authority of a URL, which is empty for a path, and its path with the query.
fn split_url(url: &str) -> (&str, Cow<'_, str>) {
    let Some((_, rest)) = url.split_once("://").filter(|_| !url.starts_with('/')) else {
        return ("", url.into());
    };
    let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    (authority, if target.starts_with('/') { target.into() } else { format!("/{target}").into() })
}

impl Site {
    /// `None` if no other parameter is left.
    fn remove_signatures<'q>(&self, query: &'q str) -> Option<Cow<'q, str>> {
        if self.signatures.is_empty() {
            return Some(query.into());
        }
        let is_kept = |parameter: &&str| {
            let name = parameter_name(parameter);
            self.signatures.iter().all(|signature| signature.as_bytes() != &*name)
        };
        let kept: Vec<&str> = query.split('&').filter(is_kept).collect();
        (!kept.is_empty()).then(|| kept.join("&").into())
    }
}

impl Rule {
    fn new(rule: RuleQuery) -> Self {
        let unless = rule.unless.as_ref().map(PathMatcher::new);
        Self { when: PathMatcher::new(&rule.when), unless, query: rule.query }
    }

    fn matches(&self, path: &str) -> bool {
        self.when.matches(path) && !self.unless.as_ref().is_some_and(|unless| unless.matches(path))
    }
}

impl PathMatcher {
    fn new(when: &When) -> Self {
        let ignore_case = when.ignore_case;
        let patterns = when.path.iter().map(|pattern| {
            let mut normalized = String::new();
            normalise(&mut normalized, pattern.as_str());
            if ignore_case { normalized.to_ascii_lowercase() } else { normalized }
        });
        let regexes = when.path_regex.iter().map(|regex| regex.compile(ignore_case)).collect();
        Self { patterns: patterns.collect(), regexes, ignore_case }
    }

    fn matches(&self, path: &str) -> bool {
        let folded: Cow<'_, str> =
            if self.ignore_case { path.to_ascii_lowercase().into() } else { path.into() };
        self.patterns.is_empty() && self.regexes.is_empty()
            || self.patterns.iter().any(|pattern| glob_match(pattern, &folded))
            || self.regexes.iter().any(|regex| regex.is_match(path.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::KeyTargets;

    #[test]
    fn applies_the_policy_of_the_host_and_path() {
        let policies = json!({"sites": [
            {"name": "main", "default": true, "query": {"drop": ["fbclid"]}},
            {"name": "plain", "hosts": ["www.shop.example"]},
            {"name": "shop", "hosts": ["*.shop.example"], "query": {"sort": true},
             "signatures": ["sig"], "rules": [
                {"when": {"path": ["/%69mg/*"], "ignore_case": true}, "query": {"keep": ["w"]},
                 "unless": {"path": ["*.svg"]}},
                {"when": {"path_regex": ["^/img/[0-9]+$"]}, "query": {"keep": []}},
            ]},
        ]});
        let targets = KeyTargets::new(serde_json::from_value(policies).unwrap());
        let rows = [
            ("/x/../%61?fbclid=1", "/a"),
            ("/a?b=http://c/d&fbclid=1", "/a?b=http://c/d"),
            ("https://other.example?fbclid=1&a", "/?a"),
            ("https://other.example", "/"),
            ("http://WWW.shop.example.:8080/a?fbclid=1&b", "/a?fbclid=1&b"),
            ("http://a.b.shop.example/a?fbclid=1&b", "/a?b&fbclid=1"),
            ("http://a.shop.example/IMG/a?x&w=1", "/IMG/a?w=1"),
            ("http://a.shop.example/img/a.svg?x&w=1", "/img/a.svg?w=1&x"),
            ("http://a.shop.example/img/7?x&w=1", "/img/7"),
            ("http://a.shop.example/_signed/ZXhwaXJlcz1/img/7?x", "/img/7"),
            ("http://a.shop.example/a?sig=1", "/a"),
            ("http://a.shop.example/a?sig=1&b", "/a?b"),
        ];
        for (url, want) in rows {
            assert_eq!(targets.format_url(None, url), want, "{url}");
        }
        assert_eq!(targets.format_url(Some("shop"), "/a?c&b"), "/a?b&c");
        assert_eq!(KeyTargets::default().format_url(None, "/%61?fbclid=%31"), "/a?fbclid=1");
    }
}
