//! The clock, sockets, threads and memory of the operating system.
//!
//! - [`clock`] · [`net`] sockets and threads, real or simulated · [`latch`] wakes one task
//! - [`memory_file`] bodies that the kernel sends without copying · [`process_metrics`]
//! - [`open_files`] shares of the open file limit · [`default_limits`] defaults that follow the resources
//! - [`idle_sockets`] idle sockets without a task

pub mod clock;
pub mod default_limits;
#[cfg(not(feature = "simulation"))]
pub mod idle_sockets;
#[cfg(feature = "simulation")]
pub mod idle_sockets_stub;
pub mod latch;
pub mod memory_file;
pub mod meter;
pub mod net;
pub mod open_files;
pub mod process_metrics;

#[cfg(feature = "simulation")]
pub use idle_sockets_stub as idle_sockets;
