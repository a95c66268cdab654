//! The rules of a site (`[[site.rule]]`), compiled once: which requests they match, and their
//! effect on requests and responses.
//!
//! All matching rules apply, in order; if two set the same key, the later one wins. Effects on the
//! request (bypass, origin, cache key, request headers) are known before the lookup. Effects on the
//! response are determined when it arrives, and are stored with it.
//!
//! # Invariants
//! - A site without rules costs one comparison per request. Matching allocates nothing, and checks
//!   only the rules that the [`index`] finds for the path and host.
//! - If a rule depends on something that is not in the cache key (host, header, parameter, client),
//!   its label is added to the key. So one client's headers never determine what others get.

pub(crate) mod access_matching;
mod cookie_patterns;
mod glob;
mod hash;
mod index;
pub mod labels;
mod moved_keys;
mod request_headers;
mod response_effects;
mod rule;
mod rule_set;
mod separation;
mod sharing;
#[cfg(test)]
mod tests;
mod variables;
mod when;

use std::fmt::Write as _;
use std::sync::{Arc, OnceLock};

use http::header::HeaderName;
use http::{HeaderMap, Method, StatusCode};
use meridian_config::origin_url::OriginRef;
use meridian_config::query::Query;
use meridian_config::site_rule::SiteRule;
use meridian_config::site_rule::condition::Condition;
use meridian_edge_base::message::cookies::find_cookies;
use meridian_edge_base::message::header_edits::{AccessEffects, HeaderAction};
use meridian_edge_cache::purge::control_lag::LagPolicy;
use meridian_edge_cache::purge::selector::TARGET_SEPARATOR;
use meridian_edge_cache::store::key::COOKIE_LABEL;
use meridian_edge_semantics::policy::Policy;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use crate::rules::hash::hash_rules;
use crate::rules::index::RuleIndex;
use crate::rules::labels::{OldKeys, assign_labels, parse_position};
use crate::rules::rule::CompiledRule;
use crate::visitor::Visitor;

pub use self::response_effects::ResponseEffects;
pub use self::rule_set::RuleSet;
pub(crate) use self::separation::Separation;
pub use self::variables::VariableValues;
pub use self::when::{RuleInput, When};

/// The characters that are percent-encoded in the part of the key that rules add.
const KEY_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'/');

/// Whether the cache key of a request that matches `rule` has the rule's label.
pub(crate) fn is_named_in_key(rule: &SiteRule) -> bool {
    let origin = rule.origin.as_ref();
    rule.affects_key() && CompiledRule::new(rule, origin.as_slice(), str::to_owned).in_key
}

/// Whether `rule` sets an outage limit under a condition that a cached response cannot answer: the
/// method of its request, or a header that may not have been stored.
fn has_unrepeatable_limit(rule: &SiteRule) -> bool {
    let is_stored = |name: &str| {
        ["content-type", "cache-control"].iter().any(|stored| name.eq_ignore_ascii_case(stored))
    };
    (rule.stale_if_error.is_some() || rule.last_resort.is_some())
        && rule.unless.iter().chain([&rule.when]).any(|when| {
            let has_method = |name| when.method.iter().any(|method| method == name);
            has_method("GET") != has_method("HEAD")
                || !when.response_header.iter().all(|test| is_stored(&test.name))
        })
}

fn depends_on_url(rule: &SiteRule) -> bool {
    rule.unless.iter().chain([&rule.when]).any(|when| when.has_path() || !when.query.is_empty())
}

fn excludes_cookies(rule: &SiteRule) -> bool {
    let mut tests = rule.when.header.iter();
    tests.any(|test| test.present == Some(false) && test.name.eq_ignore_ascii_case("cookie"))
}

/// Whether the rule needs a `Cookie` header, and at most removes that or decides how long a public
/// page is cached.
fn keeps_anonymous_content(rule: &SiteRule) -> bool {
    let is_cookie = |name: &String| name.eq_ignore_ascii_case("cookie");
    if !rule.when.header.iter().any(|test| is_cookie(&test.name)) || excludes_cookies(rule) {
        return false;
    }
    let mut rest = rule.clone();
    rest.request_remove.retain(|name| !is_cookie(name));
    let rest = CompiledRule::new(&rest, &[], str::to_owned);
    rule.origin.is_none() && rest.keeps_content() && !rest.separation().may_separate_clients()
}

