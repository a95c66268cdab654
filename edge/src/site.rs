//! Finds the site for the host of a request. Prepares everything that is fixed per site.

pub(crate) mod access_rules;
pub(crate) mod cache_key;
pub(crate) mod counters;
pub(crate) mod evaluate;
pub(crate) mod fallback;
pub(crate) mod forward_auth;
pub(crate) mod function;
pub(crate) mod identity;
pub(crate) mod languages;
pub(crate) mod origin_links;
pub(crate) mod outcome;
pub(crate) mod purge_selectors;
pub(crate) mod resilience;
pub(crate) mod response_counters;
pub(crate) mod rewrite;
pub(crate) mod routes;
pub(crate) mod rules;
pub(crate) mod settings;
pub(crate) mod signatures;
pub(crate) mod stage;
pub(crate) mod traffic;
pub(crate) mod verdict;
pub(crate) mod visitor;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use foldhash::fast::FixedState;
use http::header::{HeaderName, STRICT_TRANSPORT_SECURITY};
use http::{HeaderValue, StatusCode};
use meridian_config::control_loss::ControlLoss;
use meridian_config::edge::{Profile, RangeFill, Site as SiteConfig};
use meridian_config::host_pattern::list_parents;
use meridian_config::origin_url::OriginUrl;
use meridian_config::query::Query;
use meridian_config::site_rule::SiteRule;
use meridian_config::tls::ClearText;
use meridian_control_tls::client_roots::ClientRoots;
use meridian_edge_access::layers::Layers;
use meridian_edge_access::limit::decide::{self, Limits};
use meridian_edge_access::rewrite::Rewrite;
use meridian_edge_access::target::Asked;
use meridian_edge_rules::cache_status::CacheStatus;
use meridian_edge_rules::policy::{Negative, Policy};

use crate::http::destination::normalize_path;
use crate::http::extra_fields::{Change, FieldChange};
use crate::purge::control_lag::{ControlLag, Limit, Plan};
use crate::purge::epochs::Stamp;
use crate::site::counters::SiteCounters;
use crate::site::forward_auth::SiteAuth;
use crate::site::function::SiteFunction;
use crate::site::languages::SiteLanguages;
use crate::site::resilience::Resilience;
use crate::site::routes::{Route, spell_paths};
use crate::site::rules::{Matched, SiteRules};
use crate::site::stage::Stage;
use crate::site::traffic::of_site::SiteTraffic;
use crate::store::encoder::Plan as Coding;
use crate::upstream::Upstream;

/// A site in the form that requests use.
pub(crate) struct Site {
    pub(crate) name: String,
    /// The configuration that it was made from, for operators.
    pub(crate) config: Box<SiteConfig>,
    pub(crate) policy: Policy,
    /// What it does with requests in clear text.
    pub(crate) https: ClearText,
    /// `Strict-Transport-Security` for clients that use HTTPS.
    pub(crate) hsts: Option<FieldChange>,
    /// Set if it requires client certificates.
    pub(crate) client_roots: Option<Arc<ClientRoots>>,
    pub(crate) preserve_host: bool,
    /// The host for origins in shared requests, and for URLs that name none.
    pub(crate) default_host: Option<String>,
    pub(crate) expose_surrogate_headers: bool,
    /// `tag_headers`, without those that every site reads.
    pub(crate) tag_headers: Box<[HeaderName]>,
    pub(crate) query: Query,
    pub(crate) languages: SiteLanguages,
    /// Protocols that clients may switch to.
    pub(crate) upgrade: Vec<String>,
    /// Whether clients get interim responses.
    pub(crate) interim: bool,
    pub(crate) ranges: RangeRules,
    /// Which of its stored responses are compressed.
    pub(crate) compression: Option<Coding>,
    /// Exceptions for some requests.
    pub(crate) rules: SiteRules,
    /// What each of them decides before the cache is asked ([`crate::access_rules`]); empty if none does.
    pub(crate) access_rules: Box<[Layers]>,
    /// The rules that [`crate::access_rules`] acts on whenever they match.
    pub(crate) gated_rules: Matched,
    pub(crate) auth: SiteAuth,
    /// The security headers of each rule; empty if no rule has any.
    pub(crate) security_headers: Box<[Option<Box<[FieldChange]>>]>,
    /// Code that handles its requests.
    pub(crate) function: Option<Box<SiteFunction>>,
    /// For each of `function.fetch_origins`, a site of the same name without hosts and rules.
    pub(crate) external: Box<[Arc<Self>]>,
    /// Behaviour while purges may be missing; `None`: there is no control plane.
    pub(crate) control: Option<SiteControl>,
    /// Whether `Cache-Status` goes to clients, and whether it contains the key.
    pub(crate) shows_cache_status: bool,
    pub(crate) shows_key: bool,
    /// Whether shields are asked before the origins.
    pub(crate) shielded: bool,
    /// The primary origins in order of preference, the backups, and then those that only serve rules.
    pub(crate) origins: Vec<Arc<Upstream>>,
    /// The route of each rule; empty if no rule has one.
    pub(crate) routes: Box<[Option<Route>]>,
    pub(crate) resilience: Resilience,
    /// One per core. A record of a request keeps those of its core.
    pub(crate) counters: Arc<[Arc<SiteCounters>]>,
    pub(crate) traffic: Arc<SiteTraffic>,
    /// Set while this version is part of a staged rollout.
    pub(crate) stage: Option<Stage<Arc<Self>>>,
    /// Set when another version replaces this one. Running requests still cache by its rules, so what they fetch
    /// gets this stamp at most: the purge of a rollback then covers it.
    pub(crate) retired: OnceLock<Arc<Stamp>>,
}

