//! `[[site.rule]]`: exceptions for some requests or responses of a site.
//!
//! All matching rules apply, in the order of the file. For single settings the last one wins; lists
//! (headers, parts of the cache key) are combined.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Deserializer, Serialize};

use crate::control_loss::ControlLoss;
use crate::origin_url::OriginRef;
use crate::query::Query;
use crate::site_rule::basic_auth::BasicAuth;
use crate::site_rule::condition::Condition;
use crate::site_rule::cookies::Cookies;
use crate::site_rule::cors::Cors;
use crate::site_rule::forward_auth::ForwardAuth;
use crate::site_rule::networks::Networks;
use crate::site_rule::rate_limits::RateLimit;
use crate::site_rule::redirect::Redirect;
use crate::site_rule::redirect_table::RedirectTable;
use crate::site_rule::respond::Respond;
use crate::site_rule::security_headers::SecurityHeaders;
use crate::site_rule::signed::Signed;
use crate::site_secrets::SecretFields;
use crate::units::{ByteSize, HumanDuration, SiteName};

pub mod basic_auth;
pub(crate) mod check;
pub mod condition;
pub mod cookies;
pub mod cors;
mod delta;
pub(crate) mod empty_lists;
pub mod error_pages;
pub(crate) mod foreign_syntax;
pub mod forward_auth;
pub mod header_template;
pub mod image_types;
pub mod networks;
pub mod rate_limits;
pub mod redirect;
pub mod redirect_table;
pub mod respond;
pub(crate) mod rewrite;
pub mod security_headers;
pub mod signed;
pub mod template;
pub mod try_files;
pub mod value_matcher;
pub(crate) mod when;

pub use crate::site_rule::condition::ResponseKind;
pub use crate::site_rule::value_matcher::FieldTest;
pub use crate::site_rule::when::{Form, When, status_range};

/// Max rules per site: edges track the rules that match a request in a bit set of this size.
pub const MAX_RULES: usize = 512;

/// The placeholder name of an unnamed rule, until [`read_rules`] numbers it.
const UNNAMED: &str = "unnamed-rule";

