//! Moves an edge to a restored control plane. The last purges of the former one may be lost, so all
//! cached responses become unconfirmed: each is revalidated once, and until then only replaces errors.

use std::sync::atomic::Ordering;

use meridian_edge_proxy::state::Edge;
use serde_json::Value;
use tracing::warn;

/// The journal keeps the first stamp after the last restore among the registers, like the lineage.
pub(super) const STAMP_KEY: &str = " restore";

/// Keeps the responses on disk unconfirmed after a restart.
pub(super) fn resume(edge: &Edge) {
    let stored = edge.journal.resume_state().and_then(|resumed| resumed.registers.get(STAMP_KEY));
    if let Some(stamp) = stored.and_then(Value::as_u64) {
        edge.epochs.set_confirmed_from(stamp);
        edge.lag.record_restore(stamp);
    }
}

/// Marks all cached responses as unconfirmed.
pub(super) fn begin(edge: &Edge) {
    let stamp = edge.epochs.mark_unconfirmed();
    edge.lag.record_restore(stamp);
    edge.journal.record_register(STAMP_KEY, Some(&stamp.into()));
    edge.purger.changed.notify_one();
    edge.purger.counters.snapshots.fetch_add(1, Ordering::Relaxed);
    warn!(target: "event", "the control plane was restored or replaced; revalidating the whole cache");
}