/// The rules of one site.
#[derive(Debug, Default)]
pub struct SiteRules {
    rules: Box<[CompiledRule]>,
    index: RuleIndex,
    /// The rules that restrict clients or cancel such a rule. `access_index` indexes them by
    /// decoded path.
    access_rules: RuleSet,
    access_index: RuleIndex,
    /// The rules that give requests without cookies their own cache key, but no other content.
    cookieless: RuleSet,
    /// See [`keeps_anonymous_content`].
    anonymizing: RuleSet,
    separating: RuleSet,
    /// The rules that keep credentials from the origin on some URLs, but not on others.
    pub(crate) withholding: RuleSet,
    /// The rules with a condition on the client.
    pub by_client: RuleSet,
    /// Whether a condition or variable needs a [`crate::visitor::Visitor`].
    uses_visitor: bool,
    filters_cookies: bool,
    has_image_types: bool,
    has_deltas: bool,
    has_try_files: bool,
    hash: u64,
    /// Whether any rule sets `control_loss` or `max_control_lag`.
    has_control: bool,
    rewrites_by_header: bool,
    has_signed: bool,
    /// The `copy_headers` of all auth services.
    identity_headers: Box<[String]>,
    may_raise_limits: bool,
    /// Set before the first request, and passed on to later versions of the site.
    pub old_keys: OnceLock<Arc<OldKeys>>,
}

impl SiteRules {
    /// `normalize` normalizes text as in cache keys. `check` has already validated the rules.
    pub fn new(
        config: &[SiteRule],
        origins: &[&OriginRef],
        normalize: impl Fn(&str) -> String,
    ) -> Self {
        let rule = |config: &SiteRule| CompiledRule::new(config, origins, &normalize);
        let has_control =
            config.iter().any(|rule| rule.control_loss.is_some() || rule.max_control_lag.is_some());
        let rewrites = config.iter().filter(|rule| rule.rewrite.is_some());
        let rewrites_by_header = rewrites.flat_map(|rule| rule.conditions()).any(|condition| {
            !matches!(
                condition,
                Condition::Path(_)
                    | Condition::PathRegex(_)
                    | Condition::Host(_)
                    | Condition::Method(_)
                    | Condition::Query(_)
            )
        });
        let mut rules: Box<[CompiledRule]> = config.iter().map(rule).collect();
        assign_labels(&mut rules, config);
        let all = || rules.iter().enumerate();
        let access = || all().filter(|(_, rule)| rule.is_access_rule);
        let needs_visitor =
            |condition| matches!(condition, Condition::Network(_) | Condition::Country(_));
        let is_cookieless = |(index, rule): &(usize, &CompiledRule)| {
            rule.in_key && rule.keeps_content() && config.get(*index).is_some_and(excludes_cookies)
        };
        let is_anonymizing = |(index, rule): &(usize, &CompiledRule)| {
            rule.in_key && config.get(*index).is_some_and(keeps_anonymous_content)
        };
        let is_separating = |(index, rule): &(usize, &CompiledRule)| {
            rule.separation().may_separate_clients()
                && config.get(*index).is_some_and(depends_on_url)
        };
        let is_withholding = |(index, rule): &(usize, &CompiledRule)| {
            rule.withholds_credentials() && config.get(*index).is_some_and(depends_on_url)
        };
        Self {
            withholding: all().filter(is_withholding).map(|(index, _)| index).collect(),
            separating: all().filter(is_separating).map(|(index, _)| index).collect(),
            by_client: all()
                .filter(|(_, rule)| rule.depends_on_client())
                .map(|(index, _)| index)
                .collect(),
            anonymizing: all().filter(is_anonymizing).map(|(index, _)| index).collect(),
            cookieless: all().filter(is_cookieless).map(|(index, _)| index).collect(),
            index: RuleIndex::new(
                all().map(|(index, rule)| (index, rule.when.list_anchors())).collect(),
            ),
            access_rules: access().map(|(index, _)| index).collect(),
            access_index: RuleIndex::new(
                access().map(|(index, rule)| (index, rule.when.list_decoded_anchors())).collect(),
            ),
            uses_visitor: config
                .iter()
                .any(|rule| rule.variables == Some(true) || rule.conditions().any(needs_visitor)),
            has_image_types: config.iter().any(|rule| rule.image_types.is_some()),
            has_deltas: config.iter().any(|rule| rule.delta.is_some()),
            has_try_files: config.iter().any(|rule| rule.try_files.is_some()),
            filters_cookies: config.iter().any(|rule| rule.cookies.is_some()),
            rules,
            hash: hash_rules(config),
            may_raise_limits: !config.iter().any(has_unrepeatable_limit),
            old_keys: OnceLock::new(),
            has_control,
            rewrites_by_header,
            has_signed: config.iter().any(|rule| rule.signed.is_some()),
            identity_headers: config
                .iter()
                .flat_map(|rule| &rule.forward_auth)
                .flat_map(|auth| &auth.copy_headers)
                .map(|name| name.to_ascii_lowercase())
                .collect(),
        }
    }

