//! Describes failures, and builds the rule or command that fixes them.
//!
//! URLs come from clients: advice quotes them, and omits those that would act as patterns.

use std::collections::{BTreeMap, BTreeSet};

use meridian_config::tracking::is_tracking_parameter;
use meridian_control_wire::outage::{
    AT_SHIELD, Fix, FixDetail, LANGUAGE, NEGOTIATION, NEW_QUERIES, REDIRECT, REDIRECT_TARGET,
    TRACKING_PARAMETER, UNRECORDED,
};
use meridian_control_wire::traffic::PARAMETER;

use crate::outage::steering::find_path;
use crate::outage::{IncompletePage, Options};
use crate::traffic::advice::{
    ANONYMOUS_ONLY, READS_ONLY, WITHOUT_CREDENTIALS, is_literal, is_valid, quote_text,
};
use crate::traffic::wording::explain_reason;

/// Max paths in a rule that could name folders instead.
const MAX_NAMED: usize = 10;

/// Max URLs in one command.
const MAX_SEEDED: usize = 30;

/// Max entries that `when.path` accepts.
const MAX_PATHS: usize = 64;

/// The short TTL changes little while the origin works, but lets a redirect become a copy.
const CACHE_REDIRECT: &str = r#"when.status = ["302", "303", "307", "308"]
ttl = "1s"
browser_ttl = "0s"
"#;

pub(super) const PURGE_AND_SEED: &str = " A request with cookies has fetched it, which makes no copy. \
    To get one, run meridian purge --url URL --wait effective, and then meridian seed URL.";

const DAY_SECONDS: u64 = 86_400;

/// What the rules for one site need to fix its URLs.
#[derive(Debug, Default)]
pub(super) struct RuleNeeds {
    min_days: u64,
    /// The rewritten paths, by URL.
    paths: BTreeMap<String, String>,
    /// The rules that have a `last_resort` already, by URL.
    rules: BTreeMap<String, String>,
    min_existing_seconds: Option<u64>,
}

impl RuleNeeds {
    pub(super) fn add_url(&mut self, url: &str, detail: &FixDetail, after_seconds: u64) {
        // With a margin, so that the copy does not expire again just after the rule is applied.
        let end =
            detail.expired_seconds.saturating_add(after_seconds).saturating_add(DAY_SECONDS / 2);
        let days = end.max(detail.last_resort_seconds).div_ceil(DAY_SECONDS);
        self.min_days = self.min_days.max(days);
        self.paths.extend(detail.path.clone().map(|path| (url.to_owned(), path)));
        self.rules.extend(detail.rule.clone().map(|rule| (url.to_owned(), rule)));
        self.min_existing_seconds = self.min_existing_seconds.or(detail.min_last_resort_seconds);
    }

    /// An existing `last_resort` is raised in its place, since a new rule would leave it without effect.
    pub(super) fn lacks_rule(&self, fix: Fix, url: &str) -> bool {
        fix != Fix::LastResort || !self.rules.contains_key(url)
    }

    pub(super) fn describe_raise(&self, fix: Fix, urls: &[&str]) -> Option<String> {
        let raised = urls.iter().filter(|url| !self.lacks_rule(fix, url));
        let names: BTreeSet<_> = raised.filter_map(|url| self.rules.get(*url).cloned()).collect();
        let names = Vec::from_iter(names).join(", ");
        let days = self.min_days;
        (!names.is_empty())
            .then(|| format!(" In the site file, raise last_resort to \"{days}d\" in {names}."))
    }

    /// Whether a rule for whole folders would change no other rule's `last_resort`.
    fn may_widen(&self) -> bool {
        self.min_existing_seconds.is_none_or(|seconds| seconds / DAY_SECONDS == self.min_days)
    }
}

