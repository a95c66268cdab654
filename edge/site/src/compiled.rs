//! Everything that is fixed for one version of a site.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::header::{HeaderName, STRICT_TRANSPORT_SECURITY};
use http::{HeaderValue, StatusCode};
use meridian_config::control_loss::ControlLoss;
use meridian_config::edge::{Profile, RangeFill, Site as SiteConfig};
use meridian_config::origin_url::OriginUrl;
use meridian_config::query::Query;
use meridian_config::site_rule::SiteRule;
use meridian_config::tls::ClearText;
use meridian_control_wire::plugin_purge::TAG_HEADERS;
use meridian_edge_access::layers::Layers;
use meridian_edge_access::limit::decide::{self, Limits};
use meridian_edge_access::rewrite::Rewrite;
use meridian_edge_access::target::RequestUrl;
use meridian_edge_base::message::destination::normalize_path;
use meridian_edge_base::message::header_edits::{HeaderAction, HeaderEdit};
use meridian_edge_cache::purge::control_lag::{ControlLag, LagLimit, LagPolicy, UNKNOWN_LAG};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::encoder::CompressionSettings;
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::policy::Policy;
use meridian_edge_upstream::server::Upstream;

use crate::fingerprint::{EdgeOrigins, Fingerprint};
use crate::forward_auth::SiteAuth;
use crate::languages::SiteLanguages;
use crate::policy::build_policy;
use crate::resilience::SiteResilience;
use crate::routes::{Route, Routes, build_routes, normalize_paths};
use crate::rules::{RuleSet, SiteRules};
use crate::try_suffixes::find_tag_header;

/// The runtime form of a site's configuration.
pub struct CompiledSite {
    pub name: String,
    /// The configuration that the site was built from, for operators.
    pub config: Arc<SiteConfig>,
    pub fingerprint: Box<Fingerprint>,
    pub policy: Policy,
    /// How plaintext requests are handled.
    pub https: ClearText,
    /// `Strict-Transport-Security` for clients that use HTTPS.
    pub hsts: Option<HeaderEdit>,
    pub preserve_host: bool,
    /// The host for origins in shared requests, and for URLs that name none.
    pub default_host: Option<String>,
    pub expose_surrogate_headers: bool,
    /// `tag_headers`, without the standard tag headers that every site reads.
    pub tag_headers: Box<[HeaderName]>,
    pub query: Query,
    pub languages: SiteLanguages,
    /// Protocols that clients may switch to.
    pub upgrade: Vec<String>,
    /// Whether clients get interim responses.
    pub forwards_interims: bool,
    pub ranges: RangeRules,
    /// Compression settings for cached responses.
    pub compression: Option<CompressionSettings>,
    /// The compiled `[[site.rule]]` entries.
    pub rules: SiteRules,
    /// The access control settings of each rule, which apply before the cache lookup;
    /// empty if no rule has any.
    pub access_rules: Box<[Layers]>,
    /// The rules that access control acts on whenever they match.
    pub access_control_rules: RuleSet,
    pub auth: SiteAuth,
    /// The security headers of each rule; empty if no rule has any.
    pub security_headers: Box<[Option<Box<[HeaderEdit]>>]>,
    /// Behaviour while purges may be missing; `None`: there is no control plane.
    pub control: Option<SiteLagPolicy>,
    /// Whether `Cache-Status` goes to clients, and whether it contains the key.
    pub shows_cache_status: bool,
    pub shows_key: bool,
    /// Whether shields are tried before the origins.
    pub shielded: bool,
    /// The primary origins in order of preference, then the backups, then all others.
    pub origins: Vec<Arc<Upstream>>,
    pub routes: Routes,
    pub resilience: SiteResilience,
}

/// How a site behaves while purges may be missing.
pub struct SiteLagPolicy {
    pub lag: Arc<ControlLag>,
    pub policy: LagPolicy,
    /// Treats all routes as `fail_closed`, whatever their setting, because the control plane still
    /// relies on that behaviour.
    pub force_fail_closed: bool,
}

