//! Functions of sites: their code, what runs it, and what it has said and done.
//!
//! - [`of_edge`] all of it · [`runtime`] what calls a function · [`shelf`] the code that this edge has
//! - [`watch`] what is saved counts · [`last_fetches`] what it has fetched · [`code_parts`] large code
//! - [`version`] one version, ready to be called · [`record`] its log and counters, by site
//! - [`cache_options`] of a fetch · [`external`] fetches from other hosts · [`request_cf`] facts about the client
//! - [`cache_entry`] and [`cache_sources`] for the Cache API · [`standalone`] the same without an edge
//!
//! Absent on purpose: which requests a function gets ([`crate::site::function`]), and what it may do to them
//! (`access_rules/function.rs`).

pub(crate) mod cache_entry;
pub(crate) mod cache_options;
pub(crate) mod cache_sources;
pub mod code_parts;
pub(crate) mod external;
pub(crate) mod last_fetches;
pub(crate) mod of_edge;
pub(crate) mod record;
pub(crate) mod request_cf;
pub(crate) mod runtime;
pub(crate) mod shelf;
pub mod standalone;
pub(crate) mod version;
pub(crate) mod watch;