/// A rule changes what the site does for some requests or responses. A site may have 512.
///
/// All rules whose `when` matches apply, in order. If two set the same key, the later one wins, but
/// lists of headers and parts of the cache key are combined. So put general rules first and
/// exceptions last. A rule with a condition on the response cannot change what is decided before
/// it: the origin, the cache key, request headers and access control.
///
/// The TTL of a response comes from the first of: `ttl` of a rule, `CDN-Cache-Control`,
/// `Surrogate-Control`, `Cache-Control` (`s-maxage`, then `max-age`), `Expires`, `site.negative`,
/// the heuristic, `default_ttl` of a rule, `site.default_ttl`.
///
/// Rules can change at run time. Their effects on requests (bypass, origin, cache key, request
/// headers) apply from the next request. A cached response keeps the TTLs and headers of the
/// earlier rules until it is fetched or revalidated again, which `meridian explain` shows. A change
/// to the cache keys, also through origins and request headers, purges the paths that the rule
/// can match.
///
/// If a rule depends on more of a request than its path and method, the match becomes part of the
/// cache key, so that one client's headers never determine what others get. A purge of a URL covers
/// all of these entries.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct SiteRule {
    /// Its name, which `meridian explain` shows.
    /// Default: `rule-` and its position, counted from 1.
    /// Example: `"images"`
    #[serde(default = "default_name")]
    pub name: SiteName,
    /// See [`When`].
    #[serde(default)]
    pub when: When,
    /// The rule does not apply if all of these conditions match. They have the keys of `when`, and
    /// are either all about the request or all about the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unless: Option<When>,
    /// With `true`, the request bypasses the cache, and its response is neither cached nor shared.
    /// If `when` depends on the response, the response is only not cached. `false` cancels an
    /// earlier rule.
    /// Example: `false`
    #[serde(default)]
    pub bypass: Option<bool>,
    /// Uses only this origin: a URL, a directory such as `./public`, the name of an `[[upstream]]`,
    /// or a name in `origins`. It then serves no other requests, unless it is the first of
    /// `origins` or one of `backup_origins`.
    /// Default: the other `origins`, in order.
    /// Example: `"origin-1"`
    #[serde(default)]
    pub origin: Option<OriginRef>,
    /// Like `site.fallback_origin`, for the `origin` of this rule.
    /// Example: `"http://127.0.0.1:3000"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback_origin: Option<OriginRef>,
    /// Replaces `site.try_files`. `[]` turns it off, and so does a later rule with an `origin`.
    /// Example: `["$path", "/img/missing.png"]`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub try_files: Option<Vec<String>>,
    /// The query parameters in the cache key, in place of `site.query`. The rule may only depend on
    /// the path, because a purge knows nothing but the URL.
    #[serde(default)]
    pub query: Option<Query>,
    /// Request headers whose values are part of the cache key.
    /// Example: `["X-Device"]`
    #[serde(default)]
    pub key_headers: Vec<String>,
    /// Cookies whose values are part of the cache key. Responses for them stay off the disk, unless
    /// `harmless_cookies` lists them too.
    /// Example: `["currency"]`
    #[serde(default)]
    pub key_cookies: Vec<String>,
    /// How long the edge serves a response after receiving it, in place of the origin's TTL. The
    /// origin's other directives still apply: `no-store`, `private`, `no-cache` and
    /// `must-revalidate`. Errors (4xx, 5xx) and temporary redirects (302, 303, 307) get it only if
    /// `when` names their status.
    /// Range: 0s to 365d.
    /// Default: the origin's TTL.
    /// Example: `"1d"`
    #[serde(default)]
    pub ttl: Option<HumanDuration>,
    /// The TTL of a response that has no caching headers and no heuristic TTL. Unlike `ttl`, it
    /// never replaces the origin's.
    /// Range: 0s to 365d.
    /// Default: `site.default_ttl`.
    /// Example: `"5m"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_ttl: Option<HumanDuration>,
    /// Replaces `site.store_with_cookies`. With `true`, a response to a request with a login is
    /// shared if it is `public`, or has `s-maxage` or a rule's `ttl`. Set it only where such
    /// responses are the same for everyone.
    /// Default: `site.store_with_cookies`.
    /// Example: `true`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_with_cookies: Option<bool>,
    /// With `ttl`: also caches responses with `no-store`, `no-cache` or `private`. All clients then
    /// get a response that was made for one of them, so use it only if the origin sends these
    /// directives needlessly.
    #[serde(default)]
    pub override_no_store: bool,
    /// How long browsers may cache a response after receiving it. It replaces `max-age` in
    /// `Cache-Control` and removes `Expires`. `no-store`, `no-cache` and `private` stay, unless
    /// `override_no_store` has removed them. It applies to the same statuses as `ttl`.
    /// Range: 0s to 365d.
    /// Default: the origin's TTL.
    /// Example: `"5m"`
    #[serde(default)]
    pub browser_ttl: Option<HumanDuration>,
    /// How long a response may be served stale while it is refreshed in the background, up to
    /// `site.stale_max`. `must-revalidate` and `no-cache` still forbid it.
    /// Range: 0s to 365d.
    /// Default: the origin's value.
    /// Example: `"1m"`
    #[serde(default)]
    pub stale_while_revalidate: Option<HumanDuration>,
    /// How long a response may be served stale in place of an error.
    /// Range: 0s to 365d.
    /// Default: the origin's value, or else `site.stale_if_error`.
    /// Example: `"1d"`
    #[serde(default)]
    pub stale_if_error: Option<HumanDuration>,
    /// Keeps the last good public response for this long after it expires, and serves it only when
    /// the origin fails. It overrides `must-revalidate`, `no-cache`, `s-maxage` and `stale_max`, and
    /// also applies to responses without caching headers. Users get no guest's data from it that had
    /// no stated TTL. `"0s"` turns it off.
    /// Range: 0s to 365d.
    /// Default: off; with a preset, `"1d"` for pages and assets.
    /// Example: `"1d"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_resort: Option<HumanDuration>,
    /// How to use cached responses while the edge may have missed purges. `when` must not depend on
    /// the response.
    /// Default: `site.control_loss`.
    /// Example: `"fail_closed"`
    #[serde(default)]
    pub control_loss: Option<ControlLoss>,
    /// How long the edge may be without news of purges before `control_loss` applies.
    /// Range: 100ms to 365d.
    /// Default: `site.max_control_lag`.
    /// Example: `"5s"`
    #[serde(default)]
    pub max_control_lag: Option<HumanDuration>,
    /// Allows writing responses to the disk cache.
    /// Default: `site.disk`.
    /// Example: `false`
    #[serde(default)]
    pub disk: Option<bool>,
    /// What to do with responses that have `Set-Cookie`.
    /// Default: as `site.store_set_cookie` says.
    /// Example: `"strip"`
    #[serde(default)]
    pub set_cookie: Option<SetCookie>,
    /// Request headers for the origin. They replace the client's, and their values are treated as
    /// secrets. Values may contain `$client_ip`, `$host`, `$scheme`, `$country`, `$request_id`, and
    /// `$forwarded_for`, which is the client's address in the syntax of `Forwarded`.
    /// With `$host` or `$country`, that value is part of the cache key.
    /// Example: `["X-Tenant: shop"]`
    #[serde(default)]
    pub request_set: SecretFields,
    /// Request headers that are not sent to the origin. `*` matches any text, but no header that
    /// framing or caching needs.
    /// Example: `["Cookie"]`
    #[serde(default)]
    pub request_remove: Vec<String>,
    /// Response headers for clients. They replace the origin's. Values may contain the variables of
    /// `request_set`, and `$cache_status`; these are filled in for each client.
    /// Example: `["X-Frame-Options: DENY"]`
    #[serde(default)]
    pub response_set: Vec<String>,
    /// Response headers that are not sent to clients, with wildcards as in `request_remove`.
    /// Example: `["Server"]`
    #[serde(default)]
    pub response_remove: Vec<String>,
    /// With `false`, `$` has no special meaning in `request_set` and `response_set`.
    /// Default: variables are replaced.
    /// Example: `false`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variables: Option<bool>,
    /// See [`Cookies`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cookies: Option<Cookies>,
    /// Reduces `Accept` to those of up to two image types that the client names, followed by
    /// `*/*;q=0.8`, or to `*/*` if it names neither. An image resizer then produces at most four
    /// variants of a URL, instead of one per browser. Conditions and functions see the original
    /// header, and signed requests (AWS Signature V4, RFC 9421) keep it. `[]` cancels an earlier
    /// rule.
    /// Default: `Accept` is not changed.
    /// Example: `["image/avif", "image/webp"]`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_types: Option<Vec<String>>,
    /// The paths of all versions of this file. A browser that has one version gets the next as a
    /// delta of it (RFC 9842). `*` matches any text, `$1` to `$9` are the stars of `when.path`, and
    /// `$path` suits versions that differ in the query. The rule may only depend on the path, which
    /// is the client's, before any rewrite. `""` cancels an earlier rule.
    /// Default: the origin's `Use-As-Dictionary`, if any.
    /// Example: `"/assets/$1-*.js"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delta: Option<String>,
    /// The largest request body.
    /// Default: `site.body_size`.
    /// Example: `"100MiB"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_size: Option<ByteSize>,
    /// See [`Respond`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub respond: Option<Respond>,
    /// A CSV file of redirects, with the columns from, to and status. The status is optional, and
    /// 302 by default. A source is a path or a URL, with or without a query. The file is read
    /// together with the site.
    /// Example: `"redirects.csv"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirects_file: Option<PathBuf>,
    /// The content of such a file, as a multi-line string.
    /// Example: `"/old,/new,301"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirects: Option<RedirectTable>,
    /// See [`Redirect`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirect: Option<Redirect>,
    /// Rewrites the path for the cache key and the origin, with the variables of `redirect.to`.
    /// Clients do not see it. The response is cached under the rules for the new path, and a purge
    /// of either path removes it. The origin's redirects are mapped back to the client's paths.
    /// `""` cancels an earlier rule.
    ///
    /// If the rule also sets `origin` and does not match the new path, only that origin sees the
    /// new path. Rules, the cache key and purges then use the client's.
    /// Example: `"/img/$1"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewrite: Option<String>,
    /// See [`Networks`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub networks: Option<Networks>,
    /// See [`Cors`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cors: Option<Cors>,
    /// Adds security headers to responses, unless the origin sends them. `true` adds
    /// `X-Content-Type-Options`, `X-Frame-Options` and `Referrer-Policy`. A table adds further
    /// headers or replaces values, and `""` omits one of the three. `false` cancels an earlier
    /// rule.
    /// Example: `{ Content-Security-Policy = "default-src 'self'" }`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security_headers: Option<SecurityHeaders>,
    /// Custom error pages: paths of the site by status or class, also for errors of the edge
    /// itself. The edge keeps them while the origin is down. `{}` cancels an earlier rule.
    /// Example: `{ 404 = "/404.html", 5xx = "/sorry.html" }`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_pages: Option<BTreeMap<String, String>>,
    /// See [`BasicAuth`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basic_auth: Option<BasicAuth>,
    /// See [`ForwardAuth`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forward_auth: Option<ForwardAuth>,
    /// See [`Signed`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed: Option<Signed>,
    /// See [`RateLimit`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_limits: Option<Vec<RateLimit>>,
}

