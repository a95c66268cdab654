//! How replicas store changes and agree on them.
//!
//! - [`store`] the trait that the API uses · [`command`] a change and its result
//! - [`data_classes`] which engine holds which class of data
//! - the engines: [`single`] for one replica, [`raft`], `etcd` (a feature), [`ap`] for replicas
//!   that accept changes without a majority · [`quorum_status`] their status
//! - [`machine`] applies commands to its tables on [`disk`], the same in every engine; its pure
//!   parts are [`folded_purges`], [`config_registers`] and [`incarnations`] · [`steady_clock`]
//!   timestamps of commands
//! - [`log_retention`] log size limits · [`shared_map`] the map of registers, which is cheap to
//!   copy
//! - [`version`] which changes each replica can read during a rolling upgrade
//! - [`edge_observer`] reports changes of registered edges · `fault_injection` only in simulations
//! - [`net`] connects to other replicas · [`metrics`] of Raft · [`error`] why a replica fails

pub mod ap;
pub mod command;
pub mod config_registers;
pub mod data_classes;
#[cfg(feature = "simulation")]
pub mod disk;
#[cfg(not(feature = "simulation"))]
mod disk;
pub mod edge_observer;
pub mod error;
#[cfg(feature = "etcd")]
pub mod etcd;
#[cfg(feature = "simulation")]
pub mod fault_injection;
mod folded_purges;
mod incarnations;
mod log_retention;
pub mod machine;
pub mod metrics;
pub mod net;
pub mod quorum_status;
pub mod raft;
mod shared_map;
pub mod single;
mod steady_clock;
pub mod store;
mod version;