impl SiteLagPolicy {
    pub fn new(site: &SiteConfig, lag: &Arc<ControlLag>, force_fail_closed: bool) -> Self {
        let limit = LagLimit::new(site.max_control_lag.get());
        Self {
            lag: Arc::clone(lag),
            policy: LagPolicy { loss: site.control_loss, limit },
            force_fail_closed,
        }
    }

    /// The behaviour for requests that match these rules.
    #[inline]
    pub fn policy_for(&self, rules: &SiteRules, matched: RuleSet) -> LagPolicy {
        let policy = rules.lag_policy(matched, self.policy);
        if self.force_fail_closed {
            LagPolicy { loss: ControlLoss::FailClosed, ..policy }
        } else {
            policy
        }
    }
}

/// How a client's `Range` is handled if that range is not stored.
#[derive(Debug, Clone, Copy)]
pub struct RangeRules {
    pub fill: RangeFill,
    pub slice_size: u64,
    /// Larger bodies are cached in slices. `u64::MAX`: none are.
    pub slice_above: u64,
    /// The max bytes of one request for slices.
    pub slice_run: u64,
    /// `slice_run` was set, so it applies to downloads as well as to media players.
    pub limits_downloads: bool,
    /// A range that starts more than this many bytes after those received so far gets its own
    /// fetch.
    pub skip: u64,
    /// Whether to cache the received part of an aborted 206.
    pub store_short: bool,
}

impl RangeRules {
    /// From the configuration of a site. Bodies larger than `max_body` are not stored.
    fn from_config(site: &SiteConfig, max_body: u64) -> Self {
        let is_rfc = site.profile == Profile::Rfc;
        let fill = site.effective_range_fill();
        let slice_size = site.slice_size.get().min(max_body).max(1);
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
            limits_downloads: site.slice_run.is_some(),
            skip: site.range_skip.get(),
            store_short: site.store_short_parts.unwrap_or(is_rfc),
        }
    }
}

impl CompiledSite {
    /// `origins` are those of [`SiteConfig::ordered_origins`]. Blocks if one is a directory.
    /// `max_body` is `cache.max_body`, and `previous` the running version.
    pub fn new(
        site: &Arc<SiteConfig>,
        origins: Vec<Arc<Upstream>>,
        edge_origins: &EdgeOrigins<'_>,
        max_body: u64,
        previous: Option<&Self>,
    ) -> Self {
        let normalize = |text: &str| normalize_path(text).into_owned();
        let names = site.tag_headers.iter().filter_map(|name| name.parse::<HeaderName>().ok());
        let names = names.chain(find_tag_header(site));
        let access_rules = build_access_rules(site, previous);
        let mut rules = SiteRules::new(&site.rule, &site.ordered_origins(), normalize);
        rules.old_keys = previous.map(|old| old.rules.old_keys.clone()).unwrap_or_default();
        let routes = build_routes(site, &origins);
        let fingerprint = Fingerprint::new(site, edge_origins).with_aliases(routes.aliases.clone());
        Self {
            name: site.name.to_string(),
            config: Arc::clone(site),
            fingerprint: Box::new(fingerprint),
            policy: build_policy(site),
            https: site.https,
            hsts: build_hsts(site),
            preserve_host: site.preserves_host(),
            default_host: site.default_host.as_ref().map(ToString::to_string),
            forwards_interims: site.interim_responses.unwrap_or(site.profile == Profile::Rfc),
            upgrade: site.upgrade.iter().map(ToString::to_string).collect(),
            expose_surrogate_headers: site.expose_surrogate_headers,
            tag_headers: names.filter(|name| !TAG_HEADERS.contains(&name.as_str())).collect(),
            query: site.query.clone(),
            languages: SiteLanguages::new(&site.languages),
            ranges: RangeRules::from_config(site, max_body),
            compression: CompressionSettings::for_site(site),
            rules,
            access_control_rules: list_access_control_rules(site, &access_rules),
            access_rules,
            security_headers: build_security_headers(site),
            control: None,
            shows_cache_status: site.cache_status,
            shows_key: site.cache_status_key,
            shielded: site.shielded,
            auth: SiteAuth::new(site, &origins),
            routes,
            origins,
            resilience: SiteResilience::from_config(site),
        }
    }