/// Whether a TTL applies to this status if its rule names none. An error or a temporary redirect may
/// be what a guest gets in place of the resource.
pub const fn is_covered_by_ttl(status: u16) -> bool {
    status < 400 && !matches!(status, 302 | 303 | 307)
}

fn default_name() -> SiteName {
    UNNAMED.parse().expect("it is a label")
}

/// Deserializes the rules of a site, and fills in their derived values.
pub(crate) fn read_rules<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<SiteRule>, D::Error> {
    let mut rules = Vec::<SiteRule>::deserialize(deserializer)?;
    for (number, rule) in (1..).zip(&mut rules) {
        if rule.name.as_str() == UNNAMED {
            rule.name = format!("rule-{number}").parse().expect("it is a label");
        }
        mark_exceptions(rule);
        // A stored rule without `variables` is from a release that sent them literally.
        let mut lines = rule.request_set.iter().chain(&rule.response_set);
        if rule.variables.is_none() && lines.any(|line| header_template::has_variable(line)) {
            rule.variables = Some(true);
        }
    }
    Ok(rules)
}

/// Marks the conditions of `rule` that exempt requests from an access rule.
fn mark_exceptions(rule: &mut SiteRule) {
    let is_open = [
        rule.basic_auth.as_ref().map(BasicAuth::is_open),
        rule.signed.as_ref().map(Signed::is_open),
        rule.networks.as_ref().map(Networks::is_open),
        rule.forward_auth.as_ref().map(|guard| *guard == ForwardAuth::default()),
        rule.respond.as_ref().map(|guard| *guard == Respond::default()),
    ];
    rule.when.form.is_exception = is_open.contains(&Some(true));
    if let Some(unless) = &mut rule.unless {
        unless.form.is_exception = is_open.iter().any(Option::is_some);
    }
}

