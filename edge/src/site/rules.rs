//! The rules of a site (`[[site.rule]]`), compiled once: which requests they match, and their
//! effect on requests and responses.
//!
//! All matching rules apply, in order; if two set the same key, the later one wins. Effects on the
//! request (bypass, origin, cache key, request fields) are known before the lookup. Effects on the
//! response are determined when it arrives, and are stored with it.
//!
//! # Invariants
//! - A site without rules costs one comparison per request. Matching allocates nothing.
//! - If a rule depends on something that is not in the cache key (host, field, parameter), its name
//!   is added to the key. So one client's fields never determine what others get.

#[cfg(test)]
mod tests;
mod when;

use std::borrow::Cow;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};
use std::iter;
use std::sync::Arc;
use std::time::Duration;

use http::header::{COOKIE, HeaderName, SET_COOKIE};
use http::{HeaderMap, HeaderValue, StatusCode};
use meridian_config::control_loss::ControlLoss;
use meridian_config::query::Query;
use meridian_config::site_rule::condition::Condition;
use meridian_config::site_rule::{SetCookie, SiteRule, field_line};
use meridian_config::units::NodeName;
use meridian_edge_access::readings::Readings;
use meridian_edge_rules::amend::Amendment;
use meridian_edge_rules::policy::{Policy, Ruled};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use crate::http::unkeyed_input::Replaced;
use crate::http::withheld::Withheld;
use crate::purge::control_lag::{Limit, Plan};
use crate::upstream::request::{FieldLines, remove, set};

pub(crate) use self::when::{Seen, When};

/// Characters that need no encoding in the part of the key that rules add.
const IN_KEY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'/');

/// The rules that match a request, as a bit set of their indices. Some may still depend on the
/// response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Matched(u64);

impl Matched {
    pub(crate) const NONE: Self = Self(0);

    /// Those of both.
    pub(crate) const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Those that `other` does not have.
    pub(crate) const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// The places of its rules, in ascending order.
    pub(crate) fn places(self) -> impl Iterator<Item = usize> {
        let nonzero = |bits: u64| (bits != 0).then_some(bits);
        let rests = iter::successors(nonzero(self.0), move |bits| nonzero(bits & (bits - 1)));
        rests.filter_map(|bits| usize::try_from(bits.trailing_zeros()).ok())
    }

    /// Whether it has the rule at this place.
    pub(crate) fn has(self, place: usize) -> bool {
        self.0 & bit(place) != 0
    }

    /// With the rule at this place.
    pub(crate) fn with(self, place: usize) -> Self {
        Self(self.0 | bit(place))
    }
}

/// The rules that count for what protects a site from a request: for each path that an origin may read, those that
/// match it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Guards {
    /// Those that match the request as it is spelled. Only they may cancel others.
    pub(crate) cancelling: Matched,
    first: Matched,
    /// Origins read few paths in more than one way.
    others: Vec<Matched>,
    /// Those that match only an alias of the path, such as `/a` for `/a/`. They apply in addition.
    pub(crate) aliases: Matched,
    /// Those of `cancelling` that override `aliases`: they name the exact path, or none.
    pub(crate) exact: Matched,
}

impl Guards {
    /// The rules for each reading; some may be the same.
    pub(crate) fn readings(&self) -> impl Iterator<Item = Matched> {
        iter::once(self.first).chain(self.others.iter().copied())
    }
}

/// The rules of one site.
#[derive(Debug, Default)]
pub(crate) struct SiteRules {
    rules: Box<[Rule]>,
    /// Changes with any of the rules.
    set: u64,
    /// Whether any rule sets the behaviour without the control plane.
    has_control: bool,
    rewrites_by_header: bool,
}

