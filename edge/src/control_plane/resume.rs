//! Goes on where the last process with the same disk has ended ([`crate::purge::journal`]).
//!
//! Registers are told once, like purges, so the journal has them, too: those that this configuration now accepts are
//! applied again, as if a replica told them.

use std::collections::BTreeSet;
use std::time::Duration;

use tracing::info;

use crate::control_plane::site_updates::SiteBook;
use crate::purge::control_lag::Fresh;
use crate::state::Edge;

/// Prepares `edge`, before it serves. `book` has its sites.
pub(crate) fn resume(edge: &Edge, book: &SiteBook) {
    book.begin_resuming();
    if let Some(resumed) = edge.journal.resumed() {
        for (key, value) in &resumed.told {
            edge.functions.shelf.tell(key, value.as_str());
        }
        book.apply_all(edge, &resumed.told);
        for (key, value) in &resumed.told {
            edge.secrets.apply(key, Some(value));
        }
        let keys: BTreeSet<String> = resumed.told.keys().cloned().collect();
        book.keep_only(edge, &keys);
        edge.secrets.keep_only(&keys);
        let applied = edge.epochs.current();
        edge.cursors.announce(&resumed.cursor, applied);
        edge.cursors.passed(&resumed.cursor, applied);
        edge.staleness().passed(&resumed.cursor);
        if let Some(at) = resumed.complete {
            // No replica has promised this process anything.
            edge.lag.set(Fresh { at, lease: Some(Duration::ZERO) });
        }
        info!(registers = keys.len(), "resuming the change stream from before the restart");
    }
    book.end_resuming(edge);
}
