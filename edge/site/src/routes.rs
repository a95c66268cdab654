//! Routes: rules whose `rewrite` applies only on the way to their `origin`.

use std::borrow::Cow;
use std::sync::Arc;

use meridian_config::edge::Site as SiteConfig;
use meridian_config::site_rule::SiteRule;
use meridian_edge_access::rewrite::Rewrite;
use meridian_edge_access::target::{RequestUrl, split_query};
use meridian_edge_base::message::destination::normalize_path;
use meridian_edge_upstream::server::Upstream;

use crate::fingerprint::aliases::PathAliases;
use crate::overlaps::{Mount, Overlap};

/// The route of one rule.
pub struct Route {
    /// The index of its rule.
    pub rule: usize,
    pub rewrite: Rewrite,
    overlaps: Box<[Overlap]>,
}

/// How the URLs of a site map to the paths of its origins.
#[derive(Default)]
pub struct Routes {
    /// The route of each rule; empty if no rule has one.
    pub(crate) by_rule: Box<[Option<Route>]>,
    /// The overlaps of requests without a route, by the name of their origin, if it has any.
    direct: Box<[(String, Box<[Overlap]>)]>,
    has_overlaps: bool,
    pub(crate) aliases: PathAliases,
}

impl Routes {
    #[inline]
    pub const fn has_overlaps(&self) -> bool {
        self.has_overlaps
    }

    pub(crate) fn list_overlaps<'r>(
        &'r self,
        route: Option<&'r Route>,
        origin: &Upstream,
    ) -> &'r [Overlap] {
        if let Some(route) = route {
            return &route.overlaps;
        }
        let direct = self.direct.iter().find(|(name, _)| *name == origin.name);
        direct.map_or(&[], |(_, overlaps)| overlaps)
    }
}

/// `origins` are those of [`SiteConfig::ordered_origins`]. Blocks if one is a directory.
pub(crate) fn build_routes(site: &SiteConfig, origins: &[Arc<Upstream>]) -> Routes {
    let names = site.ordered_origins();
    let find = |name| origins.get(names.iter().position(|candidate| *candidate == name)?);
    let general = site.primary_origins().chain(&site.backup_origins).chain(&site.fallback_origin);
    let mut mounts: Vec<_> =
        general.filter_map(find).map(|origin| Mount::new(origin, None, None)).collect();
    let rewrites: Vec<_> = site.rule.iter().map(compile_route).collect();
    for (index, (rule, rewrite)) in site.rule.iter().zip(&rewrites).enumerate() {
        let named = rule.origin.iter().chain(&rule.fallback_origin).filter_map(find);
        mounts.extend(named.map(|origin| Mount::new(origin, Some(index), rewrite.as_ref())));
    }
    let routes = rewrites.into_iter().enumerate().map(|(index, rewrite)| {
        let mount = mounts.iter().find(|mount| mount.rule == Some(index))?;
        Some(Route { rule: index, rewrite: rewrite?, overlaps: mount.list_overlaps(&mounts) })
    });
    let by_rule: Box<[_]> =
        if mounts.iter().any(Mount::is_route) { routes.collect() } else { Box::default() };
    // For every origin, since a later rule can cancel the rewrite of a route.
    let direct = origins
        .iter()
        .map(|origin| (origin.name.clone(), Mount::new(origin, None, None).list_overlaps(&mounts)));
    let direct: Box<[_]> = direct.filter(|(_, overlaps)| !overlaps.is_empty()).collect();
    let has_overlaps =
        !direct.is_empty() || by_rule.iter().flatten().any(|route| !route.overlaps.is_empty());
    let mut aliases = PathAliases::default();
    for mount in mounts.iter().filter(|_| has_overlaps) {
        mount.add_aliases(site, &mounts, &mut aliases);
    }
    Routes { by_rule, direct, has_overlaps, aliases }
}

fn compile_route(rule: &SiteRule) -> Option<Rewrite> {
    let to = rule.rewrite.as_deref().filter(|_| rule.is_route())?;
    Rewrite::new(to, &normalize_paths(rule).when)
}

/// What `origin` gets after its base path, for a client's `host` and `target`.
#[inline]
pub fn route_target<'t>(
    route: Option<&Route>,
    origin: &Upstream,
    host: Option<&str>,
    target: &'t str,
) -> Cow<'t, str> {
    match route {
        Some(route) => route.rewrite.target(&split_url(origin, host, target)).into(),
        None => target.into(),
    }
}

/// The parts of a URL that a route to `origin` can use. No template has the scheme.
pub fn split_url<'t>(origin: &Upstream, host: Option<&'t str>, target: &'t str) -> RequestUrl<'t> {
    let (path, query) = split_query(target);
    let query = query.filter(|_| origin.bucket.is_none()); // not in the cache key of a bucket
    RequestUrl { scheme: "http", host: host.unwrap_or_default(), path, query }
}

/// `rule` with its path patterns normalized as in cache keys.
pub(crate) fn normalize_paths(rule: &SiteRule) -> SiteRule {
    let mut rule = rule.clone();
    for path in &mut rule.when.path {
        let normalized = normalize_path(path.as_str()).parse();
        *path = normalized.unwrap_or_else(|_invalid| path.clone());
    }
    rule
}
