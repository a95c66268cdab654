//! The clock, sockets, threads and memory of the operating system.
//!
//! - [`clock`] · [`net`] sockets and threads, real or simulated · [`latch`] wakes one task
//! - [`memory_file`] bodies that the kernel sends without copying · [`process_metrics`]
//! - [`open_files`] shares of the open file limit
//! - [`idle_sockets`] idle sockets without a task

pub mod clock;
pub(crate) mod latch;
pub(crate) mod memory_file;
pub(crate) mod meter;
pub(crate) mod net;
#[cfg(feature = "simulation")]
pub(crate) mod idle_sockets_stub;
pub(crate) mod open_files;
pub(crate) mod process_metrics;
#[cfg(not(feature = "simulation"))]
pub(crate) mod idle_sockets;

#[cfg(feature = "simulation")]
pub(crate) use idle_sockets_stub as silent;
