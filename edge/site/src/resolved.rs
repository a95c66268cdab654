//! Resolves what a request reads at each origin that may answer it, as URLs of the site. Access
//! rules, auth services and a guarding function check these as well as the request's own URL.
//!
//! # Invariants
//! - The path is that of [`route_target`], from which the request to the origin is built, too.
//! - A path that cannot be resolved counts as every path.

use std::borrow::Cow;

use http::{HeaderMap, Method, Uri};
use meridian_edge_access::aliases::list_roots;
use meridian_edge_access::interpretations::{Interpretations, decode_lowercase};
use meridian_edge_access::target::{PrefixMap, join_query, split_query};
use meridian_edge_base::message::destination::{Destination, normalize_path};
use meridian_edge_base::message::unkeyed_input::is_ambiguous;
use meridian_edge_upstream::s3::object_path::is_directory;
use meridian_edge_upstream::server::Upstream;

use crate::compiled::CompiledSite;
use crate::overlaps::Overlap;
use crate::routes::route_target;
use crate::rules::RuleSet;
use crate::try_files::list_candidates;

/// The file that answers for a directory of an origin such as `./public`.
const DIRECTORY_INDEX: &str = "index.html";
/// Stands for every name below a prefix.
const ANY_NAME: &str = "any-other-name";

#[derive(Default)]
pub struct Resolved {
    pub aliases: Vec<Alias>,
    /// The request may read what any URL of the site does.
    pub is_unknown: bool,
}

/// Another URL of the site with the same content.
pub struct Alias {
    pub url: Uri,
    /// Any URL of the alias's route, if that leads to all that the request's own route does. What
    /// guards all of such a route does not apply, or the site could not have an open one beside it.
    pub whole_route: Option<Uri>,
}

impl Resolved {
    pub fn new(
        site: &CompiledSite,
        matched: RuleSet,
        method: &Method,
        target: &Destination<'_>,
        headers: &HeaderMap,
    ) -> Self {
        let mut resolved = Self::default();
        resolved.add_origins(site, matched, target, headers);
        if !site.has_try_files() {
            return resolved;
        }
        // Which candidate exists is not known before the cache lookup, so all of them count.
        let candidates = list_candidates(site, matched, method, target.path());
        for candidate in candidates.iter().filter(|candidate| candidate.path != target.path()) {
            let alias = join_query(&candidate.path, target.query());
            resolved.add_alias(target, &alias, None);
            if let Some(url) = target.replace_target(&alias) {
                resolved.add_origins(site, matched, &Destination::resolve(&url), headers);
            }
        }
        resolved
    }

    /// Only the URLs that overlap with the request at a server. Files are the same for all clients.
    pub(crate) fn at_servers(
        site: &CompiledSite,
        matched: RuleSet,
        method: &Method,
        target: &Destination<'_>,
        headers: &HeaderMap,
    ) -> Self {
        let mut resolved = Self::default();
        let route = site.find_route(matched);
        for origin in site.list_reachable_origins(matched) {
            if origin.has_only_files() || site.routes.list_overlaps(route, origin).is_empty() {
                continue;
            }
            resolved.add_origin(site, matched, target, headers, origin);
            for candidate in list_candidates(site, matched, method, target.path()) {
                if let Some(url) =
                    target.replace_target(&join_query(&candidate.path, target.query()))
                {
                    resolved.add_origin(
                        site,
                        matched,
                        &Destination::resolve(&url),
                        headers,
                        origin,
                    );
                }
            }
        }
        resolved
    }

    /// Whether only the request's own URL has its content.
    #[inline]
    pub const fn is_empty(&self) -> bool {
        self.aliases.is_empty() && !self.is_unknown
    }

    fn add_origins(
        &mut self,
        site: &CompiledSite,
        matched: RuleSet,
        target: &Destination<'_>,
        headers: &HeaderMap,
    ) {
        if site.routes.has_overlaps() || is_directory(target.path()) {
            for origin in site.list_reachable_origins(matched) {
                self.add_origin(site, matched, target, headers, origin);
            }
        }
    }

