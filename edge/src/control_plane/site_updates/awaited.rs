//! Keeps the responses of sites that a restart could not restore, as after a rotation of the
//! encryption key, until the edge has caught up: a missed change may bring them back. Unlike an absent
//! site, only the digest in the journal is known, so purges cannot be translated yet.
//!
//! # Invariants
//! - A site gets the purges that it has missed before it serves a request.
//! - Those are only in memory, so the first one makes the next process purge the site.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_control_wire::selector::Selector;
use meridian_edge_proxy::site::Sites;
use meridian_edge_proxy::site::fingerprint::{Outdated, SiteDigest};
use meridian_edge_proxy::state::Edge;
use tracing::info;

/// Beyond this many missed selectors, the sites are purged.
const MAX_SELECTORS: usize = 10_000;

#[derive(Default)]
pub(super) struct AwaitedSites {
    digests: BTreeMap<String, SiteDigest>,
    /// The missed selectors, each with whether it is soft.
    missed: BTreeSet<(Selector, bool)>,
}

impl AwaitedSites {
    pub(super) fn new(digests: BTreeMap<String, SiteDigest>) -> Self {
        Self { digests, missed: BTreeSet::new() }
    }

    pub(super) fn defer_purge(&mut self, edge: &Edge, selectors: &[Selector], soft: bool) {
        if self.digests.is_empty() {
            return;
        }
        // The other kinds need no site.
        for selector in
            selectors.iter().filter(|it| !matches!(it, Selector::All | Selector::Tag(_)))
        {
            if self.missed.is_empty() {
                self.digests.iter().for_each(|(name, digest)| void_entries(edge, name, digest));
            }
            self.missed.insert((selector.clone(), soft));
        }
        if self.missed.len() > MAX_SELECTORS {
            self.purge_all(edge);
        }
    }

    /// Applies the missed purges to those of `sites` that are back, and returns what their changes
    /// outdate. `moved` has the sites that get a purged host.
    pub(super) fn accept_sites(
        &mut self,
        edge: &Edge,
        sites: &Sites,
        moved: &BTreeSet<String>,
    ) -> Vec<(String, Outdated)> {
        let mut outdated = Vec::new();
        let mut returned = Vec::new();
        self.digests.retain(|name, old| {
            let Some(site) = sites.by_name(name) else { return true };
            let new = site.fingerprint.local();
            let mut found = Outdated::from_prefixes(old.list_outdated_prefixes(new));
            // Otherwise it only gets its own hosts back.
            if moved.contains(name) && (site.config.default || *old != *new) {
                found.merge(Outdated::for_moved_host());
            }
            void_entries(edge, name, old);
            outdated.push((name.clone(), found));
            returned.push(Arc::clone(site));
            false
        });
        if !returned.is_empty() {
            let returned = Sites::new(returned);
            for (selector, soft) in &self.missed {
                edge.purger.purge(&returned, None, std::slice::from_ref(selector), *soft);
            }
        }
        outdated
    }

    pub(super) fn purge_site(&mut self, edge: &Edge, name: &str) {
        if let Some(digest) = self.digests.remove(name) {
            discard_site(edge, name, &digest);
        }
    }

    pub(super) fn purge_all(&mut self, edge: &Edge) {
        for (name, digest) in std::mem::take(self).digests {
            discard_site(edge, &name, &digest);
        }
    }
}

fn discard_site(edge: &Edge, name: &str, digest: &SiteDigest) {
    edge.purger.purge_site(name);
    void_entries(edge, name, digest);
    info!(site = name, "purged a site that is not back after the restart");
}

/// Leaves a digest in the journal that no version of the site matches.
fn void_entries(edge: &Edge, name: &str, digest: &SiteDigest) {
    let list = |digest: &SiteDigest| BTreeMap::from_iter(digest.to_journal(name));
    edge.journal.update_key_rules(&list(digest), &list(&SiteDigest::default()));
}