    /// What makes these rules write the keys of 0.4.0.
    pub fn derive_old_keys(&self) -> OldKeys {
        let keyed = self.rules.iter().filter(|rule| rule.in_key);
        keyed
            .filter_map(|rule| Some((rule.label.to_string(), parse_position(&rule.name)?)))
            .collect()
    }

    fn find_old_key(&self, label: &str) -> Option<u64> {
        self.old_keys.get()?.get(label).copied()
    }

    /// Whether two spellings of a path need separate cached responses.
    pub(crate) fn separates_paths(&self, first: &str, second: &str) -> bool {
        let cache_rules = self.rules.iter().filter(|rule| !rule.is_access_only);
        let mut conditions = cache_rules.flat_map(|rule| rule.unless.iter().chain([&rule.when]));
        conditions.any(|when| when.matches_path(first) != when.matches_path(second))
    }

    /// Whether the rule at `index` is for `path`.
    pub fn matches_path(&self, index: usize, path: &str) -> bool {
        self.rules.get(index).is_some_and(|rule| rule.when.matches_path(path))
    }

    #[inline]
    pub const fn has_try_files(&self) -> bool {
        self.has_try_files
    }

    /// Whether `stale_if_error` and `last_resort` also apply to responses of earlier rules.
    pub const fn may_raise_limits(&self) -> bool {
        self.may_raise_limits
    }

    #[inline]
    pub const fn uses_visitor(&self) -> bool {
        self.uses_visitor
    }

    /// Whether a rule has `signed`, so that paths may start with a signature.
    #[inline]
    pub const fn has_signed(&self) -> bool {
        self.has_signed
    }

