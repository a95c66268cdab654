//! The header lists of a site's rules: their wildcards, and entries that do not do what they seem to.

use crate::edge::Site;
use crate::pattern::glob_match;
use crate::site_rule::check::is_reserved;
use crate::site_rule::{SiteRule, split_header};
use crate::violation::{KeyPath, Violation};

/// Headers that no wildcard removes, in addition to the reserved ones. Without them a body cannot
/// be read, a status has no meaning, or the next cache shares a response wrongly.
const ESSENTIAL_HEADERS: [&str; 17] = [
    "accept-ranges",
    "cache-*",
    "cdn-cache-control",
    "content-encoding",
    "content-language",
    "content-type",
    "etag",
    "expires",
    "grpc-*",
    "last-modified",
    "location",
    "pragma",
    "sec-websocket-*",
    "surrogate-*",
    "use-as-dictionary",
    "vary",
    "www-authenticate",
];

/// The longest TTL, in seconds, that an error may get without a warning.
const MAX_ERROR_TTL: u64 = 60;

/// The entries of `request_remove` or `response_remove` that have a `*`.
#[derive(Debug)]
pub struct HeaderPatterns(Box<[String]>);

impl HeaderPatterns {
    /// Selects the patterns among `entries`.
    pub fn new(entries: &[String]) -> Self {
        let patterns = entries.iter().filter(|entry| entry.contains('*'));
        Self(patterns.map(|pattern| pattern.to_ascii_lowercase().replace('_', "-")).collect())
    }

    /// Whether there is no pattern.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The patterns, in lower case.
    pub fn as_slice(&self) -> &[String] {
        &self.0
    }

    /// Whether the header `name`, which is in lower case, is to be removed. `_` matches `-`,
    /// because CGI gateways read both as the same header.
    pub fn matches(&self, name: &str) -> bool {
        let is_match = |name: &str| self.0.iter().any(|pattern| glob_match(pattern, name));
        (is_match(name) || name.contains('_') && is_match(&name.replace('_', "-")))
            && !is_reserved(name)
            && !ESSENTIAL_HEADERS.iter().any(|essential| glob_match(essential, name))
    }
}

impl Site {
    /// Adds the warnings about headers for a site at `at`.
    pub fn add_header_warnings(&self, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
        for (index, rule) in self.rule.iter().enumerate() {
            let here = at.key("rule").index(index);
            add_wildcard_warnings(rule, &here, warnings);
            add_error_ttl_warnings(rule, &here, warnings);
            add_cookie_warnings(rule, &here, warnings);
        }
        for (index, upstream) in self.upstream.iter().enumerate() {
            let is_route = |rule: &SiteRule| {
                rule.is_route()
                    && rule.origin.iter().any(|origin| origin.as_str() == upstream.name.as_str())
            };
            if upstream.map_cookie_paths == Some(true)
                && upstream.url.as_ref().is_none_or(|url| url.base_path.is_empty())
                && !self.rule.iter().any(is_route)
            {
                let text = "has no effect: it needs a path in url, or a rule with this origin and \
                            a rewrite";
                warnings.push(at.key("upstream").index(index).key("map_cookie_paths").error(text));
            }
        }
    }
}

/// Warns about a `*` in the lists that take exact names.
fn add_wildcard_warnings(rule: &SiteRule, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    let text = "has no effect: * is not a wildcard here; list each name";
    let lists: [(&str, &[String]); 4] = [
        ("key_headers", &rule.key_headers),
        ("key_cookies", &rule.key_cookies),
        ("request_set", &rule.request_set),
        ("response_set", &rule.response_set),
    ];
    for (key, entries) in lists {
        // Only the name is shown: the value may be a secret.
        let names = entries.iter().map(|entry| entry.split(':').next().unwrap_or_default());
        for (index, name) in names.enumerate().filter(|(_, name)| name.contains('*')) {
            warnings.push(at.key(key).index(index).invalid(&name, text));
        }
    }
    let Some(cors) = &rule.cors else { return };
    for (key, names) in [("headers", &cors.headers), ("expose", &cors.expose)] {
        for (index, name) in names.iter().enumerate() {
            if name.contains('*') && name != "*" {
                warnings.push(at.key("cors").key(key).index(index).invalid(name, text));
            }
        }
    }
}

