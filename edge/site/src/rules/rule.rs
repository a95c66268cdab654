//! One rule, compiled.

use std::sync::Arc;
use std::time::Duration;

use http::header::HeaderName;
use http::{HeaderMap, HeaderValue, StatusCode};
use meridian_config::control_loss::ControlLoss;
use meridian_config::edge::site_headers::HeaderPatterns;
use meridian_config::origin_url::OriginRef;
use meridian_config::query::Query;
use meridian_config::site_rule::condition::Condition;
use meridian_config::site_rule::cookies::Cookies;
use meridian_config::site_rule::header_template::Variable;
use meridian_config::site_rule::image_types::MAX_IMAGE_TYPES;
use meridian_config::site_rule::{SetCookie, SiteRule, is_covered_by_ttl, split_header};
use meridian_edge_access::target::Template as PathTemplate;
use meridian_edge_cache::purge::control_lag::LagLimit;
use meridian_edge_semantics::accept::ImageTypes;
use meridian_edge_semantics::identity::is_credential_header;
use meridian_edge_semantics::policy::RuleOverrides;

use crate::rules::cookie_patterns::CookiePatterns;
use crate::rules::response_effects::ResponseEffects;
use crate::rules::separation::Separation;
use crate::rules::variables::{HeaderTemplate, KEYED_VALUES};
use crate::rules::when::{RuleInput, When, find_kind};

#[derive(Debug)]
pub(super) struct CookieFilter {
    config: Cookies,
    pub(super) keep: CookiePatterns,
    pub(super) remove: CookiePatterns,
}

impl CookieFilter {
    fn new(config: &Cookies) -> Self {
        Self {
            config: config.clone(),
            keep: CookiePatterns::new(&config.keep, false),
            remove: CookiePatterns::new(&config.remove, false),
        }
    }
}

#[derive(Debug)]
pub(super) struct CompiledRule {
    pub(super) name: Arc<str>,
    /// Replaces the name in cache keys.
    pub(super) label: Box<str>,
    pub(super) when: When,
    pub(super) unless: Option<When>,
    pub(super) needs_response: bool,
    /// Whether the rule sets `networks`, `rate_limits`, `signed`, `basic_auth`, `forward_auth` or
    /// `respond`.
    pub(super) is_access_rule: bool,
    pub(super) bypass: Option<bool>,
    /// Index in the site's origins.
    pub(super) origin: Option<usize>,
    try_files: Option<Vec<String>>,
    pub(super) query: Option<Query>,
    pub(super) key_headers: Box<[HeaderName]>,
    pub(super) key_cookies: Box<[Box<str>]>,
    /// See [`Condition::affects_key`].
    pub(super) affects_key: bool,
    /// Whether the cache key contains the rule's label.
    pub(super) in_key: bool,
    /// The rule only acts before the cache lookup, so cached responses do
    /// not depend on it.
    pub(super) is_access_only: bool,
    pub(super) overrides: RuleOverrides,
    default_lifetime: Option<Duration>,
    pub(super) store_with_cookies: Option<bool>,
    pub(super) browser_lifetime: Option<Duration>,
    pub(super) control_loss: Option<ControlLoss>,
    pub(super) max_control_lag: Option<LagLimit>,
    /// Whether responses may be written to disk.
    pub(super) disk: Option<bool>,
    pub(super) set_cookie: Option<SetCookie>,
    pub(super) request: HeaderChanges,
    pub(super) response: HeaderChanges,
    /// The wildcards of `request_remove` and `response_remove`. They apply before the rule's other
    /// changes.
    pub(super) request_patterns: HeaderPatterns,
    pub(super) response_patterns: HeaderPatterns,
    /// The lines of `request_set` and `response_set` that have variables.
    pub(super) request_templates: Templates,
    pub(super) response_templates: Templates,
    /// The variables in its request headers that select content, and so are part of the cache key.
    pub(super) keyed_variables: Box<[Variable]>,
    pub(super) cookies: Option<CookieFilter>,
    pub(super) image_types: Option<ImageTypes>,
    /// `Some(None)` cancels an earlier rule.
    pub(super) delta: Option<Option<PathTemplate>>,
    pub(super) body_size: Option<u64>,
}

