//! Finds, once per site, where its origins and routes lead to the same paths of one server.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::path::{self, Path};

use meridian_config::edge::Site as SiteConfig;
use meridian_edge_access::aliases::list_roots;
use meridian_edge_access::interpretations::decode_lowercase;
use meridian_edge_access::rewrite::Rewrite;
use meridian_edge_access::target::PrefixMap;
use meridian_edge_base::message::destination::normalize_path;
use meridian_edge_cache::store::key::normalize_prefix;
use meridian_edge_upstream::server::Upstream;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

use crate::fingerprint::aliases::{PathAliases, intersect_prefixes};
use crate::fingerprint::paths::{ALL_PATHS, list_prefixes};

/// What the name of a directory may have, but not the path of a URL.
const NAME_ESCAPES: &AsciiSet =
    &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'%').add(b'<').add(b'>').add(b'?').add(b'`');

/// One way in which URLs of a site lead to an origin.
pub(crate) struct Mount<'a> {
    origin: &'a Upstream,
    /// The rule that names the origin; `None`: the site does.
    pub(crate) rule: Option<usize>,
    is_route: bool,
    /// The start of every path that it sends, before the base path is added.
    start: String,
    prefixes: Vec<PrefixMap>,
    /// Where the origin's `/` is at its server, without a final slash.
    roots: BTreeSet<String>,
}

/// Turns the path that one mount sends into the URL by which another reads the same.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Overlap {
    /// Precedes the path, if its origin is below the other.
    pub(crate) root: String,
    pub(crate) prefixes: PrefixMap,
    /// The rule whose path that URL must match.
    pub(crate) rule: Option<usize>,
    /// The other mount is a route that leads to all that this one does.
    pub(crate) is_wider_route: bool,
}

impl<'a> Mount<'a> {
    /// Blocks for a directory.
    pub(crate) fn new(origin: &'a Upstream, rule: Option<usize>, route: Option<&Rewrite>) -> Self {
        Self {
            origin,
            rule,
            is_route: route.is_some(),
            start: normalize_path(route.map_or("/", Rewrite::find_start)).into_owned(),
            prefixes: route.map_or_else(|| vec![PrefixMap::unchanged()], Rewrite::list_prefixes),
            roots: list_origin_roots(origin),
        }
    }

    pub(crate) const fn is_route(&self) -> bool {
        self.is_route
    }

    /// A mount without a route overlaps no route: its URLs are the paths that rules are written for.
    pub(crate) fn list_overlaps(&self, all: &[Self]) -> Box<[Overlap]> {
        let mut overlaps = BTreeSet::new();
        for other in all {
            // Add this overlap whatever the base paths are: a server may have one application below
            // several.
            if self.is_route && !other.is_route && self.origin.is_same_server(other.origin) {
                overlaps.insert(Overlap {
                    root: String::new(),
                    prefixes: PrefixMap::unchanged(),
                    rule: None,
                    is_wider_route: false,
                });
            }
            let is_comparable = if other.is_route {
                self.is_route && (self.rule != other.rule || other.prefixes.len() > 1)
            } else {
                self.is_route || self.roots.is_disjoint(&other.roots)
            };
            if is_comparable && share_paths(self.origin, other.origin) {
                self.add_overlaps(other, &mut overlaps);
            }
        }
        overlaps.into_iter().collect()
    }

    /// Adds the same overlaps by prefix, for changes of the site.
    pub(crate) fn add_aliases(&self, site: &SiteConfig, all: &[Self], aliases: &mut PathAliases) {
        if self.origin.has_only_files() {
            return; // they are the same for all clients
        }
        let list_paths = |rule: Option<usize>| match rule.and_then(|index| site.rule.get(index)) {
            Some(rule) => list_prefixes(&rule.when),
            None => [ALL_PATHS.to_owned()].into(),
        };
        let own_paths = list_paths(self.rule);
        for Overlap { root, prefixes, rule, .. } in self.list_overlaps(all) {
            let start = format!("{root}{}", self.start);
            let rest = start.strip_prefix(&prefixes.origin).unwrap_or_default();
            let read = normalize_prefix(&format!("{}{rest}", prefixes.client));
            // Without a route, only the paths below the other origin's root lead there.
            let entry = normalize_prefix(if self.is_route { ALL_PATHS } else { &prefixes.origin });
            for page in list_paths(rule).iter().filter_map(|path| intersect_prefixes(path, &read)) {
                for reader in own_paths.iter().filter_map(|path| intersect_prefixes(path, &entry)) {
                    aliases.insert(reader, page);
                }
            }
        }
    }

    fn add_overlaps(&self, other: &Self, overlaps: &mut BTreeSet<Overlap>) {
        let pairs = self.roots.iter().flat_map(|own| {
            other.roots.iter().filter_map(move |other| remove_common_root(own, other))
        });
        for (root, other_root) in pairs {
            let start = decode_lowercase(&format!("{root}{}", self.start)).into_owned();
            for PrefixMap { client, origin } in &other.prefixes {
                let origin = format!("{other_root}{}", normalize_path(origin));
                let decoded = decode_lowercase(&origin).into_owned();
                let is_wider = list_roots(&start).any(|start| start.starts_with(&decoded));
                if is_wider || list_roots(&start).any(|start| decoded.starts_with(&start)) {
                    overlaps.insert(Overlap {
                        root: root.to_owned(),
                        prefixes: PrefixMap { client: client.clone(), origin },
                        rule: other.rule,
                        is_wider_route: is_wider && other.is_route,
                    });
                }
            }
        }
    }
}

/// Both roots, relative to the higher one. `None`: neither is within the other.
fn remove_common_root<'r>(one: &'r str, other: &'r str) -> Option<(&'r str, &'r str)> {
    let strip = |long: &'r str, short: &str| {
        long.strip_prefix(short).filter(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    strip(one, other).map(|rest| (rest, "")).or_else(|| Some(("", strip(other, one)?)))
}

/// Whether a full path names the same resource at both.
fn share_paths(one: &Upstream, other: &Upstream) -> bool {
    if one.directory.is_some() || other.directory.is_some() {
        return one.directory.is_some() && other.directory.is_some();
    }
    // Two virtual hosts of one server, or two servers that both get the site's host.
    if one.has_fixed_host && other.has_fixed_host {
        return one.authority == other.authority && one.address == other.address;
    }
    one.is_same_server(other)
}

/// A directory has its path as written and without links, since a deployment may switch a link.
fn list_origin_roots(origin: &Upstream) -> BTreeSet<String> {
    let normalize = |root: &str| normalize_path(root).trim_end_matches('/').to_owned();
    let encode = |name: &[u8]| normalize(&percent_encode(name, NAME_ESCAPES).to_string());
    if let Some(bucket) = &origin.bucket {
        return [encode(bucket.format_location().as_bytes())].into();
    }
    if origin.directory.is_none() {
        return [normalize(&origin.base_path)].into();
    }
    let directory = Path::new(&origin.address);
    let paths = [path::absolute(directory), directory.canonicalize()];
    paths.into_iter().flatten().map(|path| encode(path.as_os_str().as_bytes())).collect()
}
