//! Builds the cache key of a request. Clients, seeds, functions, purges and reports all use [`write_key`].

use http::{HeaderMap, Uri};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::http::destination::Destination;
use crate::http::proxy_headers::PublicUrl;
use crate::purge::seen_as::SeenAs;
use crate::site::rules::Matched;
use crate::site::{Site, evaluate};
use crate::store::key::{
    CacheKey, Parts, add_public_url, add_said, add_seen, resource, widen_to_path, write_key_with,
};
use crate::upstream::s3::object_path::fold_path;

/// Everything that a cache key is made of.
#[derive(Clone, Copy)]
pub(crate) struct KeyInput<'a> {
    pub(crate) scheme: &'a str,
    /// With its port. It is used only if the site passes the client's host to the origin.
    pub(crate) host: Option<&'a str>,
    pub(crate) destination: &'a Destination<'a>,
    /// After the site's rules.
    pub(crate) headers: &'a HeaderMap,
    pub(crate) matched: Matched,
    /// The client's URL, if a rule or function has changed it.
    pub(crate) seen_as: Option<&'a SeenAs>,
    /// What a trusted proxy reports.
    pub(crate) public_url: Option<&'a PublicUrl>,
    /// What a function adds.
    pub(crate) function_part: Option<&'a str>,
}

impl<'a> KeyInput<'a> {
    /// For a direct request that no rewrite or function has changed.
    #[inline]
    pub(crate) fn new(
        site: &Site,
        scheme: &'a str,
        destination: &'a Destination<'a>,
        headers: &'a HeaderMap,
        matched: Matched,
    ) -> Self {
        Self {
            scheme,
            host: if site.preserve_host { destination.authority(headers) } else { None },
            destination,
            headers,
            matched,
            seen_as: None,
            public_url: None,
            function_part: None,
        }
    }
}

/// Replaces the text of `into` by the key.
pub(crate) fn write_key(into: &mut String, site: &Site, input: &KeyInput<'_>) {
    let parts = Parts {
        site: &site.name,
        scheme: input.scheme,
        host: input.host.filter(|_| site.preserve_host),
        path: input.destination.path(),
        query: input.destination.query(),
    };
    if evaluate::is_for_bucket(site, input.matched) {
        let path = &*fold_path(parts.path);
        // Rules may treat the spellings differently, so those then share purges, but no response.
        let spelling = Some(parts.path).filter(|own| *own != path && !site.rules.is_empty());
        let parts = Parts { path, query: None, ..parts };
        write_parts(into, site, &parts, spelling, input.headers, input.matched);
    } else {
        write_parts(into, site, &parts, None, input.headers, input.matched);
    }
    add_seen(into, input.seen_as);
    if let Some(url) = input.public_url {
        add_public_url(into, url);
    }
    if let Some(part) = input.function_part {
        add_said(into, part);
    }
}

pub(crate) fn build_key(site: &Site, input: &KeyInput<'_>) -> CacheKey {
    let mut key = String::new();
    write_key(&mut key, site, input);
    CacheKey::from(key.as_str())
}

fn write_parts(
    into: &mut String,
    site: &Site,
    parts: &Parts<'_>,
    spelling: Option<&str>,
    headers: &HeaderMap,
    matched: Matched,
) {
    write_key_with(into, parts, evaluate::query(site, matched), |into| {
        if let Some(spelling) = spelling {
            into.push_str(";path=");
            into.extend(utf8_percent_encode(spelling, NON_ALPHANUMERIC));
        }
        if !matched.is_empty() {
            site.rules.write_key(into, matched, headers);
        }
        site.auth.write_key(into, headers);
    });
}

/// The keys that a purge of `target` covers. A purge does not know whether a request went to a bucket.
pub(crate) fn list_purge_keys(site: &Site, host: Option<&str>, target: &Uri) -> Vec<String> {
    let destination = Destination::resolve(target);
    let matched = evaluate::matched_by_url(site, &destination);
    let host = host.filter(|_| site.preserve_host);
    let format_key = |path: &str, query: Option<&str>| {
        let mut key = String::new();
        let parts = Parts { site: &site.name, scheme: "http", host, path, query };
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
    keys.dedup();
    keys
}

/// The path and query by which purges know `destination`.
pub(crate) fn format_purge_target(site: &Site, destination: &Destination<'_>) -> String {
    let (mut key, headers) = (String::new(), HeaderMap::new());
    let matched = evaluate::matched_by_url(site, destination);
    write_key(&mut key, site, &KeyInput::new(site, "http", destination, &headers, matched));
    resource(&key).target.to_owned()
}
