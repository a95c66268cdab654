//! Checks of `[[site.rule]]` that types cannot express.

use crate::checks::{check_range, check_unique, is_header_value, is_token};
use crate::control_loss::{MAX_LAG, MIN_LAG};
use crate::site_rule::condition::Condition;
use crate::site_rule::delta::check_delta;
use crate::site_rule::forward_auth::AuthScope;
use crate::site_rule::header_template::{Variable, find_nginx_variable_error, list_variables};
use crate::site_rule::image_types::check_image_types;
use crate::site_rule::rate_limits::check_rate_limits;
use crate::site_rule::try_files::check_try_files;
use crate::site_rule::when::{MAX_ENTRIES, check_unless, check_when, status_range};
use crate::site_rule::{
    MAX_RULES, SiteRule, error_pages, is_covered_by_ttl, rewrite, split_header,
};
use crate::units::HumanDuration;
use crate::violation::{KeyPath, Violation};

/// Hop-by-hop and framing headers, and the headers that Meridian sets itself.
const RESERVED_HEADERS: [&str; 21] = [
    "age",
    "cdn-loop",
    "cache-status",
    "connection",
    "content-length",
    "content-range",
    "date",
    "expect",
    "host",
    "http2-settings",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "proxy-status",
    "range",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "via",
];

/// Request headers that select which part of a shared response a client gets.
const CONDITIONAL_HEADERS: [&str; 6] = [
    "accept-encoding",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
];

/// Headers for purges and surrogates.
const SURROGATE_HEADERS: [&str; 3] = ["cache-tag", "surrogate-control", "surrogate-key"];

/// Checks the `rules` of a site at `here`.
pub(crate) fn check_rules(
    rules: &[SiteRule],
    here: &KeyPath<'_>,
    max_ttl: HumanDuration,
    errors: &mut Vec<Violation>,
) {
    if rules.len() > MAX_RULES {
        let rule = format!("must have at most {MAX_RULES} rules");
        errors.push(here.invalid(&rules.len(), rule));
    }
    check_unique(here, Some("name"), rules.iter().map(|rule| rule.name.as_str()), errors);
    for (index, rule) in rules.iter().enumerate() {
        let at = here.index(index);
        check_when(&rule.when, &at.key("when"), errors);
        if let Some(unless) = &rule.unless {
            check_unless(unless, &at.key("unless"), errors);
        }
        check_actions(rule, &at, max_ttl, errors);
        check_request_side(rule, &at, errors);
        check_pre_cache(rule, &at, errors);
        check_headers(rule, &at, errors);
        if let Some(limits) = &rule.rate_limits {
            check_rate_limits(limits, &at.key("rate_limits"), errors);
        }
        check_image_types(rule, &at, errors);
        check_delta(rule, &at, errors);
        check_try_files(rule, &at, errors);
        check_variables(rule, &at, errors);
        if let Some(cookies) = &rule.cookies {
            cookies.check(&at.key("cookies"), errors);
        }
        if let Some(basic_auth) = &rule.basic_auth {
            basic_auth.check(&at.key("basic_auth"), errors);
        }
        if let Some(signed) = &rule.signed {
            signed.check(&at.key("signed"), errors);
        }
        if let Some(auth) = &rule.forward_auth {
            auth.check(&at.key("forward_auth"), is_reserved, errors);
        }
        if let Some(later) = find_overriding(rule, rules.get(index + 1..).unwrap_or_default()) {
            let text = format!(
                "never has an effect: rule {} comes later, matches the same requests, and sets the same keys",
                later.name
            );
            errors.push(at.key("name").invalid(&rule.name, text));
        }
    }
}

