//! Proposes the rules that the evidence of a visit allows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http::header::{ETAG, LAST_MODIFIED};
use meridian_config::pattern::glob_match;
use meridian_config::units::HumanDuration;
use meridian_edge::recording::Exchange;
use meridian_edge_semantics::content_kind::ContentKind;

use crate::compare::{Evidence, Finding, Resource, find_kind};
use crate::cookies::ScriptCookie;
use crate::names::{PathNames, find_code_extension, strip_query};
use crate::pages::{PageEvidence, list_restricted_folders};

/// Max patterns in a condition of a rule.
const MAX_PATTERNS: usize = 64;

/// The content of a site file.
#[derive(Clone)]
pub(crate) struct Plan<'e> {
    pub(crate) ttl: HumanDuration,
    pub(crate) rules: Vec<Rule<'e>>,
    pub(crate) hidden_cookies: Vec<ScriptCookie>,
    /// The patterns that the rule for outages leaves out. `None`: there is no such rule.
    pub(crate) restricted: Option<BTreeSet<String>>,
}

impl Plan<'_> {
    /// Whether a guest's response for `target` is kept for an outage.
    pub(crate) fn keeps_copy(&self, target: &str, resource: &Resource) -> bool {
        let Resource { finding, caching, .. } = resource;
        let is_restricted = |pattern: &String| glob_match(pattern, strip_query(target));
        self.restricted.as_ref().is_some_and(|patterns| !patterns.iter().any(is_restricted))
            && !matches!(finding, Finding::Refused | Finding::Skipped)
            && !caching.is_private
            && !caching.sets_cookie
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// Scripts, style sheets and fonts with `Vary: Cookie` are requested without cookies.
    NoCookies,
    /// Scripts, style sheets and fonts get a TTL.
    CodeTtl,
    /// Images, audio and video get a TTL. Unlike code, they may be private, so they need evidence
    /// of their own.
    MediaTtl,
    /// Like `MediaTtl`, for those that have to be revalidated. Without a validator such an image may
    /// be a captcha, and a rule can require only one of the two headers.
    MediaWithEtagTtl,
    MediaWithDateTtl,
    /// Pages get a default TTL, which applies only to guests.
    PageTtl,
}

#[derive(Clone)]
pub(crate) struct Rule<'e> {
    pub(crate) remedy: Remedy,
    /// Each path pattern, with the URLs that need the rule.
    pub(crate) patterns: BTreeMap<String, Vec<&'e str>>,
    /// One of these URLs has `no-cache`.
    pub(crate) overrides_no_cache: bool,
}

impl Rule<'_> {
    pub(crate) fn count_targets(&self) -> u64 {
        self.patterns.values().flatten().count() as u64
    }

    pub(crate) fn covers(&self, exchange: &Exchange) -> bool {
        let path = strip_query(&exchange.target);
        self.patterns.keys().any(|pattern| glob_match(pattern, path))
            && self.remedy.covers(find_kind(exchange))
    }
}

/// A rule's `ttl` replaces the origin's, so it leaves out each `max-age` with at least this many
/// digits, which may be longer.
pub(crate) fn count_ttl_digits(ttl: Duration) -> u32 {
    ttl.as_secs().checked_ilog10().map_or(0, |power| power + 1)
}

impl Remedy {
    /// Whether the rule applies to this kind of response.
    fn covers(self, kind: ContentKind) -> bool {
        match self {
            Self::NoCookies => true, // it acts before there is a response
            Self::CodeTtl => kind.is_site_code(),
            Self::MediaTtl | Self::MediaWithEtagTtl | Self::MediaWithDateTtl => {
                kind.is_static_asset() && !kind.is_site_code()
            }
            Self::PageTtl => kind == ContentKind::Page,
        }
    }

    /// Whether a rule for assets would be wrong for `resource`.
    fn harms(self, resource: &Resource) -> bool {
        let Resource { kind, finding, .. } = resource;
        let needs_cookies = self == Self::NoCookies && !kind.is_site_code();
        self.covers(*kind) && (*finding != Finding::Same || needs_cookies)
    }

