//! Cache keys: site, scheme, method class, host if it is forwarded, path and normalised query. All
//! variants that `Vary` selects share one key. If a rule has rewritten the path, the client's path
//! follows ([`ClientTargets`]).
//!
//! # Invariants
//! - Targets that RFC 3986 §6.2.2 calls equivalent have one [`Resource`], so a purge covers them all.
//! - The key has the escapes that upstream gets, so that a response is never stored under a target
//!   that did not produce it.
//! - Parts cannot be confused: they are separated by bytes that no target contains.

use std::borrow::Borrow;
use std::cell::RefCell;
use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use memchr::memchr;
use meridian_config::query::Query;
use meridian_edge_base::message::host::normalize_authority;
use meridian_edge_base::message::proxy_headers::PublicUrl;
use meridian_edge_url::key_query::{is_keyed, parameter_name, write_escapes, write_query};
use meridian_edge_url::target::normalise;

use crate::purge::client_targets::ClientTargets;
use crate::purge::selector::{Resource, TARGET_SEPARATOR};

/// Separates a key from the name of an entry that belongs to it, such as a slice. No target
/// contains it.
const SUBKEY_SEPARATOR: u8 = b'\n';

/// Marks a function's custom key as replacing the query ([`widen_to_path`]).
pub const REPLACES_QUERY: char = '#';

/// Precedes the part that a function adds to a key.
const FUNCTION_LABEL: &str = ";function=";

/// Precedes the `X-Forwarded-Host` of the fetch, if that is not the usual one.
const HOST_LABEL: &str = ";host=";

/// Precedes the name of each of `key_cookies`, which its values follow.
pub const COOKIE_LABEL: &str = ";cookie=";

/// Starts that part for an entry of the Cache API.
pub const CACHE_API_PREFIX: &str = "cache-";

/// The subkey of an error page, within the key of its URL.
pub const ERROR_PAGE: &str = "error-page";

/// A cache key. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct CacheKey(Arc<str>);

impl CacheKey {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The key of a dependent entry, such as a slice. A purge of this key's resource covers both.
    pub fn subkey(&self, name: impl fmt::Display) -> Self {
        Self(Arc::from(format!("{}{}{name}", self.0, char::from(SUBKEY_SEPARATOR))))
    }

    /// The key of slice number `index`, counted from 0.
    pub fn for_slice(&self, size: u64, index: u64) -> Self {
        self.subkey(format_args!("{size}.{index}"))
    }

    /// The resource that is stored under this key.
    pub fn resource(&self) -> Resource<'_> {
        resource(&self.0)
    }
}

/// The resource of a key. It has no scheme, so a purge covers both HTTP and HTTPS.
pub fn resource(key: &str) -> Resource<'_> {
    let key = key
        .get(..memchr(SUBKEY_SEPARATOR, key.as_bytes()).unwrap_or(key.len()))
        .unwrap_or_default();
    let (site, rest) = split_at_space(key);
    let (_scheme, rest) = split_at_space(rest);
    let (host, target) = split_at_space(rest);
    Resource { site, host, target }
}

/// Whether `key` was made by [`CacheKey::subkey`].
pub fn is_subkey(key: &str) -> bool {
    memchr(SUBKEY_SEPARATOR, key.as_bytes()).is_some()
}

/// The key that `key` belongs to, and the name of the subkey if it is one.
pub fn split_subkey(key: &str) -> (&str, Option<&str>) {
    key.split_once(char::from(SUBKEY_SEPARATOR))
        .map_or((key, None), |(key, name)| (key, Some(name)))
}

/// The site of `key`, if it is the key of a Cache API entry.
pub fn find_cache_api_site(key: &str) -> Option<&str> {
    let (site, rest) = split_at_space(key);
    let (scheme, _rest) = split_at_space(rest);
    let label_start = scheme.bytes().rposition(|byte| byte == b';')?;
    let part = scheme.get(label_start..)?.strip_prefix(FUNCTION_LABEL)?;
    part.starts_with(CACHE_API_PREFIX).then_some(site)
}

