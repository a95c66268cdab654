//! Replicas that agree on one order of batches, using openraft.
//!
//! - `raft/log.rs`: log and vote; `raft/wal.rs`: the newest entries on disk; `raft/log_jobs.rs`:
//!   the jobs of its writer; `raft/log_memory.rs`, `raft/log_meta.rs`: its tables.
//!   `raft/log_sizes.rs`, `raft/log_limit.rs`: its limit in bytes. `raft/state.rs`: applies the log
//!   to the state machine
//! - `raft/types.rs`: types of the log. `raft/snapshot.rs`: snapshot files
//! - `raft/rpc.rs`: messages between replicas. `raft/network.rs`: client side, `raft/listener.rs`:
//!   server side
//! - `raft/vote_guard.rs`: whether this replica may vote, as its files may be an older copy.
//!   `raft/copy_marker.rs` detects copies, `raft/recovery.rs` queries the other replicas
//! - `raft/proposer.rs`: gathers commands into batches. `raft/store.rs`: the store, with its
//!   consistency levels. `raft/members.rs`: membership. `raft/engine.rs`: startup, shutdown and
//!   status. `raft/leadership.rs`: whether this replica leads. `raft/stalls.rs`: delays elections
//!   while the process is short of CPU

mod copy_marker;
pub mod engine;
mod leadership;
mod listener;
mod log;
mod log_jobs;
mod log_limit;
mod log_memory;
mod log_meta;
mod log_sizes;
pub mod members;
mod network;
pub mod open;
mod proposer;
mod recovery;
pub mod rpc;
mod snapshot;
mod stalls;
mod state;
pub(crate) mod store;
#[cfg(test)]
mod tests;
mod types;
mod vote_guard;
mod wal;
