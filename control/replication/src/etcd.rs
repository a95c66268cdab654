//! Replicas that share one log of batches in an etcd cluster.
//!
//! etcd only provides the order: each replica applies the same batches to the same state machine as
//! with other engines, so that idempotency keys, conditions and cursors work alike.
//!
//! - `etcd/log.rs`: keys and transactions. `etcd/entry.rs`: their values
//! - `etcd/queue.rs`: the command queue. `etcd/driver.rs`: appends and applies entries.
//!   `etcd/history.rs`: the position in the log (`etcd/applied.rs`), and checks that it is the same
//!   log. `etcd/snapshot.rs`: snapshots in place of old entries
//! - `etcd/observer.rs`: elects the replica that receives heartbeats. `etcd/shared.rs`: shared
//!   state
//! - `etcd/store.rs`: the store. `etcd/open.rs`: startup and shutdown
//!
//! Absent on purpose: encryption to etcd, and its maintenance (members, backups), which are its
//! operators' task.

mod applied;
mod driver;
mod entry;
mod history;
mod log;
mod observer;
pub mod open;
mod queue;
mod shared;
mod snapshot;
mod store;
