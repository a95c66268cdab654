//! The hosts that purges have named, each with the site that got these purges.
//!
//! A site without `preserve_host` shares its responses between hosts. If it gets a host, it would
//! serve them under URLs that were purged at another site, so it is purged then. That applies only
//! to hosts that it lists: otherwise, removing a site would empty the cache of the default site.

use std::collections::{BTreeMap, BTreeSet};

use meridian_config::edge::Site as SiteConfig;
use meridian_control_wire::selector::Selector;
use meridian_control_wire::site_purge::find_host;
use meridian_edge_cache::purge::journal::PurgeJournal;
use parking_lot::Mutex;

use crate::site::Sites;

/// Beyond this, only hosts that a site lists are added.
const MAX_HOSTS: usize = 10_000;
const MAX_HOST_LENGTH: usize = 253;

/// Among the site entries of the journal. It names no site, so earlier releases just remove it.
const ENTRY_PREFIX: &str = " purged host ";

#[derive(Default)]
pub struct PurgedHosts {
    /// The name of the site by host; empty if no site had it.
    owners: Mutex<BTreeMap<String, String>>,
}

impl PurgedHosts {
    /// Call it before applying a purge of `selectors`.
    pub fn record_purge(&self, sites: &Sites, selectors: &[Selector], journal: &PurgeJournal) {
        let mut owners = self.owners.lock();
        for host in selectors.iter().filter_map(find_host) {
            let has_room = owners.len() < MAX_HOSTS || sites.by_host(&host).is_some();
            if !has_room || host.len() > MAX_HOST_LENGTH || owners.contains_key(&host) {
                continue;
            }
            let owner = find_owner(sites, &host);
            journal.update_key_rules(&BTreeMap::new(), &[format_entry(&host, owner)].into());
            owners.insert(host, owner.to_owned());
        }
    }

    /// Those of `sites` that have missed a purge of a host that they list. The hosts of `absent` sites
    /// are expected back there.
    pub fn list_outdated_sites(&self, sites: &Sites, absent: &Sites) -> BTreeSet<String> {
        let owners = self.owners.lock();
        let present = owners.iter().filter(|(_, owner)| absent.by_name(owner).is_none());
        let outdated = present.filter_map(|(host, owner)| {
            sites.by_host(host).filter(|site| has_missed(&site.config, owner))
        });
        outdated.map(|site| site.name.clone()).collect()
    }

    /// Whether `site`, which is not running yet, has missed a purge of a host that it lists.
    pub fn is_outdated(&self, site: &SiteConfig) -> bool {
        let owners = self.owners.lock();
        let mut purged = site.hosts.iter().filter_map(|host| owners.get(host.as_str()));
        purged.any(|owner| has_missed(site, owner))
    }

    /// Call it after purging the outdated sites.
    pub fn record_moves(&self, sites: &Sites, absent: &Sites, journal: &PurgeJournal) {
        for (host, owner) in self.owners.lock().iter_mut() {
            let new = find_owner(sites, host);
            if owner.as_str() != new && absent.by_name(owner).is_none() {
                let old = [format_entry(host, owner)].into();
                journal.update_key_rules(&old, &[format_entry(host, new)].into());
                new.clone_into(owner);
            }
        }
    }

    /// Restores the hosts of an earlier process, and removes them from its journal `entries`.
    pub fn take_entries(&self, entries: &mut BTreeMap<String, u64>) {
        let mut owners = self.owners.lock();
        entries.retain(|entry, _| {
            let parts = entry.strip_prefix(ENTRY_PREFIX).and_then(|rest| rest.split_once(' '));
            owners.extend(parts.map(|(owner, host)| (host.to_owned(), owner.to_owned())));
            parts.is_none()
        });
    }
}

/// Whether `site` may have responses that the purges of a host at `owner` should have removed.
fn has_missed(site: &SiteConfig, owner: &str) -> bool {
    site.name.as_str() != owner && !site.preserves_host()
}

fn find_owner<'s>(sites: &'s Sites, host: &str) -> &'s str {
    sites.route(|| Some(host)).map_or("", |site| site.name.as_str())
}

fn format_entry(host: &str, owner: &str) -> (String, u64) {
    (format!("{ENTRY_PREFIX}{owner} {host}"), 0)
}
