//! What operators do with a running CDN.
//!
//! - [`backups`] copies of the control plane, and the way back
//! - [`reload`] changed configuration files · [`upgrade`] a new program
//! - [`status`] problems of nodes · [`single_edge`] commands without a control plane
//! - [`tracing`] what a collector of traces learns · [`large_config`] many sites and networks
//! - [`many_sites`] the same at run time · [`memory_limit`] slow downloads · [`open_files`] idle connections
//! - [`function_sandbox`] functions on systems without one

mod backups;
mod function_sandbox;
mod large_config;
mod many_sites;
mod memory_limit;
mod open_files;
mod reload;
mod single_edge;
mod status;
mod tracing;
mod upgrade;