/// Headers to set, or to remove if there is no value.
type HeaderChanges = Box<[(HeaderName, Option<HeaderValue>)]>;

type Templates = Box<[(HeaderName, HeaderTemplate)]>;

/// Splits lines into those with a fixed value and those with variables.
fn split_lines<'l>(lines: &'l [String], rule: &SiteRule) -> (Vec<&'l String>, Templates) {
    let read = |line: &String| {
        let (name, value) = split_header(line);
        let template = HeaderTemplate::new(value).filter(|_| rule.variables == Some(true))?;
        Some((HeaderName::from_bytes(name.as_bytes()).ok()?, template))
    };
    (
        lines.iter().filter(|line| read(line).is_none()).collect(),
        lines.iter().filter_map(read).collect(),
    )
}

fn compile_changes(remove: &[String], set: Vec<&String>) -> HeaderChanges {
    let line = |line: &String| {
        let (name, value) = split_header(line);
        let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
        Some((name, Some(HeaderValue::from_bytes(value.as_bytes()).ok()?)))
    };
    let exact = parse_header_names(remove).into_iter().filter(|name| !name.as_str().contains('*'));
    let removed = exact.map(|name| (name, None));
    removed.chain(set.into_iter().filter_map(line)).collect()
}

/// Keeps the values out of debug output: they may be credentials.
fn mark_sensitive(mut changes: HeaderChanges) -> HeaderChanges {
    changes
        .iter_mut()
        .filter_map(|(_, value)| value.as_mut())
        .for_each(|value| value.set_sensitive(true));
    changes
}

fn parse_header_names(names: &[String]) -> Box<[HeaderName]> {
    names.iter().filter_map(|name| HeaderName::from_bytes(name.as_bytes()).ok()).collect()
}

fn compile_image_types(names: &[String]) -> ImageTypes {
    ImageTypes::new(names.get(..MAX_IMAGE_TYPES).unwrap_or(names))
}

impl CompiledRule {
    pub(super) fn new(
        config: &SiteRule,
        origins: &[&OriginRef],
        normalize: impl Fn(&str) -> String,
    ) -> Self {
        let needs_response = config.conditions().any(Condition::needs_response);
        let (request_set, request_templates) = split_lines(&config.request_set, config);
        let (response_set, response_templates) = split_lines(&config.response_set, config);
        let variables = request_templates.iter().flat_map(|(_, template)| template.variables());
        let keyed_variables: Box<[_]> = variables
            .filter(|variable| matches!(variable, Variable::Host | Variable::Country))
            .collect();
        let keyed = (!keyed_variables.is_empty()).then_some(KEYED_VALUES);
        let origin = config.origin.as_ref();
        let mut rule = Self {
            name: config.name.as_str().into(),
            label: config.name.as_str().into(),
            is_access_rule: config.is_access_rule(),
            bypass: config.bypass,
            origin: origin.and_then(|name| origins.iter().position(|candidate| *candidate == name)),
            try_files: config.try_files.clone(),
            query: config.query.clone(),
            key_headers: parse_header_names(&config.key_headers).into_iter().chain(keyed).collect(),
            key_cookies: config.key_cookies.iter().map(|name| Box::from(name.as_str())).collect(),
            affects_key: config.affects_key(),
            in_key: false,
            is_access_only: false,
            overrides: RuleOverrides {
                bypass: config.bypass == Some(true) && needs_response,
                lifetime: config.ttl.map(|lifetime| lifetime.get()),
                lift_restrictions: config.override_no_store,
                stale_while_revalidate: config.stale_while_revalidate.map(|limit| limit.get()),
                stale_if_error: config.stale_if_error.map(|limit| limit.get()),
                last_resort: config.last_resort.map(|limit| limit.get()),
                memory_only: false, // does not affect what clients get
            },
            default_lifetime: config.default_ttl.map(|lifetime| lifetime.get()),
            store_with_cookies: config.store_with_cookies,
            browser_lifetime: config.browser_ttl.map(|lifetime| lifetime.get()),
            control_loss: config.control_loss,
            max_control_lag: config.max_control_lag.map(|lag| LagLimit::new(lag.get())),
            disk: config.disk,
            set_cookie: config.set_cookie,
            request: mark_sensitive(compile_changes(&config.request_remove, request_set)),
            response: compile_changes(&config.response_remove, response_set),
            request_patterns: HeaderPatterns::new(&config.request_remove),
            response_patterns: HeaderPatterns::new(&config.response_remove),
            when: When::new(&config.when, &normalize),
            unless: config.unless.as_ref().map(|unless| When::new(unless, &normalize)),
            needs_response,
            request_templates,
            response_templates,
            keyed_variables,
            cookies: config.cookies.as_ref().map(CookieFilter::new),
            image_types: config.image_types.as_deref().map(compile_image_types),
            delta: config
                .delta
                .as_ref()
                .map(|text| (!text.is_empty()).then(|| PathTemplate::new(text, &config.when))),
            body_size: config.body_size.map(|size| size.get()),
        };
        // The `response_set` of such a rule applies only to fixed responses.
        let responds =
            config.respond.as_ref().is_some_and(|respond| respond.effective_status().is_some());
        rule.is_access_only = responds || rule.describe_effects().is_empty();
        rule.in_key = rule.affects_key && !responds && rule.affects_cached_response();
        rule
    }