/// What a site does while purges may be missing.
pub(crate) struct SiteControl {
    pub(crate) lag: Arc<ControlLag>,
    pub(crate) plan: Plan,
    /// All routes count as `fail_closed`, whatever they say: the control plane still relies on it.
    pub(crate) held: bool,
}

impl SiteControl {
    /// From the configuration of a site.
    pub(crate) fn of(site: &SiteConfig, lag: &Arc<ControlLag>, held: bool) -> Self {
        let limit = Limit::of(site.max_control_lag.get());
        Self { lag: Arc::clone(lag), plan: Plan { loss: site.control_loss, limit }, held }
    }

    /// The behaviour for requests that match these rules.
    pub(crate) fn plan(&self, rules: &SiteRules, matched: Matched) -> Plan {
        let plan = rules.control(matched, self.plan);
        if self.held { Plan { loss: ControlLoss::FailClosed, ..plan } } else { plan }
    }
}

/// How a client's `Range` is handled if that range is not stored.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RangeRules {
    pub(crate) fill: RangeFill,
    pub(crate) slice_size: u64,
    /// Larger bodies are cached in slices. `u64::MAX`: none are.
    pub(crate) slice_above: u64,
    /// The max bytes of one request for slices.
    pub(crate) slice_run: u64,
    /// A range that starts further than this after the arrived bytes gets its own fetch.
    pub(crate) skip: u64,
    /// Whether to store the part of a 206 that arrived before it broke off.
    pub(crate) store_short: bool,
}

impl RangeRules {
    /// From the configuration of a site. Bodies larger than `max_body` are not stored.
    pub(crate) fn of(site: &SiteConfig, max_body: u64) -> Self {
        let is_rfc = site.profile == Profile::Rfc;
        let (fill, slice_size) =
            (site.effective_range_fill(), site.slice_size.get().min(max_body).max(1));
        Self {
            fill,
            slice_size,
            slice_above: match fill {
                RangeFill::Auto => {
                    site.slice_above.map_or(16 << 20, |size| size.get()).min(max_body)
                }
                RangeFill::Slices => slice_size,
                RangeFill::Whole | RangeFill::Pass => u64::MAX,
            },
            slice_run: site.slice_run.map_or(32 << 20, |size| size.get()),
            skip: site.range_skip.get(),
            store_short: site.store_short_parts.unwrap_or(is_rfc),
        }
    }
}

impl Site {
    /// The route for requests that match these rules: that of the last one with an origin, unless it is cancelled.
    pub(crate) fn find_route(&self, matched: Matched) -> Option<&Route> {
        if self.routes.is_empty() {
            return None;
        }
        let decides =
            |rule: &SiteRule| rule.origin.is_some() || rule.rewrite.as_deref() == Some("");
        let last =
            matched.places().rfind(|place| self.config.rule.get(*place).is_some_and(decides));
        self.routes.get(last?)?.as_ref()
    }

