//! The site changes that a site-scoped token (one with `sites`) may make.
//!
//! # Invariants
//! - A key that is not listed here cannot be changed. So a new key is denied until it is added.
//! - No listed key changes which requests the site gets, which servers it reaches, or the `Host`
//!   header that those servers receive.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::edge::Site;
use crate::origin_url::OriginRef;

/// Tables of a site, and their keys that a token may change. A key whose value is a map includes its entries.
const ALLOWED_KEYS: &[(&[&str], &str)] = &[
    // Caching
    (
        &[""],
        "profile preset default_ttl failure_ttl serve_stale_after negative heuristic_max heuristic_fraction \
         stale_if_error stale_if_disconnected stale_max stale_with_s_maxage harmless_cookies store_with_cookies \
         serve_with_cookies store_set_cookie store_provoked_errors store_post store_short_parts honour_client_directives \
         obey_cdn_cache_control obey_surrogate_control languages language_order match_content_language \
         range_fill range_skip slice_size slice_above slice_run disk control_loss max_control_lag tag_headers \
         purge_allow try_files",
    ),
    // Client-facing behaviour
    (
        &[""],
        "https hsts origin_aliases body_size upgrade interim_responses expose_surrogate_headers cache_status cache_status_key",
    ),
    // Load balancing and resilience
    (&[""], "shielded spread affinity_cookie panic_threshold resilience total_timeout"),
    (&["client_certificates"], "roots_pem"),
    (
        &["compression"],
        "codings types min_size max_size br_level gzip_level zstd_level max_deltas uncacheable",
    ),
    (&["query", "rule.query"], "keep drop sort"),
    (&["function"], "code on_error env secrets sees_ranges key_url"),
    (&["function.canary"], "code regions share"),
    (
        &["rule"],
        "name bypass key_headers key_cookies ttl override_no_store browser_ttl stale_while_revalidate \
         stale_if_error last_resort control_loss max_control_lag disk set_cookie request_set request_remove \
         response_set response_remove variables image_types delta body_size redirects rewrite security_headers \
         error_pages try_files default_ttl store_with_cookies",
    ),
    (
        &["rule.when", "rule.unless", "function.when"],
        "path path_regex ignore_case host method cookie network country status kind",
    ),
    (&HEADER_CONDITIONS, "name present equals one_of matches regex ignore_case"),
    (&["rule.cookies"], "keep remove"),
    (&["rule.respond"], "status body content_type"),
    (&["rule.redirect"], "to status"),
    (&["rule.cors"], "origins methods headers expose credentials max_age"),
    (&["rule.networks"], "allow deny allow_countries deny_countries"),
    (&["rule.basic_auth"], "realm users htpasswd"),
    (&["rule.signed"], "keys parameter cookie leeway"),
    (&["rule.forward_auth"], "url_header copy_headers on on_401 on_error timeout"),
    (
        &["rule.rate_limits"],
        "by rate burst in_flight count_hits headers region ipv4_prefix ipv6_prefix per_address max_counters",
    ),
];

const HEADER_CONDITIONS: [&str; 9] = [
    "rule.when.header",
    "rule.when.query",
    "rule.when.response_header",
    "rule.unless.header",
    "rule.unless.query",
    "rule.unless.response_header",
    "function.when.header",
    "function.when.query",
    "function.when.response_header",
];

/// Keys that [`find_routing_change`] compares by their effect on routing rather than by value.
pub const ROUTING_KEYS: [&str; 9] = [
    "hosts",
    "origin",
    "origins",
    "backup_origins",
    "fallback_origin",
    "rule.origin",
    "rule.fallback_origin",
    "rule.forward_auth.url",
    "function.fetch_origins",
];

fn join_path(table: &str, name: &str) -> String {
    if table.is_empty() { name.to_owned() } else { format!("{table}.{name}") }
}

/// The dotted paths of the keys that a token may set to any value.
pub fn list_allowed_keys() -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for (tables, keys) in ALLOWED_KEYS {
        for table in *tables {
            paths.extend(keys.split_whitespace().map(|key| join_path(table, key)));
        }
    }
    paths
}

