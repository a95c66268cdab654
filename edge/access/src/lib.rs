//! What a site decides of a request before its cache is asked, as pure functions of configuration, request and time.
//!
//! | module | decides |
//! | --- | --- |
//! | [`layers`] | which settings of several rules hold for a request |
//! | [`networks`] | whether a client may come from this address and country, which a table of [`countries`] knows |
//! | [`cors`] | which web pages may read a response |
//! | [`limit`] | how often a client may ask |
//! | [`signature`] | whether a URL or cookie was signed |
//! | [`passwords`] | whether a client may enter (Basic authentication) |
//! | [`respond`] | which fixed response a client gets |
//! | [`redirect`], [`redirect_table`], [`rewrite`] | where a request goes instead, by its [`target`] |
//! | [`rehearsal`] | whether a request takes part in an outage rehearsal |
//! | [`readings`], [`aliases`] | what origins may make of a path, for all that protects one |
//!
//! The modules of `edge/src/access_rules.rs` apply them, in this order.
//!
//! Absent on purpose: sockets, tasks, clocks.

pub mod layers;

pub mod aliases;
pub mod cors;
pub mod countries;
pub mod limit;
pub mod networks;
pub mod passwords;
pub mod readings;
pub mod redirect;
pub mod redirect_table;
pub mod rehearsal;
pub mod respond;
pub mod rewrite;
pub mod signature;
pub mod target;
