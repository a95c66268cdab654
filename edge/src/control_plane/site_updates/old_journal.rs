//! Reads the site entries that releases up to 0.4.0 left in the purge journal, at the first start
//! after an upgrade. The formula is theirs, and must not change.

use std::collections::{BTreeMap, BTreeSet};

use meridian_config::edge::site_headers::HeaderPatterns;
use meridian_config::edge::{Edge as EdgeConfig, Site as SiteConfig};
use meridian_config::loopback::is_address;
use meridian_config::site_rule::{SetCookie, SiteRule, split_header};
use meridian_config::units::Address;
use meridian_control_wire::plugin_purge::TAG_HEADERS;
use xxhash_rust::xxh3::xxh3_64;

/// Follows the site name in a journal entry. Site names contain no spaces.
const HOST_SEPARATOR: &str = " host ";
const ORIGIN_SEPARATOR: &str = " origin ";
/// Journal marker: cache keys are built from the effective request. It names no site, so earlier
/// releases just remove it.
const EFFECTIVE_KEYS: &str = " effective keys";
/// Prefix of the journal entry of an `[[origin]]`. Entries of sites start with the site's name.
const BUCKET_PREFIX: &str = " bucket ";

/// The hashed JSON had old key names. They are replaced in the text, which keeps their order. Only
/// in a rate limit is `headers` a boolean.
const OLD_RULE_KEYS: [(&str, &str); 7] = [
    (r#""ttl":"#, r#""edge_lifetime":"#),
    (r#""browser_ttl":"#, r#""browser_lifetime":"#),
    (r#""security_headers":"#, r#""security_fields":"#),
    (r#""basic_auth":"#, r#""passwords":"#),
    (r#""rate_limits":"#, r#""limits":"#),
    (r#""headers":true"#, r#""fields":true"#),
    (r#""headers":false"#, r#""fields":false"#),
];

/// The headers from which an edge decides who may get a response, and when.
const CACHING_HEADERS: [&str; 8] = [
    "cache-control",
    "cdn-cache-control",
    "content-language",
    "etag",
    "expires",
    "last-modified",
    "set-cookie",
    "vary",
];

/// The sites in `journal` that have changed since, or that the old release may have cached wrongly.
pub(super) fn list_outdated_sites<'a>(
    journal: &'a BTreeMap<String, u64>,
    config: &'a EdgeConfig,
) -> BTreeSet<&'a str> {
    let mut outdated = list_changed_sites(journal, &list_entries(&config.site));
    outdated.extend(list_moved_sites(journal, config));
    outdated.extend(list_untrusted_sites(journal, &config.site));
    let affected = config.site.iter().filter(|site| is_purged_by_upgrade(config, site));
    outdated.extend(affected.map(|site| site.name.as_str()));
    outdated.retain(|site| journal.contains_key(*site));
    outdated
}

/// Whether 0.4.0 may have cached `site` wrongly at the edge with `config`.
pub fn is_purged_by_upgrade(config: &EdgeConfig, site: &SiteConfig) -> bool {
    let may_have_parents = config.shield.is_some() && site.shielded;
    is_affected_alone(site)
        || is_affected_by_function(site)
        || may_have_parents && is_affected_by_hops(site)
}

/// Tags were read after the rules' edits, and directories served backups of scripts.
fn is_affected_alone(site: &SiteConfig) -> bool {
    let tag_headers = TAG_HEADERS.into_iter().chain(site.tag_headers.iter().map(String::as_str));
    edits_any_header(site, tag_headers) || site.list_directories().next().is_some()
}

/// A function's fetch of another path lost the rules that kept the clients of its own URL apart.
fn is_affected_by_function(site: &SiteConfig) -> bool {
    let separates_clients = |rule: &SiteRule| {
        rule.bypass == Some(true)
            || rule.ttl.is_some_and(|ttl| ttl.get().is_zero())
            || rule.set_cookie == Some(SetCookie::Pass)
            || !rule.key_cookies.is_empty()
            || !rule.key_headers.is_empty()
    };
    site.function.is_some() && site.rule.iter().any(separates_clients)
}

/// A parent could send a client's host in place of `default_host`, and its child took the headers
/// for clients as the origin's.
fn is_affected_by_hops(site: &SiteConfig) -> bool {
    let conditions = site.rule.iter().flat_map(|rule| rule.unless.iter().chain([&rule.when]));
    let tested = conditions.flat_map(|when| &when.response_header).map(|test| test.name.as_str());
    site.default_host.is_some() && !site.preserves_host()
        || edits_any_header(site, CACHING_HEADERS.into_iter().chain(tested))
}

/// Whether a rule sets or removes one of these response headers.
fn edits_any_header<'n>(site: &SiteConfig, names: impl Iterator<Item = &'n str>) -> bool {
    let names: BTreeSet<String> = names.map(str::to_ascii_lowercase).collect();
    site.rule.iter().any(|rule| {
        let patterns = HeaderPatterns::new(&rule.response_remove);
        let set = rule.response_set.iter().map(|line| split_header(line).0);
        let mut edited = set.chain(rule.response_remove.iter().map(String::as_str));
        edited.any(|name| names.contains(&name.to_ascii_lowercase()))
            || names.iter().any(|name| patterns.matches(name))
    })
}

/// A hash for each site, and an entry for each of its hosts and origins.
pub(super) fn list_entries<'s>(
    sites: impl IntoIterator<Item = &'s SiteConfig>,
) -> BTreeMap<String, u64> {
    let mut entries = BTreeMap::from([(EFFECTIVE_KEYS.to_owned(), 0)]);
    for site in sites {
        let name = &site.name;
        let rules = key_affecting_rules(&site.rule).collect::<Vec<&SiteRule>>();
        // An IP address may change with each start while the content stays the same.
        let is_name = |host: &&Address| !site.preserves_host() && !is_address(host.as_str());
        let host = site.default_host.as_ref().filter(is_name);
        let text = serde_json::to_string(&(&site.query, site.preserves_host(), host, rules));
        let mut text = text.unwrap_or_default();
        for (new, old) in OLD_RULE_KEYS {
            text = text.replace(new, old);
        }
        let mut text = text.into_bytes();
        text.extend(site.harmless_cookies.join(" ").bytes());
        text.extend(site.tag_headers.iter().flat_map(|name| format!("\n{name}").into_bytes()));
        text.extend(site.store_with_cookies.filter(|stores| !stores).map(|_| 0));
        text.extend(describe_site_buckets(site).bytes());
        text.extend(site.try_files.join(" ").bytes());
        text.extend(site.fallback_origin.iter().flat_map(|origin| origin.as_str().bytes()));
        entries.insert(name.to_string(), xxh3_64(&text));
        // Without a function, URL purges skip custom keys, so these entries must not reappear with
        // a later function.
        entries.extend(site.function.as_ref().map(|_| (format!("{name} function"), 0)));
        let hosts = site.hosts.iter().map(|host| host.as_str()).chain(site.default.then_some("*"));
        entries.extend(hosts.map(|host| (format!("{name}{HOST_SEPARATOR}{host}"), 0)));
        let origins = site.origin.iter().chain(&site.origins).chain(&site.backup_origins);
        entries.extend(origins.map(|origin| (format!("{name}{ORIGIN_SEPARATOR}{origin}"), 0)));
    }
    entries
}

/// The sites whose cached responses must not be used after a change of [`list_entries`]. Adding
/// hosts or origins, or removing one of several origins, changes nothing: all serve the same
/// content.
fn list_changed_sites<'k>(
    before: &'k BTreeMap<String, u64>,
    current: &BTreeMap<String, u64>,
) -> BTreeSet<&'k str> {
    let mut changed = BTreeSet::new();
    let mut served = BTreeSet::new();
    let mut moved = BTreeSet::new();
    for (entry, rules) in before {
        let is_same = current.get(entry) == Some(rules);
        let group = match (entry.contains(ORIGIN_SEPARATOR), is_same) {
            (false, true) => continue,
            (false, false) => &mut changed,
            (true, true) => &mut served,
            (true, false) => &mut moved,
        };
        group.insert(entry.split(' ').next().unwrap_or_default());
    }
    changed.extend(moved.difference(&served));
    changed
}

/// The sites for which a release without [`EFFECTIVE_KEYS`] may have written a personal response to
/// the disk under a shared key, or the response of the wrong origin.
fn list_untrusted_sites<'s>(
    before: &BTreeMap<String, u64>,
    sites: &'s [SiteConfig],
) -> Vec<&'s str> {
    if before.contains_key(EFFECTIVE_KEYS) {
        return Vec::new();
    }
    let has_risky_rule = |site: &SiteConfig| {
        let mut rules = site.rule.iter();
        rules.any(|rule| {
            rule.origin.is_some() || !rule.key_headers.is_empty() || !rule.key_cookies.is_empty()
        })
    };
    let existing = sites.iter().filter(|site| before.contains_key(site.name.as_str()));
    let risky = existing.filter(|site| {
        site.function.is_some() || site.default_ttl.is_some() || has_risky_rule(site)
    });
    risky.map(|site| site.name.as_str()).collect()
}

