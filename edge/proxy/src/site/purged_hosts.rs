//! The hosts that purges have named, each with the site that got these purges.
//!
//! A purge can arrive before the version of a site that has its host. So a site that gets a host is
//! purged if those purges would have covered the responses for its other hosts. That applies only
//! to hosts that it lists, or takes with a wildcard: otherwise, removing a site would empty the
//! cache of the site that its hosts fall back to.
//!
//! Once `MAX_HOSTS` hosts were purged, a running edge purges every site that gets a new host. That
//! does not cover a host that is added to the file of a stopped edge.

use std::collections::{BTreeMap, BTreeSet};

use meridian_config::edge::Site as SiteConfig;
use meridian_config::host_pattern::HostPattern;
use meridian_control_wire::selector::Selector;
use meridian_control_wire::site_purge::find_host;
use meridian_edge_cache::purge::journal::PurgeJournal;
use parking_lot::Mutex;

use crate::site::Sites;

/// Beyond this, only hosts that a site lists are added, and any other may have been purged.
const MAX_HOSTS: usize = 10_000;
const MAX_HOST_LENGTH: usize = 253;
/// The rank of a host that a site lists by name.
const EXACT: usize = usize::MAX;

/// Among the site entries of the journal. It names no site.
const ENTRY_PREFIX: &str = " purged host ";

#[derive(Default)]
pub struct PurgedHosts {
    owners: Mutex<BTreeMap<String, Owner>>,
    /// By site, the hosts of its newest version, if this edge does not run that.
    pending: Mutex<BTreeMap<String, Vec<HostPattern>>>,
}

/// The site that got the purges of a host.
struct Owner {
    /// Empty if no site had the host.
    name: String,
    /// One of them was by host or prefix, which covers all hosts of a site.
    is_site_wide: bool,
}

impl PurgedHosts {
    pub(super) fn record_purge(
        &self,
        sites: &Sites,
        selectors: &[Selector],
        journal: &PurgeJournal,
    ) {
        let mut owners = self.owners.lock();
        for selector in selectors {
            let Some(host) = find_host(selector) else { continue };
            let is_site_wide = !matches!(selector, Selector::Url(_));
            let has_room = owners.len() < MAX_HOSTS || sites.by_host(&host).is_some();
            let name = match owners.get(&host) {
                Some(known) if is_site_wide && !known.is_site_wide => known.name.clone(),
                None if has_room && host.len() <= MAX_HOST_LENGTH => {
                    find_owner(sites, &host).to_owned()
                }
                Some(_) | None => continue,
            };
            let owner = Owner { name, is_site_wide };
            journal.update_key_rules(&BTreeMap::new(), &[format_entry(&host, &owner)].into());
            owners.insert(host, owner);
        }
    }

    /// Sets the `hosts` of a version of `site` that is rejected or waits for its function.
    pub fn set_pending(&self, site: &str, hosts: Option<Vec<HostPattern>>) {
        let mut pending = self.pending.lock();
        pending.remove(site);
        pending.extend(hosts.map(|hosts| (site.to_owned(), hosts)));
    }

    /// The names of the sites that have `host` in such a version.
    pub(super) fn list_pending_sites(&self, sites: &Sites, host: &str) -> Vec<String> {
        let pending = self.pending.lock();
        // A version that claims the host of another site must not get the purges of that one. But
        // if that site is behind too, it may have given up the host.
        if sites.by_host(host).is_some_and(|site| !pending.contains_key(&site.name)) {
            return Vec::new();
        }
        let found = pending.iter().filter(|(_, hosts)| hosts.iter().any(|own| own.matches(host)));
        found.map(|(site, _)| site.clone()).collect()
    }

    /// Those of `sites` that have missed a purge of one of their hosts.
    pub fn list_outdated_sites(&self, sites: &Sites) -> BTreeSet<String> {
        let owners = self.owners.lock();
        let outdated = owners.iter().filter_map(|(host, owner)| {
            sites.route(|| Some(host)).filter(|site| has_missed(&site.config, host, owner, sites))
        });
        outdated.map(|site| site.name.clone()).collect()
    }

    /// Whether `site`, which is not among `sites` yet, has missed a purge of one of its hosts.
    pub fn is_outdated(&self, site: &SiteConfig, sites: &Sites) -> bool {
        self.may_get_unrecorded_host(site, sites)
            || self.owners.lock().iter().any(|(host, owner)| has_missed(site, host, owner, sites))
    }

    /// Whether `site` has a host that it lacks in `sites`, and whose purges may have found no room.
    pub fn may_get_unrecorded_host(&self, site: &SiteConfig, sites: &Sites) -> bool {
        self.owners.lock().len() >= MAX_HOSTS
            && site.hosts.iter().any(|host| {
                sites.by_host(host.as_str()).is_none_or(|old| old.name != site.name.as_str())
            })
    }

    /// Call it after purging the outdated sites.
    pub fn record_moves(&self, sites: &Sites, journal: &PurgeJournal) {
        for (host, owner) in self.owners.lock().iter_mut() {
            let new = find_owner(sites, host);
            if owner.name != new {
                let old = [format_entry(host, owner)].into();
                new.clone_into(&mut owner.name);
                journal.update_key_rules(&old, &[format_entry(host, owner)].into());
            }
        }
    }

    /// Restores the hosts of an earlier process, and removes them from its journal `entries`.
    pub fn take_entries(&self, entries: &mut BTreeMap<String, u64>) {
        let mut owners = self.owners.lock();
        entries.retain(|entry, value| {
            let parts = entry.strip_prefix(ENTRY_PREFIX).and_then(|rest| rest.split_once(' '));
            owners.extend(parts.map(|(name, host)| {
                (host.to_owned(), Owner { name: name.to_owned(), is_site_wide: *value != 0 })
            }));
            parts.is_none()
        });
    }
}

/// Whether `site` may have responses that the purges of `host` at `owner` should have removed.
fn has_missed(site: &SiteConfig, host: &str, owner: &Owner, sites: &Sites) -> bool {
    if site.name.as_str() == owner.name || !owner.is_site_wide && site.preserves_host() {
        return false;
    }
    let Some(rank) = rank_match(site, host) else { return false };
    if rank == EXACT || owner.name.is_empty() {
        return true;
    }
    sites.by_name(&owner.name).is_some_and(|former| match rank_match(&former.config, host) {
        Some(former_rank) => former_rank < rank,
        None => former.config.default,
    })
}

/// How specific the best of the site's patterns for `host` is.
fn rank_match(site: &SiteConfig, host: &str) -> Option<usize> {
    let matching = site.hosts.iter().filter(|pattern| pattern.matches(host));
    matching.map(|it| if it.is_wildcard() { it.as_str().len() } else { EXACT }).max()
}

fn find_owner<'s>(sites: &'s Sites, host: &str) -> &'s str {
    sites.route(|| Some(host)).map_or("", |site| site.name.as_str())
}

fn format_entry(host: &str, owner: &Owner) -> (String, u64) {
    (format!("{ENTRY_PREFIX}{} {host}", owner.name), u64::from(owner.is_site_wide))
}