/// `key` without the values of its cookies, and the names of those that have a value. `None`: no
/// cookie is part of it.
pub fn remove_cookie_values(key: &str) -> Option<(String, Vec<&str>)> {
    let (site, rest) = split_at_space(key);
    let (labels, url) = split_at_space(rest);
    let (start, cookies) = labels.split_once(COOKIE_LABEL)?;
    let mut plain = format!("{site} {start}");
    let mut names = Vec::new();
    for part in cookies.split(COOKIE_LABEL) {
        let (cookie, later_labels) = part.split_at(part.find(';').unwrap_or(part.len()));
        names.extend(cookie.split_once('=').map(|(name, _)| name));
        plain.push_str(later_labels);
    }
    plain.extend([" ", url]);
    Some((plain, names))
}

/// The client scheme of a key.
pub fn scheme(key: &str) -> &'static str {
    let (_site, rest) = split_at_space(key);
    if rest.starts_with("https") { "https" } else { "http" }
}

/// Splits at the first space.
fn split_at_space(text: &str) -> (&str, &str) {
    let at = text.bytes().position(|byte| byte == b' ').unwrap_or(text.len());
    (text.get(..at).unwrap_or_default(), text.get(at + 1..).unwrap_or_default())
}

/// Normalises the beginning of a path in the same way as keys. An incomplete encoding at the end is
/// dropped, so that the result is still a prefix of every matching path.
pub fn normalize_prefix(text: &str) -> String {
    let tail_start = text.len().saturating_sub(2);
    let offset = text.as_bytes().iter().skip(tail_start).position(|byte| *byte == b'%');
    let mut out = String::with_capacity(text.len());
    normalise(
        &mut out,
        offset.map_or(text, |offset| text.get(..tail_start + offset).unwrap_or(text)),
    );
    out
}

impl From<&str> for CacheKey {
    #[inline]
    fn from(text: &str) -> Self {
        Self(Arc::from(text))
    }
}

impl Borrow<str> for CacheKey {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for CacheKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Parts of a key.
#[derive(Debug, Clone, Copy)]
pub struct KeyParts<'a> {
    pub site: &'a str,
    pub scheme: &'a str,
    /// Only if the site forwards the client's host upstream.
    pub host: Option<&'a str>,
    /// The normalised path.
    pub path: &'a str,
    pub query: Option<&'a str>,
}

