//! Functions of sites: their code, runtime, logs and counters.
//!
//! - [`edge_functions`] all function state of an edge · [`runtime`] runs a function ·
//!   [`code_store`] the code store
//! - [`file_watcher`] reloads changed files · [`last_fetches`] recent subrequests · [`code_parts`]
//!   large code
//! - [`version`] one version, ready to be called · [`activity`] logs and counters, by site
//! - [`cache_options`] cache options of a fetch · [`external`] fetches from other hosts ·
//!   [`request_cf`] client metadata
//! - [`cache_entry`] and [`cache_sources`] the Cache API · [`standalone`] these checks and the
//!   Cache API without an edge
//!
//! Defined elsewhere: which requests a function gets ([`crate::site::function`]), and what it may
//! do to them ([`crate::function_call`]).

pub mod activity;
pub(crate) mod cache_entry;
pub(crate) mod cache_options;
pub(crate) mod cache_sources;
pub mod code_parts;
pub mod code_store;
pub mod edge_functions;
pub(crate) mod external;
pub mod file_watcher;
pub mod last_fetches;
pub(crate) mod request_cf;
pub(crate) mod runtime;
pub mod standalone;
pub mod version;