    /// For predictions: without its origins, a site has no routes and no auth services.
    pub fn without_origins(site: &SiteConfig) -> Self {
        Self::new(&Arc::new(site.clone()), Vec::new(), &EdgeOrigins::new(), u64::MAX, None)
    }

    /// The route for requests that match these rules: the route of the last rule with an origin,
    /// unless a later rule cancels it.
    #[inline]
    pub fn find_route(&self, matched: RuleSet) -> Option<&Route> {
        if self.routes.by_rule.is_empty() {
            return None;
        }
        let sets_route =
            |rule: &SiteRule| rule.origin.is_some() || rule.rewrite.as_deref() == Some("");
        let last =
            matched.indices().rfind(|index| self.config.rule.get(*index).is_some_and(sets_route));
        self.routes.by_rule.get(last?)?.as_ref()
    }

    /// The origins for requests that match these rules, in order of preference.
    #[inline]
    pub fn origins_for(&self, matched: RuleSet) -> &[Arc<Upstream>] {
        let only = self.rules.origin(matched).and_then(|index| self.origins.get(index..=index));
        let general = self.resilience.primary_count + self.config.backup_origins.len();
        only.or(self.origins.get(..general)).unwrap_or_default()
    }

    /// The origin for the requests that [`Self::origins_for`] answer with 404.
    #[inline]
    pub fn find_fallback_origin(&self, matched: RuleSet) -> Option<&Arc<Upstream>> {
        let SiteResilience { fallback, rule_fallbacks, .. } = &self.resilience;
        if fallback.is_none() && rule_fallbacks.is_empty() {
            return None;
        }
        let has_origin =
            |index: &usize| self.config.rule.get(*index).is_some_and(|rule| rule.origin.is_some());
        let index = match matched.indices().rfind(has_origin) {
            Some(rule) => *rule_fallbacks.get(rule)?,
            None => *fallback,
        };
        self.origins.get(index?)
    }

    #[inline]
    pub fn has_try_files(&self) -> bool {
        self.rules.has_try_files() || !self.config.try_files.is_empty()
    }

    /// All origins that may answer requests that match these rules.
    #[inline]
    pub fn list_reachable_origins(&self, matched: RuleSet) -> impl Iterator<Item = &Arc<Upstream>> {
        self.origins_for(matched).iter().chain(self.find_fallback_origin(matched))
    }

    /// The query parameters that are part of the key.
    #[inline]
    pub fn query_policy(&self, matched: RuleSet) -> &Query {
        let from_rule = if matched.is_empty() { None } else { self.rules.query(matched) };
        from_rule.unwrap_or(&self.query)
    }

    /// Whether only buckets serve these requests. They get neither queries nor cookies.
    pub(crate) fn is_for_bucket(&self, matched: RuleSet) -> bool {
        let is_bucket = |origin: &Arc<Upstream>| origin.bucket.is_some();
        self.origins.iter().any(is_bucket) && self.list_reachable_origins(matched).all(is_bucket)
    }

    /// Whether only buckets and directories serve these requests. Their responses are the same for
    /// all clients.
    pub fn is_for_files(&self, matched: RuleSet) -> bool {
        let has_files = |origin: &Arc<Upstream>| origin.has_only_files();
        self.origins.iter().any(has_files) && self.list_reachable_origins(matched).all(has_files)
    }

    /// The origin's URL, if this site is only for one of a function's `fetch_origins`.
    #[inline]
    pub fn external_url(&self) -> Option<&OriginUrl> {
        let config = &self.config;
        config.find_url(
            config.origin.as_ref().filter(|_| !config.default && config.hosts.is_empty())?,
        )
    }

