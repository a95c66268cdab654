//! Purges: which stored responses are invalid, and how far the edge lags behind the purge log.
//!
//! - [`epochs`] applies a purge in constant time, with [`selector_table`], [`selector_hashes`],
//!   [`selector`], [`prefix_lengths`] and [`sync`]
//! - [`tags`] tags and groups of a response · [`client_targets`] its URLs before rewrites
//! - [`cursors`] positions in the purge log · [`staleness`], [`control_lag`] how far behind the log
//!   the edge is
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
