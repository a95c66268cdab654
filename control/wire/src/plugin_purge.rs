//! Translates the purge requests that applications send to Varnish, nginx and Fastly into purges of
//! one site.
//!
//! # Invariants
//! - A request that has no exact translation purges more, never less.
//! - No purge reaches beyond its site.

use crate::pattern::{Prefix, regex_prefix, split_literal, wildcard_prefix};
use crate::purge::PurgeSpec;
use crate::selector::{Selector, check_batch};

/// The methods that purge.
pub const METHODS: [&str; 4] = ["PURGE", "BAN", "PURGEKEYS", "SOFTPURGE"];

/// The response headers with tags that every site reads.
pub const TAG_HEADERS: [&str; 4] = ["surrogate-key", "cache-tag", "xkey", "x-cache-tags"];

/// Request headers that list tags.
const TAG_LIST_HEADERS: [&str; 5] =
    ["xkey", "xkey-purge", "xkey-softpurge", "surrogate-key", "cache-tag"];
/// Request headers with a regular expression for `X-Cache-Tags`.
const TAG_REGEX_HEADERS: [&str; 2] = ["x-cache-tags", "x-cache-tags-pattern"];
/// Request headers that select by tags, but only work for a site whose `tag_headers` names them.
const OPT_IN_TAG_HEADERS: [&str; 4] =
    ["cache-tags", "purge-cache-tags", "x-drupal-cache-tags", "x-magento-tags-pattern"];

/// A request with one of the [`METHODS`].
pub struct PluginRequest<'r> {
    /// Its method.
    pub method: &'r str,
    /// A host that routes to the site.
    pub host: &'r str,
    /// Its path and query.
    pub target: &'r str,
    /// Returns the lines of a header, by its name in lower case.
    pub header: &'r dyn Fn(&str) -> Vec<String>,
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
            Ok(_) => self.read_url()?,
            Err(why) => (vec![Selector::host(self.host.to_owned())?], Some(why)),
        };
        let site = matches!(selectors[..], [Selector::Tag(_), ..]).then(|| self.site.to_owned());
        let is_set = |name: &str| !(self.header)(name).is_empty();
        let soft = self.method == "SOFTPURGE"
            || (self.header)("fastly-soft-purge") == ["1"]
            || is_set("xkey-softpurge") && !is_set("xkey-purge") && !is_set("xkey");
        Ok(Translation { purge: PurgeSpec { selectors, soft, site }, widened })
    }

    /// The hosts that `X-Host` names literally.
    pub fn list_named_hosts(&self) -> Vec<String> {
        let lines = (self.header)("x-host");
        let names = lines.iter().flat_map(|line| line.split('|'));
        let names = names.map(|name| name.replace(['^', '(', ')', '$', '\\'], ""));
        names.filter(|name| Selector::host(name.clone()).is_ok()).collect()
    }

    /// The tags that the request selects. `Err` has the reason why the entire site must be purged
    /// instead.
    fn read_tags(&self) -> Result<Vec<Selector>, String> {
        let is_unknown = |name: &&&str| !self.tag_headers.contains(name);
        if let Some(name) = OPT_IN_TAG_HEADERS
            .iter()
            .filter(is_unknown)
            .find(|name| !(self.header)(name).is_empty())
        {
            return Err(format!("the site does not read tags from {name}: see tag_headers"));
        }
        let mut tags = Vec::new();
        for name in TAG_REGEX_HEADERS {
            for line in (self.header)(name) {
                let found = read_tag_regex(&line);
                tags.extend(
                    found.ok_or_else(|| format!("{name} is not of the form (^|,)(a|b)(,|$)"))?,
                );
            }
        }
        for line in
            TAG_LIST_HEADERS.iter().chain(self.tag_headers).flat_map(|name| (self.header)(name))
        {
            // `|` and `,` may be separators or part of a tag, so add both the parts and the entire
            // line.
            tags.extend(line.split(['|', ',']).map(str::to_owned).chain([line.clone()]));
        }
        // Tag headers of responses are split into words, so split these tags the same way.
        let words: Vec<_> = tags.iter().flat_map(|tag| tag.split([' ', '\t', ','])).collect();
        let cache_tags = (self.header)("cache-tag");
        let mut all = Vec::new();
        for tag in words.into_iter().chain(cache_tags.iter().flat_map(|line| line.split(','))) {
            if !tag.trim().is_empty() {
                all.push(Selector::tag(tag)?);
            }
        }
        all.sort();
        all.dedup();
        if !all.is_empty() {
            check_batch(&all)?;
        }
        Ok(all)
    }

    fn read_url(&self) -> Result<(Vec<Selector>, Option<String>), String> {
        let style = (self.header)("x-purge-method").concat().to_ascii_lowercase();
        let entire_site = |is_exact| Prefix { text: String::new(), is_exact };
        let prefix = match (self.method, style.as_str(), &(self.header)("x-url")[..]) {
            ("PURGEKEYS", ..) => {
                return Err("PURGEKEYS needs tags in xkey-purge or xkey-softpurge".to_owned());
            }
            (_, _, [regex]) if regex.starts_with('^') => regex_prefix(regex),
            (_, _, [regex, more @ ..]) => entire_site(regex == ".*" && more.is_empty()),
            ("BAN", ..) | (_, "regex", _) => regex_prefix(self.target),
            (_, "" | "default" | "exact", _) => match wildcard_prefix(self.target) {
                Some(prefix) => prefix,
                None => {
                    let url = format!("http://{}{}", self.host, self.target);
                    return Ok((vec![Selector::url(url)?], None));
                }
            },
            _ => entire_site(false),
        };
        let has_filter = (self.header)("x-content-type").iter().any(|regex| regex != ".*");
        let path = if prefix.text.starts_with('/') { &prefix.text } else { "/" };
        let widened = (!prefix.is_exact || has_filter).then(|| {
            format!("edges purge by prefix, so all paths that start with {path} are purged")
        });
        Ok((vec![Selector::prefix(&format!("{}{path}", self.host))?], widened))
    }
}

