//! The rules of a `robots.txt` (RFC 9309) for the user agent `meridian`, with `Crawl-delay`.

use std::time::Duration;

use meridian_config::pattern::glob_match;

#[derive(Debug, Default)]
pub(super) struct Robots {
    rules: Vec<Rule>,
    pub(super) delay: Duration,
}

#[derive(Debug)]
struct Rule {
    pattern: String,
    allows: bool,
}

impl Robots {
    pub(super) fn parse(text: &str) -> Self {
        Self::parse_groups(text, "meridian")
            .or_else(|| Self::parse_groups(text, "*"))
            .unwrap_or_default()
    }

    /// Merges the groups for `agent`, if there are any.
    fn parse_groups(text: &str, agent: &str) -> Option<Self> {
        let mut robots = Self::default();
        let mut has_group = false;
        let mut applies = false;
        let mut is_in_agents = false;
        let lines =
            text.split(['\r', '\n']).filter_map(|line| line.split('#').next()?.split_once(':'));
        for (key, value) in lines {
            let key = key.trim().to_ascii_lowercase();
            let value = value.trim();
            match key.as_str() {
                "user-agent" => {
                    applies = (applies && is_in_agents) || value.eq_ignore_ascii_case(agent);
                    has_group |= applies;
                }
                "allow" | "disallow" if applies && !value.is_empty() => {
                    robots
                        .rules
                        .push(Rule { pattern: normalize_escapes(value), allows: key == "allow" });
                }
                "crawl-delay" if applies => {
                    let delay = value
                        .parse()
                        .ok()
                        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
                    robots.delay = delay.unwrap_or_default();
                }
                "allow" | "disallow" | "crawl-delay" => {}
                _ => continue,
            }
            is_in_agents = key == "user-agent";
        }
        has_group.then_some(robots)
    }

    /// Whether `path` may be crawled. The longest matching rule decides, and `Allow` wins a tie.
    pub(super) fn allows(&self, path: &str) -> bool {
        let path = normalize_escapes(path);
        let matching = self.rules.iter().filter(|rule| matches_pattern(&rule.pattern, &path));
        matching.max_by_key(|rule| (rule.pattern.len(), rule.allows)).is_none_or(|rule| rule.allows)
    }
}

/// Decodes percent escapes, except those of the wildcards.
fn normalize_escapes(text: &str) -> String {
    let text = text.replace("%24", "%2524").replace("%2A", "%252A").replace("%2a", "%252A");
    percent_encoding::percent_decode_str(&text).decode_utf8_lossy().into_owned()
}

fn matches_pattern(pattern: &str, path: &str) -> bool {
    let pattern = pattern.strip_suffix('$').map_or_else(|| format!("{pattern}*"), str::to_owned);
    glob_match(&pattern, path)
}

#[cfg(test)]
mod tests {
    use super::Robots;

    #[test]
    fn longest_rule_decides() {
        let robots = Robots::parse(
            "User-agent: *\r\nDisallow: /a # all\r\nAllow: /a/b\r\nDisallow: /*.pdf$\nDisallow: /*?*s=\n\
             Disallow: /café\nDisallow: /tie\nAllow: /tie\nDisallow: /x$\nDisallow: /%2a\nDisallow:\n",
        );
        for path in ["/", "/a/b/c", "/b.pdf?x", "/s=?", "/tie", "/xy"] {
            assert!(robots.allows(path), "{path}");
        }
        for path in ["/a", "/%61/c", "/b/c.pdf", "/?p&s=1", "/caf%c3%A9/", "/x"] {
            assert!(!robots.allows(path), "{path}");
        }
    }

    #[test]
    fn own_group_replaces_the_general_one() {
        let robots = Robots::parse(
            "User-agent: *\nDisallow: /\nUser-agent: Meridian\nUser-agent: other\nDisallow: /a\nCrawl-delay: 1.5\n\
             User-agent: third\nDisallow: /b\nCrawl-delay: 9",
        );
        assert_eq!(
            (robots.allows("/a"), robots.allows("/b"), robots.delay.as_millis()),
            (false, true, 1_500)
        );
    }
}
