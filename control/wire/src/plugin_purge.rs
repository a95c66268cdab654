//! Translates the purge requests that applications send to Varnish, nginx and Fastly into purges of
//! one site.
//!
//! # Invariants
//! - A request that has no exact translation purges more, never less.
//! - No purge reaches beyond its site.

use crate::pattern::{Prefix, regex_prefix, strip_query, wildcard_prefix};
use crate::purge::PurgeSpec;
use crate::selector::{Selector, check_batch};
use crate::tag::{ALL_SEPARATORS, list_separators};

/// The methods that purge.
pub const METHODS: [&str; 6] = ["PURGE", "BAN", "PURGEKEYS", "SOFTPURGE", "PURGETAGS", "URIBAN"];

/// The response headers with tags that every site reads.
pub const TAG_HEADERS: [&str; 4] = ["surrogate-key", "cache-tag", "xkey", "x-cache-tags"];

/// Request headers whose tags are never a regular expression.
const TAG_LIST_HEADERS: [&str; 5] =
    ["xkey", "xkey-purge", "xkey-softpurge", "surrogate-key", "cache-tag"];
/// Request headers that Varnish matches as a regular expression, each with the response header that
/// has the tags. A header in `tag_headers` of the site is matched against itself.
const TAG_PATTERN_HEADERS: [(&str, &str); 7] = [
    ("x-cache-tags", "x-cache-tags"),
    ("x-cache-tags-pattern", "x-cache-tags"),
    ("x-magento-tags-pattern", "x-magento-tags"),
    ("apiplatform-ban-regex", "cache-tags"),
    ("cache-tags", "cache-tags"),
    ("purge-cache-tags", "purge-cache-tags"),
    ("x-drupal-cache-tags", "x-drupal-cache-tags"),
];
/// What may precede and follow a tag in a regular expression, so that it matches the entire tag.
const TAG_STARTS: [&str; 4] = ["(^|,)", r"(^|\,)", r"(^|\s)", r"\b"];
const TAG_ENDS: [&str; 5] = ["(,|$)", r"($|\,)", r"(\s|$)", r"\b", "(,.+)?$"];

/// Each VCL invents its own headers. One with such a word in its name selects what to purge, ...
const SELECTOR_WORDS: &str =
    "all ban clear invalidate invalidates keys pattern prefix regex tag tags url urls xkey ykey";
/// ... unless it also has a word of credentials, proxies or tracing.
const OTHER_WORDS: &str = "auth datadog forwarded original secret token";

/// The path below which nginx's `ngx_cache_purge` is usually set up.
const PURGE_LOCATION: &str = "/purge";

/// Whether a GET for `path` is a purge, if its sender may purge. Browsers only follow links, so
/// they still get the site's own pages below that path.
#[inline]
pub fn is_purge_link<'h>(path: &str, user_agent: impl FnOnce() -> Option<&'h [u8]>) -> bool {
    strip_purge_location(path).is_some()
        && !user_agent().is_some_and(|name| name.starts_with(b"Mozilla/"))
}

#[inline]
fn strip_purge_location(target: &str) -> Option<&str> {
    target.strip_prefix(PURGE_LOCATION).filter(|rest| rest.starts_with('/'))
}

/// A request with one of the [`METHODS`].
pub struct PluginRequest<'r> {
    /// Its method.
    pub method: &'r str,
    /// A host that routes to the site.
    pub host: &'r str,
    /// The hosts, with their ports, under which its URL may be cached. An empty one is any host of
    /// the default site. `None`: they cannot be listed.
    pub url_hosts: Option<&'r [String]>,
    /// Its path and query.
    pub target: &'r str,
    /// Its header lines, with names in lower case.
    pub headers: &'r [(&'r str, String)],
    /// The name of the site.
    pub site: &'r str,
    /// `tag_headers` of the site, in lower case.
    pub tag_headers: &'r [&'r str],
}

/// The purge that a plugin request translates to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Translation {
    /// The purge.
    pub purge: PurgeSpec,
    /// Why it purges more than was requested, if it does.
    pub widened: Option<String>,
}