/// Warns about a long TTL in `response_set` of a rule that does not look at the status.
fn add_error_ttl_warnings(rule: &SiteRule, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    let mut conditions = std::iter::once(&rule.when).chain(&rule.unless);
    if rule.respond.is_some() || conditions.any(|when| !when.status.is_empty()) {
        return;
    }
    for (index, line) in rule.response_set.iter().enumerate() {
        if has_long_ttl(line) {
            let text = "also goes out with errors such as 404 and 500, which browsers then cache: \
                        use browser_ttl, or a rule with when.status = [\"2xx\", \"3xx\"]";
            warnings.push(at.key("response_set").index(index).invalid(line, text));
        }
    }
}

/// Warns about `Set-Cookie` in `response_set` of a rule for responses of the origin.
fn add_cookie_warnings(rule: &SiteRule, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    if rule.respond.is_some() {
        return;
    }
    for (index, line) in rule.response_set.iter().enumerate() {
        let (name, _) = split_header(line);
        if name.eq_ignore_ascii_case("set-cookie") {
            let text = "replaces all cookies that the origin sets, including those of sessions: \
                        set this cookie at the origin or in a function";
            warnings.push(at.key("response_set").index(index).invalid(&name, text));
        }
    }
}

fn has_long_ttl(line: &str) -> bool {
    let line = line.to_ascii_lowercase();
    let (name, value) = split_header(&line);
    let is_long = |directive: &str| {
        let (directive, seconds) = directive.trim().split_once('=').unwrap_or_default();
        matches!(directive, "max-age" | "s-maxage")
            && seconds.parse().is_ok_and(|seconds: u64| seconds > MAX_ERROR_TTL)
    };
    name.ends_with("cache-control") && value.split(',').any(is_long)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_of_headers_that_do_not_do_what_they_seem_to() {
        let long = "response_set = ['Cache-Control: public, Max-Age=31536000, immutable']";
        let upstream = "origin = 'a'\n[[upstream]]\nname = 'a'\nmap_cookie_paths = true\nurl = ";
        let rows = [
            (long.to_owned(), "also goes out with errors"),
            (format!("{long}\nwhen.status = ['2xx', '3xx']"), ""),
            ("response_set = ['Cache-Control: max-age=60']".to_owned(), ""),
            ("response_set = ['Set-Cookie: a=1']".to_owned(), "replaces all cookies"),
            ("key_cookies = ['wp_*']".to_owned(), "not a wildcard"),
            ("key_headers = ['X-*']".to_owned(), "not a wildcard"),
            ("cors = { origins = ['*'], expose = ['X-*'] }".to_owned(), "not a wildcard"),
            ("request_remove = ['*']\nresponse_remove = ['X-Amz-*']".to_owned(), ""),
            (format!("when.path = ['/a/*']\n{upstream}'http://a'"), "needs a path in url"),
            (format!("when.path = ['/a/*']\n{upstream}'http://a/shop'"), ""),
            (format!("when.path = ['/a/*']\nrewrite = '/$1'\n{upstream}'http://a'"), ""),
        ];
        for (rule, want) in rows {
            let text = format!("name = 's'\norigin = 'http://o'\n[[rule]]\n{rule}");
            let site: Site = toml::from_str(&text).unwrap();
            let found: String =
                site.warnings(&KeyPath::root("s")).iter().map(ToString::to_string).collect();
            assert!(found.contains(want) && found.is_empty() == want.is_empty(), "{rule}: {found}");
        }
    }
}
