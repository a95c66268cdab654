//! Applies a changed configuration file: its sites, origins, limits and tokens.
//!
//! Sites of the control plane stay. A file that conflicts with them, or tries to change one, is
//! rejected.

use std::sync::Arc;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_control_tls::client_tls::ClientTls;
use meridian_control_wire::site_change::DroppedPaths;
use meridian_edge_base::error::RunError;
use meridian_edge_proxy::site::Sites;
use meridian_edge_proxy::state::Edge;
use meridian_edge_upstream::server::Upstream;

use crate::control_plane::site_updates::homes::find_ignored_change;
use crate::control_plane::site_updates::journal::expire_moved_site;
use crate::control_plane::site_updates::outages::{describe_loss, find_reload_loss};
use crate::control_plane::site_updates::{
    SiteRegistry, SiteUpdateError, function_files, strip_sites,
};

/// The source named in violations if the file is only invalid together with the sites of the
/// control plane.
const MERGED_SOURCE: &str = "the file with the sites that were set at run time";

impl SiteRegistry {
    /// Makes `file` the configuration of the edge, as far as that is possible without a restart.
    /// Returns what it has purged. Blocks.
    ///
    /// # Errors
    /// If `file` is rejected. Nothing has changed then.
    pub(crate) fn reload(
        &self,
        edge: &Edge,
        file: &EdgeConfig,
    ) -> Result<Vec<DroppedPaths>, String> {
        self.try_reload(edge, file).map_err(|error| error.to_string())
    }

    /// Rejects a change that would have no effect, or would take a site offline.
    fn check_site_changes(
        &self,
        edge: &Edge,
        old: &EdgeConfig,
        new: &EdgeConfig,
    ) -> Result<(), SiteUpdateError> {
        let probed = self.probed_outages.lock().take();
        let managed = self.managed.lock();
        if let Some(site) = find_ignored_change(old, new, &managed) {
            return Err(SiteUpdateError::WrongHome(site.name.to_string()));
        }
        let mut used = new.clone();
        used.site.retain(|site| !managed.contains_key(site.name.as_str()));
        match find_reload_loss(edge, old, &used, probed.as_deref()) {
            Some(site) => Err(SiteUpdateError::Outage(describe_loss(site))),
            None => Ok(()),
        }
    }

    fn try_reload(
        &self,
        edge: &Edge,
        file: &EdgeConfig,
    ) -> Result<Vec<DroppedPaths>, SiteUpdateError> {
        // Read all files before locking `managed`: they may be slow, and control plane updates must
        // not wait for them.
        let previous = self.file.load_full();
        self.check_site_changes(edge, &previous, file)?;
        let settings = edge.settings.load_full();
        let next = settings.reload(&previous, file, &edge.certificate, self.cores, &edge.clock)?;
        let certificates = match &edge.tls {
            Some(tls) if previous.certificate != file.certificate => {
                let files = ClientTls::load_files(&file.certificate).map_err(RunError::from)?;
                Some((tls, files))
            }
            Some(_) | None => None,
        };
        edge.access_log.apply(file.access_log.as_ref())?;
        let managed = self.managed.lock();
        let before = self.merged_config(&managed);
        self.code_store.set_files(function_files(file));
        self.file.store(Arc::new(file.clone()));
        let after = self.merged_config(&managed);
        let live = edge.sites.load_full();
        let dropped =
            self.replace_sites(edge, &before, &after, &managed, &next.upstreams, MERGED_SOURCE);
        if dropped.is_err() {
            self.code_store.set_files(function_files(&previous));
            self.file.store(Arc::clone(&previous)); // first, because the next step may fail
            edge.access_log.apply(previous.access_log.as_ref())?;
            return dropped;
        }
        expire_moved_origins(edge, &live, &settings.upstreams, &next.upstreams);
        *self.stripped.lock() = strip_sites(file);
        self.report_ignored_sites(edge, &managed);
        let capacity = next.cache.capacity.get();
        let pinned = next.pin_capacity;
        edge.settings.store(Arc::new(next));
        edge.extend_timeouts(&edge.sites.load());
        drop(managed);
        if let Some((tls, files)) = certificates {
            tls.client_tls.replace_files(files);
        }
        edge.store.resize(capacity, pinned);
        let disk_capacity = file.disk.as_ref().map_or(0, |disk| disk.capacity.get());
        edge.disk.iter().for_each(|disk| disk.resize(disk_capacity));
        edge.hit_estimator.resize(capacity, disk_capacity);
        dropped
    }
}

/// Softly purges the `replaced` sites that have used an `[[origin]]` whose address has changed.
/// Fingerprints omit that address.
fn expire_moved_origins(
    edge: &Edge,
    replaced: &Sites,
    old: &[Arc<Upstream>],
    new: &[Arc<Upstream>],
) {
    let has_moved = |origin: &Arc<Upstream>| {
        old.iter().any(|one| Arc::ptr_eq(one, origin))
            && new.iter().any(|one| one.name == origin.name && one.address != origin.address)
    };
    for site in replaced.all().iter().filter(|site| site.origins.iter().any(has_moved)) {
        edge.retire_site(site);
        expire_moved_site(edge, site);
    }
}
