//! Keys of one rule that have no effect, given its other keys.

use crate::network::Network;
use crate::origin_url::OriginRef;
use crate::pattern::glob_match;
use crate::query::Query;
use crate::site_rule::check::list_cache_keys;
use crate::site_rule::networks::Networks;
use crate::site_rule::rate_limits::{LimitKey, RateLimit};
use crate::site_rule::security_headers::SecurityHeaders;
use crate::site_rule::{SetCookie, SiteRule, split_header};
use crate::violation::{KeyPath, Violation};

/// The keys that only affect cached responses.
pub(super) const CACHE_ONLY_KEYS: [&str; 12] = [
    "query",
    "key_headers",
    "key_cookies",
    "ttl",
    "default_ttl",
    "store_with_cookies",
    "stale_while_revalidate",
    "stale_if_error",
    "last_resort",
    "control_loss",
    "max_control_lag",
    "disk",
];

/// Max entries of `networks.deny` that are compared with `allow`: both may have 100,000.
const MAX_COMPARED_NETWORKS: usize = 64;

/// Warns about the keys of the `rule` at `at`.
pub(super) fn add_action_warnings(
    rule: &SiteRule,
    at: &KeyPath<'_>,
    warnings: &mut Vec<Violation>,
) {
    if rule.basic_auth.as_ref().is_some_and(|auth| auth.has_weak_hash()) {
        let text = "has MD5 hashes, which are easy to crack: create new ones with `htpasswd -B` or \
                    `meridian password`";
        warnings.push(at.key("basic_auth").error(text));
    }
    for line in rule.basic_auth.iter().flat_map(|auth| auth.list_swallowed()) {
        let text = "is a comment with a user, who cannot log in: add the missing line break, or \
                    write #NAME:HASH to disable the user";
        warnings.push(at.key("basic_auth").error(format!("line {line} of the users {text}")));
    }
    if let Some(OriginRef::Url(url)) = &rule.origin
        && url.as_str().ends_with('/')
        && rule.when.has_path()
        && rule.rewrite.is_none()
    {
        let text = "gets the whole path: unlike in nginx, the last slash removes no prefix; add \
                    rewrite = \"/$1\" for that";
        warnings.push(at.key("origin").invalid(url, text));
    }
    let methods = &rule.when.method;
    if !methods.is_empty() && !methods.iter().any(|name| name == "GET" || name == "HEAD") {
        for key in list_cache_keys(rule).filter(|key| CACHE_ONLY_KEYS.contains(key)) {
            let text = "has no effect: responses are cached by the rules for GET, which when.method \
                        excludes";
            warnings.push(at.key(key).error(text));
        }
    }
    if let Some(mode) = rule.set_cookie.filter(|mode| *mode != SetCookie::Strip)
        && rule.bypass == Some(true)
    {
        warnings.push(at.key("set_cookie").invalid(&mode, "has no effect with bypass = true"));
    }
    if let Some(query) = &rule.query {
        add_query_warnings(query, &at.key("query"), warnings);
    }
    if let Some(cookies) = &rule.cookies {
        let is_removed = |name: &str| cookies.remove.iter().any(|other| glob_match(other, name));
        for (index, name) in cookies.keep.iter().enumerate().filter(|(_, name)| is_removed(name)) {
            let text = "is not kept: cookies.remove has it too, and takes precedence";
            warnings.push(at.key("cookies").key("keep").index(index).invalid(name, text));
        }
    }
    if let Some(cors) = &rule.cors {
        cors.add_warnings(&at.key("cors"), warnings);
        if cors.origins.len() > 1 && cors.origins.iter().any(|origin| origin == "*") {
            let text = "allows all origins with \"*\", so the other entries have no effect";
            warnings.push(at.key("cors").key("origins").error(text));
        }
    }
    if let Some(networks) = &rule.networks {
        add_network_warnings(networks, &at.key("networks"), warnings);
    }
    for (index, limit) in rule.rate_limits.iter().flatten().enumerate() {
        add_rate_limit_warnings(limit, &at.key("rate_limits").index(index), warnings);
    }
    add_response_warnings(rule, at, warnings);
}