impl PluginRequest<'_> {
    /// Translates the request.
    ///
    /// # Errors
    /// If it selects nothing, or its host or URL is invalid.
    pub fn translate(&self) -> Result<Translation, String> {
        let (selectors, widened) = match self.read_tags() {
            Ok(tags) if !tags.is_empty() => (tags, None),
            Ok(_) => self.read_urls()?,
            Err(why) => (vec![Selector::host(self.host.to_owned())?], why),
        };
        let site = matches!(selectors[..], [Selector::Tag(_), ..]).then(|| self.site.to_owned());
        let is_set = |name: &str| !self.list_lines(name).is_empty();
        let soft = self.method == "SOFTPURGE"
            || self.list_lines("fastly-soft-purge") == ["1"]
            || is_set("xkey-softpurge") && !is_set("xkey-purge") && !is_set("xkey");
        Ok(Translation { purge: PurgeSpec { site, ..PurgeSpec::new(selectors, soft) }, widened })
    }

    fn list_lines(&self, name: &str) -> Vec<&str> {
        let lines = self.headers.iter().filter(|(candidate, _)| *candidate == name);
        lines.map(|(_, line)| line.as_str()).collect()
    }

    /// The tags that the request selects. `Err`: the entire site must be purged instead, with the
    /// reason if that is more than was requested.
    fn read_tags(&self) -> Result<Vec<Selector>, Option<String>> {
        let mut tags = Vec::new();
        for (name, line) in self.headers {
            // A response may have its tags in this header, or in one with all separators.
            let found = self.read_tag_line(name, line)?;
            let words = found.iter().flat_map(|tag| tag.split(ALL_SEPARATORS));
            let phrases = found.iter().flat_map(|tag| tag.split(list_separators(name)));
            for tag in words.chain(phrases).filter(|tag| !tag.trim().is_empty()) {
                tags.push(Selector::tag(tag)?);
            }
        }
        tags.sort();
        tags.dedup();
        if !tags.is_empty() {
            check_batch(&tags)?;
        }
        Ok(tags)
    }

    /// The tags in one header line. `Err`: as for [`Self::read_tags`].
    fn read_tag_line(&self, name: &str, line: &str) -> Result<Vec<String>, Option<String>> {
        // `key` and `X-Purge-Key` hold tags for some VCLs and a secret for others. Tags are sent to
        // `/`, and seldom in `X-Purge-Key`, so its value stays out of the history of purges.
        let is_root = self.target == "/";
        if TAG_LIST_HEADERS.contains(&name) || name == "key" && is_root {
            return Ok(read_tag_list(line));
        }
        let known = TAG_PATTERN_HEADERS.iter().find(|(request, _)| *request == name);
        let source = known.map_or(name, |(_, response)| response);
        let is_read = TAG_HEADERS.contains(&source) || self.tag_headers.contains(&source);
        if known.is_none() && !is_read {
            return match name {
                "clear-cache" => Err(None),
                _ if is_selector(name) || name == "key" || name == "x-purge-key" && is_root => {
                    Err(Some(format!("edges cannot select by {name}")))
                }
                _ => Ok(Vec::new()),
            };
        }
        if [".*", ".", ".+"].contains(&line) {
            return Err(None);
        }
        if !is_read {
            return Err(Some(format!(
                "the site reads no tags from {source}: add it to tag_headers"
            )));
        }
        let is_list = !line.contains(is_operator);
        // Senders of `X-Cache-Tags` anchor their tags, so a bare word in a ban may mean a part of one.
        let may_be_list = source != "x-cache-tags" || self.method == "PURGETAGS";
        let tags =
            if is_list { may_be_list.then(|| read_tag_list(line)) } else { read_tag_regex(line) };
        tags.ok_or_else(|| Some(format!("{name} is not of the form (^|,)(a|b)(,|$)")))
    }

    fn read_urls(&self) -> Result<(Vec<Selector>, Option<String>), String> {
        if ["PURGEKEYS", "PURGETAGS"].contains(&self.method) {
            return Err(format!("{} needs a header with tags, such as xkey-purge", self.method));
        }
        if self.target.ends_with("/purgeall") {
            return Ok((vec![Selector::host(self.host.to_owned())?], None));
        }
        let (mut selectors, mut widened) = self.read_url(self.target)?;
        // The site may also have pages of its own below that path, so purge both.
        if let Some(target) = strip_purge_location(self.target) {
            let (more, why) = self.read_url(target)?;
            selectors.extend(more);
            selectors.dedup();
            widened = why.or(widened);
        }
        Ok((selectors, widened))
    }

    fn read_url(&self, target: &str) -> Result<(Vec<Selector>, Option<String>), String> {
        let style = self.list_lines("x-purge-method").concat().to_ascii_lowercase();
        let entire_site = |is_exact| Prefix { text: String::new(), is_exact };
        let prefix = match (self.method, style.as_str(), &self.list_lines("x-url")[..]) {
            (_, _, [regex]) if regex.starts_with('^') => regex_prefix(regex),
            (_, _, [regex, more @ ..]) => entire_site(*regex == ".*" && more.is_empty()),
            ("BAN", "" | "default" | "exact", _) | (_, "regex", _) => regex_prefix(target),
            (_, "" | "default" | "exact", _) => match (wildcard_prefix(target), self.url_hosts) {
                (Some(prefix), _) => prefix,
                (None, Some(hosts)) => return Ok((list_urls(hosts, target)?, None)),
                (None, None) => strip_query(target, false),
            },
            _ => entire_site(false),
        };
        let has_filter = self.list_lines("x-content-type").iter().any(|regex| *regex != ".*");
        let path = if prefix.text.starts_with('/') { &prefix.text } else { "/" };
        let widened = (!prefix.is_exact || has_filter).then(|| {
            format!("edges purge by prefix, so all paths that start with {path} are purged")
        });
        Ok((vec![Selector::prefix(&format!("{}{path}", self.host))?], widened))
    }
}

