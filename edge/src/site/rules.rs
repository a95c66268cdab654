//! The rules of a site (`[[site.rule]]`), compiled once: which requests they match, and their
//! effect on requests and responses.
//!
//! All matching rules apply, in order; if two set the same key, the later one wins. Effects on the
//! request (bypass, origin, cache key, request fields) are known before the lookup. Effects on the
//! response are determined when it arrives, and are stored with it.
//!
//! # Invariants
//! - A site without rules costs one comparison per request. Matching allocates nothing, and
//!   looks only at the rules that the [`index`] finds for the path and host.
//! - If a rule depends on something that is not in the cache key (host, header, parameter, client), its name
//!   is added to the key. So one client's fields never determine what others get.

mod glob;
pub(crate) mod guards;
mod index;
mod matched;
mod of_response;
mod request_headers;
mod rule;
#[cfg(test)]
mod tests;
mod variables;
mod when;

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};

use http::header::HeaderName;
use http::{HeaderMap, Method, StatusCode};
use meridian_config::origin_url::OriginRef;
use meridian_config::query::Query;
use meridian_config::site_rule::SiteRule;
use meridian_config::site_rule::condition::Condition;
use meridian_edge_rules::policy::Policy;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use crate::http::cookies::find_cookies;
use crate::http::extra_fields::{Change, Extra};
use crate::purge::control_lag::Plan;
use crate::purge::selector::BETWEEN;
use crate::site::rules::index::RuleIndex;
use crate::site::rules::rule::Rule;
use crate::site::visitor::Visitor;

pub(crate) use self::matched::Matched;
pub(crate) use self::of_response::OfResponse;
pub(crate) use self::variables::Values;
pub(crate) use self::when::{Seen, When};

/// Characters that need no encoding in the part of the key that rules add.
const IN_KEY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'/');

/// The rules of one site.
#[derive(Debug, Default)]
pub(crate) struct SiteRules {
    rules: Box<[Rule]>,
    index: RuleIndex,
    /// Those that restrict clients or cancel such a rule, and their index for the readings of a path.
    access_rules: Matched,
    access_index: RuleIndex,
    /// Whether a condition or variable needs a [`crate::site::visitor::Visitor`].
    uses_visitor: bool,
    filters_cookies: bool,
    has_image_types: bool,
    has_deltas: bool,
    /// Changes with any of the rules.
    set: u64,
    /// Whether any rule sets the behaviour without the control plane.
    has_control: bool,
    rewrites_by_header: bool,
    has_signed: bool,
}

impl SiteRules {
    /// `spelled` normalizes text as in cache keys. `check` has already validated the rules.
    pub(crate) fn new(
        config: &[SiteRule],
        origins: &[&OriginRef],
        spelled: impl Fn(&str) -> String,
    ) -> Self {
        let rule = |config: &SiteRule| Rule::new(config, origins, &spelled);
        let mut hasher = DefaultHasher::new();
        format!("{config:?}").hash(&mut hasher);
        let has_control =
            config.iter().any(|rule| rule.control_loss.is_some() || rule.max_control_lag.is_some());
        let rewrites = config.iter().filter(|rule| rule.rewrite.is_some());
        let rewrites_by_header = rewrites.flat_map(|rule| rule.conditions()).any(|one| {
            !matches!(
                one,
                Condition::Path(_)
                    | Condition::PathRegex(_)
                    | Condition::Host(_)
                    | Condition::Method(_)
                    | Condition::Query(_)
            )
        });
        let rules: Box<[Rule]> = config.iter().map(rule).collect();
        let all = || rules.iter().enumerate();
        let of_access = || all().filter(|(_, rule)| rule.is_access_rule);
        let is_of_client = |one| matches!(one, Condition::Network(_) | Condition::Country(_));
        Self {
            index: RuleIndex::new(
                all().map(|(place, rule)| (place, rule.when.list_anchors())).collect(),
            ),
            access_rules: of_access().map(|(place, _)| place).collect(),
            access_index: RuleIndex::new(
                of_access()
                    .map(|(place, rule)| (place, rule.when.list_reading_anchors()))
                    .collect(),
            ),
            uses_visitor: config
                .iter()
                .any(|rule| rule.variables == Some(true) || rule.conditions().any(is_of_client)),
            has_image_types: config.iter().any(|rule| rule.image_types.is_some()),
            has_deltas: config.iter().any(|rule| rule.delta.is_some()),
            filters_cookies: config.iter().any(|rule| rule.cookies.is_some()),
            rules,
            set: hasher.finish(),
            has_control,
            rewrites_by_header,
            has_signed: config.iter().any(|rule| rule.signed.is_some()),
        }
    }