/// Warns about the `query` of a site or a rule.
pub(super) fn add_query_warnings(query: &Query, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    let Some(keep) = &query.keep else { return };
    if keep.is_empty() {
        let text = "keeps no parameter, so all queries of a path get the same cached response: \
                    remove the key to keep all, or write drop = [\"*\"] if you mean that";
        warnings.push(at.key("keep").invalid(keep, text));
        return;
    }
    for (index, name) in keep.iter().enumerate() {
        if query.drop.iter().any(|dropped| glob_match(dropped, name)) {
            let text = "is not kept: drop has it too, and takes precedence";
            warnings.push(at.key("keep").index(index).invalid(name, text));
        }
    }
    for (index, name) in query.drop.iter().enumerate() {
        if !keep.iter().any(|kept| glob_match(kept, name) || glob_match(name, kept)) {
            let text = "has no effect: keep already excludes it";
            warnings.push(at.key("drop").index(index).invalid(name, text));
        }
    }
}

fn add_response_warnings(rule: &SiteRule, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    for (index, line) in rule.response_set.iter().enumerate() {
        let (name, value) = split_header(line);
        let has_ttl = name.eq_ignore_ascii_case("expires")
            || name.eq_ignore_ascii_case("cache-control")
                && value.to_ascii_lowercase().contains("max-age=");
        if has_ttl && rule.browser_ttl.is_some() {
            let text = "sets a time that browser_ttl replaces: use only one of them";
            warnings.push(at.key("response_set").index(index).invalid(line, text));
        }
        if let Some(SecurityHeaders::Own(custom)) = &rule.security_headers
            && let Some(header) = custom.keys().find(|header| header.eq_ignore_ascii_case(name))
        {
            let text = "has no effect: response_set has the same header, and takes precedence";
            warnings.push(at.key("security_headers").key(header).error(text));
        }
    }
    // The values of `request_set` may be encrypted here.
    if let Some(value) = rule.variables
        && rule.request_set.is_empty()
        && !rule.response_set.iter().any(|line| line.contains('$'))
    {
        let text = "has no effect: it applies to request_set and response_set, which have no $";
        warnings.push(at.key("variables").invalid(&value, text));
    }
}

fn add_network_warnings(networks: &Networks, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    let is_denied = |allowed: &Network| {
        let (first, last) = allowed.bounds();
        let mut denied = networks.deny.iter().take(MAX_COMPARED_NETWORKS);
        denied.any(|denied| denied.contains(first) && denied.contains(last))
    };
    if let Some((index, allowed)) =
        networks.allow.iter().enumerate().find(|(_, allowed)| is_denied(allowed))
    {
        let text = "is blocked: deny has it too, and takes precedence; allow alone already blocks \
                    all other clients";
        warnings.push(at.key("allow").index(index).invalid(allowed, text));
    }
    for (index, code) in networks.allow_countries.iter().enumerate() {
        if networks.deny_countries.iter().any(|denied| denied.eq_ignore_ascii_case(code)) {
            let text = "is blocked: deny_countries has it too, and takes precedence";
            warnings.push(at.key("allow_countries").index(index).invalid(code, text));
        }
    }
}

fn add_rate_limit_warnings(limit: &RateLimit, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    let default = RateLimit::default();
    let is_by_value = matches!(limit.by, LimitKey::Header(_) | LimitKey::Cookie(_));
    let is_shared = matches!(limit.by, LimitKey::Path | LimitKey::Site);
    let keys = [
        ("per_address", !is_by_value && limit.per_address != default.per_address),
        ("ipv4_prefix", is_shared && limit.ipv4_prefix != default.ipv4_prefix),
        ("ipv6_prefix", is_shared && limit.ipv6_prefix != default.ipv6_prefix),
        ("max_counters", limit.by == LimitKey::Site && limit.max_counters != default.max_counters),
    ];
    for (key, _) in keys.into_iter().filter(|(_, is_unused)| *is_unused) {
        warnings.push(at.key(key).error(format!("has no effect with by = \"{}\"", limit.by)));
    }
    if let LimitKey::Header(name) | LimitKey::Cookie(name) = &limit.by
        && name.contains('*')
    {
        let text = "is read literally: * is no wildcard in this name";
        warnings.push(at.key("by").invalid(&limit.by, text));
    }
}
