//! What operators do with a running CDN.
//!
//! - [`backups`] copies of the control plane, and the way back
//! - [`reload`] changed configuration files · [`upgrade`] a new program
//! - [`status`] problems of nodes · [`single_edge`] commands without a control plane
//! - [`traces`] what a collector of traces learns · [`large`] many sites and networks
//! - [`many_sites`] the same at run time · [`memory_limit`] slow downloads · [`open_files`] idle connections
//! - [`sandbox`] functions on systems without one

mod backups;
mod large;
mod many_sites;
mod memory_limit;
mod open_files;
mod reload;
mod sandbox;
mod single_edge;
mod status;
mod traces;
mod upgrade;
