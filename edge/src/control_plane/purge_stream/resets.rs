//! Purges a site that was removed or lost a host in a version that this edge has skipped. The purges
//! of that time may name a host that the edge never learns.

use std::collections::{BTreeMap, BTreeSet};

use meridian_control_wire::site_history::RESET_PREFIX;
use meridian_edge_proxy::state::Edge;
use serde_json::Value;
use tracing::info;

/// The last reset of each site that this edge knows, by key.
#[derive(Default)]
pub(super) struct SiteResets(BTreeMap<String, u64>);

impl SiteResets {
    /// Those of the previous process.
    pub(super) fn resume(edge: &Edge) -> Self {
        let registers = edge.journal.resume_state().into_iter().flat_map(|state| &state.registers);
        let resets = registers.filter(|(key, _)| key.starts_with(RESET_PREFIX));
        Self(resets.filter_map(|(key, time)| Some((key.clone(), time.as_u64()?))).collect())
    }

    /// Call it before the journal records the key, so that a crash cannot lose the purge.
    /// An edge that `is_new` to the control plane has nothing to purge.
    pub(super) fn apply_key(
        &mut self,
        edge: &Edge,
        key: &str,
        value: Option<&Value>,
        is_new: bool,
    ) {
        let Some(site) = key.strip_prefix(RESET_PREFIX) else { return };
        let known = self.0.remove(key);
        let Some(time) = value.and_then(Value::as_u64) else { return };
        self.0.insert(key.to_owned(), time);
        // A restored backup may have an older one.
        if Some(time) > known && !is_new {
            edge.purger.purge_site(site);
            info!(site, "purged a site that was removed or has lost a host");
        }
    }

    /// Forgets the resets that are not in `keys`.
    pub(super) fn retain_keys(&mut self, keys: &BTreeSet<String>) {
        self.0.retain(|key, _| keys.contains(key));
    }

    pub(super) fn list_keys(&self) -> impl Iterator<Item = String> {
        self.0.keys().cloned()
    }
}
