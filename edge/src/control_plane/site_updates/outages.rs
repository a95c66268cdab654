//! Finds the sites whose cache is their only copy, before a step that would purge all of it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_control_wire::site_change::DroppedPaths;
use meridian_edge_proxy::site::Site;
use meridian_edge_proxy::state::Edge;
use meridian_edge_semantics::time::Now;
use meridian_edge_site::fingerprint::{ALL_PATHS, Depth, compare_sites};
use meridian_edge_upstream::health_check::is_failing;
use meridian_edge_upstream::resilience::breaker::BreakerPhase;
use meridian_edge_upstream::server::Upstream;
use tokio::task::JoinSet;

use crate::control_plane::site_builder::index_origins;

/// Max sites whose origins one check probes.
const MAX_PROBED_SITES: usize = 16;
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// One page with a 500 is no outage, but one refused connection is.
pub(crate) fn is_down(origin: &Upstream, now: Now) -> bool {
    let guard = &origin.guard;
    let phase = guard.breaker(now.mono).phase;
    let failure = guard.counters.last_failure.read().filter(|last| last.failing_since.is_some());
    !guard.is_up(now.mono)
        || phase == BreakerPhase::Open
        || failure.is_some_and(|last| last.kind != "status" || phase == BreakerPhase::HalfOpen)
}

/// The names of those `sites` whose origins have all failed at their last request, and fail again
/// now. An edge learns of a recovery only from its next fetch, so the past is not enough.
pub(crate) async fn probe_outages(edge: &Edge, sites: &[Arc<Site>]) -> Vec<String> {
    let now = edge.clock.now();
    let has_failed = |origin: &Upstream| {
        let failure = origin.guard.counters.last_failure.read();
        is_down(origin, now) || failure.is_some_and(|last| last.failing_since.is_some())
    };
    let suspects = sites.iter().filter(|site| depends_on_cache(edge, site, has_failed));
    let mut names = Vec::new();
    let mut probes = JoinSet::new();
    for site in suspects.take(MAX_PROBED_SITES) {
        names.push(site.name.clone());
        for origin in list_origins(site) {
            let origin = Arc::clone(origin);
            let name = site.name.clone();
            let host = find_origin_host(site);
            probes.spawn(async move {
                (name, is_failing(&origin, host.as_deref(), PROBE_TIMEOUT).await)
            });
        }
    }
    for (site, fails) in probes.join_all().await {
        names.retain(|name| fails || *name != site);
    }
    names
}

/// The site that a reload from `old` to `new` would purge in an outage. `probed` is the result of
/// [`probe_outages`], which a signal or a watched file cannot wait for.
pub(super) fn find_reload_loss<'c>(
    edge: &Edge,
    old: &EdgeConfig,
    new: &'c EdgeConfig,
    probed: Option<&[String]>,
) -> Option<&'c str> {
    let sites = edge.sites.load();
    let now = edge.clock.now();
    let origins = index_origins(new);
    let old_sites: HashMap<_, _> = old.site.iter().map(|site| (site.name.as_str(), site)).collect();
    let lost = new.site.iter().find(|site| {
        let name = site.name.as_str();
        let is_outage = match probed {
            Some(names) => names.iter().any(|failing| failing == name),
            None => sites
                .by_name(name)
                .is_some_and(|live| depends_on_cache(edge, live, |origin| is_down(origin, now))),
        };
        let Some(before) = old_sites.get(name).filter(|_| is_outage) else { return false };
        // Allow a change of the main origin: it is the way out of an outage, and nobody can confirm
        // a save.
        before.find_main_origin() == site.find_main_origin()
            && drops_site(compare_sites(before, site, &origins, Depth::Content).into_paths(name))
    });
    lost.map(|site| site.name.as_str())
}

pub(crate) fn drops_site(dropped: Option<DroppedPaths>) -> bool {
    dropped.is_some_and(|dropped| dropped.prefixes == [ALL_PATHS])
}

pub(crate) fn describe_loss(site: &str) -> String {
    format!(
        "the origin of site {site} is down, and this would purge all pages that the cache still serves"
    )
}

fn depends_on_cache(edge: &Edge, site: &Site, is_lost: impl Fn(&Upstream) -> bool) -> bool {
    let mut origins = list_origins(site).peekable();
    if origins.peek().is_none()
        || !origins.all(|origin| origin.directory.is_none() && is_lost(origin))
    {
        return false;
    }
    let disk = edge.disk.as_ref().and_then(|disk| disk.totals());
    edge.store.stats().urls > 0 || disk.is_some_and(|totals| totals.objects > 0)
}

/// The primary and backup origins, without those of single routes.
fn list_origins(site: &Site) -> impl Iterator<Item = &Arc<Upstream>> {
    site.origins.iter().take(site.resilience.primary_count + site.config.backup_origins.len())
}

/// `None`: origins get their own authority.
fn find_origin_host(site: &Site) -> Option<String> {
    let own = site.config.hosts.iter().find(|host| site.preserve_host && !host.is_wildcard());
    site.default_host.clone().or_else(|| own.map(ToString::to_string))
}