thread_local! {
    static BUFFER: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Passes a thread-local buffer for a key, so that a lookup does not allocate.
pub fn with_key_buffer<T>(use_buffer: impl FnOnce(&mut String) -> T) -> T {
    BUFFER.with_borrow_mut(use_buffer)
}

/// Writes the key of `parts` into `into`, after clearing it. For tests: requests use
/// [`write_key_with`].
///
/// The key has no method: only responses to GET and HEAD are cached, and they share an entry.
pub fn write_key(into: &mut String, parts: &KeyParts<'_>, rules: &Query) {
    let path = &meridian_edge_base::message::destination::normalize_path(parts.path);
    write_key_with(into, &KeyParts { path, ..*parts }, rules, |_| {});
}

/// Like `write_key`. `write_extra` may write text without spaces next to the scheme, which purges
/// ignore.
pub fn write_key_with(
    out: &mut String,
    parts: &KeyParts<'_>,
    rules: &Query,
    write_extra: impl FnOnce(&mut String),
) {
    out.clear();
    out.push_str(parts.site);
    out.push(' ');
    out.push_str(parts.scheme);
    write_extra(out);
    out.push(' ');
    if let Some(host) = parts.host {
        out.push_str(&normalize_authority(host));
    }
    out.push(' ');
    out.push_str(parts.path);
    if let Some(query) = parts.query {
        write_query(out, query, rules);
    }
}

/// Appends the client's targets to a key, if the request was rewritten.
#[inline]
pub fn add_client_targets(out: &mut String, targets: Option<&ClientTargets>) {
    if let Some(targets) = targets {
        out.push(TARGET_SEPARATOR);
        out.push_str(targets.as_str());
    }
}

/// Adds a function's custom key to the part of the key that purges ignore.
pub fn add_function_key(key: &mut String, suffix: &str) {
    if suffix.contains(REPLACES_QUERY) {
        *key = widen_to_path(key);
    }
    add_to_scheme(key, FUNCTION_LABEL, suffix);
}

/// The key without its host, and with a placeholder query that no request can have. A purge of any
/// URL with that path also matches it.
pub fn widen_to_path(key: &str) -> String {
    let (site, rest) = split_at_space(key);
    let mut wide = format!("{site} {} ", split_at_space(rest).0);
    wide.extend(resource(key).split_targets().flat_map(|target| [" ", target.path(), "?#"]));
    wide
}

/// Adds the unusual escapes of `target` to the part of the key that purges ignore. Call it before
/// [`add_function_key`].
pub fn add_escapes(key: &mut String, target: &str, rules: &Query) {
    let mut label = String::new();
    write_escapes(&mut label, target, rules);
    add_to_scheme(key, &label, "");
}

/// Adds a host to the part of the key that purges ignore. Call it before [`add_function_key`].
pub fn add_forwarded_host(key: &mut String, host: &str) {
    add_to_scheme(key, HOST_LABEL, host);
}

/// The host for which a response was fetched, if its key names one.
pub fn find_host(key: &str) -> Option<&str> {
    let host = resource(key).host;
    if !host.is_empty() {
        return Some(host);
    }
    let (labels, _) = split_at_space(split_at_space(key).1);
    labels.split_once(HOST_LABEL)?.1.split(';').next()
}

/// Adds a trusted proxy's port and prefix to the part of the key that purges ignore. Call it before
/// [`add_function_key`].
pub fn add_public_url(key: &mut String, url: &PublicUrl) {
    if let Some(port) = url.custom_port() {
        add_to_scheme(key, ";port=", &port.to_string());
    }
    if let Some(prefix) = url.prefix() {
        add_to_scheme(key, ";prefix=", prefix);
    }
}

fn add_to_scheme(key: &mut String, label: &str, value: &str) {
    let scheme_end = key.match_indices(' ').nth(1).map(|(at, _)| at);
    if let Some(at) = scheme_end {
        key.insert_str(at, value);
        key.insert_str(at, label);
    }
}

/// `target` without the parameters that the site excludes from the key; `None` if it excludes none.
pub fn strip_unkeyed(target: &str, rules: &Query) -> Option<String> {
    if rules.keep.is_none() && rules.drop.is_empty() {
        return None;
    }
    let (path, query) = target.split_once('?')?;
    let mut out = path.to_owned();
    let keyed = query.split('&').filter(|text| is_keyed(rules, &parameter_name(text), text));
    for (n, parameter) in keyed.enumerate() {
        out.push(if n == 0 { '?' } else { '&' });
        out.push_str(parameter);
    }
    Some(out)
}

/// The normalised parameters of `query` that the site excludes from the key, apart from those whose
/// name is in the query `present`.
pub fn list_dropped(query: &str, rules: &Query, present: &str) -> String {
    if rules.keep.is_none() && rules.drop.is_empty() {
        return String::new();
    }
    let present: HashSet<_> = present.split('&').map(parameter_name).collect();
    let mut dropped = String::new();
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let decoded = parameter_name(parameter);
        if !is_keyed(rules, &decoded, parameter) && !present.contains(&decoded) {
            dropped.push_str(if dropped.is_empty() { "" } else { "&" });
            normalise(&mut dropped, parameter);
        }
    }
    dropped
}

#[cfg(test)]
mod tests {
    use proptest::strategy::Strategy;

    use super::*;

    fn key(path: &str, query: Option<&str>, rules: &Query) -> String {
        let mut into = String::new();
        let parts = KeyParts { site: "s", scheme: "http", host: None, path, query };
        write_key(&mut into, &parts, rules);
        into
    }

