//! Checks of `[[site.rule]]` that types cannot express.

use crate::control_loss::{MAX_LAG, MIN_LAG};
use crate::limits::{is_token, is_value, unique, within};
use crate::site_rule::condition::Condition;
use crate::site_rule::rate_limits::check_rate_limits;
use crate::site_rule::{FieldTest, SiteRule, When, field_line, status_range};
use crate::site_rule::{error_pages, rewrite};
use crate::units::{HumanDuration, NodeName};
use crate::violation::{KeyPath, Violation};

/// Limit of rules per site: matches are kept in a 64-bit set.
const MAX_RULES: usize = 64;
/// Limit of list entries in a rule: each request is compared with all of them.
const MAX_ENTRIES: usize = 64;

/// Fields of the connection or the message framing, and those that Meridian sets itself.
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

/// Request fields that select which part of a shared answer a client gets.
const CONDITIONAL_HEADERS: [&str; 6] = [
    "accept-encoding",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
];

/// Fields for purges and surrogates.
const SURROGATE_HEADERS: [&str; 3] = ["cache-tag", "surrogate-control", "surrogate-key"];

/// Checks the `rules` of a site at `here` with these `origins`.
pub(crate) fn check_rules(
    rules: &[SiteRule],
    origins: &[NodeName],
    here: &KeyPath<'_>,
    max_ttl: HumanDuration,
    found: &mut Vec<Violation>,
) {
    if rules.len() > MAX_RULES {
        let rule = format!("must have at most {MAX_RULES} rules");
        found.push(here.breaks(&rules.len(), rule));
    }
    unique(here, Some("name"), rules.iter().map(|rule| rule.name.as_str()), found);
    for (index, rule) in rules.iter().enumerate() {
        let at = here.index(index);
        check_when(&rule.when, &at.key("when"), found);
        check_actions(rule, &at, max_ttl, found);
        check_request_side(rule, &at, found);
        check_layers(rule, &at, found);
        check_fields(rule, &at, found);
        if let Some(limits) = &rule.rate_limits {
            check_rate_limits(limits, &at.key("rate_limits"), found);
        }
        check_origin(rule, origins, &at, found);
        if let Some(basic_auth) = &rule.basic_auth {
            basic_auth.check(&at.key("basic_auth"), found);
        }
        if let Some(signed) = &rule.signed {
            signed.check(&at.key("signed"), found);
        }
        check_overridden(rules, index, here, found);
    }
}

/// Checks conditions, of a rule or of a function.
pub(crate) fn check_when(when: &When, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
    for condition in when.conditions() {
        let (here, count) = (at.key(condition.name()), condition.entry_count());
        if count > MAX_ENTRIES {
            found.push(here.breaks(&count, format!("must have at most {MAX_ENTRIES} entries")));
        }
        check_condition(condition, &here, found);
    }
}

fn check_condition(condition: Condition<'_>, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
    match condition {
        Condition::Path(_) | Condition::Host(_) => {} // checked when they are parsed
        Condition::Method(methods) => {
            for (index, method) in methods.iter().enumerate() {
                if !is_token(method) || method.bytes().any(|b| b.is_ascii_lowercase()) {
                    found.push(at.index(index).breaks(method, "must be a method, such as \"GET\""));
                }
            }
        }
        Condition::Status(statuses) => {
            for (index, status) in statuses.iter().enumerate() {
                if status_range(status).is_none() {
                    let rule = "must be a status or a class of them, such as \"404\" or \"5xx\"";
                    found.push(at.index(index).breaks(status, rule));
                }
            }
        }
        Condition::Header(tests) | Condition::ResponseHeader(tests) => {
            for (index, test) in tests.iter().enumerate() {
                let here = at.index(index);
                if !is_token(&test.name) {
                    found.push(here.key("name").breaks(&test.name, "must be a header name"));
                }
                check_test(test, &here, found);
            }
        }
        Condition::Query(tests) => {
            for (index, test) in tests.iter().enumerate() {
                let here = at.index(index);
                if test.name.is_empty() {
                    found.push(here.key("name").breaks(&test.name, "must be a parameter name"));
                }
                check_test(test, &here, found);
            }
        }
    }
}

