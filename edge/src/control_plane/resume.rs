//! Restores the control plane state that the previous process left on disk
//! (`meridian_edge_cache::purge::journal`).
//!
//! Registers are sent only once, like purges, so the journal stores them too. Those that the
//! current configuration accepts are applied again, as if a replica had sent them.

use std::collections::BTreeSet;

use meridian_edge_proxy::state::Edge;
use tracing::info;

use crate::control_plane::site_updates::SiteRegistry;

/// Restores the state of `edge` before it serves. `registry` has its sites.
pub(crate) fn resume(edge: &Edge, registry: &SiteRegistry) {
    let has_control = edge.ready_after.is_some();
    if has_control {
        edge.lag.mark_unregistered();
    }
    if has_control && edge.journal.has_history() {
        let synced_at = edge.journal.resume_state().and_then(|resumed| resumed.synced_at);
        edge.lag.record_restart(edge.epochs.current(), synced_at);
    }
    registry.begin_resuming();
    if let Some(resumed) = edge.journal.resume_state() {
        for (key, value) in &resumed.registers {
            edge.functions.code_store.apply_register(key, value.as_str());
        }
        registry.apply_all(edge, &resumed.registers);
        for (key, value) in &resumed.registers {
            edge.secrets.apply(key, Some(value));
        }
        let keys: BTreeSet<String> = resumed.registers.keys().cloned().collect();
        registry.retain_keys(edge, &keys);
        edge.secrets.retain_keys(&keys);
        let applied = edge.epochs.current();
        edge.cursors.announce(&resumed.cursor, applied);
        edge.cursors.mark_applied(&resumed.cursor, applied);
        edge.staleness().on_delivered(&resumed.cursor);
        info!(registers = keys.len(), "fetching the purges and sites missed during the restart");
    }
    registry.end_resuming(edge);
}