    /// The origins for requests that match these rules, in order of preference.
    pub(crate) fn origins_for(&self, matched: Matched) -> &[Arc<Upstream>] {
        let only = self.rules.origin(matched).and_then(|at| self.origins.get(at..=at));
        let general = self.resilience.own_origins + self.config.backup_origins.len();
        only.or(self.origins.get(..general)).unwrap_or_default()
    }

    /// The URL of its origin, if it is one of [`Self::external`].
    pub(crate) fn external_url(&self) -> Option<&OriginUrl> {
        let config = &self.config;
        config.find_url(
            config.origin.as_ref().filter(|_| !config.default && config.hosts.is_empty())?,
        )
    }

    /// The first of its hosts that is no wildcard.
    pub(crate) fn first_host(&self) -> Option<&str> {
        self.config.hosts.iter().find(|host| !host.is_wildcard()).map(|host| host.as_str())
    }

    /// Whether one of its hosts matches `host`, which has no port.
    pub(crate) fn has_host(&self, host: &str) -> bool {
        self.config.hosts.iter().any(|known| known.matches(host))
    }

    /// The largest request body for these rules, and the key that sets it. `of_edge` is `accept.body_size`.
    pub(crate) fn find_body_size(&self, matched: Matched, of_edge: u64) -> (u64, &'static str) {
        let of_rule = self.rules.body_size(matched).map(|size| (size, "site.rule.body_size"));
        let of_site = self.config.body_size.map(|size| (size.get(), "site.body_size"));
        of_rule.or(of_site).unwrap_or((of_edge, "accept.body_size"))
    }

    /// Whether any of its responses may be on disk: a rule counts more than the site.
    pub(crate) fn may_use_disk(&self) -> bool {
        let allows = || self.config.rule.iter().any(|rule| rule.disk == Some(true));
        self.config.disk != Some(false) || allows()
    }

    /// The limits of all its rules.
    pub(crate) fn limits(&self) -> impl Iterator<Item = &decide::Limit> {
        let limits = self.access_rules.iter().filter_map(|layers| layers.limits.as_ref()?.as_ref());
        limits.flat_map(Limits::iter)
    }

    /// The path that a rule gives to requests that match these rules.
    pub(crate) fn rewrite(&self, matched: Matched) -> Option<&Rewrite> {
        matched
            .places()
            .rev()
            .find_map(|place| self.access_rules.get(place)?.rewrite.as_ref())?
            .as_ref()
    }

    /// Where the last of these rules that has a redirect for the request sends its client.
    pub(crate) fn find_redirect(
        &self,
        matched: Matched,
        asked: &Asked<'_>,
    ) -> Option<(StatusCode, HeaderValue)> {
        for layers in matched.places().rev().filter_map(|place| self.access_rules.get(place)) {
            let table = layers.redirects.as_ref();
            if let Some(found) = table.and_then(|table| table.find_redirect(asked)) {
                return Some(found);
            }
            if let Some(rule) = &layers.redirect {
                return rule.as_ref().and_then(|rule| Some((rule.status, rule.location(asked)?)));
            }
        }
        None
    }

    /// The security headers for a request that matches these rules.
    pub(crate) fn security_headers(&self, matched: Matched) -> &[FieldChange] {
        let mut places = matched.places().rev();
        places.find_map(|place| self.security_headers.get(place)?.as_deref()).unwrap_or_default()
    }

    /// The pages in place of errors for requests that match these rules.
    pub(crate) fn error_pages(&self, matched: Matched) -> Option<&BTreeMap<String, String>> {
        matched.places().rev().find_map(|place| self.config.rule.get(place)?.error_pages.as_ref())
    }

    /// The paths of all such pages.
    pub(crate) fn all_error_pages(&self) -> BTreeSet<&str> {
        let pages = self.config.rule.iter().filter_map(|rule| rule.error_pages.as_ref());
        pages.flat_map(BTreeMap::values).map(String::as_str).collect()
    }

    /// How stored responses are used for requests that match these rules, if the purge state is too
    /// old now.
    pub(crate) fn lost(&self, matched: Matched, now: Instant) -> Option<ControlLoss> {
        let control = self.control.as_ref()?;
        let plan = control.plan(&self.rules, matched);
        (!control.lag.is_within(plan, now)).then(|| control.lag.loss(plan))
    }

