//! Keeps the fingerprints of the sites in the purge journal, so that the next process knows which
//! responses on the disk it may use.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_edge_proxy::site::Site;
use meridian_edge_proxy::site::fingerprint::SiteDigest;
use meridian_edge_proxy::state::Edge;
use tracing::info;

use crate::control_plane::site_updates::old_journal;

/// Marks entries that are a [`SiteDigest`]. It names no site, so earlier releases just remove it.
/// They do not recognise the hashes either, and purge all sites.
const CLASSIFIED_KEYS: &str = " classified keys";

pub(super) fn list_entries<'s>(
    sites: impl IntoIterator<Item = &'s Arc<Site>>,
) -> BTreeMap<String, u64> {
    let entries =
        sites.into_iter().flat_map(|site| site.fingerprint.local().to_journal(&site.name));
    entries.chain([(CLASSIFIED_KEYS.to_owned(), 0)]).collect()
}

/// Compares the running sites, which are those of `config`, with the journal, and records them.
pub(super) fn purge_outdated_sites(edge: &Edge, config: &EdgeConfig) {
    let journal = edge.journal.key_rules();
    let sites = edge.sites.load_full();
    let is_outdated = |name: &&str| {
        let versions = SiteDigest::from_journal(name, &journal).zip(sites.by_name(name));
        versions.is_none_or(|(old, new)| !old.is_compatible(new.fingerprint.local()))
    };
    let outdated = if journal.contains_key(CLASSIFIED_KEYS) {
        let names = journal.keys().map(String::as_str).filter(|entry| !entry.contains(' '));
        names.filter(is_outdated).collect()
    } else {
        old_journal::list_outdated_sites(&journal, config)
    };
    for site in outdated {
        edge.purger.purge_site(site);
        info!(
            site,
            "purged a site that has changed, or that an earlier release may have cached wrongly"
        );
    }
    edge.journal.set_key_rules(&list_entries(sites.all()));
}