    pub(crate) const fn uses_visitor(&self) -> bool {
        self.uses_visitor
    }

    /// Whether a rule has `signed`, so that paths may start with a signature.
    pub(crate) const fn has_signed(&self) -> bool {
        self.has_signed
    }

    /// Whether a rewrite may depend on more than method and URL.
    pub(crate) fn rewrites_by_header(&self) -> bool {
        self.rewrites_by_header
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// A number that changes with any of the rules.
    pub(crate) fn set(&self) -> u64 {
        self.set
    }

    /// The rules that match a request, before the response is known.
    pub(crate) fn matched(&self, seen: &Seen<'_>) -> Matched {
        let host = seen.host.unwrap_or_default().trim_end_matches('.');
        let candidates = self.index.find_candidates(seen.path.as_bytes(), host.as_bytes());
        let matching = self.enumerate(candidates).filter(|(_, rule)| rule.matches_request(seen));
        matching.map(|(place, _)| place).collect()
    }

    fn enumerate(&self, set: Matched) -> impl DoubleEndedIterator<Item = (usize, &Rule)> + Clone {
        set.places().filter_map(|place| Some((place, self.rules.get(place)?)))
    }

    fn of(&self, matched: Matched) -> impl DoubleEndedIterator<Item = &Rule> {
        self.enumerate(matched).map(|(_, rule)| rule)
    }

    /// Those of `matched` that do not depend on the response.
    fn of_request(&self, matched: Matched) -> impl DoubleEndedIterator<Item = &Rule> {
        self.of(matched).filter(|rule| !rule.needs_response)
    }

    /// Whether the request bypasses the store.
    pub(crate) fn bypasses(&self, matched: Matched) -> bool {
        !matched.is_empty()
            && self.of_request(matched).rev().find_map(|rule| rule.bypass) == Some(true)
    }

    /// Whether a response to the request may get a `last_resort`.
    pub(crate) fn has_last_resort(&self, matched: Matched) -> bool {
        self.of(matched).any(|rule| rule.ruled.last_resort.is_some_and(|limit| !limit.is_zero()))
    }

    /// The `delta` pattern, split at its stars, for the last of these URLs: that of the client.
    pub(crate) fn find_delta_pattern(&self, places: &str) -> Option<Vec<String>> {
        if !self.has_deltas {
            return None;
        }
        let path = places.rsplit(BETWEEN).next()?.split('?').next()?;
        let (method, headers, visitor) = (&Method::GET, &HeaderMap::new(), &Visitor::UNKNOWN);
        let matched =
            self.matched(&Seen { method, host: None, path, query: None, headers, visitor });
        let last = self.of(matched).rev().find_map(|rule| rule.delta.as_ref())?;
        Some(last.as_ref()?.fill_pattern(path))
    }

    /// The query parameters in the key, if a rule sets them.
    pub(crate) fn query(&self, matched: Matched) -> Option<&Query> {
        self.of_request(matched).rev().find_map(|rule| rule.query.as_ref())
    }

    /// The behaviour without the control plane; `plan` is that of the site.
    pub(crate) fn control(&self, matched: Matched, plan: Plan) -> Plan {
        if !self.has_control || matched.is_empty() {
            return plan;
        }
        let loss = self.of_request(matched).rev().find_map(|rule| rule.control_loss);
        let limit = self.of_request(matched).rev().find_map(|rule| rule.max_control_lag);
        Plan { loss: loss.unwrap_or(plan.loss), limit: limit.unwrap_or(plan.limit) }
    }

    /// Index of the only origin to use, if a rule sets one.
    pub(crate) fn origin(&self, matched: Matched) -> Option<usize> {
        self.of_request(matched).rev().find_map(|rule| rule.origin)
    }

    /// Adds the effects of rules to the key. Writes no spaces, which separate the parts of a key.
    pub(crate) fn write_key(&self, into: &mut String, matched: Matched, fields: &HeaderMap) {
        for rule in self.of(matched) {
            if rule.in_key {
                into.push_str(";rule=");
                into.push_str(&rule.name);
            }
            for name in &rule.key_headers {
                into.push_str(";field=");
                into.push_str(name.as_str());
                for line in fields.get_all(name) {
                    into.push('=');
                    into.extend(percent_encode(line.as_bytes(), IN_KEY));
                }
            }
            for name in &rule.key_cookies {
                into.push_str(";cookie=");
                into.extend(percent_encode(name.as_bytes(), IN_KEY));
                for value in find_cookies(fields, name) {
                    into.push('=');
                    into.extend(percent_encode(value, IN_KEY));
                }
            }
        }
    }

    /// The largest request body, if a rule sets it.
    pub(crate) fn body_size(&self, matched: Matched) -> Option<u64> {
        self.of_request(matched).rev().find_map(|rule| rule.body_size)
    }

    /// Adds the headers of `response_set` that have variables, unless a later rule changes them again.
    pub(crate) fn add_variable_headers(
        &self,
        matched: Matched,
        values: &Values<'_>,
        extra: &mut Extra,
    ) {
        for (place, rule) in self.enumerate(matched) {
            let is_final = |name: &HeaderName| {
                let later = self
                    .enumerate(matched)
                    .filter(|(other, rule)| *other > place && !rule.needs_response);
                !later.flat_map(|(_, rule)| &rule.response).any(|(other, _)| other == name)
            };
            for (name, template) in
                rule.response_templates.iter().filter(|(name, _)| is_final(name))
            {
                extra
                    .push(name.clone(), template.fill(values).map_or(Change::Remove, Change::Fill));
            }
        }
    }

    /// Whether two sets of rules agree on the origin of a request, its headers, and which requests share its response.
    pub(crate) fn shape_alike(&self, one: Matched, other: Matched) -> bool {
        !self.of(one.without(other).and(other.without(one))).any(Rule::shapes_request)
    }

    /// Whether that depends on anything but path and method.
    pub(crate) fn shapes_conditionally(&self) -> bool {
        self.rules.iter().any(|rule| rule.affects_key && rule.shapes_request())
    }

    /// Whether the cache key has the value of this header.
    pub(crate) fn is_key_header(&self, matched: Matched, name: &HeaderName) -> bool {
        self.of(matched).any(|rule| rule.key_headers.contains(name))
    }

    /// Whether the cache key has the value of this cookie.
    pub(super) fn is_key_cookie(&self, matched: Matched, name: &[u8]) -> bool {
        self.of(matched).flat_map(|rule| &rule.key_cookies).any(|keyed| keyed.as_bytes() == name)
    }

    /// Whether a rule fills this request header from variables.
    pub(super) fn sets_header(&self, matched: Matched, name: &HeaderName) -> bool {
        self.of_request(matched)
            .flat_map(|rule| &rule.request_templates)
            .any(|(own, _)| own == name)
    }

    /// Removes the response headers that any rule fills from variables: their values are for one request.
    pub(crate) fn remove_variable_headers(&self, headers: &mut HeaderMap) {
        for (name, _) in self.rules.iter().flat_map(|rule| &rule.response_templates) {
            headers.remove(name);
        }
    }

    /// The effects on a response to a request that matched these rules.
    pub(crate) fn of_response(
        &self,
        matched: Matched,
        policy: &Policy,
        status: StatusCode,
        fields: &HeaderMap,
    ) -> OfResponse {
        let mut said = OfResponse::none(policy);
        if matched.is_empty() {
            return said;
        }
        said.amendment.set = self.set;
        let of_cache = self.of(matched).filter(|rule| !rule.is_before_cache);
        for rule in of_cache.filter(|rule| rule.matches_response(status, fields)) {
            rule.say(&mut said, status);
        }
        said
    }

    /// The names of the matching rules, and whether each also depends on the response.
    pub(crate) fn names(&self, matched: Matched) -> impl Iterator<Item = (&str, bool)> {
        self.of(matched).map(|rule| (&*rule.name, rule.needs_response))
    }

    /// Describes the effects of a rule.
    pub(crate) fn does(&self, name: &str) -> Vec<String> {
        self.rules.iter().find(|rule| &*rule.name == name).map(Rule::words).unwrap_or_default()
    }
}
