//! Keeps the fingerprints of the sites in the purge journal, so that the next process knows which
//! responses on the disk it may use.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use http::uri::Authority;
use meridian_config::edge::Edge as EdgeConfig;
use meridian_edge_proxy::site::Site;
use meridian_edge_proxy::state::Edge;
use meridian_edge_site::fingerprint::{Outdated, SiteDigest, may_mix_hosts};
use meridian_edge_site::rules::labels::OldKeys;
use meridian_edge_upstream::server::Upstream;
use tracing::info;
use xxhash_rust::xxh3::xxh3_64;

use crate::control_plane::site_updates::old_journal;

/// Marks entries that are a [`SiteDigest`]. It names no site.
const CLASSIFIED_KEYS: &str = " classified keys";

pub(super) fn list_entries<'s>(
    sites: impl IntoIterator<Item = &'s Arc<Site>>,
) -> BTreeMap<String, u64> {
    let mut entries = BTreeMap::from([(CLASSIFIED_KEYS.to_owned(), 0)]);
    for site in sites {
        entries.extend(site.fingerprint.local().to_journal(&site.name));
        entries.extend(list_origin_addresses(site));
        for (label, position) in site.rules.old_keys.get().into_iter().flat_map(|keys| keys.iter())
        {
            entries.insert(format_old_key(&site.name, label), *position);
        }
    }
    entries
}

/// The address of each `[[origin]]` of `site`, which fingerprints omit.
fn list_origin_addresses(site: &Site) -> impl Iterator<Item = (String, u64)> {
    site.origins.iter().filter(|origin| !origin.is_site_defined()).map(|origin| {
        (format!(" address {} {}", site.name, origin.name), xxh3_64(find_server(origin)))
    })
}

/// The links of `meridian up` are local proxies with new ports at each start. Like those of a
/// tunnel, they say nothing about the server, whose host and port are then in `authority`.
fn find_server(origin: &Upstream) -> &[u8] {
    let is_local = origin.address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback());
    let authority = Authority::try_from(origin.authority.as_bytes());
    if is_local && authority.is_ok_and(|authority| authority.port().is_some()) {
        return origin.authority.as_bytes();
    }
    origin.address.as_bytes()
}

/// Softly purges `site`, as a reload does, if an origin had another address before the restart.
fn expire_if_origin_moved(edge: &Edge, site: &Site, journal: &BTreeMap<String, u64>) {
    let has_moved =
        |(entry, address)| journal.get::<String>(&entry).is_some_and(|old| *old != address);
    if list_origin_addresses(site).any(has_moved) {
        expire_moved_site(edge, site);
    }
}

/// The old server's pages are still of use in an outage, so the purge is soft.
pub(super) fn expire_moved_site(edge: &Edge, site: &Site) {
    edge.purger.expire_site(&site.name);
    info!(site = site.name, "purged a site softly, because its origin has a new address");
}

fn format_old_key(site: &str, label: &str) -> String {
    format!(" old key {site} {label}")
}

fn read_old_keys(site: &str, journal: &BTreeMap<String, u64>) -> OldKeys {
    let prefix = format_old_key(site, "");
    let entries = journal.range(prefix.clone()..);
    entries
        .map_while(|(entry, position)| Some((entry.strip_prefix(&prefix)?.to_owned(), *position)))
        .collect()
}

/// Compares the running sites, which are those of `config`, with the journal, and records them.
pub(super) fn purge_outdated_sites(edge: &Edge, config: &EdgeConfig) {
    let mut journal = edge.journal.key_rules();
    edge.purger.hosts.take_entries(&mut journal);
    let sites = edge.sites.load_full();
    let moved = edge.purger.hosts.list_outdated_sites(&sites);
    let is_classified = journal.contains_key(CLASSIFIED_KEYS);
    let untrusted = (!is_classified).then(|| old_journal::list_outdated_sites(&journal, config));
    for name in journal.keys().map(String::as_str).filter(|entry| !entry.contains(' ')) {
        let site = sites.by_name(name);
        let old = SiteDigest::from_journal(name, &journal).unwrap_or_default(); // shares no origin
        let mixes_hosts = site.is_some_and(|site| may_mix_hosts(&old, &site.config));
        let outdated = match (site, &untrusted) {
            _ if moved.contains(name) || mixes_hosts => Outdated::for_moved_host(),
            (Some(site), None) => {
                keep_old_keys(site, read_old_keys(name, &journal));
                expire_if_origin_moved(edge, site, &journal);
                Outdated::from_prefixes(old.list_outdated_prefixes(site.fingerprint.local()))
            }
            (Some(site), Some(untrusted)) if !untrusted.contains(name) => {
                keep_old_keys(site, site.rules.derive_old_keys());
                continue;
            }
            _ => Outdated::for_removed_site(),
        };
        if let Some(paths) = outdated.into_paths(name) {
            edge.purger.purge_paths(name, &paths.prefixes);
            info!(
                site = name,
                prefixes = ?paths.prefixes,
                "purged a site that has changed, or that an earlier release may have cached wrongly"
            );
        }
    }
    edge.purger.hosts.record_moves(&sites, &edge.journal);
    edge.journal.update_key_rules(&journal, &list_entries(sites.all()));
}

fn keep_old_keys(site: &Arc<Site>, keys: OldKeys) {
    if keys.is_empty() {
        return;
    }
    let keys = Arc::new(keys);
    for version in site.stage.iter().flat_map(|stage| &stage.base).chain([site]) {
        version.rules.old_keys.get_or_init(|| Arc::clone(&keys));
    }
}