impl SiteRule {
    /// Whether it restricts clients, or cancels such a rule.
    pub const fn is_access_rule(&self) -> bool {
        self.networks.is_some()
            || self.rate_limits.is_some()
            || self.signed.is_some()
            || self.basic_auth.is_some()
            || self.forward_auth.is_some()
            || self.respond.is_some()
    }

    /// The conditions of `when` and `unless`.
    pub fn conditions(&self) -> impl Iterator<Item = Condition<'_>> {
        self.when.conditions().chain(self.unless.iter().flat_map(When::conditions))
    }

    /// Whether any condition [affects the cache key](Condition::affects_key).
    pub fn affects_key(&self) -> bool {
        self.conditions().any(Condition::affects_key)
    }

    /// Whether the rule is a route: its `rewrite` applies only to the request that is sent to its
    /// `origin`.
    pub fn is_route(&self) -> bool {
        self.origin.is_some()
            && self.rewrite.as_ref().is_some_and(|to| rewrite::leaves_rule(to, &self.when))
    }
}

/// What to do with responses that have `Set-Cookie`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SetCookie {
    /// Do not cache them.
    Pass,
    /// Cache them with the header, so that all clients get the same cookie.
    Store,
    /// Remove the header and cache them.
    Strip,
}

/// Splits `Name: value`.
pub fn split_header(line: &str) -> (&str, &str) {
    match line.split_once(':') {
        Some((name, value)) => (name, value.trim()),
        None => ("", ""),
    }
}
