//! Proposes the rules that the evidence of a visit allows.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_config::pattern::glob_match;
use meridian_config::units::HumanDuration;
use meridian_edge::recording::Exchange;
use meridian_edge_semantics::content_kind::ContentKind;

use crate::commands::tune::compare::{Evidence, Finding, Resource, find_kind};
use crate::commands::tune::cookies::ScriptCookie;
use crate::commands::tune::names::{PathNames, find_code_extension, strip_query};

/// Max patterns in a condition of a rule.
const MAX_PATTERNS: usize = 64;
/// The pattern of a rule that needs no condition on the path.
pub(super) const WHOLE_SITE: &str = "*";

/// The content of a site file.
#[derive(Clone)]
pub(super) struct Plan<'e> {
    pub(super) ttl: HumanDuration,
    pub(super) rules: Vec<Rule<'e>>,
    pub(super) hidden_cookies: Vec<ScriptCookie>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Remedy {
    /// Scripts, style sheets and fonts with `Vary: Cookie` are requested without cookies.
    NoCookies,
    /// Scripts, style sheets and fonts get a TTL.
    CodeTtl,
    /// Images, audio and video get a TTL. Unlike code, they may be private, so they need evidence
    /// of their own.
    MediaTtl,
    /// Pages get a default TTL, which applies only to guests.
    PageTtl,
}

#[derive(Clone)]
pub(super) struct Rule<'e> {
    pub(super) remedy: Remedy,
    /// Each path pattern, with the URLs that need the rule.
    pub(super) patterns: BTreeMap<String, Vec<&'e str>>,
    /// One of these URLs has `no-cache`.
    pub(super) overrides_no_cache: bool,
}

impl Rule<'_> {
    pub(super) fn count_targets(&self) -> u64 {
        self.patterns.values().flatten().count() as u64
    }

    pub(super) fn covers(&self, exchange: &Exchange) -> bool {
        let path = strip_query(&exchange.target);
        self.patterns.keys().any(|pattern| glob_match(pattern, path))
            && self.remedy.covers(find_kind(exchange))
    }
}

/// A rule's `ttl` replaces the origin's, so it leaves out each `max-age` with at least this many
/// digits, which may be longer.
pub(super) fn count_ttl_digits(ttl: Duration) -> u32 {
    ttl.as_secs().checked_ilog10().map_or(0, |power| power + 1)
}

impl Remedy {
    /// Whether the rule applies to this kind of response.
    fn covers(self, kind: ContentKind) -> bool {
        match self {
            Self::NoCookies => true, // it acts before there is a response
            Self::CodeTtl => kind.is_site_code(),
            Self::MediaTtl => kind.is_static_asset() && !kind.is_site_code(),
            Self::PageTtl => kind == ContentKind::Page,
        }
    }

    /// Whether the rule would be wrong for `resource`.
    fn harms(self, resource: &Resource) -> bool {
        let Resource { kind, finding, caching, .. } = resource;
        match self {
            _ if !self.covers(*kind) => false,
            Self::NoCookies => *finding != Finding::Same || !kind.is_site_code(),
            Self::CodeTtl | Self::MediaTtl => *finding != Finding::Same,
            Self::PageTtl => {
                matches!(finding, Finding::Unstable | Finding::Negotiated | Finding::Skipped)
                    && caching.takes_default_ttl()
            }
        }
    }

    /// Whether `resource` needs the rule to be cached.
    fn helps(self, resource: &Resource, ttl: Duration) -> bool {
        let Resource { kind, finding, caching, .. } = resource;
        if !self.covers(*kind) || self.harms(resource) || caching.is_private {
            return false;
        }
        match self {
            Self::NoCookies => caching.varies_by_cookie,
            Self::CodeTtl | Self::MediaTtl => match caching.max_age {
                Some(max_age) => count_ttl_digits(max_age) < count_ttl_digits(ttl),
                None => caching.has_no_cache || !caching.has_expires,
            },
            Self::PageTtl => *finding != Finding::Refused && caching.takes_default_ttl(),
        }
    }

    /// The patterns by which the rule may cover `path`, the widest first.
    fn list_patterns(self, names: &PathNames, path: &str) -> Vec<String> {
        let mut patterns = names.list_patterns(path);
        match self {
            Self::NoCookies => {
                // Only its name shows that a request is for code.
                let Some(extension) = find_code_extension(path) else { return Vec::new() };
                // An application may also generate scripts, anywhere on the site.
                patterns.retain(|pattern| !pattern.starts_with("/*."));
                for pattern in patterns.iter_mut().filter(|pattern| pattern.ends_with('*')) {
                    *pattern = format!("{pattern}.{extension}");
                }
            }
            Self::PageTtl => patterns.insert(0, WHOLE_SITE.to_owned()),
            Self::CodeTtl | Self::MediaTtl => {}
        }
        patterns
    }
}

pub(super) fn propose_rules(evidence: &Evidence, ttl: HumanDuration) -> Plan<'_> {
    let names = PathNames::new(&evidence.visit);
    let remedies = [Remedy::NoCookies, Remedy::CodeTtl, Remedy::MediaTtl, Remedy::PageTtl];
    let mut rules = Vec::from(remedies.map(|remedy| propose_rule(remedy, evidence, &names, ttl)));
    rules.retain(|rule| !rule.patterns.is_empty());
    Plan { ttl, rules, hidden_cookies: Vec::new() }
}

/// Covers each URL that needs `remedy` with the widest pattern that harms no other.
fn propose_rule<'e>(
    remedy: Remedy,
    evidence: &'e Evidence,
    names: &PathNames,
    ttl: HumanDuration,
) -> Rule<'e> {
    let harmed = evidence.resources.iter().filter(|(_, resource)| remedy.harms(resource));
    let harmed: Vec<&str> = harmed.map(|(target, _)| strip_query(target)).collect();
    let is_harmless = |pattern: &String| !harmed.iter().any(|path| glob_match(pattern, path));

    let mut rule = Rule { remedy, patterns: BTreeMap::new(), overrides_no_cache: false };
    for (target, resource) in &evidence.resources {
        if !remedy.helps(resource, ttl.get()) {
            continue;
        }
        let patterns = remedy.list_patterns(names, strip_query(target));
        let Some(pattern) = patterns.into_iter().find(is_harmless) else { continue };
        if rule.patterns.len() < MAX_PATTERNS || rule.patterns.contains_key(&pattern) {
            rule.patterns.entry(pattern).or_default().push(target);
            rule.overrides_no_cache |= resource.caching.has_no_cache;
        }
    }
    rule
}