    pub(super) fn matches_request(&self, input: &RuleInput<'_>) -> bool {
        let is_exempt = |unless: &When| !unless.needs_response() && unless.matches_request(input);
        self.when.matches_request(input) && !self.unless.as_ref().is_some_and(is_exempt)
    }

    /// Whether the rule matches this method and URL for any client.
    pub(super) fn matches_url(&self, input: &RuleInput<'_>) -> bool {
        let exempts_all = |unless: &When| {
            !unless.needs_response() && !unless.depends_on_client() && unless.matches_request(input)
        };
        self.when.matches_url(input) && !self.unless.as_ref().is_some_and(exempts_all)
    }

    pub(super) fn depends_on_client(&self) -> bool {
        self.unless.iter().chain([&self.when]).any(When::depends_on_client)
    }

    pub(super) fn matches_response(&self, status: StatusCode, headers: &HeaderMap) -> bool {
        let is_exempt = |unless: &When| {
            unless.needs_response() && unless.matches_response(status, headers)
                || unless.names_kind() && find_kind(status, headers).is_none()
        };
        self.when.matches_response(status, headers) && !self.unless.as_ref().is_some_and(is_exempt)
    }

    /// Whether the rule affects the origin of a request, its headers, or which requests share its
    /// response.
    pub(super) fn affects_request(&self) -> bool {
        self.origin.is_some()
            || self.try_files.is_some()
            || self.overrides.lift_restrictions
            || self.set_cookie.is_some()
            || self.store_with_cookies.is_some()
            || !self.request_templates.is_empty()
            || self.image_types.is_some()
            || self.bypass.is_some()
            || self.separation().limits_sharing()
    }