    /// The first of its hosts that is not a wildcard.
    pub fn first_host(&self) -> Option<&str> {
        self.config.hosts.iter().find(|host| !host.is_wildcard()).map(|host| host.as_str())
    }

    /// Whether one of its hosts matches `host`, which has no port.
    pub fn has_host(&self, host: &str) -> bool {
        self.config.hosts.iter().any(|pattern| pattern.matches(host))
    }

    /// The max request body size for these rules, and the configuration key that sets it.
    /// `edge_limit` is `accept.body_size`.
    #[inline]
    pub fn find_body_size(&self, matched: RuleSet, edge_limit: u64) -> (u64, &'static str) {
        let from_rule = self.rules.body_size(matched).map(|size| (size, "site.rule.body_size"));
        let from_site = self.config.body_size.map(|size| (size.get(), "site.body_size"));
        from_rule.or(from_site).unwrap_or((edge_limit, "accept.body_size"))
    }

    /// Whether any of its responses may be on disk: a rule takes precedence over the site.
    #[inline]
    pub fn may_use_disk(&self) -> bool {
        let allows = || self.config.rule.iter().any(|rule| rule.disk == Some(true));
        self.config.disk != Some(false) || allows()
    }

    /// The rate limits of all its rules.
    pub fn limits(&self) -> impl Iterator<Item = &decide::Limit> {
        let limits = self.access_rules.iter().filter_map(|layers| layers.limits.as_ref()?.as_ref());
        limits.flat_map(Limits::iter)
    }

    /// The rewrite for requests that match these rules.
    #[inline]
    pub fn rewrite(&self, matched: RuleSet) -> Option<&Rewrite> {
        matched
            .indices()
            .rev()
            .find_map(|index| self.access_rules.get(index)?.rewrite.as_ref())?
            .as_ref()
    }

    /// The status and `Location` from the last of these rules that has a redirect for the request.
    pub fn find_redirect(
        &self,
        matched: RuleSet,
        url: &RequestUrl<'_>,
    ) -> Option<(StatusCode, HeaderValue)> {
        for layers in matched.indices().rev().filter_map(|index| self.access_rules.get(index)) {
            let table = layers.redirects.as_ref();
            if let Some(found) = table.and_then(|table| table.find_redirect(url)) {
                return Some(found);
            }
            if let Some(rule) = &layers.redirect {
                return rule.as_ref().and_then(|rule| Some((rule.status, rule.location(url)?)));
            }
        }
        None
    }

    /// The security headers for a request that matches these rules.
    #[inline]
    pub fn security_headers(&self, matched: RuleSet) -> &[HeaderEdit] {
        let mut indices = matched.indices().rev();
        indices.find_map(|index| self.security_headers.get(index)?.as_deref()).unwrap_or_default()
    }

    /// The error pages for requests that match these rules.
    #[inline]
    pub fn error_pages(&self, matched: RuleSet) -> Option<&BTreeMap<String, String>> {
        matched.indices().rev().find_map(|index| self.config.rule.get(index)?.error_pages.as_ref())
    }

    /// The paths of all its error pages.
    pub fn all_error_pages(&self) -> BTreeSet<&str> {
        let pages = self.config.rule.iter().filter_map(|rule| rule.error_pages.as_ref());
        pages.flat_map(BTreeMap::values).map(String::as_str).collect()
    }

    /// The `ControlLoss` mode in effect for requests that match these rules; `None` while the purge
    /// state is recent enough.
    #[inline]
    pub fn control_loss(&self, matched: RuleSet, now: Instant) -> Option<ControlLoss> {
        let control = self.control.as_ref()?;
        let policy = control.policy_for(&self.rules, matched);
        (!control.lag.is_within(policy, now)).then(|| control.lag.loss_action(policy))
    }

    /// The `ControlLoss` mode that applies to `stored` because it is unconfirmed, whatever the lag is now.
    #[inline]
    pub fn find_unconfirmed_loss(
        &self,
        matched: RuleSet,
        stored: &CacheObject,
    ) -> Option<ControlLoss> {
        let control = self.control.as_ref().filter(|_| self.is_unconfirmed(stored))?;
        Some(control.lag.loss_action(control.policy_for(&self.rules, matched)))
    }

