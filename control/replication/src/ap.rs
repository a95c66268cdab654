//! The available mode (AP): replicas accept changes without a majority, and exchange them.
//!
//! - Pure: `vector` (version vectors), `arrivals` (local order of operations), `siblings`
//!   (registers that keep concurrent writes), `registers` (the map of all registers), `merge` (the
//!   effective value of siblings), `peer_table` (what other replicas have, and how recent that
//!   information is)
//! - `operation`: an accepted change. `draft`: applies it to the tables in `rows`, within one
//!   transaction. `log`: the state in memory and on disk. `writer`: the writing task
//! - `mismatches`: idempotency keys that were used with two requests. `join`: merges two replicas
//!   whose logs no longer reach back to their common state
//! - `config_forwarder`: forwards changes of the consensus log to edges
//! - `exchange`: exchanges operations with other replicas, using `message`. `store`: implements the
//!   store trait. `open`: starts everything
//!
//! # Invariants
//! - An acknowledged change is in the log of a replica, under a unique dot.
//! - Every replica applies each operation once, after those that it depends on.
//! - No clock decides which of two writes wins.
//!
//! Absent on purpose: a separate failure detector (each response proves that its link works),
//! hinted hand-off and repair trees: version vectors show exactly which operations a replica is
//! missing.

mod arrivals;
pub mod config_forwarder;
pub mod draft;
pub mod exchange;
mod join;
pub mod log;
mod merge;
pub mod message;
mod mismatches;
pub mod open;
pub mod operation;
mod peer_table;
pub mod registers;
mod rows;
pub mod siblings;
pub mod store;
#[cfg(test)]
mod tests;
pub mod vector;
pub mod writer;
