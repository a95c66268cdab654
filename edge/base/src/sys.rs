//! The clock, sockets, threads and memory of the operating system.
//!
//! - [`clock`] · [`net`] sockets and threads, real or simulated
//! - [`memory_file`] bodies that the kernel sends without copying · [`process_metrics`]
//! - [`open_files`] shares of the open file limit · [`default_limits`] defaults that follow the resources

pub mod clock;
pub mod default_limits;
pub mod memory_file;
pub mod meter;
pub mod net;
pub mod open_files;
pub mod process_metrics;
