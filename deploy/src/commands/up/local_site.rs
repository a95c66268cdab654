//! What `up` changes in a site to run it on this machine. `site put` repeats that, because edges
//! would otherwise take the same file for another site, and drop its cache. `site get` reverses it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use meridian_config::edge::{Edge, Site};
use meridian_config::load::load;
use meridian_config::network_set::NetworkSet;
use meridian_config::origin::Origin;
use meridian_config::origin_url::OriginRef;
use meridian_config::violation::KeyPath;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::commands::up::addresses::node_name;
use crate::commands::up::dir::locate_node_file;
use crate::commands::up::web_server::WebServer;

/// The name that `up` gives to the origin of its site.
const ORIGIN: &str = "origin-1";

/// The site file that `up` watches, as it was given.
pub(crate) fn find_watched_file(cluster: &Cluster) -> Option<&str> {
    cluster.content.as_deref()?.strip_prefix("site file ")
}

/// The URL or directory behind `origin-1`, if `name` is the site of the `up` in `dir`. The sample, a
/// trace and a bucket with its key have none.
pub(crate) fn find_source(name: &str, cluster: &Cluster, dir: &Path) -> Option<String> {
    let edge: Edge = load(&locate_node_file(dir, &cluster.edges.first()?.name)).ok()?;
    let has_site = edge.site.iter().any(|site| site.name.as_str() == name);
    let origin = cluster.origins.first().filter(|_| has_site)?;
    if origin.admin.is_none() {
        return edge.origin.iter().all(|origin| origin.s3.is_none()).then(|| origin.url.clone());
    }
    let config: Origin = load(&locate_node_file(dir, &origin.name)).ok()?;
    config.content.folder?.to_str().map(str::to_owned)
}

/// Replaces `origin-1` in a stored site by `source`, if it is the first origin.
pub(crate) fn restore_source(site: &mut Value, source: &str) {
    let is_first = |path: &&str| site.pointer(path).is_some_and(|origin| origin == ORIGIN);
    if ["/origin", "/origins/0", "/fallback_origin"].iter().any(is_first) {
        replace_origin(site, source);
    }
}

fn replace_origin(value: &mut Value, source: &str) {
    const KEYS: [&str; 5] = ["origin", "origins", "backup_origins", "fallback_origin", "rule"];
    match value {
        Value::String(name) if name == ORIGIN => source.clone_into(name),
        Value::Array(list) => list.iter_mut().for_each(|one| replace_origin(one, source)),
        Value::Object(table) => {
            let entries = table.iter_mut().filter(|(key, _)| KEYS.contains(&key.as_str()));
            entries.for_each(|(_, one)| replace_origin(one, source));
        }
        _ => {}
    }
}

/// Replaces the URL of `origin-1` by that name, so that `meridian net` can cut and delay it.
pub(super) fn use_link(site: &mut Site, server: &WebServer) {
    let first = site.find_main_origin().cloned();
    let is_server = |url: &str| {
        WebServer::parse(url).is_ok_and(|parsed| parsed.to_string() == server.to_string())
    };
    let Some(first) = first.filter(|first| is_server(first.as_str())) else { return };
    site.visit_origins(&KeyPath::root(""), |_, origin| {
        if *origin == first {
            *origin = OriginRef::Name(node_name(ORIGIN));
        }
    });
}

/// The networks that may purge without a token: loopback and the application's address, for its
/// purge plugin.
pub(super) fn list_purge_networks(server: Option<&WebServer>) -> NetworkSet {
    let server = server.and_then(|server| server.address.as_str().parse::<SocketAddr>().ok());
    let server = server.map(|server| server.ip()).filter(|address| !address.is_loopback());
    let networks = ["127.0.0.0/8".to_owned(), "::1".to_owned()]
        .into_iter()
        .chain(server.map(|address| address.to_string()));
    networks.filter_map(|network| network.parse().ok()).collect::<Vec<_>>().into()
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
    if site.find_main_origin().is_some_and(|main| main.as_str() == ORIGIN) {
        return None; // it is adapted already
    }
    let mut site = site.clone();
    let source = find_source(site.name.as_str(), cluster, dir);
    if let Some(source) = source {
        if !explicit_keys.contains("purge_allow") {
            site.purge_allow = list_purge_networks(WebServer::parse(&source).ok().as_ref());
        }
        if origin.admin.is_none() {
            use_link(&mut site, &WebServer::parse(&source).ok()?);
        } else if site.list_directories().any(|path| path == Path::new(&source)) {
            site.visit_origins(&KeyPath::root(""), |_, origin| {
                if origin.as_directory() == Some(Path::new(&source)) {
                    *origin = OriginRef::Name(node_name(ORIGIN));
                }
            });
            return Some(site);
        }
    }
    if site.find_main_origin()? != local.find_main_origin()? {
        return None;
    }
    let keeps_hosts =
        !local.hosts.is_empty() && local.hosts.iter().all(|host| site.hosts.contains(host));
    site.default |= keeps_hosts && !explicit_keys.contains("default");
    Some(site)
}