    /// Like [`Self::describe_lag`], if `stored` is unconfirmed.
    #[inline]
    pub fn describe_unconfirmed(&self, stored: &CacheObject, now: Instant) -> Option<String> {
        let lag = &self.control.as_ref()?.lag;
        if lag.is_before_restore(stored.mark().stamp()) {
            return Some(UNKNOWN_LAG.to_owned());
        }
        self.is_unconfirmed(stored).then(|| lag.format_detail(now))
    }

    /// Whether `stored` is from before a restart or a restore, and may have missed a purge.
    #[inline]
    pub fn is_unconfirmed(&self, stored: &CacheObject) -> bool {
        let control = self.control.as_ref();
        control.is_some_and(|control| control.lag.is_unconfirmed(stored.mark().stamp()))
    }

    /// The max age of the purge state for requests that match these rules.
    #[inline]
    pub fn max_control_lag(&self, matched: RuleSet) -> Duration {
        let control = self.control.as_ref();
        control.map_or(Duration::MAX, |control| {
            control.policy_for(&self.rules, matched).limit.measured()
        })
    }

    /// The age of the purge state, as text for `Cache-Status`.
    pub fn describe_lag(&self, now: Instant) -> Option<String> {
        self.control.as_ref().map(|control| control.lag.format_detail(now))
    }

    /// The start of a `Cache-Status` member for this key at the edge with this name.
    #[inline]
    pub fn cache_status<'a>(&self, edge: &'a str, key: Option<&'a str>) -> CacheStatus<'a> {
        CacheStatus {
            hidden: !self.shows_cache_status,
            cache: edge,
            key: key.filter(|_| self.shows_key),
            ..CacheStatus::default()
        }
    }
}

/// Builds `Strict-Transport-Security` (RFC 6797). The origin's own header takes precedence.
fn build_hsts(site: &SiteConfig) -> Option<HeaderEdit> {
    let seconds = site.hsts.get().as_secs();
    let value = HeaderValue::from_str(&format!("max-age={seconds}")).ok().filter(|_| seconds > 0);
    value.map(|value| (STRICT_TRANSPORT_SECURITY, HeaderAction::SetIfAbsent(value)))
}

/// Compiles the access control settings of each rule. Rate limits keep their counters from
/// `previous`.
fn build_access_rules(site: &SiteConfig, previous: Option<&CompiledSite>) -> Box<[Layers]> {
    let layers = site.rule.iter().map(|rule| {
        Layers::from_rule(&normalize_paths(rule), |path| normalize_path(path).into_owned())
    });
    let mut layers: Vec<Layers> = layers.collect();
    for (rule, layers) in site.rule.iter().zip(&mut layers) {
        let old_layers = previous.and_then(|previous| {
            let index = previous.config.rule.iter().position(|old| old.name == rule.name)?;
            previous.access_rules.get(index)
        });
        old_layers.into_iter().for_each(|old_layers| layers.inherit_counters(old_layers));
    }
    let is_unrestricted =
        layers.iter().all(Layers::is_empty) && !site.rule.iter().any(changes_responses);
    if is_unrestricted { Box::default() } else { layers.into() }
}

/// Whether a rule changes each response per client, after the cache.
fn changes_responses(rule: &SiteRule) -> bool {
    rule.security_headers.is_some()
        || rule.error_pages.is_some()
        || rule.variables == Some(true) && !rule.response_set.is_empty()
}

/// See [`CompiledSite::access_control_rules`].
fn list_access_control_rules(site: &SiteConfig, access_rules: &[Layers]) -> RuleSet {
    let rules = site.rule.iter().zip(access_rules).enumerate();
    let selected = rules
        .filter(|(_, (rule, layers))| !layers.has_only_redirect_table() || changes_responses(rule));
    selected.map(|(index, _)| index).collect()
}

