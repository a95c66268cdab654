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

pub(crate) mod ap;
pub(crate) mod command;
pub(crate) mod config_registers;
pub(crate) mod data_classes;
#[cfg(feature = "simulation")]
pub mod disk;
#[cfg(not(feature = "simulation"))]
mod disk;
pub(crate) mod edge_observer;
#[cfg(feature = "etcd")]
pub(crate) mod etcd;
#[cfg(feature = "simulation")]
pub mod fault_injection;
mod folded_purges;
mod incarnations;
mod log_retention;
pub(crate) mod machine;
pub(crate) mod quorum_status;
pub(crate) mod raft;
mod shared_map;
pub(crate) mod single;
pub(crate) mod steady_clock;
pub(crate) mod store;
pub(crate) mod version;
