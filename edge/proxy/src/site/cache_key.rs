//! Builds the cache key of a request. Clients, seeds, functions, purges and reports all use [`write_key`].

use http::{HeaderMap, Uri};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::proxy_headers::PublicUrl;
use meridian_edge_cache::purge::client_targets::ClientTargets;
use meridian_edge_cache::purge::selector::fold_target;
use meridian_edge_cache::store::key::{
    CacheKey, KeyParts, add_client_targets, add_function_key, add_public_url, resource,
    widen_to_path, write_key_with,
};
use meridian_edge_upstream::s3::object_path::fold_path;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::site::rules::RuleSet;
use crate::site::{Site, evaluate};

/// All inputs of a cache key.
#[derive(Clone, Copy)]
pub struct KeyInput<'a> {
    pub scheme: &'a str,
    /// The host with its port. Used only if the site passes the client's host to the origin.
    pub host: Option<&'a str>,
    pub destination: &'a Destination<'a>,
    /// The request headers after the site's rules were applied.
    pub headers: &'a HeaderMap,
    pub matched: RuleSet,
    /// The client's URL, if a rule or function has changed it.
    pub client_targets: Option<&'a ClientTargets>,
    /// The port and path prefix that a trusted proxy reports.
    pub public_url: Option<&'a PublicUrl>,
    /// The component that a function adds.
    pub function_part: Option<&'a str>,
}

impl<'a> KeyInput<'a> {
    /// For a direct request that no rewrite or function has changed.
    #[inline]
    pub fn new(
        site: &Site,
        scheme: &'a str,
        destination: &'a Destination<'a>,
        headers: &'a HeaderMap,
        matched: RuleSet,
    ) -> Self {
        Self {
            scheme,
            host: if site.preserve_host { destination.authority(headers) } else { None },
            destination,
            headers,
            matched,
            client_targets: None,
            public_url: None,
            function_part: None,
        }
    }
}

/// Writes the key to `out`, replacing its content.
pub fn write_key(out: &mut String, site: &Site, input: &KeyInput<'_>) {
    let parts = KeyParts {
        site: &site.name,
        scheme: input.scheme,
        host: input.host.filter(|_| site.preserve_host),
        path: input.destination.path(),
        query: input.destination.query(),
    };
    let origins = || site.list_reachable_origins(input.matched);
    if evaluate::has_files(site) && origins().any(|origin| origin.has_only_files()) {
        let is_for_bucket = site.is_for_bucket(input.matched);
        // Only a bucket reads an encoded slash as a slash.
        let is_foldable = is_for_bucket || !parts.path.contains("%2F");
        let folded = is_foldable.then(|| fold_path(parts.path));
        let path = folded.as_deref().unwrap_or(parts.path);
        // Where rules or a server may treat differently encoded paths differently, these share
        // purges but no response.
        let literal_path = Some(parts.path).filter(|literal| {
            *literal != path
                && (site.find_route(input.matched).is_some()
                    || origins().any(|origin| !origin.has_only_files())
                    || !is_for_bucket && path.contains("%25") // a directory rejects a bare `%`
                    || site.rules.separates_paths(literal, path))
        });
        let parts = KeyParts { path, query: parts.query.filter(|_| !is_for_bucket), ..parts };
        write_parts(out, site, &parts, literal_path, input.headers, input.matched);
    } else {
        write_parts(out, site, &parts, None, input.headers, input.matched);
    }
    add_client_targets(out, input.client_targets);
    if let Some(url) = input.public_url {
        add_public_url(out, url);
    }
    if let Some(part) = input.function_part {
        add_function_key(out, part);
    }
}

pub(crate) fn build_key(site: &Site, input: &KeyInput<'_>) -> CacheKey {
    let mut key = String::new();
    write_key(&mut key, site, input);
    CacheKey::from(key.as_str())
}

fn write_parts(
    out: &mut String,
    site: &Site,
    parts: &KeyParts<'_>,
    literal_path: Option<&str>,
    headers: &HeaderMap,
    matched: RuleSet,
) {
    write_key_with(out, parts, evaluate::query_policy(site, matched), |out| {
        if let Some(literal_path) = literal_path {
            out.push_str(";path=");
            out.extend(utf8_percent_encode(literal_path, NON_ALPHANUMERIC));
        }
        if !matched.is_empty() {
            site.rules.write_key(out, matched, headers);
        }
        site.auth.write_key(out, headers);
    });
}

/// The keys that a purge of `target` covers. A purge does not know which origin a request went to.
pub(crate) fn list_purge_keys(site: &Site, host: Option<&str>, target: &Uri) -> Vec<String> {
    let destination = Destination::resolve(target);
    let matched = evaluate::match_rules_by_url(site, &destination);
    let host = host.filter(|_| site.preserve_host);
    let format_key = |path: &str, query: Option<&str>| {
        let mut key = String::new();
        let parts = KeyParts { site: &site.name, scheme: "http", host, path, query };
        write_parts(&mut key, site, &parts, None, &HeaderMap::new(), matched);
        key
    };
    let mut keys = vec![format_key(destination.path(), destination.query())];
    if evaluate::has_bucket(site) {
        keys.push(format_key(&fold_path(destination.path()), None));
    }
    if site.function.is_some() {
        keys.extend(keys.clone().iter().map(|key| widen_to_path(key)));
    }
    keys.extend(keys.clone().iter().filter_map(|key| fold_key(key)));
    keys.dedup();
    keys
}

/// The key whose purge covers all encodings of the target of `key`, if that is another one.
fn fold_key(key: &str) -> Option<String> {
    let target = resource(key).target;
    Some(format!("{}{}", key.strip_suffix(target)?, fold_target(target)?))
}

/// The path and query under which purges address `destination`.
pub(crate) fn format_purge_target(site: &Site, destination: &Destination<'_>) -> String {
    let mut key = String::new();
    let headers = HeaderMap::new();
    let matched = evaluate::match_rules_by_url(site, destination);
    write_key(&mut key, site, &KeyInput::new(site, "http", destination, &headers, matched));
    resource(&key).target.to_owned()
}