fn list_urls(hosts: &[String], target: &str) -> Result<Vec<Selector>, String> {
    let select = |host: &String| {
        let scheme = if host.is_empty() { "" } else { "http://" };
        Selector::url(format!("{scheme}{host}{target}"))
    };
    hosts.iter().map(select).collect()
}

/// The hosts that a line of `X-Host` selects.
#[derive(Debug, PartialEq, Eq)]
pub enum HostFilter {
    /// All hosts of the site. FOSHttpCache sends this unless it has a list.
    Any,
    /// These hosts.
    Names(Vec<String>),
    /// Those that match the line as a regular expression.
    Regex,
}

/// Reads a line of `X-Host`.
pub fn read_host_filter(line: &str) -> HostFilter {
    let inner = line.trim_matches(['^', '$']);
    let inner = inner.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')).unwrap_or(inner);
    if ["", ".*", ".", ".+"].contains(&inner) {
        return HostFilter::Any;
    }
    let read_name = |text: &str| {
        let name = text
            .trim_matches(['^', '$'])
            .replace(r"\.", ".")
            .replace(r"\-", "-")
            .replace(r"\:", ":");
        let is_partial = name.starts_with('.') || text.ends_with(r"\.");
        let has_class = name.contains('[') && name.matches(':').count() < 2; // not IPv6
        (!is_partial && !has_class && Selector::host(name.clone()).is_ok()).then_some(name)
    };
    let names: Option<Vec<_>> = inner.split('|').map(read_name).collect();
    names.map_or(HostFilter::Regex, HostFilter::Names)
}

/// Whether a header that has no translation seems to say what to purge.
fn is_selector(name: &str) -> bool {
    let has_any = |words: &str| {
        name.split(['-', '_']).any(|word| words.split(' ').any(|known| known == word))
    };
    name != "x-url" && has_any(SELECTOR_WORDS) && !has_any(OTHER_WORDS)
}

/// `|` may be a separator or part of a tag, so this has both the parts and the entire line.
fn read_tag_list(line: &str) -> Vec<String> {
    line.split('|').chain([line]).map(str::to_owned).collect()
}

/// Whether a character makes a regular expression of a list. Senders leave the dots of their tags
/// unescaped.
fn is_operator(character: char) -> bool {
    r"*+?()[]{}^$\".contains(character)
}

/// The tags of `(^|,)(a|b)(,|$)`, `((^|,)a(,|$))|((^|,)b(,|$))` and `(a|b)`. `None` for an
/// expression that is more than a choice of tags.
fn read_tag_regex(regex: &str) -> Option<Vec<String>> {
    let mut tags = Vec::new();
    let mut rest = regex;
    loop {
        while let Some(after) = strip_any(rest, &TAG_STARTS, "(") {
            rest = after;
        }
        let mut tag = String::new();
        loop {
            let mut characters = rest.chars();
            let next = match characters.next() {
                Some('\\') => characters.next().filter(char::is_ascii_punctuation),
                next => next.filter(|next| *next != '|' && !is_operator(*next)),
            };
            let Some(next) = next else { break };
            tag.push(next);
            rest = characters.as_str();
        }
        while let Some(after) = strip_any(rest, &TAG_ENDS, ")") {
            rest = after;
        }
        tags.push(Some(tag).filter(|tag| tag.contains(|next| !" \t,.".contains(next)))?);
        if rest.is_empty() {
            return Some(tags);
        }
        rest = rest.strip_prefix('|')?;
    }
}

