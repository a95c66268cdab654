//! Purges, from the command to a lookup. Start here: this is the map of the whole path.
//!
//! A purge searches for nothing and deletes nothing. It raises a counter for its selectors, and
//! each lookup checks whether its response was fetched before that.
//!
//! A response that is in flight during a purge may predate the change at the origin. Deleting
//! entries would miss it, and would cost time for each match. Timestamps would need synchronized
//! clocks, and a lease for each fetch would need a search for that fetch.
//!
//! # Words
//! Two things say how far purges have got: one for the cluster, and one within an edge.
//!
//! - A **cursor** says how far a node has read the control plane's log, and means the same at every
//!   node. It names the log and a *position*, the number of an entry. Elections and restores rename
//!   the log, so cursors are compared with its *lineage*, the list of its former names.
//! - An **epoch** counts the purges that one edge has applied, including those that are in no log,
//!   such as after a POST. It means nothing at another edge. Each purged selector stores the epoch
//!   of its newest purge. The **stamp** of a response is the epoch at which its fetch began.
//! - The **mark** of a cached response has its stamp, its tags and the epoch of its last check, so
//!   a hit usually compares two numbers. A **ticket** does for a withdrawal by the origin what the
//!   stamp does for a purge.
//!
//! **A response is purged if its stamp is lower than the epoch of a selector that matches it.**
//!
//! # The path
//! 1. **Send.** `send_batches` (`deploy/tools/support/src/purging.rs`) posts the selectors to a replica.
//! 2. **Accept.** `create_purge` (`control/src/api/purges.rs`) checks the token and the hosts.
//!    `submit_purge` appends the purge to the replicated log, with `ControlStore::purge`.
//! 3. **Stream.** `StreamWriter::stream_changes` (`control/src/edges/feed.rs`) sends each edge the
//!    entries after its cursor, in order.
//! 4. **Receive.** `ChangeStream::apply_frame` (`edge/src/control_plane/purge_stream.rs`) passes the
//!    purge on to step 5, and then advances the edge's cursor.
//! 5. **Translate.** `Purger::receive_purge` (`edge/proxy/src/site/purger.rs`) turns hosts and URLs
//!    into sites and cache keys.
//! 6. **Apply.** [`epochs::Epochs::apply_with_reach`] begins the next epoch, and stores it for each
//!    selector.
//! 7. **Acknowledge.** `ChangeStream::acknowledge` reports the cursor. `Broadcaster::record_ack`
//!    (`feed.rs`) counts it for a command that waits, as with `--wait effective`.
//! 8. **Look up.** `Store::apply_purges` calls [`epochs::Epochs::purge_state`], which compares the
//!    response's stamp with the epochs of its selectors. `Store::commit` does the same for a new
//!    response, so a fetch that was in flight cannot undo the purge.
//! 9. **Free.** `Store::sweep` later drops the purged responses, and then their selectors.
//!
//! Other purges join this path:
//! - The console's form (`deploy/tools/console/src/purges.rs`) begins at step 2. So does a `PURGE`
//!   request (`edge/proxy/src/request/purge_method.rs`), which is sent once more to wait for edges.
//! - An edge without a control plane gets purges at its listeners, and begins at step 5.
//! - A site change (`Purger::purge_paths`) begins at step 6. So does an unsafe method (`invalidate`
//!   in `edge/proxy/src/pass/side_effects.rs`): at shields, then at owners, then at this edge.
//!
//! In `tests/models`, `purge_race.rs`, `restart.rs` and `moving_hosts.rs` check the hard cases in
//! every order of events.
//!
//! # Modules
//! - [`epochs`] applies a purge in constant time, with [`selector_table`], [`selector_hashes`],
//!   [`selector`], [`prefix_lengths`] and [`sync`]
//! - [`tags`] tags and groups of a response · [`client_targets`] its URLs before rewrites
//! - [`cursors`] converts between cursors and epochs, for fetches from other edges
//! - [`staleness`], [`control_lag`] for how many seconds the edge may have missed purges
//! - [`journal`] persists purges for the next start, as [`journal_records`]; after an upgrade,
//!   [`relay`] takes its place
//! - [`disk_validity`] whether responses from before a restart may be used

pub mod client_targets;
pub mod control_lag;
pub mod cursors;
pub mod disk_validity;
pub mod epochs;
#[cfg(test)]
mod epochs_laws;
pub mod journal;
mod journal_records;
mod prefix_lengths;
pub(crate) mod relay;
pub mod selector;
mod selector_hashes;
pub mod selector_table;
pub mod staleness;
#[cfg(test)]
mod staleness_laws;
mod sync;
pub mod tags;
