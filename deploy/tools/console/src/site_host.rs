//! The host of a path that a user has typed. A cluster of named sites, as from `meridian init`,
//! answers no request without one.

use meridian_config::shared::Scope;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_wire::steering::{QueryPolicies, SiteQuery};
use meridian_report::url_input::parse_url;

use crate::nodes::Nodes;

/// Max edges that are queried, one after the other, until one lists its sites.
const MAX_ATTEMPTS: usize = 3;

/// The first host of the first site. `None` if a default site answers for any host.
pub(crate) async fn find_site_host(nodes: &Nodes) -> Option<String> {
    let registry = nodes.topology().edges;
    let mut edges = nodes.connect_edges(Scope::Read);
    edges.sort_by_key(|edge| !registry.get(&edge.name).is_some_and(|view| view.is_usable()));
    for edge in edges.iter().take(MAX_ATTEMPTS) {
        if let Ok(QueryPolicies { sites }) = edge.api.get("/v1/query-policies").await {
            return select_host(&sites);
        }
    }
    None
}

fn select_host(sites: &[SiteQuery]) -> Option<String> {
    if sites.iter().any(|site| site.default) {
        return None;
    }
    sites.iter().flat_map(|site| &site.hosts).find(|host| !host.starts_with('*')).cloned()
}

/// Reads a URL as commands do, and gives a path the host of [`find_site_host`].
pub(crate) async fn complete_url(nodes: &Nodes, text: &str) -> Result<String, Problem> {
    let url = parse_url(text).map_err(|rule| Problem::new(Code::BadRequest, rule))?;
    if !url.starts_with('/') {
        return Ok(url);
    }
    Ok(match find_site_host(nodes).await {
        Some(host) => format!("http://{host}{url}"),
        None => url,
    })
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::steering::SiteQuery;

    use super::select_host;

    #[test]
    fn a_path_needs_a_host_only_without_a_default_site() {
        let hosts = vec!["*.shop.example".to_owned(), "shop.example".to_owned()];
        let mut sites = vec![SiteQuery { hosts, ..SiteQuery::default() }];
        assert_eq!(select_host(&sites).as_deref(), Some("shop.example"));
        sites.push(SiteQuery { default: true, ..SiteQuery::default() });
        assert_eq!(select_host(&sites), None);
    }
}
