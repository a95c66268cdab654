//! Routes: rules whose `rewrite` applies only on the way to their `origin`.

use std::sync::Arc;

use meridian_config::edge::Site as SiteConfig;
use meridian_config::site_rule::SiteRule;
use meridian_edge_access::rewrite::Rewrite;
use meridian_edge_base::message::destination::normalize_path;
use meridian_edge_upstream::server::Upstream;

/// The route of one rule.
pub struct Route {
    pub(crate) rewrite: Rewrite,
    /// Whether clients also reach the route's server without a rewrite, so that access rules apply
    /// to that server's paths.
    pub(crate) shares_server: bool,
}

/// The route of each rule; empty if there is none. `origins` are those of [`SiteConfig::ordered_origins`].
pub fn build_routes(site: &SiteConfig, origins: &[Arc<Upstream>]) -> Box<[Option<Route>]> {
    if !site.rule.iter().any(SiteRule::is_route) {
        return Box::default();
    }
    let names = site.ordered_origins();
    let find = |name| origins.get(names.iter().position(|candidate| *candidate == name)?);
    let direct: Vec<_> = site.list_direct_origins().filter_map(find).collect();
    let routes = site.rule.iter().map(|rule| {
        let origin = find(rule.origin.as_ref().filter(|_| rule.is_route())?)?;
        let rewrite = Rewrite::new(rule.rewrite.as_deref()?, &normalize_paths(rule).when)?;
        Some(Route {
            rewrite,
            shares_server: direct.iter().any(|other| other.is_same_server(origin)),
        })
    });
    routes.collect()
}

/// `rule` with its path patterns normalized as in cache keys.
pub(super) fn normalize_paths(rule: &SiteRule) -> SiteRule {
    let mut rule = rule.clone();
    for path in &mut rule.when.path {
        let normalized = normalize_path(path.as_str()).parse();
        *path = normalized.unwrap_or_else(|_invalid| path.clone());
    }
    rule
}