    /// The pattern has no `..`, so a new setting does not compile until it has a class.
    #[inline]
    pub(super) fn separation(&self) -> Separation<'_> {
        let Self {
            // These keep clients apart.
            bypass,
            overrides,
            set_cookie,
            store_with_cookies,
            key_headers,
            key_cookies,
            keyed_variables: _, // in `key_headers`
            request,
            request_patterns,
            cookies,
            // These say when the rule applies, or describe it.
            needs_response,
            name: _,
            label: _,
            when: _,
            unless: _,
            is_access_rule: _,
            is_access_only: _,
            affects_key: _,
            in_key: _,
            // Another URL of the page may lack these.
            origin: _,
            try_files: _,
            query: _,
            default_lifetime: _,
            browser_lifetime: _,
            control_loss: _,
            max_control_lag: _,
            disk: _,
            request_templates: _,
            response: _,
            response_patterns: _,
            response_templates: _,
            image_types: _,
            delta: _,
            body_size: _,
        } = self;
        Separation {
            bypass: *bypass,
            has_zero_ttl: overrides.lifetime.map(|ttl| ttl.is_zero()),
            passes_cookie: set_cookie.map(|mode| mode == SetCookie::Pass),
            refuses_logins: store_with_cookies.map(|stores| !stores),
            key_headers,
            key_cookies,
            withholds_headers: cookies.is_some()
                || !request.is_empty()
                || !request_patterns.is_empty(),
            needs_response: *needs_response,
        }
    }

    /// Whether the rule may keep a client's credentials from the origin.
    pub(super) fn withholds_credentials(&self) -> bool {
        self.cookies.is_some()
            || !self.request_patterns.is_empty()
            || self.request.iter().any(|(name, _)| is_credential_header(name))
    }

    /// Whether the rule only decides how long a public page is cached, or strips its cookie.
    pub(super) fn keeps_content(&self) -> bool {
        !self.is_access_rule
            && !self.separation().limits_sharing()
            && self.bypass.is_none()
            && self.store_with_cookies.is_none()
            && self.origin.is_none()
            && self.try_files.is_none()
            && self.query.is_none()
            && self.image_types.is_none()
            && self.request_templates.is_empty()
            && self.response.is_empty()
            && self.response_patterns.is_empty()
    }

    /// Whether the rule changes what is cached, other than by bypassing the cache.
    fn affects_cached_response(&self) -> bool {
        self.origin.is_some()
            || self.try_files.is_some()
            || self.overrides != RuleOverrides::default()
            || self.default_lifetime.is_some()
            || self.browser_lifetime.is_some()
            || self.set_cookie.is_some()
            || self.store_with_cookies.is_some()
            || !self.request.is_empty()
            || !self.response.is_empty()
            || !self.request_patterns.is_empty()
            || !self.response_patterns.is_empty()
            || self.cookies.is_some()
            || !self.request_templates.is_empty()
    }

    pub(super) fn apply_to_response(
        &self,
        effects: &mut ResponseEffects,
        status: StatusCode,
        headers: &HeaderMap,
    ) {
        let overrides = &mut effects.policy.overrides;
        effects.edits.rules.push(Arc::clone(&self.name));
        // A TTL of zero may be all that keeps a personal redirect out of the cache.
        let applies = |ttl: Duration| {
            self.when.names_status()
                || is_covered_by_ttl(status.as_u16())
                || ttl.is_zero() && status.is_redirection()
        };
        if self.overrides.lifetime.is_some_and(applies) {
            overrides.lifetime = self.overrides.lifetime;
            overrides.lift_restrictions = self.overrides.lift_restrictions;
            effects.edits.lift_restrictions = self.overrides.lift_restrictions;
        }
        if let Some(bypass) = self.bypass {
            overrides.bypass = bypass;
        }
        if let Some(disk) = self.disk {
            overrides.memory_only = !disk;
        }
        overrides.stale_while_revalidate =
            self.overrides.stale_while_revalidate.or(overrides.stale_while_revalidate);
        overrides.stale_if_error = self.overrides.stale_if_error.or(overrides.stale_if_error);
        overrides.last_resort = self.overrides.last_resort.or(overrides.last_resort);
        if self.browser_lifetime.is_some_and(applies) {
            effects.edits.browser_lifetime = self.browser_lifetime;
        }
        effects.policy.default_lifetime = self.default_lifetime.or(effects.policy.default_lifetime);
        if let Some(stores) = self.store_with_cookies {
            effects.policy.store_with_identity = Some(stores);
        }
        if let Some(mode) = self.set_cookie {
            effects.strips_cookie = mode == SetCookie::Strip;
            effects.policy.store_set_cookie = mode != SetCookie::Pass;
        }
        let changes = &mut effects.edits.changes;
        if !self.response_patterns.is_empty() {
            let is_removed = |name: &HeaderName| self.response_patterns.matches(name.as_str());
            changes.retain(|(name, _)| !is_removed(name));
            let removed = headers.keys().filter(|name| is_removed(name));
            changes.extend(removed.map(|name| (name.clone(), None)));
        }
        changes.extend(self.response.iter().cloned());
    }

    pub(super) fn describe_effects(&self) -> Vec<String> {
        let seconds = |name: &str, length: Option<Duration>| {
            length.map(|length| format!("{name} {} s", length.as_secs_f64()))
        };
        let cookie = |mode| match mode {
            SetCookie::Pass => "does not cache responses with Set-Cookie",
            SetCookie::Store => "caches Set-Cookie",
            SetCookie::Strip => "strips Set-Cookie",
        };
        let list = |verb: &str, names: Vec<String>| {
            (!names.is_empty()).then(|| format!("{verb} {}", names.join(", ")))
        };
        let header_names = |names: &[HeaderName]| names.iter().map(ToString::to_string).collect();
        let changed = |changes: &HeaderChanges, sets: bool| {
            let selected = changes.iter().filter(|(_, value)| value.is_some() == sets);
            selected.map(|(name, _)| name.to_string()).collect::<Vec<_>>()
        };
        let filled =
            |templates: &Templates| templates.iter().map(|(name, _)| name.to_string()).collect();
        [
            self.bypass.map(|bypass| if bypass { "bypass" } else { "no bypass" }.to_owned()),
            self.origin.map(|_| "its own origin".to_owned()),
            self.try_files.as_ref().map(|paths| format!("try_files [{}]", paths.join(", "))),
            self.query.as_ref().map(|_| "its own query in the key".to_owned()),
            list("key by", header_names(&self.key_headers)),
            list("key by cookie", self.key_cookies.iter().map(ToString::to_string).collect()),
            seconds("ttl", self.overrides.lifetime),
            seconds("default_ttl", self.default_lifetime),
            self.store_with_cookies.map(|stores| format!("store_with_cookies {stores}")),
            self.overrides.lift_restrictions.then(|| "override_no_store".to_owned()),
            seconds("browser_ttl", self.browser_lifetime),
            seconds("stale_while_revalidate", self.overrides.stale_while_revalidate),
            seconds("stale_if_error", self.overrides.stale_if_error),
            seconds("last_resort", self.overrides.last_resort),
            self.control_loss.map(|loss| format!("control_loss {}", loss.token())),
            self.max_control_lag.map(|_| "its own max_control_lag".to_owned()),
            self.disk.map(|disk| if disk { "disk" } else { "no disk" }.to_owned()),
            self.set_cookie.map(|mode| cookie(mode).to_owned()),
            list("request_set", changed(&self.request, true)),
            list("request_remove", changed(&self.request, false)),
            list("request_remove", self.request_patterns.as_slice().to_vec()),
            list("response_remove", self.response_patterns.as_slice().to_vec()),
            list("response_set", changed(&self.response, true)),
            list("response_remove", changed(&self.response, false)),
            list("request_set", filled(&self.request_templates)),
            list("response_set", filled(&self.response_templates)),
            self.cookies
                .as_ref()
                .and_then(|cookies| list("keeps only the cookies", cookies.config.keep.clone())),
            self.cookies
                .as_ref()
                .and_then(|cookies| list("removes the cookies", cookies.config.remove.clone())),
            self.image_types
                .as_ref()
                .map(|types| format!("image_types [{}]", types.names().join(", "))),
            self.delta
                .as_ref()
                .map(|delta| if delta.is_some() { "delta" } else { "no delta" }.to_owned()),
            self.body_size.map(|size| format!("body_size {size} bytes")),
        ]
        .into_iter()
        .flatten()
        .collect()
    }
}
