//! Keeps the responses of sites that a new control plane lacks: a restore may bring them back.
//!
//! # Invariants
//! - An absent site serves no request, but receives every purge.
//! - The next site of its name is compared with it, like any new version.
//! - It stays in the journal, so a process that starts without it purges it.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_control_wire::selector::Selector;
use meridian_edge_proxy::site::Sites;
use meridian_edge_proxy::state::Edge;

use crate::control_plane::site_updates::{SITE_PREFIX, SiteRegistry, journal};

impl SiteRegistry {
    /// Call it before removing the sites that are not in `keys`. It skips those that the file has
    /// too, since that version would serve their responses.
    pub(super) fn keep_absent_sites(&self, edge: &Edge, keys: &BTreeSet<String>) {
        let managed = self.managed.lock();
        let file = self.file.load_full();
        let in_file: BTreeSet<_> = file.site.iter().map(|site| site.name.as_str()).collect();
        let mut config = self.merged_config(&managed);
        config.site.retain(|site| {
            let name = site.name.as_str();
            !in_file.contains(name) && !keys.contains(&format!("{SITE_PREFIX}{name}"))
        });
        if config.site.is_empty() {
            return;
        }
        // Built again, because the running versions would hold their connections and stamps.
        let built = self.build_sites(&config, &edge.settings().upstreams, &edge.clock, None, false);
        let Ok(absent) = built else { return }; // their removal purges them
        // Only one set, which bounds it and keeps its hosts distinct.
        let earlier = self.absent.swap(Arc::new(absent));
        let gone = earlier.all().iter().filter(|site| !managed.contains_key(&site.name));
        gone.clone().for_each(|site| edge.purger.purge_site(&site.name));
        if edge.journal.tracks_meta() {
            edge.journal.update_key_rules(&journal::list_entries(gone), &journal::list_entries([]));
        }
    }

    /// Call it before purging the running sites: a site that returns joins those first.
    pub(crate) fn purge_absent_sites(
        &self,
        edge: &Edge,
        site: Option<&str>,
        selectors: &[Selector],
        soft: bool,
    ) {
        self.awaited.lock().defer_purge(edge, selectors, soft);
        let absent = self.absent.load();
        if absent.all().is_empty() {
            return;
        }
        edge.purger.purge(&absent, site, selectors, soft);
        // The tags of a plugin are limited to the site that serves its host in the meantime.
        let Some(name) = site else { return };
        let running = edge.sites.load();
        for missing in absent.all() {
            let hosts = missing.config.hosts.iter();
            let mut serving = hosts.filter_map(|host| running.route(|| Some(host.as_str())));
            if serving.any(|site| site.name == name) {
                edge.purger.purge(&absent, Some(&missing.name), selectors, soft);
            }
        }
    }

    pub(super) fn forget_returned_sites(&self, running: &Sites) {
        let mut absent = self.absent.load().all().to_vec();
        absent.retain(|site| running.by_name(&site.name).is_none());
        self.absent.store(Arc::new(Sites::new(absent)));
    }
}