/// Checks ranges, and settings that exclude each other.
fn check_actions(
    rule: &SiteRule,
    at: &KeyPath<'_>,
    max_ttl: HumanDuration,
    errors: &mut Vec<Violation>,
) {
    let ttls = [
        ("ttl", rule.ttl),
        ("default_ttl", rule.default_ttl),
        ("browser_ttl", rule.browser_ttl),
        ("stale_while_revalidate", rule.stale_while_revalidate),
        ("stale_if_error", rule.stale_if_error),
        ("last_resort", rule.last_resort),
    ];
    for (key, ttl) in ttls {
        if let Some(ttl) = ttl {
            check_range(&at.key(key), ttl, HumanDuration::millis(0), max_ttl, errors);
        }
    }
    if let Some(lag) = rule.max_control_lag {
        check_range(&at.key("max_control_lag"), lag, MIN_LAG, MAX_LAG, errors);
    }
    if rule.bypass == Some(true) {
        let cache_settings = [
            ("control_loss", rule.control_loss.is_some()),
            ("max_control_lag", rule.max_control_lag.is_some()),
            ("disk", rule.disk.is_some()),
            ("delta", rule.delta.as_ref().is_some_and(|delta| !delta.is_empty())),
            ("ttl", rule.ttl.is_some()),
            ("default_ttl", rule.default_ttl.is_some()),
            ("store_with_cookies", rule.store_with_cookies.is_some()),
            ("stale_while_revalidate", rule.stale_while_revalidate.is_some()),
            ("stale_if_error", rule.stale_if_error.is_some()),
            ("last_resort", rule.last_resort.is_some()),
            ("query", rule.query.is_some()),
            ("key_headers", !rule.key_headers.is_empty()),
            ("key_cookies", !rule.key_cookies.is_empty()),
        ];
        for (key, _) in cache_settings.into_iter().filter(|(_, is_set)| *is_set) {
            let rule = format!("turns caching off, so {key} has no effect");
            errors.push(at.key("bypass").invalid(&true, rule).with(&at.key(key)));
        }
    }
    if rule.override_no_store && rule.ttl.is_none() {
        let rule = "requires ttl in the same rule";
        errors.push(at.key("override_no_store").invalid(&true, rule).with(&at.key("ttl")));
    }
    if !has_effect(rule) {
        errors.push(at.error("does nothing: it must set something other than name and when"));
    }
    if let Some(query) = &rule.query {
        query.check(&at.key("query"), errors);
    }
}

fn has_effect(rule: &SiteRule) -> bool {
    list_keys(rule).next().is_some()
}