/// The rules that affect cache keys or the requests to origins.
fn key_affecting_rules(rules: &[SiteRule]) -> impl Iterator<Item = &SiteRule> {
    rules.iter().filter(|rule| {
        let lists: [&[String]; 4] =
            [&rule.key_headers, &rule.key_cookies, &rule.request_set, &rule.request_remove];
        rule.affects_key()
            || rule.cookies.is_some()
            || rule.forward_auth.as_ref().is_some_and(|auth| !auth.copy_headers.is_empty())
            || rule.query.is_some()
            || rule.try_files.is_some()
            || rule.origin.is_some()
            || lists.iter().any(|list| !list.is_empty())
    })
}

/// Describes the buckets that `site` defines; empty if there is none.
fn describe_site_buckets(site: &SiteConfig) -> String {
    if site.s3.is_none() && site.upstream.iter().all(|upstream| upstream.s3.is_none()) {
        return String::new();
    }
    let origins = site.ordered_origins().into_iter();
    origins.filter_map(|origin| site.find_upstream(origin)?.describe_bucket()).collect()
}

/// A fingerprint for each `[[origin]]` that is a bucket.
fn hash_buckets(config: &EdgeConfig) -> BTreeMap<String, u64> {
    let entries = config.origin.iter().filter_map(|origin| {
        let hash = xxh3_64(origin.describe_bucket()?.as_bytes());
        Some((format!("{BUCKET_PREFIX}{}", origin.name), hash))
    });
    entries.collect()
}

/// The sites with an `[[origin]]` whose fingerprint differs from that in `before`.
fn list_moved_sites<'c>(before: &BTreeMap<String, u64>, config: &'c EdgeConfig) -> Vec<&'c str> {
    let current = hash_buckets(config);
    let has_moved = |site: &&SiteConfig| {
        let mut entries =
            site.ordered_origins().into_iter().map(|name| format!("{BUCKET_PREFIX}{name}"));
        entries.any(|entry| before.get(&entry) != current.get(&entry))
    };
    config.site.iter().filter(has_moved).map(|site| site.name.as_str()).collect()
}