#[derive(Debug)]
struct Rule {
    name: Arc<str>,
    when: When,
    /// Whether it sets `networks`, `limits`, `signed` or `passwords`.
    is_access_rule: bool,
    bypass: Option<bool>,
    /// Index in the site's origins.
    origin: Option<usize>,
    query: Option<Query>,
    key_headers: Box<[HeaderName]>,
    key_cookies: Box<[Box<str>]>,
    /// See [`Condition::affects_key`].
    affects_key: bool,
    /// Whether the key contains its name.
    in_key: bool,
    /// All that it does comes before the cache ([`crate::access_rules`]): what is stored does not depend on it.
    is_before_cache: bool,
    ruled: Ruled,
    browser_lifetime: Option<Duration>,
    control_loss: Option<ControlLoss>,
    max_control_lag: Option<Limit>,
    /// Whether responses may be written to disk.
    disk: Option<bool>,
    set_cookie: Option<SetCookie>,
    request: Changes,
    response: Changes,
}

/// Header fields to set, or to remove if there is no value.
type Changes = Box<[(HeaderName, Option<HeaderValue>)]>;

fn changes(remove: &[String], set: &[String]) -> Changes {
    let line = |line: &String| {
        let (name, value) = field_line(line);
        let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
        Some((name, Some(HeaderValue::from_str(value).ok()?)))
    };
    let removed = names(remove).into_iter().map(|name| (name, None));
    removed.chain(set.iter().filter_map(line)).collect()
}

/// Keeps the values out of debug output: they may be credentials.
fn hidden(mut changes: Changes) -> Changes {
    changes
        .iter_mut()
        .filter_map(|(_, value)| value.as_mut())
        .for_each(|value| value.set_sensitive(true));
    changes
}

fn names(names: &[String]) -> Box<[HeaderName]> {
    names.iter().filter_map(|name| HeaderName::from_bytes(name.as_bytes()).ok()).collect()
}

/// The effects of the rules on one response.
#[derive(Debug, Clone)]
pub(crate) struct OfResponse {
    /// The site's policy with the changes by rules.
    pub(crate) policy: Policy,
    /// Changes for clients only.
    pub(crate) amendment: Amendment,
    /// Whether `Set-Cookie` is removed.
    pub(crate) strips_cookie: bool,
}

impl OfResponse {
    /// Without a matching rule.
    fn none(policy: &Policy) -> Self {
        let (policy, amendment) = (policy.clone(), Amendment::default());
        Self { policy, amendment, strips_cookie: false }
    }

    /// `fields` without those that no client may get.
    pub(crate) fn kept<'f>(&self, fields: &'f HeaderMap) -> Cow<'f, HeaderMap> {
        let mut kept = Cow::Borrowed(fields);
        if self.strips_cookie && fields.contains_key(SET_COOKIE) {
            self.strip(kept.to_mut());
        }
        kept
    }

    /// Removes the fields that no client may get.
    pub(crate) fn strip(&self, fields: &mut HeaderMap) {
        if self.strips_cookie {
            fields.remove(SET_COOKIE);
        }
    }
}

impl SiteRules {
    /// `spelled` normalizes text as in cache keys. `check` has already validated the rules.
    pub(crate) fn new(
        config: &[SiteRule],
        origins: &[NodeName],
        spelled: impl Fn(&str) -> String,
    ) -> Self {
        let rule = |config: &SiteRule| Rule::new(config, origins, &spelled);
        let mut hasher = DefaultHasher::new();
        format!("{config:?}").hash(&mut hasher);
        let has_control =
            config.iter().any(|rule| rule.control_loss.is_some() || rule.max_control_lag.is_some());
        let rewrites = config.iter().filter(|rule| rule.rewrite.is_some());
        let rewrites_by_header = rewrites.flat_map(|rule| rule.when.conditions()).any(|one| {
            !matches!(
                one,
                Condition::Path(_)
                    | Condition::Host(_)
                    | Condition::Method(_)
                    | Condition::Query(_)
            )
        });
        let rules = config.iter().map(rule).collect();
        Self { rules, set: hasher.finish(), has_control, rewrites_by_header }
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
        let all = self.rules.iter().enumerate();
        let matching = all.filter(|(_, rule)| rule.when.matches_request(seen));
        Matched(matching.fold(0, |set, (place, _)| set | bit(place)))
    }