/// The settings that apply before the cache lookup, and whether each is set.
fn pre_cache_keys(rule: &SiteRule) -> [(&'static str, bool); 14] {
    let has_auth = |scope| rule.forward_auth.as_ref().is_some_and(|auth| auth.replaces(scope));
    [
        ("forward_auth", has_auth(AuthScope::All)),
        ("forward_auth", has_auth(AuthScope::Misses)),
        ("respond", rule.respond.is_some()),
        ("redirects", rule.redirects.is_some() || rule.redirects_file.is_some()),
        ("redirect", rule.redirect.is_some()),
        ("rewrite", rule.rewrite.is_some()),
        ("networks", rule.networks.is_some()),
        ("cors", rule.cors.is_some()),
        ("delta", rule.delta.is_some()),
        ("security_headers", rule.security_headers.is_some()),
        ("error_pages", rule.error_pages.is_some()),
        ("basic_auth", rule.basic_auth.is_some()),
        ("signed", rule.signed.is_some()),
        ("rate_limits", rule.rate_limits.is_some()),
    ]
}

/// The settings that apply to the path under which a response is cached, and whether each is set.
fn cache_keys(rule: &SiteRule) -> [(&'static str, bool); 24] {
    [
        ("bypass", rule.bypass.is_some()),
        ("origin", rule.origin.is_some()),
        ("try_files", rule.try_files.is_some()),
        ("query", rule.query.is_some()),
        ("ttl", rule.ttl.is_some()),
        ("default_ttl", rule.default_ttl.is_some()),
        ("store_with_cookies", rule.store_with_cookies.is_some()),
        ("browser_ttl", rule.browser_ttl.is_some()),
        ("stale_while_revalidate", rule.stale_while_revalidate.is_some()),
        ("stale_if_error", rule.stale_if_error.is_some()),
        ("last_resort", rule.last_resort.is_some()),
        ("control_loss", rule.control_loss.is_some()),
        ("max_control_lag", rule.max_control_lag.is_some()),
        ("disk", rule.disk.is_some()),
        ("set_cookie", rule.set_cookie.is_some()),
        ("key_headers", !rule.key_headers.is_empty()),
        ("key_cookies", !rule.key_cookies.is_empty()),
        ("request_set", !rule.request_set.is_empty()),
        ("request_remove", !rule.request_remove.is_empty()),
        ("response_set", !rule.response_set.is_empty()),
        ("response_remove", !rule.response_remove.is_empty()),
        ("cookies", rule.cookies.is_some()),
        ("image_types", rule.image_types.is_some()),
        ("body_size", rule.body_size.is_some()),
    ]
}

fn check_pre_cache(rule: &SiteRule, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    if let Some(cors) = &rule.cors {
        cors.check(&at.key("cors"), errors);
    }
    if let Some(headers) = &rule.security_headers {
        headers.check(&at.key("security_headers"), errors);
    }
    if let Some(pages) = &rule.error_pages {
        error_pages::check(pages, &at.key("error_pages"), errors);
    }
    if let Some(networks) = &rule.networks {
        networks.check(&at.key("networks"), errors);
    }
    if let Some(redirect) = &rule.redirect {
        redirect.check(&rule.when, &at.key("redirect"), errors);
    }
    if let Some(table) = &rule.redirects
        && let Err(reason) = table.summarize()
    {
        errors.push(at.key("redirects").foreign_syntax(table, reason));
    }
    if rule.redirects.is_some() && rule.redirects_file.is_some() {
        errors.push(at.key("redirects_file").error("cannot be combined with redirects"));
    }
    if let Some(respond) = &rule.respond {
        respond.check(&at.key("respond"), errors);
        let others = [
            ("redirect", rule.redirect.is_some()),
            ("rewrite", rule.rewrite.is_some()),
            ("delta", rule.delta.is_some()),
        ];
        let others = others.into_iter().chain(cache_keys(rule));
        let mut unused = others.filter(|(key, is_set)| *is_set && *key != "response_set");
        if let (Some(_), Some((key, _))) = (respond.effective_status(), unused.next()) {
            let rule = format!("answers the request, so {key} has no effect");
            errors.push(at.key("respond").error(rule).with(&at.key(key)));
        }
    }
    if let Some(rewrite) = &rule.rewrite {
        rewrite::check(rewrite, &rule.when, &at.key("rewrite"), errors);
        let cache_setting = cache_keys(rule).into_iter().find(|(_, is_set)| *is_set);
        if let Some((key, _)) =
            cache_setting.filter(|_| !rule.is_route() && rewrite::leaves_rule(rewrite, &rule.when))
        {
            let message = format!(
                "leads to a path that this rule does not match: move {key} to a rule for the new path"
            );
            errors.push(at.key("rewrite").invalid(rewrite, message).with(&at.key(key)));
        }
    }
}

fn header_lists(rule: &SiteRule) -> [(&'static str, &[String]); 6] {
    [
        ("key_headers", &rule.key_headers),
        ("key_cookies", &rule.key_cookies),
        ("request_set", &rule.request_set),
        ("request_remove", &rule.request_remove),
        ("response_set", &rule.response_set),
        ("response_remove", &rule.response_remove),
    ]
}

/// Checks that settings which are needed before the cache lookup do not depend on the response.
fn check_request_side(rule: &SiteRule, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    let request_side = [
        ("origin", rule.origin.is_some()),
        ("try_files", rule.try_files.is_some()),
        ("query", rule.query.is_some()),
        ("control_loss", rule.control_loss.is_some()),
        ("max_control_lag", rule.max_control_lag.is_some()),
        ("key_headers", !rule.key_headers.is_empty()),
        ("key_cookies", !rule.key_cookies.is_empty()),
        ("request_set", !rule.request_set.is_empty()),
        ("request_remove", !rule.request_remove.is_empty()),
        ("cookies", rule.cookies.is_some()),
        ("image_types", rule.image_types.is_some()),
        ("body_size", rule.body_size.is_some()),
        ("response_set", rule.variables == Some(true) && rule.request_set.is_empty()),
    ];
    if let Some(condition) = rule.conditions().find(|condition| condition.needs_response()) {
        let name = condition.name();
        let request_side = request_side.into_iter().chain(pre_cache_keys(rule));
        for (key, _) in request_side.filter(|(_, is_set)| *is_set) {
            let rule = format!("applies before there is a response: it cannot depend on {name}");
            let here = at.key(key);
            errors.push(here.error(rule).with(&at.key("when").key(name)));
        }
    }
    if rule.query.is_some() {
        // A purge has only the URL, and must find the responses to every request for it.
        let others = rule.conditions().filter(|condition| {
            !condition.needs_response()
                && !matches!(condition, Condition::Path(_) | Condition::PathRegex(_))
        });
        for key in others.map(Condition::name) {
            let rule =
                format!("may depend on the path only, not on {key}: a purge knows only the URL");
            errors.push(at.key("query").error(rule).with(&at.key("when").key(key)));
        }
    }
}

fn check_headers(rule: &SiteRule, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    for (key, list) in header_lists(rule) {
        let here = at.key(key);
        if list.len() > MAX_ENTRIES {
            errors.push(
                here.invalid(&list.len(), format!("must have at most {MAX_ENTRIES} entries")),
            );
        }
        let has_value = key == "request_set" || key == "response_set";
        let names = list.iter().map(|entry| if has_value { split_header(entry).0 } else { entry });
        let lower: Vec<String> = names.map(str::to_ascii_lowercase).collect();
        check_unique(&here, None, lower.iter().map(String::as_str), errors);
        for (index, (name, entry)) in lower.iter().zip(list).enumerate() {
            let error = match key {
                _ if !is_token(name) && has_value => {
                    Some("must be a header name and value, such as \"X-Frame-Options: DENY\"")
                }
                _ if !is_token(name) => Some("must be a name of letters, digits and '-'"),
                "key_cookies" => None,
                "key_headers" if name == "cookie" => {
                    Some("differs for each client: name cookies in key_cookies")
                }
                _ if has_value && !is_header_value(split_header(entry).1) => {
                    Some("must have a value of visible characters after the ':'")
                }
                "request_set" if name == "host" => {
                    Some("is a reserved header: use preserve_host or default_host of the site")
                }
                // Allow editing `Via`: origins get it only with the profile `rfc`, and `CDN-Loop`
                // detects loops.
                "request_set" | "request_remove" if name == "via" => None,
                _ if RESERVED_HEADERS.contains(&name.as_str()) || name.starts_with("meridian-") => {
                    Some("is a hop-by-hop or reserved header: rules cannot change it")
                }
                "request_set" | "request_remove"
                    if CONDITIONAL_HEADERS.contains(&name.as_str()) =>
                {
                    Some(
                        "is set by the edge for all clients that share the response: rules cannot change it",
                    )
                }
                "response_set" | "response_remove"
                    if SURROGATE_HEADERS.contains(&name.as_str()) =>
                {
                    Some(
                        "is managed by the edge: expose_surrogate_headers decides whether clients get it",
                    )
                }
                "response_set" | "response_remove" if name == "content-encoding" => {
                    Some("describes the encoding of the body: rules cannot change it")
                }
                _ => None,
            };
            errors.extend(error.map(|rule| here.index(index).invalid(entry, rule)));
        }
    }
    let both: [(&str, &[String], &str, &[String]); 2] = [
        ("request_set", &rule.request_set, "request_remove", &rule.request_remove),
        ("response_set", &rule.response_set, "response_remove", &rule.response_remove),
    ];
    for (set, lines, remove, names) in both {
        let clash =
            |line: &&String| names.iter().any(|n| n.eq_ignore_ascii_case(split_header(line).0));
        for line in lines.iter().filter(clash) {
            let rule = format!("is also in {remove}: use only one of them");
            errors.push(at.key(set).invalid(line, rule).with(&at.key(remove)));
        }
    }
}

fn check_variables(rule: &SiteRule, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    if rule.variables == Some(false) {
        return;
    }
    for (key, lines) in [("request_set", &*rule.request_set), ("response_set", &rule.response_set)]
    {
        for (index, line) in lines.iter().enumerate() {
            let here = at.key(key).index(index);
            errors.extend(
                find_nginx_variable_error(line).map(|advice| here.foreign_syntax(line, advice)),
            );
            let is_outcome = |variable| {
                matches!(variable, Variable::CacheStatus | Variable::UpstreamCacheStatus)
            };
            if key == "request_set" && list_variables(line).any(is_outcome) {
                errors
                    .push(here.invalid(line, "cannot have the cache status, which is known later"));
            }
        }
    }
}

/// Whether the edge itself manages the header `name`, which is in lower case.
pub(crate) fn is_reserved(name: &str) -> bool {
    RESERVED_HEADERS.contains(&name)
        || CONDITIONAL_HEADERS.contains(&name)
        || name.starts_with("meridian-")
}

/// The keys that `rule` sets, other than its name and conditions.
pub(crate) fn list_keys(rule: &SiteRule) -> impl Iterator<Item = &'static str> + use<> {
    let keys = cache_keys(rule).into_iter().chain(pre_cache_keys(rule));
    keys.filter_map(|(key, is_set)| is_set.then_some(key))
}

/// The keys that `rule` sets for requests that reach the cache.
pub(crate) fn list_cache_keys(rule: &SiteRule) -> impl Iterator<Item = &'static str> + use<> {
    cache_keys(rule).into_iter().filter_map(|(key, is_set)| is_set.then_some(key))
}

/// Whether `later` replaces the value of `key` in `rule` wherever both rules match.
pub(crate) fn replaces_key(later: &SiteRule, rule: &SiteRule, key: &str) -> bool {
    let needs_name = |status: &String| {
        let range = status_range(status);
        range.is_some_and(|(first, last)| (first..=last).any(|code| !is_covered_by_ttl(code)))
    };
    let has_auth = |rule: &SiteRule, scope| {
        rule.forward_auth.as_ref().is_some_and(|auth| auth.replaces(scope))
    };
    let is_replaceable = match key {
        "cookies" | "redirects" => false,
        "rate_limits" => later.rate_limits.as_ref().is_some_and(Vec::is_empty), // others add up
        "networks" => {
            let lists = later.networks.as_ref().zip(rule.networks.as_ref());
            lists.is_some_and(|(later, earlier)| later.replaces(earlier))
        }
        "ttl" | "browser_ttl" => {
            !later.when.status.is_empty() || !rule.when.status.iter().any(needs_name)
        }
        "forward_auth" => [AuthScope::All, AuthScope::Misses]
            .into_iter()
            .all(|scope| has_auth(later, scope) || !has_auth(rule, scope)),
        key => header_lists(rule).iter().all(|(list, _)| *list != key),
    };
    is_replaceable && list_keys(later).any(|other| other == key)
}

/// The first of the `later` rules that always overrides all settings of `rule`.
pub(crate) fn find_overriding<'r>(rule: &SiteRule, later: &'r [SiteRule]) -> Option<&'r SiteRule> {
    let covers = |later: &&SiteRule| {
        (later.conditions().next().is_none()
            || (&later.when, &later.unless) == (&rule.when, &rule.unless))
            && list_keys(rule).all(|key| replaces_key(later, rule, key))
    };
    if has_effect(rule) { later.iter().find(covers) } else { None }
}
