//! What `up` changes in a site to run it on this machine. `site put` repeats that, because edges
//! would otherwise take the same file for another site, and drop its cache.

use std::collections::BTreeSet;
use std::path::Path;

use meridian_config::edge::{Edge, Site};
use meridian_config::load::load;
use meridian_config::origin_url::OriginRef;
use meridian_config::violation::KeyPath;

use crate::cluster::Cluster;
use crate::commands::up::addresses::node_name;
use crate::commands::up::dir::locate_node_file;
use crate::commands::up::web_server::WebServer;

/// Replaces the URL of `origin-1` by that name, so that `meridian net` can cut and delay it.
pub(super) fn use_link(site: &mut Site, server: &WebServer) {
    let first = site.find_main_origin().cloned();
    let is_server = |url: &str| {
        WebServer::parse(url).is_ok_and(|parsed| parsed.to_string() == server.to_string())
    };
    let Some(first) = first.filter(|first| is_server(first.as_str())) else { return };
    site.visit_origins(&KeyPath::root(""), |_, origin| {
        if *origin == first {
            *origin = OriginRef::Name(node_name("origin-1"));
        }
    });
}

/// `site` as the `up` in `dir` runs it. `None`: `up` has no site with this name and main origin.
pub(crate) fn adapt_to_up(
    site: &Site,
    explicit_keys: &BTreeSet<String>,
    cluster: &Cluster,
    dir: &Path,
) -> Option<Site> {
    let edge: Edge = load(&locate_node_file(dir, &cluster.edges.first()?.name)).ok()?;
    let local = edge.site.iter().find(|local| local.name == site.name)?;
    let origin = cluster.origins.first()?;
    if site.find_main_origin()?.as_str() == origin.name.as_str() {
        return None; // from `site get`, so it is adapted already
    }
    let mut site = site.clone();
    // For a bucket, the URL is only the endpoint.
    if origin.admin.is_none() && edge.origin.iter().all(|origin| origin.s3.is_none()) {
        use_link(&mut site, &WebServer::parse(&origin.url).ok()?);
    }
    if site.find_main_origin() != local.find_main_origin() {
        return None;
    }
    let keeps_hosts =
        !local.hosts.is_empty() && local.hosts.iter().all(|host| site.hosts.contains(host));
    site.default |= keeps_hosts && !explicit_keys.contains("default");
    let local_url = local.default_host.as_ref().map(|host| format!("http://{host}"));
    if site.preserve_host
        && !explicit_keys.contains("preserve_host")
        && site.hosts.is_empty()
        && local_url.is_some_and(|url| Some(url) == cluster.site)
    {
        site.preserve_host = false;
        site.default_host.clone_from(&local.default_host);
    }
    Some(site)
}
