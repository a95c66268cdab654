//! Purges what a change of a site has outdated.

use meridian_control_wire::site_change::DroppedPaths;
use meridian_edge_cache::purge::selector::{PurgeStrength, Selector, fold_prefix};
use meridian_edge_proxy::state::Edge;
use meridian_edge_site::fingerprint::ALL_PATHS;

pub(super) fn purge_paths(edge: &Edge, dropped: &DroppedPaths) {
    let DroppedPaths { site, prefixes, .. } = dropped;
    if *prefixes == [ALL_PATHS] {
        return edge.purger.purge_site(site);
    }
    // The keys of buckets have another encoding, and either version may have a bucket.
    let folded = prefixes.iter().map(|prefix| fold_prefix(prefix).into_owned());
    let folded: Vec<_> = folded.filter(|prefix| !prefixes.contains(prefix)).collect();
    let selectors =
        prefixes.iter().chain(&folded).map(|path| Selector::Prefix { site: Some(site), path });
    edge.cursors.announce_site_purge(edge.epochs.current());
    edge.epochs.apply(selectors, PurgeStrength::Hard);
    edge.purger.changed.notify_one();
}