    /// The oldest purge state that these requests accept.
    pub(crate) fn max_control_lag(&self, matched: Matched) -> Duration {
        let control = self.control.as_ref();
        control.map_or(Duration::MAX, |control| control.plan(&self.rules, matched).limit.shown())
    }

    /// The age of the purge state, as text for `Cache-Status`.
    pub(crate) fn lag_in_words(&self, now: Instant) -> Option<String> {
        self.control.as_ref().map(|control| control.lag.words(now))
    }

    /// The start of a `Cache-Status` member for this key at the edge with this name.
    pub(crate) fn cache_status<'a>(&self, edge: &'a str, key: Option<&'a str>) -> CacheStatus<'a> {
        CacheStatus {
            hidden: !self.shows_cache_status,
            cache: edge,
            key: key.filter(|_| self.shows_key),
            ..CacheStatus::default()
        }
    }
}

/// `Strict-Transport-Security` (RFC 6797) from the configuration of a site. One of the origin counts more.
pub(crate) fn hsts(site: &SiteConfig) -> Option<FieldChange> {
    let seconds = site.hsts.get().as_secs();
    let value = HeaderValue::from_str(&format!("max-age={seconds}")).ok().filter(|_| seconds > 0);
    value.map(|value| (STRICT_TRANSPORT_SECURITY, Change::Offer(value)))
}

/// What the rules of a site decide before its cache is asked. Limits go on counting as `before` a change.
pub(crate) fn build_access_rules(site: &SiteConfig, before: Option<&Site>) -> Box<[Layers]> {
    let layers = site
        .rule
        .iter()
        .map(|rule| Layers::of(&spell_paths(rule), |path| normalize_path(path).into_owned()));
    let mut layers: Vec<Layers> = layers.collect();
    for (rule, layers) in site.rule.iter().zip(&mut layers) {
        let same = before.and_then(|before| {
            let place = before.config.rule.iter().position(|old| old.name == rule.name)?;
            before.access_rules.get(place)
        });
        same.into_iter().for_each(|same| layers.go_on_after(same));
    }
    let is_open = layers.iter().all(Layers::is_empty) && !site.rule.iter().any(changes_responses);
    if is_open { Box::default() } else { layers.into() }
}

/// Whether a rule changes responses for each client anew.
fn changes_responses(rule: &SiteRule) -> bool {
    rule.security_headers.is_some()
        || rule.error_pages.is_some()
        || rule.variables == Some(true) && !rule.response_set.is_empty()
}

/// See [`Site::gated_rules`].
pub(crate) fn list_gated_rules(site: &SiteConfig, access_rules: &[Layers]) -> Matched {
    let rules = site.rule.iter().zip(access_rules).enumerate();
    let gated =
        rules.filter(|(_, (rule, layers))| !layers.is_at_most_table() || changes_responses(rule));
    gated.map(|(place, _)| place).collect()
}

/// The security headers of each rule. Headers from the origin take precedence.
pub(crate) fn build_security_headers(site: &SiteConfig) -> Box<[Option<Box<[FieldChange]>>]> {
    if site.rule.iter().all(|rule| rule.security_headers.is_none()) {
        return Box::default();
    }
    let offer = |(name, value): (&str, &str)| {
        let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
        Some((name, Change::Offer(HeaderValue::from_str(value).ok()?)))
    };
    let of_rule = |rule: &SiteRule| {
        let fields = rule.security_headers.as_ref()?.all();
        Some(fields.into_iter().filter_map(offer).collect())
    };
    site.rule.iter().map(of_rule).collect()
}

