//! Describes failures, and builds the command that fixes them. A rule is advised only for an outage in
//! progress: `meridian tune` writes the others.
//!
//! URLs come from clients: advice quotes them, and omits those that would act as patterns.

use std::collections::{BTreeMap, BTreeSet};

use meridian_control_wire::outage::{Fix, FixDetail, Reason};

use crate::outage::steering::find_path;
use crate::outage::{IncompletePage, Options};
use crate::text::quote_word;
use crate::traffic::advice::{format_list, is_literal, is_valid};
use crate::traffic::wording::explain_reason;

/// The condition of advised rules that serve old responses. A program would take old data for the
/// current state.
pub const PAGES_AND_ASSETS: &str = "when.kind = [\"page\", \"asset\"]";

/// The options of `meridian seed` that keep every public page for an outage.
pub const CRAWL_FOR_OUTAGE: &str = "--crawl --for-outage 7d";

/// Max paths in one rule.
const MAX_PATHS: usize = 5;

/// The URLs of one command end after this many bytes, which are two lines of a terminal.
const MAX_SEED_LENGTH: usize = 160;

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
    has_other_rules: bool,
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
        self.has_other_rules |= detail.min_last_resort_seconds.is_some();
    }

    /// An existing `last_resort` is raised in its place, since a new rule would leave it without effect.
    pub(super) fn lacks_rule(&self, url: &str) -> bool {
        !self.rules.contains_key(url)
    }

    /// Names the rules whose `last_resort` is too short for `urls`. With `is_urgent`, also the fix.
    pub(super) fn describe_limits(&self, urls: &[&str], is_urgent: bool) -> Option<String> {
        let names: BTreeSet<_> =
            urls.iter().filter_map(|url| self.rules.get(*url).cloned()).collect();
        names.first()?;
        let names = Vec::from_iter(names).join(", ");
        if !is_urgent {
            return Some(format!(" The last_resort of {names} is too short."));
        }
        Some(format!(" In the site file, raise last_resort to \"{}d\" in {names}.", self.min_days))
    }
}

pub(super) fn summarize_failure(reason: &Reason, fix: Option<Fix>) -> String {
    let cause = match reason {
        Reason::NotCached => "The URL is not cached",
        Reason::Evicted => "The response was evicted to make room",
        Reason::Purged => "The response was purged, or a POST went or redirected to its URL",
        Reason::Withdrawn => "The origin has denied the page, or does not have it",
        Reason::Expired => "The cached response is too old",
        Reason::Expires => "The cached response is served at first, but expires too soon",
        Reason::MustRevalidate => "must-revalidate or s-maxage forbids serving the response stale",
        Reason::NoCache => "no-cache forbids serving the response without the origin",
        Reason::Bypass => "These requests bypass the cache, for example because of a login cookie",
        Reason::ControlLoss => {
            "The edge has no connection to the control plane, and does not use its cache"
        }
        Reason::Variant if fix.is_none() => {
            "The URL is cached, but not for the headers or cookies of these requests. \
             meridian traffic misses shows which of them the cache key could omit"
        }
        Reason::SetCookie => "The response sets a cookie, which may be a session or CSRF token",
        Reason::TrackingParameter => {
            "Each new value of a tracking parameter needs the origin. \
             To ignore it, see meridian help site.query.drop"
        }
        Reason::Negotiation => {
            "The URL is cached, but not for the Accept or User-Agent of these requests. \
             Each value needs its own copy, which only a request with it and without cookies makes"
        }
        Reason::Language => {
            "The URL is cached, but not for the Accept-Language of these requests. \
             For one copy per language, see meridian help site.languages"
        }
        Reason::Redirect => "The origin redirects without a TTL",
        Reason::RedirectTarget => "A redirect leads to these URLs, which are not served",
        Reason::Variant => {
            "The URL is cached, but not for the headers or cookies of these requests"
        }
        Reason::CookieRule => {
            "A rule on cookies gives these requests their own cache key, which has no copy. Seeds and \
             clients without cookies do not fill it"
        }
        Reason::NoCopy => {
            "Only a request without cookies can make a copy. Seed these URLs \
             with their queries: meridian outage --trace LOG prints the command"
        }
        Reason::Method => "Requests such as POST always need the origin",
        Reason::NewQueries => {
            "These queries are cached but rarely repeat, and a new query would fail"
        }
        Reason::AtShield => {
            "These requests go to another edge, which may have a copy. Check full URLs with --url"
        }
        Reason::Unrecorded => {
            "The result depends on a query, cookie or header that the edge has not recorded. \
             Check such a request with --url and --header"
        }
        Reason::RuleError => "A rule answers with an error, such as a maintenance page",
        Reason::Partial => "Only parts of the response are cached",
        Reason::ErrorStatus => "The last response was an error",
        Reason::Function => {
            "A function handles these requests. Test them with meridian open --outage"
        }
        Reason::UnknownSite => "No site has this host",
        Reason::InvalidUrl => "The URL is invalid",
        other => &format!("The response was not cached: {}", explain_reason(&other.to_string())),
    };
    let remedy = match fix {
        Some(Fix::LastResort) => " A last_resort rule keeps the guests' copy for an outage.",
        Some(Fix::Seed) => " Seed what fails, or request it without cookies and Accept-Encoding.",
        _ => "",
    };
    format!("{cause}.{remedy}")
}

