//! Replicas that accept changes without a majority, and exchange them: the available mode (AP).
//!
//! - Pure: `vector` (version vectors), `arrivals` (local order of operations), `siblings`
//!   (registers that keep concurrent writes), `registers` (all of them), `merge` (the effective value of siblings), `reach`
//!   (what other replicas have, and how recent that knowledge is)
//! - `operation`: an accepted change. `draft`: applies it to the tables in `rows`, within one
//!   transaction. `log`: the state in memory and on disk. `writer`: the writing task
//! - `mismatches`: keys that were used with two requests. `join`: merges two replicas whose logs no longer reach back to their common state
//! - `agreed`: forwards changes of the agreed log to edges
//! - `exchange`: exchanges operations with other replicas, using `message`. `store`: implements the
//!   store trait. `open`: starts everything
//!
//! # Invariants
//! - An acknowledged change is in the log of a replica, under a unique dot.
//! - Every replica applies each operation once, after those that it depends on.
//! - No clock decides which of two writes wins.
//!
//! Absent on purpose: a separate failure detector (each answer proves that its link works), hinted
//! hand-off and repair trees: version vectors tell exactly which operations a replica lacks.

pub(crate) mod agreed;
mod arrivals;
pub(crate) mod draft;
pub(crate) mod exchange;
mod join;
pub(crate) mod log;
mod merge;
pub(crate) mod message;
mod mismatches;
pub(crate) mod open;
pub(crate) mod operation;
mod reach;
pub(crate) mod registers;
mod rows;
pub(crate) mod siblings;
pub(crate) mod store;
#[cfg(test)]
mod tests;
pub(crate) mod vector;
pub(crate) mod writer;
