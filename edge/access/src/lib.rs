//! Access control and other decisions that a site makes before the cache lookup, as pure functions
//! of config, request and time.
//!
//! | module | decides |
//! | --- | --- |
//! | [`layers`] | which settings of several rules apply to a request |
//! | [`networks`] | whether a client's address and country are allowed; [`countries`] is the GeoIP table |
//! | [`cors`] | which web pages may read a response |
//! | [`limit`] | rate limits |
//! | [`signature`] | whether a URL or cookie is validly signed |
//! | [`basic_auth`] | basic auth |
//! | [`respond`] | which fixed response a client gets |
//! | [`redirect`], [`redirect_table`], [`rewrite`] | where a request goes instead, by its [`target`] |
//! | [`rehearsal`] | whether a request takes part in an outage rehearsal |
//! | [`interpretations`], [`aliases`] | how origins may interpret a path, for rules that protect it |
//!
//! The modules of `edge/proxy/src/access_rules.rs` apply them, in this order.
//!
//! This crate has no sockets, tasks or clocks.

pub mod layers;

pub mod aliases;
pub mod basic_auth;
pub mod cors;
pub mod countries;
pub mod interpretations;
pub mod limit;
pub mod networks;
pub mod redirect;
pub mod redirect_table;
pub mod rehearsal;
pub mod respond;
pub mod rewrite;
pub mod signature;
pub mod target;
