//! Functions of sites: their code, what runs it, and what it has said and done.
//!
//! - [`of_edge`] all of it · [`runtime`] what calls a function · [`shelf`] the code that this edge has
//! - [`watch`] what is saved counts · [`last_fetches`] what it has fetched · [`code_parts`] large code
//! - [`version`] one version, ready to be called · [`record`] its log and counters, by site
//!
//! Absent on purpose: which requests a function gets ([`crate::site::function`]), and what it may do to them
//! (`access_rules/function.rs`).

pub mod code_parts;
pub(crate) mod last_fetches;
pub(crate) mod of_edge;
pub(crate) mod record;
pub(crate) mod runtime;
pub(crate) mod shelf;
pub(crate) mod version;
pub(crate) mod watch;