    #[test]
    fn equivalent_targets_share_a_key() {
        let rows = [
            ("/a", "/a", true),
            ("/%61", "/a", true),
            ("/%7euser", "/~user", true),
            ("/%e2%82%ac", "/%E2%82%AC", true),
            ("/a%2fb", "/a/b", false), // an encoded slash is data, not structure
            ("/a%2Fb", "/a%2fb", true),
            ("/A", "/a", false),
            ("/a%zz", "/a%ZZ", false), // not an encoding: kept unchanged
            ("/a%", "/a%25", false),
            ("/a%+1", "/a%01", false), // a sign is not a digit
            ("/a/%2e%2e/b", "/b", true),
            ("/a/..%2fb", "/b", false),
            ("/a/..%2fb", "/a/..%2Fb", true),
        ];
        for (one, other, same) in rows {
            let rules = Query::default();
            assert_eq!(key(one, None, &rules) == key(other, None, &rules), same, "{one} {other}");
        }
    }

    #[test]
    fn entries_of_a_key_share_its_resource() {
        let key = CacheKey::from("s http h.example /a?b");
        let slice = key.subkey(format_args!("{}.{}", 1024, 7));
        assert_eq!(slice.resource(), key.resource());
        assert_ne!(slice, key);
        assert_eq!(slice.as_str(), "s http h.example /a?b\n1024.7");
    }

    #[test]
    fn keys_name_each_place_where_clients_see_the_response() {
        let mut text = key("/b", Some("x"), &Query::default());
        let seen = ClientTargets::prepend("/c", Some(&ClientTargets::prepend("/a?x", None)));
        add_client_targets(&mut text, Some(&seen));
        let slice = CacheKey::from(text.as_str()).subkey("1024.7");
        let places = slice.resource().split_targets().map(|place| place.target).collect::<Vec<_>>();
        assert_eq!(places, ["/b?x", "/c", "/a?x"]);
        assert_eq!(ClientTargets::parse(seen.as_str()), Some(seen));
        assert_eq!(ClientTargets::parse("/c a"), None);
    }

    #[test]
    fn applies_the_sites_query_rules() {
        let rules = |keep: Option<&[&str]>, drop: &[&str], sort| Query {
            keep: keep.map(|keep| keep.iter().map(ToString::to_string).collect()),
            drop: drop.iter().map(ToString::to_string).collect(),
            sort,
        };
        let rows = [
            (rules(None, &[], false), "b=2&a=1", "?b=2&a=1"),
            (rules(None, &[], true), "b=2&a=1", "?a=1&b=2"),
            (rules(None, &[], true), "a=2&b&a=1", "?a=2&a=1&b"),
            (rules(None, &["utm_*"], false), "utm_source=x&a=1&utm_id=7", "?a=1"),
            (rules(Some(&["id"]), &[], false), "id=1&session=2", "?id=1"),
            (rules(Some(&["id"]), &[], false), "session=2", ""),
            (rules(Some(&["id"]), &[], false), "%69d=1&%69D=2", "?id=1"), // the origin reads `id`
            (rules(None, &["utm_*"], false), "%75tm_id=7&a=1", "?a=1"),
            (rules(None, &["utm_*"], false), "utm_id=7;a=1&b=2", "?utm_id=7;a=1&b=2"),
            (rules(Some(&["id"]), &[], false), "x=7;id=1", "?x=7;id=1"),
            (rules(None, &[], true), "b=1&%61=2&a=3", "?a=2&a=3&b=1"),
        ];
        for (rules, query, want) in rows {
            assert_eq!(key("/", Some(query), &rules), format!("s http  /{want}"), "{query}");
        }
    }

    #[test]
    fn lists_dropped_parameters_that_a_link_lacks() {
        let drop = Query { drop: vec!["utm_*".to_owned()], ..Query::default() };
        let keep = Query { keep: Some(vec!["id".to_owned()]), ..Query::default() };
        let rows = [
            (&drop, "utm_a=1&id=2&utm_a=%7e&utm_b", "", "utm_a=1&utm_a=~&utm_b"),
            (&drop, "utm_a=1&utm_b=2", "%75tm_a=0", "utm_b=2"),
            (&drop, "utm_a=1;id=2", "", ""), // it is in the key
            (&keep, "id=1&&x=2", "id=3", "x=2"),
            (&Query::default(), "utm_a=1", "", ""),
        ];
        for (rules, query, present, want) in rows {
            assert_eq!(list_dropped(query, rules, present), want, "{query}");
        }
    }

