//! What the configuration of a site means for a request. Nothing here awaits, reads a clock, or
//! touches the cache.
//!
//! Start reading at [`plan`]: which cache key a request gets, and who may share it. The parts of a
//! key are private to this crate, so the proxy cannot get one without a plan.
//!
//! - [`compiled`] one version of a site, with its [`rules`], [`routes`], [`forward_auth`],
//!   [`languages`] and [`resilience`]
//! - [`evaluate`] the settings for a request, and whether a cached response answers it
//! - [`identity`] and [`visitor`] who sends it
//! - [`access_rules`] and [`signatures`] which checks it must pass
//! - [`resolved`] and [`try_files`] other URLs with the same content
//! - [`forwarded_host`] which host the origin learns · [`origin_links`] the origin's links to itself
//! - [`purge_keys`] and [`try_suffixes`] what a purge of a URL covers
//! - [`fingerprint`] what a change of the site purges

pub mod access_rules;
pub mod compiled;
pub mod evaluate;
pub mod fingerprint;
pub mod forward_auth;
pub mod forwarded_host;
pub mod identity;
pub mod languages;
pub mod origin_links;
mod overlaps;
pub mod plan;
mod policy;
pub mod purge_keys;
pub mod resilience;
pub mod resolved;
pub mod routes;
pub mod rules;
pub mod signatures;
pub mod try_files;
pub mod try_suffixes;
pub mod visitor;