    /// Whether `resource` needs the rule to be cached.
    fn helps(self, resource: &Resource, ttl: Duration) -> bool {
        let Resource { kind, caching, .. } = resource;
        if !self.covers(*kind) || caching.is_private {
            return false;
        }
        let lacks_ttl = match caching.max_age {
            Some(max_age) => max_age.is_zero() || count_ttl_digits(max_age) < count_ttl_digits(ttl),
            None => caching.has_no_cache || !caching.has_expires,
        };
        let is_revalidated_by = |name| caching.forbids_reuse() && caching.validator == Some(name);
        match self {
            Self::NoCookies => caching.varies_by_cookie,
            Self::CodeTtl => lacks_ttl,
            Self::MediaTtl => lacks_ttl && !caching.forbids_reuse(),
            Self::MediaWithEtagTtl => lacks_ttl && is_revalidated_by(ETAG),
            Self::MediaWithDateTtl => lacks_ttl && is_revalidated_by(LAST_MODIFIED),
            Self::PageTtl => caching.takes_default_ttl(),
        }
    }

    /// The patterns by which the rule may cover `path`, the widest first.
    fn list_patterns(self, names: &PathNames, path: &str) -> Vec<String> {
        let mut patterns = names.list_patterns(path);
        if self == Self::NoCookies {
            // Only its name shows that a request is for code.
            let Some(extension) = find_code_extension(path) else { return Vec::new() };
            // An application may also generate scripts, anywhere on the site.
            patterns.retain(|pattern| !pattern.starts_with("/*."));
            for pattern in patterns.iter_mut().filter(|pattern| pattern.ends_with('*')) {
                *pattern = format!("{pattern}.{extension}");
            }
        }
        patterns
    }
}

pub(crate) fn propose_rules(evidence: &Evidence, ttl: HumanDuration) -> Plan<'_> {
    let names = PathNames::new(&evidence.visit);
    let remedies = [
        Remedy::NoCookies,
        Remedy::CodeTtl,
        Remedy::MediaTtl,
        Remedy::MediaWithEtagTtl,
        Remedy::MediaWithDateTtl,
    ];
    let mut rules = Vec::from(remedies.map(|it| propose_asset_rule(it, evidence, &names, ttl)));
    let pages = PageEvidence::new(evidence);
    rules.push(build_rule(Remedy::PageTtl, evidence, ttl, |it| pages.find_pattern(&names, it)));
    rules.retain(|rule| !rule.patterns.is_empty());
    let restricted = Some(list_restricted_folders(evidence, &names))
        .filter(|patterns| patterns.len() <= MAX_PATTERNS && !patterns.contains("/*"));
    Plan { ttl, rules, hidden_cookies: Vec::new(), restricted }
}

/// Covers each asset that needs `remedy` with the widest pattern that harms no other.
fn propose_asset_rule<'e>(
    remedy: Remedy,
    evidence: &'e Evidence,
    names: &PathNames,
    ttl: HumanDuration,
) -> Rule<'e> {
    let harmed = evidence.resources.iter().filter(|(_, resource)| remedy.harms(resource));
    let harmed: Vec<&str> = harmed.map(|(target, _)| strip_query(target)).collect();
    let is_harmless = |pattern: &String| !harmed.iter().any(|path| glob_match(pattern, path));
    build_rule(remedy, evidence, ttl, |target| {
        remedy.list_patterns(names, strip_query(target)).into_iter().find(is_harmless)
    })
}

fn build_rule(
    remedy: Remedy,
    evidence: &Evidence,
    ttl: HumanDuration,
    find_pattern: impl Fn(&str) -> Option<String>,
) -> Rule<'_> {
    let mut rule = Rule { remedy, patterns: BTreeMap::new(), overrides_no_cache: false };
    for (target, resource) in &evidence.resources {
        if !remedy.helps(resource, ttl.get()) {
            continue;
        }
        let Some(pattern) = find_pattern(target) else { continue };
        if rule.patterns.len() < MAX_PATTERNS || rule.patterns.contains_key(&pattern) {
            rule.patterns.entry(pattern).or_default().push(target);
            rule.overrides_no_cache |= resource.caching.has_no_cache;
        }
    }
    rule
}