/// The security headers of each rule. Headers from the origin take precedence.
fn build_security_headers(site: &SiteConfig) -> Box<[Option<Box<[HeaderEdit]>>]> {
    if site.rule.iter().all(|rule| rule.security_headers.is_none()) {
        return Box::default();
    }
    let set_if_absent = |(name, value): (&str, &str)| {
        let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
        Some((name, HeaderAction::SetIfAbsent(HeaderValue::from_bytes(value.as_bytes()).ok()?)))
    };
    let from_rule = |rule: &SiteRule| {
        let headers = rule.security_headers.as_ref()?.list_headers();
        Some(headers.into_iter().filter_map(set_if_absent).collect())
    };
    site.rule.iter().map(from_rule).collect()
}

#[cfg(test)]
mod tests {
    use meridian_config::units::{HumanDuration, Ratio};
    use meridian_edge_semantics::language::LanguagePolicy;

    use super::*;

    /// A site of `profile` with every key set as in `policy`.
    fn spelled_out(profile: Profile, policy: &Policy) -> SiteConfig {
        // A new switch breaks this pattern until it has a key.
        let Policy {
            heuristic_fraction,
            guess_only_assets,
            heuristic_max,
            default_lifetime,
            store_set_cookie,
            store_with_identity,
            serve_with_cookies,
            store_request_errors,
            honour_client_directives,
            stale_if_error,
            stale_if_disconnected,
            stale_max,
            stale_despite_s_maxage,
            surrogate_control,
            targeted,
            store_post,
            language: LanguagePolicy { order_matters, match_content },
            negative,
            overrides: _, // set by rules for each response
        } = policy.clone();
        let time = |time: Duration| Some(HumanDuration::from(time));
        let codes = (200..600_u16).map(|code| StatusCode::from_u16(code).unwrap());
        let negative = codes.filter_map(|code| {
            let lifetime = negative.lifetime(code)?;
            Some((code.as_str().parse().unwrap(), lifetime.into()))
        });
        SiteConfig {
            profile,
            heuristic_fraction: (!guess_only_assets).then(|| Ratio::new(heuristic_fraction)),
            heuristic_max: time(heuristic_max),
            default_ttl: default_lifetime.map(HumanDuration::from),
            store_set_cookie: Some(store_set_cookie),
            store_with_cookies: store_with_identity,
            serve_with_cookies: Some(serve_with_cookies),
            store_provoked_errors: Some(store_request_errors),
            honour_client_directives: Some(honour_client_directives),
            stale_if_error: time(stale_if_error),
            stale_if_disconnected: time(stale_if_disconnected),
            stale_max: time(stale_max),
            stale_with_s_maxage: Some(stale_despite_s_maxage),
            obey_surrogate_control: Some(surrogate_control),
            obey_cdn_cache_control: Some(targeted),
            store_post: Some(store_post),
            language_order: Some(order_matters),
            match_content_language: Some(match_content),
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

        use crate::resilience::SiteResilience;

        let schema: Value =
            serde_json::from_str(include_str!("../../../config/schema/site.json")).unwrap();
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
            assert_eq!(
                comparable(build_policy(&full)),
                comparable(build_policy(&plain)),
                "{profile}"
            );
            assert_eq!(
                SiteResilience::from_config(&full),
                SiteResilience::from_config(&plain),
                "{profile}"
            );
        }
    }

    #[test]
    fn profiles_only_set_defaults() {
        assert_ne!(comparable(Policy::cdn()), comparable(Policy::rfc()));
        // Two defaults of `cdn` apply only while their keys are absent.
        let explicit =
            Policy { guess_only_assets: false, store_with_identity: Some(false), ..Policy::cdn() };
        for profile in [Profile::Cdn, Profile::Rfc] {
            for wanted in [explicit.clone(), Policy::rfc()] {
                let got = build_policy(&spelled_out(profile, &wanted));
                assert_eq!(comparable(got), comparable(wanted), "{profile:?}");
            }
        }
    }
}
