//! The path and query of a cache key, as pure functions. Edges write their keys with them; front
//! doors, replicas and reports use them to find the edge that owns a URL.
//!
//! - [`key_targets`] the path and query of a key, for nodes that do not have the sites
//! - [`key_query`] the parameters in a key, and their order
//! - [`target`] one spelling for equivalent paths and queries (RFC 3986 §6.2.2)

pub mod key_query;
pub mod key_targets;
pub mod target;