    /// The same for what protects the site; `matched` are those that match the request as it is spelled.
    pub(crate) fn guards(&self, seen: &Seen<'_>, matched: Matched, replaced: Replaced) -> Guards {
        let readings = Readings::of(seen.path);
        let all = self.rules.iter().enumerate();
        let all = all.filter(|(_, rule)| rule.when.may_match_apart_from_path(seen, replaced));
        if readings.is_unclear() || replaced.path {
            let others = all.map(|(place, _)| Matched(bit(place))).collect();
            return Guards { others, ..Guards::default() }; // it has to be allowed by each of them
        }
        let of = |path: &[u8]| {
            let matching = all.clone().filter(|(_, rule)| rule.when.matches_reading(path));
            Matched(matching.fold(0, |set, (place, _)| set | bit(place)))
        };
        let mut each = readings.iter().map(of);
        let first = each.next().unwrap_or_default();
        let others = each.filter(|other| *other != first).collect();
        let cancelling = if replaced == Replaced::default() { matched } else { Matched::NONE };
        let mut guards = Guards { cancelling, first, others, ..Guards::default() };
        for (place, rule) in all.filter(|(_, rule)| rule.is_access_rule) {
            if cancelling.has(place) && rule.when.is_exact_for(seen.path) {
                guards.exact = guards.exact.with(place);
            }
            if !first.has(place) && readings.iter().any(|path| rule.when.matches_alias(path)) {
                guards.aliases = guards.aliases.with(place);
            }
        }
        guards
    }

    fn of(&self, matched: Matched) -> impl DoubleEndedIterator<Item = &Rule> {
        let rules = self.rules.iter().enumerate();
        rules.filter(move |(place, _)| matched.has(*place)).map(|(_, rule)| rule)
    }

    /// Those of `matched` that do not depend on the response.
    fn of_request(&self, matched: Matched) -> impl DoubleEndedIterator<Item = &Rule> {
        self.of(matched).filter(|rule| !rule.when.needs_response())
    }

    /// Whether the request bypasses the store.
    pub(crate) fn bypasses(&self, matched: Matched) -> bool {
        matched != Matched::NONE
            && self.of_request(matched).rev().find_map(|rule| rule.bypass) == Some(true)
    }

    /// The query parameters in the key, if a rule sets them.
    pub(crate) fn query(&self, matched: Matched) -> Option<&Query> {
        self.of_request(matched).rev().find_map(|rule| rule.query.as_ref())
    }

    /// The behaviour without the control plane; `plan` is that of the site.
    pub(crate) fn control(&self, matched: Matched, plan: Plan) -> Plan {
        if !self.has_control || matched == Matched::NONE {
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
                for value in cookies(fields, name.as_bytes()) {
                    into.push('=');
                    into.extend(percent_encode(value, IN_KEY));
                }
            }
        }
    }

    /// Takes the headers out of a request that rules remove or replace, as the origin never sees the client's values.
    /// What rules set is the same for all requests with one key, so [`Self::amend_request`] adds it last. An
    /// `Authorization` for the origin then does not count as a client's.
    pub(crate) fn withhold_headers(&self, matched: Matched, headers: &mut HeaderMap) -> Withheld {
        let mut withheld = Withheld::default();
        if matched != Matched::NONE {
            for rule in self.of_request(matched) {
                for (name, _) in &rule.request {
                    withheld.take(headers, name);
                    withheld.take_twins(headers, name);
                }
                rule.key_headers.iter().for_each(|name| withheld.take_twins(headers, name));
            }
        }
        withheld
    }

    /// Whether two sets of rules agree on the origin of a request, its headers, and which requests share its response.
    pub(crate) fn shape_alike(&self, one: Matched, other: Matched) -> bool {
        !self.of(Matched(one.0 ^ other.0)).any(Rule::shapes_request)
    }

    /// Whether that depends on anything but path and method.
    pub(crate) fn shapes_conditionally(&self) -> bool {
        self.rules.iter().any(|rule| rule.affects_key && rule.shapes_request())
    }

    /// The names of the request's cookies whose values are not in the key.
    pub(crate) fn unkeyed_cookies<'a>(
        &'a self,
        matched: Matched,
        headers: &'a HeaderMap,
    ) -> impl Iterator<Item = &'a [u8]> {
        let is_keyed = move |name: &[u8]| {
            self.of(matched)
                .flat_map(|rule| &rule.key_cookies)
                .any(|keyed| keyed.as_bytes() == name)
        };
        let unkeyed =
            cookie_pairs(headers).filter(move |(name, value)| value.is_none() || !is_keyed(name));
        unkeyed.map(|(name, _)| name)
    }

    /// Changes the fields of a request to an origin.
    pub(crate) fn amend_request(&self, matched: Matched, fields: &mut FieldLines) {
        if matched == Matched::NONE {
            return;
        }
        for (name, value) in self.of_request(matched).flat_map(|rule| &rule.request) {
            match value {
                Some(value) => set(fields, name, value.clone()),
                None => remove(fields, name),
            }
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
        if matched == Matched::NONE {
            return said;
        }
        said.amendment.set = self.set;
        let of_cache = self.of(matched).filter(|rule| !rule.is_before_cache);
        for rule in of_cache.filter(|rule| rule.when.matches_response(status, fields)) {
            rule.say(&mut said, status);
        }
        said
    }

    /// The names of the matching rules, and whether each also depends on the response.
    pub(crate) fn names(&self, matched: Matched) -> impl Iterator<Item = (&str, bool)> {
        self.of(matched).map(|rule| (&*rule.name, rule.when.needs_response()))
    }

    /// Describes the effects of a rule.
    pub(crate) fn does(&self, name: &str) -> Vec<String> {
        self.rules.iter().find(|rule| &*rule.name == name).map(Rule::words).unwrap_or_default()
    }
}