pub(super) fn summarize_failure(reason: &str, fix: Option<Fix>) -> String {
    let cause = match reason {
        "not-cached" => "The URL is not cached",
        "evicted" => "The response was evicted to make room",
        "purged" => "The response was purged, or a POST went or redirected to its URL",
        "withdrawn" => "The origin has denied the page, or does not have it",
        "expired" => "The cached response is too old",
        "expires" => "The cached response is served at first, but expires too soon",
        "must-revalidate" => "must-revalidate or s-maxage forbids serving the response stale",
        "no-cache" if fix.is_none() => {
            "no-cache forbids serving the response without the origin. \
             If it is the same for all clients, make the origin send max-age instead"
        }
        "no-cache" => "no-cache forbids serving the response without the origin",
        "bypass" => "These requests bypass the cache, for example because of a login cookie",
        "control-loss" => {
            "The edge has no connection to the control plane, and does not use its cache"
        }
        "variant" if fix.is_none() => {
            "The URL is cached, but not for the headers or cookies of these requests. \
             meridian traffic misses shows which of them the cache key could omit"
        }
        "set-cookie" if fix.is_none() => {
            "The response sets a cookie, which meridian traffic misses names. \
             No advice: it may be a session or CSRF token, without which forms and logins fail"
        }
        TRACKING_PARAMETER => {
            "A tracking parameter is in the cache key, so each new value needs the origin"
        }
        NEGOTIATION => {
            "The URL is cached, but not for the Accept or User-Agent of these requests. \
             Each value needs its own copy, which only a request with it and without cookies makes"
        }
        LANGUAGE => {
            "The URL is cached, but not for the Accept-Language of these requests. \
             Each value needs its own copy, which a request with it and without cookies makes. \
             For one copy per language, list yours at the top of the site file, as in languages = [\"en\", \"de\"]. \
             A new seed then fetches the first of them"
        }
        REDIRECT => "The origin redirects without a TTL",
        REDIRECT_TARGET => "A redirect leads to these URLs, which are not served",
        "variant" => "The URL is cached, but not for the headers or cookies of these requests",
        "cookie-rule" => {
            "A rule on cookies gives these requests their own cache key, which has no copy. Seeds and \
             clients without cookies do not fill it"
        }
        "no-copy" => {
            "Only a request without cookies can make a copy. Seed these URLs \
             with their queries: meridian outage --trace LOG prints the command"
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
        Some(Fix::LastResort) => " Use last_resort only for pages that all clients may get.",
        Some(Fix::CacheRedirect) => " Cache a redirect only if all anonymous clients get it.",
        Some(Fix::StripCookie) => {
            " Strip the cookie only if the page is public and works without it."
        }
        Some(Fix::Seed) => " Seed what fails, or request it without cookies and Accept-Encoding.",
        None => "",
    };
    format!("{cause}.{remedy}")
}

/// Whether dropping a parameter may fix the requests with this reason.
pub(super) fn is_due_to_query(reason: &str) -> bool {
    [TRACKING_PARAMETER, NEW_QUERIES].contains(&reason)
}

/// The tracking parameters of `urls`, as inputs that are separated by spaces.
pub(super) fn list_tracking_inputs(urls: &[&str]) -> String {
    let parameters = urls.iter().flat_map(|url| url.split(['?', '&']).skip(1));
    let names: BTreeSet<_> = parameters.filter_map(|one| one.split('=').next()).collect();
    let tracking = names.into_iter().filter(|name| is_tracking_parameter(name));
    tracking.map(|name| format!("{PARAMETER}{name}")).collect::<Vec<_>>().join(" ")
}

/// The rule or the command for `urls`, which are sorted by weight.
pub(super) fn build_advice(
    fix: Fix,
    urls: &[&str],
    needs: &RuleNeeds,
    options: &Options,
) -> Option<String> {
    let unruled = urls.iter().filter(|url| needs.lacks_rule(fix, url));
    let paths = unruled.map(|url| needs.paths.get(*url).map_or(find_path(url), String::as_str));
    let mut seen = BTreeSet::new();
    let paths: Vec<&str> = paths.filter(|path| is_literal(path) && seen.insert(*path)).collect();
    let rule = match fix {
        Fix::Seed => return format_seed(urls, options),
        _ if paths.is_empty() => return None,
        Fix::LastResort if paths.len() > MAX_NAMED && needs.may_widen() => cover_paths(&paths),
        Fix::LastResort => name_paths(&paths),
        // Never widened to a directory, which may contain a login form. Such pages rarely have a TTL.
        Fix::StripCookie => {
            format!("{}{READS_ONLY}{ANONYMOUS_ONLY}set_cookie = \"strip\"\n", name_paths(&paths))
        }
        Fix::CacheRedirect => {
            format!("{}{READS_ONLY}{WITHOUT_CREDENTIALS}{CACHE_REDIRECT}", name_paths(&paths))
        }
    };
    let rule = format!("[[rule]]\n{rule}last_resort = \"{}d\"", needs.min_days);
    is_valid(&rule).then_some(rule)
}

/// A condition for the top-level directories of `paths` if those are few, else for the entire site.
fn cover_paths(paths: &[&str]) -> String {
    let to_pattern = |path: &&str| {
        let dir = path.match_indices('/').nth(1).and_then(|(end, _)| path.get(..end));
        dir.map_or((*path).to_owned(), |dir| format!("{dir}/*"))
    };
    let patterns: BTreeSet<String> = paths.iter().map(to_pattern).collect();
    if patterns.len() > MAX_NAMED {
        return format_condition("path", &["/*".to_owned()].into());
    }
    format_condition("path", &patterns)
}

/// A condition for exactly the first of `paths` that fit.
fn name_paths(paths: &[&str]) -> String {
    let named = paths.iter().copied().take(MAX_PATHS);
    // As a pattern, `/dir/` causes a warning, because it looks like a prefix.
    let condition = if named.clone().any(|path| path != "/" && path.ends_with('/')) {
        format_condition("path_regex", &named.map(format_regex).collect())
    } else {
        format_condition("path", &named.map(str::to_owned).collect())
    };
    match paths.len().saturating_sub(MAX_PATHS) {
        0 => condition,
        omitted => format!("{condition}# the next report names {omitted} more\n"),
    }
}

fn format_regex(path: &str) -> String {
    let mut regex = "^".to_owned();
    for character in path.chars() {
        if r"\.+()|[]{}^$".contains(character) {
            regex.push('\\');
        }
        regex.push(character);
    }
    regex + "$"
}

fn format_condition(key: &str, values: &BTreeSet<String>) -> String {
    let quoted: Vec<String> = values.iter().map(|value| quote_text(value)).collect();
    format!("when.{key} = [{}]\n", quoted.join(", "))
}

/// The next step for the styles and scripts that `pages` lack.
pub(super) fn advise_on_assets(pages: &[IncompletePage], options: &Options) -> Option<String> {
    let missing: BTreeMap<_, _> = pages.iter().flat_map(|page| &page.missing).collect();
    let is_seedable = |reason: &str| ["not-cached", "evicted", "purged"].contains(&reason);
    let uncached = missing.iter().filter(|(_, reason)| is_seedable(reason));
    format_seed(&Vec::from_iter(uncached.map(|(url, _)| url.as_str())), options)
        .or_else(|| Some(format_check(missing.keys().next()?, options)))
}

fn format_seed(urls: &[&str], options: &Options) -> Option<String> {
    // `seed` treats a URL without a host as a path of the default site.
    let needs_host = options.site.as_deref().is_some_and(|site| site != "default");
    let is_seedable = |url: &&str| is_literal(url) && !(needs_host && url.starts_with('/'));
    let named: Vec<&str> = urls.iter().copied().filter(is_seedable).take(MAX_SEEDED).collect();
    if named.is_empty() || !options.can_seed {
        return None;
    }
    let (arguments, omitted) = match (&options.sitemap, urls.len() - named.len()) {
        (Some(sitemap), 1..) => (vec!["--sitemap", sitemap], 0),
        (_, omitted) => (named, omitted),
    };
    let words = Vec::from_iter(arguments.into_iter().map(quote_word)).join(" ");
    let command = format!("meridian seed{} {words}", options.flags);
    Some(match omitted {
        0 => command,
        _ => format!("{command}\n# and {omitted} more, which meridian outage --json lists"),
    })
}

/// The command that reports on `url` itself, at the same cluster.
pub(super) fn format_check(url: &str, options: &Options) -> String {
    let Options { site, flags, after_seconds, .. } = options;
    let site = site.as_ref().map(|site| format!(" {}", quote_word(site))).unwrap_or_default();
    let after = if *after_seconds > 0 { &format!(" --after {after_seconds}s") } else { "" };
    format!("meridian outage{site}{flags}{after} --url {}", quote_word(url))
}

/// Quotes `word` for a shell. Backslashes stay outside the quotes, where fish treats them like
/// other shells.
pub fn quote_word(word: &str) -> String {
    if word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-+:@%".contains(&byte)) {
        return word.to_owned();
    }
    let escape = |character: char| {
        if "'\\".contains(character) { format!("'\\{character}'") } else { character.into() }
    };
    format!("'{}'", word.chars().map(escape).collect::<String>())
}