/// The cache policy from the configuration of a site.
pub(crate) fn policy(site: &SiteConfig) -> Policy {
    let mut policy = match site.profile {
        Profile::Cdn => Policy::cdn(),
        Profile::Rfc => Policy::rfc(),
    };
    policy.default_lifetime = site.default_ttl.map(|lifetime| lifetime.get());
    if let Some(max) = site.heuristic_max {
        policy.heuristic_max = max.get();
    }
    if let Some(stores) = site.store_set_cookie {
        policy.store_set_cookie = stores;
    }
    if let Some(stores) = site.store_provoked_errors {
        policy.store_provoked_errors = stores;
    }
    if let Some(honours) = site.honour_client_directives {
        policy.honour_client_directives = honours;
    }
    if let Some(stale) = site.stale_if_error {
        policy.stale_if_error = stale.get();
    }
    if let Some(max) = site.stale_max {
        policy.stale_max = max.get();
    }
    if let Some(stale) = site.stale_if_disconnected {
        policy.stale_if_disconnected = stale.get();
    }
    if let Some(negative) = &site.negative {
        let ranges = negative.iter().map(|(of, lifetime)| (of.first(), of.last(), lifetime.get()));
        policy.negative = Negative::new(ranges);
    }
    let set = |switch: &mut bool, said: Option<bool>| *switch = said.unwrap_or(*switch);
    set(&mut policy.stale_beside_s_maxage, site.stale_with_s_maxage);
    set(&mut policy.targeted, site.obey_cdn_cache_control);
    set(&mut policy.surrogate_control, site.obey_surrogate_control);
    set(&mut policy.store_post, site.store_post);
    set(&mut policy.store_with_identity, site.store_with_cookies);
    set(&mut policy.language.order, site.language_order);
    set(&mut policy.language.content, site.match_content_language);
    if let Some(fraction) = site.heuristic_fraction {
        policy.heuristic_fraction = fraction.get();
    }
    policy.ruled.memory_only = site.disk == Some(false);
    policy
}

/// All sites of an edge.
pub(crate) struct Sites {
    by_host: HashMap<String, Arc<Site>, FixedState>,
    has_wildcards: bool,
    /// The origins that sites bring themselves.
    own_upstreams: Vec<Arc<Upstream>>,
    /// Shields find the site of every request here.
    by_name: HashMap<String, Arc<Site>, FixedState>,
    default: Option<Arc<Site>>,
    all: Vec<Arc<Site>>,
}

impl Sites {
    pub(crate) fn new(configured: Vec<Arc<Site>>) -> Self {
        let (by_host, by_name) = (HashMap::default(), HashMap::default());
        let mut sites = Self {
            by_host,
            by_name,
            default: None,
            all: Vec::default(),
            has_wildcards: false,
            own_upstreams: Vec::new(),
        };
        for site in configured {
            let config = &site.config;
            for host in &config.hosts {
                sites.by_host.insert(host.as_str().to_owned(), Arc::clone(&site));
                sites.has_wildcards |= host.is_wildcard();
            }
            sites
                .own_upstreams
                .extend(site.origins.iter().filter(|origin| origin.is_of_site()).cloned());
            let external = site.external.iter().flat_map(|external| &external.origins);
            let is_new =
                |one: &&Arc<Upstream>| !site.origins.iter().any(|own| Arc::ptr_eq(own, one));
            sites.own_upstreams.extend(external.filter(is_new).cloned());
            if config.default {
                sites.default = Some(Arc::clone(&site));
            }
            sites.by_name.insert(site.name.clone(), Arc::clone(&site));
            sites.all.push(site);
        }
        sites
    }