/// The bit of a rule; 0 beyond the number of rules that `check` allows.
fn bit(place: usize) -> u64 {
    u32::try_from(place).ok().and_then(|place| 1_u64.checked_shl(place)).unwrap_or(0)
}

/// The values of the cookie `name`.
fn cookies<'a>(headers: &'a HeaderMap, name: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    cookie_pairs(headers).filter(move |(key, _)| *key == name).filter_map(|(_, value)| value)
}

/// The name of each cookie, and its value if it has a `=`.
fn cookie_pairs(headers: &HeaderMap) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
    let lines = headers.get_all(COOKIE).iter();
    let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.filter(|pair| !pair.trim_ascii().is_empty()).map(|pair| {
        let mut parts = pair.splitn(2, |byte| *byte == b'=').map(<[u8]>::trim_ascii);
        (parts.next().unwrap_or_default(), parts.next())
    })
}

impl Rule {
    fn new(config: &SiteRule, origins: &[NodeName], spelled: impl Fn(&str) -> String) -> Self {
        let when = When::new(&config.when, spelled);
        let origin = config.origin.as_ref();
        let mut rule = Self {
            name: config.name.as_str().into(),
            is_access_rule: config.networks.is_some()
                || config.rate_limits.is_some()
                || config.signed.is_some()
                || config.basic_auth.is_some(),
            bypass: config.bypass,
            origin: origin.and_then(|name| origins.iter().position(|known| known == name)),
            query: config.query.clone(),
            key_headers: names(&config.key_headers),
            key_cookies: config.key_cookies.iter().map(|name| Box::from(name.as_str())).collect(),
            affects_key: config.when.affects_key(),
            in_key: false,
            is_before_cache: false,
            ruled: Ruled {
                bypass: config.bypass == Some(true) && when.needs_response(),
                lifetime: config.ttl.map(|lifetime| lifetime.get()),
                lift_restrictions: config.override_no_store,
                stale_while_revalidate: config.stale_while_revalidate.map(|limit| limit.get()),
                stale_if_error: config.stale_if_error.map(|limit| limit.get()),
                memory_only: false, // does not shape what clients get
            },
            browser_lifetime: config.browser_ttl.map(|lifetime| lifetime.get()),
            control_loss: config.control_loss,
            max_control_lag: config.max_control_lag.map(|lag| Limit::of(lag.get())),
            disk: config.disk,
            set_cookie: config.set_cookie,
            request: hidden(changes(&config.request_remove, &config.request_set)),
            response: changes(&config.response_remove, &config.response_set),
            when,
        };
        rule.in_key = rule.affects_key && rule.shapes_what_is_stored();
        rule.is_before_cache = rule.words().is_empty();
        rule
    }

