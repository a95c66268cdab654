//! Purges a site that was removed or lost a host in a version that this edge may have skipped. The
//! purges of that time may name a host that the edge never learns.

use std::collections::{BTreeMap, BTreeSet};

use meridian_control_wire::site_history::{RESET_PREFIX, SiteReset};
use meridian_edge_proxy::state::Edge;
use meridian_edge_site::fingerprint::ALL_PATHS;
use serde_json::Value;
use tracing::info;

#[derive(Default)]
pub(super) struct SiteResets {
    /// The time of the last reset of each site that this edge knows, by key.
    times: BTreeMap<String, u64>,
}

fn parse_reset(value: &Value) -> Option<SiteReset> {
    serde_json::from_value(value.clone()).ok()
}

impl SiteResets {
    /// Those of the previous process.
    pub(super) fn resume(edge: &Edge) -> Self {
        let registers = edge.journal.resume_state().into_iter().flat_map(|state| &state.registers);
        let resets = registers.filter(|(key, _)| key.starts_with(RESET_PREFIX));
        let times = resets.filter_map(|(key, reset)| Some((key.clone(), parse_reset(reset)?.at)));
        Self { times: times.collect() }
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
        let known = self.times.remove(key).unwrap_or_default();
        let Some(reset) = value.and_then(parse_reset) else { return };
        self.times.insert(key.to_owned(), reset.at);
        // Purge only for a newer reset: a restored backup may have an older one.
        if reset.at <= known || is_new {
            return;
        }
        edge.purger.purge_paths(site, &[ALL_PATHS]);
        info!(site, "purged a site that was removed or has lost a host");
    }

    /// Forgets the resets that are not in `keys`.
    pub(super) fn retain_keys(&mut self, keys: &BTreeSet<String>) {
        self.times.retain(|key, _| keys.contains(key));
    }
}
