//! Describes failures, and builds the rule or command that fixes them.
//!
//! URLs come from clients: advice quotes them, and omits those that would act as patterns.

use std::collections::{BTreeMap, BTreeSet};

use meridian_control_wire::outage::{AT_SHIELD, Fix, FixDetail, NEW_QUERIES, UNRECORDED};

use crate::outage::Options;
use crate::outage::steering::find_path;
use crate::traffic::advice::{ANONYMOUS_ONLY, READS_ONLY, is_literal, is_valid, quote_text};
use crate::traffic::wording::explain_reason;

/// Max paths in one rule, and max URLs in one command.
const MAX_NAMED: usize = 10;

const DAY_SECONDS: u64 = 86_400;

/// What one rule needs to fix several URLs.
#[derive(Debug, Default)]
pub(super) struct RuleNeeds {
    min_days: u64,
    /// The rewritten paths, by URL.
    paths: BTreeMap<String, String>,
}

impl RuleNeeds {
    pub(super) fn add_url(&mut self, url: &str, detail: &FixDetail, after_seconds: u64) {
        // With a margin, so that the copy does not expire again just after the rule is applied.
        let end =
            detail.expired_seconds.saturating_add(after_seconds).saturating_add(DAY_SECONDS / 2);
        let days = end.max(detail.last_resort_seconds).div_ceil(DAY_SECONDS);
        self.min_days = self.min_days.max(days);
        self.paths.extend(detail.path.clone().map(|path| (url.to_owned(), path)));
    }
}

pub(super) fn summarize_failure(
    reason: &str,
    fix: Option<Fix>,
    needs_origin: bool,
    is_in_outage: bool,
) -> String {
    let cause = match reason {
        "not-cached" => "The URL is not cached",
        "evicted" => "The response was evicted to make room",
        "purged" => "The response was purged",
        "withdrawn" => "The origin has since denied or deleted the page",
        "expired" => "The cached response is too old",
        "expires" => "The cached response is served at first, but expires too soon",
        "must-revalidate" => "must-revalidate or s-maxage forbids serving the response stale",
        "no-cache" => "no-cache forbids serving the response without the origin",
        "bypass" => "These requests bypass the cache, for example because of a login cookie",
        "control-loss" => {
            "The edge has no connection to the control plane, and does not use its cache"
        }
        "variant" => "The URL is cached, but not for the headers or cookies of these requests",
        "cookie-rule" => {
            "A rule on cookies gives these requests their own cache key, which has no copy. Seeds and \
             clients without cookies do not fill it"
        }
        "method" => "Requests such as POST always need the origin",
        NEW_QUERIES => "These queries are cached but rarely repeat, and a new query would fail",
        AT_SHIELD => {
            "These requests go to another edge, which may have a copy. Check full URLs with --url"
        }
        UNRECORDED => {
            "The result depends on a query, cookie or header that the edge has not recorded. \
             Check such a request with --url and --header"
        }
        "rule-error" => "A rule answers with an error, such as a maintenance page",
        "partial" => "Only parts of the response are cached",
        "error-status" => "The last response was an error",
        "function" => "A function handles these requests. Test them with meridian open --outage",
        "unknown-site" => "No site has this host",
        "invalid-url" => "The URL is invalid",
        other => &format!("The response was not cached: {}", explain_reason(other)),
    };
    let remedy = match fix {
        Some(Fix::LastResort) => {
            " If it is the same for all clients, last_resort keeps a copy for outages."
        }
        Some(Fix::Seed) if is_in_outage => "",
        Some(Fix::Seed) => " Request it once without cookies, or seed it.",
        Some(Fix::StripCookie) => {
            " Strip the cookie only if the page is public and works without it. Clients with \
             cookies do not get that copy."
        }
        None => "",
    };
    let timing = match fix {
        Some(_) if !needs_origin => " The rule applies at once, even while the origin is down.",
        Some(_) if is_in_outage => " No rule or seed helps until the origin is back.",
        Some(Fix::Seed) | None => "",
        Some(_) => " The rule applies from the next fetch of each URL.",
    };
    format!("{cause}.{remedy}{timing}")
}