/// A key that differs between `old` and `new`, and that a token for this site may not change.
pub fn find_forbidden_change(old: &Site, new: &Site) -> Option<String> {
    let routing = find_routing_change(old, new).map(str::to_owned);
    routing.or_else(|| find_unlisted_change(json!(old), json!(new)))
}

/// Finds a forbidden routing change. A token may only use the servers that its site already has,
/// each in its current role.
fn find_routing_change(old: &Site, new: &Site) -> Option<&'static str> {
    let has_same_origins =
        old.primary_origins().eq(new.primary_origins()) && old.backup_origins == new.backup_origins;
    let is_subset = |list: fn(&Site) -> Vec<&OriginRef>| {
        let existing = list(old);
        list(new).iter().all(|server| existing.contains(server))
    };
    let keys = [
        ("hosts", BTreeSet::from_iter(&old.hosts) == BTreeSet::from_iter(&new.hosts)),
        ("origins", has_same_origins && is_subset(list_content_origins)),
        ("fallback_origin", old.fallback_origin == new.fallback_origin),
        ("rule.forward_auth.url", is_subset(|site| site.list_auth_services().collect())),
        ("function.fetch_origins", is_subset(|site| site.fetch_origins().iter().collect())),
    ];
    keys.into_iter().find_map(|(name, is_allowed)| (!is_allowed).then_some(name))
}

fn list_content_origins(site: &Site) -> Vec<&OriginRef> {
    let rule_origins = site.rule.iter().flat_map(|rule| &rule.origin);
    site.origin
        .iter()
        .chain(&site.origins)
        .chain(&site.backup_origins)
        .chain(rule_origins)
        .chain(site.list_fallback_origins())
        .collect()
}

fn find_unlisted_change(old: Value, new: Value) -> Option<String> {
    let mut listed = list_allowed_keys();
    listed.extend(ROUTING_KEYS.map(str::to_owned));
    let [old, new] = [old, new].map(|site| {
        let mut unlisted = BTreeSet::new();
        collect_unlisted("", &site, &listed, &mut unlisted);
        unlisted
    });
    old.symmetric_difference(&new).next().map(|(path, _)| path.clone())
}

/// Adds the path and value of each key within `value` that is not `listed`. Paths have no indexes, so that rules can be
/// added, removed and reordered.
fn collect_unlisted(
    path: &str,
    value: &Value,
    listed: &BTreeSet<String>,
    unlisted: &mut BTreeSet<(String, String)>,
) {
    if value.is_null() || listed.contains(path) {
        return;
    }
    let prefix = join_path(path, "");
    let has_listed_keys =
        listed.range(prefix.clone()..).next().is_some_and(|key| key.starts_with(&prefix));
    match value {
        Value::Object(keys) if has_listed_keys => {
            for (name, value) in keys {
                collect_unlisted(&join_path(path, name), value, listed, unlisted);
            }
        }
        Value::Array(tables) if has_listed_keys => {
            tables.iter().for_each(|table| collect_unlisted(path, table, listed, unlisted));
        }
        _ => {
            unlisted.insert((path.to_owned(), value.to_string()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_key_is_closed_at_every_depth() {
        let rows = [
            (json!({"newer": 1}), "newer"),
            (json!({"newer": {"ttl": "1s"}}), "newer"),
            (json!({"rule": [{"ttl": "1s"}, {"newer": 1}]}), "rule.newer"),
            (json!({"rule": [{"basic_auth": {"newer": []}}]}), "rule.basic_auth.newer"),
            (
                json!({"function": {"when": {"header": [{"newer": 1}]}}}),
                "function.when.header.newer",
            ),
        ];
        for (site, want) in rows {
            assert_eq!(find_unlisted_change(json!({}), site.clone()).as_deref(), Some(want));
            assert_eq!(find_unlisted_change(site.clone(), json!({})).as_deref(), Some(want));
            assert_eq!(find_unlisted_change(site.clone(), site), None);
        }
    }
}