    fn add_origin(
        &mut self,
        site: &CompiledSite,
        matched: RuleSet,
        target: &Destination<'_>,
        headers: &HeaderMap,
        origin: &Upstream,
    ) {
        if let Some(index) = find_index(origin, target.path()) {
            self.add_alias(target, &join_query(&index, target.query()), None);
        }
        let route = site.find_route(matched);
        let overlaps = site.routes.list_overlaps(route, origin);
        if overlaps.is_empty() || !target.path().starts_with('/') {
            return;
        }
        // Signatures and unkeyed parameters leave the query after the check.
        self.is_unknown |= route.is_some_and(|route| route.rewrite.has_query_in_path());
        let own = join_query(target.path(), target.query());
        let routed = route_target(route, origin, target.authority(headers), &own);
        let (path, query) = split_query(&routed);
        // A bucket gets no query, but conditions and auth services may depend on it.
        let query = if origin.bucket.is_some() { target.query() } else { query };
        let path = normalize_path(path);
        let index = find_index(origin, &path).map(Cow::Owned);
        for path in [Some(path), index].into_iter().flatten() {
            for overlap in overlaps {
                if let Some(alias) = self.map_path(site, overlap, &path) {
                    let route = overlap.is_wider_route.then_some(&*overlap.prefixes.client);
                    self.add_alias(target, &join_query(&alias, query), route);
                }
            }
        }
    }

    /// The path by which clients read `path` through the other side of `overlap`.
    fn map_path(&mut self, site: &CompiledSite, overlap: &Overlap, path: &str) -> Option<String> {
        let Overlap { root, prefixes: PrefixMap { client, origin }, rule, .. } = overlap;
        let is_served = |path: &[u8]| rule.is_none_or(|rule| site.rules.may_match_path(rule, path));
        let full = format!("{root}{path}");
        let is_bare = origin.strip_suffix('/') == Some(&full);
        let rest = if is_bare { Some("") } else { full.strip_prefix(origin) };
        if let Some(rest) = rest.filter(|_| origin == "/" || !is_ambiguous(&full)) {
            let alias = format!("{client}{rest}");
            let is_elsewhere = Interpretations::new(&alias).all(|path| !is_served(path));
            return (!is_elsewhere).then_some(alias);
        }
        // Some servers also take other spellings of the prefix.
        let [client, origin] = [client, origin].map(|prefix| decode_lowercase(prefix));
        let is_within = |path: Cow<'_, [u8]>| {
            path.strip_prefix(&*origin).is_some_and(|rest| is_served(&[&client, rest].concat()))
        };
        self.is_unknown |=
            !Interpretations::new(&full).all(|path| !list_roots(path).any(is_within));
        None
    }

    fn add_alias(&mut self, target: &Destination<'_>, alias: &str, whole_route: Option<&str>) {
        if split_query(alias) == (target.path(), target.query()) {
            return;
        }
        let Some(url) = target.replace_target(alias) else {
            self.is_unknown = true;
            return;
        };
        if !self.aliases.iter().any(|other| other.url == url && other.whole_route.is_none()) {
            let whole_route = whole_route
                .and_then(|prefix| target.replace_target(&format!("{prefix}{ANY_NAME}")));
            self.aliases.push(Alias { url, whole_route });
        }
    }
}

/// The path of the file that `origin` serves for `path`, if that is a directory.
pub fn find_index(origin: &Upstream, path: &str) -> Option<String> {
    if !origin.has_only_files() || !is_directory(path) {
        return None;
    }
    match &origin.bucket {
        Some(bucket) => Some(format!("{path}{}", bucket.encode_index()?)),
        None => Some(format!("{path}{DIRECTORY_INDEX}")),
    }
}
