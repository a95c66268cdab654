//! What `up` changes in a site to run it on this machine. `site put` repeats that, because edges
//! would otherwise take the same file for another site, and drop its cache. `site get` reverses it.
//!
//! The changes that `site put` repeats:
//! - It replaces the site's *source*, a web server or a directory, by the node `origin-1`.
//! - It lets this machine purge, unless the file has `purge_allow`.
//! - It makes the site the default one, unless the file has `default`.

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

use crate::cluster::{Cluster, locate_node_file, node_name};
use crate::web_server::WebServer;

/// The name that `up` gives to the origin of its site.
pub const ORIGIN: &str = "origin-1";

/// What is behind `origin-1`.
enum Source {
    /// The URL of the user's web server.
    Server(String),
    /// The path that an origin node serves.
    Directory(String),
}

/// The site file that the `up` in `dir` watches, as it was given, if it has the site `name`.
pub(crate) fn find_watched_file<'c>(
    name: &str,
    cluster: &'c Cluster,
    dir: &Path,
) -> Option<&'c str> {
    let file = cluster.site_file()?;
    read_edge_file(cluster, dir)?.site.iter().any(|site| site.name.as_str() == name).then_some(file)
}

/// A name for a new site file in the current directory. Advice must not overwrite a file.
pub fn name_new_file() -> String {
    let numbered = (2..1_000).map(|number| format!("site-{number}.toml"));
    let mut names = ["site.toml".to_owned()].into_iter().chain(numbered);
    names.find(|name| !Path::new(name).exists()).unwrap_or_else(|| "NEW-FILE.toml".to_owned())
}

/// `site` as the `up` in `dir` runs it. `explicit_keys` are those that its file sets. `None`: it is
/// adapted already, or `up` has no site with this name and main origin.
pub fn adapt_to_up(
    site: &Site,
    explicit_keys: &BTreeSet<String>,
    cluster: &Cluster,
    dir: &Path,
) -> Option<Site> {
    let is_adapted = site.find_main_origin().is_some_and(|main| main.as_str() == ORIGIN);
    if is_adapted || cluster.origins.is_empty() {
        return None;
    }
    let edge = read_edge_file(cluster, dir)?;
    let site_of_up = edge.site.iter().find(|other| other.name == site.name)?;
    let needs_purge_allow = !explicit_keys.contains("purge_allow");

    let mut site = site.clone();
    match read_source(&edge, cluster, dir) {
        Some(Source::Server(url)) => {
            let server = WebServer::parse(&url).ok()?;
            if needs_purge_allow {
                site.purge_allow = list_purge_networks(Some(&server));
            }
            use_link(&mut site, &server);
        }
        Some(Source::Directory(path)) => {
            if needs_purge_allow {
                site.purge_allow = list_purge_networks(None);
            }
            let directory = Path::new(&path);
            // The directory identifies the site, so there are no main origins to compare.
            if site.list_directories().any(|own| own == directory) {
                rename_origins(&mut site, |origin| origin.as_directory() == Some(directory));
                return Some(site);
            }
        }
        None => {}
    }

    // With another main origin, it is a different site under the same name.
    if site.find_main_origin()? != site_of_up.find_main_origin()? {
        return None;
    }
    if !explicit_keys.contains("default") && keeps_hosts(&site, site_of_up) {
        site.default = true;
    }
    Some(site)
}

/// Whether `before` has hosts, and `site` still has them all.
fn keeps_hosts(site: &Site, before: &Site) -> bool {
    !before.hosts.is_empty() && before.hosts.iter().all(|host| site.hosts.contains(host))
}

/// If `server` is the main origin, calls it `origin-1`, so that `meridian net` can cut and delay it.
pub fn use_link(site: &mut Site, server: &WebServer) {
    let Some(main) = site.find_main_origin().cloned() else { return };
    let Ok(main_server) = WebServer::parse(main.as_str()) else { return };
    if main_server.to_string() == server.to_string() {
        rename_origins(site, |origin| *origin == main);
    }
}

/// Writes `origin-1` wherever the site or one of its rules names the source.
fn rename_origins(site: &mut Site, is_source: impl Fn(&OriginRef) -> bool) {
    site.visit_origins(&KeyPath::root(""), |_, origin| {
        if is_source(origin) {
            *origin = OriginRef::Name(node_name(ORIGIN));
        }
    });
}

/// The networks that may purge without a token: loopback and the application's address, for its
/// purge plugin.
pub fn list_purge_networks(server: Option<&WebServer>) -> NetworkSet {
    let mut networks = vec!["127.0.0.0/8".to_owned(), "::1".to_owned()];
    if let Some(server) = server
        && let Ok(address) = server.address.as_str().parse::<SocketAddr>()
        && !address.ip().is_loopback()
    {
        networks.push(address.ip().to_string());
    }
    networks.iter().filter_map(|network| network.parse().ok()).collect::<Vec<_>>().into()
}

/// The URL or directory behind `origin-1`, if `name` is the site of the `up` in `dir`.
pub fn find_source(name: &str, cluster: &Cluster, dir: &Path) -> Option<String> {
    let edge = read_edge_file(cluster, dir)?;
    if !edge.site.iter().any(|site| site.name.as_str() == name) {
        return None;
    }
    match read_source(&edge, cluster, dir)? {
        Source::Server(text) | Source::Directory(text) => Some(text),
    }
}

/// `up` writes the same site into the file of every edge, so the first one will do.
fn read_edge_file(cluster: &Cluster, dir: &Path) -> Option<Edge> {
    let edge = cluster.edges.first()?;
    load(&locate_node_file(dir, &edge.name)).ok()
}

/// `None` for what no URL or path can express: the sample, a trace, or a bucket with its key.
fn read_source(edge: &Edge, cluster: &Cluster, dir: &Path) -> Option<Source> {
    let origin = cluster.origins.first()?;
    // Only an origin that `up` has started has an admin API.
    if origin.admin.is_some() {
        let config: Origin = load(&locate_node_file(dir, &origin.name)).ok()?;
        let directory = config.content.folder?;
        return Some(Source::Directory(directory.to_str()?.to_owned()));
    }
    let is_bucket = edge.origin.iter().any(|origin| origin.s3.is_some());
    if is_bucket {
        return None;
    }
    Some(Source::Server(origin.url.clone()))
}

/// Replaces `origin-1` in a stored site by `source`, if it is the first origin.
pub fn restore_source(site: &mut Value, source: &str) {
    let first_origins =
        ["/origin", "/origins/0", "/fallback_origin"].map(|path| site.pointer(path));
    if first_origins.into_iter().flatten().any(|origin| origin == ORIGIN) {
        replace_origin(site, source);
    }
}

fn replace_origin(value: &mut Value, source: &str) {
    // Under any other key, `origin-1` is just text.
    const KEYS: [&str; 5] = ["origin", "origins", "backup_origins", "fallback_origin", "rule"];
    match value {
        Value::String(name) if name == ORIGIN => source.clone_into(name),
        Value::Array(list) => {
            for item in list {
                replace_origin(item, source);
            }
        }
        Value::Object(table) => {
            for (key, item) in table {
                if KEYS.contains(&key.as_str()) {
                    replace_origin(item, source);
                }
            }
        }
        _ => {}
    }
}