fn strip_any<'t>(text: &'t str, anchors: &[&str], parenthesis: &str) -> Option<&'t str> {
    anchors.iter().chain([&parenthesis]).find_map(|start| text.strip_prefix(start))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::PluginRequest;

    /// `request` has a line for each header after its first one.
    fn translate(request: &str) -> String {
        let mut lines = request.lines();
        let (method, target) = lines.next().unwrap().split_once(' ').unwrap();
        let headers = lines.map(|line| line.split_once(": ").unwrap());
        let plugin = PluginRequest {
            method,
            host: "a.example",
            url_hosts: Some(&["a.example".to_owned()]),
            target,
            headers: &headers.map(|(name, line)| (name, line.to_owned())).collect::<Vec<_>>(),
            site: "a",
            tag_headers: &["cache-tags"],
        };
        let found = match plugin.translate() {
            Ok(found) => found,
            Err(rule) => return rule,
        };
        let selectors = json!(found.purge.selectors).to_string().replace(['"', '{', '}'], "");
        let marks = [(found.purge.soft, " soft"), (found.widened.is_some(), " widened")];
        let marks: String = marks.iter().filter(|mark| mark.0).map(|mark| mark.1).collect();
        assert_eq!(found.purge.site.is_some(), selectors.starts_with("[tag"), "{request}");
        selectors + &marks
    }

    #[test]
    fn reads_what_plugins_send() {
        let rows = [
            ("PURGE /a?b=1\nx-purge-method: default", "[url:http://a.example/a?b=1]"),
            ("PURGE /a\nfastly-soft-purge: 1", "[url:http://a.example/a] soft"),
            ("SOFTPURGE /a/*", "[prefix:a.example/a/] soft"),
            ("PURGE /.*\nx-purge-method: regex", "[prefix:a.example/]"),
            ("PURGE /blog/.*", "[prefix:a.example/blog/]"),
            ("PURGE /p/[0-9]+\nx-purge-method: regex", "[prefix:a.example/p/] widened"),
            ("PURGE /a\nx-purge-method: new", "[prefix:a.example/] widened"),
            ("PURGE /\nsurrogate-key: a,x b", "[tag:a,tag:a,x,tag:b,tag:x]"),
            ("PURGE /\nxkey: a b", "[tag:a,tag:b]"),
            ("PURGE /\ncache-tag: a b, c", "[tag:a,tag:a b,tag:b,tag:c]"),
            ("PURGEKEYS /\nxkey-softpurge: a", "[tag:a] soft"),
            ("PURGEKEYS /\nxkey-softpurge: a\nxkey-purge: b", "[tag:a,tag:b]"),
            ("PURGEKEYS /", "PURGEKEYS needs a header with tags, such as xkey-purge"),
            ("BAN /\nx-cache-tags: (^|,)(a\\-1|b)(,|$)\nx-url: .*", "[tag:a-1,tag:b]"),
            ("PURGE /\nx-cache-tags-pattern: ((^|,)a(,|$))|((^|,)b(,|$))", "[tag:a,tag:b]"),
            ("BAN /\nx-cache-tags: (a|b)(,.+)?$", "[tag:a,tag:b]"),
            ("BAN /\nx-cache-tags: (^|,)(a.*)(,|$)", "[host:a.example] widened"),
            ("BAN /\ncache-tags: (a|b)c", "[host:a.example] widened"),
            ("BAN /\ncache-tags: a(b|c)", "[host:a.example] widened"),
            ("BAN /\ncache-tags: (a|)", "[host:a.example] widened"),
            ("BAN /\ncache-tags: (a|b)?", "[host:a.example] widened"),
            ("BAN /\ncache-tags: node:\\d", "[host:a.example] widened"),
            ("BAN /\ncache-tags: (?i)a", "[host:a.example] widened"),
            ("BAN /\ncache-tags: .*", "[host:a.example]"),
            ("BAN /\ncache-tags: (^|\\s)(a\\|b|c.d)(\\s|$)", "[tag:a|b,tag:c.d]"),
            ("PURGE /\nxkey: a(1)", "[tag:a(1)]"),
            ("PURGE /\nx-magento-tags-pattern: ((^|,)a(,|$))", "[host:a.example] widened"),
            ("PURGE /a\nx-ban-token: 1\nx-datadog-tags: 2", "[url:http://a.example/a]"),
            ("PURGE /purge/a", "[url:http://a.example/purge/a,url:http://a.example/a]"),
            ("PURGE /\nkey: a b", "[tag:a,tag:b]"),
            ("PURGE /a\nkey: b", "[host:a.example] widened"),
            ("PURGE /\nx-purge-key: secret", "[host:a.example] widened"),
            ("PURGE /purged", "[url:http://a.example/purged]"),
            ("BAN /\ncache-tags: node:1 node_list", "[tag:node:1,tag:node_list]"),
            ("BAN /\npurge-cache-tags: a", "[host:a.example] widened"),
            ("BAN /\nx-host: .*\nx-url: ^/img/\nx-content-type: .*", "[prefix:a.example/img/]"),
            ("BAN /\nx-url: ^/img/\nx-content-type: image/png", "[prefix:a.example/img/] widened"),
            ("BAN /\nx-url: /img/", "[prefix:a.example/] widened"),
            ("BAN /blog", "[prefix:a.example/blog]"),
        ];
        for (request, want) in rows {
            assert_eq!(translate(request), want, "{request}");
        }
        let many: Vec<_> = (0..1001).map(|tag| tag.to_string()).collect();
        assert_eq!(
            translate(&format!("PURGE /\nxkey: {}", many.join(" "))),
            "[host:a.example] widened"
        );
    }
}