fn check_test(test: &FieldTest, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
    let given = [
        ("present", test.present.is_some()),
        ("equals", test.equals.is_some()),
        ("matches", test.matches.is_some()),
    ];
    let mut given = given.into_iter().filter_map(|(key, is_given)| is_given.then_some(key));
    if let (Some(first), Some(second)) = (given.next(), given.next()) {
        let rule = format!("sets both {first} and {second} for {}: use only one", test.name);
        found.push(at.lacks(rule).with(&at.key(first)).with(&at.key(second)));
    }
}

/// Checks ranges, and settings that exclude each other.
fn check_actions(
    rule: &SiteRule,
    at: &KeyPath<'_>,
    max_ttl: HumanDuration,
    found: &mut Vec<Violation>,
) {
    let lifetimes = [
        ("ttl", rule.ttl),
        ("browser_ttl", rule.browser_ttl),
        ("stale_while_revalidate", rule.stale_while_revalidate),
        ("stale_if_error", rule.stale_if_error),
    ];
    for (key, lifetime) in lifetimes {
        if let Some(lifetime) = lifetime {
            within(&at.key(key), lifetime, HumanDuration::millis(0), max_ttl, found);
        }
    }
    if let Some(lag) = rule.max_control_lag {
        within(&at.key("max_control_lag"), lag, MIN_LAG, MAX_LAG, found);
    }
    if rule.bypass == Some(true) {
        let of_store = [
            ("control_loss", rule.control_loss.is_some()),
            ("max_control_lag", rule.max_control_lag.is_some()),
            ("disk", rule.disk.is_some()),
            ("ttl", rule.ttl.is_some()),
            ("stale_while_revalidate", rule.stale_while_revalidate.is_some()),
            ("stale_if_error", rule.stale_if_error.is_some()),
            ("query", rule.query.is_some()),
            ("key_headers", !rule.key_headers.is_empty()),
            ("key_cookies", !rule.key_cookies.is_empty()),
        ];
        for (key, _) in of_store.into_iter().filter(|(_, is_given)| *is_given) {
            let rule = format!("turns caching off, so {key} has no effect");
            found.push(at.key("bypass").breaks(&true, rule).with(&at.key(key)));
        }
    }
    if rule.override_no_store && rule.ttl.is_none() {
        let rule = "requires ttl in the same rule";
        found.push(at.key("override_no_store").breaks(&true, rule).with(&at.key("ttl")));
    }
    if !does_something(rule) {
        found.push(at.lacks("does nothing: it must set something other than name and when"));
    }
    if let Some(query) = &rule.query {
        query.check(&at.key("query"), found);
    }
}

fn does_something(rule: &SiteRule) -> bool {
    rule.bypass.is_some()
        || rule.origin.is_some()
        || rule.query.is_some()
        || rule.ttl.is_some()
        || rule.browser_ttl.is_some()
        || rule.stale_while_revalidate.is_some()
        || rule.stale_if_error.is_some()
        || rule.control_loss.is_some()
        || rule.max_control_lag.is_some()
        || rule.disk.is_some()
        || rule.set_cookie.is_some()
        || layers(rule).iter().any(|(_, is_given)| *is_given)
        || field_lists(rule).iter().any(|(_, list)| !list.is_empty())
}