    #[test]
    fn keys_give_back_their_resource() {
        let rows = [
            ("/a", None, "/a"),
            ("/a b", Some("x=1 2"), "/a b?x=1 2"),
            ("/a", Some("x=?"), "/a?x=?"),
        ];
        for (path, query, target) in rows {
            let key = key(path, query, &Query::default());
            assert_eq!((scheme(&key), scheme(&key.replace("http", "https"))), ("http", "https"));
            assert_eq!(resource(&key), Resource { site: "s", host: "", target }, "{key}");
            assert_eq!(resource(&key).path(), path);
        }
    }

    #[test]
    fn purges_do_not_see_what_a_function_says() {
        let mut key = "s https;rule=a h.example /a b".to_owned();
        let before = CacheKey::from(key.as_str());
        add_function_key(&mut key, "1f");
        assert_eq!(key, "s https;rule=a;function=1f h.example /a b");
        assert_eq!((resource(&key), scheme(&key)), (before.resource(), "https"));
    }

    #[test]
    fn normalises_prefixes_of_paths() {
        let rows = [
            ("/img/", "/img/"),
            ("/%69mg/", "/img/"),
            ("/a%2fb", "/a%2Fb"),
            ("/a%2", "/a"), // every continuation begins with this
            ("/a%", "/a"),
            ("/a%2f", "/a%2F"),
            ("", ""),
        ];
        for (text, want) in rows {
            assert_eq!(normalize_prefix(text), want, "{text}");
        }
    }

    /// A character of a target, and its spelling in two places.
    fn spelled() -> impl Strategy<Value = (char, [u8; 2])> {
        let all = "abzAZ09-._~/:@!$&'()*+,;=".chars().collect::<Vec<_>>();
        (proptest::sample::select(all), [0..3_u8, 0..3_u8])
    }

    /// Writes a character plain where possible, else encoded in lower or upper case.
    fn write(character: char, spelling: u8, may_be_encoded: bool) -> String {
        match spelling {
            1 if may_be_encoded => format!("%{:02x}", u32::from(character)),
            2 if may_be_encoded => format!("%{:02X}", u32::from(character)),
            _ => character.into(),
        }
    }

    proptest::proptest! {
        #[test]
        fn keys_do_not_depend_on_the_encoding(
            text in proptest::collection::vec(spelled(), 0..24),
            query in proptest::option::of(proptest::collection::vec(spelled(), 0..24)),
            sort: bool,
        ) {
            let rules = Query { sort, ..Query::default() };
            let unreserved = |c: char| c.is_ascii_alphanumeric() || "-._~".contains(c);
            let target = |which: usize| {
                let part = |text: &[(char, [u8; 2])]| {
                    let all = text.iter().map(|(c, how)| write(*c, how[which], unreserved(*c)));
                    all.collect::<String>()
                };
                (format!("/{}", part(&text)), query.as_deref().map(part))
            };
            let [(path, said), (other_path, other_said)] = [target(0), target(1)];
            let one = key(&path, said.as_deref(), &rules);
            let other = key(&other_path, other_said.as_deref(), &rules);
            proptest::prop_assert_eq!(one.clone(), other);
            let encoded = format!("{path}%2F");
            let plain = format!("{path}/");
            proptest::prop_assert_ne!(
                key(&encoded, said.as_deref(), &rules),
                key(&plain, said.as_deref(), &rules)
            );
        }

        #[test]
        fn prefixes_of_a_path_match_its_key(
            text in "([a-zA-Z0-9/._~!-]|%[0-9a-fA-F]{2}|%){0,32}", at in 0_usize..32,
        ) {
            let mut whole = String::new();
            normalise(&mut whole, &text);
            let begins = normalize_prefix(text.get(..at.min(text.len())).unwrap());
            proptest::prop_assert!(whole.starts_with(&begins), "{whole} {begins}");
        }

        #[test]
        fn normalising_twice_changes_nothing(
            text in "([a-zA-Z0-9/._~!-]|%[0-9a-fA-F]{2}){0,32}",
        ) {
            let mut once = String::new();
            normalise(&mut once, &text);
            let mut twice = String::new();
            normalise(&mut twice, &once);
            proptest::prop_assert_eq!(once, twice);
        }
    }
}