    fn shapes_request(&self) -> bool {
        self.origin.is_some()
            || self.bypass.is_some()
            || !self.request.is_empty()
            || !self.key_headers.is_empty()
            || !self.key_cookies.is_empty()
    }

    /// Whether it does anything else than bypass the store.
    fn shapes_what_is_stored(&self) -> bool {
        self.origin.is_some()
            || self.ruled != Ruled::default()
            || self.browser_lifetime.is_some()
            || self.set_cookie.is_some()
            || !self.request.is_empty()
            || !self.response.is_empty()
    }

    fn say(&self, said: &mut OfResponse, status: StatusCode) {
        let ruled = &mut said.policy.ruled;
        said.amendment.rules.push(Arc::clone(&self.name));
        // A lifetime does not apply to errors, unless the rule names their status.
        let is_meant = self.when.names_status() || status.as_u16() < 400;
        if is_meant && self.ruled.lifetime.is_some() {
            ruled.lifetime = self.ruled.lifetime;
            ruled.lift_restrictions = self.ruled.lift_restrictions;
            said.amendment.lift_restrictions = self.ruled.lift_restrictions;
        }
        if let Some(bypass) = self.bypass {
            ruled.bypass = bypass;
        }
        if let Some(disk) = self.disk {
            ruled.memory_only = !disk;
        }
        ruled.stale_while_revalidate =
            self.ruled.stale_while_revalidate.or(ruled.stale_while_revalidate);
        ruled.stale_if_error = self.ruled.stale_if_error.or(ruled.stale_if_error);
        if is_meant && self.browser_lifetime.is_some() {
            said.amendment.browser_lifetime = self.browser_lifetime;
        }
        if let Some(what) = self.set_cookie {
            said.strips_cookie = what == SetCookie::Strip;
            said.policy.store_set_cookie = what != SetCookie::Pass;
        }
        said.amendment.changes.extend(self.response.iter().cloned());
    }

    fn words(&self) -> Vec<String> {
        let seconds = |name: &str, length: Option<Duration>| {
            length.map(|length| format!("{name} {} s", length.as_secs_f64()))
        };
        let cookie = |what| match what {
            SetCookie::Pass => "does not cache responses with Set-Cookie",
            SetCookie::Store => "caches Set-Cookie",
            SetCookie::Strip => "strips Set-Cookie",
        };
        let list = |verb: &str, names: Vec<String>| {
            (!names.is_empty()).then(|| format!("{verb} {}", names.join(", ")))
        };
        let fields = |names: &[HeaderName]| names.iter().map(ToString::to_string).collect();
        let changed = |changes: &Changes, sets: bool| {
            let those = changes.iter().filter(|(_, value)| value.is_some() == sets);
            those.map(|(name, _)| name.to_string()).collect::<Vec<_>>()
        };
        [
            self.bypass.map(|bypass| if bypass { "bypass" } else { "no bypass" }.to_owned()),
            self.origin.map(|_| "its own origin".to_owned()),
            self.query.as_ref().map(|_| "its own query in the key".to_owned()),
            list("key by", fields(&self.key_headers)),
            list("key by cookie", self.key_cookies.iter().map(ToString::to_string).collect()),
            seconds("ttl", self.ruled.lifetime),
            self.ruled.lift_restrictions.then(|| "override_no_store".to_owned()),
            seconds("browser_ttl", self.browser_lifetime),
            seconds("stale_while_revalidate", self.ruled.stale_while_revalidate),
            seconds("stale_if_error", self.ruled.stale_if_error),
            self.control_loss.map(|loss| format!("control_loss {}", loss.token())),
            self.max_control_lag.map(|_| "its own max_control_lag".to_owned()),
            self.disk.map(|disk| if disk { "disk" } else { "no disk" }.to_owned()),
            self.set_cookie.map(|what| cookie(what).to_owned()),
            list("request_set", changed(&self.request, true)),
            list("request_remove", changed(&self.request, false)),
            list("response_set", changed(&self.response, true)),
            list("response_remove", changed(&self.response, false)),
        ]
        .into_iter()
        .flatten()
        .collect()
    }
}