/// What is decided before the cache is asked.
fn layers(rule: &SiteRule) -> [(&'static str, bool); 9] {
    [
        ("redirect", rule.redirect.is_some()),
        ("rewrite", rule.rewrite.is_some()),
        ("networks", rule.networks.is_some()),
        ("cors", rule.cors.is_some()),
        ("security_headers", rule.security_headers.is_some()),
        ("error_pages", rule.error_pages.is_some()),
        ("basic_auth", rule.basic_auth.is_some()),
        ("signed", rule.signed.is_some()),
        ("rate_limits", rule.rate_limits.is_some()),
    ]
}

/// What counts for the path under which a response is stored.
fn of_store(rule: &SiteRule) -> [(&'static str, bool); 17] {
    [
        ("bypass", rule.bypass.is_some()),
        ("origin", rule.origin.is_some()),
        ("query", rule.query.is_some()),
        ("ttl", rule.ttl.is_some()),
        ("browser_ttl", rule.browser_ttl.is_some()),
        ("stale_while_revalidate", rule.stale_while_revalidate.is_some()),
        ("stale_if_error", rule.stale_if_error.is_some()),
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
    ]
}

fn check_layers(rule: &SiteRule, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
    if let Some(cors) = &rule.cors {
        cors.check(&at.key("cors"), found);
    }
    if let Some(fields) = &rule.security_headers {
        fields.check(&at.key("security_headers"), found);
    }
    if let Some(pages) = &rule.error_pages {
        error_pages::check(pages, &at.key("error_pages"), found);
    }
    if let Some(networks) = &rule.networks {
        networks.check(&at.key("networks"), found);
    }
    if let Some(redirect) = &rule.redirect {
        redirect.check(&rule.when.path, &at.key("redirect"), found);
    }
    if let Some(rewrite) = &rule.rewrite {
        rewrite::check(rewrite, &rule.when.path, &at.key("rewrite"), found);
        let of_store = of_store(rule).into_iter().find(|(_, is_given)| *is_given);
        if let Some((key, _)) = of_store.filter(|_| rewrite::leads_away(rewrite, &rule.when.path)) {
            let why = format!(
                "leads to a path that this rule does not match: move {key} to a rule for the new path"
            );
            found.push(at.key("rewrite").breaks(rewrite, why).with(&at.key(key)));
        }
    }
}

fn field_lists(rule: &SiteRule) -> [(&'static str, &[String]); 6] {
    [
        ("key_headers", &rule.key_headers),
        ("key_cookies", &rule.key_cookies),
        ("request_set", &rule.request_set),
        ("request_remove", &rule.request_remove),
        ("response_set", &rule.response_set),
        ("response_remove", &rule.response_remove),
    ]
}

/// Settings that are needed before a lookup cannot depend on the response.
fn check_request_side(rule: &SiteRule, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
    let request_side = [
        ("origin", rule.origin.is_some()),
        ("query", rule.query.is_some()),
        ("control_loss", rule.control_loss.is_some()),
        ("max_control_lag", rule.max_control_lag.is_some()),
        ("key_headers", !rule.key_headers.is_empty()),
        ("key_cookies", !rule.key_cookies.is_empty()),
        ("request_set", !rule.request_set.is_empty()),
        ("request_remove", !rule.request_remove.is_empty()),
    ];
    if let Some(condition) = rule.when.conditions().find(|condition| condition.needs_response()) {
        let of_response = condition.name();
        let request_side = request_side.into_iter().chain(layers(rule));
        for (key, _) in request_side.filter(|(_, is_given)| *is_given) {
            let rule =
                format!("applies before there is a response: it cannot depend on {of_response}");
            let place = at.key(key);
            found.push(place.lacks(rule).with(&at.key("when").key(of_response)));
        }
    }
    if rule.query.is_some() {
        // A purge knows only the URL, and must find the responses of every request for it.
        let others = rule.when.conditions().filter(|condition| {
            !condition.needs_response() && !matches!(condition, Condition::Path(_))
        });
        for key in others.map(Condition::name) {
            let rule =
                format!("may depend on the path only, not on {key}: a purge knows only the URL");
            found.push(at.key("query").lacks(rule).with(&at.key("when").key(key)));
        }
    }
}

fn check_fields(rule: &SiteRule, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
    for (key, list) in field_lists(rule) {
        let here = at.key(key);
        if list.len() > MAX_ENTRIES {
            found
                .push(here.breaks(&list.len(), format!("must have at most {MAX_ENTRIES} entries")));
        }
        let sets = key == "request_set" || key == "response_set";
        let names = list.iter().map(|entry| if sets { field_line(entry).0 } else { entry });
        let lower: Vec<String> = names.map(str::to_ascii_lowercase).collect();
        unique(&here, None, lower.iter().map(String::as_str), found);
        for (index, (name, entry)) in lower.iter().zip(list).enumerate() {
            let broken = match key {
                _ if !is_token(name) && sets => {
                    Some("must be a header name and value, such as \"X-Frame-Options: DENY\"")
                }
                _ if !is_token(name) => Some("must be a name of letters, digits and '-'"),
                "key_cookies" => None,
                "key_headers" if name == "cookie" => {
                    Some("differs for each client: name cookies in key_cookies")
                }
                _ if sets && !is_value(field_line(entry).1) => {
                    Some("must have a value of visible characters after the ':'")
                }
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
            found.extend(broken.map(|rule| here.index(index).breaks(entry, rule)));
        }
    }
    let both: [(&str, &[String], &str, &[String]); 2] = [
        ("request_set", &rule.request_set, "request_remove", &rule.request_remove),
        ("response_set", &rule.response_set, "response_remove", &rule.response_remove),
    ];
    for (set, lines, remove, names) in both {
        let clash =
            |line: &&String| names.iter().any(|n| n.eq_ignore_ascii_case(field_line(line).0));
        for line in lines.iter().filter(clash) {
            let rule = format!("is also in {remove}: use only one of them");
            found.push(at.key(set).breaks(line, rule).with(&at.key(remove)));
        }
    }
}

fn check_origin(
    rule: &SiteRule,
    origins: &[NodeName],
    at: &KeyPath<'_>,
    found: &mut Vec<Violation>,
) {
    if let Some(origin) = rule.origin.as_ref().filter(|origin| !origins.contains(origin)) {
        found.push(at.key("origin").breaks(origin, "must be one of the site's origins"));
    }
}

/// Reports rules whose settings are always overridden by a later rule.
fn check_overridden(
    rules: &[SiteRule],
    index: usize,
    at: &KeyPath<'_>,
    found: &mut Vec<Violation>,
) {
    let Some((rule, later)) = rules.get(index..).and_then(<[SiteRule]>::split_first) else {
        return;
    };
    let adds_up = field_lists(rule).iter().any(|(_, list)| !list.is_empty());
    if adds_up || !does_something(rule) {
        return;
    }
    let covers = |later: &&SiteRule| {
        let w = &later.when;
        let any = w.conditions().next().is_none();
        let sets = |this: bool, that: bool| !this || that;
        (any || w == &rule.when)
            && sets(rule.bypass.is_some(), later.bypass.is_some())
            && sets(rule.origin.is_some(), later.origin.is_some())
            && sets(rule.query.is_some(), later.query.is_some())
            && sets(rule.ttl.is_some(), later.ttl.is_some())
            && sets(rule.browser_ttl.is_some(), later.browser_ttl.is_some())
            && sets(rule.stale_while_revalidate.is_some(), later.stale_while_revalidate.is_some())
            && sets(rule.stale_if_error.is_some(), later.stale_if_error.is_some())
            && sets(rule.control_loss.is_some(), later.control_loss.is_some())
            && sets(rule.max_control_lag.is_some(), later.max_control_lag.is_some())
            && sets(rule.disk.is_some(), later.disk.is_some())
            && sets(rule.set_cookie.is_some(), later.set_cookie.is_some())
            && layers(rule).iter().zip(layers(later)).all(|(one, other)| sets(one.1, other.1))
    };
    if let Some(later) = later.iter().find(covers) {
        let rule_text = format!(
            "never has an effect: rule {} comes later, matches the same requests, and sets the same keys",
            later.name
        );
        found.push(at.index(index).key("name").breaks(&rule.name, rule_text));
    }
}