    /// Whether a rewrite may depend on more than method and URL.
    #[inline]
    pub fn rewrites_by_header(&self) -> bool {
        self.rewrites_by_header
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Tells `meridian explain` whether the rules have changed since a response was cached.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// The rules that match a request, before the response is known.
    pub(crate) fn match_request(&self, input: &RuleInput<'_>) -> RuleSet {
        let host = input.host.unwrap_or_default().trim_end_matches('.');
        let candidates = self.index.find_candidates(input.path.as_bytes(), host.as_bytes());
        let matching = self.enumerate(candidates).filter(|(_, rule)| rule.matches_request(input));
        matching.map(|(index, _)| index).collect()
    }

    #[inline]
    fn enumerate(
        &self,
        set: RuleSet,
    ) -> impl DoubleEndedIterator<Item = (usize, &CompiledRule)> + Clone {
        set.indices().filter_map(|index| Some((index, self.rules.get(index)?)))
    }

    #[inline]
    fn select(&self, matched: RuleSet) -> impl DoubleEndedIterator<Item = &CompiledRule> {
        self.enumerate(matched).map(|(_, rule)| rule)
    }

    /// The rules in `matched` that do not depend on the response.
    #[inline]
    fn request_rules(&self, matched: RuleSet) -> impl DoubleEndedIterator<Item = &CompiledRule> {
        self.select(matched).filter(|rule| !rule.needs_response)
    }

    /// Whether the request bypasses the store.
    #[inline]
    pub fn bypasses(&self, matched: RuleSet) -> bool {
        !matched.is_empty()
            && (matched.inherits_bypass()
                || self.request_rules(matched).rev().find_map(|rule| rule.bypass) == Some(true))
    }

    /// Whether a response to the request may get a `last_resort`.
    #[inline]
    pub fn has_last_resort(&self, matched: RuleSet) -> bool {
        self.select(matched)
            .any(|rule| rule.overrides.last_resort.is_some_and(|limit| !limit.is_zero()))
    }

    /// The rules in which the anonymous copy may differ from `matched`: those for requests without
    /// cookies, and those that treat this request like one.
    #[inline]
    pub fn list_cookieless(&self, matched: RuleSet) -> RuleSet {
        let missing = self.cookieless.without(matched);
        let own: RuleSet =
            self.anonymizing.indices().filter(|index| matched.contains(*index)).collect();
        let loses_cookies = self.select(own).any(|rule| !rule.request.is_empty());
        if loses_cookies { missing.union(own) } else { missing }
    }

    /// Whether one of these rules caches responses despite `no-store` and `private`.
    #[inline]
    pub fn overrides_no_store(&self, matched: RuleSet) -> bool {
        self.select(matched).any(|rule| rule.overrides.lift_restrictions)
    }

    /// Whether one of these rules may cache a response to a request with a login.
    pub fn stores_with_cookies(&self, matched: RuleSet) -> bool {
        self.select(matched).any(|rule| rule.store_with_cookies == Some(true))
    }

    /// The `delta` pattern, split at each `*`, for the last URL in `targets`, which is the
    /// client's.
    pub fn find_delta_pattern(&self, targets: &str) -> Option<Vec<String>> {
        if !self.has_deltas {
            return None;
        }
        let path = targets.rsplit(TARGET_SEPARATOR).next()?.split('?').next()?;
        let method = &Method::GET;
        let headers = &HeaderMap::new();
        let visitor = &Visitor::UNKNOWN;
        let matched = self.match_request(&RuleInput {
            method,
            host: None,
            path,
            query: None,
            headers,
            visitor,
        });
        let last = self.select(matched).rev().find_map(|rule| rule.delta.as_ref())?;
        Some(last.as_ref()?.expand_pattern(path))
    }

    /// The query parameters in the key, if a rule sets them.
    #[inline]
    pub(crate) fn query(&self, matched: RuleSet) -> Option<&Query> {
        self.request_rules(matched).rev().find_map(|rule| rule.query.as_ref())
    }

    /// The behaviour without the control plane; `default` is the site's default.
    #[inline]
    pub(crate) fn lag_policy(&self, matched: RuleSet, default: LagPolicy) -> LagPolicy {
        if !self.has_control || matched.is_empty() {
            return default;
        }
        let loss = self.request_rules(matched).rev().find_map(|rule| rule.control_loss);
        let limit = self.request_rules(matched).rev().find_map(|rule| rule.max_control_lag);
        LagPolicy { loss: loss.unwrap_or(default.loss), limit: limit.unwrap_or(default.limit) }
    }

    /// Index of the only origin to use, if a rule sets one.
    #[inline]
    pub(crate) fn origin(&self, matched: RuleSet) -> Option<usize> {
        self.request_rules(matched).rev().find_map(|rule| rule.origin)
    }

    /// Adds the effects of rules to the key. Writes no spaces, which separate the parts of a key.
    pub(crate) fn write_key(&self, out: &mut String, matched: RuleSet, headers: &HeaderMap) {
        for rule in self.select(matched) {
            if rule.in_key {
                out.push_str(";rule=");
                match self.find_old_key(&rule.label) {
                    Some(position) => {
                        write!(out, "rule-{position}").expect("a string takes any text")
                    }
                    None => out.push_str(&rule.label),
                }
            }
            for name in &rule.key_headers {
                out.push_str(";field=");
                out.push_str(name.as_str());
                for line in headers.get_all(name) {
                    out.push('=');
                    out.extend(percent_encode(line.as_bytes(), KEY_ENCODE_SET));
                }
            }
            for name in &rule.key_cookies {
                out.push_str(COOKIE_LABEL);
                out.extend(percent_encode(name.as_bytes(), KEY_ENCODE_SET));
                for value in find_cookies(headers, name) {
                    out.push('=');
                    out.extend(percent_encode(value, KEY_ENCODE_SET));
                }
            }
        }
    }

    /// The max request body size, if a rule sets it.
    #[inline]
    pub(crate) fn body_size(&self, matched: RuleSet) -> Option<u64> {
        self.request_rules(matched).rev().find_map(|rule| rule.body_size)
    }

    /// Adds the headers of `response_set` that have variables, unless a later rule changes them again.
    pub fn add_variable_headers(
        &self,
        matched: RuleSet,
        values: &VariableValues<'_>,
        effects: &mut AccessEffects,
    ) {
        for (index, rule) in self.enumerate(matched) {
            let is_final = |name: &HeaderName| {
                let mut later = self
                    .enumerate(matched)
                    .filter(|(other, rule)| *other > index && !rule.needs_response);
                !later.any(|(_, rule)| {
                    rule.response.iter().any(|(other, _)| other == name)
                        || rule.response_patterns.matches(name.as_str())
                })
            };
            for (name, template) in
                rule.response_templates.iter().filter(|(name, _)| is_final(name))
            {
                effects.push(
                    name.clone(),
                    template.render(values).map_or(HeaderAction::Remove, HeaderAction::SetTemplate),
                );
            }
        }
    }

    /// Whether two sets of rules agree on the origin of a request, its headers, and which requests share its response.
    pub fn have_same_request_effects(&self, first: RuleSet, second: RuleSet) -> bool {
        first.inherits_bypass() == second.inherits_bypass()
            && !self
                .select(first.without(second).union(second.without(first)))
                .any(CompiledRule::affects_request)
    }

    /// Whether the origin, headers or sharing of a request depend on anything but its path and
    /// method.
    #[inline]
    pub fn has_conditional_request_effects(&self) -> bool {
        self.rules.iter().any(|rule| rule.affects_key && rule.affects_request())
    }

    /// Whether the cache key has the value of this header.
    pub fn is_key_header(&self, matched: RuleSet, name: &HeaderName) -> bool {
        self.select(matched).any(|rule| rule.key_headers.contains(name))
    }

    /// Whether the cache key has the value of this cookie.
    pub(crate) fn is_key_cookie(&self, matched: RuleSet, name: &[u8]) -> bool {
        self.select(matched)
            .flat_map(|rule| &rule.key_cookies)
            .any(|keyed| keyed.as_bytes() == name)
    }

    /// Whether a rule fills this request header from variables.
    pub fn sets_header(&self, matched: RuleSet, name: &HeaderName) -> bool {
        self.request_rules(matched)
            .flat_map(|rule| &rule.request_templates)
            .any(|(header, _)| header == name)
    }

    /// Removes the response headers that any rule fills from variables: their values are for one request.
    pub fn remove_variable_headers(&self, headers: &mut HeaderMap) {
        for (name, _) in self.rules.iter().flat_map(|rule| &rule.response_templates) {
            headers.remove(name);
        }
    }

    /// The effects on a response to a request that matched these rules.
    pub fn response_effects(
        &self,
        matched: RuleSet,
        policy: &Policy,
        status: StatusCode,
        headers: &HeaderMap,
    ) -> ResponseEffects {
        let mut effects = ResponseEffects::none(policy);
        if matched.is_empty() {
            return effects;
        }
        effects.edits.rule_set = self.hash;
        let cache_rules = self.select(matched).filter(|rule| !rule.is_access_only);
        for rule in cache_rules.filter(|rule| rule.matches_response(status, headers)) {
            rule.apply_to_response(&mut effects, status, headers);
        }
        effects.policy.overrides.bypass |= matched.inherits_bypass();
        effects
    }

    /// Edits the headers of a fixed response.
    pub fn edit_fixed_response(
        &self,
        matched: RuleSet,
        policy: &Policy,
        status: StatusCode,
        headers: &mut HeaderMap,
    ) {
        let mut effects = ResponseEffects::none(policy);
        let rules =
            self.select(matched).filter(|rule| !rule.is_access_only || !rule.response.is_empty());
        for rule in rules.filter(|rule| rule.matches_response(status, headers)) {
            rule.apply_to_response(&mut effects, status, headers);
        }
        effects.edits.apply(headers, Default::default());
    }

    pub fn list_labels(&self, matched: RuleSet) -> impl Iterator<Item = &str> {
        self.select(matched).map(|rule| &*rule.label)
    }

    /// The names of the matching rules, and whether each also depends on the response.
    pub fn names(&self, matched: RuleSet) -> impl Iterator<Item = (&str, bool)> {
        self.select(matched).map(|rule| (&*rule.name, rule.needs_response))
    }

    /// Describes the effects of a rule.
    pub fn describe_effects(&self, name: &str) -> Vec<String> {
        self.rules
            .iter()
            .find(|rule| &*rule.name == name)
            .map(CompiledRule::describe_effects)
            .unwrap_or_default()
    }
}