/// The tags of `(^|,)(a|b)(,|$)` and of `((^|,)a(,|$))|((^|,)b(,|$))`. Other expressions may match parts of tags.
fn read_tag_regex(regex: &str) -> Option<Vec<String>> {
    let strip = |text, start: &str, end: &str| str::strip_prefix(text, start)?.strip_suffix(end);
    let alternatives: Vec<&str> = match strip(regex, "((^|,)", "(,|$))") {
        Some(inner) => inner.split("(,|$))|((^|,)").collect(),
        None => {
            let inner = strip(regex, "(^|,)", "(,|$)")?;
            strip(inner, "(", ")").map_or_else(|| vec![inner], |list| list.split('|').collect())
        }
    };
    let tags = alternatives.into_iter().map(split_literal);
    tags.map(|(tag, rest)| (rest.is_empty() && !tag.trim().is_empty()).then_some(tag)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::PluginRequest;

    /// `request` has a line for each header after its first one.
    fn translate(request: &str) -> String {
        let mut lines = request.lines();
        let (method, target) = lines.next().unwrap().split_once(' ').unwrap();
        let headers: Vec<_> = lines.map(|line| line.split_once(": ").unwrap()).collect();
        let header = &|name: &str| {
            headers.iter().filter(|line| line.0 == name).map(|line| line.1.to_owned()).collect()
        };
        let (host, site, tag_headers) = ("a.example", "a", &["cache-tags"][..]);
        let found =
            match (PluginRequest { method, host, target, header, site, tag_headers }).translate() {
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
            ("PURGE /\nxkey: a b", "[tag:a,tag:b]"),
            ("PURGE /\ncache-tag: a b, c", "[tag:a,tag:a b,tag:b,tag:c]"),
            ("PURGEKEYS /\nxkey-softpurge: a", "[tag:a] soft"),
            ("PURGEKEYS /\nxkey-softpurge: a\nxkey-purge: b", "[tag:a,tag:b]"),
            ("PURGEKEYS /", "PURGEKEYS needs tags in xkey-purge or xkey-softpurge"),
            ("BAN /\nx-cache-tags: (^|,)(a\\-1|b)(,|$)\nx-url: .*", "[tag:a-1,tag:b]"),
            ("PURGE /\nx-cache-tags-pattern: ((^|,)a(,|$))|((^|,)b(,|$))", "[tag:a,tag:b]"),
            ("BAN /\nx-cache-tags: (a|b)(,.+)?$", "[host:a.example] widened"),
            ("BAN /\nx-cache-tags: (^|,)(a.*)(,|$)", "[host:a.example] widened"),
            ("BAN /\nx-cache-tags: (^|,)a|b(,|$)", "[host:a.example] widened"),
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
