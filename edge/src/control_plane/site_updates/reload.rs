//! A changed configuration file: its sites, with the origins, limits and tokens that count next to them.
//!
//! Sites that the control plane has set stay, and count more than those of the file. A file that does not fit them is
//! refused.

use std::sync::Arc;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_control_tls::client_tls::ClientTls;

use crate::control_plane::site_updates::strip_sites;
use crate::control_plane::site_updates::{Refusal, SiteBook, function_files};
use crate::error::RunError;
use crate::state::Edge;

/// What violations name if the file is valid without the sites of the control plane.
const TOGETHER: &str = "the file with the sites that were set at run time";

impl SiteBook {
    /// Makes `file` the configuration of the edge, as far as that is possible without a restart. Blocks.
    ///
    /// # Errors
    /// Why nothing has changed.
    pub(crate) fn reload(&self, edge: &Edge, file: &EdgeConfig) -> Result<(), String> {
        self.reloaded(edge, file).map_err(|refusal| refusal.to_string())
    }

    fn reloaded(&self, edge: &Edge, file: &EdgeConfig) -> Result<(), Refusal> {
        // Files may be slow: the control plane must not wait for them.
        let (last, settings) = (self.file.load_full(), edge.settings.load_full());
        let next = settings.changed(&last, file, &edge.certificate, self.cores, &edge.clock)?;
        let certificates = match &edge.tls {
            Some(tls) if last.certificate != file.certificate => {
                let files = ClientTls::open(&file.certificate).map_err(RunError::from)?;
                Some((tls, files))
            }
            Some(_) | None => None,
        };
        edge.access.apply(&file.log, file.access_log.as_ref())?;
        let named = self.named.lock();
        let before = self.with(&named);
        self.shelf.name_files(function_files(file));
        self.file.store(Arc::new(file.clone()));
        let after = self.with(&named);
        if let Err(refusal) = self.replace(edge, &before, &after, &next.upstreams, TOGETHER) {
            self.shelf.name_files(function_files(&last));
            self.file.store(Arc::clone(&last)); // before what may fail
            edge.access.apply(&last.log, last.access_log.as_ref())?;
            return Err(refusal);
        }
        *self.stripped.lock() = strip_sites(file);
        let (capacity, pinned) = (next.cache.capacity.get(), next.pinned);
        edge.settings.store(Arc::new(next));
        edge.cover_origins(&edge.sites.load());
        drop(named);
        if let Some((tls, files)) = certificates {
            tls.shown.show(files);
        }
        edge.store.resize(capacity, pinned);
        let of_disk = file.disk.as_ref().map_or(0, |disk| disk.capacity.get());
        edge.disk.iter().for_each(|disk| disk.resize(of_disk));
        edge.ghosts.resize(capacity, of_disk);
        Ok(())
    }
}