/// The rule for `urls`, which are sorted by weight.
pub(super) fn build_rule(urls: &[&str], needs: &RuleNeeds) -> Option<String> {
    let mut rule = format!("[[rule]]\n{PAGES_AND_ASSETS}\n");
    // A rule for the whole site would replace the site's own limits.
    if needs.has_other_rules {
        let unruled = urls.iter().filter(|url| needs.lacks_rule(url));
        let paths = unruled.map(|url| needs.paths.get(*url).map_or(find_path(url), String::as_str));
        // As a pattern, `/dir/` causes a warning, because it looks like a prefix.
        let is_exact = |path: &&str| is_literal(path) && (*path == "/" || !path.ends_with('/'));
        let paths: BTreeSet<&str> = paths.filter(is_exact).take(MAX_PATHS).collect();
        paths.first()?;
        rule += &format!("when.path = {}\n", format_list(paths));
    }
    rule += &format!("last_resort = \"{}d\"", needs.min_days);
    is_valid(&rule).then_some(rule)
}

/// The next step for the styles and scripts that `pages` lack.
pub(super) fn advise_on_assets(pages: &[IncompletePage], options: &Options) -> Option<String> {
    let missing: BTreeMap<_, _> = pages.iter().flat_map(|page| &page.missing).collect();
    let uncached = missing.iter().filter(|(_, reason)| reason.is_absent());
    format_seed(&Vec::from_iter(uncached.map(|(url, _)| url.as_str())), options)
        .or_else(|| Some(format_check(missing.keys().next()?, options)))
}

pub(super) fn format_seed(urls: &[&str], options: &Options) -> Option<String> {
    // `seed` treats a URL without a host as a path of the default site.
    let needs_host = options.site.as_deref().is_some_and(|site| site != "default");
    let is_seedable = |url: &&str| is_literal(url) && !(needs_host && url.starts_with('/'));
    let mut length = 0;
    let has_room = |url: &&str| {
        let is_first = length == 0;
        length += url.len() + " ''".len();
        is_first || length <= MAX_SEED_LENGTH
    };
    let named = Vec::from_iter(urls.iter().copied().filter(is_seedable).take_while(has_room));
    if named.is_empty() {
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

/// The seed that keeps the pages of `site`, if they fail for a `reason` that an outage copy ends.
pub(super) fn format_copy_command(
    reason: &Reason,
    site: Option<&str>,
    options: &Options,
) -> Option<String> {
    let would_help = match reason {
        Reason::Other(detail) => detail.starts_with("vary"),
        _ => matches!(
            reason,
            Reason::Cookie
                | Reason::Expired
                | Reason::Expires
                | Reason::Language
                | Reason::MustRevalidate
                | Reason::Negotiation
                | Reason::NoCache
                | Reason::NoCopy
                | Reason::NoLifetime
                | Reason::NoStore
                | Reason::NoValidator
                | Reason::Private
                | Reason::SetCookie
                | Reason::Variant
        ),
    };
    let start = if site? == "default" { "" } else { " SITE_URL" };
    would_help.then(|| format!("meridian seed{} {CRAWL_FOR_OUTAGE}{start}", options.flags))
}

/// The command that reports on `url` itself, at the same cluster.
pub(super) fn format_check(url: &str, options: &Options) -> String {
    let Options { site, flags, after_seconds, .. } = options;
    let site = site.as_ref().map(|site| format!(" {}", quote_word(site))).unwrap_or_default();
    let after = if *after_seconds > 0 { &format!(" --after {after_seconds}s") } else { "" };
    format!("meridian outage{site}{flags}{after} --url {}", quote_word(url))
}