    /// The site of `host` (without port), or the default site. `host` is called only if there is
    /// more than one site.
    pub(crate) fn route<'h>(&self, host: impl FnOnce() -> Option<&'h str>) -> Option<&Arc<Site>> {
        if self.by_host.is_empty() {
            return self.default.as_ref();
        }
        let claimed = host().and_then(|host| {
            let host = host.trim_end_matches('.');
            self.by_host.get(host).or_else(|| {
                if !self.has_wildcards && !host.bytes().any(|byte| byte.is_ascii_uppercase()) {
                    return None; // spares hits of the default site an allocation
                }
                let lower = host.to_ascii_lowercase();
                let mut parents = list_parents(&lower).take_while(|_| self.has_wildcards);
                self.by_host
                    .get(&lower)
                    .or_else(|| parents.find_map(|parent| self.by_host.get(&format!("*{parent}"))))
            })
        });
        claimed.or(self.default.as_ref())
    }

    /// The site that names `host`, which is in lower case.
    pub(crate) fn claimed(&self, host: &str) -> Option<&Arc<Site>> {
        self.by_host.get(host.trim_end_matches('.'))
    }

    pub(crate) fn named(&self, name: &str) -> Option<&Arc<Site>> {
        self.by_name.get(name)
    }

    pub(crate) fn own_upstreams(&self) -> &[Arc<Upstream>] {
        &self.own_upstreams
    }

    pub(crate) fn all(&self) -> &[Arc<Site>] {
        &self.all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_config::units::{HumanDuration, Ratio};
    use meridian_edge_rules::language::Reading;

    /// A site of `profile` with every key set as in `policy`.
    fn spelled_out(profile: Profile, policy: &Policy) -> SiteConfig {
        // A new switch breaks this pattern until it has a key.
        let Policy {
            heuristic_fraction,
            heuristic_max,
            default_lifetime,
            store_set_cookie,
            store_with_identity,
            store_provoked_errors,
            honour_client_directives,
            stale_if_error,
            stale_if_disconnected,
            stale_max,
            stale_beside_s_maxage,
            surrogate_control,
            targeted,
            store_post,
            language: Reading { order, content },
            negative,
            ruled: _, // set by rules for each response
        } = policy.clone();
        let time = |time: Duration| Some(HumanDuration::from(time));
        let codes = (200..600_u16).map(|code| StatusCode::from_u16(code).unwrap());
        let negative = codes.filter_map(|code| {
            let lifetime = negative.lifetime(code)?;
            Some((code.as_str().parse().unwrap(), lifetime.into()))
        });
        SiteConfig {
            profile,
            heuristic_fraction: Some(Ratio::new(heuristic_fraction)),
            heuristic_max: time(heuristic_max),
            default_ttl: default_lifetime.map(HumanDuration::from),
            store_set_cookie: Some(store_set_cookie),
            store_with_cookies: Some(store_with_identity),
            store_provoked_errors: Some(store_provoked_errors),
            honour_client_directives: Some(honour_client_directives),
            stale_if_error: time(stale_if_error),
            stale_if_disconnected: time(stale_if_disconnected),
            stale_max: time(stale_max),
            stale_with_s_maxage: Some(stale_beside_s_maxage),
            obey_surrogate_control: Some(surrogate_control),
            obey_cdn_cache_control: Some(targeted),
            store_post: Some(store_post),
            language_order: Some(order),
            match_content_language: Some(content),
            negative: Some(negative.collect()),
            ..toml::from_str("name = \"s\"\norigins = []").unwrap()
        }
    }

    /// With one lifetime per status.
    fn comparable(mut policy: Policy) -> (Policy, Vec<Option<Duration>>) {
        let negative = std::mem::take(&mut policy.negative);
        let codes = (200..600_u16).map(|code| StatusCode::from_u16(code).unwrap());
        (policy, codes.map(|code| negative.lifetime(code)).collect())
    }

    /// The schema has the defaults that the doc comments of the keys state.
    #[test]
    fn documented_defaults_are_those_of_the_profiles() {
        use serde_json::{Value, json};

        use crate::site::resilience::Resilience;

        let schema: Value =
            serde_json::from_str(include_str!("../../config/schema/site.json")).unwrap();
        for profile in ["cdn", "rfc"] {
            let plain = json!({"name": "s", "origins": [], "profile": profile});
            let mut full = plain.clone();
            for (name, key) in schema["properties"].as_object().unwrap() {
                let default = key["x-profile-defaults"].get(profile).or_else(|| key.get("default"));
                if let Some(default) = default.filter(|_| name != "profile") {
                    full[name] = default.clone();
                }
            }
            let plain: SiteConfig = serde_json::from_value(plain).unwrap();
            let full: SiteConfig = serde_json::from_value(full).unwrap();
            assert_ne!(full, plain);
            assert_eq!(comparable(policy(&full)), comparable(policy(&plain)), "{profile}");
            assert_eq!(Resilience::of(&full), Resilience::of(&plain), "{profile}");
        }
    }

    #[test]
    fn profiles_only_set_defaults() {
        assert_ne!(comparable(Policy::cdn()), comparable(Policy::rfc()));
        for profile in [Profile::Cdn, Profile::Rfc] {
            for wanted in [Policy::cdn(), Policy::rfc()] {
                let got = policy(&spelled_out(profile, &wanted));
                assert_eq!(comparable(got), comparable(wanted), "{profile:?}");
            }
        }
    }
}