/// The rule or the command for `urls`, which are sorted by weight.
pub(super) fn build_advice(
    fix: Fix,
    urls: &[&str],
    needs: &RuleNeeds,
    options: &Options,
) -> Option<String> {
    let paths = urls.iter().map(|url| needs.paths.get(*url).map_or(find_path(url), String::as_str));
    let paths = paths.filter(|path| is_literal(path));
    let last_resort = format!("last_resort = \"{}d\"", needs.min_days);
    match fix {
        Fix::Seed => format_seed(urls, options),
        Fix::LastResort => format_rule(&cover_paths(&paths.collect()), &last_resort),
        // Never widened to a directory, which may contain a login form. Such pages rarely have a TTL.
        Fix::StripCookie => format_rule(
            &paths.take(MAX_NAMED).map(str::to_owned).collect(),
            &format!("{READS_ONLY}{ANONYMOUS_ONLY}set_cookie = \"strip\"\n{last_resort}"),
        ),
    }
}

/// Patterns that cover `paths`: the paths themselves if they are few, else their top-level
/// directories, else the entire site.
fn cover_paths(paths: &BTreeSet<&str>) -> BTreeSet<String> {
    let to_pattern = |path: &&str| {
        let dir = path.match_indices('/').nth(1).and_then(|(end, _)| path.get(..end));
        match dir {
            Some(dir) if paths.len() > MAX_NAMED => format!("{dir}/*"),
            // Without the star, the rule would cause a warning.
            Some(_) if path.ends_with('/') => format!("{path}*"),
            _ => (*path).to_owned(),
        }
    };
    let patterns: BTreeSet<String> = paths.iter().map(to_pattern).collect();
    if patterns.len() > MAX_NAMED { ["/*".to_owned()].into() } else { patterns }
}

fn format_rule(patterns: &BTreeSet<String>, settings: &str) -> Option<String> {
    let quoted: Vec<String> = patterns.iter().map(|pattern| quote_text(pattern)).collect();
    let rule = format!("[[rule]]\nwhen.path = [{}]\n{settings}", quoted.join(", "));
    (!quoted.is_empty() && is_valid(&rule)).then_some(rule)
}

fn format_seed(urls: &[&str], options: &Options) -> Option<String> {
    // `seed` treats a URL without a host as a path of the default site.
    let needs_host = options.site.as_deref().is_some_and(|site| site != "default");
    let is_seedable = |url: &&str| is_literal(url) && !(needs_host && url.starts_with('/'));
    let named: Vec<&str> = urls.iter().copied().filter(is_seedable).take(MAX_NAMED).collect();
    if named.is_empty() || options.seed_command.is_empty() {
        return None;
    }
    let (arguments, omitted) = match (&options.sitemap, urls.len() - named.len()) {
        (Some(sitemap), 1..) => (vec!["--sitemap", sitemap], 0),
        (_, omitted) => (named, omitted),
    };
    let words = options.seed_command.iter().map(String::as_str).chain(arguments);
    let command = words.map(quote_word).collect::<Vec<_>>().join(" ");
    Some(match omitted {
        0 => command,
        _ => format!("{command}\n# and {omitted} more, which meridian outage --json lists"),
    })
}

/// Quotes `word` for a shell. Backslashes stay outside the quotes, where fish treats them like
/// other shells.
fn quote_word(word: &str) -> String {
    if word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-+:@%".contains(&byte)) {
        return word.to_owned();
    }
    let escape = |character: char| {
        if "'\\".contains(character) { format!("'\\{character}'") } else { character.into() }
    };
    format!("'{}'", word.chars().map(escape).collect::<String>())
}
