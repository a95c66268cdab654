//! Runs the health checks of the currently configured origins.

use std::sync::Arc;

use meridian_config::edge::Site as SiteConfig;
use meridian_config::origin_url::OriginRef;
use meridian_edge_proxy::state::Edge;
use meridian_edge_upstream::health_check::run_health_checks;
use meridian_edge_upstream::server::Upstream;
use tokio::task::{AbortHandle, JoinSet};

/// The running health checks. They stop when this is dropped.
#[derive(Default)]
pub(super) struct OriginChecks {
    running: Vec<(Arc<Upstream>, AbortHandle)>,
    tasks: JoinSet<Option<!>>,
}

impl OriginChecks {
    /// Starts and stops health checks to match `upstreams`.
    pub(super) fn sync_with(&mut self, edge: &Arc<Edge>, upstreams: &[Arc<Upstream>]) {
        self.running.retain(|(checked, task)| {
            let stays = upstreams.iter().any(|upstream| Arc::ptr_eq(upstream, checked));
            if !stays {
                task.abort();
            }
            stays
        });
        while self.tasks.try_join_next().is_some() {}
        for upstream in upstreams.iter().filter(|upstream| upstream.health_check.path.is_some()) {
            if !self.running.iter().any(|(checked, _)| Arc::ptr_eq(checked, upstream)) {
                let edge = Arc::clone(edge);
                let host = move |upstream: &Upstream| find_host(&edge, upstream);
                let task = self.tasks.spawn(run_health_checks(Arc::clone(upstream), host));
                self.running.push((Arc::clone(upstream), task));
            }
        }
    }
}

/// The `Host` for a health check of `upstream`. Computed for each check, because sites change while
/// their origins stay.
fn find_host(edge: &Edge, upstream: &Upstream) -> Option<String> {
    let sites = edge.sites.load();
    let configs = sites.all().iter().map(|site| &*site.config);
    let host = if upstream.is_shield {
        select_shield_host(configs)
    } else {
        select_origin_host(configs, &upstream.name)
    };
    host.map(str::to_owned)
}

/// A `Host` that cacheable requests of `sites` send to `origin`; `None`: the origin's own
/// authority. The origin's authority is preferred if any site sends it, since the health of an
/// origin should not depend on a single site.
fn select_origin_host<'s>(
    sites: impl Iterator<Item = &'s SiteConfig>,
    origin: &str,
) -> Option<&'s str> {
    let mut first = None;
    for site in sites {
        let is_origin =
            |name: &&OriginRef| site.find_url(name).is_none() && name.as_str() == origin;
        let owner = origin.split_once('/').map(|(owner, _)| owner);
        if owner != Some(site.name.as_str()) && !site.ordered_origins().iter().any(is_origin) {
            continue;
        }
        let host = match &site.default_host {
            Some(host) => Some(host.as_str()),
            None if site.preserves_host() => {
                site.hosts.iter().find(|host| !host.is_wildcard()).map(|host| host.as_str())
            }
            None => return None,
        };
        first = first.or(host);
    }
    first
}

/// The `Host` for checking a shield, which routes by `Host` and responds 421 to its own address,
/// unless it has a default site.
fn select_shield_host<'s>(sites: impl Iterator<Item = &'s SiteConfig>) -> Option<&'s str> {
    let mut first = None;
    for site in sites.filter(|site| site.shielded) {
        if site.default {
            return None;
        }
        first = first.or(site.hosts.first());
    }
    first.map(|host| host.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_sites(keys: &[&str]) -> Vec<SiteConfig> {
        keys.iter().map(|keys| toml::from_str(&format!("name = 's'\n{keys}")).unwrap()).collect()
    }

    #[test]
    fn origins_get_the_host_of_cacheable_requests() {
        let plain = "origins = ['o']\nhosts = ['plain.example']";
        let fixed = "origins = ['o']\nhosts = ['a.example']\ndefault_host = 'fixed.example:81'";
        let preserved = "origins = ['o']\nhosts = ['a.example', 'b.example']\npreserve_host = true";
        let any_host = "origins = ['o']\ndefault = true\npreserve_host = true";
        let backup = "origins = ['p']\nbackup_origins = ['o']\ndefault_host = 'backup.example:81'";
        let rows: [(&[&str], _); 7] = [
            (&[plain], None),
            (&[fixed, preserved], Some("fixed.example:81")),
            (&[preserved], Some("a.example")),
            (&[any_host], None),
            (&[any_host, preserved], Some("a.example")),
            (&[fixed, plain], None),
            (&["origins = ['p']", backup], Some("backup.example:81")),
        ];
        for (keys, want) in rows {
            assert_eq!(select_origin_host(parse_sites(keys).iter(), "o"), want, "{keys:?}");
        }
    }

    #[test]
    fn shields_get_a_host_that_they_serve() {
        let direct = "origins = ['o']\nhosts = ['direct.example']\nshielded = false";
        let named = "origins = ['o']\nhosts = ['a.example']";
        assert_eq!(select_shield_host(parse_sites(&[direct, named]).iter()), Some("a.example"));
        let default = "origins = ['o']\ndefault = true";
        assert_eq!(select_shield_host(parse_sites(&[named, default]).iter()), None);
    }
}
